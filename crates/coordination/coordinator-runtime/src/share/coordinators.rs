//! Runs the share coordinator on the shards of `__share_group_state`.

use std::sync::Arc;

use klamm_config::{NodeConfig, keys};
use klamm_io::{Io, ThreadHandle};
use klamm_lifecycle::BrokerSession;
use klamm_metadata::MetadataDelta;
use klamm_protocol::{DecodeError, EncodeError, Encoder};
use klamm_quorum::PublishedImage;
use klamm_share::{
    Prune, ShareCall, ShareCoordinator, ShareCoordinatorConfig, ShareEvent, ShareMetadata, ShareRecord, ShareResponse,
};
use klamm_types::{NodeId, Offset, ProducerId, Timestamp, TopicPartition};

use super::PruneOutbox;
use crate::one_line::OneLine;
use crate::shard::{
    Delivery, ShardMachine, Shards, ShardsConfig, Ticket, TransactionEnd, Writer, compression_for_codec,
};

/// The share coordinators of this broker, one for each partition of `__share_group_state` that it leads.
pub type ShareCoordinators = Shards<ShareCoordinator>;

/// The topic that stores the delivery state of share groups.
pub const SHARE_GROUP_STATE_TOPIC: &str = "__share_group_state";

impl ShareCoordinators {
    /// Starts the coordinators with the node's configuration. They lead no partitions yet. Requests to prune their logs
    /// go to the returned outbox.
    pub(crate) fn start_for_share_groups(
        io: &Io,
        config: &NodeConfig,
        session: &BrokerSession,
        threads: &[ThreadHandle],
    ) -> (Self, Arc<PruneOutbox>) {
        let outbox = Arc::new(PruneOutbox::default());
        let shards = ShardsConfig {
            node_id: config.node_id(),
            session: session.clone(),
            threads: threads.to_vec(),
            workers: usize::try_from(config.get(keys::SHARE_COORDINATOR_THREADS)).unwrap_or(1),
            compression: compression_for_codec(config.get(keys::SHARE_COORDINATOR_STATE_TOPIC_COMPRESSION_CODEC)),
            commit_timeout: config.duration(keys::SHARE_COORDINATOR_WRITE_TIMEOUT_MS),
            load_bytes_max: u32::try_from(config.get(keys::SHARE_COORDINATOR_LOAD_BUFFER_SIZE)).unwrap_or(u32::MAX),
        };
        let machine = ShareCoordinatorConfig {
            updates_per_snapshot: config.get(keys::SHARE_COORDINATOR_SNAPSHOT_UPDATE_RECORDS_PER_SNAPSHOT),
            snapshot_interval_ms: config
                .get(keys::SHARE_COORDINATOR_COLD_PARTITION_SNAPSHOT_INTERVAL_MS)
                .into(),
            prune_interval_ms: config.get(keys::SHARE_COORDINATOR_STATE_TOPIC_PRUNE_INTERVAL_MS).into(),
        };
        let shards = Self::start(io, shards, outbox.clone(), move || ShareCoordinator::new(machine));
        (shards, outbox)
    }

    /// Sends the metadata image to the coordinators if topics or partitions have changed.
    pub(crate) async fn notify_topics(&self, delta: &MetadataDelta, published: &PublishedImage) {
        let has_deletions = delta.deleted_topics().next().is_some();
        if has_deletions || delta.changed_topics().next().is_some() {
            let image = Arc::new(published.image.clone());
            self.broadcast(&ShareMetadata { image, has_deletions }).await;
        }
    }
}

impl ShardMachine for ShareCoordinator {
    type Call = ShareCall;
    type CallResponse = ShareResponse;
    type Update = ShareMetadata;
    type Outgoing = Prune;

    const NAME: &'static str = "share";
    const TOPIC: &'static str = SHARE_GROUP_STATE_TOPIC;
    const TITLE: &'static str = "ShareCoordinator";

    fn request(_: Ticket, call: ShareCall) -> ShareCall {
        call
    }

    fn is_expensive(&self, _: Timestamp, _: &ShareCall) -> bool {
        false
    }

    fn writer(_: &ShareCall) -> Writer {
        Writer::Coordinator
    }

    fn activate(metadata: &ShareMetadata) -> ShareCall {
        ShareCall::Activate(metadata.clone())
    }

    fn notify(metadata: &ShareMetadata) -> ShareCall {
        ShareCall::MetadataChanged(metadata.clone())
    }

    fn tick() -> ShareCall {
        ShareCall::Tick
    }

    fn call_response(response: ShareResponse) -> Option<ShareResponse> {
        Some(response)
    }

    fn delivery(prune: Prune) -> Delivery<ShareResponse, Prune> {
        Delivery::Outgoing(prune)
    }

    fn log(node_id: NodeId, _: &TopicPartition, event: ShareEvent) {
        let is_warning = event.is_warning();
        let event = OneLine(&event);
        if is_warning {
            tracing::warn!(target: LOGGER, "[ShareCoordinator id={node_id}] {event}")
        } else {
            tracing::info!(target: LOGGER, "[ShareCoordinator id={node_id}] {event}")
        }
    }

    /// Does nothing, because `__share_group_state` has no transactional records.
    fn replay_transactional(&mut self, _: Offset, _: ProducerId, _: &ShareRecord) {}

    fn replay_end_of_transaction(&mut self, _: Offset, _: TransactionEnd) {}

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<ShareRecord>, DecodeError> {
        ShareRecord::decode(key, value)
    }

    fn encode_key(record: &ShareRecord, e: &mut Encoder) -> Result<(), EncodeError> {
        record.encode_key(e)
    }

    fn encode_value(record: &ShareRecord, e: &mut Encoder) -> Result<bool, EncodeError> {
        record.encode_value(e)
    }
}

const LOGGER: &str = "org.apache.kafka.coordinator.share.ShareCoordinatorShard";
