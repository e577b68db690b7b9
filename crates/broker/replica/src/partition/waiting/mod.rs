//! Delayed requests that wait for events on a partition.
//!
//! A request parks by registering its [`Wake`] on each partition with the events that it needs. It then checks its
//! condition again and sleeps. A matching event wakes the request and marks the partition, so that the request rechecks
//! only that partition. There is no purgatory to scan: the cost of an event is proportional to the number of requests
//! parked on that partition.
//!
//! A fetch subscribes to its partitions instead, because its session can outlive it. An event puts the partition on the
//! fetch's [`ReadyQueue`] and ends the subscription, so that an abandoned session does not slow down later appends.
//!
//! The members of a share group compete for the same records, so their requests wait in a queue, and the queue is parked on
//! the partition. An event wakes the request that has waited longest. That request wakes the next request if it does not
//! take all available records or is dropped before checking for records.

pub(crate) mod ready_queue;
pub(crate) mod wake_batch;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Notify;

use crate::partition::waiting::ready_queue::ReadyQueue;
use crate::partition::waiting::wake_batch::wake_session;

/// An event on a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The log end offset has advanced.
    End = 1,
    /// The high watermark has advanced. The last stable offset moves only together with it.
    HighWatermark = 2,
    /// The log start offset has advanced.
    Start = 4,
    /// The leader, leader epoch or ISR has changed, or the log is offline.
    Role = 8,
    /// A follower has reported its log offsets.
    FollowerStart = 16,
    /// Records whose acknowledgement waited for `flush.messages` have been synced.
    Flush = 32,
    /// A fetch has overwritten the follower position that another fetch session of the same follower had recorded.
    FetchSuperseded = 64,
    /// Queued writes have finished, successfully or not.
    QueuedWrites = 128,
}

/// A set of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Events(u8);

/// The events that a fetch session subscribes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interest {
    /// Events that can complete a waiting request.
    urgent: Events,
    /// Events that the next response must reflect, but that do not wake a waiting request.
    deferred: Events,
}

/// Wakes one parked request. A wakeup that arrives while the request is checking is not lost.
#[derive(Clone, Debug)]
pub struct Wake(Arc<WakeSignal>);

#[derive(Debug)]
struct WakeSignal {
    notify: Notify,
    /// One bit per slot, set when the slot has an event. The first 64 bits are inline, because most requests have few
    /// slots.
    first: AtomicU64,
    more: Box<[AtomicU64]>,
}

/// The requests parked on one partition, in arrival order.
#[derive(Debug, Default)]
pub struct WaitQueue {
    /// The number of entries, which is almost always 0. Every append reads it without taking the lock.
    count: AtomicUsize,
    parked: Mutex<Queue>,
}

/// A partition's [`WaitQueue`], which is allocated when the first request waits. Most follower replicas never need one.
#[derive(Debug, Default)]
pub(crate) struct LazyWaitQueue(OnceLock<Arc<WaitQueue>>);

#[derive(Debug, Default)]
struct Queue {
    /// The parked entries, sorted by `number`.
    entries: VecDeque<Entry>,
    last_number: u64,
}

#[derive(Debug)]
struct Entry {
    number: u64,
    waiter: Waiter,
    /// The index of the partition among those that the request reads.
    slot: u32,
    events: Events,
    state: WakeState,
}

#[derive(Debug)]
enum Waiter {
    Request(Wake),
    /// A queue of requests. Each event wakes one request in the queue.
    Queue(Arc<WaitQueue>),
    /// A fetch session, with the events that wake its waiting request.
    Session(ReadyQueue, Events),
}

/// The progress of a queued request in handling a wakeup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WakeState {
    Idle,
    /// The request was woken but has not checked for records yet.
    Woken,
    Checking,
}

/// Keeps a request parked until it is dropped.
#[derive(Debug)]
pub struct ParkGuard {
    on: Arc<WaitQueue>,
    number: u64,
}

