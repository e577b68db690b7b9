//! OffsetCommit and TxnOffsetCommit.
//!
//! OffsetCommit, versions 2 to 10: up to version 4 a request may set its own retention time. Version 6 adds leader epochs, 7
//! instance IDs, 9 consumer group members, and 10 topic IDs. The topic ID is stored with the offset; for older versions, the
//! request handler looks it up by name. TxnOffsetCommit, versions 0 to 5: from version 3 the request identifies the member.

use klamm_metadata::{MetadataImage, MetadataVersion};
use klamm_protocol::messages::OffsetCommitValue;
use klamm_protocol::messages::offset_commit_request::{OffsetCommitRequest, OffsetCommitRequestPartition};
use klamm_protocol::messages::offset_commit_response::{
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use klamm_protocol::messages::txn_offset_commit_request::{TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition};
use klamm_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use klamm_types::{ErrorCode, Timestamp, Uuid};

use super::delete::is_subscribed;
use crate::decision::DecisionContext;
use crate::group::classic::ClassicGroups;
use crate::group::consumer::OffsetCommitPermit;
use crate::group::modern::CommitSender;
use crate::group::streams::StreamsCommitPermit;
use crate::group::{ClassicGroup, ClassicState, Group};
use crate::rejection::default_error;
use crate::store::GroupStore;
use crate::{GroupCoordinatorConfig, GroupEvent, GroupEventKind, GroupRecord, GroupResponse, RequestContext};

pub(crate) fn commit_offsets(
    context: &RequestContext,
    request: &OffsetCommitRequest,
    classic: &mut ClassicGroups,
    decision: &mut DecisionContext<'_>,
) -> GroupResponse {
    let before = decision.effects.records.len();
    let committed = try_commit_offsets(context, request, classic, decision);
    // Only a commit from a non-member can create a group.
    if request.generation_id_or_member_epoch < 0
        && decision.effects.records.len() > before
        && !decision.store.contains(&request.group_id)
    {
        let group = request.group_id.as_str().into();
        let event = GroupEvent::new(&group, GroupEventKind::SimpleGroupCreated);
        decision.effects.events.push(event);
    }
    let response = committed.unwrap_or_else(|error| {
        decision.effects.records.truncate(before);
        default_error(request, error)
    });
    GroupResponse::OffsetCommit(response)
}

fn try_commit_offsets(
    context: &RequestContext,
    request: &OffsetCommitRequest,
    classic: &mut ClassicGroups,
    decision: &mut DecisionContext<'_>,
) -> Result<OffsetCommitResponse, ErrorCode> {
    let now = decision.now;
    let sender = CommitSender {
        member_id: &request.member_id,
        group_instance_id: request.group_instance_id.as_deref(),
        member_epoch: request.generation_id_or_member_epoch,
        is_transactional: false,
        api_version: context.api_version,
    };
    let permit = match check_commit(&request.group_id, &sender, classic, decision.store) {
        Err(ErrorCode::UNKNOWN_MEMBER_ID) if is_mirror_of_other_topics(context, request, classic, decision.store) => {
            None
        }
        checked => checked?,
    };
    let expires_at = match request.retention_time_ms {
        DEFAULT_RETENTION => None,
        retention_ms => Some(now.plus_ms(retention_ms)),
    };
    // Reserve the exact capacity, because records are large and most commits have only one record.
    let records = &mut decision.effects.records;
    records.reserve_exact(request.topics.iter().map(|topic| topic.partitions.len()).sum());
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let index = partition.partition_index;
            let error = if is_too_long(partition.committed_metadata.as_deref(), decision.config) {
                ErrorCode::OFFSET_METADATA_TOO_LARGE
            } else {
                if let Some(permit) = &permit {
                    permit.check(&topic.name, Some(topic.topic_id), index)?;
                }
                let value = value(
                    partition,
                    stored_topic_id(topic.topic_id, decision.image),
                    now,
                    expires_at,
                );
                records.push(record(&request.group_id, &topic.name, index, value));
                ErrorCode::NONE
            };
            partitions.push(OffsetCommitResponsePartition {
                partition_index: index,
                error_code: error.0,
                ..Default::default()
            });
        }
        topics.push(OffsetCommitResponseTopic {
            name: topic.name.clone(),
            topic_id: topic.topic_id,
            partitions,
            ..Default::default()
        });
    }
    classic.record_commit(context, request, decision);
    Ok(OffsetCommitResponse {
        topics,
        ..Default::default()
    })
}

