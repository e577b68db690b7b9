//! A broker's bounded fetch session cache, with Kafka's eviction rules.
//!
//! A fetch takes the lock of the whole cache only to open, resize or close a session. It may hold its session's lock at that
//! time, so the holder of the cache's lock must not lock a session.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};

use arc_swap::ArcSwapOption;
use klamm_config::{NodeConfig, keys};
use klamm_io::Random;
use klamm_io::sharding::{ShardedMap, ShardedMapGuard};
use klamm_types::{ErrorCode, PartitionId, Timestamp};
use parking_lot::Mutex;

use super::session::{FetchContext, FetchSession, PartitionRequest, ReportedState, SharedSession, TopicRef};

/// The ID of a fetch session. The ID is never 0, because 0 means that there is no session.
type Key = i32;
type LockedSessions<'a> = ShardedMapGuard<'a, Key, Arc<Entry>>;
/// Whether a session is a follower's, and its number of partitions. The session with the lowest priority is evicted first.
type Priority = (bool, usize);

#[derive(Debug)]
pub(crate) struct FetchSessionCache {
    slots_max: usize,
    size_limits: SessionSizeLimits,
    /// The number of fetches that exceeded `size_limits`.
    oversized: AtomicU64,
    /// The number of replicas on this broker, which raises the partition limit.
    replicas_count: AtomicUsize,
    eviction_ms: i64,
    /// The cached sessions. The following fields change only under the lock of this map.
    sessions: ShardedMap<Key, Arc<Entry>>,
    partitions: AtomicUsize,
    evictions: AtomicU64,
    rejection: ArcSwapOption<Rejection>,
}

/// The maximum number of partitions in one session.
#[derive(Clone, Copy, Debug)]
struct SessionSizeLimits {
    consumer: usize,
    follower: usize,
}

#[derive(Debug)]
struct Entry {
    session: SharedSession,
    is_follower: bool,
    created: Timestamp,
    last_used_ms: AtomicI64,
    partitions_count: AtomicUsize,
}

/// The result of an unsuccessful search for a slot, which is kept until a session is closed or resized. A consumer without a
/// slot requests one in every fetch, and would otherwise lock and scan the cache each time.
#[derive(Debug)]
struct Rejection {
    /// The period in which no further session can become evictable.
    valid_ms: RangeInclusive<i64>,
    /// The lowest priority of the evictable sessions, or `None` if there are none.
    priority_min: Option<Priority>,
}

/// How full the cache is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CacheUsage {
    pub(crate) sessions: usize,
    pub(crate) sessions_max: usize,
    /// The number of partitions in all sessions.
    pub(crate) partitions: usize,
    pub(crate) partitions_max: usize,
    pub(crate) evictions: u64,
    pub(crate) oversized: u64,
}

/// The part of a fetch request that concerns sessions.
#[derive(Debug)]
pub(crate) struct SessionRequest<'a> {
    pub(crate) id: Key,
    pub(crate) epoch: i32,
    pub(crate) is_follower: bool,
    pub(crate) uses_topic_ids: bool,
    pub(crate) changed: &'a [PartitionRequest],
    pub(crate) forgotten: &'a [(TopicRef, PartitionId)],
}

impl FetchSessionCache {
    /// Creates a broker's cache. The default of `max.partitions.per.fetch.session` spares followers, because a follower without a
    /// session would list all its partitions in every fetch, and the limit on all sessions already protects the broker's memory.
    pub(crate) fn from_config(config: &NodeConfig) -> Self {
        let slots = config.get(keys::MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS);
        let mut cache = Self::new(slots.unsigned_abs() as usize, EVICTION_MS);
        let key = keys::MAX_PARTITIONS_PER_FETCH_SESSION;
        cache.size_limits.consumer = config.get(key).unsigned_abs() as usize;
        if config.properties().contains(key.name()) {
            cache.size_limits.follower = cache.size_limits.consumer;
        }
        cache
    }

    fn new(slots_max: usize, eviction_ms: i64) -> Self {
        Self {
            slots_max,
            size_limits: SessionSizeLimits {
                consumer: usize::MAX,
                follower: usize::MAX,
            },
            oversized: AtomicU64::new(0),
            replicas_count: AtomicUsize::new(0),
            eviction_ms,
            sessions: ShardedMap::default(),
            partitions: AtomicUsize::new(0),
            evictions: AtomicU64::new(0),
            rejection: ArcSwapOption::empty(),
        }
    }

