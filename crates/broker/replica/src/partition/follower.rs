//! The follower state machine: the current leader, whether the log may diverge from the leader's, and the leader's high
//! watermark.
//!
//! It does no I/O, and takes the local log's state as arguments. Each fetch carries the epoch of the follower's last
//! record, and the response contains either records or the diverging epoch (KIP-595).

use std::cell::Cell;
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_log::{EpochEndOffset, TruncationReason};
use klamm_types::{LeaderEpoch, NodeId, Offset};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Follower {
    /// The current leader, or [`NodeId::NONE`] while the partition has no leader.
    leader: NodeId,
    epoch: LeaderEpoch,
    /// Whether the log may still diverge from the leader's log. The flag is cleared when the leader responds to a fetch
    /// without a diverging epoch. Until then, nothing is appended and the high watermark does not advance.
    must_truncate: bool,
    /// The leader's high watermark, known once the leader has confirmed that this log does not diverge.
    high_watermark: Offset,
    /// Whether this replica is in the ISR of the latest registration.
    is_in_isr: bool,
    /// Whether the replica is outside the ISR and assigned to its directory's offline alias. It must not fetch then, because a
    /// Kafka controller would add it to the ISR but never elect it.
    pub(super) is_suspended: bool,
    /// Whether the log has reached the high watermark in this leader epoch, and since it last left the ISR.
    has_caught_up: bool,
    /// The kind of fetcher that owns this replica.
    fetcher: FetcherKind,
    /// A fetch below this offset cannot make the leader add this replica to the ISR.
    fetch_limit: Offset,
    /// The time until which a gap cannot hide a tombstone or marker.
    gaps_harmless_until: Monotonic,
    /// The number of further commits for which this replica counts as having a consumer.
    consumer_credit: Cell<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FetcherKind {
    Regular,
    /// Copies throttled replicas that lag, on its own connection, so that they do not delay the in-sync replicas.
    CatchUp,
}

/// A successful fetch response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchResult {
    /// The current leader epoch in the request.
    pub request_epoch: LeaderEpoch,
    /// The fetch offset in the request.
    pub request_offset: Offset,
    /// The point at which the leader's log diverges from this one.
    pub diverging: Option<EpochEndOffset>,
    pub high_watermark: Offset,
}

/// The action that a follower takes on a fetch response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerStep {
    /// Truncate the log to this offset, including epochs without records, and fetch again.
    Truncate(Offset, TruncationReason),
    /// Replace the log's contents with the fetched records. The log end offset falls inside the first fetched batch, and
    /// the leader has deleted all earlier records.
    AppendAroundStart,
    /// Durably mark the log as needing a reconciliation, and fetch again.
    MarkGap,
    /// Append the fetched records, then adopt [`Follower::high_watermark`].
    Append,
    /// The response is stale because the leader or the log changed. Fetch again.
    Retry,
}

impl Follower {
    /// Creates a follower of `leader`, which is [`NodeId::NONE`] if the partition has no leader.
    pub fn new(leader: NodeId, epoch: LeaderEpoch) -> Self {
        Self {
            leader,
            epoch,
            must_truncate: true,
            high_watermark: Offset::UNKNOWN,
            is_in_isr: false,
            is_suspended: false,
            has_caught_up: false,
            fetcher: FetcherKind::Regular,
            fetch_limit: Offset::ZERO,
            gaps_harmless_until: Monotonic(0),
            consumer_credit: Cell::new(0),
        }
    }

    /// Records that the log is empty at `now`. The leader keeps a tombstone or marker for `delete_retention` from the start of
    /// the cleaning round that removes its records. Half of that time is left for the round.
    pub(crate) fn start_copy(&mut self, now: Monotonic, delete_retention: Duration) {
        if delete_retention >= TRUSTED_DELETE_RETENTION_MIN {
            self.gaps_harmless_until = now.plus(delete_retention / 2);
        }
    }