/// Returns whether a mirror commits only for topics that no member reads, so that a group's topics can migrate in waves.
fn is_mirror_of_other_topics(
    context: &RequestContext,
    request: &OffsetCommitRequest,
    classic: &ClassicGroups,
    store: &GroupStore,
) -> bool {
    let mut topics = request.topics.iter();
    context.precondition.is_some() && !topics.any(|topic| is_subscribed(&request.group_id, &topic.name, classic, store))
}

pub(crate) fn commit_transactional_offsets(
    context: &RequestContext,
    request: &TxnOffsetCommitRequest,
    classic: &ClassicGroups,
    decision: &mut DecisionContext<'_>,
) -> GroupResponse {
    let mut records = Vec::new();
    let response = match try_commit_transactional_offsets(context, request, classic, decision, &mut records) {
        Ok(response) => {
            decision.effects.records.append(&mut records);
            response
        }
        Err(ErrorCode::STALE_MEMBER_EPOCH) if context.api_version < TXN_GROUP_ERRORS_VERSION_MIN => {
            default_error(request, ErrorCode::ILLEGAL_GENERATION)
        }
        Err(error) => default_error(request, error),
    };
    GroupResponse::TxnOffsetCommit(response)
}

fn try_commit_transactional_offsets(
    context: &RequestContext,
    request: &TxnOffsetCommitRequest,
    classic: &ClassicGroups,
    decision: &DecisionContext<'_>,
    records: &mut Vec<GroupRecord>,
) -> Result<TxnOffsetCommitResponse, ErrorCode> {
    let sender = CommitSender {
        member_id: &request.member_id,
        group_instance_id: request.group_instance_id.as_deref(),
        member_epoch: request.generation_id_or_member_epoch,
        is_transactional: true,
        api_version: context.api_version,
    };
    let permit = check_commit(&request.group_id, &sender, classic, decision.store)?;
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let topic_id = decision.image.topics.id(&topic.name);
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let index = partition.partition_index;
            let error = if is_too_long(partition.committed_metadata.as_deref(), decision.config) {
                ErrorCode::OFFSET_METADATA_TOO_LARGE
            } else {
                if let Some(permit) = &permit {
                    permit.check(&topic.name, topic_id, index)?;
                }
                let value =
                    transactional_value(partition, stored_topic_id(topic.topic_id, decision.image), decision.now);
                records.push(record(&request.group_id, &topic.name, index, value));
                ErrorCode::NONE
            };
            partitions.push(TxnOffsetCommitResponsePartition {
                partition_index: index,
                error_code: error.0,
                ..Default::default()
            });
        }
        topics.push(TxnOffsetCommitResponseTopic {
            name: topic.name.clone(),
            topic_id: topic.topic_id,
            partitions,
            ..Default::default()
        });
    }
    Ok(TxnOffsetCommitResponse {
        topics,
        ..Default::default()
    })
}

/// Permission for a group member to commit offsets, possibly restricted to some partitions.
enum Permit {
    Consumer(OffsetCommitPermit),
    Streams(StreamsCommitPermit),
}

impl Permit {
    /// Checks that the permit covers a partition. `topic_id` is `None` if the topic does not exist.
    fn check(&self, topic: &str, topic_id: Option<Uuid>, partition: i32) -> Result<(), ErrorCode> {
        match self {
            Self::Consumer(permit) => permit.check(topic_id.ok_or(ErrorCode::ILLEGAL_GENERATION)?, partition),
            Self::Streams(permit) => permit.check(topic, partition),
        }
    }
}

/// Checks that a client may commit. For consumer and streams groups, returns a permit for the per-partition checks.
fn check_commit(
    group_id: &str,
    sender: &CommitSender<'_>,
    classic: &ClassicGroups,
    store: &GroupStore,
) -> Result<Option<Permit>, ErrorCode> {
    match store.get(group_id) {
        // Accept the commit from a non-member. Replaying the first offset record creates a simple group, which has no
        // members.
        None if sender.member_epoch < 0 => Ok(None),
        None if !sender.is_transactional && sender.api_version >= GROUP_ID_NOT_FOUND_VERSION_MIN => {
            Err(ErrorCode::GROUP_ID_NOT_FOUND)
        }
        None if sender.is_transactional && sender.api_version >= TXN_GROUP_ERRORS_VERSION_MIN => {
            Err(ErrorCode::GROUP_ID_NOT_FOUND)
        }
        None => Err(ErrorCode::ILLEGAL_GENERATION),
        Some(Group::Classic(_)) => {
            let group = classic.get(group_id);
            group.map_or(Ok(()), |group| group.check_commit(sender))?;
            Ok(None)
        }
        Some(Group::Consumer(group)) => {
            let permit = group.check_offset_commit(sender)?;
            Ok(Some(Permit::Consumer(permit)))
        }
        Some(Group::Streams(group)) => {
            let permit = group.check_offset_commit(sender)?;
            Ok(Some(Permit::Streams(permit)))
        }
        // Share groups do not commit offsets.
        Some(Group::Share(_)) => Err(ErrorCode::GROUP_ID_NOT_FOUND),
    }
}

