//! Client quota usage and throttle times: Kafka's `ClientQuotaManager`s (KIP-13, KIP-124, KIP-219).
//!
//! If the cluster has no quotas, a request costs one metadata check. Clients without a quota are not tracked.
//! Each quota entity has its own lock, so clients contend only if they share a quota.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use klamm_config::keys::quota;
use klamm_config::{NodeConfig, keys};
use klamm_io::metrics::{Collect, Sample};
use klamm_io::sharding::{CachePadded, ShardedMap, Striped};
use klamm_io::{Clock, Io, Monotonic, Samples};
use klamm_metadata::{QuotaId, QuotaLimits};
use klamm_quorum::MetadataCache;
use parking_lot::Mutex;

use super::eviction::lightest_quarter;
use super::quota_meter::{Bursts, QuotaMeter};
use super::request_time::{LocalClock, Stopwatch};
use super::static_quota::StaticQuota;
use crate::metrics;
use crate::request::{Call, Client};

/// A type of client quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuotaKind {
    /// The `producer_byte_rate` quota.
    Produce,
    /// The `consumer_byte_rate` quota.
    Fetch,
    /// The `request_percentage` quota. Usage is measured in hundredths of a second of processing time.
    Request,
}

/// Tracks quota usage for all clients of a broker.
#[derive(Debug)]
pub(crate) struct ClientQuotaManager {
    clock: Arc<dyn Clock>,
    local_clocks: Striped<LocalClock>,
    metadata: MetadataCache,
    /// Strimzi's quotas, which replace the quotas in the metadata.
    static_quota: Option<Arc<StaticQuota>>,
    /// The only broker listener on which the services of nodes are exempt.
    inter_broker_listener: String,
    bursts: Bursts,
    /// Maximum throttle time for the request quota: one window, as in Kafka.
    request_throttle_max: Duration,
    limits: ArcSwap<QuotaLimits>,
    /// The entities of each quota kind, indexed by [`QuotaKind`].
    holders: [Holders; CONFIG_NAMES.len()],
    /// The [`Monotonic`] time at which idle entities were last removed.
    swept_at: AtomicU64,
}

/// The usage of each entity for one quota kind.
#[derive(Debug, Default)]
struct Holders(ShardedMap<Arc<QuotaId>, Arc<Mutex<Usage>>>);

#[derive(Debug)]
struct Usage {
    meter: QuotaMeter,
    used_at: Monotonic,
    /// Recent usage for metrics, in thousandths of the quota's unit.
    recent: Samples,
    throttle_times_ms: Samples,
    throttle_count: Samples,
}

impl ClientQuotaManager {
    pub(crate) fn new(
        io: &Io,
        config: &NodeConfig,
        metadata: MetadataCache,
        static_quota: Option<Arc<StaticQuota>>,
    ) -> Arc<Self> {
        let window_seconds = config.get(keys::QUOTA_WINDOW_SIZE_SECONDS);
        let manager = Arc::new(Self {
            clock: io.clock.clone(),
            local_clocks: Striped::default(),
            metadata,
            static_quota,
            inter_broker_listener: config.listeners().inter_broker().0.to_owned(),
            bursts: Bursts::new(config.get(keys::QUOTA_WINDOW_NUM), window_seconds),
            request_throttle_max: Duration::from_secs(u64::try_from(window_seconds).unwrap_or(1)),
            limits: ArcSwap::default(),
            holders: Default::default(),
            swept_at: AtomicU64::new(0),
        });
        io.metrics.register(&manager);
        manager
    }

    /// Returns whether any client quota is configured.
    pub(crate) fn has_quotas(&self) -> bool {
        self.static_quota.is_some() || self.metadata.has_client_quotas()
    }

    /// Records a Produce request and returns the throttle time in milliseconds. As in Kafka, the header counts too.
    pub(crate) fn charge_produce(&self, call: Call<'_>, body_bytes: f64) -> i32 {
        let header_bytes = HEADER_FIXED_BYTES + call.client_id.map_or(0, <[u8]>::len);
        let bytes = header_bytes as f64 + body_bytes;
        let charge = |usage: &mut Usage, now| usage.charge(now, self.bursts, bytes, Duration::MAX);
        self.with_usage(QuotaKind::Produce, call.client, call.client_id, charge)
            .unwrap_or(0)
    }

