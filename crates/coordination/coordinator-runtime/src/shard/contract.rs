//! The interface that a shard needs on top of [`Machine`]: record encoding, parked calls, timers, metadata updates and
//! messages to other nodes.

use klamm_log::VerificationGuard;
use klamm_machine::Machine;
use klamm_protocol::{DecodeError, EncodeError, Encoder};
use klamm_types::{LeaderEpoch, NodeId, Offset, PartitionId, ProducerEpoch, ProducerId, Timestamp, TopicPartition};

use super::machine_metrics::MetricValue;

/// A state machine over the records of one partition.
///
/// A call completes in one of two ways. Usually the decision contains the response, which is sent once all records up to
/// that point are committed. Otherwise the call is parked under its ticket, and a later decision delivers the response in
/// its `sends`.
pub trait ShardMachine:
    Machine<Request: Send, Response: Send, Record: Send, Send: Send, Event: Send> + Sized + Send + 'static
{
    /// An external request.
    type Call: Send + 'static;
    type CallResponse: Send + 'static;
    /// An update from outside the log, such as cluster metadata. A newly started machine receives only the latest update.
    type Update: Clone + Send + Sync + 'static;
    /// A message to other nodes.
    type Outgoing: Send + 'static;

    /// The coordinator's name in metrics.
    const NAME: &'static str;
    /// The topic that stores the machine's records.
    const TOPIC: &'static str;
    /// The name used in log messages, as in Kafka: `GroupCoordinator`.
    const TITLE: &'static str;

    /// Wraps a call in a request. Tickets are unique within a machine.
    fn request(ticket: Ticket, call: Self::Call) -> Self::Request;

    /// Returns whether the call is too expensive for a network thread, in which case the shard's worker handles it.
    /// This runs for every call, so it must be cheap.
    fn is_expensive(&self, now: Timestamp, call: &Self::Call) -> bool;

    /// Returns whether the call only reports an event. A coordinator accepts such a call even if it may have been replaced.
    /// The sender does not repeat the call, so a coordinator that is in fact still the leader would otherwise miss the
    /// event.
    fn is_notification(_: &Self::Call) -> bool {
        false
    }

    /// Returns the machine's metric values.
    fn metric_values(&self) -> Vec<MetricValue> {
        Vec::new()
    }

    /// Returns who writes the call's records: the coordinator itself or a producer's transaction.
    fn writer(call: &Self::Call) -> Writer;

    /// Returns the request that activates the machine. The shard submits this request first, after replaying the log.
    fn activate(update: &Self::Update) -> Self::Request;

    /// Returns the request that delivers an external update.
    fn notify(update: &Self::Update) -> Self::Request;

    /// Returns the request to run at `next_deadline`. The shard repeats the request as long as the deadline is in the past,
    /// and may split the resulting records across batches.
    fn tick() -> Self::Request;

    /// Returns whether the last call's decision is incomplete without a tick, which the shard then runs before any other call.
    fn needs_tick(&self) -> bool {
        false
    }

    /// Extracts the decision's response, or returns `None` if the call is parked.
    fn call_response(response: Self::Response) -> Option<Self::CallResponse>;

    /// Converts a message from a decision's `sends` into a response to a parked call or a message for other nodes.
    fn delivery(send: Self::Send) -> Delivery<Self::CallResponse, Self::Outgoing>;

    /// Logs an event of the machine for `partition`.
    fn log(node_id: NodeId, partition: &TopicPartition, event: Self::Event);

    /// Applies a record that belongs to a transaction.
    fn replay_transactional(&mut self, offset: Offset, producer_id: ProducerId, record: &Self::Record);

    /// Applies the marker that ends a transaction.
    fn replay_end_of_transaction(&mut self, offset: Offset, end: TransactionEnd);

    /// Decodes a record, which is a tombstone if it has no value. Returns `None` for an unknown type, which is skipped.
    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Self::Record>, DecodeError>;

    /// Returns whether the oldest supported Kafka release fails to load a stored record.
    fn blocks_rollback(_key: &[u8], _value: Option<&[u8]>) -> bool {
        false
    }

    /// Returns the warning for a log with such records, or `None` if the cluster cannot return to such a release.
    fn rollback_warning(_: &Self::Update) -> Option<&'static str> {
        None
    }

    /// Encodes a record's key.
    fn encode_key(record: &Self::Record, e: &mut Encoder) -> Result<(), EncodeError>;

    /// Encodes a record's value. For a tombstone, writes nothing and returns `false`.
    fn encode_value(record: &Self::Record, e: &mut Encoder) -> Result<bool, EncodeError>;
}

/// Identifies a call within its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The coordinator or transaction that writes the records of a batch. The open batch is closed when the writer changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// The coordinator writes the records itself, so they can share a batch with the records of its other decisions.
    Coordinator,
    /// The records are written as part of a producer's transaction.
    Transaction(TransactionWriter),
    /// The call ends a transaction. The marker is written before the machine handles the call.
    EndOfTransaction(EndOfTransaction),
}

/// A transaction that writes coordinator records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionWriter {
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    /// The partition's verification guard. `None` if the partition already has records of the transaction.
    pub verification: Option<VerificationGuard>,
}

/// A transaction marker to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndOfTransaction {
    pub end: TransactionEnd,
    /// The epoch of the transaction coordinator that decided the outcome.
    pub coordinator_epoch: i32,
    /// The transaction version of the request that carries the marker.
    pub transaction_version: i16,
}

/// The destination of a message in a decision's `sends`: a parked call or another node.
#[derive(Clone, Debug, PartialEq)]
pub enum Delivery<A, O> {
    /// Completes a parked call.
    Response(Ticket, A),
    /// A message that is sent to other nodes through the [`Outbox`].
    Outgoing(O),
}

/// Receives a machine's outgoing messages once the records that precede them are committed. The outbox is called with the
/// shard locked and must not block.
pub trait Outbox<O>: Send + Sync {
    fn send(&self, from: CoordinatorEpoch, outgoing: Vec<O>);

    /// Reports that the partition's machine was unloaded. The next machine to load the partition, on any broker, resends
    /// the outstanding messages.
    fn on_unload(&self, _: PartitionId) {}
}

/// Identifies the coordinator that sent a message, by its partition and leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CoordinatorEpoch {
    pub partition: PartitionId,
    pub leader_epoch: LeaderEpoch,
}

/// An outbox for machines that send nothing.
#[derive(Clone, Copy, Debug)]
pub struct NoOutbox;

impl<O> Outbox<O> for NoOutbox {
    fn send(&self, _: CoordinatorEpoch, outgoing: Vec<O>) {
        assert!(
            outgoing.is_empty(),
            "a state machine without an outbox must not send messages"
        );
    }
}

/// A transaction's marker in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionEnd {
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    pub is_commit: bool,
}
