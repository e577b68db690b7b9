//! Applies follower fetches to the leader's state, which advances the high watermark and changes the ISR.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_healing::{FollowerSample, LagSample};
use klamm_io::Monotonic;
use klamm_types::{BrokerEpoch, LeaderEpoch, NodeId, Offset, PartitionEpoch, PartitionId, Uuid};

use super::{
    FetchClock, FetchEffect, IdleFetch, LogEnds, Partition, PartitionError, ReadFrom, ReadRequest, ReplicaFetch,
    ReplicaState, read,
};
use crate::metadata::cluster::ClusterView;
use crate::partition::waiting::{Event, Events};

/// Brokers that are neither fenced nor shutting down, with their epochs.
pub(crate) type ActiveBrokers = BTreeMap<NodeId, BrokerEpoch>;

/// The inputs that decide whether a replica is in sync.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SyncRules<'a> {
    pub(crate) now: Monotonic,
    /// The broker setting `replica.lag.time.max.ms`.
    pub(crate) lag_max: Duration,
    pub(crate) active: &'a ActiveBrokers,
    /// The broker incarnations that may join only the ISRs that need them.
    pub(crate) excluded: &'a BTreeMap<NodeId, BrokerEpoch>,
    pub(crate) cluster: &'a ClusterView,
}

impl SyncRules<'_> {
    /// Returns the excluded followers that the ISR of a partition can do without.
    fn spare_followers(&self, state: &ReplicaState) -> BTreeSet<NodeId> {
        let mut spare = BTreeSet::new();
        for (replica, epoch) in self.excluded {
            if let Ok(leader) = state.role.leader()
                && self.active.get(replica) == Some(epoch)
                && leader.can_spare(*replica, state.in_sync_min(leader).max(2), |node| {
                    self.active.contains_key(&node)
                })
            {
                spare.insert(*replica);
            }
        }
        spare
    }
}

/// An ISR change that a leader proposes to the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrChange {
    pub topic_id: Uuid,
    pub partition: PartitionId,
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that this ISR change is based on.
    pub partition_epoch: PartitionEpoch,
    /// The proposed members with their broker epochs; -1 if unknown.
    pub isr: Vec<(NodeId, BrokerEpoch)>,
    /// Whether the proposed ISR is smaller than the current one.
    pub is_shrink: bool,
}

impl IsrChange {
    /// Queues this change in place of the partition's previous change, unless the previous change has a newer partition
    /// epoch. Threads may queue changes out of order. Losing the newest change would block the leader, which allows only
    /// one change in flight.
    pub fn enqueue_in(self, pending: &mut BTreeMap<(Uuid, PartitionId), Self>) {
        match pending.get_mut(&(self.topic_id, self.partition)) {
            Some(known) if known.partition_epoch > self.partition_epoch => {}
            Some(known) => *known = self,
            None => drop(pending.insert((self.topic_id, self.partition), self)),
        }
    }
}

impl Partition {
    /// Records a follower's fetch. Call it once per fetch, before reading, so that the response includes the high
    /// watermark that this fetch advanced. `clock` belongs to the request's fetch session, if it has one.
    pub(crate) fn record_fetch(
        &self,
        fetch: ReplicaFetch,
        request: &ReadRequest,
        rules: &SyncRules<'_>,
        clock: Option<&FetchClock>,
    ) -> Result<(Option<IsrChange>, Option<IdleFetch>), PartitionError> {
        let mut state = self.state.lock().require_role(ReadFrom::Leader, request.leader_epoch)?;
        let log = state.log()?;
        let start = log.log_start_offset();
        let end = log.log_end_offset();
        let logs_agree = matches!(read::diverging(log, request), Ok(None));
        if !logs_agree || !(start..=end).contains(&request.offset) {
            // The follower's log does not match the leader's log, which the fetch response will report. Do not record the
            // fetch offset, because it is meaningless until the follower has resolved the mismatch.
            return Ok((None, None));
        }
        let epoch = state.role.epoch();
        let leader = state.role.leader_mut()?;
        // This fetch may be a delayed request from an older connection. It overwrites the position that the follower's
        // current fetch session recorded, so that session must record its position again.
        let is_superseding = leader.has_idle_fetch(fetch.replica);
        let effect = leader.fetched(fetch, end, rules.now);
        match effect {
            FetchEffect::Unchanged | FetchEffect::Forward => {}
            FetchEffect::Outdated => return Err(PartitionError::NotLeader),
            FetchEffect::UnknownReplica if request.leader_epoch < LeaderEpoch(0) => {
                return Err(PartitionError::NotLeader);
            }
            // The metadata that adds this replica has not arrived yet, so the follower must retry.
            FetchEffect::UnknownReplica => {
                return Err(PartitionError::UnknownLeaderEpoch {
                    requested: request.leader_epoch,
                    current: epoch,
                });
            }
        }
        let idle = clock.and_then(|clock| leader.start_idle_fetch(fetch.replica, end, clock));
        let mut change = None;
        let mut events = Events::NONE;
        if effect == FetchEffect::Forward {
            change = self.review(&mut state, rules);
            // DeleteRecords requests wait for the log start offsets of all replicas.
            events = Events::from(Event::FollowerStart).with_if(state.advance_high_watermark(), Event::HighWatermark);
        }
        drop(state);
        self.waiting
            .wake(events.with_if(is_superseding, Event::FetchSuperseded));
        Ok((change, idle))
    }

