//! Takes the replicas of a hung disk out of their ISRs, and returns them when the disk responds.
//!
//! The broker assigns the replicas to the log directory's offline alias, and later to the directory again (KIP-858). Each check
//! derives the assignments from the metadata, so lost requests are repeated.
//!
//! Self-healing decides which disks are suspended, and [`HungReplica`] which of their replicas leave.

use std::sync::Arc;

use klamm_healing::{DiskOrders, DiskState, HungReplica, PlanResult, is_outlier_in_isr};
use klamm_metadata::MetadataImage;
use klamm_types::Uuid;

use crate::context::BrokerContext;
use crate::directories::directory::Directory;
use crate::directories::move_table::MoveTable;
use crate::metadata::metadata_state::DirectoryAssignment;
use crate::metadata::topic_table::TopicTable;
use crate::partition::Partition;

#[derive(Debug)]
pub struct DiskFailover {
    context: Arc<BrokerContext>,
    table: Arc<TopicTable>,
    move_table: Arc<MoveTable>,
    disks: Vec<Disk>,
    orders: DiskOrders,
}

#[derive(Debug, Default)]
pub struct FailoverActions {
    /// The assignments to offline aliases, which only a Klamm controller may receive.
    pub suspensions: Vec<DirectoryAssignment>,
    /// The assignments that return replicas to their directories.
    pub assignments: Vec<DirectoryAssignment>,
    pub result: PlanResult,
    /// The number of partitions that were compared with the metadata.
    pub checked_count: usize,
}

#[derive(Debug)]
struct Disk {
    directory: Arc<Directory>,
    /// Whether the metadata may have replicas under the alias.
    has_aliases: bool,
    /// Whether the current suspension was logged, which happens once a replica can leave its ISR.
    is_announced: bool,
    scan: Option<Scan>,
}

/// The inputs and the result of a search for the replicas of one disk that need an action.
#[derive(Debug)]
struct Scan {
    image: MetadataImage,
    hosted_count: usize,
    is_hung: bool,
    pending: Vec<Arc<Partition>>,
    leads_unopened: bool,
}

impl Disk {
    fn announce_failover(&mut self) {
        if !std::mem::replace(&mut self.is_announced, true) {
            let path = self.directory.log_dir().path().display();
            let hung_for = self.directory.disk_guard().health().hung_for();
            tracing::error!(
                ?hung_for,
                "the disk of {path} hangs: requesting that other replicas take over; check the disk"
            );
        }
    }
}

impl Scan {
    fn is_current(&self, image: &MetadataImage, hosted_count: usize, is_hung: bool) -> bool {
        self.hosted_count == hosted_count
            && self.is_hung == is_hung
            && self.image.topics.by_id.ptr_eq(&image.topics.by_id)
            && self.image.cluster.brokers.ptr_eq(&image.cluster.brokers)
            && self.image.configs.resources.ptr_eq(&image.configs.resources)
    }
}

