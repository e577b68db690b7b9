//! Runs the transaction coordinator on the shards of `__transaction_state`.

use std::sync::Arc;

use klamm_config::{NodeConfig, keys};
use klamm_io::{Io, ThreadHandle};
use klamm_lifecycle::BrokerSession;
use klamm_metadata::{FeaturesImage, MetadataDelta, TRANSACTION_VERSION};
use klamm_protocol::{DecodeError, EncodeError, Encoder};
use klamm_quorum::PublishedImage;
use klamm_records::Compression;
use klamm_transactions::{
    Markers, Token, TransactionCall, TransactionCoordinator, TransactionCoordinatorConfig, TransactionEvent,
    TransactionRecord, TransactionRequest, TransactionResponse, TransactionSend, TransactionVersion,
};
use klamm_types::{NodeId, Offset, ProducerId, Timestamp, TopicPartition};

use super::MarkerOutbox;
use crate::one_line::OneLine;
use crate::shard::{Delivery, ShardMachine, Shards, ShardsConfig, Ticket, TransactionEnd, Writer};

/// The transaction coordinators of this broker, one for each partition of `__transaction_state` that it leads.
pub type TransactionCoordinators = Shards<TransactionCoordinator>;

/// The internal topic that stores transactional ids and the state of their transactions.
pub const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";

impl TransactionCoordinators {
    /// Starts the coordinators with the node's configuration. They lead no partitions yet. Their transaction markers go
    /// to the returned outbox.
    pub fn start_for_transactions(
        io: &Io,
        config: &NodeConfig,
        session: &BrokerSession,
        threads: &[ThreadHandle],
    ) -> (Self, Arc<MarkerOutbox>) {
        let outbox = MarkerOutbox::new(io);
        let shards = ShardsConfig {
            node_id: config.node_id(),
            session: session.clone(),
            threads: threads.to_vec(),
            workers: WORKERS,
            // Kafka also writes `__transaction_state` without compression.
            compression: Compression::None,
            commit_timeout: config.duration(keys::REQUEST_TIMEOUT_MS),
            load_bytes_max: u32::try_from(config.get(keys::TRANSACTION_STATE_LOG_LOAD_BUFFER_SIZE)).unwrap_or(u32::MAX),
        };
        let machine = TransactionCoordinatorConfig {
            id_expiration_ms: config.get(keys::TRANSACTIONAL_ID_EXPIRATION_MS).into(),
            wait_ms_max: config.get(keys::ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MAX_MS).into(),
        };
        let shards = Self::start(io, shards, outbox.clone(), move || TransactionCoordinator::new(machine));
        (shards, outbox)
    }

    /// Sends the finalized `transaction.version` to the coordinators if features have changed.
    pub async fn notify_version(&self, delta: &MetadataDelta, published: &PublishedImage) {
        if delta.features_changed() {
            self.broadcast(&transaction_version(&published.image.features)).await;
        }
    }
}

/// Returns the finalized `transaction.version`.
fn transaction_version(features: &FeaturesImage) -> TransactionVersion {
    TransactionVersion(features.level(TRANSACTION_VERSION))
}

impl ShardMachine for TransactionCoordinator {
    type Call = TransactionCall;
    type CallResponse = TransactionResponse;
    type Update = TransactionVersion;
    type Outgoing = Markers;

    const NAME: &'static str = "transaction";
    const TOPIC: &'static str = TRANSACTION_STATE_TOPIC;
    const TITLE: &'static str = "TransactionCoordinator";

    fn request(ticket: Ticket, call: TransactionCall) -> TransactionRequest {
        TransactionRequest {
            token: Token(ticket.0),
            call,
        }
    }

    fn is_expensive(&self, _: Timestamp, call: &TransactionCall) -> bool {
        matches!(call, TransactionCall::List(_))
    }

    fn is_notification(call: &TransactionCall) -> bool {
        matches!(call, TransactionCall::MarkersWritten(_))
    }

    fn writer(_: &TransactionCall) -> Writer {
        Writer::Coordinator
    }

    fn activate(version: &TransactionVersion) -> TransactionRequest {
        internal_request(TransactionCall::Activate(*version))
    }

    fn notify(version: &TransactionVersion) -> TransactionRequest {
        internal_request(TransactionCall::VersionChanged(*version))
    }

    fn tick() -> TransactionRequest {
        internal_request(TransactionCall::Tick)
    }

    fn call_response(response: TransactionResponse) -> Option<TransactionResponse> {
        match response {
            TransactionResponse::Parked => None,
            response => Some(response),
        }
    }

    fn delivery(send: TransactionSend) -> Delivery<TransactionResponse, Markers> {
        match send {
            TransactionSend::Response(token, response) => Delivery::Response(Ticket(token.0), response),
            TransactionSend::Markers(markers) => Delivery::Outgoing(markers),
        }
    }

    fn log(node_id: NodeId, partition: &TopicPartition, event: TransactionEvent) {
        let is_warning = event.is_warning();
        let event = OneLine(&event);
        if is_warning {
            tracing::warn!(target: LOGGER, "[TransactionCoordinator id={node_id}] {event}")
        } else {
            tracing::info!(target: LOGGER, "[TransactionCoordinator id={node_id}] {event} on partition {partition}")
        }
    }

    /// Does nothing, because `__transaction_state` has no transactional records.
    fn replay_transactional(&mut self, _: Offset, _: ProducerId, _: &TransactionRecord) {}

    fn replay_end_of_transaction(&mut self, _: Offset, _: TransactionEnd) {}

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<TransactionRecord>, DecodeError> {
        TransactionRecord::decode(key, value)
    }

    fn encode_key(record: &TransactionRecord, e: &mut Encoder) -> Result<(), EncodeError> {
        record.encode_key(e)
    }

    fn encode_value(record: &TransactionRecord, e: &mut Encoder) -> Result<bool, EncodeError> {
        record.encode_value(e)
    }
}

/// Builds an internal request. No caller waits for a response under the request's token.
fn internal_request(call: TransactionCall) -> TransactionRequest {
    TransactionRequest {
        token: Token(u64::MAX),
        call,
    }
}

/// The minimum number of worker tasks over which the partitions are distributed.
const WORKERS: usize = 2;
const LOGGER: &str = "kafka.coordinator.transaction.TransactionCoordinator";
