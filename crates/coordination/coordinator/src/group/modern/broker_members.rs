//! Counts the members of consumer, share and streams groups across all coordinators of a broker.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The number of members that share a broker's heartbeat budget. Clones refer to the same count.
#[derive(Clone, Debug, Default)]
pub struct BrokerMembers(Arc<AtomicUsize>);

/// One coordinator's part of [`BrokerMembers`]. It is subtracted when the coordinator is dropped.
#[derive(Debug, Default)]
pub(crate) struct MemberCount {
    broker: BrokerMembers,
    own: usize,
}

impl MemberCount {
    pub(crate) fn new(broker: BrokerMembers) -> Self {
        Self { broker, own: 0 }
    }

    pub(crate) fn broker_total(&self) -> usize {
        self.broker.0.load(Ordering::Relaxed)
    }

    /// Sets this coordinator's count. An unchanged count causes no write, so heartbeats on different cores do not contend.
    pub(crate) fn set(&mut self, count: usize) {
        if count != self.own {
            self.broker.0.fetch_add(count.wrapping_sub(self.own), Ordering::Relaxed);
            self.own = count;
        }
    }
}

impl Drop for MemberCount {
    fn drop(&mut self) {
        self.set(0);
    }
}
