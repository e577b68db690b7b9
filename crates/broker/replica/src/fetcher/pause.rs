//! The reasons for which a fetcher leaves a partition out of its fetch session, and the choice between them (decision 36).

use std::time::Duration;

use klamm_io::Monotonic;

use crate::partition::NextFetch;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PauseReason {
    Roll,
    QueuedWrite,
    Memory,
    Truncation,
    GapMark,
    LeaderQuery,
    GroupCommit,
    Error,
    Throttle,
    Reconciliation,
    Suspension,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pause {
    pub(super) reason: PauseReason,
    /// The time of the next check, or `None` if the pause ends with a job of this fetcher.
    pub(super) until: Option<Monotonic>,
}

/// The state of a partition that decides whether it may be fetched.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions {
    /// The partition's unfinished job in this fetcher.
    pub(super) job: Option<PauseReason>,
    pub(super) current: Option<Pause>,
    pub(super) exceeds_throttle: bool,
    pub(super) next: NextFetch,
}

impl PauseReason {
    pub(crate) const ALL: [Self; 11] = [
        Self::Roll,
        Self::QueuedWrite,
        Self::Memory,
        Self::Truncation,
        Self::GapMark,
        Self::LeaderQuery,
        Self::GroupCommit,
        Self::Error,
        Self::Throttle,
        Self::Reconciliation,
        Self::Suspension,
    ];

    /// Returns the value of the `reason` label in metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Roll => "roll",
            Self::QueuedWrite => "queued-write",
            Self::Memory => "memory",
            Self::Truncation => "truncation",
            Self::GapMark => "gap-mark",
            Self::LeaderQuery => "leader-query",
            Self::GroupCommit => "group-commit",
            Self::Error => "error",
            Self::Throttle => "throttle",
            Self::Reconciliation => "reconciliation",
            Self::Suspension => "suspension",
        }
    }

    /// Returns a clause for `klamm status` that follows "because".
    pub(super) fn explanation(self) -> &'static str {
        match self {
            Self::Roll => "a segment roll waits for the disk",
            Self::QueuedWrite => "an append waits for the disk",
            Self::Memory => "the fetched records of other partitions wait for the disk",
            Self::Truncation => "it is setting records aside or truncating the log",
            Self::GapMark => "it is marking the log for a reconciliation",
            Self::LeaderQuery => "the leader has not reported its offsets yet",
            Self::GroupCommit => "flush.messages requires a sync",
            Self::Error => "the last fetch failed",
            Self::Throttle => "the replication throttle is exceeded",
            Self::Reconciliation => "it is reconciling the log with the leader's after compaction",
            Self::Suspension => "the log directory is suspended after a hang",
        }
    }
}

/// Returns the partition's pause, or `None` if it may be fetched. The caller must start a group commit that is chosen without a
/// job. It comes last, because only a fetch acknowledges records to the leader.
pub(super) fn choose(conditions: Conditions, now: impl Fn() -> Monotonic) -> Option<Pause> {
    let Conditions {
        job,
        current,
        exceeds_throttle,
        next,
    } = conditions;
    let backoff = current.filter(|pause| pause.until.is_some_and(|until| until > now()));
    let (reason, interval) = if let Some(reason) = job {
        (reason, None)
    } else if backoff.is_some() {
        return backoff;
    } else if exceeds_throttle {
        (PauseReason::Throttle, Some(THROTTLE_BACKOFF))
    } else if next.awaits_reconciliation {
        (PauseReason::Reconciliation, Some(super::reconciler::POLL_INTERVAL))
    } else if next.is_suspended {
        (PauseReason::Suspension, Some(SUSPENSION_BACKOFF))
    } else if next.awaits_truncation {
        (PauseReason::Truncation, Some(TRUNCATION_BACKOFF))
    } else if next.owes_group_commit {
        (PauseReason::GroupCommit, None)
    } else {
        return None;
    };
    let until = interval.map(|interval| now().plus(interval));
    Some(Pause { reason, until })
}

/// The backoff of a partition that exceeds the replication throttle.
pub(super) const THROTTLE_BACKOFF: Duration = Duration::from_millis(100);
/// The backoff of a partition that another fetcher is still truncating.
const TRUNCATION_BACKOFF: Duration = Duration::from_millis(20);
/// The interval at which a replica under an offline alias checks whether it may fetch again.
const SUSPENSION_BACKOFF: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use klamm_types::{LeaderEpoch, Offset};

    use super::*;
    use crate::partition::{FetchPosition, FetcherKind};

    const NOW: Monotonic = Monotonic(1000);
    const READY: Conditions = Conditions {
        job: None,
        current: None,
        exceeds_throttle: false,
        next: NextFetch {
            position: FetchPosition {
                leader_epoch: LeaderEpoch(0),
                offset: Offset::ZERO,
                last_epoch: LeaderEpoch(0),
                log_start: Offset::ZERO,
            },
            fetcher: FetcherKind::Regular,
            awaits_reconciliation: false,
            is_suspended: false,
            awaits_truncation: false,
            awaits_high_watermark: false,
            owes_group_commit: false,
            delays_consumer: false,
        },
    };

    fn pause(reason: PauseReason, until: Option<Monotonic>) -> Pause {
        Pause { reason, until }
    }

    #[test]
    fn each_condition_overrides_the_later_ones() {
        let mut conditions = READY;
        let check = |conditions, reason, backoff: Option<Duration>| {
            let until = backoff.map(|backoff| NOW.plus(backoff));
            assert_eq!(choose(conditions, || NOW), Some(pause(reason, until)));
        };
        conditions.next.owes_group_commit = true;
        check(conditions, PauseReason::GroupCommit, None);
        conditions.next.awaits_truncation = true;
        check(conditions, PauseReason::Truncation, Some(TRUNCATION_BACKOFF));
        conditions.next.is_suspended = true;
        check(conditions, PauseReason::Suspension, Some(SUSPENSION_BACKOFF));
        conditions.exceeds_throttle = true;
        check(conditions, PauseReason::Throttle, Some(THROTTLE_BACKOFF));
        conditions.current = Some(pause(PauseReason::Error, Some(Monotonic(1001))));
        check(conditions, PauseReason::Error, Some(Duration::from_nanos(1)));
        conditions.job = Some(PauseReason::Roll);
        check(conditions, PauseReason::Roll, None);
    }

    #[test]
    fn a_pause_ends_with_its_backoff_or_its_job() {
        let ended = [pause(PauseReason::Error, Some(NOW)), pause(PauseReason::Roll, None)];
        for current in ended.map(Some).into_iter().chain([None]) {
            assert_eq!(choose(Conditions { current, ..READY }, || NOW), None);
        }
    }
}
