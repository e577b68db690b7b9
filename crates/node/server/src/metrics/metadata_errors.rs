//! Kafka's counts of metadata errors.
//!
//! Kafka keeps running after most of these errors, whereas a Klamm node stops if it cannot load or apply a record. A failed
//! snapshot is the only one that a running node can report.

use std::sync::Arc;

use klamm_io::Metrics;
use klamm_io::metrics::{Collect, Labels, Sample};
use klamm_quorum::MetadataCache;

pub(crate) struct MetadataErrors {
    metadata: MetadataCache,
    is_broker: bool,
}

impl MetadataErrors {
    pub(super) fn for_broker(metrics: &Metrics, metadata: MetadataCache) -> Arc<Self> {
        Self::register(metrics, metadata, true)
    }

    pub(crate) fn for_controller(metrics: &Metrics, metadata: MetadataCache) -> Arc<Self> {
        Self::register(metrics, metadata, false)
    }

    fn register(metrics: &Metrics, metadata: MetadataCache, is_broker: bool) -> Arc<Self> {
        let source = Arc::new(Self { metadata, is_broker });
        metrics.register(&source);
        source
    }
}

impl Collect for MetadataErrors {
    fn collect(&self, samples: &mut Vec<Sample>) {
        // These are gauges in Kafka, which decides their names under Strimzi's reporter.
        let count = i64::try_from(self.metadata.failed_snapshots_count()).unwrap_or(i64::MAX);
        if self.is_broker {
            samples.push(Sample::gauge(&super::METADATA_LOAD_ERRORS, Labels::new(), 0));
            samples.push(Sample::gauge(&super::METADATA_APPLY_ERRORS, Labels::new(), count));
        } else {
            samples.push(Sample::gauge(&super::METADATA_ERRORS, Labels::new(), count));
        }
    }
}