    /// Records that the log has all records that were committed at `time`. The leader compacts later records only after that
    /// time, and then keeps their tombstones and markers for `delete_retention`.
    pub(crate) fn record_caught_up(&mut self, time: Monotonic, delete_retention: Duration) {
        if delete_retention >= CAUGHT_UP_DELETE_RETENTION_MIN {
            self.gaps_harmless_until = time.plus(delete_retention / 2);
        }
    }

    pub(crate) fn are_gaps_harmless(&self, now: Monotonic) -> bool {
        now < self.gaps_harmless_until
    }

    pub(crate) fn distrust_gaps(&mut self) {
        self.gaps_harmless_until = Monotonic(0);
    }

    pub(crate) fn record_consumer_read(&self) {
        self.consumer_credit.set(CONSUMER_CREDIT);
    }

    /// Returns whether a consumer of this replica waits for the leader to report that local records are committed.
    pub(crate) fn delays_consumer(&self, own_end: Offset) -> bool {
        self.consumer_credit.get() > 0 && self.high_watermark < own_end
    }

    /// Returns whether a new high watermark can change nothing about this replica's next fetch.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_in_isr && self.fetcher == FetcherKind::Regular && !self.awaits_high_watermark()
    }

    pub(crate) fn set_fetch_limit(&mut self, limit: Offset) {
        self.fetch_limit = limit;
    }

    /// Returns whether a fetch at `offset` could make the leader add this replica to the ISR.
    pub(crate) fn could_join_isr_at(&self, offset: Offset) -> bool {
        offset >= self.fetch_limit && self.leader_high_watermark().is_none_or(|committed| offset >= committed)
    }

    pub(super) fn is_in_isr(&self) -> bool {
        self.is_in_isr
    }

    pub fn set_in_isr(&mut self, is_in_isr: bool) {
        if self.is_in_isr && !is_in_isr {
            self.has_caught_up = false;
        }
        if is_in_isr {
            self.distrust_gaps();
        }
        self.is_in_isr = is_in_isr;
    }

    pub(crate) fn fetcher(&self) -> FetcherKind {
        self.fetcher
    }

    /// Returns the kind of fetcher that owns this replica from now on. Only the owner can hand the replica over, so the
    /// two kinds never fetch it concurrently in one leader epoch. A replica that has caught up stays with the regular fetcher,
    /// because under heavy writes it falls behind during each handover.
    pub(crate) fn choose_fetcher(&mut self, caller: FetcherKind, is_throttled: bool, own_end: Offset) -> FetcherKind {
        if caller == self.fetcher {
            self.has_caught_up |= self.is_in_isr || !self.lacks_records(own_end);
            self.fetcher = if is_throttled && !self.has_caught_up {
                FetcherKind::CatchUp
            } else {
                FetcherKind::Regular
            };
        }
        self.fetcher
    }

    pub fn leader(&self) -> Option<NodeId> {
        (self.leader != NodeId::NONE).then_some(self.leader)
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Handles a fetch response. `own_end` is the local log end offset. `own_epoch_end` returns the end offset of the
    /// largest local epoch that is at most its argument.
    pub fn fetched(
        &mut self,
        response: FetchResult,
        own_end: Offset,
        own_epoch_end: impl FnOnce(LeaderEpoch) -> Option<EpochEndOffset>,
    ) -> FollowerStep {
        if response.request_epoch != self.epoch || response.request_offset != own_end {
            return FollowerStep::Retry;
        }
        let Some(leader_epoch_end) = response.diverging else {
            self.must_truncate = false;
            if response.high_watermark > self.high_watermark {
                self.consumer_credit.update(|credit| credit.saturating_sub(1));
            }
            self.high_watermark = response.high_watermark;
            return FollowerStep::Append;
        };
        self.must_truncate = true;
        self.high_watermark = Offset::UNKNOWN;
        let common = match own_epoch_end(leader_epoch_end.epoch) {
            // If both logs have the epoch, they agree up to the lower of its two end offsets.
            Some(own) if own.epoch == leader_epoch_end.epoch => own.end_offset.min(leader_epoch_end.end_offset),
            // The local log lacks the leader's epoch. The logs may share the next older epoch, which the next response will
            // show.
            Some(own) => own.end_offset,
            None => leader_epoch_end.end_offset,
        };
        FollowerStep::Truncate(common.min(own_end), TruncationReason::Diverged(leader_epoch_end))
    }

    /// Returns whether the follower still needs the leader's high watermark and log start offset.
    pub fn awaits_high_watermark(&self) -> bool {
        self.high_watermark == Offset::UNKNOWN
    }

    fn leader_high_watermark(&self) -> Option<Offset> {
        (!self.awaits_high_watermark()).then_some(self.high_watermark)
    }

    /// Returns whether a log that ends at `own_end` lacks committed records. While the high watermark is unknown, as
    /// after each leader change, only an ISR member is known to have them all.
    pub fn lacks_records(&self, own_end: Offset) -> bool {
        self.leader_high_watermark()
            .map_or(!self.is_in_isr, |committed| committed > own_end)
    }

    /// Returns the high watermark for a log that ends at `own_end`, or `None` while it is unknown.
    pub fn high_watermark(&self, own_end: Offset) -> Option<Offset> {
        assert!(
            !self.must_truncate || self.leader_high_watermark().is_none(),
            "a follower must not have a high watermark before it has truncated its log"
        );
        self.leader_high_watermark().map(|offset| offset.min(own_end))
    }

    /// Returns how far `own_end` lags behind the high watermark of the leader's last response.
    pub fn lag(&self, own_end: Offset) -> i64 {
        self.leader_high_watermark()
            .map_or(0, |committed| (committed - own_end).max(0))
    }
}

