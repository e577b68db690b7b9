//! Log events whose message text is the same for at least two of the group types consumer, share and streams.

use std::fmt;
use std::sync::Arc;

use crate::event_macro::log_events;

log_events! {
    group_id = group;

    /// An event of a consumer, share or streams group. Streams groups have their own texts for epoch bumps and fenced members.
    pub enum ModernEvent {
        EpochBumped { epoch: i32, metadata_hash: i64 } =>
            "[GroupId {group}] Bumped group epoch to {epoch} with metadata hash {metadata_hash}.";
        TargetComputed { epoch: i32, assignor: &'static str } =>
            "[GroupId {group}] Computed a new target assignment for epoch {epoch} with '{assignor}' assignor.";
        Fenced { member: Arc<str>, reason: FenceReason } =>
            "[GroupId {group}] Member {member} fenced from the group because {reason}.";
    }
}

/// The reason that a member is fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceReason {
    SessionExpired,
    /// A classic-protocol member did not rejoin within the rebalance timeout.
    JoinTimeout,
    SyncTimeout,
    /// The member left long ago, but this replica never received the tombstones.
    MissingTombstones,
    /// The member did not revoke its partitions within the rebalance timeout.
    RevocationTimeout {
        epoch: i32,
        timeout_ms: i32,
    },
}

impl fmt::Display for FenceReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SessionExpired => f.write_str("the member session expired"),
            Self::JoinTimeout => f.write_str("the classic member failed to join within the rebalance timeout"),
            Self::SyncTimeout => f.write_str("the member failed to sync within timeout"),
            Self::MissingTombstones => {
                f.write_str("it had already left the group, but its tombstones are missing from the log")
            }
            Self::RevocationTimeout { epoch, timeout_ms } => {
                write!(f, "it failed to transition from epoch {epoch} within {timeout_ms}ms")
            }
        }
    }
}
