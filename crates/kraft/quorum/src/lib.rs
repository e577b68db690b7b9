//! Runs the KRaft quorum and the controller, and stores and publishes the metadata log.
//!
//! ```text
//! ControllerHandle ─ controller ─ task ─ metadata_log      the controller, the quorum and the publisher are one task each
//!                        │          └─── peers ─ wire      requests to the other quorum nodes
//!                  metadata_reader                         committed records, read from the log
//!                        │
//! MetadataCache ──── publisher ─ snapshot                  the broker's image and updates, and new snapshots
//! ```
//! This crate connects `raft`, `controller` and `metadata` to tasks, time and disk. The decisions are made in those crates.
//! Other code reaches the quorum task through `handle`, and observes it through `status`.

mod bootstrap;
mod change_log;
mod combined_consent;
mod config;
mod controller;
mod crash_check;
mod election_wait;
mod error;
mod failover_log;
mod format;
mod founding;
mod handle;
mod leader_check;
mod log_span;
mod metadata_log;
mod metadata_reader;
mod metrics;
mod peers;
mod permissions;
mod publisher;
mod quorum_state_store;
mod records;
mod recovery;
mod registration_log;
mod snapshot;
mod status;
mod task;
mod wire;

pub use bootstrap::BootstrapMetadata;
pub use change_log::ChangeLog;
pub use combined_consent::CombinedConsent;
pub use config::QuorumConfig;
pub use controller::{ControllerError, ControllerHandle};
pub use crash_check::CloseTimes;
pub use error::{QuorumError, RecordsError};
pub use format::{
    DirectoryKind, FormatError, FormatOptions, FormatResult, FormatStep, FormattedDirectory, format,
    format_with_progress,
};
pub use founding::{Founding, FoundingError, FoundingPeer};
pub use handle::{QuorumHandle, RequestOrigin};
pub use klamm_raft::UpgradeError;
pub use log_span::LogSpan;
pub use metadata_log::commit_file::rewrite_commit_point;
pub use metadata_log::inspection::StoredSettings;
pub use metadata_log::{METADATA_LOG_DIR, MetadataLogConfig};
pub use metadata_reader::{CommittedData, MetadataReader};
pub use permissions::restrict_metadata_access;
pub use publisher::{MetadataCache, MetadataPublisher, MetadataUpdate, PublishedImage};
pub use records::metadata_batch::{MetadataBatch, VersionedRecord};
pub use recovery::{CopyPosition, LogEnds, MetadataCopy, NodeReport, Recovery, RecoveryError, RecoveryOptions};
pub use snapshot::{LoadedSnapshot, Snapshot, SnapshotConfig};
pub use status::{QuorumProgress, QuorumStatus};
pub use task::Quorum;
