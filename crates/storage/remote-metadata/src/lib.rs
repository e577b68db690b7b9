//! The metadata of tiered storage (KIP-405): the records of `__remote_log_metadata`, and the state that replaying them gives.
//!
//! [`RemoteRecord`] is a record in Kafka's exact format. [`Catalog`] replays the records into one [`PartitionSegments`] per
//! partition, which finds the segment for an offset and decides which segments expire. Replicas roll their segments at
//! different offsets and may diverge, so remote segments overlap, and each query takes the log's [`Lineage`].
//!
//! This crate performs no I/O.

mod catalog;
mod deletion;
mod expiry;
mod lineage;
mod record;
mod segment;
mod segments;
mod snapshot;

pub use catalog::{Catalog, IgnoredRecord};
pub use deletion::{DeletionReason, LeaderLog, Tiering};
pub use expiry::{LogStartReason, Retention};
pub use lineage::{EpochStart, Lineage};
pub use record::{PartitionDeletion, RecordError, RemoteRecord, SegmentUpdate, TOPIC, partition_key};
pub use segment::{RemoteSegment, SegmentId, SegmentState};
pub use segments::{Coverage, PartitionSegments};
pub use snapshot::{ReplayPosition, Snapshot};
