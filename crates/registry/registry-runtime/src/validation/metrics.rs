//! The metrics of schema validation, which appear when the broker first validates a batch.

use std::sync::atomic::Ordering;

use klamm_io::metrics::{Collect, Metric, Sample};

use super::ValidatorState;
use super::accepted_schemas::ACCEPTED_SCHEMAS_MAX;
use super::parsed_schemas::PARSED_BYTES_MAX;

impl Collect for ValidatorState {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let cached_ids = self.accepted.iter().map(|cache| cache.lock().count()).max();
        let parsed = self.parsed.lock();
        samples.extend([
            Sample::counter(
                &REJECTED_RECORDS,
                Vec::new(),
                self.rejected_records.load(Ordering::Relaxed),
            ),
            Sample::counter(
                &UNDECIDED_BATCHES,
                Vec::new(),
                self.undecided_batches.load(Ordering::Relaxed),
            ),
            Sample::counter(&PARSES, Vec::new(), parsed.parses_count()),
            Sample::count(&CACHE_BYTES, Vec::new(), parsed.bytes()),
            Sample::count(&CACHE_BYTES_MAX, Vec::new(), PARSED_BYTES_MAX),
            Sample::count(&CACHED_IDS, Vec::new(), cached_ids.unwrap_or(0)),
            Sample::count(&CACHED_IDS_MAX, Vec::new(), ACCEPTED_SCHEMAS_MAX),
        ]);
    }
}

static REJECTED_RECORDS: Metric = Metric {
    name: "klamm_schema_validation_rejected_records_total",
    mbean: None,
    help: "Produced records that failed schema validation",
};
static UNDECIDED_BATCHES: Metric = Metric {
    name: "klamm_schema_validation_undecided_batches_total",
    mbean: None,
    help: "Batches that got a retriable error because the broker could not validate their schemas",
};
static PARSES: Metric = Metric {
    name: "klamm_schema_validation_parses_total",
    mbean: None,
    help: "Schemas that were parsed because they were not in the cache",
};
static CACHE_BYTES: Metric = Metric {
    name: "klamm_schema_validation_cache_bytes",
    mbean: None,
    help: "Estimated memory of the cache of parsed schemas",
};
static CACHE_BYTES_MAX: Metric = Metric {
    name: "klamm_schema_validation_cache_bytes_max",
    mbean: None,
    help: "Capacity of the cache of parsed schemas",
};
static CACHED_IDS: Metric = Metric {
    name: "klamm_schema_validation_cached_ids",
    mbean: None,
    help: "Accepted schema IDs in the fullest of the threads' caches",
};
static CACHED_IDS_MAX: Metric = Metric {
    name: "klamm_schema_validation_cached_ids_max",
    mbean: None,
    help: "Capacity of each thread's cache of accepted schema IDs",
};
