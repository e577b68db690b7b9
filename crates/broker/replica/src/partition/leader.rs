//! The leader state machine: tracks follower progress and the ISR, and derives the high watermark from them.
//!
//! It reads no clock, log or metadata, and takes their values as arguments. The rules are the same as Kafka's. The high
//! watermark uses the maximal ISR, which includes proposed members (KIP-497), and waits for a replica that is about to join
//! the ISR. A replica may join only if its broker is active and fetches with its registered broker epoch (KIP-903).
//!
//! Long because all rules operate on one shared state, and their tests make up half of the file.

use std::time::Duration;

use klamm_io::Monotonic;
use klamm_metadata::{NodeList, PartitionRegistration};
use klamm_types::{BrokerEpoch, LeaderEpoch, NodeId, Offset};

use super::fetch_clock::{FetchClock, IdleFetch};
use super::progress::Progress;

#[derive(Debug)]
pub struct Leader {
    node: NodeId,
    /// The first epoch of this broker's uninterrupted leadership. All records appended since that epoch are still in this
    /// broker's log.
    since: LeaderEpoch,
    epoch: LeaderEpoch,
    /// The log end offset at the start of the current epoch.
    epoch_start: Offset,
    /// The progress of each follower.
    progress: Box<[Progress]>,
    isr: Isr,
    is_reassigning: bool,
    /// Whether the committed ISR is smaller than the replication factor.
    is_under_replicated: bool,
    /// Whether the metadata names another leader, so that this one only finishes its commits.
    has_resigned: bool,
}

/// The high watermark that a leadership has reached. It outlasts the leadership, because a response can wait behind earlier ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastCommit {
    since: LeaderEpoch,
    epoch: LeaderEpoch,
    high_watermark: Offset,
}

/// The in-sync replicas, including the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Isr {
    committed: NodeList,
    /// The ISR that was proposed to the controller. The controller may have committed the proposal already.
    proposed: Option<NodeList>,
}

/// The fields of a fetch request that describe the follower's position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaFetch {
    pub replica: NodeId,
    /// -1 if the broker does not send it.
    pub broker_epoch: BrokerEpoch,
    /// The fetch offset, which is the follower's log end offset.
    pub offset: Offset,
    /// The follower's log start offset.
    pub start: Offset,
}

/// The effect of a fetch on the follower's progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchEffect {
    /// The follower is in the ISR and its position is unchanged.
    Unchanged,
    /// The high watermark may rise, and the follower may be ready to join the in-sync replicas.
    Forward,
    /// The broker holds no replica of the partition, as far as this leader knows.
    UnknownReplica,
    /// A newer incarnation of the same broker has already fetched.
    Outdated,
}

/// The offsets of the leader's log that followers are compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnds {
    pub end: Offset,
    pub high_watermark: Offset,
}

/// The ISR to propose to the controller, with each member's broker epoch; -1 if unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrProposal {
    pub isr: Vec<(NodeId, BrokerEpoch)>,
}

impl LastCommit {
    pub(super) const NONE: Self = Self {
        since: LeaderEpoch::NONE,
        epoch: LeaderEpoch::NONE,
        high_watermark: Offset::ZERO,
    };

    pub(super) fn covers(self, last_offset: Offset, appended_in: LeaderEpoch) -> bool {
        last_offset < self.high_watermark && (self.since..=self.epoch).contains(&appended_in)
    }
}

impl Leader {
    /// Makes `node` the leader according to `registration`, with the log end offset `own_end`.
    pub fn new(node: NodeId, registration: &PartitionRegistration, own_end: Offset, now: Monotonic) -> Self {
        assert_eq!(registration.leader, node, "the metadata specifies a different leader");
        let others = registration.replicas.iter().filter(|replica| **replica != node);
        let progress = others.map(|replica| Progress::unknown(*replica, registration.isr.contains(replica), now));
        Self {
            node,
            since: registration.leader_epoch,
            epoch: registration.leader_epoch,
            epoch_start: own_end,
            progress: collect_exactly(progress, registration),
            isr: Isr::committed(&registration.isr),
            is_reassigning: registration.is_reassigning(),
            is_under_replicated: registration.is_under_replicated(),
            has_resigned: false,
        }
    }