    /// Records the number of replicas on this broker. The limit that follows from it never shrinks, because sessions keep
    /// deleted partitions until their clients forget them.
    pub(crate) fn allow_for_replicas(&self, count: usize) {
        if count > self.replicas_count.load(Ordering::Relaxed) {
            self.replicas_count.fetch_max(count, Ordering::Relaxed);
        }
    }

    /// Returns the maximum number of partitions in all sessions. Kafka limits only the session count, but one request can
    /// name millions of partitions.
    fn partitions_max(&self) -> usize {
        let for_replicas = self.replicas_count.load(Ordering::Relaxed) * SESSIONS_PER_REPLICA;
        self.slots_max.saturating_mul(PARTITIONS_PER_SLOT).max(for_replicas)
    }

    pub(crate) fn usage(&self) -> CacheUsage {
        let sessions = self.sessions.lock();
        CacheUsage {
            sessions: sessions.len(),
            sessions_max: self.slots_max,
            partitions: self.partitions.load(Ordering::Relaxed),
            partitions_max: self.partitions_max(),
            evictions: self.evictions.load(Ordering::Relaxed),
            oversized: self.oversized.load(Ordering::Relaxed),
        }
    }

    /// Determines the fetch context of a request: sessionless, full or incremental. A returned error is the top-level error
    /// of the response.
    pub(crate) fn context(&self, now: Timestamp, request: &SessionRequest<'_>) -> Result<FetchContext, ErrorCode> {
        if request.epoch == INITIAL_EPOCH || request.epoch == FINAL_EPOCH {
            if request.id != 0 {
                self.remove(&mut self.sessions.lock(), request.id);
            }
            return Ok(match request.epoch {
                FINAL_EPOCH => FetchContext::Sessionless,
                _ => FetchContext::Full {
                    is_follower: request.is_follower,
                    uses_topic_ids: request.uses_topic_ids,
                },
            });
        }
        let entry = self
            .sessions
            .get(&request.id)
            .ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
        let shared = entry.session.clone();
        if request.changed.iter().any(PartitionRequest::has_long_name) {
            self.evict(&mut self.sessions.lock(), request.id);
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        }
        let mut session = shared.lock();
        session.update(
            request.epoch,
            request.uses_topic_ids,
            request.changed,
            request.forgotten,
        )?;
        if session.len() == 0 {
            self.remove(&mut self.sessions.lock(), request.id);
            return Ok(FetchContext::Sessionless);
        }
        entry.last_used_ms.store(now.0, Ordering::Relaxed);
        if session.len() != entry.partitions_count.load(Ordering::Relaxed) {
            self.resize(request.id, &entry, session.len())?;
        }
        let epoch = session.epoch();
        drop(session);
        Ok(FetchContext::Incremental {
            id: request.id,
            epoch,
            session: shared,
        })
    }

    /// Creates a session from a full fetch and its results. Returns its ID, or 0 if it cannot be cached.
    pub(crate) fn open(
        &self,
        now: Timestamp,
        random: &dyn Random,
        is_follower: bool,
        uses_topic_ids: bool,
        results: Vec<(PartitionRequest, ReportedState)>,
    ) -> Key {
        let partitions_count = results.len();
        if partitions_count == 0
            || !self.check_size(is_follower, partitions_count)
            || partitions_count > self.partitions_max()
        {
            return 0;
        }
        // Do not cache overlong topic names, because the cache limits only the number of partitions, not their size.
        if results.iter().any(|(request, _)| request.has_long_name()) {
            return 0;
        }
        let priority = (is_follower, partitions_count);
        if self.is_known_to_reject(now, priority) {
            return 0;
        }
        let mut sessions = self.sessions.lock();
        while sessions.len() >= self.slots_max
            || self.partitions.load(Ordering::Relaxed) + partitions_count > self.partitions_max()
        {
            let Some(id) = self.choose_eviction(&sessions, now, priority) else {
                return 0;
            };
            self.evict(&mut sessions, id);
        }
        let id = loop {
            let id = (random.next_u64() & 0x7fff_ffff) as Key;
            if id != 0 && !sessions.contains_key(&id) {
                break id;
            }
        };
        let entry = Entry {
            session: Arc::new(Mutex::new(FetchSession::new(uses_topic_ids, results))),
            is_follower,
            created: now,
            last_used_ms: AtomicI64::new(now.0),
            partitions_count: AtomicUsize::new(partitions_count),
        };
        sessions.insert(id, Arc::new(entry));
        self.partitions.fetch_add(partitions_count, Ordering::Relaxed);
        id
    }

