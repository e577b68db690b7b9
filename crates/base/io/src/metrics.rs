//! Counters, gauges and histograms: per-thread atomics registered under a static name and listed on demand.
//!
//! Each crate defines its [`Metric`]s as constants in its own `metrics.rs`, with the Kafka MBean name if there is one.
//! A metric exists only while a handle to it is held, so deleting a partition removes its gauges. A value derived from
//! existing state costs nothing until it is listed: the owner of that state implements [`Collect`].

mod gauge;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::mpsc;

use self::gauge::GaugeState;
pub use self::gauge::{Gauge, GaugeGuard};
use crate::sharding::Striped;

/// A group with a longer ID has no series of its own, because the ID is repeated in four lines per partition.
pub const GROUP_LABEL_BYTES_MAX: usize = 512;

/// The definition of a metric, without labels.
#[derive(Debug, PartialEq, Eq)]
pub struct Metric {
    /// The Prometheus name, such as `klamm_connections`, with the unit last. If Kafka has the same metric, this is the
    /// name that the usual JMX exporter rules derive from its MBean.
    pub name: &'static str,
    /// The name of Kafka's MBean without the labels, for example `kafka.server:type=ReplicaManager,name=PartitionCount`.
    pub mbean: Option<&'static str>,
    pub help: &'static str,
}

/// The metrics registry of a node. Clones share the same registry.
#[derive(Clone, Debug, Default)]
pub struct Metrics(Arc<Shared>);

#[derive(Default)]
struct Shared {
    registrations: Mutex<BTreeMap<Key, Registration>>,
    sources: Mutex<Vec<Weak<dyn Collect>>>,
    queues: Mutex<Vec<Box<dyn Queue>>>,
}

/// A source of metrics that are computed on demand.
pub trait Collect: Send + Sync {
    /// Appends one sample per metric and label set. Must hold locks only briefly.
    fn collect(&self, samples: &mut Vec<Sample>);
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared")
            .field("registrations", &*self.registrations.lock())
            .finish()
    }
}