    /// Continues as leader under a newer registration, which resolves any pending ISR change.
    pub fn continue_leading(&mut self, registration: &PartitionRegistration, own_end: Offset, now: Monotonic) {
        assert_eq!(
            registration.leader, self.node,
            "the metadata specifies a different leader"
        );
        assert!(
            registration.leader_epoch >= self.epoch,
            "the leader epoch must not decrease"
        );
        // Stop counting the requests of fetch sessions for this partition. The role change makes each session record its
        // fetch position again.
        self.progress.iter_mut().for_each(Progress::end_credit);
        let is_new_epoch = registration.leader_epoch > self.epoch;
        // Another broker may have led in a skipped epoch, and followers may have truncated this leader's records.
        let is_next_epoch = registration.leader_epoch.0 - self.epoch.0 <= 1;
        let others = registration.replicas.iter().filter(|replica| **replica != self.node);
        let progress = others.map(|replica| {
            let is_in_sync = registration.isr.contains(replica);
            // One metadata update can cover both a replica's joining and its assignment to an offline alias, which starts an epoch.
            let may_have_left = !is_in_sync && (is_new_epoch || self.isr.committed.contains(replica));
            let known = self.progress.iter().find(|known| known.replica == *replica);
            match known.filter(|_| is_next_epoch) {
                Some(known) if may_have_left => known.after_leaving_isr(own_end),
                Some(known) if is_new_epoch => known.in_new_epoch(own_end, now),
                Some(known) => known.in_same_epoch(is_in_sync),
                None => Progress::unknown(*replica, is_in_sync, now),
            }
        });
        self.progress = collect_exactly(progress, registration);
        self.isr = Isr::committed(&registration.isr);
        self.is_reassigning = registration.is_reassigning();
        self.is_under_replicated = registration.is_under_replicated();
        if is_new_epoch {
            self.epoch = registration.leader_epoch;
            self.epoch_start = own_end;
        }
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Returns the log end offset at the start of the current epoch.
    pub fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    /// Corrects the start of the current epoch, because a write was still running when the epoch began.
    pub(super) fn set_epoch_start(&mut self, offset: Offset) {
        self.epoch_start = offset;
    }

    /// Returns whether this broker has been the leader without interruption since `epoch`.
    pub fn has_led_since(&self, epoch: LeaderEpoch) -> bool {
        (self.since..=self.epoch).contains(&epoch)
    }

    pub(super) fn describe_commit(&self, high_watermark: Offset) -> LastCommit {
        LastCommit {
            since: self.since,
            epoch: self.epoch,
            high_watermark,
        }
    }

    pub(super) fn resign(&mut self) {
        self.has_resigned = true;
    }

    pub(super) fn has_resigned(&self) -> bool {
        self.has_resigned
    }

    pub(super) fn is_under_replicated(&self) -> bool {
        self.is_under_replicated
    }

    /// Returns the number of replicas, including the leader.
    pub fn replicas_count(&self) -> usize {
        self.progress.len() + 1
    }

    /// Returns the size of the committed ISR.
    pub fn in_sync_count(&self) -> usize {
        self.isr.committed.len()
    }

    /// Returns whether the high watermark waits for `replica`, because it is in the maximal ISR or is about to join.
    pub fn waits_for(&self, replica: NodeId) -> bool {
        let is_joining = |progress: &Progress| progress.replica == replica && progress.is_joining;
        self.isr.maximal_contains(replica) || self.progress.iter().any(is_joining)
    }

    /// Records a follower's fetch. `own_end` is the leader's log end offset.
    pub fn fetched(&mut self, fetch: ReplicaFetch, own_end: Offset, now: Monotonic) -> FetchEffect {
        let Some(progress) = self.progress.iter_mut().find(|known| known.replica == fetch.replica) else {
            return FetchEffect::UnknownReplica;
        };
        if fetch.broker_epoch != BrokerEpoch::NONE && progress.broker_epoch > Some(fetch.broker_epoch) {
            return FetchEffect::Outdated;
        }
        let has_moved = (progress.end, progress.start) != (Some(fetch.offset), fetch.start);
        let has_changed = has_moved || !self.isr.committed.contains(&fetch.replica);
        progress.end_credit();
        progress.record_fetch(fetch.offset, fetch.start, own_end, now);
        progress.broker_epoch = Some(fetch.broker_epoch);
        if has_changed {
            FetchEffect::Forward
        } else {
            FetchEffect::Unchanged
        }
    }

    /// Starts counting the subsequent requests of a fetch session as fetches of this partition by `replica`. Returns `None`
    /// unless the replica is in the ISR and at the log end offset, because only in that state does a repeated fetch change
    /// nothing but timestamps.
    pub(super) fn start_idle_fetch(
        &mut self,
        replica: NodeId,
        own_end: Offset,
        clock: &FetchClock,
    ) -> Option<IdleFetch> {
        let progress = self.progress.iter_mut().find(|known| known.replica == replica)?;
        let is_idle = progress.end == Some(own_end) && self.isr.committed.contains(&replica);
        is_idle.then(|| progress.start_credit(clock))
    }

    /// Returns whether a fetch session of `replica` treats this partition as idle.
    pub(super) fn has_idle_fetch(&self, replica: NodeId) -> bool {
        let mut progress = self.progress.iter();
        progress.any(|known| known.replica == replica && known.is_idle())
    }

    /// Returns whether every other ISR member has followed this leader within `period`. If so, no other replica can have
    /// become the leader.
    pub fn is_followed(&self, now: Monotonic, period: Duration) -> bool {
        let in_sync = self
            .progress
            .iter()
            .filter(|progress| self.isr.maximal_contains(progress.replica));
        in_sync
            .map(Progress::followed_at)
            .all(|at| at.is_some_and(|at| now.since(at) < period))
    }

    /// Returns the lowest log end offset among the leader, the maximal ISR and joining replicas, or `None` while any of
    /// those offsets is unknown.
    pub fn high_watermark(&self, own_end: Offset) -> Option<Offset> {
        let counted = self
            .progress
            .iter()
            .filter(|progress| progress.is_joining || self.isr.maximal_contains(progress.replica));
        counted.map(|progress| progress.end).fold(Some(own_end), Option::min)
    }

    /// Returns the followers that keep the high watermark from passing `offset`.
    pub(super) fn awaited_followers(&self, offset: Offset) -> Vec<NodeId> {
        let lacking = self.progress.iter().filter(|progress| progress.end <= Some(offset));
        let counted = lacking.filter(|progress| progress.is_joining || self.isr.maximal_contains(progress.replica));
        counted.map(|progress| progress.replica).collect()
    }

    /// Selects the preferred read replica among `candidates` for a consumer at `offset`. As in Kafka, it is the most
    /// caught-up ISR member that has the offset.
    pub fn replica_to_read(&self, offset: Offset, candidates: &[NodeId]) -> Option<NodeId> {
        let has_required_records = |progress: &&Progress| {
            candidates.contains(&progress.replica)
                && self.isr.committed.contains(&progress.replica)
                && progress.end.is_some_and(|end| end >= offset)
                && progress.start <= offset
        };
        let best = self.progress.iter().filter(has_required_records);
        let best = best.max_by_key(|progress| (progress.end, progress.caught_up_at(), progress.replica));
        best.map(|progress| progress.replica)
    }

    /// Returns the lowest log start offset among live replicas. Earlier records are deleted everywhere (KIP-107).
    pub fn low_watermark(&self, own_start: Offset, is_alive: impl Fn(NodeId) -> bool) -> Offset {
        let alive = self.progress.iter().filter(|progress| is_alive(progress.replica));
        alive.map(|progress| progress.start).fold(own_start, Offset::min)
    }

    /// Returns the ISR to propose, if the ISR should change, and marks the proposal as pending. `active` returns the epoch
    /// of a broker that is neither fenced nor shutting down.
    ///
    /// Call this after each fetch that returns [`FetchEffect::Forward`], and periodically at an interval of `lag_max` / 2.
    pub fn isr_change(
        &mut self,
        log: LogEnds,
        now: Monotonic,
        lag_max: Duration,
        active: impl Fn(NodeId) -> Option<BrokerEpoch>,
    ) -> Option<IsrProposal> {
        let mut lagging = Vec::new();
        let mut joining = None;
        for progress in &mut self.progress {
            let is_caught_up = progress.is_caught_up(log.end, now, lag_max);
            if self.isr.committed.contains(&progress.replica) {
                if !is_caught_up {
                    lagging.push(progress.replica);
                }
                continue;
            }
            // A replica that lags by more than `lag_max` must not join, because it would leave the ISR again. Comparing its
            // offset with the high watermark is not enough, because the high watermark does not advance while the ISR is
            // below its minimum size.
            let is_eligible = !progress.is_rejected && progress.is_eligible(active(progress.replica));
            progress.is_joining = is_caught_up && is_eligible;
            // A joining replica must have all committed records and reach this epoch's start, or it could lose them if
            // elected.
            let has_required_records = |end: Offset| end >= log.high_watermark && end >= self.epoch_start;
            if progress.is_joining && progress.end.is_some_and(has_required_records) {
                joining.get_or_insert(progress.replica);
            }
        }
        if self.isr.proposed.is_some() {
            return None;
        }
        // The controller may keep a restarting broker in the ISR, but rejects a proposed ISR that includes it.
        let is_available = |node: &NodeId| *node == self.node || active(*node).is_some();
        let remaining = self.isr.committed.iter().copied();
        let remaining = remaining.filter(|node| !lagging.contains(node) && is_available(node));
        // Never shrink and expand together: an ineligible joining replica must not block a removal.
        let proposal: NodeList = match (lagging.is_empty(), joining) {
            (true, None) => return None,
            (true, Some(joining)) => remaining.chain([joining]).collect(),
            (false, _) => remaining.collect(),
        };
        Some(self.propose(proposal, active))
    }

    /// Proposes an ISR without the stalled followers, unless it would have fewer than `size_min` members.
    pub(super) fn remove_stalled(
        &mut self,
        is_stalled: impl Fn(NodeId) -> bool,
        size_min: usize,
        active: impl Fn(NodeId) -> Option<BrokerEpoch>,
    ) -> Option<IsrProposal> {
        if self.isr.proposed.is_some() || !self.isr.committed.iter().any(|node| is_stalled(*node)) {
            return None;
        }
        let stays = |node: &NodeId| *node == self.node || (!is_stalled(*node) && active(*node).is_some());
        let remaining: NodeList = self.isr.committed.iter().copied().filter(stays).collect();
        (remaining.len() >= size_min).then(|| self.propose(remaining, active))
    }

    /// Returns whether the ISR can do without `replica`: it has `size_min` other members on active brokers, and no
    /// reassignment waits for it. A broker in controlled shutdown is not active.
    pub(super) fn can_spare(&self, replica: NodeId, size_min: usize, is_active: impl Fn(NodeId) -> bool) -> bool {
        let others = self
            .isr
            .committed
            .iter()
            .filter(|node| **node != replica && is_active(**node));
        !self.is_reassigning && others.count() >= size_min
    }

    pub(super) fn is_in_isr(&self, replica: NodeId) -> bool {
        self.isr.committed.contains(&replica)
    }

    pub(super) fn followers(&self) -> &[Progress] {
        &self.progress
    }

    pub(super) fn in_sync_followers(&self) -> impl Iterator<Item = &Progress> {
        self.progress
            .iter()
            .filter(|progress| self.isr.committed.contains(&progress.replica))
    }

    fn propose(&mut self, proposal: NodeList, active: impl Fn(NodeId) -> Option<BrokerEpoch>) -> IsrProposal {
        assert!(proposal.contains(&self.node), "the ISR must contain the leader");
        assert!(self.isr.proposed.is_none(), "only one ISR change may be in flight");
        for added in proposal.iter().filter(|node| !self.is_in_isr(**node)) {
            assert!(
                self.waits_for(*added),
                "the high watermark must wait for replica {added} before it joins the ISR"
            );
            let has_epoch_start = |known: &Progress| known.replica == *added && known.end >= Some(self.epoch_start);
            assert!(
                self.progress.iter().any(has_epoch_start),
                "replica {added} must reach the start of the epoch before it joins the ISR"
            );
        }
        let broker_epoch = |node: &NodeId| {
            let known = self.progress.iter().find(|progress| progress.replica == *node);
            let epoch = match known {
                Some(progress) => progress.broker_epoch,
                None => active(self.node),
            };
            (*node, epoch.unwrap_or(BrokerEpoch::NONE))
        };
        let isr = proposal.iter().map(broker_epoch).collect();
        self.isr.proposed = Some(proposal);
        IsrProposal { isr }
    }

    /// Returns whether [`Self::isr_change`] can have no effect until the log grows, a follower fetches or the registration
    /// changes. This is the case if all ISR members are at the log end offset and no other replica is trying to join.
    pub(super) fn is_settled(&self, own_end: Offset) -> bool {
        self.progress.iter().all(|progress| {
            if self.isr.committed.contains(&progress.replica) {
                progress.end == Some(own_end)
            } else {
                progress.end.is_none() && !progress.is_joining
            }
        })
    }

    /// Clears the pending ISR change after the controller definitively rejected it. After any other failure, the
    /// outcome is unknown until the next registration arrives.
    pub fn clear_rejected_isr_change(&mut self) {
        let Some(proposed) = self.isr.proposed.take() else {
            return;
        };
        for progress in &mut self.progress {
            if proposed.contains(&progress.replica) && !self.isr.committed.contains(&progress.replica) {
                (progress.is_joining, progress.is_rejected) = (false, true);
            }
        }
    }
}

/// Collects the progress of a partition's followers into an allocation of the final size. `collect` would reserve at least
/// four entries, and the allocator does not shrink a block by half or less.
fn collect_exactly(followers: impl Iterator<Item = Progress>, registration: &PartitionRegistration) -> Box<[Progress]> {
    let mut progress = Vec::with_capacity(registration.replicas.len().saturating_sub(1));
    progress.extend(followers);
    progress.into_boxed_slice()
}

impl Isr {
    fn committed(nodes: &NodeList) -> Self {
        Self {
            committed: nodes.clone(),
            proposed: None,
        }
    }