impl DiskFailover {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        table: &Arc<TopicTable>,
        move_table: &Arc<MoveTable>,
        directories: &[Arc<Directory>],
    ) -> Self {
        let disks = directories.iter().map(|directory| Disk {
            directory: directory.clone(),
            has_aliases: false,
            is_announced: false,
            scan: None,
        });
        Self {
            context: context.clone(),
            table: table.clone(),
            move_table: move_table.clone(),
            disks: disks.collect(),
            orders: DiskOrders::default(),
        }
    }

    /// Suspends and resumes disks. Afterwards, load the metadata and call [`Self::plan`].
    pub fn set_orders(&mut self, orders: DiskOrders) {
        assert_eq!(orders.disks.len(), self.disks.len(), "each disk must have a state");
        if orders == self.orders {
            return;
        }
        for (disk, state) in self.disks.iter_mut().zip(&orders.disks) {
            let guard = disk.directory.disk_guard();
            let path = disk.directory.log_dir().path().display();
            let is_suspended = *state != DiskState::InService;
            disk.is_announced &= is_suspended;
            if !is_suspended && guard.is_suspended() {
                tracing::warn!("the disk of {path} responds again: its replicas can rejoin their ISRs");
            }
            guard.set_suspended(is_suspended);
            disk.has_aliases |= is_suspended;
            disk.scan = None;
        }
        self.orders = orders;
    }

    /// Compares the state of the disks with `image`. Visits all partitions only if one of the two has changed.
    pub fn plan(&mut self, image: &MetadataImage) -> FailoverActions {
        let mut actions = FailoverActions::default();
        let hosted_count = self.table.partitions_count();
        let mut disks = std::mem::take(&mut self.disks);
        for (disk, state) in disks
            .iter_mut()
            .zip(&self.orders.disks)
            .filter(|(disk, _)| disk.has_aliases)
        {
            let is_suspended = *state != DiskState::InService;
            let is_hung = is_suspended && disk.directory.disk_guard().health().has_overdue_job();
            let (mut pending, leads_unopened) = match disk.scan.take() {
                Some(scan) if scan.is_current(image, hosted_count, is_hung) => (scan.pending, scan.leads_unopened),
                _ => (self.table.all(), is_hung && self.leads_unopened_partition(image)),
            };
            actions.checked_count += pending.len();
            let planned_count = actions.suspensions.len();
            pending.retain(|partition| {
                partition.disk().directory_id() == disk.directory.id()
                    && self.plan_replica(partition, *state, is_hung, image, &mut actions)
            });
            if actions.suspensions.len() > planned_count {
                disk.announce_failover();
            }
            disk.has_aliases = is_suspended || !pending.is_empty();
            actions.result.has_offline_replicas |= disk.has_aliases;
            actions.result.leads_unopened |= leads_unopened;
            disk.scan = disk.has_aliases.then(|| Scan {
                image: image.clone(),
                hosted_count,
                is_hung,
                pending,
                leads_unopened,
            });
        }
        self.disks = disks;
        actions
    }

    /// An assignment cannot move such a partition, because its replica has no directory yet.
    fn leads_unopened_partition(&self, image: &MetadataImage) -> bool {
        image.topics.iter().any(|topic| {
            topic.partitions.iter().any(|(id, registration)| {
                registration.leader == self.context.node_id
                    && is_outlier_in_isr(registration, &self.orders.healthy_peers)
                    && self.table.identified(topic.id, *id).is_none()
            })
        })
    }

    /// Adds a replica's actions. Returns `false` if it needs none until the metadata or the state of its disk changes.
    fn plan_replica(
        &self,
        partition: &Partition,
        disk: DiskState,
        is_hung: bool,
        image: &MetadataImage,
        actions: &mut FailoverActions,
    ) -> bool {
        let Some(registration) = image.topics.partition(partition.topic_id(), partition.name().partition) else {
            return false;
        };
        let (_, config) = self.context.settings(&partition.name().topic, image);
        let replica = HungReplica {
            node: self.context.node_id,
            directory: partition.disk().directory_id(),
            disk,
            registration,
            in_sync_min: config.in_sync_min,
            allows_unclean_election: config.allows_unclean_election,
            is_moving: self.move_table.copy_of(partition).is_some(),
        };
        if is_hung && let Some(remedy) = replica.remedy(&self.orders, image) {
            actions.result.needs_fencing |= remedy.needs_fencing;
            let suspension = assignment(partition, replica.directory.offline_alias());
            actions.suspensions.extend(remedy.reports_offline.then_some(suspension));
        } else if !is_hung && replica.must_return() {
            let directory = self.move_table.reported_directory(partition);
            actions.assignments.push(assignment(partition, directory));
        } else {
            return false;
        }
        true
    }
}

fn assignment(partition: &Partition, directory: Uuid) -> DirectoryAssignment {
    DirectoryAssignment {
        topic_id: partition.topic_id(),
        partition: partition.name().partition,
        directory,
    }
}
