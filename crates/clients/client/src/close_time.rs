//! Records when a server last closed a connection in an orderly way.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Clock, Monotonic};
use parking_lot::Mutex;

/// The time at which any of the connections that share this value last read EOF. A reset does not count.
#[derive(Debug)]
pub struct CloseTime {
    clock: Arc<dyn Clock>,
    closed_at: Mutex<Option<Monotonic>>,
}

impl CloseTime {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            closed_at: Mutex::default(),
        }
    }

    pub fn is_within(&self, period: Duration) -> bool {
        self.closed_at
            .lock()
            .is_some_and(|at| self.clock.monotonic().since(at) <= period)
    }

    pub(crate) fn record(&self) {
        *self.closed_at.lock() = Some(self.clock.monotonic());
    }
}
