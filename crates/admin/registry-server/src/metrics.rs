//! Metrics of the schema registry's requests, buffers and cached credentials.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_io::Metrics;
use klamm_io::metrics::{Counter, Histogram, Metric};
use parking_lot::Mutex;

/// The number and the duration of requests. Clients choose neither label, so the number of series is limited.
pub(crate) struct RequestMetrics {
    metrics: Metrics,
    series: Mutex<BTreeMap<OperationAndStatus, (Counter, Histogram)>>,
}

type OperationAndStatus = (&'static str, u16);

impl RequestMetrics {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        Self {
            metrics: metrics.clone(),
            series: Mutex::default(),
        }
    }

    pub(crate) fn record(&self, operation: &'static str, status: u16, duration: Duration) {
        let mut series = self.series.lock();
        let (requests, durations) = series.entry((operation, status)).or_insert_with(|| {
            let label = ("operation", operation.to_owned());
            let requests = self
                .metrics
                .counter(&REQUESTS, vec![label.clone(), ("status", status.to_string())]);
            (requests, self.metrics.histogram(&REQUEST_TIME, vec![label]))
        });
        requests.add(1);
        durations.record(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
    }
}

macro_rules! metrics {
    ($($name:ident $text:literal $help:literal;)*) => {
        $(pub(crate) static $name: Metric = Metric { name: $text, mbean: None, help: $help };)*
    };
}

metrics! {
    REQUESTS "klamm_schema_registry_requests_total" "Number of requests to the schema registry, by operation and HTTP status";
    REQUEST_TIME "klamm_schema_registry_request_time_microseconds" "Time from the arrival of a request until its response is ready";
    BUFFER_BYTES "klamm_schema_registry_buffer_bytes" "Bytes reserved for the bodies of large requests or responses";
    BUFFER_BYTES_MAX "klamm_schema_registry_buffer_bytes_max"
        "Maximum bytes for large bodies; at the limit, requests wait and responses are replaced by status 503";
    CREDENTIALS "klamm_schema_registry_cached_credentials" "Number of verified passwords and tokens in the cache";
    CREDENTIALS_MAX "klamm_schema_registry_cached_credentials_max"
        "Maximum number of cached passwords and tokens; a further one evicts another";
}
