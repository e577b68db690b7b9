//! The current metadata image of the replica manager, and the unfinished disk work that metadata changes have caused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_io::watch;
use klamm_metadata::{MetadataImage, PartitionRegistration};
use klamm_types::{NodeId, PartitionId, TopicPartition, Uuid};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::metadata::mirror_state::MirrorStateReader;
use crate::partition::Partition;

/// The log directory of a replica, reported to the controller when it differs from the metadata (KIP-858).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryAssignment {
    pub topic_id: Uuid,
    pub partition: PartitionId,
    /// The ID of the log directory.
    pub directory: Uuid,
}

/// Shares the progress of metadata changes between the replica manager, which applies them, and the background tasks.
#[derive(Debug)]
pub(crate) struct MetadataState {
    state: Mutex<MetadataProgress>,
    /// Notified when the logs of new partitions are open or a directory assignment is queued.
    has_new: Notify,
    /// The sequence number below which all disk work for metadata changes has finished.
    finished_below: watch::Sender<u64>,
}

/// Tracks a disk work task. Dropping it marks the task as finished, even if a shutdown timeout aborts the task.
pub(crate) struct DiskTaskGuard {
    metadata: Arc<MetadataState>,
    number: u64,
}

impl Drop for DiskTaskGuard {
    fn drop(&mut self) {
        let mut progress = self.metadata.lock();
        progress.running.remove(&self.number);
        self.metadata.finished_below.send_replace(progress.finished_below());
    }
}

impl MetadataState {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            has_new: Notify::new(),
            finished_below: watch::Sender::new(0),
        })
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, MetadataProgress> {
        self.state.lock()
    }

    /// Signals that there are new partitions or directory assignments.
    pub(crate) fn notify_new(&self) {
        self.has_new.notify_one();
    }

    /// Waits for [`Self::notify_new`].
    pub(crate) async fn wait_for_new(&self) {
        self.has_new.notified().await;
    }

    /// Registers a disk work task that is about to start.
    pub(crate) fn register_task(self: &Arc<Self>) -> DiskTaskGuard {
        DiskTaskGuard {
            number: self.lock().register_task(),
            metadata: self.clone(),
        }
    }

    /// Queues a replica's new directory assignment for the controller.
    pub(crate) fn report_directory(&self, partition: &Partition, directory: Uuid) {
        self.lock().relocated.push(DirectoryAssignment {
            topic_id: partition.topic_id(),
            partition: partition.name().partition,
            directory,
        });
        self.notify_new();
    }

    /// Returns the log directory that the metadata assigns to the replica on `node`, or `None` if the metadata has no
    /// assignment for that replica.
    pub(crate) fn registered_directory(&self, partition: &Partition, node: NodeId) -> Option<Uuid> {
        let progress = self.lock();
        let image = progress.image();
        if !image.metadata_version().supports_directory_assignment() {
            return None;
        }
        let registration = image
            .topics
            .partition(partition.topic_id(), partition.name().partition)?;
        registration.directory(node)
    }

    /// Waits until the disk work for all metadata changes so far has finished.
    pub(crate) async fn settled(&self) {
        let until = self.lock().tasks_count;
        let mut ended = self.finished_below.subscribe();
        // The wait cannot fail, because the sender lives as long as `self`.
        let _ = ended.wait_for(|below| *below >= until).await;
    }
}

