//! Partition storage in Apache Kafka's exact on-disk format, so a node can switch between Kafka and Klamm in either
//! direction. The crate is synchronous and gets time, disk access and randomness through [`LogEnv`].
//!
//! [`LogDir`] is one directory of `log.dirs`, with its lock, identity, clean shutdown marker, checkpoints and partitions.
//! [`PartitionLog`] is the log of one replica: append, read, lookup, truncation, retention, flush and recovery. Each file
//! type has a module that documents its layout and when it is written and synced. `docs/internals/on-disk-files.md` gives
//! an overview.
//!
//! The crate has no sockets, tasks or timers, and does not contact other replicas. When work must happen later, the crate
//! returns a deadline and the caller schedules the work.

mod active_segment;
mod batch_reader;
mod checkpoint_file;
pub mod clean_shutdown;
mod cleaning;
mod cold_pages;
mod error;
mod file_name;
mod gap_scanner;
mod index_builder;
mod index_file;
mod lazy_box;
mod leader_epochs;
mod log_config;
mod log_dir;
mod log_end;
pub mod meta_properties;
mod offset_checkpoint;
mod offset_index;
mod open_files;
mod partition_dir;
mod partition_log;
pub mod partition_metadata;
mod producer_append;
mod producer_count;
mod producer_snapshot;
mod producer_state;
mod producer_states;
mod read_ahead;
mod recent_batches;
mod region;
mod removal;
mod reserve;
mod scrubbing;
mod segment;
mod segment_indexes;
mod tail_cache;
mod time_index;
mod transaction_checksums;
mod transaction_index;

pub use clean_shutdown::CleanShutdown;
pub use cleaning::{CleanedSegment, CleaningRound, CleaningStep, RemovedBatchReview, keep_missing_batches};
pub use cold_pages::{ColdPages, ColdRead};
pub use error::{LogError, Result};
pub use file_name::{DirKind, DirName, FileKind, FileName, FileState, marked_dir_name};
pub use gap_scanner::GapScanner;
pub use leader_epochs::{EpochEndOffset, EpochEntry, LeaderEpochs};
pub use log_config::{LogConfig, TieringConfig};
pub use log_dir::{LogDir, LogDirEntry};
pub use log_end::{LogEnd, LogTail};
pub use meta_properties::MetaProperties;
pub use offset_checkpoint::{OffsetCheckpoint, OffsetEntries, Offsets};
pub use open_files::OpenFiles;
pub use partition_dir::LogEnv;
pub use partition_log::{
    ActiveProducer, AppendInfo, AppendOrigin, AppendSize, BatchValidator, CleanableRange, ClosePlan, CompactionGaps,
    DueFiles, FetchIsolation, FlushPlan, LeaderAppend, ListedOffset, LocalTransactions, LogHealth, LogReader,
    LogSegments, LogSnapshot, LogStatus, LogView, MissingOffsets, MissingTopicId, OpenState, PartitionLog, ReadInfo,
    ReadSearch, ReadStart, RebuiltSnapshot, Reconciliation, ReconciliationStep, RecoveryEvent, RecoveryProgress,
    RemoteState, RetentionPlan, SegmentExport, SegmentIndexer, SegmentTotals, SnapshotReplay, SnapshotSync, TailPart,
    TimeLookup, Writeback,
};
pub use producer_count::ProducerCount;
pub use producer_states::{ProducerStates, VerificationGuard};
pub use region::{FileRegion, SegmentExtent};
pub use removal::{LogStartReason, RemovalCounts, RemovalReason, TruncationReason};
pub use scrubbing::{Corruption, OpenTransactions, Repair, Scrub, ScrubStep};
pub use segment_indexes::SegmentIndexes;
pub use tail_cache::TailCache;
pub use transaction_checksums::rewrite_transaction_checksums;
pub use transaction_index::{AbortedTxn, collect as collect_aborted_txns};
