//! A leader's record of one follower: its position, and when it last fetched and was caught up.

use std::time::Duration;

use klamm_io::Monotonic;
use klamm_types::{BrokerEpoch, NodeId, Offset};

use super::fetch_clock::{FetchClock, FetchCredit, FetchTimes, IdleFetch};

/// The replication progress of one follower.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub(super) replica: NodeId,
    /// The follower's log end offset; `None` until it has fetched from this leader.
    pub(super) end: Option<Offset>,
    /// The follower's log start offset; -1 until it has reported one.
    pub(super) start: Offset,
    /// The broker epoch that the follower sent in its last fetch.
    pub(super) broker_epoch: Option<BrokerEpoch>,
    /// The time of the last fetch, and the leader's log end offset at that time.
    fetched_at: Option<Monotonic>,
    leader_end: Offset,
    /// The time of the last fetch, in any leader epoch.
    last_contact_at: Option<Monotonic>,
    /// The time of the second-to-last fetch. The last fetch does not prove that the replica is still following, because the
    /// request may have been queued for a long time while this process was paused.
    followed_at: Option<Monotonic>,
    /// The last time that the follower was fully caught up.
    caught_up_at: Option<Monotonic>,
    /// Whether the follower is outside the ISR but has nearly caught up. The high watermark waits for such a follower,
    /// which might otherwise never catch up.
    pub(super) is_joining: bool,
    /// Whether the controller rejected adding the follower to the ISR and the follower has not fetched since. Its disk may
    /// have failed.
    pub(super) is_rejected: bool,
    /// Tracks the fetch session requests that count as fetches at an unchanged position. The timestamp fields above do not
    /// include those fetches yet.
    credit: Option<FetchCredit>,
}

impl Progress {
    /// Returns the progress of a replica that has not fetched yet. An ISR member must send its first fetch within `lag_max`
    /// to stay in the ISR.
    pub(super) fn unknown(replica: NodeId, is_in_sync: bool, now: Monotonic) -> Self {
        Self {
            replica,
            end: None,
            start: Offset::UNKNOWN,
            broker_epoch: None,
            fetched_at: None,
            leader_end: Offset::UNKNOWN,
            last_contact_at: None,
            followed_at: None,
            caught_up_at: is_in_sync.then_some(now),
            is_joining: false,
            is_rejected: false,
            credit: None,
        }
    }

    /// Resets the progress of a replica that left the ISR. The replica's disk may have failed while its broker is still
    /// active, so the replica can rejoin only after it fetches again.
    pub(super) fn after_leaving_isr(&self, own_end: Offset) -> Self {
        Self {
            end: None,
            fetched_at: None,
            leader_end: own_end,
            caught_up_at: None,
            is_joining: false,
            ..self.clone()
        }
    }

    /// Carries an in-sync replica's progress over to a new epoch of the same leader.
    pub(super) fn in_new_epoch(&self, own_end: Offset, now: Monotonic) -> Self {
        Self {
            fetched_at: Some(now),
            leader_end: own_end,
            caught_up_at: Some(now),
            is_joining: false,
            ..self.clone()
        }
    }

    /// Carries the progress over to a new registration in the same leader epoch.
    pub(super) fn in_same_epoch(&self, is_in_sync: bool) -> Self {
        Self {
            is_joining: self.is_joining && !is_in_sync,
            ..self.clone()
        }
    }

    /// Records a fetch at `offset` with the follower's log start offset `start`. Call [`Self::end_credit`] first.
    pub(super) fn record_fetch(&mut self, offset: Offset, start: Offset, own_end: Offset, now: Monotonic) {
        if offset >= own_end {
            self.caught_up_at = self.caught_up_at.max(Some(now));
        } else if offset >= self.leader_end {
            // The follower has reached the log end offset of its previous fetch, and the leader's log has grown since.
            self.caught_up_at = self.caught_up_at.max(self.fetched_at);
        }
        (self.end, self.start) = (Some(offset), start);
        self.fetched_at = Some(now);
        self.followed_at = self.last_contact_at.replace(now);
        self.is_rejected = false;
        self.leader_end = self.leader_end.max(own_end);
    }

    /// Counts the later requests of the follower's session as fetches at the log end offset.
    pub(super) fn start_credit(&mut self, clock: &FetchClock) -> IdleFetch {
        let (idle, credit) = clock.start_credit();
        self.credit = Some(credit);
        idle
    }

    /// Updates the timestamps with the fetch session requests counted since [`Self::start_credit`], and stops counting
    /// further requests.
    pub(super) fn end_credit(&mut self) {
        if let Some(times) = self.credit.take().and_then(|credit| credit.times()) {
            self.caught_up_at = self.caught_up_at.max(Some(times.last));
            self.fetched_at = Some(times.last);
            self.last_contact_at = Some(times.last);
            self.followed_at = Some(times.previous);
        }
    }

    /// Returns whether a fetch session treats the partition as idle for this follower.
    pub(super) fn is_idle(&self) -> bool {
        self.credit.as_ref().is_some_and(FetchCredit::is_running)
    }

    /// Returns the last time at which the follower is known to have followed this leader.
    pub(super) fn followed_at(&self) -> Option<Monotonic> {
        self.credited_times().map(|times| times.previous).or(self.followed_at)
    }

    /// Returns the last time at which the follower was at the leader's log end offset.
    pub(super) fn caught_up_at(&self) -> Option<Monotonic> {
        self.caught_up_at.max(self.credited_times().map(|times| times.last))
    }

    pub(super) fn is_caught_up(&self, own_end: Offset, now: Monotonic, lag_max: Duration) -> bool {
        self.end == Some(own_end) || self.caught_up_at().is_some_and(|at| now.since(at) <= lag_max)
    }

    fn credited_times(&self) -> Option<FetchTimes> {
        self.credit.as_ref()?.times()
    }

    /// Returns whether the replica may join the ISR: its broker is active, and the fetch came from the registered
    /// incarnation (KIP-903).
    pub(super) fn is_eligible(&self, active: Option<BrokerEpoch>) -> bool {
        match (self.broker_epoch, active) {
            (Some(fetched), Some(active)) => fetched == BrokerEpoch::NONE || fetched == active,
            _ => false,
        }
    }
}
