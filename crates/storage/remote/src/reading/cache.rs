//! A cache of downloads with a size limit, in which concurrent readers of the same key share one download.
//!
//! A download reserves its size before it starts. An entry that a consumer waits for or has not finished is pinned for a while,
//! because evicting it could make readers evict each other's entries forever. Reading the entry does not extend that time,
//! so slow consumers cannot keep the others waiting. Once an entry was served, it stays pinned only while its consumer
//! keeps fetching, because many consumers seek, read one batch and leave.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_io::Monotonic;

use crate::error::TieringError;

#[derive(Debug)]
pub(super) struct Cache<K, V> {
    entries: BTreeMap<K, Entry<V>>,
    capacity_bytes: usize,
    used_bytes: usize,
}

#[derive(Debug)]
struct Entry<V> {
    state: State<V>,
    bytes: usize,
    demand: Demand,
    used_at: Monotonic,
    /// When the entry was downloaded or its demand last rose.
    pinned_at: Monotonic,
    /// Whether a consumer has received data from the entry since `pinned_at`.
    is_served: bool,
    /// The number of consecutive failed downloads.
    failures: u32,
}

#[derive(Debug)]
enum State<V> {
    Loading,
    Ready(V),
    /// The download is not repeated before the given time.
    Failed(TieringError, Monotonic),
}

/// How much an entry is needed. Entries are evicted in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Demand {
    /// A consumer has read the entry to its end.
    Finished,
    /// A consumer will probably reach the entry.
    Ahead,
    Current,
}

#[derive(Debug)]
pub(super) enum Lookup<V> {
    Ready(V),
    /// The entry is being downloaded, or a download failed temporarily.
    Pending,
    Failed(TieringError),
    /// The caller may start a download with [`Cache::reserve`].
    Absent,
}

impl<K: Ord + Copy, V: Clone> Cache<K, V> {
    pub(super) fn new(capacity_bytes: usize) -> Self {
        Self {
            entries: BTreeMap::new(),
            capacity_bytes,
            used_bytes: 0,
        }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes
    }

    pub(super) fn get(&mut self, key: K, demand: Demand, now: Monotonic) -> Lookup<V> {
        let Some(entry) = self.entries.get_mut(&key) else {
            return Lookup::Absent;
        };
        entry.used_at = now;
        if demand > entry.demand {
            (entry.demand, entry.pinned_at, entry.is_served) = (demand, now, false);
        }
        match &entry.state {
            State::Ready(value) => Lookup::Ready(value.clone()),
            State::Failed(_, retry_at) if now >= *retry_at => Lookup::Absent,
            State::Failed(error, _) if error.is_permanent() => Lookup::Failed(error.clone()),
            State::Loading | State::Failed(..) => Lookup::Pending,
        }
    }

    /// Reserves space for a download, evicting other entries if necessary. Returns `false` if there is not enough space.
    ///
    /// Read-ahead leaves half of the cache to the entries that consumers wait for. One such entry may exceed the capacity.
    pub(super) fn reserve(&mut self, key: K, bytes: usize, demand: Demand, now: Monotonic) -> bool {
        let is_pinned = |entry: &Entry<V>| {
            // Read-ahead never evicts an entry that is in use.
            let since = if demand == Demand::Current {
                entry.pinned_at
            } else {
                entry.used_at
            };
            let is_idle = demand == Demand::Current && entry.is_served && now.since(entry.used_at) >= SERVED_PIN_TIME;
            let is_recent = now.since(since) < PIN_TIME && !is_idle;
            matches!(entry.state, State::Loading) || (is_recent && entry.demand >= demand && entry.bytes > 0)
        };
        let pinned = self.entries.values().filter(|entry| is_pinned(entry));
        let (pinned_count, pinned_bytes) =
            pinned.fold((0, 0), |(count, bytes), entry| (count + 1, bytes + entry.bytes));
        let fits = match demand {
            Demand::Current => pinned_count == 0 || pinned_bytes + bytes <= self.capacity_bytes,
            Demand::Ahead | Demand::Finished => pinned_bytes + bytes <= self.capacity_bytes / 2,
        };
        if !fits || pinned_count >= ENTRIES_MAX {
            return false;
        }
        let failures = self.remove(key).map_or(0, |entry| entry.failures);
        while self.used_bytes + bytes > self.capacity_bytes || self.entries.len() >= ENTRIES_MAX {
            let evictable = self.entries.iter().filter(|(_, entry)| !is_pinned(entry));
            let rank = |entry: &Entry<V>| (now.since(entry.used_at) < PIN_TIME, entry.demand, entry.used_at);
            let Some((&victim, _)) = evictable.min_by_key(|(_, entry)| rank(entry)) else {
                break;
            };
            self.remove(victim);
        }
        self.used_bytes += bytes;
        let entry = Entry {
            state: State::Loading,
            bytes,
            demand,
            used_at: now,
            pinned_at: now,
            is_served: false,
            failures,
        };
        self.entries.insert(key, entry);
        true
    }

    /// Stores a downloaded value with its actual size.
    pub(super) fn fill(&mut self, key: K, value: V, bytes: usize, now: Monotonic) {
        if let Some(entry) = self.entries.get_mut(&key) {
            self.used_bytes = self.used_bytes - entry.bytes + bytes;
            (entry.state, entry.bytes, entry.used_at, entry.failures) = (State::Ready(value), bytes, now, 0);
            entry.pinned_at = now;
        }
    }

