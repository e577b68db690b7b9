//! Notifies a fetch request when its partitions change, and connects an incremental one to its session.
//!
//! An incremental request subscribes to each partition before reading it. If the client then has all records of the partition,
//! the subscription is transferred to the session when the response is built, and the partition stays idle until it changes. A
//! request that is dropped or throttled transfers no subscriptions, so its partitions stay active.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_replica::{FetchClock, Interest, Partition, ReadyQueue, ReadySlots};

use super::session::{PartitionRequest, Reader, SharedSession, Slot, Subscription};

#[derive(Debug)]
pub(crate) struct Subscriber {
    link: Option<SessionLink>,
    ready: ReadyQueue,
    interest: Interest,
}

#[derive(Debug)]
struct SessionLink {
    session: SharedSession,
    /// The epoch that the session has for as long as no later request has arrived.
    epoch: i32,
    clock: FetchClock,
    has_idle_partitions: bool,
    wait_max: Option<Duration>,
}

impl Subscriber {
    /// Starts a request, and converts the session's active partitions in serving order. Returns no partitions if a later
    /// request of the same session has already arrived.
    pub(crate) fn start<T>(
        shared: &SharedSession,
        epoch: i32,
        reader: Reader,
        now: Monotonic,
        convert: impl FnMut((Slot, PartitionRequest)) -> T,
    ) -> (Self, Vec<T>) {
        let mut session = shared.lock();
        let interest = reader.interest();
        let is_latest = session.epoch() == epoch;
        let wait_max = session.limit_wait(now).filter(|_| reader.follower.is_none());
        let mut active = Vec::new();
        if is_latest {
            session.start_request(reader, now);
            active.extend(session.list_active().map(convert));
        }
        let link = SessionLink {
            session: shared.clone(),
            epoch,
            clock: session.clock().clone(),
            has_idle_partitions: is_latest && active.len() < session.len(),
            wait_max,
        };
        let subscriber = Self {
            link: Some(link),
            ready: session.ready_queue().clone(),
            interest,
        };
        (subscriber, active)
    }

    /// Creates the subscriber of a request whose slots are the positions of its partitions.
    pub(crate) fn without_session(interest: Interest) -> Self {
        Self {
            link: None,
            ready: ReadyQueue::default(),
            interest,
        }
    }

    pub(crate) fn clock(&self) -> Option<&FetchClock> {
        self.link.as_ref().map(|link| &link.clock)
    }

    /// Returns the session's limit on the time for which this request waits for records.
    pub(crate) fn wait_max(&self) -> Option<Duration> {
        self.link.as_ref()?.wait_max
    }

    /// Returns whether the session had idle partitions when the request started.
    pub(crate) fn has_idle_partitions(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.has_idle_partitions)
    }

    /// Subscribes to the partition's next change. The caller must read the partition afterwards.
    pub(crate) fn subscribe(&self, slot: Slot, partition: &Arc<Partition>) -> Subscription {
        let parked = partition.wait_queue().subscribe(&self.ready, slot, self.interest);
        Subscription::new(partition, parked)
    }

    pub(crate) fn ready_queue(&self) -> &ReadyQueue {
        &self.ready
    }

    /// Returns the positions of the partitions that have changed, or `None` if a later request of the same session has already
    /// arrived. `add` appends a partition that was idle to the request, and returns its position.
    pub(crate) fn take_ready(
        &self,
        add: impl FnMut(Slot, &PartitionRequest, Arc<Partition>) -> usize,
    ) -> Option<ReadySlots> {
        let Some(link) = &self.link else {
            return Some(self.ready.take());
        };
        let mut session = link.session.lock();
        if session.epoch() == link.epoch {
            return Some(session.activate_ready(add));
        }
        // Repeat the wakeup, because it was meant for the later request of this session.
        self.ready.wake();
        None
    }
}