    /// Returns the client's fetch throttle time in milliseconds, and how many bytes it may fetch.
    pub(crate) fn check_fetch_quota(&self, call: Call<'_>) -> (i32, i32) {
        let check = |usage: &mut Usage, now| match usage.charge(now, self.bursts, 0.0, Duration::MAX) {
            // The cast from `f64` saturates.
            0 => (0, usage.meter.available(now, self.bursts) as i32),
            throttle_ms => (throttle_ms, 0),
        };
        self.with_usage(QuotaKind::Fetch, call.client, call.client_id, check)
            .unwrap_or((0, i32::MAX))
    }

    /// Records bytes about to be fetched, unless the client is throttled. Returns the throttle time in milliseconds.
    pub(crate) fn charge_fetch(&self, call: Call<'_>, bytes: f64) -> i32 {
        self.charge_unless_throttled(QuotaKind::Fetch, call.client, call.client_id, bytes)
    }

    /// Like [`Self::charge_fetch`], for either byte rate.
    pub(crate) fn charge_unless_throttled(
        &self,
        kind: QuotaKind,
        client: &Client,
        client_id: Option<&[u8]>,
        bytes: f64,
    ) -> i32 {
        let charge = |usage: &mut Usage, now| {
            let throttle_ms = usage.charge(now, self.bursts, 0.0, Duration::MAX);
            if throttle_ms == 0 {
                usage.record(now, bytes);
            }
            throttle_ms
        };
        self.with_usage(kind, client, client_id, charge).unwrap_or(0)
    }

    pub(crate) fn start_stopwatch(&self, client_id: Option<&[u8]>) -> Stopwatch {
        let clock = self
            .local_clocks
            .local_or_init(|| Arc::new(CachePadded(self.clock.clone())));
        Stopwatch::new(clock.clone(), client_id)
    }

    /// Records a request's processing time and returns the throttle time in milliseconds.
    pub(crate) fn charge_time(&self, client: &Client, stopwatch: &Stopwatch) -> i32 {
        self.charge_duration(client, stopwatch.client_id(), stopwatch.spent())
    }

    /// Like [`Self::charge_time`], for time that the caller has measured.
    pub(crate) fn charge_duration(&self, client: &Client, client_id: Option<&[u8]>, spent: Duration) -> i32 {
        let percent = spent.as_secs_f64() * 100.0;
        let charge = |usage: &mut Usage, now| usage.charge(now, self.bursts, percent, self.request_throttle_max);
        self.with_usage(QuotaKind::Request, client, client_id, charge)
            .unwrap_or(0)
    }

    /// Calls `action` with the client's usage. Returns `None` if the client has no quota of this kind.
    fn with_usage<R>(
        &self,
        kind: QuotaKind,
        client: &Client,
        client_id: Option<&[u8]>,
        action: impl FnOnce(&mut Usage, Monotonic) -> R,
    ) -> Option<R> {
        let is_exempt = || *client.listener == *self.inter_broker_listener && client.access.is_node_service(client_id);
        if !self.has_quotas() || is_exempt() {
            return None;
        }
        let user = client.principal.name();
        let now = self.clock.monotonic();
        self.sweep(now);
        let (holder, limit) = match &self.static_quota {
            Some(quota) => (ALL_CLIENTS, quota.limit(kind, user)?),
            None => self.find_limit(kind, user, &String::from_utf8_lossy(truncate_client_id(client_id)))?,
        };
        let create = || Usage::new(now, limit, self.bursts);
        let usage = self.holders[kind as usize].get_or_insert(holder, self.bursts, create);
        let mut usage = usage.lock();
        usage.meter.set_rate(limit);
        usage.used_at = now;
        Some(action(&mut usage, now))
    }

    /// Returns the client's quota entity and its limit according to the latest metadata.
    fn find_limit(&self, kind: QuotaKind, user: &str, client_id: &str) -> Option<(QuotaId, f64)> {
        let limits = self.limits.load();
        let published = self.metadata.load();
        let quotas = &published.image.client_quotas;
        let key = CONFIG_NAMES[kind as usize];
        if limits.is_current(quotas) {
            return limits.lookup(key, user, client_id);
        }
        let mut limits = QuotaLimits::clone(&limits);
        limits.update(quotas);
        let found = limits.lookup(key, user, client_id);
        // If this replaces the newer limits of another thread, the next request updates them again.
        self.limits.store(Arc::new(limits));
        found
    }

