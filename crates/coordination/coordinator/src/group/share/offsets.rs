//! AlterShareGroupOffsets and DeleteShareGroupOffsets, version 0: change a share group's start offsets.
//!
//! The share coordinators store the offsets. The group coordinator tracks which partitions have offsets, and lets an
//! administrator change them while the group is empty.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestTopic,
};
use klamm_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponse, AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use klamm_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequest;
use klamm_protocol::messages::delete_share_group_offsets_response::{
    DeleteShareGroupOffsetsResponse, DeleteShareGroupOffsetsResponseTopic,
};
use klamm_types::{ErrorCode, TopicIdPartition, Uuid};

use super::ShareGroups;
use super::decider::Decider;
use super::state_change::{ChangePurpose, ShareStateAction};
use super::state_partitions::key;
use crate::decision::DecisionContext;
use crate::group::Group;
use crate::group::modern::{ModernGroup, Rejection};
use crate::store::GroupStore;
use crate::{GroupResponse, RequestContext, Token};

impl ShareGroups {
    /// Handles AlterShareGroupOffsets. Creates the group if necessary, so that offsets can be set before any member joins.
    pub(crate) fn alter_offsets(
        &mut self,
        context: &RequestContext,
        request: &AlterShareGroupOffsetsRequest,
        decision: &mut DecisionContext<'_>,
    ) -> GroupResponse {
        let altered = self.decide(&request.group_id, true, decision, |decider| {
            let mut topics = request.topics.iter();
            if context.precondition.is_none() || topics.any(|topic| decider.group.is_subscribed_to(&topic.topic_name)) {
                decider.check_empty()?;
            }
            Ok(decider.alter_offsets(context.token, request))
        });
        let error_response = |rejection: Rejection| AlterShareGroupOffsetsResponse {
            error_code: rejection.error.0,
            error_message: Some(rejection.message),
            ..Default::default()
        };
        let response = altered.unwrap_or_else(|rejection| Some(error_response(rejection)));
        response.map_or(GroupResponse::Parked, |response| {
            GroupResponse::AlterShareGroupOffsets(response.into())
        })
    }

    pub(crate) fn delete_offsets(
        &mut self,
        token: Token,
        request: &DeleteShareGroupOffsetsRequest,
        decision: &mut DecisionContext<'_>,
    ) -> GroupResponse {
        let deleted = self.decide(&request.group_id, false, decision, |decider| {
            decider.check_empty()?;
            Ok(decider.delete_offsets(token, request))
        });
        let error_response = |rejection: Rejection| DeleteShareGroupOffsetsResponse {
            error_code: rejection.error.0,
            error_message: Some(rejection.message),
            ..Default::default()
        };
        let response = deleted.unwrap_or_else(|rejection| Some(error_response(rejection)));
        response.map_or(GroupResponse::Parked, |response| {
            GroupResponse::DeleteShareGroupOffsets(response.into())
        })
    }
}

/// Returns the partitions for which a group has offsets, by topic. DescribeShareGroupOffsets then queries the share
/// coordinators for the offsets of these partitions.
pub(crate) fn partitions(id: &str, store: &GroupStore) -> GroupResponse {
    let topics = match store.get(id) {
        Some(Group::Share(group)) => group.partitions().initialized.iter(),
        _ => Default::default(),
    };
    let topics = topics.map(|(topic_id, topic)| (*topic_id, topic.partitions.iter().copied().collect()));
    GroupResponse::SharePartitions(Ok(topics.collect()))
}

