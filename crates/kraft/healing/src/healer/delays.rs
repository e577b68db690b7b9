//! Decides which followers are excluded from the ISRs because they delay commits repeatedly, as on a lossy link.
//!
//! A check runs at each tick. A delay counts only beyond what the size of the records and the follower's round-trip time explain.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_types::{BrokerEpoch, NodeId, Offset, PartitionId, Uuid};

use super::TICK_INTERVAL;
use crate::backoff::Backoff;
use crate::{FetchTiming, LagSample};

#[derive(Debug, Default)]
pub(super) struct DelayDetector {
    followers: BTreeMap<NodeId, (BrokerEpoch, DelayHistory)>,
    /// The number of checks that were skipped since the last samples.
    skipped_checks: u64,
    /// The time that all checks have covered.
    now: Duration,
}

#[derive(Debug, Default)]
struct DelayHistory {
    /// The positions at which the follower lagged at the last check.
    positions: BTreeSet<(Uuid, PartitionId, Offset)>,
    /// The number of consecutive checks at which none of those positions had advanced.
    unchanged_checks: u64,
    /// The number of such checks that the size of the missing records explains.
    transfer_checks: u64,
    /// The number of times that TCP may have to double its window for those records, on a new or idle connection.
    slow_start_round_trips: u32,
    blocks_commits: bool,
    /// Rises while the follower alone delays commits, and decays otherwise.
    score: u64,
    exclusions: Backoff<10>,
    /// The number of prompt checks until the exclusion ends; zero if the follower is not excluded.
    remaining_checks: u64,
    /// The number of unchanged checks that the distance to the follower explains.
    latency_checks: u64,
}

impl DelayDetector {
    /// Starts a check, and returns whether it may sample this many partitions. Otherwise the check is skipped, and the next
    /// samples also count for it.
    pub(super) fn start_check(&mut self, partitions: usize) -> bool {
        let is_due = partitions as u64 <= (self.skipped_checks + 1) * PARTITIONS_PER_CHECK_MAX;
        self.skipped_checks += u64::from(!is_due);
        is_due
    }

    /// Evaluates one round of samples and returns the excluded followers. `timings` lists the Klamm followers. One is
    /// excluded after it has delayed commits for about `checks_max` checks in total.
    pub(super) fn check(
        &mut self,
        samples: &[LagSample],
        timings: &BTreeMap<NodeId, FetchTiming>,
        checks_max: u64,
    ) -> BTreeMap<NodeId, BrokerEpoch> {
        let mut excluded = BTreeMap::new();
        let mut is_another_stalled = false;
        let checks = std::mem::take(&mut self.skipped_checks) + 1;
        self.now += TICK_INTERVAL * checks as u32;
        for (&replica, timing) in timings {
            let epoch = timing.epoch;
            let (known_epoch, history) = self
                .followers
                .entry(replica)
                .or_insert_with(|| (epoch, DelayHistory::default()));
            if std::mem::replace(known_epoch, epoch) != epoch || timing.overdue > ABSENCE_MAX {
                *history = DelayHistory::default();
            }
            let own: Vec<_> = samples
                .iter()
                .filter(|sample| sample.replica == replica)
                .copied()
                .collect();
            history.record_positions(&own, checks, timing.round_trip);
            if history.remaining_checks > 0 {
                history.update_exclusion(self.now, timing.overdue, checks);
            } else {
                history.update_score(self.now, &own, checks, checks_max);
            }
            if history.remaining_checks > 0 {
                excluded.insert(replica, epoch);
            } else {
                is_another_stalled |= history.blocks_commits && history.delayed_checks() >= checks_max;
            }
        }
        // A stalled follower may be able to leave an ISR only after an excluded one has joined.
        if is_another_stalled {
            excluded.clear();
        }
        excluded
    }

    /// Returns whether the follower made no progress between the last two checks.
    pub(super) fn is_delayed(&self, replica: NodeId) -> bool {
        self.followers
            .get(&replica)
            .is_some_and(|(_, history)| history.delayed_checks() > 0)
    }
}

