//! Marks a partition whose batches a connection has stored ahead of an earlier response, and has not answered yet (decision 5).
//!
//! All replicas recognized every retry when those batches were stored. A reassignment can add one that does not, such as a
//! Kafka broker. It must not become the leader before the producers have their responses, so it stays out of the ISR until then.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use super::Partition;

/// The mark of one connection, which ends on drop.
#[derive(Debug)]
pub struct StoredAhead(Arc<Partition>);

/// The number of a partition's marks.
#[derive(Debug, Default)]
pub(super) struct StoredAheadCount(AtomicU32);

impl StoredAhead {
    pub fn new(partition: Arc<Partition>) -> Self {
        partition.stored_ahead.0.fetch_add(1, Ordering::Relaxed);
        Self(partition)
    }
}

impl Drop for StoredAhead {
    fn drop(&mut self) {
        self.0.stored_ahead.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl StoredAheadCount {
    pub(super) fn is_zero(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }
}
