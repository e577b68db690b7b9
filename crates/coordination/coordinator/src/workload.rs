//! Identifies expensive requests, which must not run on a network thread. Their cost grows with the size of a large
//! group or with the number of groups, rather than with the size of the request.

use klamm_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use klamm_types::Timestamp;

use crate::group::Group;
use crate::group::classic::ClassicGroups;
use crate::group::modern::{ModernGroup, ModernGroups};
use crate::store::GroupStore;
use crate::{GroupCall, GroupCoordinatorConfig};

/// Estimates the cost of a request from sizes and epochs alone. If the cost is uncertain, the request counts as expensive.
pub(crate) struct Workload<'a> {
    pub(crate) now: Timestamp,
    pub(crate) config: &'a GroupCoordinatorConfig,
    pub(crate) store: &'a GroupStore,
    pub(crate) classic: &'a ClassicGroups,
    pub(crate) modern: &'a ModernGroups,
}

impl Workload<'_> {
    pub(crate) fn is_expensive(&self, call: &GroupCall) -> bool {
        match call {
            GroupCall::ConsumerGroupHeartbeat(request) => {
                // Upgrading a classic group to a consumer group converts all its members.
                let is_upgrade = matches!(self.store.get(request.group_id.as_str()), Some(Group::Classic(_)));
                is_upgrade && self.member_count(&request.group_id) >= LARGE_COUNT
                    || self.may_assign_large_group(&request.group_id, changes_subscriptions(request))
            }
            GroupCall::JoinGroup(request) => {
                let group = self.classic.get(request.group_id.as_str());
                group.is_some_and(|group| group.may_complete_join_phase(LARGE_COUNT))
                    || self.may_assign_large_group(&request.group_id, true)
            }
            GroupCall::ShareGroupHeartbeat(request) => {
                let is_change = request.member_epoch <= 0 || request.subscribed_topic_names.is_some();
                self.may_assign_large_group(&request.group_id, is_change)
            }
            GroupCall::StreamsGroupHeartbeat(request) => {
                let reports_task_offsets = request.task_offsets.is_some() || request.task_end_offsets.is_some();
                self.may_assign_large_group(&request.group_id, request.member_epoch <= 0 || reports_task_offsets)
            }
            GroupCall::SyncGroup(request) => request.assignments.len() >= LARGE_COUNT,
            GroupCall::LeaveGroup(request) => request.members.len() >= LARGE_COUNT,
            // A topology description can be as large as a megabyte.
            GroupCall::StreamsGroupDescribe {
                with_description: true, ..
            } => true,
            GroupCall::DescribeGroups(ids)
            | GroupCall::ConsumerGroupDescribe(ids)
            | GroupCall::ShareGroupDescribe(ids)
            | GroupCall::StreamsGroupDescribe { ids, .. } => {
                ids.iter().map(|id| self.member_count(id)).sum::<usize>() >= LARGE_COUNT
            }
            GroupCall::ListGroups(_) => self.store.len() >= LARGE_LISTING_COUNT,
            GroupCall::OffsetFetch { group, .. } => group.topics.is_none() && self.has_many_offsets(&group.group_id),
            GroupCall::DeleteGroups(ids) => ids.len() >= LARGE_COUNT,
            GroupCall::Heartbeat(_)
            | GroupCall::OffsetCommit(_)
            | GroupCall::TxnOffsetCommit(_)
            | GroupCall::OffsetDelete(_)
            | GroupCall::StreamsTopologyDescription(_)
            | GroupCall::SharePartitions(_)
            | GroupCall::Rebalances(_)
            | GroupCall::AlterShareGroupOffsets(_)
            | GroupCall::DeleteShareGroupOffsets(_)
            | GroupCall::ShareStateChanged(_)
            | GroupCall::TransactionEnded => false,
            // These calls are internal, so they never come from a client connection.
            GroupCall::MetadataChanged(_) | GroupCall::Activate { .. } | GroupCall::Tick => true,
        }
    }

    /// Returns whether the request may trigger a new target assignment for a large group.
    fn may_assign_large_group(&self, group_id: &str, is_change: bool) -> bool {
        match self.store.get(group_id) {
            Some(Group::Consumer(group)) => self.may_assign_if_large(group_id, &**group, is_change),
            Some(Group::Share(group)) => self.may_assign_if_large(group_id, &**group, is_change),
            Some(Group::Streams(group)) => self.may_assign_if_large(group_id, &**group, is_change),
            Some(Group::Classic(_)) | None => false,
        }
    }

    fn may_assign_if_large(&self, id: &str, group: &impl ModernGroup, is_change: bool) -> bool {
        group.member_count() >= LARGE_COUNT
            && self
                .modern
                .may_compute_target(id, group, is_change, self.config, self.now)
    }

    fn has_many_offsets(&self, group_id: &str) -> bool {
        self.store.offsets().group(group_id).is_some_and(|topics| {
            let counts = topics.values().take(LARGE_COUNT).map(|partitions| partitions.len());
            counts.sum::<usize>() >= LARGE_COUNT
        })
    }

    fn member_count(&self, group_id: &str) -> usize {
        self.store.get(group_id).map_or(0, Group::member_count)
    }
}

fn changes_subscriptions(request: &ConsumerGroupHeartbeatRequest) -> bool {
    request.member_epoch <= 0
        || request.subscribed_topic_names.is_some()
        || request.subscribed_topic_regex.is_some()
        || request.server_assignor.is_some()
}

/// The number of members or groups at which a request noticeably delays other connections. Computing a target
/// assignment for this many members takes about a millisecond.
const LARGE_COUNT: usize = 500;
/// The number of groups at which listing one partition is expensive. It is low because a single ListGroups request lists
/// all of a broker's partitions, by default up to 50.
const LARGE_LISTING_COUNT: usize = 20;
