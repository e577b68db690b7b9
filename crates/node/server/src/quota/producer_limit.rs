//! Limits the memory of producer state by assigning no new producer IDs while a broker has too many.
//!
//! The limit never removes state or rejects a batch, because either could duplicate or reorder records. See
//! docs/decisions/0038-memory-limits.md.

use std::sync::Arc;

use klamm_config::{NodeConfig, keys};
use klamm_io::metrics::{Counter, Gauge};
use klamm_io::{Clock, Io, LogRateLimiter};
use klamm_types::ErrorCode;

use crate::metrics;

#[derive(Debug)]
pub(crate) struct ProducerLimit {
    count_max: usize,
    /// Keeps the limit's metric registered.
    _count_max_gauge: Gauge,
    rejections: Counter,
    log_limiter: LogRateLimiter,
    clock: Arc<dyn Clock>,
}

impl ProducerLimit {
    /// Returns the limit of `klamm.producer.id.max.count`, or `None` if producer IDs are unlimited.
    pub(crate) fn new(io: &Io, config: &NodeConfig) -> Option<Self> {
        let default_count_max = io.memory_limit.map(|limit| limit / MEMORY_LIMIT_BYTES_PER_PRODUCER);
        let configured = config.buffer_bytes(keys::KLAMM_PRODUCER_ID_MAX_COUNT, default_count_max);
        let count_max = usize::try_from(configured).ok()?;
        let count_max_gauge = io.metrics.gauge(&metrics::PRODUCER_IDS_MAX, Vec::new());
        count_max_gauge.set(configured);
        Some(Self {
            count_max,
            _count_max_gauge: count_max_gauge,
            rejections: io.metrics.counter(&metrics::PRODUCER_ID_REJECTIONS, Vec::new()),
            log_limiter: LogRateLimiter::new(),
            clock: io.clock.clone(),
        })
    }

    /// Checks whether a broker with `count` producer IDs may assign another one. Fails with COORDINATOR_LOAD_IN_PROGRESS,
    /// which Kafka also returns while it has no ID to assign, so clients retry it.
    pub(crate) fn check(&self, count: usize) -> Result<(), ErrorCode> {
        if count < self.count_max {
            return Ok(());
        }
        self.rejections.add(1);
        if self.log_limiter.is_due(self.clock.monotonic()) {
            tracing::warn!(
                count,
                limit = self.count_max,
                "new idempotent producers must wait, because this broker has too many producer IDs; reuse producers, lower \
                 producer.id.expiration.ms or raise klamm.producer.id.max.count"
            );
        }
        Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }
}

/// A producer's state in one partition takes about 250 bytes, so by default they use a quarter of the cgroup's memory limit.
const MEMORY_LIMIT_BYTES_PER_PRODUCER: u64 = 1024;