    /// Returns whether this leader's high watermark waits for `replica`.
    pub(crate) fn waits_for(&self, replica: NodeId) -> bool {
        self.state
            .lock()
            .role
            .leader()
            .is_ok_and(|leader| leader.waits_for(replica))
    }

    /// Returns the ISR change to propose, or `None` if none is needed or this broker is not the leader.
    pub(crate) fn review_isr(&self, rules: &SyncRules<'_>) -> Option<IsrChange> {
        let mut state = self.state.lock();
        if state.disk.health().is_hung() || state.slot.awaits_epoch_start() {
            // The followers may lag only because this leader cannot serve them.
            return None;
        }
        let change = self.review(&mut state, rules);
        // The high watermark no longer waits for a joining replica that has lagged for too long.
        let has_advanced = state.advance_high_watermark();
        drop(state);
        if has_advanced {
            self.waiting.wake(Event::HighWatermark);
        }
        change
    }

    fn review(&self, state: &mut ReplicaState, rules: &SyncRules<'_>) -> Option<IsrChange> {
        let log = state.log.as_ref()?;
        let ends = LogEnds {
            end: log.log_end_offset(),
            high_watermark: log.high_watermark(),
        };
        let partition_epoch = state.partition_epoch;
        let mut kept_out = rules.spare_followers(state);
        let leader = state.role.leader_mut().ok()?;
        kept_out.retain(|replica| !leader.is_in_isr(*replica));
        if !self.stored_ahead.is_zero() {
            let followers = leader.followers().iter().map(|progress| progress.replica);
            let outside = followers.filter(|replica| !leader.is_in_isr(*replica));
            kept_out.extend(outside.filter(|replica| !rules.cluster.recognizes_every_retry(*replica)));
        }
        // Like a fenced follower, such a follower neither joins the ISR nor delays the high watermark.
        let active = |node: NodeId| rules.active.get(&node).copied().filter(|_| !kept_out.contains(&node));
        let pending = leader.isr_change(ends, rules.now, rules.lag_max, active)?;
        Some(IsrChange {
            topic_id: self.topic_id,
            partition: self.name.partition,
            leader_epoch: leader.epoch(),
            partition_epoch,
            is_shrink: pending.isr.len() < leader.in_sync_count(),
            isr: pending.isr,
        })
    }

    /// Samples the in-sync followers if this leader has uncommitted records. Returns `None` if it has none, or if its own
    /// disk is slow, which could be the cause.
    pub(crate) fn sample_followers(&self, now: Monotonic, fetch_period: Duration) -> Option<Vec<FollowerSample>> {
        let state = self.state.lock();
        let log = state.log.as_ref()?;
        let end = log.status().acknowledgeable_end;
        if log.high_watermark() >= end || state.may_delay_followers() {
            return None;
        }
        let mut samples = Vec::new();
        for progress in state.role.leader().ok()?.in_sync_followers() {
            let is_fetching = progress.followed_at().is_some_and(|at| now.since(at) < fetch_period);
            samples.push(FollowerSample {
                partition: (self.topic_id, self.name.partition),
                replica: progress.replica,
                end: progress.end,
                is_current: is_fetching && progress.end >= Some(end),
            });
        }
        Some(samples)
    }

    /// Returns the in-sync followers, each with whether it has fetched. Returns `None` if this broker is not the leader, or if
    /// its own disk is slow.
    pub(crate) fn list_in_sync_followers(&self) -> Option<Vec<(NodeId, bool)>> {
        let state = self.state.lock();
        if state.log.is_none() || state.may_delay_followers() {
            return None;
        }
        let followers = state.role.leader().ok()?.in_sync_followers();
        Some(
            followers
                .map(|progress| (progress.replica, progress.end.is_some()))
                .collect(),
        )
    }

