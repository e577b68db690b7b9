//! Passes a combined node's consent to early failover from the active controller to its possible successors (decision 37).
//!
//! The broker of the active controller sends its heartbeats only to its own node, so the leader repeats the consent in its Fetch
//! responses. A withdrawal is confirmed by a later record, and every successor has fetched that record in a response without
//! the consent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use klamm_raft::LeaderAndEpoch;
use parking_lot::Mutex;

/// Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct CombinedConsent(Arc<State>);

#[derive(Debug, Default)]
struct State {
    is_given: AtomicBool,
    consenting_leader: Mutex<Option<LeaderAndEpoch>>,
}

impl CombinedConsent {
    /// Sets the consent of this node's broker. Call it before the heartbeat that reports the change.
    pub fn set_given(&self, is_given: bool) {
        self.0.is_given.store(is_given, Ordering::SeqCst);
    }

    pub(crate) fn is_given(&self) -> bool {
        self.0.is_given.load(Ordering::SeqCst)
    }

    /// Records a leader's Fetch response. Call it before the records are appended.
    pub(crate) fn record_response(&self, leader: LeaderAndEpoch, has_consent: bool) {
        *self.0.consenting_leader.lock() = has_consent.then_some(leader);
    }

    /// Returns whether the last Fetch response came from `leader`, and had the consent of its broker.
    pub(crate) fn is_given_by(&self, leader: LeaderAndEpoch) -> bool {
        *self.0.consenting_leader.lock() == Some(leader)
    }
}

impl PartialEq for CombinedConsent {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
