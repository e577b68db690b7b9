//! Takes the replicas of a hung disk out of their ISRs, and returns them when the disk responds.
//!
//! The broker assigns the replicas to the log directory's offline alias, and later to the directory again (KIP-858). Each check
//! derives the assignments from the metadata, so lost requests are repeated. No partition is locked.

use std::sync::Arc;
use std::time::Duration;

use klamm_metadata::{MetadataImage, PartitionRegistration};
use klamm_types::{NodeId, Uuid};

use crate::context::BrokerContext;
use crate::directory::Directory;
use crate::metadata_state::DirectoryAssignment;
use crate::move_table::MoveTable;
use crate::partition::Partition;
use crate::topic_table::TopicTable;

#[derive(Debug)]
pub struct DiskFailover {
    context: Arc<BrokerContext>,
    table: Arc<TopicTable>,
    move_table: Arc<MoveTable>,
    disks: Vec<(Arc<Directory>, Suspension)>,
    timeout: Duration,
}

#[derive(Debug, Default)]
pub struct FailoverActions {
    /// The assignments to offline aliases, which only a Klamm controller may receive.
    pub suspensions: Vec<DirectoryAssignment>,
    /// The assignments that return replicas to their directories.
    pub assignments: Vec<DirectoryAssignment>,
    /// Whether assignments have not moved all leaderships that have a successor, so that the whole broker must resign.
    pub needs_fencing: bool,
}

/// The failover state of one disk.
#[derive(Debug, Default)]
struct Suspension {
    /// The number of checks without a stall that must pass before the suspension ends.
    checks_left: u32,
    /// The value of `checks_left` during a stall. It doubles with each suspension.
    hold_checks: u32,
    /// Whether the metadata may have replicas under the alias.
    has_aliases: bool,
}

impl Suspension {
    /// Records a check and returns whether the disk is suspended.
    fn update(&mut self, has_timed_out: bool, is_stalled: bool) -> bool {
        if has_timed_out && self.checks_left == 0 {
            self.hold_checks = (self.hold_checks * 2).clamp(HOLD_CHECKS_MIN, HOLD_CHECKS_MAX);
            self.has_aliases = true;
        }
        self.checks_left = if has_timed_out || (is_stalled && self.checks_left > 0) {
            self.hold_checks
        } else {
            self.checks_left.saturating_sub(1)
        };
        self.checks_left > 0
    }
}

impl DiskFailover {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        table: &Arc<TopicTable>,
        move_table: &Arc<MoveTable>,
        directories: &[Arc<Directory>],
        timeout: Duration,
    ) -> Self {
        Self {
            context: context.clone(),
            table: table.clone(),
            move_table: move_table.clone(),
            disks: directories
                .iter()
                .map(|directory| (directory.clone(), Suspension::default()))
                .collect(),
            timeout,
        }
    }

    /// Suspends and resumes disks. Call it once a second. If it returns `true`, load the metadata and call [`Self::plan`].
    pub fn check_disks(&mut self) -> bool {
        for (directory, suspension) in &mut self.disks {
            let (disk, path) = (directory.disk_guard(), directory.log_dir().path().display());
            let hung_for = disk.latency().hung_for();
            let is_suspended = suspension.update(hung_for >= self.timeout, directory.is_stalled());
            if is_suspended && !disk.is_suspended() {
                tracing::error!(
                    ?hung_for,
                    "the disk of {path} hangs: other replicas take over; check the disk"
                );
            } else if !is_suspended && disk.is_suspended() {
                tracing::warn!("the disk of {path} responds again: its replicas can rejoin their ISRs");
            }
            disk.set_suspended(is_suspended);
        }
        self.disks.iter().any(|(_, suspension)| suspension.has_aliases)
    }

    /// Compares the state of the disks with `image`. Visits all partitions.
    pub fn plan(&mut self, image: &MetadataImage) -> FailoverActions {
        let (mut actions, partitions) = (FailoverActions::default(), self.table.all());
        let mut disks = std::mem::take(&mut self.disks);
        for (directory, suspension) in disks.iter_mut().filter(|(_, suspension)| suspension.has_aliases) {
            let disk = directory.disk_guard();
            suspension.has_aliases = disk.is_suspended();
            for partition in partitions
                .iter()
                .filter(|partition| partition.disk().directory_id() == directory.id())
            {
                let Some(registration) = image.topics.partition(partition.topic_id(), partition.name().partition)
                else {
                    continue;
                };
                let registered = registration.directory(self.context.node_id);
                let has_alias = registered == Some(directory.id().offline_alias());
                suspension.has_aliases |= has_alias;
                if disk.is_suspended() && disk.latency().has_overdue_call() {
                    self.suspend_replica(partition, registration, image, &mut actions);
                } else if !disk.is_suspended() && has_alias {
                    actions
                        .assignments
                        .push(assignment(partition, self.move_table.reported_directory(partition)));
                }
            }
        }
        self.disks = disks;
        actions
    }

    fn suspend_replica(
        &self,
        partition: &Partition,
        registration: &PartitionRegistration,
        image: &MetadataImage,
        actions: &mut FailoverActions,
    ) {
        let (node, disk) = (self.context.node_id, partition.disk());
        // A replica can rejoin the ISR while it is still assigned to an alias, but it cannot be elected.
        let can_lead = |replica: NodeId| {
            let known = image.cluster.broker(replica).zip(registration.directory(replica));
            known.is_some_and(|(broker, directory)| broker.is_active() && broker.has_online_directory(directory))
        };
        let has_successor = registration
            .isr
            .iter()
            .any(|replica| *replica != node && can_lead(*replica));
        if !has_successor || !registration.isr.contains(&node) {
            return;
        }
        let is_leader = registration.leader == node;
        let (_, config) = self.context.settings(&partition.name().topic, image);
        // A smaller ISR makes an unclean election at the next failure more likely. If the topic allows one, only the leader
        // resigns, and only while every replica has all committed records.
        let has_no_lagging_replica = registration.isr.len() == registration.replicas.len();
        if config.allows_unclean_election && !(is_leader && has_no_lagging_replica) {
            return;
        }
        // During a move, the assignment identifies the valid copy after a crash.
        let can_assign = image.metadata_version().supports_directory_assignment()
            && registration.directory(node) != Some(Uuid::LOST_DIRECTORY)
            && self.move_table.copy_of(partition).is_none();
        let is_overdue = disk.latency().hung_for() >= self.timeout + ASSIGNMENT_TIMEOUT;
        actions.needs_fencing |= is_leader && (!can_assign || is_overdue);
        if can_assign && (is_leader || registration.isr.len() > config.in_sync_min) {
            actions
                .suspensions
                .push(assignment(partition, disk.directory_id().offline_alias()));
        }
    }
}

fn assignment(partition: &Partition, directory: Uuid) -> DirectoryAssignment {
    DirectoryAssignment {
        topic_id: partition.topic_id(),
        partition: partition.name().partition,
        directory,
    }
}

const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(4);
const HOLD_CHECKS_MIN: u32 = 3;
const HOLD_CHECKS_MAX: u32 = 24;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_timeout_suspends_a_disk_and_each_suspension_lasts_longer() {
        let mut suspension = Suspension::default();
        for expected in [3, 6, 12, 24, 24] {
            assert!((0..100).all(|_| !suspension.update(false, true)));
            assert!(suspension.update(true, true));
            assert!((0..100).all(|_| suspension.update(false, true)));
            assert_eq!((1..100).find(|_| !suspension.update(false, false)), Some(expected));
        }
    }
}