/// The progress of applying metadata changes to the disks.
#[derive(Debug, Default)]
pub(crate) struct MetadataProgress {
    /// The newest metadata image, which determines the leader or follower role of every partition.
    pub(crate) image: MetadataImage,
    pub(crate) mirrors: MirrorStateReader,
    /// The partitions with disk work in progress. There is at most one entry for each partition in the metadata or in the
    /// topic table.
    pub(crate) busy: BTreeMap<TopicPartition, DiskJob>,
    /// Whether the metadata has reached the registration of this broker process. No log is opened or changed until then.
    pub(crate) is_registered: bool,
    /// Whether the metadata is at least as new as the data on the disks. Only then does a partition directory that the
    /// metadata does not list count as a stray.
    pub(crate) is_complete: bool,
    /// Incremented by every change that may affect log settings.
    pub(crate) settings_version: u64,
    /// Partitions opened since the last call to `ReplicaManager::new_partitions`.
    pub(crate) new: Vec<Arc<Partition>>,
    /// Directory assignments of moving replicas, reported together with the new partitions.
    pub(crate) relocated: Vec<DirectoryAssignment>,
    tasks_count: u64,
    running: BTreeSet<u64>,
}

/// The kind of disk work in progress for a partition. An opening names its log directory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DiskJob {
    Open(Uuid),
    /// The log is being opened again after an attempt ran out of disk space or file descriptors.
    Retry(Uuid),
    Remove,
    /// The partition's directories, in any log directory, are being checked for whether they are strays.
    StrayCheck,
}

impl MetadataProgress {
    pub(crate) fn image(&self) -> &MetadataImage {
        &self.image
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Queues directory assignments for the controller.
    pub(crate) fn add_assignments(&mut self, assignments: impl IntoIterator<Item = DirectoryAssignment>) {
        self.relocated.extend(assignments);
    }

    /// Marks the openings of these partitions as retries.
    pub(crate) fn mark_retries(&mut self, names: &[TopicPartition]) {
        for name in names {
            if let Some(job) = self.busy.get_mut(name)
                && let DiskJob::Open(directory) = *job
            {
                *job = DiskJob::Retry(directory);
            }
        }
    }

    pub(crate) fn busy_count(&self) -> usize {
        self.busy.len()
    }

    /// Records that the metadata is now at least as new as the data on the disks. Returns the entries of `found` that have
    /// no disk work in progress, and marks them as busy.
    pub(crate) fn mark_complete<T>(&mut self, mut found: Vec<(T, TopicPartition)>) -> Vec<(T, TopicPartition)> {
        self.is_complete = true;
        found.retain(|(_, name)| !self.busy.contains_key(name));
        self.busy
            .extend(found.iter().map(|(_, name)| (name.clone(), DiskJob::StrayCheck)));
        found
    }

    /// Returns whether a directory with this name and topic ID, if known, belongs to a partition assigned to `node`.
    pub(crate) fn is_assigned(&self, name: &TopicPartition, topic_id: Option<Uuid>, node: NodeId) -> bool {
        let registration = match topic_id {
            Some(id) => self.image.topics.partition(id, name.partition),
            None => self
                .assigned_partition(name, node)
                .map(|(_, registration)| registration),
        };
        registration.is_some_and(|registration| registration.replicas.contains(&node))
    }

    /// Whether the metadata has such a partition.
    pub(crate) fn has_partition(&self, name: &TopicPartition) -> bool {
        let topic = self.image.topics.get_by_name(&name.topic);
        topic.is_some_and(|topic| topic.partition(name.partition).is_some())
    }

    /// Returns the topic ID and registration of the partition if it is assigned to `node`.
    pub(crate) fn assigned_partition(
        &self,
        name: &TopicPartition,
        node: NodeId,
    ) -> Option<(Uuid, &PartitionRegistration)> {
        let topic = self.image.topics.get_by_name(&name.topic)?;
        let registration = topic.partition(name.partition)?;
        registration
            .replicas
            .contains(&node)
            .then_some((topic.id, registration))
    }

    /// Registers a task that is about to start and returns its sequence number.
    fn register_task(&mut self) -> u64 {
        let number = self.tasks_count;
        self.tasks_count += 1;
        self.running.insert(number);
        number
    }

    /// Returns the sequence number below which all tasks have finished.
    fn finished_below(&self) -> u64 {
        self.running.first().copied().unwrap_or(self.tasks_count)
    }
}
