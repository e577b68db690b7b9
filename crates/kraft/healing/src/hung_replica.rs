//! Decides for each replica of a suspended disk whether it leaves its ISR, and when it returns (decision 30).

use std::collections::BTreeSet;

use klamm_metadata::{MetadataImage, PartitionRegistration};
use klamm_types::{NodeId, Uuid};

use crate::outlier::is_outlier;
use crate::{DiskOrders, DiskState};

/// A replica whose disk is suspended, or was until recently.
#[derive(Clone, Copy, Debug)]
pub struct HungReplica<'a> {
    pub node: NodeId,
    pub directory: Uuid,
    pub disk: DiskState,
    pub registration: &'a PartitionRegistration,
    /// The topic's `min.insync.replicas`.
    pub in_sync_min: usize,
    pub allows_unclean_election: bool,
    /// Whether the replica is moving to another log directory.
    pub is_moving: bool,
}

/// The ways in which a replica leaves its ISR.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaRemedy {
    /// Assign the replica to the offline alias of its directory.
    pub reports_offline: bool,
    pub needs_fencing: bool,
}

impl HungReplica<'_> {
    /// Returns the remedy while the disk hangs, or `None` if the partition must wait with its full redundancy.
    pub fn remedy(&self, orders: &DiskOrders, image: &MetadataImage) -> Option<ReplicaRemedy> {
        let registration = self.registration;
        // A replica can rejoin the ISR while it is still assigned to an alias, but it cannot be elected.
        let can_take_over = |replica: &NodeId| {
            let known = image.cluster.broker(*replica).zip(registration.directory(*replica));
            orders.healthy_peers.contains(replica)
                && known.is_some_and(|(broker, directory)| broker.is_active() && broker.has_online_directory(directory))
        };
        if !registration.isr.contains(&self.node)
            || !registration.isr.iter().any(can_take_over)
            || !is_outlier_in_isr(registration, &orders.healthy_peers)
        {
            return None;
        }
        let is_leader = registration.leader == self.node;
        let must_leave = if self.allows_unclean_election {
            // A smaller ISR makes an unclean election at the next failure more likely. Only the leader therefore resigns, and
            // only while every replica has all committed records.
            is_leader && registration.isr.len() == registration.replicas.len()
        } else {
            is_leader || (orders.suspends_followers && registration.isr.len() > self.in_sync_min)
        };
        // During a move, the assignment identifies the valid copy after a crash.
        let reports_offline = image.metadata_version().supports_directory_assignment()
            && registration.directory(self.node) != Some(Uuid::LOST_DIRECTORY)
            && !self.is_moving;
        must_leave.then_some(ReplicaRemedy {
            reports_offline,
            needs_fencing: is_leader && (!reports_offline || self.disk == DiskState::Overdue),
        })
    }

    /// Returns whether the replica must be assigned to its directory again, given that the disk responds.
    pub fn must_return(&self) -> bool {
        let registration = self.registration;
        // An in-sync replica under the alias would be skipped in an election.
        let is_needed = registration.isr.contains(&self.node)
            || registration.isr.len() < self.in_sync_min.min(registration.replicas.len());
        registration.directory(self.node) == Some(self.directory.offline_alias())
            && (self.disk == DiskState::InService || is_needed)
    }
}

/// Returns whether enough members of the ISR are healthy for an unhealthy one to leave it.
pub fn is_outlier_in_isr(registration: &PartitionRegistration, healthy_peers: &BTreeSet<NodeId>) -> bool {
    let healthy = registration
        .isr
        .iter()
        .filter(|replica| healthy_peers.contains(replica));
    is_outlier(healthy.count(), registration.isr.len())
}
