//! Decides whether writes are blocked by one stalled follower, or because no follower reaches this leader.
//!
//! The detector compares periodic samples of the partitions that have uncommitted records.

use std::collections::{BTreeMap, BTreeSet};

use klamm_types::NodeId;

use crate::FollowerSample;
use crate::outlier::is_common_endpoint;

/// A follower that has not fetched yet may still be creating its logs, so it gets this multiple of the stall timeout.
pub(super) const UNFETCHED_FACTOR: u32 = 3;

/// The result of a check for stalled followers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StallVerdict {
    Inconclusive,
    /// These followers are stalled, while another one works.
    FollowersStalled(BTreeSet<NodeId>),
    /// These followers are stalled, and none works.
    LeaderUnreachable(BTreeSet<NodeId>),
}

#[derive(Debug, Default)]
pub(super) struct StallDetector {
    /// Each follower's last samples, and the number of consecutive checks that found no progress.
    followers: BTreeMap<NodeId, (BTreeSet<FollowerSample>, u64)>,
    /// The followers that recently stalled, each with the number of checks since. They may have left the ISRs already.
    recent: BTreeMap<NodeId, u64>,
}

impl StallDetector {
    pub(super) fn has_evidence(&self) -> bool {
        !self.followers.is_empty() || !self.recent.is_empty()
    }

    /// Evaluates one round of samples. A follower for which `is_monitored` holds is stalled after `checks_max` checks
    /// without progress in any sampled partition.
    pub(super) fn check(
        &mut self,
        samples: &[FollowerSample],
        checks_max: u64,
        is_monitored: impl Fn(NodeId) -> bool,
    ) -> StallVerdict {
        let unfetched_checks_max = u64::from(UNFETCHED_FACTOR) * checks_max;
        let previous = std::mem::take(&mut self.followers);
        for sample in samples {
            self.followers.entry(sample.replica).or_default().0.insert(*sample);
        }
        let mut stalled = BTreeSet::new();
        let mut has_working_follower = false;
        for (replica, (current, checks)) in &mut self.followers {
            let is_current = current.iter().any(|sample| sample.is_current);
            let unchanged = previous
                .get(replica)
                .filter(|(before, _)| !is_current && before.is_subset(current));
            *checks = unchanged.map_or(0, |(_, count)| count + 1);
            has_working_follower |= *checks == 0;
            let has_fetched = current.iter().any(|sample| sample.end.is_some());
            let limit = if has_fetched { checks_max } else { unfetched_checks_max };
            if *checks >= limit && is_monitored(*replica) {
                stalled.insert(*replica);
            }
        }
        self.recent.retain(|replica, age| {
            *age += 1;
            *age <= unfetched_checks_max && is_monitored(*replica)
        });
        self.recent.extend(stalled.iter().map(|replica| (*replica, 0)));
        if stalled.is_empty() {
            StallVerdict::Inconclusive
        } else if has_working_follower {
            StallVerdict::FollowersStalled(stalled)
        } else if stalled.len() == self.followers.len() && is_common_endpoint(self.recent.len()) {
            StallVerdict::LeaderUnreachable(self.recent.keys().copied().collect())
        } else {
            StallVerdict::Inconclusive
        }
    }
}

#[cfg(test)]
mod tests {
    use klamm_types::{Offset, PartitionId, Uuid};

    use super::StallVerdict::{FollowersStalled, Inconclusive, LeaderUnreachable};
    use super::*;

    /// Checks followers with these end offsets. The log ends at offset 100, and broker 9 runs Kafka.
    fn check(detector: &mut StallDetector, ends: &[(i32, i64)]) -> StallVerdict {
        let sample = |&(replica, end): &(i32, i64)| FollowerSample {
            partition: (Uuid::ZERO, PartitionId(0)),
            replica: NodeId(replica),
            end: Some(Offset(end)),
            is_current: end == 100,
        };
        let samples: Vec<_> = ends.iter().map(sample).collect();
        detector.check(&samples, 5, |replica| replica != NodeId(9))
    }

    fn verdict_after_timeout(detector: &mut StallDetector, ends: &[(i32, i64)]) -> StallVerdict {
        for _ in 0..5 {
            assert_eq!(check(detector, ends), Inconclusive);
        }
        check(detector, ends)
    }

    #[test]
    fn only_the_outlier_is_blamed() {
        let verdict = |ends: &[(i32, i64)]| verdict_after_timeout(&mut StallDetector::default(), ends);
        assert_eq!(verdict(&[(2, 7), (3, 100)]), FollowersStalled([NodeId(2)].into()));
        assert_eq!(verdict(&[(2, 7), (3, 7)]), LeaderUnreachable([2, 3].map(NodeId).into()));
        assert_eq!(verdict(&[(2, 7)]), Inconclusive);
        assert_eq!(verdict(&[(9, 7), (3, 100)]), Inconclusive);
        assert_eq!(verdict(&[(9, 7), (3, 7)]), Inconclusive);
    }

    #[test]
    fn slow_followers_are_not_stalled() {
        let mut detector = StallDetector::default();
        for second in 0..50 {
            assert_eq!(check(&mut detector, &[(2, second / 5), (3, second / 5)]), Inconclusive);
        }
    }

    #[test]
    fn a_leader_that_loses_its_followers_one_by_one_is_unreachable() {
        let mut detector = StallDetector::default();
        verdict_after_timeout(&mut detector, &[(2, 7), (3, 100)]);
        let verdict = verdict_after_timeout(&mut detector, &[(3, 8)]);
        assert_eq!(verdict, LeaderUnreachable([2, 3].map(NodeId).into()));
    }
}
