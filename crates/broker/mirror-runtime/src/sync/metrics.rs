//! The metrics of one mirror's metadata sync. Only the lease holder has them.

use klamm_io::Metrics;
use klamm_io::metrics::{Counter, Gauge, Metric};

pub(super) struct SyncMetrics {
    pub(super) rounds: Counter,
    pub(super) problems: Gauge,
    pub(super) history_bytes: Gauge,
}

impl SyncMetrics {
    pub(super) fn new(metrics: &Metrics, mirror: &str) -> Self {
        let labels = || vec![("mirror", mirror.to_owned())];
        Self {
            rounds: metrics.counter(&ROUNDS, labels()),
            problems: metrics.gauge(&PROBLEMS, labels()),
            history_bytes: metrics.gauge(&HISTORY_BYTES, labels()),
        }
    }
}

static ROUNDS: Metric = Metric {
    name: "klamm_mirror_sync_rounds_total",
    mbean: None,
    help: "Finished rounds of the metadata sync",
};
static PROBLEMS: Metric = Metric {
    name: "klamm_mirror_sync_problems",
    mbean: None,
    help: "Problems in the last round of the metadata sync",
};
static HISTORY_BYTES: Metric = Metric {
    name: "klamm_mirror_sync_history_bytes",
    mbean: None,
    help: "Memory for the sync's copy of __klamm_mirror",
};
