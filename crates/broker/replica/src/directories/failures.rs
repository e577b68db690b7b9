//! Handles log errors: takes failed log directories and single replicas offline, and reports corrupt segments to the
//! scrubber.
//!
//! A replica can be unusable although its log directory is healthy, because the log cannot be opened or violated an
//! invariant. The controller only knows about failed directories, so it would keep electing such a replica. The broker
//! therefore assigns the replica to the reserved directory LOST (KIP-858), which Kafka's controllers understand too. The
//! replica leaves the ISR and is not elected until the broker has opened the log and reported its real directory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use klamm_io::{Blocking, is_out_of_descriptors, watch};
use klamm_log::{LogError, PartitionLog};
use klamm_metadata::MetadataImage;
use klamm_types::{TopicPartition, Uuid};

use crate::context::BrokerContext;
use crate::directories::directory::Directory;
use crate::directories::log_directories::LogDirectories;
use crate::directories::move_table::MoveTable;
use crate::fetcher::fetcher_table::FetcherTable;
use crate::maintenance::corrupt_segments::CorruptSegments;
use crate::metadata::metadata_state::{DirectoryAssignment, MetadataState};
use crate::metadata::topic_table::TopicTable;
use crate::partition::Partition;

/// Receives the log errors of requests and background tasks.
#[derive(Debug)]
pub(crate) struct FailureHandler {
    context: Arc<BrokerContext>,
    table: Arc<TopicTable>,
    directories: Arc<LogDirectories>,
    metadata: Arc<MetadataState>,
    move_table: Arc<MoveTable>,
    fetcher_table: Arc<FetcherTable>,
    corrupt_segments: Arc<CorruptSegments>,
    /// The IDs of the directories that have failed.
    offline: watch::Sender<Vec<Uuid>>,
    /// The number of partitions that were taken offline because they violated an invariant.
    invariant_violations: AtomicU64,
}