/// Below this `delete.retention.ms`, a single cleaning round may use up the whole period.
const TRUSTED_DELETE_RETENTION_MIN: Duration = Duration::from_secs(6 * 3600);
/// Below this `delete.retention.ms`, a correction of the leader's clock may use up the whole period.
const CAUGHT_UP_DELETE_RETENTION_MIN: Duration = Duration::from_secs(600);
/// A waiting consumer reads after every commit, so it has left if it misses this many.
const CONSUMER_CREDIT: u8 = 32;

#[cfg(test)]
mod tests {
    use super::*;

    /// A model of a log: its leader epochs with their start offsets, and its end offset `end`.
    struct Log {
        epochs: Vec<(i32, i64)>,
        end: i64,
    }

    impl Log {
        fn new(epochs: &[(i32, i64)], end: i64) -> Self {
            Self {
                epochs: epochs.to_vec(),
                end,
            }
        }

        fn epoch_end(&self, epoch: i32) -> Option<(i32, i64)> {
            let next = self.epochs.iter().position(|(known, _)| *known > epoch);
            let index = next.unwrap_or(self.epochs.len()).checked_sub(1)?;
            let end = next.map_or(self.end, |next| self.epochs[next].1);
            Some((self.epochs[index].0, end))
        }

        fn truncate(&mut self, end: i64) {
            self.end = end;
            self.epochs.retain(|(_, start)| *start < end);
        }

        /// Returns the diverging epoch that this leader would send to `follower`, if any.
        fn diverging(&self, follower: &Self) -> Option<EpochEndOffset> {
            let (last, _) = *follower.epochs.last()?;
            let (epoch, end) = self.epoch_end(last).unwrap_or((-1, 0));
            (epoch < last || end < follower.end).then_some(epoch_end((epoch, end)))
        }
    }

    fn epoch_end((epoch, end): (i32, i64)) -> EpochEndOffset {
        EpochEndOffset {
            epoch: LeaderEpoch(epoch),
            end_offset: Offset(end),
        }
    }

    fn fetched(follower: &mut Follower, own: &Log, diverging: Option<EpochEndOffset>) -> FollowerStep {
        let response = FetchResult {
            request_epoch: LeaderEpoch(9),
            request_offset: Offset(own.end),
            diverging,
            high_watermark: Offset(5),
        };
        let own_epoch_end = |epoch: LeaderEpoch| own.epoch_end(epoch.0).map(epoch_end);
        follower.fetched(response, Offset(own.end), own_epoch_end)
    }

