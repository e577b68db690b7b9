//! Finds the leader of a partition, and proves that it has not been replaced.
//!
//! A replaced leader keeps responding until it receives new metadata, and this node's metadata may be equally stale. However,
//! a broker publishes a leader epoch in its Metadata responses before it acts in that epoch. If every replica that could have
//! been elected still reports the known epoch, no successor has committed a record. If such a replica is unreachable, the
//! proof goes through the controller instead, which takes up to 500 ms.

use std::time::Duration;

use futures_util::future::join_all;
use klamm_channels::BrokerChannels;
use klamm_client::{CurrentBroker, LeaderCheck, requests};
use klamm_io::{Backoff, Io, time};
use klamm_metadata::{MetadataImage, PartitionRegistration};
use klamm_quorum::MetadataCache;
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionId, Uuid};

use crate::{RegistryParts, StoreError};

/// This node's metadata, and the connections of one task.
pub(crate) struct Cluster {
    io: Io,
    /// The name of the registry's topic.
    pub(crate) topic: String,
    pub(crate) metadata: MetadataCache,
    pub(crate) brokers: BrokerChannels,
    /// Separate connections for forwarded requests, which block while the quorum has no leader.
    forwarding: BrokerChannels,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) topic_id: Uuid,
    /// -1 if the partition is offline.
    pub(crate) id: NodeId,
    pub(crate) epoch: LeaderEpoch,
}

impl Cluster {
    pub(crate) fn new(parts: &RegistryParts, role: &str) -> Self {
        let connections = || parts.brokers.with_client_id(format!("klamm-schema-registry-{role}"));
        Self {
            io: parts.io.clone(),
            topic: parts.topic.clone(),
            metadata: parts.metadata.clone(),
            brokers: connections(),
            forwarding: connections(),
        }
    }

    /// Returns a broker that led the partition at some time during this call, or `None` if the partition did not exist.
    pub(crate) async fn prove_leader(&self, topic: &str, partition: PartitionId) -> Result<Option<Leader>, StoreError> {
        let find = || Leader::find(&self.metadata.load().image, topic, partition);
        let through_replicas = async {
            let mut backoff = Backoff::without_jitter(Duration::from_millis(10), PROOF_TIMEOUT);
            loop {
                match self.confirm_with_replicas(topic, partition).await {
                    Some(leader) => return leader,
                    None => backoff.wait().await,
                }
            }
        };
        let through_controller = async {
            if find().is_some() {
                time::sleep(CONTROLLER_PROOF_DELAY).await;
            }
            Box::pin(self.catch_up()).await
        };
        let leader = tokio::select! {
            biased;
            leader = through_replicas => Some(leader),
            result = through_controller => result.map(|_| find())?,
        };
        if leader.is_some_and(|leader| leader.id == NodeId::NONE) {
            return Err(ErrorCode::LEADER_NOT_AVAILABLE.into());
        }
        Ok(leader)
    }

    /// Waits until this node has all metadata that was committed before the call. Returns a broker that is current, too.
    pub(crate) async fn catch_up(&self) -> Result<NodeId, StoreError> {
        let published = self.metadata.load();
        let brokers = published.image.cluster.brokers.values();
        let candidates: Vec<i32> = brokers
            .filter(|broker| !broker.is_fenced)
            .map(|broker| broker.id.0)
            .collect();
        let proof = CurrentBroker::find(
            &self.io,
            &self.forwarding,
            &candidates,
            LeaderCheck::Majority,
            PROOF_TIMEOUT,
        );
        let current = proof.await?;
        let offset = Offset(current.metadata_offset);
        let applied = self.metadata.wait_for(|published| published.last_offset >= offset);
        match time::timeout(PROOF_TIMEOUT, applied).await {
            Ok(()) => Ok(NodeId(current.id)),
            Err(_) => Err(StoreError::NotCurrent("the node's metadata lags".to_owned())),
        }
    }

    async fn confirm_with_replicas(&self, topic: &str, partition: PartitionId) -> Option<Leader> {
        let published = self.metadata.load();
        let image = &published.image;
        let leader = Leader::find(image, topic, partition)?;
        let candidates = election_candidates(image, image.topics.partition(leader.topic_id, partition)?);
        let request = requests::metadata(Some([topic]), false);
        let mut queries = Vec::new();
        for candidate in &candidates {
            queries.push(self.brokers.send(*candidate, &request));
        }
        for response in join_all(queries).await {
            let topic = response.ok()?.topics.pop()?;
            let reported = topic
                .partitions
                .iter()
                .find(|reported| reported.partition_index == partition.0)?;
            // The leader may admit a replica to the ISR that is still fenced or unassigned in this node's metadata.
            let online = reported
                .replica_nodes
                .iter()
                .filter(|id| !reported.offline_replicas.contains(id));
            let are_all_queried = online
                .chain(&reported.isr_nodes)
                .all(|id| candidates.contains(&NodeId(*id)));
            if topic.topic_id != leader.topic_id || reported.leader_epoch != leader.epoch.0 || !are_all_queried {
                return None;
            }
        }
        Some(leader)
    }
}

impl Leader {
    pub(crate) fn find(image: &MetadataImage, topic: &str, partition: PartitionId) -> Option<Self> {
        let topic = image.topics.get_by_name(topic)?;
        let registration = topic.partition(partition)?;
        Some(Self {
            topic_id: topic.id,
            id: registration.leader,
            epoch: registration.leader_epoch,
        })
    }
}

/// Returns the replicas that the controller can elect, or that the leader can admit to the ISR.
fn election_candidates(image: &MetadataImage, partition: &PartitionRegistration) -> Vec<NodeId> {
    let is_candidate = |id: &NodeId| {
        partition.isr.contains(id)
            || partition.elr.contains(id)
            || image.cluster.broker(*id).is_some_and(|broker| !broker.is_fenced)
    };
    partition.replicas.iter().copied().filter(is_candidate).collect()
}

/// The time that the replicas have to respond before the controller is queried as well.
const CONTROLLER_PROOF_DELAY: Duration = Duration::from_millis(100);
pub(crate) const PROOF_TIMEOUT: Duration = Duration::from_secs(3);
