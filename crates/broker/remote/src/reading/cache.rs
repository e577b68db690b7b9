//! A cache of downloads with a size limit, in which concurrent readers of the same key share one download.
//!
//! A download reserves its size before it starts. An entry that a consumer waits for or has not finished is pinned for a while,
//! because evicting it could make readers evict each other's entries forever. Reading the entry does not extend that time,
//! so slow consumers cannot keep the others waiting. Once an entry was served, it stays pinned only while its consumer
//! keeps fetching, because many consumers seek, read one batch and leave.
//!
//! A lookup locks only its entry. A change of the cache's size locks the map first.

use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_io::sharding::ShardedMap;
use parking_lot::Mutex;

use crate::error::TieringError;

#[derive(Debug)]
pub(super) struct Cache<K, V> {
    entries: ShardedMap<K, Arc<Mutex<Entry<V>>>>,
    capacity_bytes: usize,
    used_bytes: AtomicUsize,
}

#[derive(Debug)]
struct Entry<V> {
    state: EntryState<V>,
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
enum EntryState<V> {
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

impl<K: Ord + Copy + Hash, V: Clone> Cache<K, V> {
    pub(super) fn new(capacity_bytes: usize) -> Self {
        Self {
            entries: ShardedMap::default(),
            capacity_bytes,
            used_bytes: AtomicUsize::new(0),
        }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn get(&self, key: K, demand: Demand, now: Monotonic) -> Lookup<V> {
        let Some(entry) = self.entries.get(&key) else {
            return Lookup::Absent;
        };
        let mut entry = entry.lock();
        entry.used_at = now;
        if demand > entry.demand {
            (entry.demand, entry.pinned_at, entry.is_served) = (demand, now, false);
        }
        match &entry.state {
            EntryState::Ready(value) => Lookup::Ready(value.clone()),
            EntryState::Failed(_, retry_at) if now >= *retry_at => Lookup::Absent,
            EntryState::Failed(error, _) if error.is_permanent() => Lookup::Failed(error.clone()),
            EntryState::Loading | EntryState::Failed(..) => Lookup::Pending,
        }
    }

    /// Reserves space for a download, evicting other entries if necessary. Returns `false` if there is not enough space,
    /// or if another thread has started the download.
    ///
    /// Read-ahead leaves half of the cache to the entries that consumers wait for. One such entry may exceed the capacity.
    pub(super) fn reserve(&self, key: K, bytes: usize, demand: Demand, now: Monotonic) -> bool {
        let is_pinned = |entry: &Entry<V>| {
            // Read-ahead never evicts an entry that is in use.
            let since = if demand == Demand::Current {
                entry.pinned_at
            } else {
                entry.used_at
            };
            let is_idle = demand == Demand::Current && entry.is_served && now.since(entry.used_at) >= SERVED_PIN_TIME;
            let is_recent = now.since(since) < PIN_TIME && !is_idle;
            matches!(entry.state, EntryState::Loading) || (is_recent && entry.demand >= demand && entry.bytes > 0)
        };
        let mut entries = self.entries.lock();
        let is_retry_due = |entry: &Entry<V>| matches!(entry.state, EntryState::Failed(_, retry_at) if now >= retry_at);
        if entries.get(&key).is_some_and(|entry| !is_retry_due(&entry.lock())) {
            return false;
        }
        // Classify each entry once, so that the capacity holds even if a lookup pins an entry concurrently. That lookup has its
        // result already.
        let mut pinned_count = 0_usize;
        let mut pinned_bytes = 0_usize;
        let mut evictable = Vec::new();
        for (other, entry) in entries.iter() {
            let entry = entry.lock();
            if is_pinned(&entry) {
                pinned_count += 1;
                pinned_bytes += entry.bytes;
            } else {
                evictable.push((now.since(entry.used_at) < PIN_TIME, entry.demand, entry.used_at, *other));
            }
        }
        let fits = match demand {
            Demand::Current => pinned_count == 0 || pinned_bytes + bytes <= self.capacity_bytes,
            Demand::Ahead | Demand::Finished => pinned_bytes + bytes <= self.capacity_bytes / 2,
        };
        if !fits || pinned_count >= ENTRIES_MAX {
            return false;
        }
        // A failed download occupies no bytes.
        let failures = entries.remove(&key).map_or(0, |entry| entry.lock().failures);
        evictable.sort_unstable();
        for (.., victim) in evictable {
            if self.used_bytes() + bytes <= self.capacity_bytes && entries.len() < ENTRIES_MAX {
                break;
            }
            if let Some(entry) = entries.remove(&victim) {
                self.resize(&mut entry.lock(), 0);
            }
        }
        self.used_bytes.fetch_add(bytes, Ordering::Relaxed);
        let entry = Entry {
            state: EntryState::Loading,
            bytes,
            demand,
            used_at: now,
            pinned_at: now,
            is_served: false,
            failures,
        };
        entries.insert(key, Arc::new(Mutex::new(entry)));
        true
    }

    /// Stores a downloaded value with its actual size.
    pub(super) fn fill(&self, key: K, value: V, bytes: usize, now: Monotonic) {
        let entries = self.entries.lock();
        if let Some(entry) = entries.get(&key) {
            let mut entry = entry.lock();
            self.resize(&mut entry, bytes);
            (entry.state, entry.used_at, entry.failures) = (EntryState::Ready(value), now, 0);
            entry.pinned_at = now;
        }
    }

    /// Records a failed download. `retry_at` returns the time of the next attempt for the number of earlier failures.
    pub(super) fn fail(&self, key: K, error: TieringError, retry_at: impl FnOnce(u32) -> Monotonic) {
        let entries = self.entries.lock();
        if let Some(entry) = entries.get(&key) {
            let mut entry = entry.lock();
            self.resize(&mut entry, 0);
            entry.state = EntryState::Failed(error, retry_at(entry.failures));
            entry.failures = entry.failures.saturating_add(1);
        }
    }

    /// Makes an entry the first to be evicted.
    pub(super) fn mark_finished(&self, key: K) {
        if let Some(entry) = self.entries.get(&key) {
            entry.lock().demand = Demand::Finished;
        }
    }

    /// Shortens the pin of an entry that has served the consumer for which it was downloaded.
    pub(super) fn mark_served(&self, key: K) {
        if let Some(entry) = self.entries.get(&key) {
            entry.lock().is_served = true;
        }
    }

    pub(super) fn discard(&self, key: K) {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.remove(&key) {
            self.resize(&mut entry.lock(), 0);
        }
    }

    /// Frees the memory of the entries that were not used for `lifetime`.
    pub(super) fn expire(&self, lifetime: Duration, now: Monotonic) {
        self.entries.lock().retain(|entry| {
            let mut entry = entry.lock();
            let is_expired = !matches!(entry.state, EntryState::Loading) && now.since(entry.used_at) >= lifetime;
            if is_expired {
                self.resize(&mut entry, 0);
            }
            !is_expired
        });
    }

    /// Changes the size of an entry. The caller must hold the lock of the map.
    fn resize(&self, entry: &mut Entry<V>, bytes: usize) {
        let total = self.used_bytes() - std::mem::replace(&mut entry.bytes, bytes) + bytes;
        self.used_bytes.store(total, Ordering::Relaxed);
    }
}

/// How long an entry waits for its consumer's next fetch.
const PIN_TIME: Duration = Duration::from_secs(10);
/// How long an entry that was served waits for another fetch.
pub(super) const SERVED_PIN_TIME: Duration = Duration::from_millis(200);
const _: () = assert!(SERVED_PIN_TIME.as_millis() < PIN_TIME.as_millis());
/// The limit on the number of entries, which keeps the scans for an eviction short.
const ENTRIES_MAX: usize = 2048;

#[cfg(test)]
mod tests {
    use super::Demand::{Ahead, Current};
    use super::*;