impl DelayHistory {
    fn record_positions(&mut self, samples: &[LagSample], checks: u64, round_trip: Duration) {
        let positions: BTreeSet<_> = samples.iter().map(|sample| sample.position).collect();
        if !self.positions.is_empty() && self.positions.is_subset(&positions) {
            self.unchanged_checks += checks;
        } else {
            let bytes: u64 = samples.iter().map(|sample| sample.bytes + PARTITION_COST_BYTES).sum();
            self.unchanged_checks = 0;
            self.transfer_checks = bytes / BYTES_PER_CHECK_MIN;
            self.slow_start_round_trips = (bytes / INITIAL_WINDOW_BYTES + 1).ilog2();
        }
        self.latency_checks = to_checks((ROUND_TRIPS_PER_COMMIT_MAX + self.slow_start_round_trips) * round_trip);
        self.positions = positions;
        self.blocks_commits = samples.iter().any(|sample| sample.blocks_commits);
    }

    fn delayed_checks(&self) -> u64 {
        self.unchanged_checks
            .saturating_sub(self.transfer_checks + self.latency_checks)
    }

    fn update_score(&mut self, now: Duration, samples: &[LagSample], checks: u64, checks_max: u64) {
        let blocking = || {
            samples
                .iter()
                .filter(|sample| sample.blocks_commits && sample.is_outlier)
        };
        if self.delayed_checks() == 0 || blocking().next().is_none() {
            self.score = self.score.saturating_sub(checks);
            return;
        }
        // A single pause of an ISR member cannot reach the limit, because the stall timeout applies to it.
        if 3 * self.delayed_checks() <= 2 * checks_max || blocking().any(|sample| !sample.is_in_isr) {
            self.score += DELAY_WEIGHT * checks.min(self.delayed_checks());
        }
        if self.score >= checks_max * DELAY_WEIGHT {
            self.exclusions.start_incident(now);
            self.remaining_checks = to_checks(self.exclusions.period());
            self.score = 0;
        }
    }

    fn update_exclusion(&mut self, now: Duration, overdue: Duration, checks: u64) {
        // An overdue fetch reveals the fault while no records are written.
        let delay = if self.positions.is_empty() {
            to_checks(overdue)
        } else {
            self.delayed_checks()
        };
        if delay > 0 {
            self.exclusions.extend(now);
            self.remaining_checks =
                (self.remaining_checks + DELAY_WEIGHT * checks).min(to_checks(self.exclusions.period()));
        } else if self.unchanged_checks <= self.latency_checks {
            self.remaining_checks = self.remaining_checks.saturating_sub(checks);
        }
    }
}

pub(super) const fn to_checks(duration: Duration) -> u64 {
    (duration.as_millis() / TICK_INTERVAL.as_millis()) as u64
}

