//! A common heartbeat for the two protocols with server-side assignment: consumer (KIP-848) and streams (KIP-1071).
//!
//! A simulated streams group has one stateless subtopology per source topic, so each task corresponds to one partition
//! and is identified by it.

use std::collections::BTreeSet;

use klamm_builders::requests;
use klamm_client::ClientError;
use klamm_protocol::messages::consumer_group_heartbeat_request::{ConsumerGroupHeartbeatRequest, TopicPartitions};
use klamm_protocol::messages::streams_group_heartbeat_request::{
    StreamsGroupHeartbeatRequest, Subtopology, TaskIds, Topology,
};
use klamm_types::{ErrorCode, Uuid};

use super::membership::REBALANCE_TIMEOUT_MS;
use crate::link::{Link, NEWEST, Route};
use crate::ownership::TopicIdPartition;
use crate::subscriptions::Subscription;
use crate::topics::{LiveTopic, Topics};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Consumer,
    Streams,
}

#[derive(Clone, Debug)]
pub struct Heartbeat {
    pub group: String,
    pub member_id: String,
    pub instance_id: Option<String>,
    pub epoch: i32,
    /// The member's full state, or `None` if the coordinator already has the current values.
    pub full_state: Option<MemberState>,
}

/// A member's subscription and owned partitions.
#[derive(Clone, Debug)]
pub struct MemberState {
    pub subscription: Subscription,
    pub owned: BTreeSet<TopicIdPartition>,
}

#[derive(Clone, Debug)]
pub struct HeartbeatResult {
    pub code: ErrorCode,
    pub epoch: i32,
    pub interval_ms: i32,
    pub new_assignment: Option<BTreeSet<TopicIdPartition>>,
    /// Whether the assignment has tasks of a topic whose ID is unknown. The member can neither track nor report those
    /// tasks, so it treats the response as lost.
    pub has_unknown_topic: bool,
}

impl Heartbeat {
    pub async fn send(
        &self,
        protocol: Protocol,
        topics: &Topics,
        link: &mut Link,
    ) -> Result<HeartbeatResult, ClientError> {
        match protocol {
            Protocol::Consumer => self.send_as_consumer(link).await,
            Protocol::Streams => self.send_as_streams(topics, link).await,
        }
    }

    async fn send_as_consumer(&self, link: &mut Link) -> Result<HeartbeatResult, ClientError> {
        let mut request = ConsumerGroupHeartbeatRequest {
            instance_id: self.instance_id.clone(),
            ..requests::consumer_heartbeat(&self.group, &self.member_id, self.epoch)
        };
        if let Some(full_state) = &self.full_state {
            request.rebalance_timeout_ms = REBALANCE_TIMEOUT_MS as i32;
            request.subscribed_topic_names = Some(full_state.subscription.names());
            request.subscribed_topic_regex = Some(full_state.subscription.regex());
            let convert = |(topic_id, partitions)| TopicPartitions {
                topic_id,
                partitions,
                ..Default::default()
            };
            request.topic_partitions = Some(by_topic(&full_state.owned).into_iter().map(convert).collect());
        }
        let response = link.call(Route::Coordinator(&self.group), &request, NEWEST).await?;
        let new_assignment = response.assignment.map(|assignment| {
            let topics = assignment.topic_partitions.into_iter();
            let convert = |topic_id: Uuid, partitions: Vec<i32>| partitions.into_iter().map(move |p| (topic_id, p));
            topics
                .flat_map(|topic| convert(topic.topic_id, topic.partitions))
                .collect()
        });
        Ok(HeartbeatResult {
            code: ErrorCode(response.error_code),
            epoch: response.member_epoch,
            interval_ms: response.heartbeat_interval_ms,
            new_assignment,
            has_unknown_topic: false,
        })
    }

    async fn send_as_streams(&self, topics: &Topics, link: &mut Link) -> Result<HeartbeatResult, ClientError> {
        let live_topics = topics.live_topics();
        let mut request = StreamsGroupHeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.member_id.clone(),
            member_epoch: self.epoch,
            instance_id: self.instance_id.clone(),
            ..Default::default()
        };
        if let Some(full_state) = &self.full_state {
            request.rebalance_timeout_ms = REBALANCE_TIMEOUT_MS as i32;
            request.process_id = Some(link.name().to_string());
            request.topology = (self.epoch == 0).then(|| Topology {
                subtopologies: full_state.subscription.names().into_iter().map(subtopology).collect(),
                ..Default::default()
            });
            let convert = |(topic_id, partitions)| {
                let topic = live_topics.iter().find(|topic| topic.id == topic_id)?;
                Some(TaskIds {
                    subtopology_id: topic.name.clone(),
                    partitions,
                    ..Default::default()
                })
            };
            request.active_tasks = Some(by_topic(&full_state.owned).into_iter().filter_map(convert).collect());
            request.standby_tasks = Some(Vec::new());
            request.warmup_tasks = Some(Vec::new());
        }
        let response = link.call(Route::Coordinator(&self.group), &request, NEWEST).await?;
        let new_assignment = response
            .active_tasks
            .map(|tasks| tasks_to_partitions(&tasks, &topics.live_topics()));
        Ok(HeartbeatResult {
            code: ErrorCode(response.error_code),
            epoch: response.member_epoch,
            interval_ms: response.heartbeat_interval_ms,
            has_unknown_topic: new_assignment == Some(None),
            new_assignment: new_assignment.flatten(),
        })
    }
}

type AssignedTaskIds = klamm_protocol::messages::streams_group_heartbeat_response::TaskIds;

/// Maps tasks to partitions. Returns `None` if a topic ID is unknown, for example after a lost CreateTopics response.
fn tasks_to_partitions(tasks: &[AssignedTaskIds], live_topics: &[LiveTopic]) -> Option<BTreeSet<TopicIdPartition>> {
    let mut new_assignment = BTreeSet::new();
    for tasks in tasks {
        for partition in &tasks.partitions {
            let topic = live_topics.iter().find(|topic| topic.name == tasks.subtopology_id)?;
            new_assignment.insert((topic.id, *partition));
        }
    }
    Some(new_assignment)
}

fn subtopology(topic: String) -> Subtopology {
    Subtopology {
        subtopology_id: topic.clone(),
        source_topics: vec![topic],
        ..Default::default()
    }
}

fn by_topic(owned: &BTreeSet<TopicIdPartition>) -> Vec<(Uuid, Vec<i32>)> {
    let owned: Vec<&TopicIdPartition> = owned.iter().collect();
    let convert = |chunk: &[&TopicIdPartition]| (chunk[0].0, chunk.iter().map(|(_, partition)| *partition).collect());
    owned.chunk_by(|a, b| a.0 == b.0).map(convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topics::{Outcome, Topic};

    #[test]
    fn tasks_of_an_unknown_topic_map_to_no_partitions() {
        let topic = |id| {
            Some(Topic {
                id,
                partitions: 3,
                configs: [].into(),
            })
        };
        let tasks = [AssignedTaskIds {
            subtopology_id: "a".to_owned(),
            partitions: vec![2],
            ..Default::default()
        }];
        let topics = Topics::default();
        let id = Uuid::from_u64_pair(0, 7);
        topics.change("a", Outcome::Pending, |_| topic(None));
        assert_eq!(tasks_to_partitions(&tasks, &topics.live_topics()), None);
        topics.settle("a", topic(Some(id)));
        assert_eq!(
            tasks_to_partitions(&tasks, &topics.live_topics()),
            Some([(id, 2)].into())
        );
    }
}
