//! A broker's partitions, coordinators and metadata, whose fields are visible only inside `session`.

use std::sync::Arc;

use klamm_config::{NodeConfig, keys};
use klamm_coordinator::GroupCoordinatorConfig;
use klamm_coordinator_runtime::{
    CoordinatorTopics, Coordinators, GroupCoordinators, MarkerWriter, ShareCoordinators, ShareOffsets,
    TransactionCoordinators, TransactionVerifier,
};
use klamm_io::Io;
use klamm_lifecycle::ControllerChannel;
use klamm_metadata::{DelegationToken, recognizes_every_retry};
use klamm_quorum::MetadataCache;
use klamm_replica::ReplicaManager;
use klamm_sasl::{ScramCredential, ScramMechanism};
use klamm_share_partitions::SharePartitions;
use klamm_types::{NodeId, PartitionId, Uuid};

use super::metadata::MetadataView;
use super::response_estimate::ListingPeaks;
use crate::broker::{AutoTopicCreation, ShareSessions};

/// The broker state that is accessible only through a session.
pub(crate) struct Resources {
    pub(super) replicas: Arc<ReplicaManager>,
    pub(super) metadata: MetadataView,
    pub(super) coordinator_topics: CoordinatorTopics,
    pub(super) groups: GroupCoordinators,
    pub(super) group_config: GroupCoordinatorConfig,
    /// `offsets.topic.num.partitions`, used until the topic exists.
    pub(super) group_partitions_configured: i32,
    pub(super) transactions: TransactionCoordinators,
    /// `transaction.state.log.num.partitions`, used until the topic exists.
    pub(super) transaction_partitions_configured: i32,
    pub(super) transaction_verifier: TransactionVerifier,
    pub(super) share_groups: ShareCoordinators,
    pub(super) share_offsets: ShareOffsets,
    pub(super) share_partitions: SharePartitions,
    pub(super) share_sessions: ShareSessions,
    /// `share.coordinator.state.topic.num.partitions`, used until the topic exists.
    pub(super) share_partitions_configured: i32,
    pub(super) markers: MarkerWriter,
    pub(super) topic_creation: AutoTopicCreation,
    pub(super) listing_peaks: ListingPeaks,
}

impl Resources {
    pub(crate) fn new(
        io: &Io,
        config: &Arc<NodeConfig>,
        metadata: MetadataCache,
        replicas: Arc<ReplicaManager>,
        coordinators: Coordinators,
        share_partitions: SharePartitions,
        controller: ControllerChannel,
    ) -> Self {
        let Coordinators {
            topics,
            groups,
            transactions,
            share_groups,
            share_offsets,
            markers,
            channels,
            ..
        } = coordinators;
        let transaction_verifier = TransactionVerifier::new(
            io,
            config,
            metadata.clone(),
            topics.clone(),
            transactions.clone(),
            channels,
        );
        let share_sessions = config.get(keys::GROUP_SHARE_MAX_SHARE_SESSIONS);
        Self {
            replicas,
            metadata: MetadataView::new(metadata),
            coordinator_topics: topics,
            groups,
            group_config: GroupCoordinatorConfig::new(config.clone()),
            group_partitions_configured: config.get(keys::OFFSETS_TOPIC_NUM_PARTITIONS),
            transactions,
            transaction_partitions_configured: config.get(keys::TRANSACTION_STATE_LOG_NUM_PARTITIONS),
            transaction_verifier,
            share_groups,
            share_offsets,
            share_partitions,
            share_sessions: ShareSessions::new(usize::try_from(share_sessions).unwrap_or(0))
                .with_lazy_threshold(config.get(keys::KLAMM_LAZY_PARTITION_THRESHOLD).unsigned_abs() as usize),
            share_partitions_configured: config.get(keys::SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS),
            markers,
            topic_creation: AutoTopicCreation::new(io, controller, config.clone()),
            listing_peaks: ListingPeaks::new(),
        }
    }

    /// Returns the number of replicas on this broker.
    pub(crate) fn replicas_count(&self) -> usize {
        self.replicas.partitions_count()
    }

    /// Returns whether every replica of these partitions is known to recognize every retry as a leader.
    pub(crate) fn replicas_recognize_retries(&self, mut partitions: impl Iterator<Item = (Uuid, PartitionId)>) -> bool {
        let image = &self.metadata.newest().image;
        let recognizes = |id: NodeId| {
            let broker = image.cluster.broker(id);
            broker.is_some_and(|broker| recognizes_every_retry(broker.incarnation_id))
        };
        partitions.all(|(topic_id, index)| {
            let partition = image.topics.partition(topic_id, index);
            partition.is_some_and(|partition| partition.replicas.iter().copied().all(recognizes))
        })
    }

    /// Returns the number of producer IDs, summed over the replicas on this broker.
    pub(crate) fn producer_count(&self) -> usize {
        self.replicas.producer_count()
    }

    /// Returns the number of partitions of a coordinator's topic that this broker maps keys to.
    pub(super) fn partitions_count(&self, topic: &str, configured: i32) -> i32 {
        let newest = self.metadata.newest();
        let topic = newest.image.topics.get_by_name(topic);
        topic.map_or(configured, |topic| {
            self.coordinator_topics.mapped_partitions_count(topic)
        })
    }

    /// Returns the current number of partitions of a coordinator's topic. Listing requests must cover all of these
    /// partitions, because a broker that started after partitions were added also maps keys to the new partitions.
    pub(super) fn actual_partitions_count(&self, topic: &str) -> i32 {
        let newest = self.metadata.newest();
        let count = newest
            .image
            .topics
            .get_by_name(topic)
            .map_or(0, |topic| topic.partitions.len());
        i32::try_from(count).unwrap_or(i32::MAX)
    }

    /// Looks up a SCRAM credential for authentication, which precedes any session.
    pub(crate) fn scram_credential(&self, mechanism: ScramMechanism, user: &str) -> Option<ScramCredential> {
        self.metadata.scram_credential(mechanism, user)
    }

    /// Like [`Resources::scram_credential`], for a delegation token.
    pub(crate) fn delegation_token(&self, id: &str) -> Option<DelegationToken> {
        self.metadata.delegation_token(id)
    }
}
