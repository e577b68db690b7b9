//! The idle time of the network threads. Klamm handles requests on these threads, so Kafka's metrics for the idle time of
//! its network threads and of its request handler threads have the same value.

use std::sync::Arc;

use klamm_io::metrics::{Collect, Sample};
use klamm_io::{Metrics, NetworkThreads};

use crate::metrics;

#[derive(Debug)]
pub(super) struct ThreadMetrics(Arc<NetworkThreads>);

impl ThreadMetrics {
    pub(super) fn register(metrics: &Metrics, threads: Arc<NetworkThreads>) -> Arc<Self> {
        let source = Arc::new(Self(threads));
        metrics.register(&source);
        source
    }
}

impl Collect for ThreadMetrics {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let threads = self.0.idle_times();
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
        let in_use = threads.iter().enumerate().filter(|(index, _)| self.0.is_in_use(*index));
        let ratios: Vec<f64> = in_use.map(|(_, idle)| idle.recent_ratio).collect();
        let average = ratios.iter().sum::<f64>() / ratios.len() as f64;
        for metric in [&metrics::NETWORK_IDLE, &metrics::HANDLER_IDLE] {
            samples.push(Sample::float_gauge(metric, Vec::new(), average));
        }
    }
}
