//! The metrics of the registry's topic and state. A node has them once it uses the registry.

use klamm_io::Metrics;
use klamm_io::metrics::{Counter, Gauge, Metric};

use crate::replay::Replay;

pub(crate) struct StoreMetrics {
    subjects: Gauge,
    versions: Gauge,
    ids: Gauge,
    text_bytes: Gauge,
    unreadable_records: Gauge,
    id_conflicts: Gauge,
    overtaken_keys: Gauge,
    offset: Gauge,
    pub(crate) data_loss: Gauge,
    pub(crate) pending_requests: Gauge,
    pub(crate) loads: Counter,
    pub(crate) barriers: Counter,
    pub(crate) unproven_reads: Counter,
    pub(crate) writes: Counter,
    pub(crate) write_conflicts: Counter,
    pub(crate) errors: Counter,
}

impl StoreMetrics {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        Self {
            subjects: metrics.gauge(&SUBJECTS, Vec::new()),
            versions: metrics.gauge(&VERSIONS, Vec::new()),
            ids: metrics.gauge(&IDS, Vec::new()),
            text_bytes: metrics.gauge(&TEXT_BYTES, Vec::new()),
            unreadable_records: metrics.gauge(&UNREADABLE_RECORDS, Vec::new()),
            id_conflicts: metrics.gauge(&ID_CONFLICTS, Vec::new()),
            overtaken_keys: metrics.gauge(&OVERTAKEN_KEYS, Vec::new()),
            offset: metrics.gauge(&OFFSET, Vec::new()),
            data_loss: metrics.gauge(&DATA_LOSS, Vec::new()),
            pending_requests: metrics.gauge(&PENDING_REQUESTS, Vec::new()),
            loads: metrics.counter(&LOADS, Vec::new()),
            barriers: metrics.counter(&BARRIERS, Vec::new()),
            unproven_reads: metrics.counter(&UNPROVEN_READS, Vec::new()),
            writes: metrics.counter(&WRITES, Vec::new()),
            write_conflicts: metrics.counter(&WRITE_CONFLICTS, Vec::new()),
            errors: metrics.counter(&ERRORS, Vec::new()),
        }
    }

    pub(crate) fn record(&self, replay: &Replay) {
        let set = |gauge: &Gauge, value: usize| gauge.set(value.try_into().unwrap_or(i64::MAX));
        let statistics = replay.state.statistics();
        set(&self.subjects, statistics.subjects);
        set(&self.versions, statistics.versions);
        set(&self.ids, statistics.ids);
        set(&self.text_bytes, statistics.text_bytes);
        set(&self.unreadable_records, statistics.unreadable_records);
        set(&self.id_conflicts, statistics.id_conflicts);
        set(&self.overtaken_keys, replay.overtaken_keys.len());
        self.offset.set(replay.tail.end_offset);
    }
}

macro_rules! metrics {
    ($($constant:ident $name:literal $help:literal;)*) => {
        $(static $constant: Metric = Metric { name: $name, mbean: None, help: $help };)*
    };
}

metrics! {
    SUBJECTS "klamm_schema_registry_subjects" "Subjects in the schema registry";
    VERSIONS "klamm_schema_registry_versions" "Schema versions in the schema registry";
    IDS "klamm_schema_registry_ids" "Schema IDs in the schema registry";
    TEXT_BYTES "klamm_schema_registry_text_bytes" "Size of the schema texts in memory";
    UNREADABLE_RECORDS "klamm_schema_registry_unreadable_records" "Records of _schemas that cannot be parsed";
    ID_CONFLICTS "klamm_schema_registry_id_conflicts" "Records of _schemas that assign a used ID to another schema";
    OVERTAKEN_KEYS "klamm_schema_registry_overtaken_keys" "Keys of _schemas that need a repair because another registry wrote concurrently";
    OFFSET "klamm_schema_registry_offset" "Offset up to which this node has read _schemas";
    DATA_LOSS "klamm_schema_registry_data_loss" "1 if _schemas was deleted, truncated or expired";
    PENDING_REQUESTS "klamm_schema_registry_pending_requests" "Registry requests that wait for the topic or for a decision";
    LOADS "klamm_schema_registry_loads_total" "Times that this node read _schemas from its start";
    BARRIERS "klamm_schema_registry_barriers_total" "Queries for the proven end offset of _schemas";
    UNPROVEN_READS "klamm_schema_registry_unproven_reads_total" "Reads that were served while _schemas was unavailable";
    WRITES "klamm_schema_registry_writes_total" "Batches of this node that took effect in _schemas";
    WRITE_CONFLICTS "klamm_schema_registry_write_conflicts_total" "Writes that were decided again because another batch was appended first";
    ERRORS "klamm_schema_registry_store_errors_total" "Registry requests that failed because _schemas could not be read or written";
}