impl Decider<'_> {
    fn check_empty(&self) -> Result<(), Rejection> {
        if self.group.is_empty() {
            Ok(())
        } else {
            Err(Rejection::new(
                ErrorCode::NON_EMPTY_GROUP,
                "The group is not empty.".to_owned(),
            ))
        }
    }

    /// Alters the offsets. Returns `None` if the response must wait for the share coordinators.
    fn alter_offsets(
        &mut self,
        token: Token,
        request: &AlterShareGroupOffsetsRequest,
    ) -> Option<AlterShareGroupOffsetsResponse> {
        let mut start_offsets = BTreeMap::new();
        let topics = request
            .topics
            .iter()
            .map(|topic| self.alter_topic(topic, &mut start_offsets));
        let response = AlterShareGroupOffsetsResponse {
            responses: topics.collect(),
            ..Default::default()
        };
        if start_offsets.is_empty() {
            return Some(response);
        }
        // Bump the group epoch, so that every offset reset fences the partition leaders. Kafka reuses the epoch, so in
        // Kafka a second reset does not fence a leader that has loaded the state of the first reset.
        let state_epoch = self.bump_group_epoch(self.group.epochs().metadata_hash);
        let known = self.group.partitions();
        self.emit_state_partitions(known.with_initializing(start_offsets.keys().copied(), self.decision.image));
        let action = ShareStateAction::Initialize {
            state_epoch,
            start_offsets,
        };
        self.change_state(action, ChangePurpose::AlterOffsets(token, response.into()));
        None
    }

    fn alter_topic(
        &self,
        topic: &AlterShareGroupOffsetsRequestTopic,
        start_offsets: &mut BTreeMap<TopicIdPartition, i64>,
    ) -> AlterShareGroupOffsetsResponseTopic {
        let known = self.decision.image.topics.get_by_name(&topic.topic_name);
        let partitions = topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            let topic = known.filter(|topic| topic.partition(index.into()).is_some());
            if let Some(topic) = topic {
                start_offsets.insert(key(topic.id, index), partition.start_offset);
            }
            AlterShareGroupOffsetsResponsePartition {
                partition_index: index,
                error_code: topic
                    .map_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, |_| ErrorCode::NONE)
                    .0,
                error_message: topic.is_none().then(|| UNKNOWN_PARTITION.to_owned()),
                ..Default::default()
            }
        });
        AlterShareGroupOffsetsResponseTopic {
            topic_name: topic.topic_name.clone(),
            partitions: partitions.collect(),
            topic_id: known.map_or(Uuid::ZERO, |topic| topic.id),
            ..Default::default()
        }
    }

    /// Deletes the offsets. Returns `None` if the response must wait for the share coordinators.
    fn delete_offsets(
        &mut self,
        token: Token,
        request: &DeleteShareGroupOffsetsRequest,
    ) -> Option<DeleteShareGroupOffsetsResponse> {
        let mut partitions = (**self.group.partitions()).clone();
        let mut deleted = BTreeSet::new();
        let topics = request.topics.iter().map(|topic| {
            let known = self.decision.image.topics.get_by_name(&topic.topic_name);
            let deleting = known.and_then(|topic| partitions.with_deleting(topic));
            let message = match (known, &deleting) {
                (None, _) => Some(UNKNOWN_PARTITION),
                (Some(_), None) => Some("There is no offset information to delete."),
                (Some(_), Some(_)) => None,
            };
            if let Some((after, topic_partitions)) = deleting {
                partitions = after;
                deleted.extend(topic_partitions);
            }
            DeleteShareGroupOffsetsResponseTopic {
                topic_name: topic.topic_name.clone(),
                topic_id: known.filter(|_| message.is_none()).map_or(Uuid::ZERO, |topic| topic.id),
                error_code: message
                    .map_or(ErrorCode::NONE, |_| ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
                    .0,
                error_message: message.map(str::to_owned),
                ..Default::default()
            }
        });
        let response = DeleteShareGroupOffsetsResponse {
            responses: topics.collect(),
            ..Default::default()
        };
        if deleted.is_empty() {
            return Some(response);
        }
        self.emit_state_partitions(partitions);
        let purpose = ChangePurpose::DeleteOffsets(token, response.into());
        self.change_state(ShareStateAction::Delete(deleted), purpose);
        None
    }
}

const UNKNOWN_PARTITION: &str = "This server does not host this topic-partition.";