    /// Removes idle clients, whose state is equivalent to that of a new client.
    fn sweep(&self, now: Monotonic) {
        if now.since(Monotonic(self.swept_at.load(Ordering::Relaxed))) < SWEEP_INTERVAL {
            return;
        }
        self.swept_at.store(now.0, Ordering::Relaxed);
        for holders in &self.holders {
            holders
                .0
                .lock()
                .retain(|usage| now.since(usage.lock().used_at) < IDLE_MAX);
        }
    }
}

/// Truncates a client ID for quota tracking. This limits memory, because every ID that a client sends is kept for an hour.
pub(crate) fn truncate_client_id(client_id: Option<&[u8]>) -> &[u8] {
    let client_id = client_id.unwrap_or_default();
    client_id.get(..CLIENT_ID_BYTES_MAX).unwrap_or(client_id)
}

impl Holders {
    fn get_or_insert(&self, holder: QuotaId, bursts: Bursts, create: impl FnOnce() -> Usage) -> Arc<Mutex<Usage>> {
        if let Some(usage) = self.0.get(&holder) {
            return usage;
        }
        let mut all = self.0.lock();
        if let Some(usage) = all.get(&holder) {
            return usage.clone();
        }
        if all.len() >= HOLDERS_MAX {
            for evicted in lightest_quarter(weigh(&all, bursts).into_iter()) {
                all.remove(&evicted);
            }
        }
        let usage = Arc::new(Mutex::new(create()));
        all.insert(Arc::new(holder), usage.clone());
        usage
    }
}

/// Returns each entity with the time at which its past usage stops counting, which is earliest for idle and light clients.
fn weigh(holders: &BTreeMap<Arc<QuotaId>, Arc<Mutex<Usage>>>, bursts: Bursts) -> Vec<(Monotonic, Arc<QuotaId>)> {
    let weighed = holders
        .iter()
        .map(|(holder, usage)| (usage.lock().meter.recovered_at(bursts), holder.clone()));
    weighed.collect()
}

impl Usage {
    fn new(now: Monotonic, limit: f64, bursts: Bursts) -> Self {
        Self {
            meter: QuotaMeter::new(now, limit, bursts),
            used_at: now,
            recent: Samples::new(METRIC_WINDOWS, METRIC_WINDOW),
            throttle_times_ms: Samples::new(METRIC_WINDOWS, METRIC_WINDOW),
            throttle_count: Samples::new(METRIC_WINDOWS, METRIC_WINDOW),
        }
    }

    /// Records usage and returns the throttle time in milliseconds.
    fn charge(&mut self, now: Monotonic, bursts: Bursts, amount: f64, throttle_max: Duration) -> i32 {
        let throttle = self.meter.charge(now, bursts, amount);
        if throttle > throttle_max {
            self.meter.drop_excess(bursts);
        }
        self.recent.add(now, (amount * 1000.0) as u64);
        let throttle_ms = i32::try_from(throttle.min(throttle_max).as_millis()).unwrap_or(i32::MAX);
        if throttle_ms > 0 {
            self.throttle_times_ms.add(now, u64::from(throttle_ms.unsigned_abs()));
            self.throttle_count.add(now, 1);
        }
        throttle_ms
    }

    /// Records usage without throttling.
    fn record(&mut self, now: Monotonic, amount: f64) {
        self.meter.record(amount);
        self.recent.add(now, (amount * 1000.0) as u64);
    }

    /// Returns the usage per second and the average throttle time in milliseconds.
    fn recent_averages(&mut self, now: Monotonic) -> (u64, u64) {
        let (used, elapsed) = self.recent.total(now);
        let seconds = elapsed.max(METRIC_WINDOW).as_secs().max(1);
        let throttle_count = self.throttle_count.total(now).0.max(1);
        (
            used / 1000 / seconds,
            self.throttle_times_ms.total(now).0 / throttle_count,
        )
    }
}

impl Collect for ClientQuotaManager {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let now = self.clock.monotonic();
        self.sweep(now);
        for (kind, holders) in KINDS.into_iter().zip(&self.holders) {
            let mut weighed = weigh(&holders.0.lock(), self.bursts);
            let labels = || vec![("quota", CONFIG_NAMES[kind as usize].to_owned())];
            samples.push(Sample::count(&metrics::QUOTA_ENTITIES, labels(), weighed.len()));
            samples.push(Sample::count(&metrics::QUOTA_ENTITIES_MAX, labels(), HOLDERS_MAX));
            weighed.sort_unstable();
            for (_, holder) in weighed.iter().rev().take(METRIC_ENTITIES_MAX) {
                if let Some(usage) = holders.0.get(holder) {
                    let (rate, throttle_ms) = usage.lock().recent_averages(now);
                    samples.extend(quota_samples(kind, holder, rate, throttle_ms));
                }
            }
        }
    }
}

