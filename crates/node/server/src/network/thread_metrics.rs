//! The idle time of the network threads. Klamm handles requests on these threads, so Kafka's metrics for the idle time of
//! its network threads and of its request handler threads have the same value.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::metrics::{Collect, Sample};
use klamm_io::{Metrics, NetworkThreads};
use parking_lot::Mutex;

use crate::metrics;

#[derive(Debug)]
pub(super) struct ThreadMetrics {
    threads: Arc<NetworkThreads>,
    average: Mutex<AverageIdleTime>,
}

/// The idle time of the average thread. It accumulates, so that it neither jumps nor falls when the number of threads changes.
#[derive(Debug, Default)]
struct AverageIdleTime {
    total: Duration,
    /// The idle time of each thread at the previous collection.
    previous: Vec<Duration>,
}

impl ThreadMetrics {
    pub(super) fn register(metrics: &Metrics, threads: Arc<NetworkThreads>) -> Arc<Self> {
        let source = Arc::new(Self {
            threads,
            average: Mutex::default(),
        });
        metrics.register(&source);
        source
    }
}

impl Collect for ThreadMetrics {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let mut average = self.average.lock();
        let threads = self.threads.idle_times();
        if threads.is_empty() {
            return;
        }
        for (index, idle) in threads.iter().enumerate() {
            let labels = vec![("thread", index.to_string())];
            samples.push(Sample::float_counter(
                &metrics::THREAD_IDLE,
                labels,
                idle.total.as_secs_f64(),
            ));
        }
        // A retired thread is always idle, and would hide the saturation of the others.
        let in_use = threads
            .iter()
            .enumerate()
            .filter(|(index, _)| self.threads.is_in_use(*index));
        let in_use: Vec<_> = in_use.collect();
        let ratio = in_use.iter().map(|(_, idle)| idle.recent_ratio).sum::<f64>() / in_use.len() as f64;
        for metric in [&metrics::NETWORK_IDLE, &metrics::HANDLER_IDLE] {
            samples.push(Sample::float_gauge(metric, Vec::new(), ratio));
        }
        let previous = |index: usize| average.previous.get(index).copied().unwrap_or_default();
        let increase: Duration = in_use
            .iter()
            .map(|(index, idle)| idle.total.saturating_sub(previous(*index)))
            .sum();
        average.total += increase.div_f64(in_use.len().max(1) as f64);
        average.previous = threads.iter().map(|idle| idle.total).collect();
        let nanoseconds = u64::try_from(average.total.as_nanos()).unwrap_or(u64::MAX);
        samples.push(Sample::counter(
            &metrics::HANDLER_IDLE_NANOSECONDS,
            Vec::new(),
            nanoseconds,
        ));
    }
}