    /// Returns whether `node` is in the maximal ISR.
    fn maximal_contains(&self, node: NodeId) -> bool {
        self.committed.contains(&node) || self.proposed.as_ref().is_some_and(|proposed| proposed.contains(&node))
    }
}

#[cfg(test)]
mod tests {
    use klamm_metadata::LeaderRecoveryState;
    use klamm_types::PartitionEpoch;

    use super::*;

    const LEADER_ID: i32 = 1;
    const LAG_MAX: Duration = Duration::from_secs(30);

    fn nodes(ids: &[i32]) -> NodeList {
        ids.iter().copied().map(NodeId).collect()
    }

    fn registration(epoch: i32, replicas: &[i32], isr: &[i32]) -> PartitionRegistration {
        PartitionRegistration {
            replicas: nodes(replicas),
            directories: Box::default(),
            isr: nodes(isr),
            removing_replicas: [].into_iter().collect(),
            adding_replicas: [].into_iter().collect(),
            elr: [].into_iter().collect(),
            last_known_elr: [].into_iter().collect(),
            clean_epochs: klamm_metadata::CleanEpochs::default(),
            leader: NodeId(LEADER_ID),
            leader_epoch: LeaderEpoch(epoch),
            partition_epoch: PartitionEpoch(epoch),
            leader_recovery_state: LeaderRecoveryState::Recovered,
        }
    }