impl Events {
    pub(crate) const NONE: Self = Self(0);
    /// The events for a write that waits for the ISR or for the local disk.
    pub const OF_COMMIT: Self = Self::of(&[Event::HighWatermark, Event::Flush, Event::Role]);
    /// Like [`Self::OF_COMMIT`], for a writer that polls its [`crate::PendingWrite`]s instead of awaiting them.
    pub const OF_QUEUED_COMMIT: Self = Self(Self::OF_COMMIT.0 | Event::QueuedWrites as u8);
    /// The events for an acks=1 write, which waits for the followers if its leader may have been replaced.
    pub const OF_LEADER_WRITE: Self = Self(Self::OF_COMMIT.0 | Event::FollowerStart as u8);
    /// The events for a DeleteRecords request that waits for all replicas.
    pub const OF_DELETION: Self = Self::of(&[Event::FollowerStart, Event::Role]);
    /// The events for a consumer fetch.
    pub const OF_CONSUMER: Self = Self::of(&[Event::HighWatermark, Event::Start, Event::Role]);
    /// The events for a follower fetch.
    pub const OF_FOLLOWER: Self = Self::of(&[Event::End, Event::Start, Event::Role]);

    pub const fn of(events: &[Event]) -> Self {
        let mut bits = 0;
        let mut index = 0;
        while index < events.len() {
            bits |= events[index] as u8;
            index += 1;
        }
        Self(bits)
    }

    pub(crate) fn with_if(self, has_occurred: bool, event: Event) -> Self {
        if has_occurred { Self(self.0 | event as u8) } else { self }
    }