    #[test]
    fn the_log_is_truncated_until_it_matches_the_leader() {
        for (leader, own, agreed) in [
            // KIP-101: the follower has records that were never committed.
            (Log::new(&[(1, 0), (2, 4)], 9), Log::new(&[(1, 0)], 7), 4),
            // KIP-279: each log has epochs that the other lacks.
            (
                Log::new(&[(1, 0), (4, 3)], 9),
                Log::new(&[(1, 0), (2, 2), (3, 6)], 8),
                2,
            ),
            (Log::new(&[(1, 0), (3, 5)], 9), Log::new(&[(1, 0), (2, 5)], 8), 5),
            // Only an epoch without records has to be removed (KAFKA-10706).
            (Log::new(&[(1, 0), (4, 6)], 9), Log::new(&[(1, 0), (3, 6)], 6), 6),
            (Log::new(&[(1, 0)], 9), Log::new(&[(1, 0)], 6), 6),
            (Log::new(&[(5, 0)], 9), Log::new(&[(1, 0)], 6), 0),
        ] {
            let mut own = own;
            let mut follower = Follower::new(NodeId(2), LeaderEpoch(9));
            let mut steps = 0;
            while let FollowerStep::Truncate(offset, _) = fetched(&mut follower, &own, leader.diverging(&own)) {
                assert_eq!(follower.high_watermark(Offset(own.end)), None);
                own.truncate(offset.0);
                steps += 1;
                assert!(steps < 5, "no end for {:?}", own.epochs);
            }
            assert_eq!(own.end, agreed);
            assert_eq!(follower.high_watermark(Offset(own.end)), Some(Offset(agreed.min(5))));
        }
    }

    #[test]
    fn a_response_to_an_outdated_request_is_ignored() {
        let mut follower = Follower::new(NodeId(2), LeaderEpoch(9));
        let before = follower.clone();
        for (epoch, offset) in [(8, 7), (9, 6)] {
            let response = FetchResult {
                request_epoch: LeaderEpoch(epoch),
                request_offset: Offset(offset),
                diverging: None,
                high_watermark: Offset(7),
            };
            assert_eq!(follower.fetched(response, Offset(7), |_| None), FollowerStep::Retry);
            assert_eq!(follower, before);
        }
        assert_eq!(Follower::new(NodeId::NONE, LeaderEpoch(9)).leader(), None);
    }

    /// A follower that lacks records is throttled, which for an ISR member would block the producers.
    #[test]
    fn an_isr_member_lacks_no_records_before_its_first_fetch() {
        let mut follower = Follower::new(NodeId(2), LeaderEpoch(9));
        assert!(follower.lacks_records(Offset(5)));
        follower.set_in_isr(true);
        assert!(!follower.lacks_records(Offset(5)));
    }

    #[test]
    fn only_the_owner_hands_a_replica_over_and_a_caught_up_replica_stays() {
        use FetcherKind::{CatchUp, Regular};
        let mut follower = Follower::new(NodeId(2), LeaderEpoch(9));
        follower.high_watermark = Offset(7);
        assert_eq!(follower.choose_fetcher(Regular, false, Offset(0)), Regular);
        assert_eq!(follower.choose_fetcher(CatchUp, true, Offset(0)), Regular);
        assert_eq!(follower.choose_fetcher(Regular, true, Offset(0)), CatchUp);
        assert_eq!(follower.choose_fetcher(Regular, true, Offset(7)), CatchUp);
        assert_eq!(follower.choose_fetcher(CatchUp, true, Offset(7)), Regular);
        follower.high_watermark = Offset(90);
        assert_eq!(follower.choose_fetcher(Regular, true, Offset(7)), Regular);
        follower.set_in_isr(true);
        follower.set_in_isr(false);
        assert_eq!(follower.choose_fetcher(Regular, true, Offset(7)), CatchUp);
    }
}