    fn leader(replicas: &[i32], isr: &[i32], own_end: i64) -> Leader {
        Leader::new(
            NodeId(LEADER_ID),
            &registration(5, replicas, isr),
            Offset(own_end),
            at(0),
        )
    }

    fn at(seconds: u64) -> Monotonic {
        Monotonic::default().plus(Duration::from_secs(seconds))
    }

    fn replica_fetch(replica: i32, broker_epoch: i64, offset: i64) -> ReplicaFetch {
        ReplicaFetch {
            replica: NodeId(replica),
            broker_epoch: BrokerEpoch(broker_epoch),
            offset: Offset(offset),
            start: Offset(0),
        }
    }

    fn fetch(leader: &mut Leader, replica: i32, offset: i64, own_end: i64, seconds: u64) -> FetchEffect {
        let fetch = replica_fetch(replica, i64::from(replica), offset);
        leader.fetched(fetch, Offset(own_end), at(seconds))
    }

    /// Computes the ISR change with all brokers active except those in `fenced`.
    fn isr_change(
        leader: &mut Leader,
        end: i64,
        high_watermark: i64,
        seconds: u64,
        fenced: &[i32],
    ) -> Option<Vec<i32>> {
        let log = LogEnds {
            end: Offset(end),
            high_watermark: Offset(high_watermark),
        };
        let active = |node: NodeId| (!fenced.contains(&node.0)).then_some(BrokerEpoch(i64::from(node.0)));
        let proposal = leader.isr_change(log, at(seconds), LAG_MAX, active)?;
        assert!(
            proposal
                .isr
                .iter()
                .all(|(node, epoch)| [-1, i64::from(node.0)].contains(&epoch.0))
        );
        Some(proposal.isr.iter().map(|(node, _)| node.0).collect())
    }

