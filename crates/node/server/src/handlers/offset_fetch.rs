//! OffsetFetch, versions 1 to 10.
//!
//! From version 2, a null topic list requests all topics of a group, and a group's error is reported once instead of for
//! each partition. Version 5 adds leader epochs, version 7 adds the require-stable flag, version 8 allows multiple groups,
//! and version 9 adds the members of consumer groups. Version 10 replaces topic names with IDs.

use klamm_coordinator::{GroupCall, GroupResponse};
use klamm_protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use klamm_protocol::messages::offset_fetch_response::{
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use klamm_types::{ErrorCode, Uuid};

use crate::authorization::{Operation, Resource};
use crate::request::{EntryBudget, keep_first_two};
use crate::session::{Metadata, PendingGroupCall, Session};

pub(crate) fn handle(
    session: &Session<'_>,
    request: OffsetFetchRequest,
) -> impl Future<Output = OffsetFetchResponse> + use<> {
    let version = session.call.version;
    let by_id = version >= FIRST_VERSION_BY_ID;
    let mut groups = if version >= FIRST_BATCHED_VERSION {
        request.groups
    } else {
        vec![from_unbatched(request.group_id, request.topics)]
    };
    limit_duplicates(&mut groups);
    let metadata = session.metadata();
    let pending = groups.into_iter().map(|mut group| {
        let coordinator = session.group(&group.group_id, Operation::Describe);
        // If the group is not authorized, every topic reports the group's error.
        let rejected = match coordinator {
            Ok(_) => resolve(&metadata, by_id, &mut group),
            Err(_) => Vec::new(),
        };
        let call = GroupCall::OffsetFetch {
            group: group.clone().into(),
            require_stable: request.require_stable,
        };
        (PendingGroupCall::submit(coordinator, call), group, rejected)
    });
    let pending: Vec<_> = pending.collect();
    let access = session.call.access();
    async move {
        let mut fetched = Vec::with_capacity(pending.len());
        let mut budget = EntryBudget::default();
        for (pending, group, rejected) in pending {
            let mut result = match pending.response().await {
                GroupResponse::OffsetFetch(result) => result,
                _ => failed_group(&group, ErrorCode::UNKNOWN_SERVER_ERROR),
            };
            for mut topic in std::mem::take(&mut result.topics) {
                budget.spend(1).await;
                let may_describe = access.allows(Operation::Describe, Resource::Topic(&topic.name));
                if may_describe && (!by_id || has_id(&metadata, &mut topic)) {
                    result.topics.push(topic);
                }
            }
            if result.error_code == 0 {
                result.topics.extend(rejected);
            } else if version < FIRST_VERSION_WITH_GROUP_ERROR {
                result.topics = failed_topics(&group, result.error_code);
            }
            fetched.push(result);
        }
        if version >= FIRST_BATCHED_VERSION {
            OffsetFetchResponse {
                groups: fetched,
                ..Default::default()
            }
        } else {
            into_unbatched(fetched).await
        }
    }
}

/// Removes duplicates from the request so that each group, topic and partition appears at most twice. This limits the
/// response size, because each offset may carry 4 KB of metadata.
fn limit_duplicates(groups: &mut Vec<OffsetFetchRequestGroup>) {
    let mut is_retained = keep_first_two(groups.iter().map(|group| &group.group_id));
    groups.retain(|_| is_retained.next() == Some(true));
    for topics in groups.iter_mut().filter_map(|group| group.topics.as_mut()) {
        let mut is_retained = keep_first_two(topics.iter().map(|topic| (&topic.name, topic.topic_id)));
        topics.retain(|_| is_retained.next() == Some(true));
        for topic in topics {
            let mut is_retained = keep_first_two(topic.partition_indexes.iter());
            topic.partition_indexes.retain(|_| is_retained.next() == Some(true));
        }
    }
}

/// Resolves topic names and IDs. Removes unknown and unauthorized topics and returns their error results.
fn resolve(metadata: &Metadata, by_id: bool, group: &mut OffsetFetchRequestGroup) -> Vec<OffsetFetchResponseTopics> {
    let mut rejected = Vec::new();
    let Some(topics) = &mut group.topics else {
        return rejected;
    };
    topics.retain_mut(|topic| {
        let image = if by_id {
            metadata
                .topic_with_id(topic.topic_id, Operation::Describe)
                .map(|image| topic.name = image.name.to_string())
        } else {
            // Committed offsets can still be fetched after their topic is deleted, but they do not apply to a new topic
            // with the same name.
            let id = match metadata.topic(&topic.name, Operation::Describe) {
                Ok(image) => Ok(image.id),
                Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => Ok(Uuid::ZERO),
                Err(error) => Err(error),
            };
            id.map(|id| topic.topic_id = id)
        };
        if let Err(error) = image {
            rejected.push(failed_topic(topic, error.0));
        }
        image.is_ok()
    });
    rejected
}

/// Fills in the topic ID and returns whether the topic has an ID. Response versions that identify topics by ID cannot
/// include a topic that has no ID.
fn has_id(metadata: &Metadata, topic: &mut OffsetFetchResponseTopics) -> bool {
    if topic.topic_id == Uuid::ZERO
        && let Ok(image) = metadata.topic(&topic.name, Operation::Describe)
    {
        topic.topic_id = image.id;
    }
    topic.topic_id != Uuid::ZERO
}

fn failed_group(group: &OffsetFetchRequestGroup, code: ErrorCode) -> OffsetFetchResponseGroup {
    OffsetFetchResponseGroup {
        group_id: group.group_id.clone(),
        error_code: code.0,
        ..Default::default()
    }
}

fn failed_topics(group: &OffsetFetchRequestGroup, error_code: i16) -> Vec<OffsetFetchResponseTopics> {
    let topics = group.topics.iter().flatten();
    topics.map(|topic| failed_topic(topic, error_code)).collect()
}

fn failed_topic(topic: &OffsetFetchRequestTopics, error_code: i16) -> OffsetFetchResponseTopics {
    let partitions = topic
        .partition_indexes
        .iter()
        .map(|index| OffsetFetchResponsePartitions {
            partition_index: *index,
            committed_offset: -1,
            committed_leader_epoch: -1,
            metadata: Some(String::new()),
            error_code,
            ..Default::default()
        });
    OffsetFetchResponseTopics {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        partitions: partitions.collect(),
        ..Default::default()
    }
}

/// Converts an unbatched request, which covers a single group.
fn from_unbatched(
    group_id: String,
    topics: Option<Vec<klamm_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic>>,
) -> OffsetFetchRequestGroup {
    let topics = topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| OffsetFetchRequestTopics {
            name: topic.name,
            partition_indexes: topic.partition_indexes,
            ..Default::default()
        });
        topics.collect()
    });
    OffsetFetchRequestGroup {
        group_id,
        topics,
        ..Default::default()
    }
}

async fn into_unbatched(fetched: Vec<OffsetFetchResponseGroup>) -> OffsetFetchResponse {
    let group = fetched.into_iter().next().unwrap_or_default();
    let mut topics = Vec::with_capacity(group.topics.len());
    let mut budget = EntryBudget::default();
    for topic in group.topics {
        budget.spend(topic.partitions.len()).await;
        let partitions = topic
            .partitions
            .into_iter()
            .map(|partition| OffsetFetchResponsePartition {
                partition_index: partition.partition_index,
                committed_offset: partition.committed_offset,
                committed_leader_epoch: partition.committed_leader_epoch,
                metadata: partition.metadata,
                error_code: partition.error_code,
                ..Default::default()
            });
        topics.push(OffsetFetchResponseTopic {
            name: topic.name,
            partitions: partitions.collect(),
            ..Default::default()
        });
    }
    OffsetFetchResponse {
        topics,
        error_code: group.error_code,
        ..Default::default()
    }
}

const FIRST_VERSION_WITH_GROUP_ERROR: i16 = 2;
const FIRST_BATCHED_VERSION: i16 = 8;
const FIRST_VERSION_BY_ID: i16 = 10;