    fn overlap(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl From<Event> for Events {
    fn from(event: Event) -> Self {
        Self(event as u8)
    }
}

impl Interest {
    pub const OF_CONSUMER: Self = Self {
        urgent: Events::OF_CONSUMER,
        deferred: Events::NONE,
    };
    /// The events for a consumer that may be redirected to a replica in its rack, which is possible as soon as that replica
    /// has caught up (KIP-392).
    pub const OF_REDIRECTABLE_CONSUMER: Self = Self {
        urgent: Events::OF_CONSUMER,
        deferred: Events::of(&[Event::FollowerStart]),
    };
    pub const OF_FOLLOWER: Self = Self {
        urgent: Events::OF_FOLLOWER,
        deferred: Events::of(&[Event::HighWatermark, Event::FetchSuperseded]),
    };
}

impl Default for Wake {
    fn default() -> Self {
        Self::new()
    }
}

impl Wake {
    /// Creates a `Wake` for a request that rechecks all its partitions whenever it is woken.
    pub fn new() -> Self {
        Self::with_slots(0)
    }

    /// Creates a `Wake` that records which of `count` slots (partitions) had an event.
    pub fn with_slots(count: usize) -> Self {
        let more = count.div_ceil(WORD_BITS).saturating_sub(1);
        Self(Arc::new(WakeSignal {
            notify: Notify::new(),
            first: AtomicU64::new(0),
            more: (0..more).map(|_| AtomicU64::new(0)).collect(),
        }))
    }

    /// Waits for the first event since the last call, or returns immediately if one has occurred. If the wait is cancelled,
    /// the caller can still find any missed event by rechecking the partitions.
    pub async fn woken(&self) {
        self.0.notify.notified().await;
    }

    pub fn wake(&self) {
        self.0.notify.notify_one();
    }

    fn wake_at(&self, slot: u32) {
        let slot = slot as usize;
        if let Some(word) = self.0.words().nth(slot / WORD_BITS) {
            word.fetch_or(1 << (slot % WORD_BITS), Ordering::AcqRel);
        }
        self.wake();
    }

    /// Takes the slots that had events since the last call, in ascending order.
    pub fn take_ready(&self) -> SmallVec<usize, 8> {
        let mut ready = SmallVec::new();
        for (index, word) in self.0.words().enumerate() {
            let mut bits = word.swap(0, Ordering::AcqRel);
            while bits != 0 {
                ready.push(index * WORD_BITS + bits.trailing_zeros() as usize);
                bits &= bits - 1;
            }
        }
        ready
    }
}

impl WakeSignal {
    fn words(&self) -> impl Iterator<Item = &AtomicU64> {
        std::iter::once(&self.first).chain(&self.more)
    }
}

impl WaitQueue {
    /// Parks a request until one of `events` occurs. The event marks `slot` as ready in `wake`. The caller must check its
    /// condition again after parking.
    pub fn park(self: &Arc<Self>, wake: &Wake, slot: usize, events: Events) -> ParkGuard {
        ParkGuard::new(self.clone(), Waiter::Request(wake.clone()), slot, events)
    }

    /// Parks a queue. Each of `events` wakes one of its requests, and a role change wakes all of them.
    pub fn park_queue(self: &Arc<Self>, queue: &Arc<Self>, events: Events) -> ParkGuard {
        ParkGuard::new(self.clone(), Waiter::Queue(queue.clone()), 0, events)
    }

    /// Subscribes a fetch session. The first urgent event ends the subscription.
    pub fn subscribe(self: &Arc<Self>, ready: &ReadyQueue, slot: u32, interest: Interest) -> ParkGuard {
        let waiter = Waiter::Session(ready.clone(), interest.urgent);
        let events = Events(interest.urgent.0 | interest.deferred.0);
        ParkGuard::new(self.clone(), waiter, slot as usize, events)
    }

    /// Wakes the requests that wait for one of these events.
    pub fn wake(&self, events: impl Into<Events>) {
        let events = events.into();
        if events == Events::NONE || self.is_empty() {
            return;
        }
        let mut parked = self.parked.lock();
        let count = parked.entries.len();
        let entries = &mut parked.entries;
        entries.retain_mut(|entry| !entry.events.overlap(events) || entry.deliver(events));
        if entries.len() != count {
            self.count.store(entries.len(), Ordering::SeqCst);
        }
    }

    /// Wakes the request that has waited longest, unless it is already woken, because records may be available again.
    pub fn wake_first(&self) {
        if !self.is_empty() {
            self.parked.lock().wake_entry(0);
        }
    }

    /// Wakes the longest-waiting request that is not already woken, because more records are available.
    fn wake_another(&self) {
        if self.is_empty() {
            return;
        }
        let mut parked = self.parked.lock();
        if let Some(index) = parked.entries.iter().position(|entry| entry.state != WakeState::Woken) {
            parked.wake_entry(index);
        }
    }

    /// Returns whether no request is parked. This load pairs with the store in `insert`, so no wakeup is lost: a request
    /// that parked before the event is seen here, and a request that parks later checks the partition after the event.
    pub fn is_empty(&self) -> bool {
        self.count() == 0
    }

    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Adds the entry and returns its number.
    fn insert(&self, mut entry: Entry) -> u64 {
        let mut parked = self.parked.lock();
        parked.last_number += 1;
        entry.number = parked.last_number;
        parked.entries.push_back(entry);
        self.count.store(parked.entries.len(), Ordering::SeqCst);
        parked.last_number
    }

    fn remove_entry(&self, number: u64) {
        let mut parked = self.parked.lock();
        let Some(index) = parked.index_of(number) else {
            return;
        };
        let entry = parked.entries.remove(index);
        if entry.is_some_and(|entry| entry.state != WakeState::Idle) {
            parked.wake_entry(index);
        }
        self.count.store(parked.entries.len(), Ordering::SeqCst);
    }
}

impl LazyWaitQueue {
    pub(crate) fn get(&self) -> &Arc<WaitQueue> {
        self.0.get_or_init(Arc::default)
    }

    /// Wakes the waiting requests. A request creates the queue before it checks the partition under the state lock, so an
    /// event that finds no queue happened before that check.
    pub(crate) fn wake(&self, events: impl Into<Events>) {
        if let Some(queue) = self.0.get() {
            queue.wake(events);
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.0.get().map_or(0, |queue| queue.count())
    }
}

impl Entry {
    /// Notifies the waiter of those `events` that it waits for. Returns whether the waiter remains parked.
    fn deliver(&mut self, events: Events) -> bool {
        match &self.waiter {
            Waiter::Request(wake) => wake.wake_at(self.slot),
            Waiter::Queue(queue) if events.overlap(Event::Role.into()) => queue.wake(events),
            Waiter::Queue(queue) => queue.wake_another(),
            Waiter::Session(ready, urgent) if urgent.overlap(events) => {
                ready.push(self.slot);
                wake_session(ready);
                return false;
            }
            Waiter::Session(ready, urgent) => {
                ready.push(self.slot);
                self.events = *urgent;
            }
        }
        true
    }
}

impl Queue {
    fn index_of(&self, number: u64) -> Option<usize> {
        self.entries.binary_search_by_key(&number, |entry| entry.number).ok()
    }

    /// Wakes the request at `index`, if any. A request that is already woken will see the new records when it checks.
    fn wake_entry(&mut self, index: usize) {
        if let Some(entry) = self.entries.get_mut(index)
            && entry.state != WakeState::Woken
            && let Waiter::Request(wake) = &entry.waiter
        {
            entry.state = WakeState::Woken;
            wake.wake_at(entry.slot);
        }
    }
}

impl ParkGuard {
    fn new(on: Arc<WaitQueue>, waiter: Waiter, slot: usize, events: Events) -> Self {
        let number = on.insert(Entry {
            number: 0,
            waiter,
            slot: u32::try_from(slot).expect("a request must have fewer than 2^32 partitions"),
            events,
            state: WakeState::Idle,
        });
        Self { on, number }
    }

    /// Records that the request has started checking for records. If the request is dropped before it finishes, the next
    /// request in the queue is woken.
    pub fn start_check(&self) {
        let mut parked = self.on.parked.lock();
        if let Some(index) = parked.index_of(self.number) {
            parked.entries[index].state = WakeState::Checking;
        }
    }

    /// Marks the check as finished. If `leaves_records` is set, records remain available and the next request is woken.
    pub fn finish_check(&self, leaves_records: bool) {
        let mut parked = self.on.parked.lock();
        let Some(index) = parked.index_of(self.number) else {
            return;
        };
        let state = &mut parked.entries[index].state;
        // A request that was woken during its check must check again.
        if *state == WakeState::Checking {
            *state = WakeState::Idle;
        }
        if leaves_records {
            parked.wake_entry(index + 1);
        }
    }
}

impl Drop for ParkGuard {
    fn drop(&mut self) {
        self.on.remove_entry(self.number);
    }
}

const WORD_BITS: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_event_between_parking_and_sleeping_is_not_lost() {
        let partition = Arc::new(WaitQueue::default());
        let wake = Wake::new();
        let parked = partition.park(&wake, 0, Events::OF_COMMIT);
        partition.wake(Event::HighWatermark);
        wake.woken().await;
        drop(parked);
        assert_eq!(partition.count(), 0);
    }

    #[test]
    fn a_wake_records_which_partitions_had_a_matching_event() {
        let partitions: Vec<_> = (0..130).map(|_| Arc::new(WaitQueue::default())).collect();
        let wake = Wake::with_slots(partitions.len());
        let park = |(slot, partition): (usize, &Arc<WaitQueue>)| partition.park(&wake, slot, Events::OF_CONSUMER);
        let parked: Vec<_> = partitions.iter().enumerate().map(park).collect();
        for slot in [129, 64, 2, 64] {
            partitions[slot].wake(Event::HighWatermark);
        }
        partitions[3].wake(Event::End);
        assert_eq!(wake.take_ready()[..], [2, 64, 129]);
        assert_eq!(wake.take_ready()[..], [0; 0]);
        partitions[3].wake(Events::of(&[Event::End, Event::HighWatermark]));
        assert_eq!(wake.take_ready()[..], [3]);
        drop(parked);
        assert!(partitions.iter().all(|partition| partition.count() == 0));
    }

    #[test]
    fn a_subscription_reports_one_deferred_event_and_ends_with_an_urgent_one() {
        let partition = Arc::new(WaitQueue::default());
        let ready = ReadyQueue::default();
        let _subscription = partition.subscribe(&ready, 7, Interest::OF_FOLLOWER);
        for (event, slots, remaining) in [
            (Event::Flush, &[][..], 1),
            (Event::HighWatermark, &[7], 1),
            (Event::HighWatermark, &[], 1),
            (Event::End, &[7], 0),
            (Event::End, &[], 0),
        ] {
            partition.wake(event);
            assert_eq!((&ready.take()[..], partition.count()), (slots, remaining), "{event:?}");
        }
    }

    /// Creates a queue parked on a partition, with `N` waiting requests.
    fn queue_of<const N: usize>() -> (Arc<WaitQueue>, ParkGuard, [(Wake, ParkGuard); N]) {
        let partition = Arc::new(WaitQueue::default());
        let queue = Arc::new(WaitQueue::default());
        let queue_guard = partition.park_queue(&queue, Events::OF_CONSUMER);
        let requests = std::array::from_fn(|_| {
            let wake = Wake::with_slots(1);
            let parked = queue.park(&wake, 0, Events::OF_CONSUMER);
            (wake, parked)
        });
        (partition, queue_guard, requests)
    }

    /// Returns the indexes of the requests woken since the last call.
    fn woken(requests: &[(Wake, ParkGuard)]) -> Vec<usize> {
        let is_woken =
            |(number, (wake, _)): (usize, &(Wake, ParkGuard))| (!wake.take_ready().is_empty()).then_some(number);
        requests.iter().enumerate().filter_map(is_woken).collect()
    }

    #[test]
    fn an_event_wakes_one_request_of_a_queue() {
        let (partition, _queue_guard, requests) = queue_of::<4>();
        let start_check = |number: usize, leaves_records| {
            requests[number].1.start_check();
            requests[number].1.finish_check(leaves_records);
        };
        partition.wake(Event::HighWatermark);
        assert_eq!(woken(&requests), [0]);
        // Another record wakes another request while the first has not checked yet.
        partition.wake(Event::HighWatermark);
        assert_eq!(woken(&requests), [1]);
        start_check(0, false);
        start_check(1, true);
        assert_eq!(woken(&requests), [2]);
        start_check(2, false);
        partition.wake(Event::HighWatermark);
        assert_eq!(woken(&requests), [0]);
        partition.wake(Event::End);
        assert_eq!(woken(&requests), [0; 0]);
        // A role change wakes all requests.
        partition.wake(Event::Role);
        assert_eq!(woken(&requests), [0, 1, 2, 3]);
    }

    #[test]
    fn a_dropped_request_passes_its_wakeup_on() {
        let (partition, _queue_guard, requests) = queue_of::<4>();
        let [first, second, third, fourth] = requests;
        partition.wake(Event::HighWatermark);
        drop(first);
        assert_eq!(second.0.take_ready()[..], [0]);
        // The request is dropped during its check.
        second.1.start_check();
        drop(second);
        assert_eq!(third.0.take_ready()[..], [0]);
        // An event during a check causes another check.
        third.1.start_check();
        partition.wake(Event::HighWatermark);
        third.1.finish_check(false);
        assert_eq!(third.0.take_ready()[..], [0]);
        drop(third);
        assert_eq!(fourth.0.take_ready()[..], [0]);
        fourth.1.start_check();
        fourth.1.finish_check(true);
        drop(fourth);
        assert_eq!(partition.count(), 1);
    }
}
