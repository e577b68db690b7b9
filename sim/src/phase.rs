//! Signals the start of the liveness phase, in which clients stop misbehaving and the cluster must serve them all.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use klamm_io::time;

/// The phase of a run. Clones share the same flags.
#[derive(Clone, Debug, Default)]
pub struct Phase {
    is_liveness: Arc<AtomicBool>,
    are_topics_frozen: Arc<AtomicBool>,
    is_load_reduced: Arc<AtomicBool>,
    is_disk_hanging: Arc<AtomicBool>,
}

impl Phase {
    pub fn start_liveness(&self) {
        self.is_liveness.store(true, Ordering::Relaxed);
    }

    pub fn is_liveness(&self) -> bool {
        self.is_liveness.load(Ordering::Relaxed)
    }

    pub fn set_disk_hanging(&self, is_hanging: bool) {
        self.is_disk_hanging.store(is_hanging, Ordering::Relaxed);
    }

    pub fn is_disk_hanging(&self) -> bool {
        self.is_disk_hanging.load(Ordering::Relaxed)
    }

    /// Stops or resumes the admin client's changes. The balancer cannot converge while topics keep changing.
    pub fn freeze_topics(&self, is_frozen: bool) {
        self.are_topics_frozen.store(is_frozen, Ordering::Relaxed);
    }

    pub fn are_topics_frozen(&self) -> bool {
        self.are_topics_frozen.load(Ordering::Relaxed)
    }

    /// Pauses or resumes the plain and idempotent producers and the reassignments. A fetch returns at most one segment, so
    /// with tiny segments and a slow network, the producers can outrun a checker or a follower.
    pub fn reduce_load(&self, is_reduced: bool) {
        self.is_load_reduced.store(is_reduced, Ordering::Relaxed);
    }

    pub async fn wait_while_load_is_reduced(&self) {
        while self.is_load_reduced.load(Ordering::Relaxed) {
            time::sleep(Duration::from_millis(100)).await;
        }
    }
}
