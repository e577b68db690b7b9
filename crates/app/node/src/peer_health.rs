//! Finds out which other brokers could take over while a disk of this broker hangs.
//!
//! A snapshot of a storage array or a busy network volume often stops the disks of all brokers together. No other replica would
//! then do better, so this broker must keep its leaderships and its ISR memberships.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use klamm_config::keys;
use klamm_io::{TaskKind, Tasks, time, watch};
use klamm_quorum::MetadataCache;
use klamm_replica::ReplicaManager;
use klamm_types::NodeId;

use crate::shared_server::SharedServer;

/// The health of the other active brokers. It is empty unless a disk hangs.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerHealth {
    /// The brokers that were healthy at the last two queries. Disks that stop together do not all return in the same second.
    pub(crate) healthy: BTreeSet<NodeId>,
    count: usize,
}

impl PeerHealth {
    /// Starts the task that queries the other brokers, unless self-healing is off. It stops with `tasks`.
    pub(crate) fn watch(shared: &SharedServer, replicas: &Arc<ReplicaManager>, tasks: &Tasks) -> watch::Receiver<Self> {
        let (sender, receiver) = watch::channel(Self::default());
        if shared.config.get(keys::KLAMM_SELF_HEALING_ENABLE) {
            tasks.spawn(
                TaskKind::DiskPace,
                query_during_hangs(shared.clone(), replicas.clone(), sender),
            );
        }
        receiver
    }

    /// Returns whether at least half of all brokers, including this one, are healthy.
    pub(crate) fn is_this_broker_outlier(&self) -> bool {
        2 * self.healthy.len() > self.count
    }
}

/// Returns the other brokers that are neither fenced nor shutting down.
pub(crate) fn active_peers(metadata: &MetadataCache, own_id: NodeId) -> BTreeSet<NodeId> {
    let published = metadata.load();
    let cluster = &published.image.cluster;
    let brokers = cluster.brokers.keys().copied();
    brokers.filter(|id| *id != own_id && cluster.is_active(*id)).collect()
}

async fn query_during_hangs(shared: SharedServer, replicas: Arc<ReplicaManager>, health: watch::Sender<PeerHealth>) {
    let mut previous = BTreeSet::new();
    let mut channels = None;
    loop {
        time::sleep(QUERY_INTERVAL).await;
        if replicas.longest_disk_hang().is_zero() {
            channels = None;
            previous.clear();
            health.send_replace(PeerHealth::default());
            continue;
        }
        let peers = active_peers(&shared.metadata, shared.config.node_id());
        let brokers = channels.get_or_insert_with(|| shared.broker_channels("klamm-disk-failover"));
        let latest = brokers.find_healthy(&peers, QUERY_TIMEOUT).await;
        if latest.len() < peers.len() {
            // Use new connections, because a hung disk may block the thread of an earlier one.
            channels = None;
        }
        health.send_replace(PeerHealth {
            healthy: &latest & &previous,
            count: peers.len(),
        });
        previous = latest;
    }
}

const QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// Allows for opening a connection to a distant broker.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