/// A record can wait for the previous response's round trip, needs its own, and one more if TCP's window is still small.
const ROUND_TRIPS_PER_COMMIT_MAX: u32 = 3;
/// TCP's initial window of ten packets (RFC 6928).
const INITIAL_WINDOW_BYTES: u64 = 14_600;
/// The limit on the average number of partitions that a check samples, each under its lock.
const PARTITIONS_PER_CHECK_MAX: u64 = 500;
/// One delayed check outweighs this many prompt ones.
const DELAY_WEIGHT: u64 = 8;
/// A follower that copies 1 MiB per second is busy and not delayed.
const BYTES_PER_CHECK_MIN: u64 = (1 << 20) / to_checks(Duration::from_secs(1));
/// The fixed cost of an append, which may have to create files.
const PARTITION_COST_BYTES: u64 = 4096;
/// After this time without a fetch, a broker no longer counts as a follower.
const ABSENCE_MAX: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    const LAG: LagSample = LagSample {
        replica: NodeId(2),
        position: (Uuid::ZERO, PartitionId(0), Offset(7)),
        bytes: 1500,
        blocks_commits: true,
        is_in_isr: true,
        is_outlier: true,
    };

    fn timing(epoch: i64, round_trip_ms: u64) -> FetchTiming {
        FetchTiming {
            epoch: BrokerEpoch(epoch),
            is_active: true,
            overdue: Duration::ZERO,
            was_late: false,
            round_trip: Duration::from_millis(round_trip_ms),
        }
    }

    /// Runs `count` checks of followers 2 and 3, and returns whether follower 2 is excluded afterwards.
    fn check(detector: &mut DelayDetector, samples: &[LagSample], count: u64) -> bool {
        let timings = BTreeMap::from([2, 3].map(|id| (NodeId(id), timing(1, 0))));
        let mut excluded = BTreeMap::new();
        for _ in 0..count {
            excluded = detector.check(samples, &timings, 10);
        }
        excluded.contains_key(&NodeId(2))
    }

    /// Simulates five delays of one second, each after `prompt_checks` without lag.
    fn repeat_delays(detector: &mut DelayDetector, sample: LagSample, prompt_checks: u64) -> bool {
        let mut is_excluded = false;
        for _ in 0..5 {
            check(detector, &[], prompt_checks);
            is_excluded = check(detector, &[sample], 5);
        }
        is_excluded
    }

    #[test]
    fn repeated_delays_exclude_a_follower_for_a_growing_backoff() {
        let mut detector = DelayDetector::default();
        for backoff in [40, 80, 160, 320, 320] {
            assert!(repeat_delays(&mut detector, LAG, 2));
            assert!(check(&mut detector, &[], backoff - 1));
            assert!(!check(&mut detector, &[], 1));
        }
    }

    #[test]
    fn rare_delays_bulk_load_and_a_slow_leader_exclude_no_follower() {
        let bulk = LagSample { bytes: 8 << 20, ..LAG };
        let slow_leader = LagSample {
            is_outlier: false,
            ..LAG
        };
        for (sample, prompt_checks) in [(LAG, 40), (bulk, 1), (slow_leader, 1)] {
            assert!(!repeat_delays(&mut DelayDetector::default(), sample, prompt_checks));
        }
    }

    #[test]
    fn a_single_pause_excludes_only_a_joining_follower() {
        assert!(!check(&mut DelayDetector::default(), &[LAG], 100));
        let joining = LagSample {
            is_in_isr: false,
            ..LAG
        };
        assert!(check(&mut DelayDetector::default(), &[joining], 11));
    }

    #[test]
    fn another_stall_suspends_an_exclusion_and_a_restart_ends_it() {
        let mut detector = DelayDetector::default();
        assert!(repeat_delays(&mut detector, LAG, 2));
        let other = LagSample {
            replica: NodeId(3),
            ..LAG
        };
        assert!(!check(&mut detector, &[other], 11));
        assert!(check(&mut detector, &[], 1));
        let restarted = BTreeMap::from([(NodeId(2), timing(2, 0))]);
        assert!(detector.check(&[], &restarted, 10).is_empty());
    }

    #[test]
    fn many_partitions_are_sampled_less_often_without_a_longer_backoff() {
        for (partitions, expected_scans) in [(500, 40), (501, 20), (10_000, 2)] {
            let mut detector = DelayDetector::default();
            assert!(repeat_delays(&mut detector, LAG, 2));
            let mut scans = 0;
            for number in 1..=40 {
                if detector.start_check(partitions) {
                    scans += 1;
                    assert_eq!(check(&mut detector, &[], 1), number < 40);
                }
            }
            assert_eq!(scans, expected_scans);
        }
    }

    #[test]
    fn a_delay_counts_only_beyond_what_the_round_trip_time_explains() {
        for (round_trip_ms, checks_per_commit, is_excluded) in
            [(150, 2, false), (300, 3, false), (1, 3, true), (300, 8, true)]
        {
            let mut detector = DelayDetector::default();
            let timings = BTreeMap::from([(NodeId(2), timing(1, round_trip_ms))]);
            let mut exclusions = (0..1000).map(|check| {
                let sample = LagSample {
                    position: (Uuid::ZERO, PartitionId(0), Offset(check / checks_per_commit)),
                    ..LAG
                };
                detector.check(&[sample], &timings, 10)
            });
            assert_eq!(
                exclusions.any(|excluded| !excluded.is_empty()),
                is_excluded,
                "{round_trip_ms} ms"
            );
        }
    }

    /// A new connection starts with a window of ten packets, and doubles it in each round trip.
    #[test]
    fn tcp_slow_start_on_a_long_link_excludes_no_follower() {
        let mut detector = DelayDetector::default();
        let timings = BTreeMap::from([(NodeId(2), timing(1, 300))]);
        for check in 0..1000 {
            let sample = LagSample {
                position: (Uuid::ZERO, PartitionId(0), Offset(check / 8)),
                bytes: 200_000,
                ..LAG
            };
            assert!(detector.check(&[sample], &timings, 10).is_empty());
        }
    }
}