    fn high_watermark(leader: &Leader, own_end: i64) -> Option<i64> {
        leader.high_watermark(Offset(own_end)).map(|offset| offset.0)
    }

    #[test]
    fn the_high_watermark_is_the_lowest_end_offset_in_the_isr() {
        assert_eq!(high_watermark(&leader(&[1], &[1], 7), 9), Some(9));
        let mut leader = leader(&[1, 2, 3, 4], &[1, 2, 3], 0);
        assert_eq!(high_watermark(&leader, 9), None, "no follower has fetched yet");
        assert_eq!(fetch(&mut leader, 2, 4, 9, 1), FetchEffect::Forward);
        assert_eq!(high_watermark(&leader, 9), None);
        assert_eq!(fetch(&mut leader, 3, 6, 9, 1), FetchEffect::Forward);
        assert_eq!(high_watermark(&leader, 9), Some(4));
        assert_eq!(fetch(&mut leader, 2, 4, 9, 1), FetchEffect::Unchanged);
        assert_eq!(fetch(&mut leader, 2, 9, 9, 2), FetchEffect::Forward);
        assert_eq!(high_watermark(&leader, 9), Some(6), "4 is not in sync");
        assert_eq!(fetch(&mut leader, 7, 9, 9, 2), FetchEffect::UnknownReplica);
    }

    #[test]
    fn a_replica_joins_with_the_high_watermark_and_the_start_of_the_epoch() {
        let mut leader = leader(&[1, 2], &[1], 5);
        for (offset, high_watermark, joining) in [(4, 3, false), (5, 6, false), (6, 6, true)] {
            assert_eq!(fetch(&mut leader, 2, offset, offset, 1), FetchEffect::Forward);
            let proposal = isr_change(&mut leader, 8, high_watermark, 1, &[]);
            assert_eq!(proposal, joining.then(|| vec![1, 2]), "{offset}");
        }
        // A proposed member counts toward the maximal ISR, whether or not the controller has accepted the proposal yet.
        assert_eq!(leader.in_sync_count(), 1);
        assert_eq!(high_watermark(&leader, 8), Some(6));
        assert_eq!(
            isr_change(&mut leader, 8, 6, 2, &[]),
            None,
            "only one ISR change is in flight"
        );
        leader.clear_rejected_isr_change();
        assert_eq!(
            isr_change(&mut leader, 8, 6, 2, &[2]),
            None,
            "a fenced broker does not join"
        );
        assert_eq!(high_watermark(&leader, 8), Some(8));
        // The follower's position is unchanged, but it may have become eligible for the ISR.
        assert_eq!(fetch(&mut leader, 2, 6, 8, 3), FetchEffect::Forward);
        assert_eq!(isr_change(&mut leader, 8, 6, 3, &[]), Some(vec![1, 2]));
    }

