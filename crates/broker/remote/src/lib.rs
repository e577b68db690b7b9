//! Tiered storage (KIP-405): uploads sealed segments to an object store, expires them there, and reads them back.
//!
//! | module | responsibility |
//! |---|---|
//! | `settings` | the bucket and its layout, from the node's configuration |
//! | `storage` | the objects of a segment, in the layouts of Aiven's plugin and of Kafka's `LocalTieredStorage` |
//! | `metadata_log` | this broker's copy of `__remote_log_metadata`, and the writes to that topic |
//! | `maintenance` | uploads, remote retention and deletion |
//! | `reading` | the cache and the read-ahead for consumers, searches by timestamp, and the state for new followers |
//! | `tools` | `klamm remote verify`, `gc` and `restore` |
//!
//! Three rules keep records safe:
//! - A replica deletes a local segment only after it has itself replayed the record that finishes an upload of the same records.
//! - Each deletion and each advance of a log start offset has a reason, whose evidence `maintenance::deleter` or
//!   `maintenance::log_start` checks. Missing or outdated metadata is never a reason.
//! - No decision depends on being the only leader, because nothing fences a former leader from the metadata topic.

mod context;
mod error;
mod heartbeat;
mod limits;
mod lost_metadata;
mod maintenance;
mod manager;
mod metadata_log;
mod metrics;
mod reading;
mod settings;
mod storage;
mod throttle_times;
pub mod tools;

pub use error::TieringError;
pub use manager::{RemoteLogManager, RemoteLogManagerParts};
pub use settings::StorageSettings;
pub use storage::{SegmentStorage, fuzzing};