    const START: Monotonic = Monotonic(0);

    fn load(cache: &Cache<u8, ()>, key: u8, bytes: usize, demand: Demand, now: Monotonic) -> bool {
        let is_reserved = cache.reserve(key, bytes, demand, now);
        cache.fill(key, (), bytes, now);
        is_reserved
    }

    fn keys(cache: &Cache<u8, ()>) -> Vec<u8> {
        cache.entries.lock().keys().copied().collect()
    }

    #[test]
    fn an_entry_is_not_evicted_before_its_consumer_has_read_it() {
        let cache = &Cache::new(100);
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
        let cache = &Cache::new(100);
        let later = START.plus(PIN_TIME);
        assert!(load(cache, 1, 100, Current, START));
        assert!(matches!(cache.get(1, Current, later), Lookup::Ready(())));
        assert!(!load(cache, 2, 10, Ahead, later) && load(cache, 3, 10, Current, later));
        assert_eq!(keys(cache), [3]);
    }

    #[test]
    fn a_served_entry_is_pinned_only_while_its_consumer_keeps_fetching() {
        let cache = &Cache::new(100);
        let later = START.plus(SERVED_PIN_TIME);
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
        let cache = &Cache::new(100);
        assert!(load(cache, 1, 40, Ahead, START) && !load(cache, 2, 40, Ahead, START));
        assert!(load(cache, 3, 80, Current, START));
        assert_eq!(keys(cache), [3]);
    }

    #[test]
    fn a_failed_download_frees_its_space_and_is_repeated_after_a_backoff() {
        let cache = &Cache::<u8, ()>::new(100);
        let later = Monotonic(5);
        assert!(cache.reserve(1, 100, Current, START));
        assert!(matches!(cache.get(1, Current, START), Lookup::Pending));
        cache.fail(1, TieringError::corrupt("key", "reason"), |_| later);
        assert_eq!(cache.used_bytes(), 0);
        assert!(matches!(cache.get(1, Current, START), Lookup::Failed(_)));
        assert!(matches!(cache.get(1, Current, later), Lookup::Absent));
    }

    #[test]
    fn concurrent_readers_share_downloads_within_the_capacity() {
        let cache = Cache::<u8, u8>::new(100);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for key in (0..20_u8).cycle().take(2000) {
                        if cache.reserve(key, 10, Current, START) {
                            assert!(!cache.reserve(key, 10, Current, START));
                            assert!(matches!(cache.get(key, Current, START), Lookup::Pending));
                            cache.fill(key, key, 10, START);
                        }
                        if let Lookup::Ready(value) = cache.get(key, Current, START) {
                            assert_eq!(value, key);
                        }
                        cache.mark_finished(key);
                        assert!(cache.used_bytes() <= 100);
                    }
                });
            }
        });
        assert_eq!(cache.used_bytes(), 100);
        cache.expire(Duration::ZERO, START);
        assert_eq!(cache.used_bytes(), 0);
    }
}