    #[test]
    fn only_a_fetch_in_the_current_epoch_expands_the_isr() {
        let mut leader = leader(&[1, 2], &[1], 5);
        fetch(&mut leader, 2, 5, 5, 1);
        assert_eq!(isr_change(&mut leader, 5, 5, 1, &[]), Some(vec![1, 2]));
        leader.continue_leading(&registration(6, &[1, 2], &[1]), Offset(5), at(2));
        assert_eq!(isr_change(&mut leader, 5, 5, 2, &[]), None);
        fetch(&mut leader, 2, 5, 5, 3);
        assert_eq!(isr_change(&mut leader, 5, 5, 3, &[]), Some(vec![1, 2]));
    }

    /// Tests that a lagging replica does not join the ISR merely by reaching the high watermark, which does not advance
    /// while the ISR is smaller than `min.insync.replicas`.
    #[test]
    fn a_lagging_replica_does_not_join_the_isr() {
        let mut leader = leader(&[1, 2], &[1], 0);
        for second in 1..50 {
            fetch(&mut leader, 2, second * 10, 1000, second as u64);
            assert_eq!(
                isr_change(&mut leader, 1000, 6, second as u64, &[]),
                None,
                "after {second} s"
            );
        }
        fetch(&mut leader, 2, 1000, 1000, 50);
        assert_eq!(isr_change(&mut leader, 1000, 6, 50, &[]), Some(vec![1, 2]));
    }

    #[test]
    fn the_high_watermark_waits_for_a_joining_replica() {
        let mut leader = leader(&[1, 2], &[1], 0);
        fetch(&mut leader, 2, 0, 0, 1);
        assert_eq!(isr_change(&mut leader, 9, 9, 2, &[]), None, "behind the high watermark");
        assert_eq!(high_watermark(&leader, 12), Some(0), "it was caught up recently");
        assert!(leader.waits_for(NodeId(2)), "a throttle would block the producers");
        assert_eq!(isr_change(&mut leader, 12, 9, 32, &[]), None);
        assert_eq!(high_watermark(&leader, 12), Some(12));
        assert!(!leader.waits_for(NodeId(2)));
    }

    #[test]
    fn a_lagging_replica_counts_until_its_removal_is_committed() {
        let mut leader = leader(&[1, 2, 3], &[1, 2, 3], 0);
        for second in [10, 20, 30, 40] {
            // Replica 3 always reaches the log end offset of its previous fetch. Replica 2 is stuck.
            fetch(&mut leader, 2, 3, second, second as u64);
            fetch(&mut leader, 3, second - 10, second, second as u64);
        }
        assert_eq!(isr_change(&mut leader, 40, 3, 30, &[]), None);
        assert_eq!(isr_change(&mut leader, 40, 3, 41, &[]), Some(vec![1, 3]));
        assert_eq!(high_watermark(&leader, 40), Some(3));
        leader.continue_leading(&registration(5, &[1, 2, 3], &[1, 3]), Offset(40), at(42));
        assert_eq!(high_watermark(&leader, 40), Some(30));
        // A fully caught-up replica stays in sync regardless of when it last fetched.
        fetch(&mut leader, 3, 40, 40, 43);
        assert_eq!(isr_change(&mut leader, 40, 40, 400, &[]), None);
    }

    #[test]
    fn a_consumer_is_sent_to_an_in_sync_replica_that_has_its_offset() {
        let mut leader = leader(&[1, 2, 3, 4], &[1, 2, 3], 0);
        for (replica, end) in [(2, 4), (3, 7), (4, 9)] {
            fetch(&mut leader, replica, end, 9, 1);
        }
        let nearest = |offset: i64, near: &[i32]| {
            let near: Vec<NodeId> = near.iter().copied().map(NodeId).collect();
            leader.replica_to_read(Offset(offset), &near).map(|node| node.0)
        };
        assert_eq!(nearest(3, &[2, 3]), Some(3), "it has the higher log end offset");
        assert_eq!(nearest(3, &[2]), Some(2));
        assert_eq!(nearest(5, &[2]), None, "it lacks the offset");
        assert_eq!(nearest(3, &[4]), None, "not in sync");
        assert_eq!(nearest(3, &[1]), None, "the leader does not redirect to itself");
    }

    #[test]
    fn the_low_watermark_is_the_lowest_start_among_live_replicas() {
        let mut leader = leader(&[1, 2, 3], &[1, 2, 3], 9);
        let low_watermark = |leader: &Leader, dead: i32| leader.low_watermark(Offset(7), |node| node.0 != dead).0;
        assert_eq!(low_watermark(&leader, 0), -1);
        for (replica, start) in [(2, 5), (3, 2)] {
            let fetch = ReplicaFetch {
                start: Offset(start),
                ..replica_fetch(replica, 4, 9)
            };
            assert_eq!(leader.fetched(fetch, Offset(9), at(1)), FetchEffect::Forward);
        }
        assert_eq!((low_watermark(&leader, 0), low_watermark(&leader, 3)), (2, 5));
    }

