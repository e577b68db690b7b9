//! The replica moves between log directories that are in progress. The `moves` module performs them. Checkpoints, compaction
//! and failure handling look up future replicas here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use klamm_io::{Blocking, LogRateLimiter};
use klamm_log::PartitionLog;
use klamm_types::{PartitionId, Uuid};
use parking_lot::Mutex;

use crate::partition::Partition;
use crate::partition::waiting::Wake;

#[derive(Debug, Default)]
pub(crate) struct MoveTable {
    /// The moves in progress, at most one for each replica of this broker.
    running: Mutex<BTreeMap<(Uuid, PartitionId), Arc<Move>>>,
}

/// A move of one replica to another log directory.
#[derive(Debug)]
pub(crate) struct Move {
    pub(crate) replica: Arc<Partition>,
    /// The future replica.
    pub(crate) copy: Arc<Partition>,
    /// The old log after the swap, until it is renamed for deletion.
    pub(crate) replaced: Mutex<Option<Box<PartitionLog>>>,
    /// Whether the future log has caught up once. From then on, the new directory is reported to the controller.
    pub(crate) was_caught_up: AtomicBool,
    /// Rate-limits reports of the new directory to the controller.
    pub(crate) report_limiter: LogRateLimiter,
    pub(crate) wake: Wake,
}

impl MoveTable {
    /// Registers a move of `replica` to the future replica `copy`.
    pub(crate) fn insert(&self, replica: Arc<Partition>, copy: Arc<Partition>) -> Arc<Move> {
        let key = key(&replica);
        let moving = Arc::new(Move {
            replica,
            copy,
            replaced: Mutex::default(),
            was_caught_up: AtomicBool::new(false),
            report_limiter: LogRateLimiter::new(),
            wake: Wake::new(),
        });
        self.running.lock().insert(key, moving.clone());
        moving
    }

    pub(crate) fn all(&self) -> Vec<Arc<Move>> {
        self.running.lock().values().cloned().collect()
    }

    /// Unregisters the replica's move, if any.
    pub(crate) fn end(&self, replica: &Partition) -> Option<Arc<Move>> {
        let ended = self.running.lock().remove(&key(replica))?;
        ended.wake.wake();
        Some(ended)
    }

    /// Unregisters exactly this move. If the replica has a newer move by now, that move stays registered.
    pub(crate) fn remove_exact(&self, moving: &Move) {
        let mut running = self.running.lock();
        let key = key(&moving.replica);
        if running.get(&key).is_some_and(|known| std::ptr::eq(&**known, moving)) {
            running.remove(&key);
        }
    }

    pub(crate) fn of(&self, replica: &Partition) -> Option<Arc<Move>> {
        self.running.lock().get(&key(replica)).cloned()
    }

    /// Returns the future replica if the replica is being moved.
    pub(crate) fn copy_of(&self, replica: &Partition) -> Option<Arc<Partition>> {
        self.of(replica).map(|moving| moving.copy.clone())
    }

    /// Returns the directory to report to the controller, which is the destination once the future log has caught up.
    pub(crate) fn reported_directory(&self, replica: &Partition) -> Uuid {
        let moving = self
            .of(replica)
            .filter(|moving| moving.was_caught_up.load(Ordering::Relaxed));
        moving.map_or_else(|| replica.directory_id(), |moving| moving.copy.directory_id())
    }

    pub(crate) fn copies(&self) -> Vec<Arc<Partition>> {
        self.running.lock().values().map(|moving| moving.copy.clone()).collect()
    }
}

impl Move {
    /// Takes the future log, or the old log if the swap has just happened.
    pub(crate) fn take_logs(&self, blocking: Blocking) -> Vec<PartitionLog> {
        // Take the future log first. A swap in progress has the future log, so this call waits until the swap is done.
        let copy = self.copy.resign_blocking(blocking);
        let replaced = self.replaced.lock().take();
        copy.into_iter().chain(replaced).map(|log| *log).collect()
    }
}

fn key(replica: &Partition) -> (Uuid, PartitionId) {
    (replica.topic_id(), replica.name().partition)
}
