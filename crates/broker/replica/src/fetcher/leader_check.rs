//! Detects a fetcher connection that reached a broker other than the leader, for example through a stale DNS record.
//!
//! A fetch response does not identify its sender. However, only the leader serves a follower's fetch, so a successful
//! result for any partition proves that the connection reaches the leader. If the broker only ever responds that it is not
//! the leader, the fetcher reconnects, which resolves the host name again.

use std::time::Duration;

use klamm_io::Monotonic;
use klamm_types::ErrorCode;

/// Tracks whether the responses on one connection show that it reaches the leader.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum LeaderCheck {
    #[default]
    Unverified,
    Rejected {
        since: Monotonic,
        code: ErrorCode,
    },
    Verified,
}

impl LeaderCheck {
    /// Records the error code of one partition in a fetch response.
    pub(super) fn record(&mut self, code: ErrorCode, now: impl FnOnce() -> Monotonic) {
        match (*self, code) {
            (_, ErrorCode::NONE | ErrorCode::OFFSET_OUT_OF_RANGE) => *self = Self::Verified,
            (
                Self::Unverified,
                ErrorCode::NOT_LEADER_OR_FOLLOWER
                | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                | ErrorCode::UNKNOWN_TOPIC_ID
                | ErrorCode::INCONSISTENT_TOPIC_ID
                | ErrorCode::UNKNOWN_LEADER_EPOCH
                | ErrorCode::FENCED_LEADER_EPOCH
                | ErrorCode::KAFKA_STORAGE_ERROR,
            ) => *self = Self::Rejected { since: now(), code },
            _ => {}
        }
    }

    /// Returns the first error code if the broker has served no partition for so long that the fetcher should reconnect.
    pub(super) fn failure(self, now: impl FnOnce() -> Monotonic) -> Option<ErrorCode> {
        match self {
            Self::Rejected { since, code } if now().since(since) >= REJECTION_TIME_MAX => Some(code),
            _ => None,
        }
    }
}

/// How long a broker may reject every partition before the fetcher reconnects. This is longer than a new leader normally
/// needs to learn of its election, and far below `replica.lag.time.max.ms`.
const REJECTION_TIME_MAX: Duration = Duration::from_secs(3);