    /// Records the new size of a session. Fails if the session has been evicted concurrently or no longer fits.
    fn resize(&self, id: Key, entry: &Arc<Entry>, partitions_count: usize) -> Result<(), ErrorCode> {
        let mut sessions = self.sessions.lock();
        if sessions.get(&id).is_none_or(|cached| !Arc::ptr_eq(cached, entry)) {
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        }
        let previous = entry.partitions_count.load(Ordering::Relaxed);
        let total = self.partitions.load(Ordering::Relaxed) - previous + partitions_count;
        if !self.check_size(entry.is_follower, partitions_count) || total > self.partitions_max() {
            // The client then sends a full fetch, and may have to continue without a session.
            self.evict(&mut sessions, id);
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        }
        entry.partitions_count.store(partitions_count, Ordering::Relaxed);
        self.partitions.store(total, Ordering::Relaxed);
        self.clear_rejection();
        Ok(())
    }

    /// Returns whether one session may have this many partitions, and counts the fetch if not.
    fn check_size(&self, is_follower: bool, partitions_count: usize) -> bool {
        let SessionSizeLimits { consumer, follower } = self.size_limits;
        let is_allowed = partitions_count <= if is_follower { follower } else { consumer };
        if !is_allowed {
            self.oversized.fetch_add(1, Ordering::Relaxed);
        }
        is_allowed
    }

    fn evict(&self, sessions: &mut LockedSessions<'_>, id: Key) {
        self.evictions
            .fetch_add(u64::from(sessions.contains_key(&id)), Ordering::Relaxed);
        self.remove(sessions, id);
    }

    fn remove(&self, sessions: &mut LockedSessions<'_>, id: Key) {
        if let Some(entry) = sessions.remove(&id) {
            let count = entry.partitions_count.load(Ordering::Relaxed);
            self.partitions.fetch_sub(count, Ordering::Relaxed);
            self.clear_rejection();
        }
    }

    /// Returns the session to evict for a new session with the given priority, if there is one.
    ///
    /// The least recently used session is evicted if it has been idle for longer than `eviction_ms`. Otherwise, the
    /// candidates are the sessions older than `eviction_ms` and, if the new session is a follower's, all consumer sessions.
    /// The candidate with the lowest priority is evicted unless its priority is higher than the new session's. Follower
    /// sessions have a higher priority than consumer sessions. Among sessions of the same kind, a session with more
    /// partitions has the higher priority.
    fn choose_eviction(&self, sessions: &LockedSessions<'_>, now: Timestamp, priority: Priority) -> Option<Key> {
        let (is_follower, _) = priority;
        let is_old = |time: Timestamp| now.ms_since(time) > self.eviction_ms;
        let uses = sessions
            .iter()
            .map(|(id, entry)| (entry.last_used_ms.load(Ordering::Relaxed), *id));
        let (last_used_ms, least_recent) = uses.min()?;
        if is_old(Timestamp(last_used_ms)) {
            return Some(least_recent);
        }
        let evictable = sessions
            .iter()
            .filter(|(_, entry)| is_old(entry.created) || is_follower && !entry.is_follower);
        let candidate = evictable.map(|(id, entry)| (entry.priority(), *id)).min();
        if let Some((lowest, id)) = candidate
            && priority >= lowest
        {
            return Some(id);
        }
        if !is_follower && sessions.len() >= self.slots_max {
            let young = sessions.values().filter(|entry| !is_old(entry.created));
            let earliest_ms = young.map(|entry| entry.created.0).fold(last_used_ms, i64::min);
            self.rejection.store(Some(Arc::new(Rejection {
                valid_ms: now.0..=earliest_ms.saturating_add(self.eviction_ms),
                priority_min: candidate.map(|(lowest, _)| lowest),
            })));
        }
        None
    }

    fn is_known_to_reject(&self, now: Timestamp, priority: Priority) -> bool {
        let (is_follower, _) = priority;
        let applies = |rejection: &Rejection| {
            rejection.valid_ms.contains(&now.0) && rejection.priority_min.is_none_or(|lowest| priority < lowest)
        };
        self.slots_max == 0 || !is_follower && self.rejection.load().as_deref().is_some_and(applies)
    }

    fn clear_rejection(&self) {
        if self.rejection.load().is_some() {
            self.rejection.store(None);
        }
    }
}

impl Entry {
    fn priority(&self) -> Priority {
        (self.is_follower, self.partitions_count.load(Ordering::Relaxed))
    }
}

