//! The I/O of the schema registry: a Kafka client of the topic `_schemas`, whose leader may be Klamm or Apache Kafka.
//!
//! [`Registry`] is the handle of one node. Its `reader` replays the topic into the `store`. A request passes the `barrier`,
//! so that it sees every acknowledged write, and is then decided by `klamm_registry`. The `writer` appends the resulting
//! records only at the offset at which they were decided, so the nodes need no election (decision 34). [`validation`] checks
//! produced records against the same state.

mod appender;
mod barrier;
mod batch;
mod cluster;
mod error;
mod leader_connection;
mod metrics;
mod reader;
mod recovery;
mod registry;
mod replay;
mod store;
mod topic;
pub mod validation;
mod writer;

pub use error::StoreError;
pub use klamm_registry::Level;
pub use registry::{Registry, RegistryParts};
