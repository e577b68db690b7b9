//! The stored state and the rules of mirroring.
//!
//! A mirror partition is an ordinary Kafka log, and all state is stored where Apache Kafka preserves it:
//!
//! | state | place | type |
//! |---|---|---|
//! | definitions, the state of each topic, the lease | names of cluster-wide dynamic configs | [`StoredState`] |
//! | source epochs, progress, failures, gaps, holes, cutover offsets | the compacted topic `__klamm_mirror` | [`History`] |
//! | lag and current problems | the memory of each broker | [`BrokerReport`] |
//!
//! A failover needs only the first and the last, so it works while `__klamm_mirror` is unavailable.

pub mod batch;
pub mod comparison;
mod definition;
pub mod divergence;
mod entry;
mod history;
mod key_states;
mod missed_markers;
mod record;
mod report;
pub mod schema_ids;
#[cfg(test)]
mod state_tests;
pub mod status;
mod stored_state;
pub mod sync;
mod text_field;
mod topic_entry;

pub use definition::{Definition, Filter, LogStartRule, Matcher, MirrorId, SourceLocation, validate_name};
pub use entry::{Entry, Lease};
pub use history::{History, PartitionHistory};
pub use record::{
    CutoverPoint, Failure, FailureKind, Gap, HISTORY_TOPIC, PartitionKey, Progress, Record, RecordKey, SyncedKind,
};
pub use report::{BrokerReport, PartitionReport, PartitionState, SyncProblem, SyncReport, TopicReport};
pub use stored_state::{Mirror, StateChange, StoredState, TopicLookup};
pub use topic_entry::{Cutover, TopicEntry, TopicState};