/// A fetch session that is idle for this long can be evicted (`FetchSession` in Kafka).
const EVICTION_MS: i64 = 120_000;
/// The average number of partitions allowed per cache slot. Each cached partition takes about 300 bytes.
const PARTITIONS_PER_SLOT: usize = 500;
/// However many partitions a broker hosts, the cache has room for each of them in this many sessions.
const SESSIONS_PER_REPLICA: usize = 4;
const INITIAL_EPOCH: i32 = 0;
const FINAL_EPOCH: i32 = -1;

#[cfg(test)]
mod tests {
    use klamm_io::OsRandom;
    use klamm_types::TopicName;

    use super::*;

    fn partition(partition: i32) -> PartitionRequest {
        PartitionRequest {
            topic: TopicRef::Name(TopicName::new("t")),
            name: None,
            partition: PartitionId(partition),
            fetch_offset: 0,
            log_start_offset: -1,
            max_bytes: 1,
            current_leader_epoch: -1,
            last_fetched_epoch: -1,
        }
    }

    fn reported(high_watermark: i64, has_records: bool) -> ReportedState {
        ReportedState {
            high_watermark,
            log_start_offset: 0,
            has_records,
            is_error: false,
            has_redirect_or_divergence: false,
        }
    }

    fn request<'a>(id: Key, epoch: i32, changed: &'a [PartitionRequest]) -> SessionRequest<'a> {
        SessionRequest {
            id,
            epoch,
            is_follower: false,
            uses_topic_ids: false,
            changed,
            forgotten: &[],
        }
    }

    fn opened(cache: &FetchSessionCache, at: i64, partitions: i32) -> Key {
        let results = (0..partitions).map(|p| (partition(p), reported(0, false))).collect();
        cache.open(Timestamp(at), &OsRandom, false, false, results)
    }

    #[test]
    fn a_session_reports_only_changes() {
        let cache = FetchSessionCache::new(10, 1000);
        let id = opened(&cache, 0, 2);
        let Ok(FetchContext::Incremental { session, epoch, .. }) = cache.context(Timestamp(1), &request(id, 1, &[]))
        else {
            panic!("the session is there")
        };
        assert_eq!(epoch, 2);
        let mut session = session.lock();
        let results = [reported(0, false), reported(5, true), reported(5, false)];
        let are_new = results.map(|result| session.record_result(0, result, None));
        assert_eq!(are_new, [false, true, false]);
        // The partition that got records is served last from now on.
        let order: Vec<i32> = session.list_active().map(|(_, request)| request.partition.0).collect();
        assert_eq!(order, [1, 0]);
    }

    #[test]
    fn an_ignored_high_watermark_is_sent_again() {
        let cache = FetchSessionCache::new(10, 1000);
        let diverged = ReportedState {
            has_redirect_or_divergence: true,
            ..reported(5, false)
        };
        let id = cache.open(Timestamp(0), &OsRandom, true, false, vec![(partition(0), diverged)]);
        // The follower has truncated, then learns of a new epoch of the same leader.
        for (epoch, leader_epoch) in [(1, -1), (2, 4)] {
            let changed = [PartitionRequest {
                current_leader_epoch: leader_epoch,
                ..partition(0)
            }];
            let Ok(FetchContext::Incremental { session, .. }) =
                cache.context(Timestamp(1), &request(id, epoch, &changed))
            else {
                panic!("the session is there")
            };
            let mut session = session.lock();
            let reports = [(); 2].map(|()| session.record_result(0, reported(5, false), None));
            assert_eq!(reports, [true, false], "{epoch}");
        }
    }

    #[test]
    fn a_wrong_epoch_or_id_is_an_error() {
        let cache = FetchSessionCache::new(10, 1000);
        let id = opened(&cache, 0, 1);
        let error = |request| cache.context(Timestamp(1), &request).err();
        assert_eq!(error(request(id, 7, &[])), Some(ErrorCode::INVALID_FETCH_SESSION_EPOCH));
        assert_eq!(
            error(request(id.wrapping_add(1).max(1), 1, &[])),
            Some(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)
        );
        let by_id = SessionRequest {
            uses_topic_ids: true,
            ..request(id, 1, &[])
        };
        assert_eq!(error(by_id), Some(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR));
        assert_eq!(error(request(id, 1, &[])), None);
        assert_eq!(error(request(id, -1, &[])), None);
        assert_eq!(cache.usage().sessions, 0);
    }

    #[test]
    fn all_sessions_together_have_a_bounded_number_of_partitions() {
        let cache = FetchSessionCache::new(2, 1000);
        let most = 2 * PARTITIONS_PER_SLOT as i32;
        assert_eq!(opened(&cache, 0, most + 1), 0);
        let large = opened(&cache, 0, most);
        assert!(large != 0);
        // A slot is free, but the partition limit is reached; the existing session cannot grow either.
        assert_eq!(opened(&cache, 0, 1), 0);
        let more = [partition(most)];
        let error = cache.context(Timestamp(1), &request(large, 1, &more)).err();
        assert_eq!(error, Some(ErrorCode::FETCH_SESSION_ID_NOT_FOUND));
        assert_eq!((cache.usage().sessions, cache.usage().partitions), (0, 0));
        assert!(opened(&cache, 2, 1) != 0);
    }

    #[test]
    fn the_partition_limit_grows_with_the_replicas_of_the_broker() {
        let cache = FetchSessionCache::new(1, 1000);
        assert_eq!(opened(&cache, 0, 2000), 0);
        cache.allow_for_replicas(2000 / SESSIONS_PER_REPLICA);
        assert!(opened(&cache, 0, 2000) != 0);
    }

    #[test]
    fn an_overlong_topic_name_is_not_cached() {
        let cache = FetchSessionCache::new(2, 1000);
        let long = PartitionRequest {
            topic: TopicRef::Name(TopicName::new(&"x".repeat(250))),
            ..partition(0)
        };
        let results = vec![(long.clone(), reported(0, false))];
        assert_eq!(cache.open(Timestamp(0), &OsRandom, false, false, results), 0);
        let id = opened(&cache, 0, 1);
        let error = cache.context(Timestamp(1), &request(id, 1, &[long])).err();
        assert_eq!(error, Some(ErrorCode::FETCH_SESSION_ID_NOT_FOUND));
        assert_eq!(cache.usage().sessions, 0);
    }

    #[test]
    fn the_cache_is_bounded_and_evicts_by_kafkas_rules() {
        let cache = FetchSessionCache::new(2, 1000);
        let first = opened(&cache, 0, 5);
        assert!(first != 0 && opened(&cache, 500, 1) != 0);
        // Neither cached session is idle or old enough to be evicted.
        assert_eq!(opened(&cache, 1000, 9), 0);
        // A follower evicts a consumer immediately.
        let follower = cache.open(
            Timestamp(1000),
            &OsRandom,
            true,
            false,
            vec![(partition(0), reported(0, false))],
        );
        assert!(follower != 0);
        // The first session is stale now.
        assert!(opened(&cache, 1600, 1) != 0);
        assert_eq!(cache.usage().sessions, 2);
        assert_eq!(
            cache.context(Timestamp(1600), &request(first, 1, &[])).err(),
            Some(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)
        );
    }

    #[test]
    fn steady_fetches_do_not_lock_a_full_cache() {
        let cache = FetchSessionCache::new(1, 1000);
        let id = opened(&cache, 0, 2);
        assert_eq!(opened(&cache, 1, 2), 0);
        let locked = cache.sessions.lock();
        assert!(cache.context(Timestamp(900), &request(id, 1, &[partition(0)])).is_ok());
        assert!(cache.context(Timestamp(900), &request(0, INITIAL_EPOCH, &[])).is_ok());
        assert_eq!(opened(&cache, 1000, 9), 0);
        drop(locked);
        // The session is now old enough to be replaced by one that is at least as large.
        assert_eq!(opened(&cache, 1001, 1), 0);
        let second = opened(&cache, 1001, 2);
        assert!(second != 0 && opened(&cache, 1001, 2) == 0);
        assert!(
            cache
                .context(Timestamp(1001), &request(second, FINAL_EPOCH, &[]))
                .is_ok()
        );
        assert!(opened(&cache, 1001, 1) != 0);
    }

    #[test]
    fn concurrent_growth_and_eviction_keep_the_counts_exact() {
        let cache = FetchSessionCache::new(2, 0);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for now in 0..1000 {
                        let id = opened(&cache, now, 1);
                        let error = cache.context(Timestamp(now), &request(id, 1, &[partition(1)])).err();
                        assert!(error.is_none_or(|error| error == ErrorCode::FETCH_SESSION_ID_NOT_FOUND));
                        let usage = cache.usage();
                        assert!(usage.sessions <= 2 && usage.partitions <= 2 * usage.sessions);
                        assert!(cache.context(Timestamp(now), &request(id, FINAL_EPOCH, &[])).is_ok());
                    }
                });
            }
        });
        assert_eq!((cache.usage().sessions, cache.usage().partitions), (0, 0));
        assert!(opened(&cache, 999, 1) != 0);
    }
}