type Key = (&'static str, Labels);
/// Label names and values, in the order given.
pub type Labels = Vec<(&'static str, String)>;

#[derive(Clone, Debug)]
pub struct Counter(Arc<Striped<AtomicU64>>);

#[derive(Clone, Debug)]
pub struct Histogram(Arc<Striped<Buckets>>);

#[derive(Debug)]
struct Registration {
    metric: &'static Metric,
    value: Value,
}

#[derive(Debug)]
enum Value {
    Counter(Weak<Striped<AtomicU64>>),
    Gauge(Weak<GaugeState>),
    Histogram(Weak<Striped<Buckets>>),
}

/// A snapshot of one metric at the time it was listed.
#[derive(Clone, Debug)]
pub struct Sample {
    pub metric: &'static Metric,
    pub labels: Labels,
    pub reading: Reading,
}

#[derive(Clone, Debug)]
pub enum Reading {
    Counter(u64),
    Gauge(i64),
    /// A counter with a fractional part, such as a time in seconds.
    FloatCounter(f64),
    /// A gauge with a fractional part, such as a rate or a ratio.
    FloatGauge(f64),
    /// A handle to the live histogram. Quantiles are computed on demand.
    Histogram(Histogram),
    /// The number of timed events since startup, and the durations of the recent events in microseconds.
    Durations {
        count: u64,
        recent: Box<LocalHistogram>,
    },
}

macro_rules! registration_function {
    ($(#[$doc:meta])* $function:ident $type:ident) => {
        $(#[$doc])*
        pub fn $function(&self, metric: &'static Metric, labels: Labels) -> $type {
            let mut all = self.0.registrations.lock();
            let key = (metric.name, labels);
            if let Some(Value::$type(existing)) = all.get(&key).map(|registration| &registration.value)
                && let Some(existing) = existing.upgrade()
            {
                return $type(existing);
            }
            // Prune dropped metrics periodically, so that they do not accumulate.
            if all.len().is_power_of_two() {
                all.retain(|_, registration| registration.value.is_alive());
            }
            let new = Arc::default();
            let value = Value::$type(Arc::downgrade(&new));
            all.insert(key, Registration { metric, value });
            $type(new)
        }
    };
}

impl Metrics {
    registration_function!(
        /// Returns the counter with these labels, creating it if necessary.
        counter Counter
    );
    registration_function!(
        /// Returns the gauge with these labels, creating it if necessary.
        gauge Gauge
    );
    registration_function!(
        /// Returns the histogram with these labels, creating it if necessary.
        histogram Histogram
    );

    /// Registers `source` for collection until its last strong reference is dropped.
    pub fn register<S: Collect + 'static>(&self, source: &Arc<S>) {
        let source = Arc::downgrade(source);
        let mut sources = self.0.sources.lock();
        sources.retain(|source| source.strong_count() > 0);
        sources.push(source);
    }

    /// Reports the depth of a bounded queue until its receiver is dropped. `name` must be unique.
    pub fn queue<T: Send + 'static>(&self, name: impl Into<String>, sender: &mpsc::Sender<T>) {
        let name = name.into();
        let sender = sender.downgrade();
        let mut queues = self.0.queues.lock();
        queues.retain(|queue| queue.depth().is_some());
        queues.push(Box::new(Channel { name, sender }));
    }

    /// Returns a sample of every current metric, sorted by name and labels.
    pub fn list(&self) -> Vec<Sample> {
        let mut samples = self.sample_registrations();
        for queue in self.0.queues.lock().iter() {
            if let Some((depth, max)) = queue.depth() {
                let labels = vec![("queue", queue.name().to_owned())];
                samples.push(Sample::count(&QUEUE_MESSAGES, labels.clone(), depth));
                samples.push(Sample::count(&QUEUE_MESSAGES_MAX, labels, max));
            }
        }
        let sources: Vec<_> = self.0.sources.lock().iter().filter_map(Weak::upgrade).collect();
        for source in sources {
            source.collect(&mut samples);
        }
        samples.sort_by(|a, b| (a.metric.name, &a.labels).cmp(&(b.metric.name, &b.labels)));
        samples
    }

    fn sample_registrations(&self) -> Vec<Sample> {
        let all = self.0.registrations.lock();
        let samples = all.iter().filter_map(|((_, labels), registration)| {
            Some(Sample {
                metric: registration.metric,
                labels: labels.clone(),
                reading: match &registration.value {
                    Value::Counter(value) => Reading::Counter(Counter(value.upgrade()?).get()),
                    Value::Gauge(value) => Reading::Gauge(Gauge(value.upgrade()?).get()),
                    Value::Histogram(value) => Reading::Histogram(Histogram(value.upgrade()?)),
                },
            })
        });
        samples.collect()
    }
}

/// A type-erased message queue.
trait Queue: Send {
    fn name(&self) -> &str;
    /// Returns the number of queued messages and the capacity, or `None` once the queue is closed.
    fn depth(&self) -> Option<(usize, usize)>;
}

struct Channel<T> {
    name: String,
    sender: mpsc::WeakSender<T>,
}

impl<T: Send> Queue for Channel<T> {
    fn name(&self) -> &str {
        &self.name
    }

    fn depth(&self) -> Option<(usize, usize)> {
        let sender = self.sender.upgrade().filter(|sender| !sender.is_closed())?;
        let max = sender.max_capacity();
        Some((max - sender.capacity(), max))
    }
}

static QUEUE_MESSAGES: Metric = Metric {
    name: "klamm_queue_messages",
    mbean: None,
    help: "Messages waiting in an internal queue",
};
static QUEUE_MESSAGES_MAX: Metric = Metric {
    name: "klamm_queue_messages_max",
    mbean: None,
    help: "Capacity of an internal queue; senders block when it is full",
};

impl Sample {
    fn new(metric: &'static Metric, labels: Labels, reading: Reading) -> Self {
        Self {
            metric,
            labels,
            reading,
        }
    }

    pub fn gauge(metric: &'static Metric, labels: Labels, value: i64) -> Self {
        Self::new(metric, labels, Reading::Gauge(value))
    }

    /// Creates a gauge sample from a count, saturating at `i64::MAX`.
    pub fn count(metric: &'static Metric, labels: Labels, count: usize) -> Self {
        Self::gauge(metric, labels, i64::try_from(count).unwrap_or(i64::MAX))
    }

    pub fn counter(metric: &'static Metric, labels: Labels, value: u64) -> Self {
        Self::new(metric, labels, Reading::Counter(value))
    }

    pub fn float_gauge(metric: &'static Metric, labels: Labels, value: f64) -> Self {
        Self::new(metric, labels, Reading::FloatGauge(value))
    }

    pub fn float_counter(metric: &'static Metric, labels: Labels, value: f64) -> Self {
        Self::new(metric, labels, Reading::FloatCounter(value))
    }
}

impl Value {
    fn is_alive(&self) -> bool {
        match self {
            Self::Counter(value) => value.strong_count() > 0,
            Self::Gauge(value) => value.strong_count() > 0,
            Self::Histogram(value) => value.strong_count() > 0,
        }
    }
}

impl Counter {
    pub fn add(&self, count: u64) {
        self.0.local().fetch_add(count, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        wrapping_sum(self.0.iter())
    }
}

fn wrapping_sum<'a>(values: impl Iterator<Item = &'a AtomicU64>) -> u64 {
    values.fold(0, |sum: u64, value| sum.wrapping_add(value.load(Ordering::Acquire)))
}

/// The buckets of a histogram. Each power of two has four buckets, so a quantile is overestimated by at most 25%.
#[derive(Debug)]
struct Buckets {
    counts: [AtomicU64; BUCKETS],
    sum: AtomicU64,
}

impl Default for Buckets {
    fn default() -> Self {
        Self {
            counts: [const { AtomicU64::new(0) }; BUCKETS],
            sum: AtomicU64::new(0),
        }
    }
}

impl Histogram {
    pub fn record(&self, value: u64) {
        let buckets = self.0.local();
        buckets.counts[bucket_index(value)].fetch_add(1, Ordering::Relaxed);
        buckets.sum.fetch_add(value, Ordering::Relaxed);
    }

    pub fn count(&self) -> u64 {
        wrapping_sum(self.0.iter().flat_map(|buckets| &buckets.counts))
    }

    pub fn sum(&self) -> u64 {
        wrapping_sum(self.0.iter().map(|buckets| &buckets.sum))
    }

    /// Returns an upper bound for `quantile` (0 to 1) of the recorded values, or 0 if there are none.
    pub fn quantile(&self, quantile: f64) -> u64 {
        let stripes: Vec<&Buckets> = self.0.iter().collect();
        let count = |bucket: usize| wrapping_sum(stripes.iter().map(|buckets| &buckets.counts[bucket]));
        let counts: [u64; BUCKETS] = std::array::from_fn(count);
        compute_quantile(counts.iter().copied(), counts.iter().sum(), quantile)
    }
}

/// A non-atomic histogram, for use under a lock that the caller already holds. Histograms of this type can be added to and
/// subtracted from each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalHistogram([u64; LOCAL_BUCKETS]);

impl Default for LocalHistogram {
    fn default() -> Self {
        Self([0; LOCAL_BUCKETS])
    }
}

impl LocalHistogram {
    /// Records `value` `times` times. Values above 2³² are clamped.
    pub fn record(&mut self, value: u64, times: u64) {
        self.0[bucket_index(value).min(LOCAL_BUCKETS - 1)] += times;
    }

    pub fn add(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own += other);
    }

    /// Returns the values recorded since the snapshot `earlier`.
    pub fn since(&self, earlier: &Self) -> Self {
        Self(std::array::from_fn(|bucket| {
            self.0[bucket].saturating_sub(earlier.0[bucket])
        }))
    }

    pub fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    /// See [`Histogram::quantile`].
    pub fn quantile(&self, quantile: f64) -> u64 {
        compute_quantile(self.0.iter().copied(), self.count(), quantile)
    }
}

fn compute_quantile(counts: impl Iterator<Item = u64>, total: u64, quantile: f64) -> u64 {
    let rank = (total as f64 * quantile.clamp(0.0, 1.0)).ceil().max(1.0) as u64;
    let mut seen = 0;
    for (bucket, count) in counts.enumerate() {
        seen += count;
        if seen >= rank {
            return bucket_upper_bound(bucket);
        }
    }
    0
}

/// Returns the bucket index of `value`. Values below 4 have one bucket each. For larger values, the highest set bit selects
/// a group of four buckets, and the next two bits select a bucket in that group.
fn bucket_index(value: u64) -> usize {
    match value.checked_ilog2() {
        None | Some(0 | 1) => value as usize,
        Some(power) => (power as usize - 1) * 4 + (value >> (power - 2) & 3) as usize,
    }
}

fn bucket_upper_bound(bucket: usize) -> u64 {
    if bucket < 4 {
        return bucket as u64;
    }
    let shift = bucket / 4 - 1;
    // The order of operations avoids an overflow for the last bucket, which ends at `u64::MAX`.
    ((4 + (bucket % 4) as u64) << shift) + ((1 << shift) - 1)
}

const BUCKETS: usize = 63 * 4;
const LOCAL_BUCKETS: usize = 31 * 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_upper_bound_is_within_a_quarter_of_its_values() {
        let powers = (0..64).flat_map(|power| [1_u64 << power, (1 << power) - 1, (1 << power) + (1 << power) / 3]);
        for value in powers.chain([0, 5, 6, 7, 100, u64::MAX]) {
            let bucket = bucket_index(value);
            let highest = bucket_upper_bound(bucket);
            assert!(highest >= value && highest - value <= value / 4, "{value}: {highest}");
            assert_eq!(bucket_index(highest), bucket);
            assert_eq!(
                highest.checked_add(1).map(bucket_index),
                (highest < u64::MAX).then_some(bucket + 1)
            );
        }
        assert_eq!(bucket_index(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn quantiles_approximate_the_recorded_values() {
        let histogram = Histogram(Arc::default());
        assert_eq!(histogram.quantile(0.5), 0);
        (1..=100).for_each(|value| histogram.record(value));
        assert_eq!((histogram.count(), histogram.sum()), (100, 5_050));
        let quantiles = [0.0, 0.01, 0.5, 0.99, 1.0].map(|quantile| histogram.quantile(quantile));
        assert_eq!(quantiles, [1, 1, 55, 111, 111]);
    }

    #[test]
    fn dropped_metrics_are_not_listed() {
        static SIZE: Metric = Metric {
            name: "klamm_log_size_bytes",
            mbean: Some("kafka.log:type=Log,name=Size"),
            help: "bytes of a partition's log",
        };
        let metrics = Metrics::default();
        let gauge = |partition: u32| metrics.gauge(&SIZE, vec![("partition", partition.to_string())]);
        let retained = gauge(1);
        retained.set(5);
        gauge(1).add(2);
        for partition in 2..1_000 {
            gauge(partition).set(1);
        }
        let listed = metrics.list();
        assert_eq!(listed.len(), 1);
        assert_eq!(listed[0].labels, [("partition", "1".to_owned())]);
        assert!(matches!(listed[0].reading, Reading::Gauge(7)));
        assert!(
            metrics.0.registrations.lock().len() < 100,
            "dropped metrics must be pruned"
        );
    }

    #[test]
    fn sources_are_collected_until_they_are_dropped() {
        static BYTES: Metric = Metric {
            name: "klamm_bytes",
            mbean: None,
            help: "bytes",
        };
        struct Source(usize);
        impl Collect for Source {
            fn collect(&self, samples: &mut Vec<Sample>) {
                samples.push(Sample::count(&BYTES, vec![("source", self.0.to_string())], self.0));
            }
        }
        let metrics = Metrics::default();
        let sources = [Arc::new(Source(2)), Arc::new(Source(1))];
        sources.iter().for_each(|source| metrics.register(source));
        let listed = |metrics: &Metrics| {
            let samples = metrics.list();
            samples
                .iter()
                .map(|sample| sample.labels[0].1.clone())
                .collect::<Vec<_>>()
        };
        assert_eq!(listed(&metrics), ["1", "2"]);
        drop(sources);
        assert!(listed(&metrics).is_empty());
    }

    #[test]
    fn queues_report_their_depth_and_capacity() {
        let metrics = Metrics::default();
        let (sender, receiver) = mpsc::channel::<u8>(3);
        metrics.queue("calls", &sender);
        sender.try_send(1).unwrap();
        let listed = |metrics: &Metrics| {
            let samples = metrics.list();
            let gauge = |sample: &Sample| match sample.reading {
                Reading::Gauge(value) => (sample.metric.name, value),
                _ => panic!("{sample:?}"),
            };
            samples.iter().map(gauge).collect::<Vec<_>>()
        };
        let expected = [("klamm_queue_messages", 1), ("klamm_queue_messages_max", 3)];
        assert_eq!(listed(&metrics), expected);
        drop(receiver);
        assert!(listed(&metrics).is_empty());
    }

    #[test]
    fn counters_and_histograms_combine_all_threads() {
        let counter = Counter(Arc::default());
        let histogram = Histogram(Arc::default());
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for value in 1..=100 {
                        counter.add(value);
                        histogram.record(value);
                    }
                });
            }
        });
        assert_eq!((counter.get(), histogram.sum()), (20_200, 20_200));
        assert_eq!((histogram.count(), histogram.quantile(0.5)), (400, 55));
    }
}