    #[test]
    fn fetches_of_an_earlier_incarnation_are_rejected() {
        let mut leader = leader(&[1, 2], &[1, 2], 9);
        let fetch = |epoch: i64, offset: i64| replica_fetch(2, epoch, offset);
        assert_eq!(leader.fetched(fetch(8, 3), Offset(9), at(1)), FetchEffect::Forward);
        assert_eq!(leader.fetched(fetch(7, 9), Offset(9), at(1)), FetchEffect::Outdated);
        assert_eq!(high_watermark(&leader, 9), Some(3));
        // An older broker does not send its broker epoch.
        assert_eq!(leader.fetched(fetch(-1, 9), Offset(9), at(1)), FetchEffect::Forward);
    }

    #[test]
    fn follower_progress_is_reset_after_another_leader() {
        let now = Monotonic::default();
        let fetch = |replica, offset| replica_fetch(replica, 1, offset);
        for (epoch, expected) in [(6, Some(Offset(9))), (7, None)] {
            let mut leader = Leader::new(
                NodeId(LEADER_ID),
                &registration(5, &[2, LEADER_ID, 3], &[2, LEADER_ID, 3]),
                Offset(5),
                now,
            );
            leader.fetched(fetch(2, 5), Offset(9), now);
            leader.fetched(fetch(3, 9), Offset(9), now);
            assert_eq!(leader.high_watermark(Offset(9)), Some(Offset(5)));
            // This broker may never see the metadata of epoch 6. In that epoch, broker 2 became the leader, broker 3
            // truncated its log to match broker 2, and broker 2 then crashed.
            leader.continue_leading(
                &registration(epoch, &[2, LEADER_ID, 3], &[LEADER_ID, 3]),
                Offset(9),
                now,
            );
            assert_eq!(leader.high_watermark(Offset(9)), expected, "epoch {epoch}");
        }
    }

    #[test]
    fn an_epoch_bump_of_the_same_leader_keeps_its_writes() {
        let mut leader = leader(&[1, 2], &[1, 2], 3);
        fetch(&mut leader, 2, 6, 9, 1);
        for epoch in 6..=8 {
            leader.continue_leading(&registration(epoch, &[1, 2, 3], &[1, 2]), Offset(9), at(2));
            // A follower's position does not depend on the epoch.
            assert_eq!(high_watermark(&leader, 9), Some(6), "epoch {epoch}");
        }
        // The metadata may skip epochs, but the writes are still in the leader's log.
        leader.continue_leading(&registration(11, &[1, 2, 3], &[1, 2]), Offset(9), at(3));
        let held: Vec<i32> = (4..13)
            .filter(|epoch| leader.has_led_since(LeaderEpoch(*epoch)))
            .collect();
        assert_eq!(held, [5, 6, 7, 8, 9, 10, 11]);
        assert_eq!((leader.epoch(), leader.epoch_start()), (LeaderEpoch(11), Offset(9)));
    }

    #[test]
    fn a_removed_replica_delays_the_high_watermark_only_after_a_new_fetch() {
        for epoch in [5, 6] {
            let mut leader = leader(&[1, 2], &[1, 2], 0);
            fetch(&mut leader, 2, 9, 9, 1);
            leader.continue_leading(&registration(epoch, &[1, 2], &[1]), Offset(9), at(2));
            assert_eq!(isr_change(&mut leader, 9, 9, 2, &[]), None, "it has not fetched again");
            assert_eq!(high_watermark(&leader, 12), Some(12));
            fetch(&mut leader, 2, 12, 12, 3);
            assert_eq!(isr_change(&mut leader, 12, 12, 3, &[]), Some(vec![1, 2]));
        }
    }

    #[test]
    fn a_rejected_replica_delays_the_high_watermark_only_after_a_new_fetch() {
        let mut leader = leader(&[1, 2], &[1], 0);
        fetch(&mut leader, 2, 9, 9, 1);
        assert_eq!(isr_change(&mut leader, 9, 9, 1, &[]), Some(vec![1, 2]));
        leader.clear_rejected_isr_change();
        assert_eq!(high_watermark(&leader, 12), Some(12));
        assert_eq!(isr_change(&mut leader, 9, 9, 2, &[]), None);
        fetch(&mut leader, 2, 12, 12, 3);
        assert_eq!(isr_change(&mut leader, 12, 12, 3, &[]), Some(vec![1, 2]));
    }

    #[test]
    fn a_fetch_queued_during_a_process_pause_does_not_confirm_leadership() {
        let period = Duration::from_secs(9);
        let mut leader = leader(&[1, 2, 3], &[1, 2], 9);
        assert!(!leader.is_followed(at(0), period));
        fetch(&mut leader, 2, 9, 9, 1);
        fetch(&mut leader, 2, 9, 9, 2);
        assert!(leader.is_followed(at(9), period), "3 is not in sync and cannot lead");
        // After the leader's process was paused for 20 s, the leader receives its next epoch and handles a fetch that
        // broker 2 sent at the start of the pause.
        leader.continue_leading(&registration(6, &[1, 2, 3], &[1, 2]), Offset(9), at(22));
        fetch(&mut leader, 2, 9, 9, 22);
        assert!(!leader.is_followed(at(22), period));
        fetch(&mut leader, 2, 9, 9, 23);
        assert!(leader.is_followed(at(23), period));
        assert!(!leader.is_followed(at(23), Duration::ZERO));
    }

