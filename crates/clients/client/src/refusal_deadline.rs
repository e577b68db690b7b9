//! Ends the retries of a command whose bootstrap servers refuse connections, because that usually means a wrong address or a
//! stopped cluster. A cluster that has accepted one connection is restarting, so it gets the normal retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use klamm_io::Monotonic;

/// The time from which a call fails if all bootstrap servers refuse connections. Clones share their state, so that a
/// command's later clients also retry.
#[derive(Clone, Debug)]
pub struct RefusalDeadline {
    deadline: Monotonic,
    is_canceled: Arc<AtomicBool>,
}

impl RefusalDeadline {
    pub fn new(deadline: Monotonic) -> Self {
        Self {
            deadline,
            is_canceled: Arc::default(),
        }
    }

    pub(crate) fn cancel(&self) {
        self.is_canceled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_expired(&self, now: Monotonic) -> bool {
        now >= self.deadline && !self.is_canceled.load(Ordering::Relaxed)
    }
}
