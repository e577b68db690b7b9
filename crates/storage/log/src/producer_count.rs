//! Counts the producer states of all logs, so that a broker can limit their memory without visiting its partitions.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The number of producer states in all logs. A producer counts once for each partition that it has written to.
#[derive(Debug, Default)]
pub struct ProducerCount(AtomicUsize);

/// One log's contribution to a [`ProducerCount`], subtracted on drop.
#[derive(Debug, Default)]
pub(crate) struct CountedProducers {
    total: Option<Arc<ProducerCount>>,
    count: usize,
}

impl ProducerCount {
    pub fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl CountedProducers {
    /// Sets the contribution. The shared counter is written only if the number of producers has changed.
    pub(crate) fn set(&mut self, total: &Arc<ProducerCount>, count: usize) {
        if count != self.count {
            let total = self.total.get_or_insert_with(|| total.clone());
            // Atomic addition wraps, so a wrapped difference subtracts.
            total.0.fetch_add(count.wrapping_sub(self.count), Ordering::Relaxed);
            self.count = count;
        }
    }
}

impl Drop for CountedProducers {
    fn drop(&mut self) {
        if let Some(total) = &self.total {
            total.0.fetch_sub(self.count, Ordering::Relaxed);
        }
    }
}
