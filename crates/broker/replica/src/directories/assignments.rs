//! Compares each replica's actual log directory with the log directory in the metadata, and produces the directory
//! assignments to report to the controller (KIP-858).

use std::sync::Arc;

use klamm_metadata::{MetadataDelta, MetadataImage, PartitionRegistration};
use klamm_types::{Offset, Uuid};

use crate::context::BrokerContext;
use crate::directories::incomplete_logs::IncompleteLogs;
use crate::directories::log_directories::LogDirectories;
use crate::directories::move_table::MoveTable;
use crate::metadata::metadata_state::{DirectoryAssignment, MetadataState};
use crate::metadata::readiness::Readiness;
use crate::metadata::topic_table::TopicTable;
use crate::partition::Partition;

/// Partitions whose logs have been opened.
#[derive(Debug)]
pub struct NewPartitions {
    pub opened: Vec<Arc<Partition>>,
    /// The directory assignments to report to the controller, for these partitions and for moving replicas.
    pub misplaced: Vec<DirectoryAssignment>,
}

/// Computes the directory assignments that the controller does not have yet.
#[derive(Debug)]
pub(crate) struct DirectoryAssignments {
    context: Arc<BrokerContext>,
    table: Arc<TopicTable>,
    directories: Arc<LogDirectories>,
    metadata: Arc<MetadataState>,
    move_table: Arc<MoveTable>,
    incomplete_logs: Arc<IncompleteLogs>,
    readiness: Arc<Readiness>,
}

impl DirectoryAssignments {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        table: &Arc<TopicTable>,
        directories: &Arc<LogDirectories>,
        metadata: &Arc<MetadataState>,
        move_table: &Arc<MoveTable>,
        incomplete_logs: &Arc<IncompleteLogs>,
        readiness: &Arc<Readiness>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            table: table.clone(),
            directories: directories.clone(),
            metadata: metadata.clone(),
            move_table: move_table.clone(),
            incomplete_logs: incomplete_logs.clone(),
            readiness: readiness.clone(),
        })
    }

    /// Waits for and returns the partitions that were opened or moved since the last call. Cancellation-safe.
    pub(crate) async fn new_partitions(&self) -> NewPartitions {
        loop {
            let new = self.take_new();
            if !new.opened.is_empty() || !new.misplaced.is_empty() {
                return new;
            }
            self.metadata.wait_for_new().await;
        }
    }

    /// Waits until the metadata reflects this broker's reports that replicas are lost (assigned to the directory LOST) or
    /// available again. Call this before the broker is unfenced, because the controller elects leaders when it unfences the
    /// broker.
    pub(crate) async fn wait_until_lost_replicas_reported(&self) {
        let is_pending = |partition: &Arc<Partition>, image: &MetadataImage| {
            self.misplaced(partition, image).is_some_and(|assignment| {
                let registration = image.topics.partition(assignment.topic_id, assignment.partition);
                let registered = registration.and_then(|registration| registration.directory(self.context.node_id));
                assignment.directory == Uuid::LOST_DIRECTORY || registered == Some(Uuid::LOST_DIRECTORY)
            })
        };
        let is_reported = || {
            let image = self.metadata.lock().image.clone();
            !self.table.all().iter().any(|partition| is_pending(partition, &image))
        };
        self.readiness.wait_until(is_reported).await;
    }

    /// Returns corrections for the replicas that `delta` assigns to a log directory other than their actual one.
    pub(crate) fn reassigned(&self, delta: &MetadataDelta, image: &MetadataImage) -> Vec<DirectoryAssignment> {
        let reassigned = delta.changed_partitions().filter(|change| {
            let directory = |registration: &PartitionRegistration| registration.directory(self.context.node_id);
            let after = change.after.and_then(directory);
            // Also check replicas that are assigned to the directory LOST, because a change of the ELR or the leader can
            // allow them to report their real directory again.
            after != change.before.and_then(directory) || after == Some(Uuid::LOST_DIRECTORY)
        });
        let hosted = reassigned.filter_map(|change| self.table.identified(change.topic.id, change.partition));
        let corrections = hosted.filter_map(|partition| self.misplaced(&partition, image));
        // A later assignment of a replica replaces an earlier one.
        let mut assignments = self.election_triggers(delta);
        assignments.extend(corrections);
        assignments
    }

    /// Repeats the assignments that returned a replica from an offline alias but left its partition without a leader.
    /// Kafka's controller elects a replica only if it was online before the request.
    fn election_triggers(&self, delta: &MetadataDelta) -> Vec<DirectoryAssignment> {
        let node = self.context.node_id;
        let triggers = delta.changed_partitions().filter_map(|change| {
            let directory = change.after.filter(|after| !after.has_leader())?.directory(node)?;
            let has_returned = change.before?.directory(node) == Some(directory.offline_alias());
            let partition = self.table.identified(change.topic.id, change.partition)?;
            (has_returned && self.move_table.reported_directory(&partition) == directory).then_some(
                DirectoryAssignment {
                    topic_id: change.topic.id,
                    partition: change.partition,
                    directory,
                },
            )
        });
        triggers.collect()
    }

    fn take_new(&self) -> NewPartitions {
        let mut progress = self.metadata.lock();
        let opened = std::mem::take(&mut progress.new);
        let misplaced = opened
            .iter()
            .filter_map(|partition| self.misplaced(partition, &progress.image));
        let mut misplaced: Vec<DirectoryAssignment> = misplaced.collect();
        misplaced.append(&mut progress.relocated);
        NewPartitions { opened, misplaced }
    }

    /// Returns the assignment to report if the replica's log directory differs from the one in the metadata.
    fn misplaced(&self, partition: &Partition, image: &MetadataImage) -> Option<DirectoryAssignment> {
        if !image.metadata_version().supports_directory_assignment() || !partition.is_online() {
            return None;
        }
        let topic_id = partition.topic_id();
        let id = partition.name().partition;
        let registration = image.topics.partition(topic_id, id)?;
        let registered = registration.directory(self.context.node_id)?;
        let is_incomplete = self
            .incomplete_logs
            .must_be_lost((topic_id, id), registration, self.context.node_id);
        // If an empty log replaces a log whose directory was removed, first report the replica as lost, so that the
        // controller does not elect it as the last known leader. The real directory is reported once the metadata shows the
        // replica as lost.
        let is_removed = !registered.is_reserved()
            && self
                .directories
                .get(self.directories.resolve_alias(registered))
                .is_none();
        let directory = if is_incomplete || (is_removed && partition.log_end_offset() == Some(Offset::ZERO)) {
            Uuid::LOST_DIRECTORY
        } else if partition.disk().is_suspended() && registered == partition.directory_id().offline_alias() {
            registered
        } else {
            self.move_table.reported_directory(partition)
        };
        let is_moving_there = || {
            self.move_table
                .copy_of(partition)
                .is_some_and(|copy| copy.directory_id() == registered)
        };
        (directory != registered && !is_moving_there()).then_some(DirectoryAssignment {
            topic_id,
            partition: id,
            directory,
        })
    }
}
