//! Decides whether one follower or this leader is the cause of slow or stalled replication, and removes such a follower.
//!
//! The leader is the cause if no in-sync follower works and at least two are affected. They may make no progress, send no
//! fetch, fetch late while this host retransmits many TCP segments, or lose large packets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_types::{BrokerEpoch, NodeId};

use super::TICK_INTERVAL;
use super::context::{Context, Kind};
use super::delays::{DelayDetector, to_checks};
use super::stalls::{StallDetector, StallVerdict, UNFETCHED_FACTOR};
use crate::outlier::is_common_endpoint;
use crate::{Action, Event, FetchTiming, LagSample, Progress, Query, TcpCounters};

#[derive(Debug, Default)]
pub(super) struct Replication {
    stalls: StallDetector,
    delays: DelayDetector,
    silence: Silence,
    packet_loss: PacketLoss,
    excluded: BTreeMap<NodeId, BrokerEpoch>,
    /// The followers that the last progress check found unable to replicate because of this leader.
    unreached: Option<BTreeSet<NodeId>>,
    large_packet_loss: Option<BTreeSet<NodeId>>,
}

/// A period in which the fetches of all followers are overdue.
#[derive(Debug, Default)]
struct Silence {
    duration: Duration,
    /// The duration at the last scan of the partitions.
    scanned_at: Duration,
    leaderships: usize,
}

/// The kernel's evidence of packet loss at this host, which a slow CPU or disk does not affect.
#[derive(Debug, Default)]
struct PacketLoss {
    previous: Option<TcpCounters>,
    /// One bit for each of the last five intervals, which is set if at least a tenth of the segments were retransmitted.
    lossy_intervals: u8,
}

impl Replication {
    /// Returns the affected brokers if this leader is the cause of a fault.
    pub(super) fn unreached_followers(&self) -> Option<&BTreeSet<NodeId>> {
        self.large_packet_loss.as_ref().or(self.unreached.as_ref())
    }

    pub(super) fn loses_large_packets(&self) -> bool {
        self.large_packet_loss.is_some()
    }

    pub(super) fn tick(&mut self, context: &mut Context) {
        if context.tick.followers.is_empty() {
            return;
        }
        self.silence.update(context);
        context.query(Kind::LargePackets, |context| {
            Query::LargePackets(context.tick.active_peers(), context.stall_timeout())
        });
        if context.is_due(Kind::Progress) {
            self.check_progress(context);
        }
        let unsettled = context.tick.unsettled_partitions;
        if context.heals_replication() && context.is_due(Kind::Lags) && self.delays.start_check(unsettled) {
            // If this host loses packets, the delays are not the followers' fault.
            if unsettled == 0 || self.packet_loss.is_suspected() {
                self.on_lags(context, &[]);
            } else {
                context.query(Kind::Lags, |_| Query::Lags);
            }
        }
    }

    /// Samples the partitions only if there is a reason, so that an idle broker takes no partition lock.
    fn check_progress(&mut self, context: &mut Context) {
        let late = context.tick.followers.values().filter(|timing| is_late(timing));
        let reads_tcp_counters = is_common_endpoint(late.count());
        if !reads_tcp_counters {
            self.packet_loss.record(None);
        }
        let lists_followers = self.silence.start_scan(context.stall_timeout())
            || self.packet_loss.is_suspected()
            || self.unreached.is_some();
        let has_waiting_writes = self.stalls.has_evidence() || context.tick.unsettled_partitions > 0;
        if reads_tcp_counters || lists_followers || has_waiting_writes {
            context.query(Kind::Progress, |_| Query::Progress {
                reads_tcp_counters,
                lists_followers,
            });
        }
    }

    pub(super) fn on_progress(&mut self, context: &mut Context, progress: &Progress) {
        self.packet_loss.record(progress.tcp);
        self.unreached = self.find_unreached(context, &progress.in_sync_followers);
        let checks_max = context.stall_timeout().as_secs() / Kind::Progress.interval().as_secs();
        let is_monitored = |id: NodeId| context.tick.followers.get(&id).is_some_and(|timing| timing.is_active);
        match self.stalls.check(&progress.samples, checks_max, is_monitored) {
            StallVerdict::LeaderUnreachable(followers) => self.unreached = self.unreached.take().or(Some(followers)),
            StallVerdict::FollowersStalled(followers)
                if context.heals_replication() && !self.packet_loss.is_suspected() =>
            {
                let mut partitions: Vec<_> = progress.samples.iter().map(|sample| sample.partition).collect();
                partitions.dedup();
                context.apply_remedy(Action::RemoveStalled(followers, partitions));
            }
            StallVerdict::FollowersStalled(_) | StallVerdict::Inconclusive => {}
        }
    }