    /// Returns a leader whose follower 2 is idle at offset 9 in a session that fetches every second until second 100.
    fn leader_with_idle_follower() -> (Leader, FetchClock, IdleFetch) {
        let mut leader = leader(&[1, 2], &[1, 2], 9);
        let clock = FetchClock::default();
        clock.advance(at(1));
        fetch(&mut leader, 2, 9, 9, 1);
        let idle = leader.start_idle_fetch(NodeId(2), Offset(9), &clock).unwrap();
        (2..=100).for_each(|second| clock.advance(at(second)));
        (leader, clock, idle)
    }

    #[test]
    fn an_idle_follower_is_caught_up_as_of_its_sessions_last_request() {
        let (mut leader, _clock, _idle) = leader_with_idle_follower();
        assert!(leader.is_followed(at(100), Duration::from_secs(2)));
        assert!(!leader.is_followed(at(101), Duration::from_secs(2)));
        assert_eq!(isr_change(&mut leader, 10, 9, 130, &[]), None);
        assert_eq!(isr_change(&mut leader, 10, 9, 131, &[]), Some(vec![1]));
    }

    #[test]
    fn a_session_keeps_no_follower_in_sync_for_a_partition_that_it_dropped() {
        let (mut leader, clock, idle) = leader_with_idle_follower();
        drop(idle);
        (101..=131).for_each(|second| clock.advance(at(second)));
        assert_eq!(isr_change(&mut leader, 10, 9, 130, &[]), None);
        assert_eq!(isr_change(&mut leader, 10, 9, 131, &[]), Some(vec![1]));
    }

    #[test]
    fn a_new_registration_or_another_fetch_ends_an_idle_fetch() {
        let endings: [fn(&mut Leader); 2] = [
            |leader| leader.continue_leading(&registration(5, &[1, 2], &[1, 2]), Offset(9), at(100)),
            |leader| assert_eq!(fetch(leader, 2, 4, 9, 100), FetchEffect::Forward),
        ];
        for end_idle_fetch in endings {
            let (mut leader, clock, _idle) = leader_with_idle_follower();
            assert!(leader.has_idle_fetch(NodeId(2)));
            end_idle_fetch(&mut leader);
            assert!(!leader.has_idle_fetch(NodeId(2)));
            clock.advance(at(131));
            assert_eq!(isr_change(&mut leader, 10, 9, 130, &[]), None);
            assert_eq!(isr_change(&mut leader, 10, 9, 131, &[]), Some(vec![1]));
        }
    }

    #[test]
    fn a_consumer_is_redirected_to_the_idle_follower_that_still_fetches() {
        let mut leader = leader(&[1, 2, 3], &[1, 2, 3], 9);
        let sessions = [2, 3].map(|replica| {
            let clock = FetchClock::default();
            fetch(&mut leader, replica, 9, 9, replica as u64);
            let idle = leader.start_idle_fetch(NodeId(replica), Offset(9), &clock);
            (clock, idle)
        });
        sessions[0].0.advance(at(10));
        assert_eq!(leader.replica_to_read(Offset(9), &[2, 3].map(NodeId)), Some(NodeId(2)));
    }

    #[test]
    fn a_follower_that_lags_or_is_outside_the_isr_is_not_idle() {
        let mut leader = leader(&[1, 2, 3], &[1, 2], 9);
        let clock = FetchClock::default();
        for (replica, offset) in [(2, 8), (3, 9)] {
            fetch(&mut leader, replica, offset, 9, 1);
            assert!(leader.start_idle_fetch(NodeId(replica), Offset(9), &clock).is_none());
        }
    }

    #[test]
    fn an_isr_needs_a_follower_for_its_minimum_a_shutdown_or_a_reassignment() {
        let mut leader = leader(&[1, 2, 3], &[1, 3], 9);
        assert!(leader.can_spare(NodeId(2), 2, |_| true));
        assert!(!leader.can_spare(NodeId(2), 3, |_| true));
        assert!(!leader.can_spare(NodeId(2), 2, |node| node != NodeId(1)));
        let mut reassigning = registration(5, &[1, 2, 3], &[1, 3]);
        reassigning.adding_replicas = [NodeId(2)].into_iter().collect();
        leader.continue_leading(&reassigning, Offset(9), at(1));
        assert!(!leader.can_spare(NodeId(2), 2, |_| true));
    }

    #[test]
    fn a_dead_replica_leaves_the_isr_while_another_one_starts() {
        let mut leader = leader(&[1, 2, 3], &[1, 2, 3], 9);
        fetch(&mut leader, 2, 9, 9, 40);
        assert_eq!(isr_change(&mut leader, 9, 9, 40, &[2, 3]), Some(vec![1]));
    }
}
