//! The client side of an incremental fetch session with one node (KIP-227).

use std::collections::BTreeMap;

use klamm_client::{fetch_partition, fetch_topic};
use klamm_protocol::messages::fetch_request::{FetchRequest, FetchTopic, ForgottenTopic};

use super::fetch::SESSIONLESS;
use crate::history::PartitionKey;

#[derive(Clone, Debug, Default)]
pub struct FetchSession {
    id: i32,
    /// The session epoch; 0 for a new session.
    epoch: i32,
    /// The fetch offsets last sent to the node.
    sent_offsets: BTreeMap<PartitionKey, i64>,
}

/// The topic name and fetch offset of one partition.
#[derive(Clone, Debug)]
pub struct FetchPosition {
    pub topic: String,
    pub position: i64,
}

impl FetchSession {
    pub fn is_new(&self) -> bool {
        self.epoch == 0
    }

    /// Adds the changed partitions to `request` in the given order. A full fetch includes all partitions.
    pub fn build_request(
        &mut self,
        request: FetchRequest,
        wanted: &[(PartitionKey, FetchPosition)],
        partition_bytes_max: i32,
        in_session: bool,
    ) -> FetchRequest {
        if !in_session {
            *self = Self::default();
        }
        let is_full = self.is_new();
        let mut topics: Vec<FetchTopic> = Vec::new();
        for (key, wanted) in wanted {
            if !is_full && self.sent_offsets.get(key) == Some(&wanted.position) {
                continue;
            }
            let partition = fetch_partition(key.partition, wanted.position, partition_bytes_max);
            // Like the Java client, put partitions under one topic entry only if they are adjacent in the request.
            match topics.last_mut().filter(|topic| topic.topic_id == key.topic) {
                Some(topic) => topic.partitions.push(partition),
                None => topics.push(fetch_topic(&wanted.topic, key.topic, vec![partition])),
            }
        }
        let sent_offsets = wanted.iter().map(|(key, wanted)| (*key, wanted.position)).collect();
        let before = std::mem::replace(&mut self.sent_offsets, sent_offsets);
        let removed = before
            .keys()
            .filter(|key| !is_full && !self.sent_offsets.contains_key(key));
        let forgotten = removed.map(|key| ForgottenTopic {
            topic_id: key.topic,
            partitions: vec![key.partition],
            ..ForgottenTopic::default()
        });
        let forgotten = forgotten.collect();
        FetchRequest {
            session_id: self.id,
            session_epoch: if in_session { self.epoch } else { SESSIONLESS },
            topics,
            forgotten_topics_data: forgotten,
            ..request
        }
    }

    /// Advances the session after a successful response. An `id` of 0 means that the node created no session.
    pub fn advance(&mut self, id: i32) {
        self.id = id;
        self.epoch = if id == 0 { 0 } else { self.epoch + 1 };
    }

    /// Includes the partition in the next request, because its last response was an error.
    pub fn mark_changed(&mut self, key: PartitionKey) {
        self.sent_offsets.insert(key, NO_OFFSET);
    }
}

const NO_OFFSET: i64 = -1;
