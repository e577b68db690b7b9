//! Splits state that all request threads use, so that they do not contend for one lock or cache line.
//!
//! [`Striped`] splits by thread and [`ShardedMap`] by key. The number of parts follows the host's cores. No result may
//! depend on that number or on the stripe of a thread, because a simulation must repeat on any host.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, OnceLock};

use parking_lot::{Mutex, MutexGuard};

/// Several instances of `T`. Each thread uses one of them, and a reader combines them all. An instance is allocated when
/// it is first used.
#[derive(Debug)]
pub struct Striped<T>(OnceLock<Box<[Stripe<T>]>>);

type Stripe<T> = OnceLock<Box<CachePadded<T>>>;

/// An ordered map for entries that are looked up far more often than they are inserted or removed.
///
/// A lookup locks only the shard of its key. Changes are serialized and see the whole map, so that limits and eviction
/// rules apply to all entries instead of to each shard. Keys and values are stored twice, so they are usually `Arc`s.
#[derive(Debug)]
pub struct ShardedMap<K, V> {
    all: Mutex<BTreeMap<K, V>>,
    shards: Box<[Shard<K, V>]>,
}

type Shard<K, V> = CachePadded<Mutex<BTreeMap<K, V>>>;

/// The exclusive right to change a [`ShardedMap`]. Lookups continue while it is held.
pub struct ShardedMapGuard<'a, K, V> {
    map: &'a ShardedMap<K, V>,
    all: MutexGuard<'a, BTreeMap<K, V>>,
}

/// A value that occupies its own cache lines. CPUs prefetch lines of 64 bytes in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct CachePadded<T>(pub T);

impl<T> Striped<T> {
    /// Returns the instance of the calling thread, which other threads may also use.
    pub fn local(&self) -> &T
    where
        T: Default,
    {
        self.local_or_init(T::default)
    }

    /// Like [`Self::local`], but calls `init` to create the instance.
    pub fn local_or_init(&self, init: impl FnOnce() -> T) -> &T {
        let stripes = self
            .0
            .get_or_init(|| (0..stripe_count()).map(|_| OnceLock::new()).collect());
        let stripe = &stripes[STRIPE.with(|stripe| *stripe)];
        &stripe.get_or_init(|| Box::new(CachePadded(init()))).0
    }

    /// Iterates over the instances that have been used.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        let stripes = self.0.get().into_iter().flatten();
        stripes.filter_map(|stripe| stripe.get().map(|padded| &padded.0))
    }
}

impl<T> Default for Striped<T> {
    fn default() -> Self {
        Self(OnceLock::new())
    }
}

impl<K: Clone + Hash + Ord, V: Clone> ShardedMap<K, V> {
    /// Returns a clone of the value. Another thread may remove the entry while the caller uses the clone.
    pub fn get<Q: Hash + Ord>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.lock_shard(key).get(key).cloned()
    }

    pub fn lock(&self) -> ShardedMapGuard<'_, K, V> {
        ShardedMapGuard {
            map: self,
            all: self.all.lock(),
        }
    }

    fn lock_shard(&self, key: &impl Hash) -> MutexGuard<'_, BTreeMap<K, V>> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        self.shards[hash as usize % self.shards.len()].0.lock()
    }
}

impl<K, V> Default for ShardedMap<K, V> {
    fn default() -> Self {
        let shards = (0..stripe_count() * SHARDS_PER_STRIPE).map(|_| CachePadded::default());
        Self {
            all: Mutex::default(),
            shards: shards.collect(),
        }
    }
}

impl<K: Clone + Hash + Ord, V: Clone> ShardedMapGuard<'_, K, V> {
    pub fn insert(&mut self, key: K, value: V) {
        self.map.lock_shard(&key).insert(key.clone(), value.clone());
        self.all.insert(key, value);
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.map.lock_shard(key).remove(key);
        self.all.remove(key)
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&V) -> bool) {
        for (key, _value) in self.all.extract_if(.., |_, value| !keep(value)) {
            self.map.lock_shard(&key).remove(&key);
        }
    }
}

impl<K, V> Deref for ShardedMapGuard<'_, K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

/// Returns the maximum number of instances in a [`Striped`].
pub fn stripe_count() -> usize {
    static COUNT: LazyLock<usize> = LazyLock::new(|| {
        let cores = crate::real::cpu_count::available_cores();
        (cores * STRIPES_PER_CORE).min(STRIPES_MAX)
    });
    *COUNT
}

thread_local! {
    static STRIPE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % stripe_count();
}

/// The number of threads that have chosen a stripe.
static THREADS: AtomicUsize = AtomicUsize::new(0);
/// A node has several thread pools, and the threads of each take stripes.
const STRIPES_PER_CORE: usize = 4;
pub const STRIPES_MAX: usize = 256;
const SHARDS_PER_STRIPE: usize = 2;

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn no_update_is_lost_when_threads_outnumber_stripes() {
        let counts = Striped::<Mutex<usize>>::default();
        assert_eq!(counts.iter().count(), 0);
        let threads = stripe_count() + 2;
        thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| (0..1000).for_each(|_| *counts.local().lock() += 1));
            }
        });
        assert_eq!(counts.iter().map(|count| *count.lock()).sum::<usize>(), threads * 1000);
    }

    #[test]
    fn lookups_agree_with_the_whole_map_under_concurrent_changes() {
        let map = &ShardedMap::<u32, u32>::default();
        thread::scope(|scope| {
            for first in 0..4_u32 {
                scope.spawn(move || {
                    for key in (first..2000).step_by(4) {
                        map.lock().insert(key, 0);
                        assert_eq!(map.get(&key), Some(0));
                        assert_eq!(map.lock().remove(&key), Some(0));
                        assert_eq!(map.get(&key), None);
                        map.lock().insert(key, key);
                    }
                });
            }
        });
        let mut all = map.lock();
        all.retain(|value| *value < 1000);
        assert!(all.keys().copied().eq(0..1000));
        for key in 0..2000_u32 {
            assert_eq!(map.get(&key), (key < 1000).then_some(key));
        }
    }
}
