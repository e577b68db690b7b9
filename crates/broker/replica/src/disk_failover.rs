//! Takes the replicas of a hung disk out of their ISRs, and returns them when the disk responds.
//!
//! The broker assigns the replicas to the log directory's offline alias, and later to the directory again (KIP-858). Each check
//! derives the assignments from the metadata, so lost requests are repeated.
//!
//! A replica leaves only if it is the outlier: at least half of its ISR must be on healthy brokers. Otherwise no other replica
//! would do better, and the partition waits with its full redundancy (decision 37).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use klamm_config::SelfHealingConfig;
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
    /// False if the operator's `replica.lag.time.max.ms` decides when a follower leaves the ISR.
    suspends_followers: bool,
    /// The other brokers that are known to have responsive disks.
    healthy_peers: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
pub struct FailoverActions {
    /// The assignments to offline aliases, which only a Klamm controller may receive.
    pub suspensions: Vec<DirectoryAssignment>,
    /// The assignments that return replicas to their directories.
    pub assignments: Vec<DirectoryAssignment>,
    /// Whether assignments have not moved all leaderships that have a successor, so that the whole broker must resign.
    pub needs_fencing: bool,
    /// The number of partitions that were compared with the metadata.
    pub checked_count: usize,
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
    scan: Option<Scan>,
    /// The number of consecutive checks during a hang at which this broker led a partition whose log it had not opened.
    unopened_checks: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Hung,
    /// The disk responds, but its suspension has not ended yet.
    Recovering,
    Resumed,
}

/// The inputs and the result of a search for the replicas of one disk that need an action.
#[derive(Debug)]
struct Scan {
    image: MetadataImage,
    hosted_count: usize,
    phase: Phase,
    pending: Vec<Arc<Partition>>,
    leads_unopened: bool,
}