impl FailureHandler {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        table: &Arc<TopicTable>,
        directories: &Arc<LogDirectories>,
        metadata: &Arc<MetadataState>,
        move_table: &Arc<MoveTable>,
        fetcher_table: &Arc<FetcherTable>,
        corrupt_segments: &Arc<CorruptSegments>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            table: table.clone(),
            directories: directories.clone(),
            metadata: metadata.clone(),
            move_table: move_table.clone(),
            fetcher_table: fetcher_table.clone(),
            corrupt_segments: corrupt_segments.clone(),
            offline: watch::Sender::new(Vec::new()),
            invariant_violations: AtomicU64::default(),
        })
    }

    pub(crate) fn invariant_violations(&self) -> u64 {
        self.invariant_violations.load(Ordering::Relaxed)
    }

    /// Returns a watch on the IDs of the failed log directories.
    pub(crate) fn watch_offline(&self) -> watch::Receiver<Vec<Uuid>> {
        self.offline.subscribe()
    }

    /// Handles a log error: a disk failure takes the whole directory offline, and a corrupt segment is scrubbed.
    pub(crate) fn log_failed(&self, partition: &Partition, error: &LogError) {
        if let LogError::InvariantViolated(violation) = error {
            return self.take_offline(partition, violation);
        }
        if let Some(segment) = error.corrupt_segment() {
            self.corrupt_segments.add_suspect(partition, segment);
        }
        // Identify the directory by the path in the error: a read that started before the replica moved may report a
        // failure of the replica's previous log directory.
        let named = error.failed_path().and_then(|path| self.directories.containing(path));
        let id = named.map_or_else(|| partition.directory_id(), |directory| directory.id());
        self.handle_directory_error(id, error);
    }

    /// Calls [`Self::fail_directory`] if the error is a disk failure. Running out of file descriptors loses no data, so it
    /// does not take the directory offline.
    pub(crate) fn handle_directory_error(&self, id: Uuid, error: &LogError) {
        if error.is_disk_failure() {
            self.fail_directory(id, &error.to_string());
        }
    }

    /// Takes a directory offline with all its partitions, which return a storage error from then on.
    pub(crate) fn fail_directory(&self, id: Uuid, reason: &str) {
        let Some(directory) = self.directories.get(id) else {
            return;
        };
        if !directory.fail(reason) {
            return;
        }
        let path = directory.log_dir().path().display();
        tracing::error!(target: "kafka.log.LogManager", "Stopping serving logs in dir {path}: {reason}");
        for partition in self.table.all().into_iter().chain(self.move_table.copies()) {
            // A concurrent move checks its destination after the swap.
            if partition.fail_in(id) {
                self.stop_fetching(&partition);
            }
        }
        self.offline.send_modify(|offline| offline.push(id));
    }

    /// Stops fetching a partition whose log is offline, so that the leader no longer considers this replica to be in sync.
    pub(crate) fn stop_fetching(&self, partition: &Arc<Partition>) {
        if let Some(leader) = partition.followed() {
            self.fetcher_table.remove_partition(partition, leader);
        }
    }

    /// Runs `work` on a log and takes its directory offline if the disk fails.
    pub(crate) fn run_on_log(
        &self,
        blocking: Blocking,
        partition: &Partition,
        work: impl FnOnce(&mut PartitionLog) -> Result<(), LogError>,
    ) {
        if let Some(Err(e)) = partition.with_log(blocking, work) {
            self.handle_maintenance_error(partition, &e);
        }
    }

    pub(crate) fn handle_maintenance_error(&self, partition: &Partition, error: &LogError) {
        tracing::error!(partition = %partition.name(), error = %error, "log maintenance failed");
        self.log_failed(partition, error);
    }

    /// Makes renames in a log directory durable, and takes it offline if that fails.
    pub(crate) fn sync_renames(&self, directory: &Directory) {
        // Without a sync, the next start may find the renamed directories under their old names.
        if let Err(e) = self.context.io.disk.sync_dir(directory.log_dir().path())
            && !is_out_of_descriptors(&e)
        {
            self.fail_directory(directory.id(), &format!("cannot sync a log directory: {e}"));
        }
    }

    /// Takes a partition offline until the next start because it violated an invariant. Its files are not changed.
    fn take_offline(&self, partition: &Partition, violation: &str) {
        let Some(log) = partition.go_offline() else {
            return;
        };
        self.invariant_violations.fetch_add(1, Ordering::Relaxed);
        tracing::error!(
            target: "kafka.cluster.Partition",
            "Taking partition {} offline on broker {} because an invariant was violated: {violation}. Restart the broker to \
             recover {}, and report this as a bug",
            partition.name(), self.context.node_id, log.dir().display()
        );
        if let Some(directory) = self.directories.get(partition.directory_id()) {
            directory.keep_abandoned_log(partition.name(), &log);
            self.context.work.mark_checkpoints_stale();
        }
        let hosted = self.table.identified(partition.topic_id(), partition.name().partition);
        if let Some(hosted) = hosted {
            self.stop_fetching(&hosted);
        }
        let mut progress = self.metadata.lock();
        let assignment = self.report_unavailable(progress.image(), partition.name());
        progress.add_assignments(assignment);
        self.metadata.notify_new();
    }

    /// Returns the directory assignment that keeps the controller from electing this broker's replica, or `None` if the
    /// controller already knows that the replica is offline. If the metadata version does not support directory
    /// assignments, takes the whole log directory offline instead, as Kafka does.
    pub(crate) fn report_unavailable(
        &self,
        image: &MetadataImage,
        name: &TopicPartition,
    ) -> Option<DirectoryAssignment> {
        if !image.metadata_version().supports_directory_assignment() {
            for directory in self.directories.all().iter().filter(|directory| directory.has(name)) {
                self.fail_directory(directory.id(), &format!("the log of {name} cannot be used"));
            }
            return None;
        }
        let topic = image.topics.get_by_name(&name.topic)?;
        let is_electable = match topic.partition(name.partition)?.directory(self.context.node_id)? {
            Uuid::UNASSIGNED_DIRECTORY | Uuid::MIGRATING_DIRECTORY => true,
            assigned => self
                .directories
                .get(assigned)
                .is_some_and(|directory| directory.is_online()),
        };
        is_electable.then_some(DirectoryAssignment {
            topic_id: topic.id,
            partition: name.partition,
            directory: Uuid::LOST_DIRECTORY,
        })
    }
}
