//! Connects one incremental fetch request to its session. Provides the partitions that the request must read, and notifies
//! the request when other partitions change.
//!
//! A request subscribes to each partition before reading it. If the client then has all records of the partition, the
//! subscription is transferred to the session when the response is built, and the partition stays idle until it changes. A
//! request that is dropped or throttled transfers no subscriptions, so its partitions stay active.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_replica::{FetchClock, Interest, Partition, ReadyQueue};

use super::session::{PartitionRequest, Reader, ReadyPartition, SharedSession, Slot, Subscription};

#[derive(Debug)]
pub(crate) struct Subscriber {
    session: SharedSession,
    /// The epoch that the session has for as long as no later request has arrived.
    epoch: i32,
    ready: ReadyQueue,
    clock: FetchClock,
    interest: Interest,
    has_idle_partitions: bool,
    wait_max: Option<Duration>,
}

impl Subscriber {
    /// Starts a request and returns the session's active partitions in serving order. Returns no partitions if a later
    /// request of the same session has already arrived.
    pub(crate) fn start(
        shared: &SharedSession,
        epoch: i32,
        reader: Reader,
        now: Monotonic,
    ) -> (Self, Vec<(Slot, PartitionRequest)>) {
        let mut session = shared.lock();
        let interest = reader.interest();
        let is_latest = session.epoch() == epoch;
        let wait_max = session.limit_wait(now).filter(|_| reader.follower.is_none());
        let active = if is_latest {
            session.start_request(reader, now)
        } else {
            Vec::new()
        };
        let subscriber = Self {
            session: shared.clone(),
            epoch,
            ready: session.ready_queue().clone(),
            clock: session.clock().clone(),
            interest,
            has_idle_partitions: is_latest && active.len() < session.len(),
            wait_max,
        };
        (subscriber, active)
    }

    pub(crate) fn clock(&self) -> &FetchClock {
        &self.clock
    }

    /// Returns the session's limit on the time for which this request waits for records.
    pub(crate) fn wait_max(&self) -> Option<Duration> {
        self.wait_max
    }

    /// Returns whether the session had idle partitions when the request started.
    pub(crate) fn has_idle_partitions(&self) -> bool {
        self.has_idle_partitions
    }

    /// Subscribes to the partition's next change. The caller must read the partition afterwards.
    pub(crate) fn subscribe(&self, slot: Slot, partition: &Arc<Partition>) -> Subscription {
        let parked = partition.wait_queue().subscribe(&self.ready, slot, self.interest);
        Subscription::new(slot, partition, parked)
    }

    pub(crate) fn ready_queue(&self) -> &ReadyQueue {
        &self.ready
    }

    /// Returns the partitions that have changed, or `None` if a later request of the same session has already arrived.
    pub(crate) fn take_ready(&self) -> Option<Vec<ReadyPartition>> {
        let mut session = self.session.lock();
        if session.epoch() == self.epoch {
            return Some(session.activate_ready());
        }
        // Repeat the wakeup, because it was meant for the later request of this session.
        self.ready.wake();
        None
    }
}
