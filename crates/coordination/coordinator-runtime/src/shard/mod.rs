//! Runs a state machine on each partition of a coordinator topic, such as `__consumer_offsets` or `__transaction_state`.
//!
//! ```text
//! Shards ─ the request's own thread ─┬─ set of shards ─ one shard per partition led ─ machine
//!    │        or a queue ─ worker ────┘       └ loader (disk threads)    └ partition: one batch per drain
//!    └ elections (metadata)
//! ```
//! A call runs on the thread that received the request, on the thread that currently holds the shards (flat combining),
//! or on the worker if commands are queued or the call is expensive. The records of several threads are appended as one
//! batch per partition (group commit), and the responses are sent when that batch is committed. A shard that is loading
//! or has lost its partition fails calls immediately.
//!
//! Shards contain no coordinator logic: they never inspect a call, a record or a response.

mod batch;
mod contract;
mod elections;
mod encoded_records;
mod error;
mod flat_combining;
mod loader;
mod machine_metrics;
mod metrics;
mod partition_shard;
mod pending_responses;
mod shard_set;
mod shards;
mod sync;
mod unwritten_batches;
mod worker;

#[cfg(test)]
mod tests;

pub use contract::{
    CoordinatorEpoch, Delivery, EndOfTransaction, NoOutbox, Outbox, ShardMachine, Ticket, TransactionEnd,
    TransactionWriter, Writer,
};
pub use error::ShardError;
pub use machine_metrics::MetricValue;
pub(crate) use shards::compression_for_codec;
pub use shards::{PendingCall, Shards, ShardsConfig};