    /// Samples the followers that lack records. Returns `None` if this broker is not the leader, or if its own disk is slow.
    pub(crate) fn sample_lag(&self, now: Monotonic) -> Option<Vec<LagSample>> {
        let state = self.state.lock();
        let log = state.log.as_ref()?;
        let leader = state.role.leader().ok()?;
        if state.may_delay_followers() {
            return None;
        }
        let own_end = log.status().acknowledgeable_end;
        let records = (log.log_end_offset() - log.local_start_offset()).unsigned_abs().max(1);
        let mut samples = Vec::new();
        for progress in leader.followers() {
            let Some(end) = progress.end.filter(|end| *end < own_end) else {
                continue;
            };
            let blocks_commits = leader.waits_for(progress.replica);
            if blocks_commits || progress.is_caught_up(own_end, now, SAMPLED_LAG_MAX) {
                samples.push(LagSample {
                    replica: progress.replica,
                    position: (self.topic_id, self.name.partition, end),
                    bytes: (own_end - end).unsigned_abs().min(records) * log.segments().size_bytes().div_ceil(records),
                    blocks_commits,
                    is_in_isr: leader.is_in_isr(progress.replica),
                    is_outlier: leader.in_sync_followers().any(|other| other.end > Some(end)),
                });
            }
        }
        Some(samples)
    }

    /// Returns the ISR change that removes `replica`, if it is excluded and the ISR can do without it.
    pub(crate) fn remove_excluded(&self, replica: NodeId, rules: &SyncRules<'_>) -> Option<IsrChange> {
        let state = self.state.lock();
        let mut spare = rules.spare_followers(&state);
        drop(state);
        spare.retain(|node| *node == replica);
        self.remove_stalled(&spare, rules.active)
    }

    /// Returns the ISR change that removes stalled followers. The ISR keeps its minimum size and at least one follower.
    pub(crate) fn remove_stalled(&self, stalled: &BTreeSet<NodeId>, active: &ActiveBrokers) -> Option<IsrChange> {
        let mut state = self.state.lock();
        let size_min = state.in_sync_min(state.role.leader().ok()?).max(2);
        let partition_epoch = state.partition_epoch;
        let leader = state.role.leader_mut().ok()?;
        let is_stalled = |node: NodeId| stalled.contains(&node);
        let proposal = leader.remove_stalled(is_stalled, size_min, |node| active.get(&node).copied())?;
        Some(IsrChange {
            topic_id: self.topic_id,
            partition: self.name.partition,
            leader_epoch: leader.epoch(),
            partition_epoch,
            is_shrink: true,
            isr: proposal.isr,
        })
    }

    /// Clears the pending ISR change that is based on `partition_epoch`, because the controller did not apply the change.
    pub(crate) fn clear_pending_isr_change(&self, partition_epoch: PartitionEpoch) {
        let mut state = self.state.lock();
        if state.partition_epoch != partition_epoch {
            return;
        }
        if let Ok(leader) = state.role.leader_mut() {
            leader.clear_rejected_isr_change();
        }
        let has_advanced = state.advance_high_watermark();
        drop(state);
        if has_advanced {
            self.waiting.wake(Event::HighWatermark);
        }
    }

    /// Returns the lowest log start offset among the replicas on active brokers.
    pub(crate) fn low_watermark(&self, active: &ActiveBrokers) -> Result<Offset, PartitionError> {
        let state = self.state.lock();
        state.check_role(ReadFrom::Leader, LeaderEpoch::NONE)?;
        let start = state.log()?.log_start_offset();
        let leader = state.role.leader()?;
        Ok(leader.low_watermark(start, |node| active.contains_key(&node)))
    }
}

/// A replica outside the ISR that lags for longer may be throttled or offline, which is no evidence against its broker.
const SAMPLED_LAG_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_isr_change_with_the_newest_epoch_is_kept() {
        let mut pending = BTreeMap::new();
        for (requested, kept) in [(5, 5), (7, 7), (6, 7), (8, 8)] {
            let change = IsrChange {
                topic_id: Uuid::ZERO,
                partition: PartitionId(0),
                leader_epoch: LeaderEpoch(0),
                partition_epoch: PartitionEpoch(requested),
                isr: Vec::new(),
                is_shrink: false,
            };
            change.enqueue_in(&mut pending);
            let epochs: Vec<i32> = pending.values().map(|change| change.partition_epoch.0).collect();
            assert_eq!(epochs, [kept], "after {requested}");
        }
    }
}
