//! Detects logs that lost records between a clean shutdown and the next startup: logs that are missing or that end below
//! their checkpointed offset.
//!
//! The broker has reported a clean shutdown at registration, so the controller could prefer an incomplete replica to a
//! complete replica in an election. Before it is unfenced, the broker therefore assigns the incomplete replica to the
//! reserved directory LOST (KIP-858), which removes the replica from the ISR and the ELR. It then reports the replica's
//! real directory again. The broker's other replicas stay eligible. If the process exits between these steps, the
//! clean-shutdown marker is already gone, so the next registration reports an unclean shutdown.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use klamm_metadata::PartitionRegistration;
use klamm_types::{NodeId, Offset, PartitionId, TopicPartition, Uuid};
use parking_lot::Mutex;

use crate::directories::directory::Directory;
use crate::directories::failures::FailureHandler;
use crate::directories::log_directories::LogDirectories;
use crate::maintenance::Checkpointer;

/// Detects incomplete logs, and tracks them until the metadata shows them as lost.
#[derive(Debug)]
pub(crate) struct IncompleteLogs {
    directories: Arc<LogDirectories>,
    checkpointer: Arc<Checkpointer>,
    failures: Arc<FailureHandler>,
    /// The incomplete logs that the metadata does not show as lost yet. There is at most one entry for each log opened at
    /// startup.
    unreported: Mutex<BTreeSet<(Uuid, PartitionId)>>,
    was_any_found: AtomicBool,
}

impl IncompleteLogs {
    pub(crate) fn new(
        directories: &Arc<LogDirectories>,
        checkpointer: &Arc<Checkpointer>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            directories: directories.clone(),
            checkpointer: checkpointer.clone(),
            failures: failures.clone(),
            unreported: Mutex::default(),
            was_any_found: AtomicBool::default(),
        })
    }

    pub(crate) fn add(&self, topic_id: Uuid, partition: PartitionId) {
        self.unreported.lock().insert((topic_id, partition));
        self.was_any_found.store(true, Ordering::Relaxed);
    }

    fn was_any_found(&self) -> bool {
        self.was_any_found.load(Ordering::Relaxed)
    }

    /// Returns whether the replica of `node` must be, or must stay, assigned to the directory LOST.
    pub(crate) fn must_be_lost(
        &self,
        replica: (Uuid, PartitionId),
        registration: &PartitionRegistration,
        node: NodeId,
    ) -> bool {
        let mut unreported = self.unreported.lock();
        if registration.directory(node) != Some(Uuid::LOST_DIRECTORY) {
            return unreported.contains(&replica);
        }
        unreported.remove(&replica);
        // Kafka's controller keeps a lost replica in the ELR. The replica therefore stays assigned to LOST as long as a
        // better candidate for leadership exists.
        let is_candidate = |replica: &NodeId| registration.directory(*replica) != Some(Uuid::LOST_DIRECTORY);
        registration.elr.contains(&node) && (registration.has_leader() || registration.elr.iter().any(is_candidate))
    }

    /// Returns whether a log has lost records since a clean shutdown. The loss is logged, as is a log that disappeared after
    /// a crash. The log was just opened in the directory `own` and ends at `end`.
    pub(crate) fn has_lost_records(&self, own: &Directory, name: &TopicPartition, end: Offset) -> bool {
        // The log may have been moved by hand from the directory that has its checkpoints.
        let elsewhere = self
            .directories
            .all()
            .iter()
            .map(|other| other.end_of_missing_log(name));
        let at_clean_shutdown = elsewhere.fold(own.end_at_clean_shutdown(name), Offset::max);
        let directories = self.directories.all().iter();
        let at_crash = directories.map(|other| other.end_of_log_missing_after_crash(name));
        let expected = at_crash.fold(at_clean_shutdown, Offset::max);
        if end >= expected {
            return false;
        }
        tracing::error!(
            target: "kafka.log.LogManager",
            "{} has lost records since the shutdown: it ends at offset {end}, but its checkpoint is at offset {expected}. \
             Replicas that have the records are preferred in leader elections",
            own.log_dir().partition_dir(name).display()
        );
        end < at_clean_shutdown
    }

    /// Returns whether a log that ends at `end` may have been removed while the broker was down: it is empty, and nothing
    /// proves that it was already empty at shutdown.
    pub(crate) fn may_have_been_removed(&self, end: Offset) -> bool {
        let mut directories = self.directories.all().iter();
        end == Offset::ZERO && directories.any(|directory| directory.is_unverifiable())
    }

    /// Stops checking for lost records once all assigned logs are open, so that the empty logs of topics created later are
    /// not reported as lost. Blocks on disk I/O.
    pub(crate) fn end_verification(&self) {
        for directory in self.directories.online() {
            if let Err(error) = directory.end_verification() {
                self.failures.handle_directory_error(directory.id(), &error);
            }
        }
        if self.was_any_found() {
            // A log that lost records now has a lower recovery point, which must be checkpointed.
            self.checkpointer.checkpoint_logs();
        }
    }
}
