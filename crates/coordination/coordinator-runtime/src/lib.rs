//! Runs the group, transaction and share coordinators on the partitions of their internal topics.
//!
//! The [`shard`] module passes events to a state machine, appends the machine's records, and responds once the records are
//! committed. The other modules adapt each coordinator to [`shard`] and send the coordinators' requests to other brokers.

mod coordinator_topics;
mod coordinators;
mod groups;
mod one_line;
pub mod shard;
mod share;
mod transactions;

pub use coordinator_topics::CoordinatorTopics;
pub use coordinators::{CoordinatorShards, Coordinators, CurrentConfig};
pub use groups::{GROUP_METADATA_TOPIC, GroupCoordinators, GroupTask};
pub use klamm_types::coordinator_partition;
pub use share::{
    SHARE_GROUP_STATE_TOPIC, ShareCoordinators, ShareOffset, ShareOffsets, SharePersister, ShareStateError,
    persists_share_state,
};
pub use transactions::{
    Marker, MarkerError, MarkerOutbox, MarkerWriter, TRANSACTION_STATE_TOPIC, TransactionCoordinators,
};
pub use transactions::{TransactionClaim, TransactionVerifier};
