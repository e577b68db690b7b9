//! Tracks whether the fetch requests of each Klamm follower arrive on time, without visiting any partition.
//!
//! Recording a fetch takes no lock, and under load it rarely writes to shared memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use klamm_healing::FetchTiming;
use klamm_io::Monotonic;
use klamm_types::{BrokerEpoch, NodeId};

use crate::partition::ActiveBrokers;
use crate::partition::round_trips::ROUND_TRIP_MAX;

#[derive(Debug, Default)]
pub(crate) struct FollowerContacts {
    /// Replaced only at the first fetch of a broker incarnation.
    followers: ArcSwap<BTreeMap<NodeId, Arc<Contact>>>,
}

/// The fetch times of one broker incarnation, on their own cache lines.
#[derive(Debug)]
#[repr(align(128))]
struct Contact {
    epoch: BrokerEpoch,
    /// The time at which the maximum wait of the last fetch expires, so that the next fetch is due.
    due_at: AtomicU64,
    /// The time until which the last late fetch counts as recent.
    late_until: AtomicU64,
    /// Starts at the maximum, because a distant follower's first responses can be too large for a measurement.
    round_trip_ns: AtomicU64,
}

impl FollowerContacts {
    pub(crate) fn is_empty(&self) -> bool {
        self.followers.load().is_empty()
    }

    pub(crate) fn record_fetch(&self, replica: NodeId, epoch: BrokerEpoch, max_wait: Duration, now: Monotonic) {
        let due_at = Monotonic(
            now.plus(max_wait)
                .0
                .div_ceil(RESOLUTION_NS)
                .saturating_mul(RESOLUTION_NS),
        );
        let followers = self.followers.load();
        match followers.get(&replica).filter(|known| known.epoch == epoch) {
            Some(known) => known.record_fetch(due_at, now),
            None => self.insert(replica, epoch, due_at),
        }
    }

    pub(crate) fn set_round_trip(&self, replica: NodeId, round_trip: Duration) {
        let round_trip_ns = round_trip.as_nanos() as u64 / RESOLUTION_NS * RESOLUTION_NS;
        if let Some(contact) = self.followers.load().get(&replica)
            && contact.round_trip_ns.load(Ordering::Relaxed) != round_trip_ns
        {
            contact.round_trip_ns.store(round_trip_ns, Ordering::Relaxed);
        }
    }

    /// Adds an incarnation. If two first fetches race, the due time of either one applies until the next fetch.
    fn insert(&self, replica: NodeId, epoch: BrokerEpoch, due_at: Monotonic) {
        let contact = Arc::new(Contact {
            epoch,
            due_at: AtomicU64::new(due_at.0),
            late_until: AtomicU64::new(0),
            round_trip_ns: AtomicU64::new(ROUND_TRIP_MAX.as_nanos() as u64),
        });
        self.followers.rcu(|current| {
            let mut followers = BTreeMap::clone(current);
            followers.insert(replica, contact.clone());
            followers
        });
    }

    pub(crate) fn timings(&self, now: Monotonic, active: &ActiveBrokers) -> BTreeMap<NodeId, FetchTiming> {
        let mut timings = BTreeMap::new();
        for (id, contact) in self.followers.load().iter() {
            let timing = FetchTiming {
                epoch: contact.epoch,
                is_active: active.get(id) == Some(&contact.epoch),
                overdue: contact.overdue(now),
                was_late: contact.was_recently_late(now),
                round_trip: contact.round_trip(),
            };
            timings.insert(*id, timing);
        }
        timings
    }
}

impl Contact {
    fn record_fetch(&self, due_at: Monotonic, now: Monotonic) {
        if self.is_late(now) {
            self.late_until
                .fetch_max(now.plus(LATENESS_MEMORY).0, Ordering::Relaxed);
        }
        // Load first, because a store on every fetch would move the cache line between the request threads.
        if due_at > self.due_at() {
            self.due_at.fetch_max(due_at.0, Ordering::Relaxed);
        }
    }

    fn due_at(&self) -> Monotonic {
        Monotonic(self.due_at.load(Ordering::Relaxed))
    }

    fn round_trip(&self) -> Duration {
        Duration::from_nanos(self.round_trip_ns.load(Ordering::Relaxed))
    }

    fn overdue(&self, now: Monotonic) -> Duration {
        now.since(self.due_at().plus(self.round_trip()))
    }

    /// Returns whether the next fetch is late. After a long gap, the broker has probably stopped following this one.
    fn is_late(&self, now: Monotonic) -> bool {
        (LATENESS_MIN..LATENESS_MEMORY).contains(&self.overdue(now))
    }

    fn was_recently_late(&self, now: Monotonic) -> bool {
        self.is_late(now) || now.0 < self.late_until.load(Ordering::Relaxed)
    }
}

/// Due times are rounded up to 10 ms, so that they change at most that often.
const RESOLUTION_NS: u64 = 10_000_000;
/// Slightly less than Linux's minimum TCP retransmission timeout.
const LATENESS_MIN: Duration = Duration::from_millis(150);
const LATENESS_MEMORY: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Monotonic {
        Monotonic::default().plus(Duration::from_secs(seconds))
    }

    fn fetch(contacts: &FollowerContacts, replica: i32, seconds: u64) {
        contacts.record_fetch(NodeId(replica), BrokerEpoch(1), Duration::from_secs(2), at(seconds));
        contacts.set_round_trip(NodeId(replica), Duration::ZERO);
    }

    #[test]
    fn a_late_fetch_is_remembered_for_a_limited_time() {
        let contacts = FollowerContacts::default();
        for (replica, second) in [(2, 0), (3, 0), (3, 2), (2, 3)] {
            fetch(&contacts, replica, second);
        }
        for (second, expected) in [(4, [true, false]), (20, [false, false])] {
            let timings = contacts.timings(at(second), &ActiveBrokers::new());
            assert_eq!([2, 3].map(|id| timings[&NodeId(id)].was_late), expected);
        }
    }

    #[test]
    fn concurrent_fetches_keep_the_latest_due_time() {
        let contacts = &FollowerContacts::default();
        fetch(contacts, 0, 0);
        std::thread::scope(|scope| {
            for thread in 0..4_i32 {
                scope.spawn(move || {
                    for step in 1..=50_i32 {
                        let number = 4 * step - thread;
                        fetch(contacts, number, 200);
                        fetch(contacts, 0, u64::from(number.unsigned_abs()));
                    }
                });
            }
        });
        let expected: BTreeMap<_, _> = (0..=200)
            .map(|id| (NodeId(id), (BrokerEpoch(1), Duration::from_secs(1))))
            .collect();
        let timings = contacts.timings(at(203), &ActiveBrokers::new()).into_iter();
        let overdue: BTreeMap<_, _> = timings
            .map(|(id, timing)| (id, (timing.epoch, timing.overdue)))
            .collect();
        assert_eq!(overdue, expected);
    }
}