    /// Returns the in-sync and excluded followers if all in-sync followers are silent, or late because of packet loss.
    fn find_unreached(&self, context: &Context, in_sync: &BTreeMap<NodeId, bool>) -> Option<BTreeSet<NodeId>> {
        let is_silent = self.silence.duration >= context.stall_timeout();
        let is_affected = |id: &NodeId| {
            context.tick.followers.get(id).is_some_and(|timing| {
                (is_silent && timing.is_active) || (self.packet_loss.is_confirmed() && is_late(timing))
            })
        };
        let must_have_fetched = is_silent && self.silence.duration < UNFETCHED_FACTOR * context.stall_timeout();
        let successors = in_sync
            .iter()
            .filter(|(_, has_fetched)| **has_fetched || !must_have_fetched);
        let mut followers: BTreeSet<NodeId> = successors.map(|(id, _)| *id).collect();
        if followers.is_empty() || !in_sync.keys().all(is_affected) {
            return None;
        }
        followers.extend(self.excluded.keys().copied().filter(is_affected));
        is_common_endpoint(followers.len()).then_some(followers)
    }

    /// Excludes a follower once it has delayed commits for half of the stall timeout in total.
    pub(super) fn on_lags(&mut self, context: &mut Context, samples: &[LagSample]) {
        let checks_max = to_checks(context.stall_timeout() / 2);
        let excluded = self.delays.check(samples, &context.tick.followers, checks_max);
        if excluded != self.excluded {
            context.apply_remedy(Action::Exclude(excluded.clone()));
            self.excluded = excluded;
        }
        let delayed = samples.iter().filter(|sample| {
            sample.blocks_commits
                && self.excluded.contains_key(&sample.replica)
                && self.delays.is_delayed(sample.replica)
        });
        let removals: Vec<_> = delayed
            .map(|sample| ((sample.position.0, sample.position.1), sample.replica))
            .collect();
        if !removals.is_empty() {
            context.apply_remedy(Action::RemoveExcluded(removals));
        }
    }

    pub(super) fn on_large_packets(&mut self, context: &mut Context, lost: BTreeSet<NodeId>) {
        let is_lost_here = is_common_endpoint(lost.len());
        if is_lost_here && !self.loses_large_packets() {
            context.log(Event::LargePacketsLost(lost.clone()));
        }
        self.large_packet_loss = is_lost_here.then_some(lost);
    }
}

impl Silence {
    /// A change of the leaderships ends a silence, because the followers may have had nothing to fetch before.
    fn update(&mut self, context: &Context) {
        let tick = &context.tick;
        let has_changed = std::mem::replace(&mut self.leaderships, tick.leaderships) != tick.leaderships;
        let overdue = tick.followers.values().map(|timing| timing.overdue).min();
        let overdue = overdue
            .filter(|_| !has_changed && tick.leaderships > 0)
            .unwrap_or_default();
        self.duration = overdue.min(self.duration + TICK_INTERVAL);
        self.scanned_at = self.scanned_at.min(self.duration);
    }

    /// Returns whether the partitions need a scan. Silence is normal without in-sync followers, so it causes only two.
    fn start_scan(&mut self, timeout: Duration) -> bool {
        let scanned_at = std::mem::replace(&mut self.scanned_at, self.duration);
        let limits = [timeout, UNFETCHED_FACTOR * timeout];
        limits
            .iter()
            .any(|limit| scanned_at < *limit && *limit <= self.duration)
    }
}

impl PacketLoss {
    /// Records the counters at the end of an interval. `None` discards all evidence.
    fn record(&mut self, counters: Option<TcpCounters>) {
        let Some((before, after)) = std::mem::replace(&mut self.previous, counters).zip(counters) else {
            self.lossy_intervals = 0;
            return;
        };
        let retransmitted = after.retransmitted.saturating_sub(before.retransmitted);
        let is_lossy = retransmitted > 1 && retransmitted >= after.sent.saturating_sub(before.sent).div_ceil(10);
        self.lossy_intervals = ((self.lossy_intervals << 1) | u8::from(is_lossy)) & 0b1_1111;
    }

    fn is_suspected(&self) -> bool {
        self.lossy_intervals != 0
    }

    fn is_confirmed(&self) -> bool {
        self.lossy_intervals.count_ones() >= 3
    }
}

fn is_late(timing: &FetchTiming) -> bool {
    timing.is_active && timing.was_late
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_heavy_and_lasting_packet_loss_is_confirmed() {
        for (totals, expected) in [([0, 30, 60, 90], true), ([0, 2, 4, 6], false), ([0, 90, 90, 90], false)] {
            let mut loss = PacketLoss::default();
            for (sent, retransmitted) in (0..).step_by(100).zip(totals) {
                loss.record(Some(TcpCounters { sent, retransmitted }));
            }
            assert_eq!(loss.is_confirmed(), expected, "{totals:?}");
            loss.record(None);
            assert!(!loss.is_suspected());
        }
    }
}
