//! Decides when to write a metadata snapshot, and writes it in the background.
//!
//! A snapshot is due when enough has been appended since the last one (`metadata.log.max.record.bytes.between.snapshots`)
//! or when that one is old enough (`metadata.log.max.snapshot.interval.ms`). Only one is written at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_config::{NodeConfig, keys};
use klamm_io::{Io, Monotonic, TaskHandle, TaskKind, Tasks};
use klamm_raft::OffsetAndEpoch;
use tracing::{info, warn};

use super::SnapshotHeaderSpec;
use crate::error::QuorumError;
use crate::handle::QuorumHandle;
use crate::publisher::PublishedImage;
use crate::records::metadata_batch::VersionedRecord;

/// The thresholds that trigger a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotConfig {
    /// `metadata.log.max.record.bytes.between.snapshots`
    pub bytes_max: usize,
    /// `metadata.log.max.snapshot.interval.ms`; zero disables it.
    pub interval: Duration,
}

impl SnapshotConfig {
    pub fn new(node: &NodeConfig) -> Self {
        let bytes_max = node.get(keys::METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS);
        let interval_ms = node.get(keys::METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS);
        Self {
            bytes_max: usize::try_from(bytes_max).unwrap_or(usize::MAX),
            interval: Duration::from_millis(interval_ms.unsigned_abs()),
        }
    }
}

pub(crate) struct SnapshotGenerator {
    io: Io,
    quorum: QuorumHandle,
    scope: Tasks,
    config: SnapshotConfig,
    bytes_since_last: usize,
    last_at: Monotonic,
    writing: Option<TaskHandle>,
    failures: Arc<AtomicU64>,
}

impl SnapshotGenerator {
    pub(crate) fn new(
        io: Io,
        quorum: QuorumHandle,
        scope: Tasks,
        config: SnapshotConfig,
        failures: Arc<AtomicU64>,
    ) -> Self {
        Self {
            last_at: io.clock.monotonic(),
            io,
            quorum,
            scope,
            config,
            bytes_since_last: 0,
            writing: None,
            failures,
        }
    }

    /// Resets the size and age counters after a snapshot was loaded.
    pub(crate) fn on_snapshot_loaded(&mut self) {
        self.bytes_since_last = 0;
        self.last_at = self.io.clock.monotonic();
    }

    /// Accounts for applied records and starts a snapshot if one is due.
    pub(crate) fn on_records_applied(
        &mut self,
        published: &Arc<PublishedImage>,
        size_bytes: usize,
        can_snapshot: bool,
    ) {
        self.bytes_since_last += size_bytes;
        let now = self.io.clock.monotonic();
        let is_old = !self.config.interval.is_zero() && now.since(self.last_at) >= self.config.interval;
        let is_due = self.bytes_since_last >= self.config.bytes_max || (is_old && self.bytes_since_last > 0);
        let is_writing = self.writing.as_ref().is_some_and(|task| !task.is_finished());
        if !is_due || !can_snapshot || is_writing || published.image.features.metadata_version.is_none() {
            return;
        }
        self.bytes_since_last = 0;
        self.last_at = now;
        let io = self.io.clone();
        let quorum = self.quorum.clone();
        let published = published.clone();
        let failures = self.failures.clone();
        let write = async move {
            let result = write_snapshot(&io, &quorum, &published).await;
            failures.fetch_add(result.is_err().into(), Ordering::Relaxed);
            result
        };
        self.writing = Some(self.scope.spawn(TaskKind::SnapshotWriter, write));
    }
}

async fn write_snapshot(io: &Io, quorum: &QuorumHandle, published: &PublishedImage) -> Result<(), QuorumError> {
    let id = OffsetAndEpoch::new(published.last_offset + 1, published.last_epoch);
    let Some((kraft_version, voters)) = quorum.voters_before(id.offset).await else {
        return Ok(());
    };
    let content = SnapshotHeaderSpec {
        epoch: id.epoch,
        last_contained_log_timestamp: published.last_timestamp,
        kraft_version,
        voters,
    };
    let image = published.image.clone();
    let log = quorum.log().clone();
    let now = io.clock.wall();
    let write = move || -> Result<Option<u64>, QuorumError> {
        let Some(mut writer) = log.lock().create_snapshot(id, content, now)? else {
            return Ok(None);
        };
        let version = image.metadata_version();
        writer.append(
            now,
            image
                .records()
                .map(|record| VersionedRecord::for_version(record, version)),
        )?;
        writer.freeze(now).map(Some)
    };
    match io.disk_threads.run(write).await? {
        Some(size_bytes) => {
            info!(offset = id.offset.0, epoch = id.epoch.0, size_bytes, "wrote a snapshot");
            quorum.snapshot_taken(id, size_bytes).await;
        }
        None => warn!(
            offset = id.offset.0,
            epoch = id.epoch.0,
            "a snapshot at this offset already exists"
        ),
    }
    Ok(())
}