/// Returns the metric samples of one quota entity: its usage per second, and the average throttle time of its throttled
/// requests.
fn quota_samples(kind: QuotaKind, holder: &QuotaId, rate: u64, throttle_ms: u64) -> [Sample; 2] {
    let (rate_metric, throttle_metric) = match kind {
        QuotaKind::Produce => (&metrics::PRODUCE_RATE, &metrics::PRODUCE_THROTTLE),
        QuotaKind::Fetch => (&metrics::FETCH_RATE, &metrics::FETCH_THROTTLE),
        QuotaKind::Request => (&metrics::REQUEST_TIME, &metrics::REQUEST_THROTTLE),
    };
    [(rate_metric, rate), (throttle_metric, throttle_ms)].map(|(metric, value)| {
        let labels = vec![("user", holder.user.clone()), ("client_id", holder.client_id.clone())];
        Sample::gauge(metric, labels, i64::try_from(value).unwrap_or(i64::MAX))
    })
}

const ALL_CLIENTS: QuotaId = QuotaId {
    user: String::new(),
    client_id: String::new(),
};
const KINDS: [QuotaKind; 3] = [QuotaKind::Produce, QuotaKind::Fetch, QuotaKind::Request];
/// The config name of each quota kind.
const CONFIG_NAMES: [&str; 3] = [
    quota::PRODUCER_BYTE_RATE.name(),
    quota::CONSUMER_BYTE_RATE.name(),
    quota::REQUEST_PERCENTAGE.name(),
];
/// Maximum number of entities tracked separately per quota kind.
const HOLDERS_MAX: usize = 10_000;
const CLIENT_ID_BYTES_MAX: usize = 1024;
/// The size of a flexible request header with an empty client ID. Older headers are one byte shorter.
const HEADER_FIXED_BYTES: usize = 11;
/// Maximum number of entities that have metrics. Those that are busiest relative to their quota come first.
const METRIC_ENTITIES_MAX: usize = 1000;
const METRIC_WINDOWS: u32 = 3;
const METRIC_WINDOW: Duration = Duration::from_secs(10);
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// How long the usage of an idle client is kept. The value is the same as in Kafka.
const IDLE_MAX: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capped_throttle_times_do_not_accumulate_debt() {
        let bursts = Bursts::new(11, 1);
        let throttle_max = Duration::from_secs(1);
        let at = |second: u64| Monotonic(second * 1_000_000_000);
        let mut usage = Usage::new(at(0), 10.0, bursts);
        // Many clients, each throttled for at most a second, use ten times their quota for an hour.
        for second in 0..3600 {
            usage.charge(at(second), bursts, 100.0, throttle_max);
        }
        assert_eq!(usage.charge(at(3600), bursts, 0.1, throttle_max), 1000);
        // One client remains, and it is within its quota.
        assert_eq!(usage.charge(at(3615), bursts, 0.1, throttle_max), 0);
    }

    #[test]
    fn threads_share_the_usage_of_an_entity_and_the_entity_limit() {
        let holders = Holders::default();
        let bursts = Bursts::new(11, 1);
        let now = Monotonic(0);
        let usage = |user: usize| {
            let holder = QuotaId {
                user: user.to_string(),
                client_id: String::new(),
            };
            holders.get_or_insert(holder, bursts, || Usage::new(now, 10.0, bursts))
        };
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..1000).for_each(|user| usage(user).lock().record(now, 30.0)));
            }
        });
        // Each entity has used 120, which is two seconds more than its burst of 100.
        for user in 0..1000 {
            assert_eq!(usage(user).lock().charge(now, bursts, 0.0, Duration::MAX), 2000);
        }
        (0..=HOLDERS_MAX).for_each(|user| drop(usage(user)));
        assert!(holders.0.lock().len() <= HOLDERS_MAX);
        assert!((0..1000).all(|user| usage(user).lock().charge(now, bursts, 0.0, Duration::MAX) > 0));
    }
}
