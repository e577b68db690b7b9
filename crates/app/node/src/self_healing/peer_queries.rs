//! Executes the healer's queries to other nodes. Every request has a timeout, so every query completes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use klamm_channels::{BrokerChannels, BrokerQuery, BrokerQueryResponse};
use klamm_client::{ReachabilityProbe, read_software_version, software_version_request};
use klamm_healing::{Observation, PeerContact, PeerStatus, Software};
use klamm_io::{TaskKind, Tasks, time};
use klamm_lifecycle::{ControllerChannel, FencingCheck, LargePacketCheck};
use klamm_quorum::QuorumHandle;
use klamm_replica::ReplicaManager;
use klamm_types::{ErrorCode, NodeId};

use crate::membership;
use crate::shared_server::SharedServer;

pub(super) struct PeerQueries {
    node_id: NodeId,
    controller: ControllerChannel,
    brokers: BrokerChannels,
    fencing: FencingCheck,
    /// The lock is never contended, because only one exchange is in flight.
    large_packets: tokio::sync::Mutex<LargePacketCheck>,
}

impl PeerQueries {
    pub(super) fn new(shared: &SharedServer) -> Self {
        let node_id = shared.config.node_id();
        let brokers = shared.broker_channels(CLIENT_ID);
        Self {
            node_id,
            controller: membership::controller_channel(shared, "self-healing", CONTROLLER_TIMEOUT),
            fencing: shared.fencing_check(),
            large_packets: LargePacketCheck::new(node_id, brokers.clone()).into(),
            brokers,
        }
    }

    /// Connects before a handover needs the connection, because a TLS handshake fails once large packets are lost.
    pub(super) fn keep_controller_connection(&self, tasks: &Tasks, replicas: Arc<ReplicaManager>) {
        tasks.spawn(
            TaskKind::IsrMaintenance,
            send_keepalives(self.controller.clone(), replicas),
        );
    }

    pub(super) async fn check_health(&self, peers: &BTreeSet<NodeId>) -> Observation {
        Observation::PeerHealth(self.query_statuses(peers, HEALTH_TIMEOUT).await)
    }

    pub(super) async fn check_handover(&self, followers: &BTreeSet<NodeId>) -> Observation {
        let statuses = self.query_statuses(followers, HANDOVER_HEALTH_TIMEOUT);
        let (followers, controller) = join(statuses, query_software(&self.controller)).await;
        Observation::Handover { followers, controller }
    }

    pub(super) async fn exchange_large_packets(&self, peers: &BTreeSet<NodeId>, timeout: Duration) -> Observation {
        let lost = self.large_packets.lock().await.run(peers, timeout).await;
        Observation::LargePackets(lost.unwrap_or_default())
    }

    pub(super) async fn request_probes(&self, peers: &[NodeId]) -> Observation {
        let probes: Vec<_> = peers.iter().map(|peer| self.request_probe(*peer)).collect();
        Observation::Probes(join_all(probes).await.into_iter().flatten().collect())
    }

    pub(super) async fn check_contact(&self, quorum: &QuorumHandle) -> Observation {
        let best = self.fencing.contact_peers().await;
        if best != Some(PeerContact::Silent) {
            self.fencing.refresh().await;
        }
        let status = quorum.status();
        Observation::Contact {
            best,
            // A broker with a full metadata disk has requested its fencing and resigned, and operators must be able to query it.
            is_fenced: self.fencing.is_fenced() && !status.has_disk_shortage,
        }
    }

    async fn query_statuses(&self, peers: &BTreeSet<NodeId>, timeout: Duration) -> BTreeMap<NodeId, PeerStatus> {
        let queries: Vec<_> = peers.iter().map(|peer| self.query_status(*peer, timeout)).collect();
        join_all(queries).await.into_iter().flatten().collect()
    }

    async fn query_status(&self, peer: NodeId, timeout: Duration) -> Option<(NodeId, PeerStatus)> {
        let response = self.query(peer, &BrokerQuery::Health, timeout).await?;
        let status = match &response.health {
            Some(report) if report.has_blocked_disk => PeerStatus::BlockedDisk,
            Some(report) if report.impairment.is_some() => PeerStatus::Impaired,
            // A broker without a report has described its log directories instead, which shows a hung disk.
            None if response.has_offline_log_dir() => PeerStatus::Impaired,
            _ => PeerStatus::Healthy,
        };
        Some((peer, status))
    }

    /// A broker that cannot probe, such as Apache Kafka, counts as a success, or a demotion would never end.
    async fn request_probe(&self, peer: NodeId) -> Option<(NodeId, bool)> {
        let query = BrokerQuery::broker_probe(self.node_id);
        let response = self.query(peer, &query, ReachabilityProbe::TIMEOUT * 2).await?;
        Some((peer, response.is_reachable.unwrap_or(true)))
    }

    /// Returns `None` if the peer does not respond. A peer that denies the query has responded without a report.
    async fn query(&self, peer: NodeId, query: &BrokerQuery, timeout: Duration) -> Option<BrokerQueryResponse> {
        let channels = self.new_channels();
        match time::timeout(timeout, query.send(&channels, peer.0)).await.ok()? {
            Err(error) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => Some(Default::default()),
            result => result.ok(),
        }
    }

    /// Returns an empty pool, because a hung disk or a lost large packet may block an earlier connection.
    fn new_channels(&self) -> BrokerChannels {
        self.brokers.with_client_id(CLIENT_ID.to_owned())
    }
}

async fn send_keepalives(controller: ControllerChannel, replicas: Arc<ReplicaManager>) {
    loop {
        time::sleep(KEEPALIVE_INTERVAL).await;
        if replicas.isr().has_klamm_followers() {
            query_software(&controller).await;
        }
    }
}

/// Returns `None` if the active controller does not respond.
async fn query_software(controller: &ControllerChannel) -> Option<Software> {
    let response = controller.send(&software_version_request(), |_| false).await.ok()?;
    Some(read_software_version(&response).map_or(Software::Kafka, |_| Software::Klamm))
}

const CLIENT_ID: &str = "klamm-self-healing";
/// Leaves time for several retransmissions, because this broker may be losing packets.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(3);
/// Allows for opening a connection to a distant broker.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
/// Short, because it delays the handover of a broker that reaches no follower.
const HANDOVER_HEALTH_TIMEOUT: Duration = Duration::from_millis(700);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