/// Returns whether offset metadata exceeds the limit. Like Kafka, it counts UTF-16 code units.
fn is_too_long(metadata: Option<&str>, config: &GroupCoordinatorConfig) -> bool {
    let max = config.offset_metadata_max;
    metadata.is_some_and(|metadata| metadata.len() > max && metadata.encode_utf16().count() > max)
}

impl ClassicGroup {
    fn check_commit(&self, sender: &CommitSender<'_>) -> Result<(), ErrorCode> {
        // An admin client, or a consumer that uses manual assignment, may commit while the group is empty.
        if sender.member_epoch < 0 && self.is_empty() {
            return Ok(());
        }
        if sender.member_epoch >= 0 || !sender.member_id.is_empty() || sender.group_instance_id.is_some() {
            self.check_member(sender.member_id, sender.group_instance_id)?;
            if sender.member_epoch != self.generation() {
                return Err(ErrorCode::ILLEGAL_GENERATION);
            }
        } else if !sender.is_transactional {
            return Err(ErrorCode::UNKNOWN_MEMBER_ID);
        }
        // Reject the commit, because the member has received its generation from JoinGroup but has not received its
        // assignment yet.
        if !sender.is_transactional && self.state() == ClassicState::CompletingRebalance {
            return Err(ErrorCode::REBALANCE_IN_PROGRESS);
        }
        Ok(())
    }
}

fn record(group: &str, topic: &str, partition: i32, value: OffsetCommitValue) -> GroupRecord {
    GroupRecord::offset_commit(group, topic, partition, Some(value))
}

fn value(
    partition: &OffsetCommitRequestPartition,
    topic_id: Uuid,
    now: Timestamp,
    expires_at: Option<Timestamp>,
) -> OffsetCommitValue {
    OffsetCommitValue {
        offset: partition.committed_offset,
        leader_epoch: normalize_leader_epoch(partition.committed_leader_epoch),
        metadata: partition.committed_metadata.clone().unwrap_or_default(),
        commit_timestamp: now.0,
        expire_timestamp: expires_at.unwrap_or(Timestamp::NONE).0,
        topic_id,
        ..Default::default()
    }
}

/// Builds the record value of a transactional offset commit. The value includes the topic ID, because otherwise an offset
/// of a recreated topic would be mistaken for an offset of the deleted topic.
fn transactional_value(
    partition: &TxnOffsetCommitRequestPartition,
    topic_id: Uuid,
    now: Timestamp,
) -> OffsetCommitValue {
    OffsetCommitValue {
        offset: partition.committed_offset,
        leader_epoch: normalize_leader_epoch(partition.committed_leader_epoch),
        metadata: partition.committed_metadata.clone().unwrap_or_default(),
        commit_timestamp: now.0,
        topic_id,
        ..Default::default()
    }
}

/// Returns the topic ID to store with an offset, or zero while the cluster can be rolled back to a Kafka release before 3.5.
/// Such a release cannot load a partition that has a record version with a topic ID (KIP-915). 3.5-IV2 is the first
/// `metadata.version` that cannot be downgraded to 3.4.
fn stored_topic_id(topic_id: Uuid, image: &MetadataImage) -> Uuid {
    match image.features.metadata_version {
        Some(version) if version < MetadataVersion::V3_5_IV2 => Uuid::ZERO,
        _ => topic_id,
    }
}

fn normalize_leader_epoch(leader_epoch: i32) -> i32 {
    leader_epoch.max(-1)
}

/// The retention time that selects the broker's default.
const DEFAULT_RETENTION: i64 = -1;
const GROUP_ID_NOT_FOUND_VERSION_MIN: i16 = 9;
/// The first TxnOffsetCommit version whose clients handle GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH (KIP-1319).
const TXN_GROUP_ERRORS_VERSION_MIN: i16 = 6;
