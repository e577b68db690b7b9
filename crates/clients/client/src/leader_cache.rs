//! A cache of partition leaders, built from Metadata responses.

use std::collections::BTreeMap;

use klamm_protocol::messages::metadata_response::MetadataResponse;
use klamm_types::{ErrorCode, Uuid};

/// The partition leaders of each known topic.
#[derive(Clone, Debug, Default)]
pub struct LeaderCache {
    topics: BTreeMap<String, TopicLeaders>,
}

#[derive(Clone, Debug)]
pub struct TopicLeaders {
    pub id: Uuid,
    pub error: ErrorCode,
    /// The leader of each partition, by index; `None` if the partition has no leader.
    pub leaders: Vec<Option<PartitionLeader>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionLeader {
    pub node: i32,
    pub epoch: i32,
}

impl LeaderCache {
    /// Updates the cache from `response`. Cached topics that are not in the response remain unchanged.
    pub fn update(&mut self, response: &MetadataResponse) {
        for topic in &response.topics {
            let Some(name) = &topic.name else { continue };
            let mut leaders = vec![None; topic.partitions.len()];
            for partition in &topic.partitions {
                let slot = usize::try_from(partition.partition_index)
                    .ok()
                    .and_then(|i| leaders.get_mut(i));
                if let (Some(slot), true) = (slot, partition.leader_id >= 0) {
                    *slot = Some(PartitionLeader {
                        node: partition.leader_id,
                        epoch: partition.leader_epoch,
                    });
                }
            }
            let id = topic.topic_id;
            let error = ErrorCode(topic.error_code);
            self.topics.insert(name.clone(), TopicLeaders { id, error, leaders });
        }
    }

    pub fn topic(&self, name: &str) -> Option<&TopicLeaders> {
        self.topics.get(name)
    }

    pub fn leader(&self, topic: &str, partition: i32) -> Option<PartitionLeader> {
        let leaders = &self.topics.get(topic)?.leaders;
        usize::try_from(partition)
            .ok()
            .and_then(|i| leaders.get(i).copied().flatten())
    }

    /// Returns the reason that a partition of `topic` has no known leader.
    pub fn missing_leader_error(&self, topic: &str) -> ErrorCode {
        match self.topic(topic).map(|topic| topic.error) {
            None => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            Some(ErrorCode::NONE) => ErrorCode::LEADER_NOT_AVAILABLE,
            Some(error) => error,
        }
    }

    /// Returns the name for a topic ID. Fetch and Produce use topic IDs from version 13 on.
    pub fn topic_name(&self, id: Uuid) -> Option<&str> {
        self.topics
            .iter()
            .find(|(_, topic)| topic.id == id)
            .map(|(name, _)| name.as_str())
    }
}