impl Scan {
    fn is_current(&self, image: &MetadataImage, hosted_count: usize, phase: Phase) -> bool {
        self.hosted_count == hosted_count
            && self.phase == phase
            && self.image.topics.by_id.ptr_eq(&image.topics.by_id)
            && self.image.cluster.brokers.ptr_eq(&image.cluster.brokers)
            && self.image.configs.resources.ptr_eq(&image.configs.resources)
    }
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
            suspends_followers: SelfHealingConfig::new(&context.config()).stall_timeout.is_some(),
            healthy_peers: BTreeSet::new(),
        }
    }

    /// Sets the duration of a hang after which a disk is suspended.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Sets the other brokers that may take over. Until it is called, none may.
    pub fn set_healthy_peers(&mut self, healthy_peers: BTreeSet<NodeId>) {
        if self.healthy_peers != healthy_peers {
            self.healthy_peers = healthy_peers;
            self.disks.iter_mut().for_each(|(_, suspension)| suspension.scan = None);
        }
    }

    /// Suspends and resumes disks. Call it once a second. If it returns `true`, load the metadata and call [`Self::plan`].
    pub fn check_disks(&mut self) -> bool {
        for (directory, suspension) in &mut self.disks {
            let disk = directory.disk_guard();
            let path = directory.log_dir().path().display();
            let hung_for = disk.health().hung_for();
            let has_timed_out = hung_for >= self.timeout && !self.healthy_peers.is_empty();
            let is_suspended = suspension.update(has_timed_out, directory.is_stalled());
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

    /// Compares the state of the disks with `image`. Visits all partitions only if one of the two has changed.
    pub fn plan(&mut self, image: &MetadataImage) -> FailoverActions {
        let mut actions = FailoverActions::default();
        let hosted_count = self.table.partitions_count();
        let mut disks = std::mem::take(&mut self.disks);
        for (directory, suspension) in disks.iter_mut().filter(|(_, suspension)| suspension.has_aliases) {
            let disk = directory.disk_guard();
            let phase = match (disk.is_suspended(), disk.health().has_overdue_job()) {
                (true, true) => Phase::Hung,
                (true, false) => Phase::Recovering,
                (false, _) => Phase::Resumed,
            };
            let (mut pending, leads_unopened) = match suspension.scan.take() {
                Some(scan) if scan.is_current(image, hosted_count, phase) => (scan.pending, scan.leads_unopened),
                _ => (
                    self.table.all(),
                    phase == Phase::Hung && self.leads_unopened_partition(image),
                ),
            };
            // An assignment cannot move such a partition, because its replica has no directory yet.
            suspension.unopened_checks = if leads_unopened {
                suspension.unopened_checks + 1
            } else {
                0
            };
            actions.needs_fencing |= suspension.unopened_checks > UNOPENED_CHECKS_MAX;
            actions.checked_count += pending.len();
            pending.retain(|partition| {
                partition.disk().directory_id() == directory.id()
                    && self.plan_replica(partition, phase, image, &mut actions)
            });
            suspension.has_aliases = phase != Phase::Resumed || !pending.is_empty();
            suspension.scan = suspension.has_aliases.then(|| Scan {
                image: image.clone(),
                hosted_count,
                phase,
                pending,
                leads_unopened,
            });
        }
        self.disks = disks;
        actions
    }

    fn leads_unopened_partition(&self, image: &MetadataImage) -> bool {
        image.topics.iter().any(|topic| {
            topic.partitions.iter().any(|(id, registration)| {
                registration.leader == self.context.node_id
                    && self.is_outlier(registration)
                    && self.table.identified(topic.id, *id).is_none()
            })
        })
    }

    fn is_outlier(&self, registration: &PartitionRegistration) -> bool {
        let healthy = registration
            .isr
            .iter()
            .filter(|replica| self.healthy_peers.contains(replica));
        2 * healthy.count() >= registration.isr.len()
    }

    /// Adds a replica's actions. Returns `false` if it needs none until the metadata or the state of its disk changes.
    fn plan_replica(
        &self,
        partition: &Partition,
        phase: Phase,
        image: &MetadataImage,
        actions: &mut FailoverActions,
    ) -> bool {
        let Some(registration) = image.topics.partition(partition.topic_id(), partition.name().partition) else {
            return false;
        };
        if phase == Phase::Hung {
            return self.suspend_replica(partition, registration, image, actions);
        }
        let alias = partition.disk().directory_id().offline_alias();
        let has_alias = registration.directory(self.context.node_id) == Some(alias);
        let is_below_min_isr = || {
            let (_, config) = self.context.settings(&partition.name().topic, image);
            registration.isr.len() < config.in_sync_min.min(registration.replicas.len())
        };
        // An in-sync replica under the alias would be skipped in an election.
        let is_in_isr = registration.isr.contains(&self.context.node_id);
        let must_return = has_alias && (phase == Phase::Resumed || is_in_isr || is_below_min_isr());
        if must_return {
            let directory = self.move_table.reported_directory(partition);
            actions.assignments.push(assignment(partition, directory));
        }
        must_return
    }

    fn suspend_replica(
        &self,
        partition: &Partition,
        registration: &PartitionRegistration,
        image: &MetadataImage,
        actions: &mut FailoverActions,
    ) -> bool {
        let node = self.context.node_id;
        let disk = partition.disk();
        // A replica can rejoin the ISR while it is still assigned to an alias, but it cannot be elected.
        let can_lead = |replica: NodeId| {
            let known = image.cluster.broker(replica).zip(registration.directory(replica));
            known.is_some_and(|(broker, directory)| broker.is_active() && broker.has_online_directory(directory))
        };
        let has_successor = registration
            .isr
            .iter()
            .any(|replica| self.healthy_peers.contains(replica) && can_lead(*replica));
        if !has_successor || !self.is_outlier(registration) || !registration.isr.contains(&node) {
            return false;
        }
        let is_leader = registration.leader == node;
        let (_, config) = self.context.settings(&partition.name().topic, image);
        // A smaller ISR makes an unclean election at the next failure more likely. If the topic allows one, only the leader
        // resigns, and only while every replica has all committed records.
        let has_no_lagging_replica = registration.isr.len() == registration.replicas.len();
        if config.allows_unclean_election && !(is_leader && has_no_lagging_replica) {
            return false;
        }
        // During a move, the assignment identifies the valid copy after a crash.
        let can_assign = image.metadata_version().supports_directory_assignment()
            && registration.directory(node) != Some(Uuid::LOST_DIRECTORY)
            && self.move_table.copy_of(partition).is_none();
        let is_overdue = disk.health().hung_for() >= self.timeout + ASSIGNMENT_TIMEOUT;
        actions.needs_fencing |= is_leader && (!can_assign || is_overdue);
        let must_leave = is_leader || (self.suspends_followers && registration.isr.len() > config.in_sync_min);
        if can_assign && must_leave {
            actions
                .suspensions
                .push(assignment(partition, disk.directory_id().offline_alias()));
        }
        must_leave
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
const UNOPENED_CHECKS_MAX: u32 = 3;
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
