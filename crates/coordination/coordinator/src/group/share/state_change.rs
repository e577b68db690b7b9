//! Defines the requests that change a group's state on the share coordinators, and tracks the requests that are in flight.
//!
//! A change is sent when its record is committed, and its result is reported once. Only the records are persisted, so a new
//! coordinator finds the pending changes in the records and resends them.
//!
//! Initializing a partition resets its state, and a request from a previous coordinator may arrive after members have
//! started to consume the partition. Each initialization therefore uses a new group epoch, and share coordinators reject an
//! initialization whose epoch is older than the stored epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_protocol::messages::{AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsResponse};
use klamm_types::{ErrorCode, Timestamp, TopicIdPartition};

use crate::Token;

/// A change to the share state of a group's partitions. The driver sends it to the share coordinators and reports the
/// result with [`crate::GroupCall::ShareStateChanged`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareStateChange {
    pub group_id: Arc<str>,
    pub action: ShareStateAction,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareStateAction {
    /// Sets the group's start offset for each partition. If the offset is -1, the first partition leader that reads the
    /// state chooses the start offset.
    Initialize {
        state_epoch: i32,
        start_offsets: BTreeMap<TopicIdPartition, i64>,
    },
    Delete(BTreeSet<TopicIdPartition>),
}

/// The result of a share state change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareStateOutcome {
    pub change: Arc<ShareStateChange>,
    /// The partitions for which the change failed.
    pub errors: BTreeMap<TopicIdPartition, ErrorCode>,
}

/// The share state changes in flight for one group.
#[derive(Debug, Default)]
pub(super) struct StateChanges(Vec<StateChange>);

#[derive(Debug)]
struct StateChange {
    change: Arc<ShareStateChange>,
    sent_at: Timestamp,
    purpose: ChangePurpose,
}

/// The reason for a share state change.
#[derive(Debug)]
pub(super) enum ChangePurpose {
    /// The change makes partitions assignable, or resumes a change that a previous coordinator started. No client request
    /// waits for the result.
    Background,
    /// The change deletes the state of a group. The group itself is deleted once the change has completed.
    DeleteGroup(Token),
    AlterOffsets(Token, Box<AlterShareGroupOffsetsResponse>),
    DeleteOffsets(Token, Box<DeleteShareGroupOffsetsResponse>),
}

impl ShareStateChange {
    pub fn partitions(&self) -> impl Iterator<Item = TopicIdPartition> + '_ {
        let (initialized, deleted) = match &self.action {
            ShareStateAction::Initialize { start_offsets, .. } => (Some(start_offsets), None),
            ShareStateAction::Delete(partitions) => (None, Some(partitions)),
        };
        let initialized = initialized.into_iter().flat_map(BTreeMap::keys);
        initialized.chain(deleted.into_iter().flatten()).copied()
    }

    fn contains_partition(&self, partition: TopicIdPartition) -> bool {
        match &self.action {
            ShareStateAction::Initialize { start_offsets, .. } => start_offsets.contains_key(&partition),
            ShareStateAction::Delete(partitions) => partitions.contains(&partition),
        }
    }
}

impl StateChanges {
    pub(super) fn insert(&mut self, change: Arc<ShareStateChange>, sent_at: Timestamp, purpose: ChangePurpose) {
        self.0.push(StateChange {
            change,
            sent_at,
            purpose,
        });
    }

    /// Returns whether a change for this partition is in flight.
    pub(super) fn contains_partition(&self, partition: TopicIdPartition) -> bool {
        self.0.iter().any(|change| change.change.contains_partition(partition))
    }

    /// Removes a completed change and returns its purpose. Returns `None` if the change was abandoned or was started by a
    /// previous coordinator.
    pub(super) fn remove(&mut self, change: &ShareStateChange) -> Option<ChangePurpose> {
        let index = self.0.iter().position(|known| *known.change == *change)?;
        Some(self.0.remove(index).purpose)
    }

    /// Abandons the changes that have had no result for `timeout_ms`, unless a request is waiting for them.
    pub(super) fn remove_timed_out(&mut self, now: Timestamp, timeout_ms: i32) {
        self.0.retain(|change| {
            let has_timed_out = now.ms_since(change.sent_at) >= i64::from(timeout_ms);
            !has_timed_out || !matches!(change.purpose, ChangePurpose::Background)
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn into_purposes(self) -> impl Iterator<Item = ChangePurpose> {
        self.0.into_iter().map(|change| change.purpose)
    }
}