    /// Records a failed download. `retry_at` returns the time of the next attempt for the number of earlier failures.
    pub(super) fn fail(&mut self, key: K, error: TieringError, retry_at: impl FnOnce(u32) -> Monotonic) {
        if let Some(entry) = self.entries.get_mut(&key) {
            self.used_bytes -= std::mem::take(&mut entry.bytes);
            entry.state = State::Failed(error, retry_at(entry.failures));
            entry.failures = entry.failures.saturating_add(1);
        }
    }

    /// Makes an entry the first to be evicted.
    pub(super) fn mark_finished(&mut self, key: K) {
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.demand = Demand::Finished;
        }
    }

    /// Shortens the pin of an entry that has served the consumer for which it was downloaded.
    pub(super) fn mark_served(&mut self, key: K) {
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.is_served = true;
        }
    }

    pub(super) fn discard(&mut self, key: K) {
        self.remove(key);
    }

    /// Frees the memory of the entries that were not used for `lifetime`.
    pub(super) fn expire(&mut self, lifetime: Duration, now: Monotonic) {
        let is_expired =
            |entry: &Entry<V>| !matches!(entry.state, State::Loading) && now.since(entry.used_at) >= lifetime;
        let expired = self.entries.extract_if(.., |_, entry| is_expired(entry));
        self.used_bytes -= expired.map(|(_, entry)| entry.bytes).sum::<usize>();
    }

    fn remove(&mut self, key: K) -> Option<Entry<V>> {
        self.entries
            .remove(&key)
            .inspect(|entry| self.used_bytes -= entry.bytes)
    }
}

/// How long an entry waits for its consumer's next fetch.
const PIN_TIME: Duration = Duration::from_secs(10);
/// How long an entry that was served waits for another fetch.
pub(super) const SERVED_PIN_TIME: Duration = Duration::from_millis(200);
/// The limit on the number of entries, which keeps the scans for an eviction short.
const ENTRIES_MAX: usize = 2048;

#[cfg(test)]
mod tests {
    use super::Demand::{Ahead, Current};
    use super::*;

    const START: Monotonic = Monotonic(0);

    fn load(cache: &mut Cache<u8, ()>, key: u8, bytes: usize, demand: Demand, now: Monotonic) -> bool {
        let is_reserved = cache.reserve(key, bytes, demand, now);
        cache.fill(key, (), bytes, now);
        is_reserved
    }

    fn keys(cache: &Cache<u8, ()>) -> Vec<u8> {
        cache.entries.keys().copied().collect()
    }

    #[test]
    fn an_entry_is_not_evicted_before_its_consumer_has_read_it() {
        let cache = &mut Cache::new(100);
        assert!(load(cache, 1, 50, Current, START) && load(cache, 2, 50, Current, START));
        assert!(!load(cache, 3, 50, Current, START));
        cache.mark_finished(2);
        assert!(load(cache, 3, 50, Current, START));
        assert_eq!((keys(cache), cache.used_bytes()), (vec![1, 3], 100));
        // A consumer that has disappeared does not block the others.
        assert!(load(cache, 4, 500, Current, START.plus(PIN_TIME)));
        assert_eq!(keys(cache), [4]);
    }

    #[test]
    fn a_slow_consumer_does_not_keep_others_waiting() {
        let (cache, later) = (&mut Cache::new(100), START.plus(PIN_TIME));
        assert!(load(cache, 1, 100, Current, START));
        assert!(matches!(cache.get(1, Current, later), Lookup::Ready(())));
        assert!(!load(cache, 2, 10, Ahead, later) && load(cache, 3, 10, Current, later));
        assert_eq!(keys(cache), [3]);
    }

    #[test]
    fn a_served_entry_is_pinned_only_while_its_consumer_keeps_fetching() {
        let (cache, later) = (&mut Cache::new(100), START.plus(SERVED_PIN_TIME));
        for key in [1, 2] {
            assert!(load(cache, key, 50, Current, START));
            cache.mark_served(key);
        }
        assert!(matches!(cache.get(1, Current, later), Lookup::Ready(())));
        assert!(load(cache, 3, 50, Current, later) && !load(cache, 4, 50, Current, later));
        assert_eq!(keys(cache), [1, 3]);
    }

    #[test]
    fn read_ahead_yields_to_waiting_consumers() {
        let cache = &mut Cache::new(100);
        assert!(load(cache, 1, 40, Ahead, START) && !load(cache, 2, 40, Ahead, START));
        assert!(load(cache, 3, 80, Current, START));
        assert_eq!(keys(cache), [3]);
    }

    #[test]
    fn a_failed_download_frees_its_space_and_is_repeated_after_a_backoff() {
        let (cache, later) = (&mut Cache::<u8, ()>::new(100), Monotonic(5));
        assert!(cache.reserve(1, 100, Current, START));
        assert!(matches!(cache.get(1, Current, START), Lookup::Pending));
        cache.fail(1, TieringError::corrupt("key", "reason"), |_| later);
        assert_eq!(cache.used_bytes(), 0);
        assert!(matches!(cache.get(1, Current, START), Lookup::Failed(_)));
        assert!(matches!(cache.get(1, Current, later), Lookup::Absent));
    }
}
