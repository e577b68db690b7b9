//! `__cluster_metadata-0`: a partition log that is synced on each append, and its snapshots.
//!
//! The log may start above offset 0 only if a snapshot ends at or after that offset. Size and time retention delete old
//! snapshots and the segments that they cover, but never the latest snapshot.

pub(crate) mod commit_file;
pub(crate) mod history;
pub(crate) mod inspection;
pub(crate) mod recovery_point;
mod removal;
pub(crate) mod stored_log;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use klamm_config::{NodeConfig, keys};
use klamm_io::{Disk, Io, OpenMode};
use klamm_log::{
    AppendInfo, FetchIsolation, FileRegion, LogConfig, LogEnv, LogError, OpenState, PartitionLog, RecoveryEvent,
};
use klamm_raft::{ControlRecord, LogView, OffsetAndEpoch, RaftStart};
use klamm_records::{Batch, Batches};
use klamm_types::{LeaderEpoch, Offset, Timestamp, Uuid};
use tracing::info;

use self::commit_file::CommitFile;
use self::history::Identifiers;
use self::recovery_point::RecoveryPoint;
use self::removal::RemovalReason;
use crate::error::{QuorumError, RecordsError};
use crate::records::control_record::ControlMessage;
use crate::records::metadata_batch::MetadataBatch;
use crate::snapshot::{
    Snapshot, SnapshotFile, SnapshotHeaderSpec, SnapshotName, SnapshotStage, SnapshotWriter, snapshot_file_name,
};

/// The name of the metadata log's directory within the metadata directory.
pub const METADATA_LOG_DIR: &str = "__cluster_metadata-0";

/// The settings of the metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataLogConfig {
    /// `metadata.log.segment.bytes`
    pub segment_bytes: u32,
    /// `metadata.log.segment.ms`
    pub segment_ms: i64,
    /// `metadata.max.retention.bytes`; negative for no limit.
    pub retention_bytes: i64,
    /// `metadata.max.retention.ms`; negative for no limit.
    pub retention_ms: i64,
}

impl MetadataLogConfig {
    pub fn new(node: &NodeConfig) -> Self {
        let segment_bytes = node.get(keys::INTERNAL_METADATA_LOG_SEGMENT_BYTES);
        let segment_bytes = segment_bytes.unwrap_or(node.get(keys::METADATA_LOG_SEGMENT_BYTES));
        Self {
            segment_bytes: segment_bytes.unsigned_abs(),
            segment_ms: node.get(keys::METADATA_LOG_SEGMENT_MS),
            retention_bytes: node.get(keys::METADATA_MAX_RETENTION_BYTES),
            retention_ms: node.get(keys::METADATA_MAX_RETENTION_MS),
        }
    }
}

/// Kafka's defaults.
impl Default for MetadataLogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 3_600_000,
            retention_bytes: 100 << 20,
            retention_ms: 7 * 24 * 3_600_000,
        }
    }
}

#[derive(Debug)]
pub(crate) struct MetadataLog {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    log: PartitionLog,
    /// Complete snapshots and their sizes in bytes.
    snapshots: BTreeMap<OffsetAndEpoch, u64>,
    /// The leader's snapshot that is partially fetched.
    partial: Option<OffsetAndEpoch>,
    config: MetadataLogConfig,
    recovery_point: RecoveryPoint,
    commit_file: CommitFile,
    may_vote: bool,
}

impl MetadataLog {
    /// Opens or creates the log and removes the leftovers of unfinished snapshots and deletions. Always runs crash
    /// recovery, because the log is small and unsynced data must never count as durable.
    ///
    /// For a voter, missing data that it acknowledged to the leader is an error. Any other node drops corrupt data and
    /// fetches it again.
    pub(crate) fn open(
        io: &Io,
        metadata_dir: &Path,
        config: MetadataLogConfig,
        may_vote: bool,
    ) -> Result<Self, QuorumError> {
        let dir = metadata_dir.join(METADATA_LOG_DIR);
        io.disk.create_dir_all(&dir)?;
        crate::restrict_metadata_access(&*io.disk, metadata_dir);
        io.disk.sync_dir(metadata_dir)?;
        let recovery_point = RecoveryPoint::open(io.disk.clone(), &dir, may_vote)?;
        let commit_file = CommitFile::read(io.disk.clone(), &dir)?;
        if may_vote {
            recovery_point.check(latest_snapshot_end(&*io.disk, &dir)?, commit_file.synced_end())?;
        }
        let env = LogEnv::new(io.disk.clone(), io.clock.clone(), io.random.clone());
        let state = OpenState {
            topic_id: Some(Uuid::METADATA_TOPIC),
            ..OpenState::default()
        };
        let mut discontinuity = None;
        let log = PartitionLog::open_with_progress(env.into(), &dir, log_config(config).into(), state, &mut |event| {
            if let RecoveryEvent::Discontinuity(offset) = event {
                discontinuity.get_or_insert(offset);
            }
        })?;
        let mut opened = Self {
            disk: io.disk.clone(),
            dir,
            log,
            snapshots: BTreeMap::new(),
            partial: None,
            config,
            recovery_point,
            commit_file,
            may_vote,
        };
        if let Some(offset) = discontinuity.filter(|offset| *offset < opened.log.log_end_offset()) {
            // The metadata log is never compacted, so a gap means data loss. Truncating is safe for a voter too, because
            // the check above showed that it still has all the records that it acknowledged.
            opened.truncate_end(offset, &RemovalReason::Gap { offset })?;
        }
        opened.find_snapshots()?;
        opened.delete_corrupt_snapshots()?;
        opened.check_start()?;
        opened.delete_snapshots_before_start()?;
        opened.start_after_snapshot()?;
        Ok(opened)
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn start_offset(&self) -> Offset {
        self.log.log_start_offset()
    }

    /// Returns Raft's view of the log: its offsets, epochs and snapshots.
    pub(crate) fn view(&self) -> LogView {
        let epochs = self
            .log
            .epochs()
            .entries()
            .iter()
            .map(|entry| (entry.epoch, entry.start_offset));
        let snapshots = self.snapshots.iter().map(|(id, size_bytes)| (*id, *size_bytes));
        LogView::new(self.start_offset(), self.log.log_end_offset(), epochs, snapshots)
    }

    /// Writes batches that carry their offsets and `epoch`; [`Self::flush`] makes them durable.
    pub(crate) fn append(&mut self, batches: &[Vec<u8>], epoch: LeaderEpoch) -> Result<(), QuorumError> {
        self.append_all(batches, |log, batch| log.append_as_raft_leader(batch, epoch))
    }

    /// Appends batches that were fetched from the leader of `epoch`. Their checksums have already been verified.
    pub(crate) fn append_fetched(&mut self, batches: &[Bytes], epoch: LeaderEpoch) -> Result<(), QuorumError> {
        self.append_all(batches, |log, batch| log.append_as_follower(batch, epoch))
    }

    /// Appends all batches. If the disk is full, appends no batch at all, so that the call can be retried.
    fn append_all<B>(
        &mut self,
        batches: &[B],
        append: impl Fn(&mut PartitionLog, &B) -> Result<AppendInfo, LogError>,
    ) -> Result<(), QuorumError> {
        let end = self.log.log_end_offset();
        for batch in batches {
            if let Err(error) = append(&mut self.log, batch) {
                if error.is_shortage() {
                    self.truncate_end(end, &RemovalReason::FailedAppend(&error))?;
                }
                return Err(error.into());
            }
        }
        Ok(())
    }

    /// Syncs the log and returns its durable end offset.
    pub(crate) fn flush(&mut self) -> Result<Offset, QuorumError> {
        self.log.flush()?;
        Ok(self.log.log_end_offset())
    }

    /// Reads up to `max_bytes` starting at `from`, but at least one batch. The last batch may be incomplete.
    pub(crate) fn read(&self, from: Offset, max_bytes: u32) -> Result<Vec<u8>, QuorumError> {
        let read = self.log.read(from, max_bytes, FetchIsolation::LogEnd, true)?;
        read.region
            .map_or_else(|| Ok(Vec::new()), |region| read_region(&region))
    }

    pub(crate) fn close(&mut self) -> Result<(), QuorumError> {
        self.log.close()?;
        self.commit_file.sync()?;
        self.recovery_point.set(self.log.log_end_offset())
    }

    /// Syncs the log and persists its end offset as the recovery point, which the next startup checks.
    pub(crate) fn mark_durable(&mut self) -> Result<(), QuorumError> {
        let end = self.flush()?;
        self.commit_file.sync()?;
        self.recovery_point.set(end)
    }

    /// Decodes whole batches from offset `from` up to offset `upper`. Each call reads a limited number of bytes, and
    /// returns no batches at the end of the log.
    pub(crate) fn read_batches(&self, from: Offset, upper: Offset) -> Result<Vec<MetadataBatch>, QuorumError> {
        let mut decoded = Vec::new();
        self.read_each(from, upper, |batch| {
            decoded.push(MetadataBatch::decode(batch)?);
            Ok(())
        })?;
        Ok(decoded)
    }

    /// Passes each batch that `read_batches` would decode to `consume`. Returns the next offset to read, or `from` at the end.
    fn read_each(
        &self,
        from: Offset,
        upper: Offset,
        consume: impl FnMut(&Batch<'_>) -> Result<(), RecordsError>,
    ) -> Result<Offset, QuorumError> {
        self.locate(from)?
            .map_or(Ok(from), |region| read_each_in(&region, from, upper, consume))
    }

    /// Returns the file region of the next read. Committed batches in it stay readable after the log's lock is released.
    pub(crate) fn locate(&self, from: Offset) -> Result<Option<FileRegion>, QuorumError> {
        Ok(self
            .log
            .read(from, READ_BYTES_MAX, FetchIsolation::LogEnd, true)?
            .region)
    }

    /// Adds to `start` the voter sets and kraft.version records from the latest snapshot and from the log after that
    /// snapshot, including uncommitted records.
    pub(crate) fn replay_control(&self, start: &mut RaftStart) -> Result<(), QuorumError> {
        let mut next = self.start_offset();
        if let Some(id) = self.latest_snapshot() {
            let snapshot = self.open_snapshot(id)?.read_header()?;
            let last_contained = id.offset - 1;
            if let Some(version) = snapshot.kraft_version {
                start.kraft_version.add(last_contained, version);
            }
            if let Some(voters) = snapshot.voters {
                start.voters.add(last_contained, voters);
            }
            next = id.offset;
        }
        let first = next;
        let end = self.log.log_end_offset();
        while next < end {
            let mut messages = Vec::new();
            let read = self.read_each(next, end, |batch| {
                // Metadata records are numerous and irrelevant to the quorum, so only verify their checksum.
                if batch.is_control() {
                    messages.extend(MetadataBatch::decode(batch)?.control)
                } else {
                    batch.verify_crc()?
                }
                Ok(())
            })?;
            next = if read == next { end } else { read };
            // Skip control records that the snapshot already covers, because the first batch may start before the
            // snapshot's end offset.
            for (offset, message) in messages.into_iter().filter(|(offset, _)| *offset >= first) {
                match message {
                    ControlMessage::Quorum(ControlRecord::Voters(voters)) => start.voters.add(offset, voters),
                    ControlMessage::Quorum(ControlRecord::KRaftVersion(version)) => {
                        start.kraft_version.add(offset, version);
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Returns the complete snapshots, oldest first.
    pub(crate) fn snapshot_ids(&self) -> impl Iterator<Item = OffsetAndEpoch> {
        self.snapshots.keys().copied()
    }

    pub(crate) fn latest_snapshot(&self) -> Option<OffsetAndEpoch> {
        self.snapshots.last_key_value().map(|(id, _)| *id)
    }

    pub(crate) fn open_snapshot(&self, id: OffsetAndEpoch) -> Result<SnapshotFile, QuorumError> {
        SnapshotFile::open(&*self.disk, &self.snapshot_path(id, SnapshotStage::Complete))
    }

    /// Starts a snapshot of committed records. Returns `None` if it already exists or ends before the log start offset.
    pub(crate) fn create_snapshot(
        &self,
        id: OffsetAndEpoch,
        content: SnapshotHeaderSpec,
        now: Timestamp,
    ) -> Result<Option<SnapshotWriter>, QuorumError> {
        if self.snapshots.contains_key(&id) || id.offset < self.start_offset() {
            return Ok(None);
        }
        let partial = self.snapshot_path(id, SnapshotStage::Partial);
        let complete = self.snapshot_path(id, SnapshotStage::Complete);
        SnapshotWriter::create(self.disk.clone(), partial, complete, content, now).map(Some)
    }

    /// Reads up to `max_bytes` of a complete snapshot file.
    pub(crate) fn read_snapshot(
        &self,
        id: OffsetAndEpoch,
        position: u64,
        max_bytes: u32,
    ) -> Result<Vec<u8>, QuorumError> {
        let file = self
            .disk
            .open(&self.snapshot_path(id, SnapshotStage::Complete), OpenMode::Read)?;
        let remaining = file.len()?.saturating_sub(position);
        let mut bytes = vec![0; usize::try_from(remaining.min(max_bytes.into())).unwrap_or(0)];
        file.read_exact_at(&mut bytes, position)?;
        Ok(bytes)
    }

    /// Writes a chunk of the leader's snapshot. Position 0 restarts the file.
    pub(crate) fn write_snapshot(
        &mut self,
        id: OffsetAndEpoch,
        position: u64,
        bytes: &[u8],
    ) -> Result<(), QuorumError> {
        if let Some(previous) = self.partial.replace(id).filter(|previous| *previous != id) {
            let previous = self.snapshot_path(previous, SnapshotStage::Partial);
            if self.disk.exists(&previous)? {
                self.delete_snapshot_file(&previous, &RemovalReason::Unfinished)?;
            }
        }
        let file = self
            .disk
            .open(&self.snapshot_path(id, SnapshotStage::Partial), OpenMode::Create)?;
        if position == 0 {
            file.set_len(0)?;
        }
        Ok(file.write_all_at(bytes, position)?)
    }

    /// Validates and syncs the fetched snapshot and restarts the log at its end. Returns its size and header, or
    /// deletes it and returns `None` if it is invalid.
    pub(crate) fn install_snapshot(&mut self, id: OffsetAndEpoch) -> Result<Option<(u64, Snapshot)>, QuorumError> {
        if self.snapshots.contains_key(&id) {
            // This call is a retry. The snapshot is already in place, but a full disk or a lack of file descriptors kept
            // the log from being truncated.
            self.disk.sync_dir(&self.dir)?;
            let content = self.open_snapshot(id)?.read(|_| Ok(()))?;
            self.start_after_snapshot()?;
            return Ok(self.snapshots.get(&id).map(|size_bytes| (*size_bytes, content)));
        }
        let partial = self.snapshot_path(id, SnapshotStage::Partial);
        let mut identifiers = Identifiers::default();
        let content = match identifiers.add_snapshot(SnapshotFile::open(&*self.disk, &partial)?) {
            Ok(content) => content,
            Err(error @ QuorumError::Snapshot { .. }) => {
                self.delete_snapshot_file(&partial, &RemovalReason::Corrupt(&error))?;
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        self.check_snapshot_history(id, &identifiers)?;
        let file = self.disk.open(&partial, OpenMode::ReadWrite)?;
        file.sync_all()?;
        let size_bytes = file.len()?;
        drop(file);
        self.disk
            .rename(&partial, &self.snapshot_path(id, SnapshotStage::Complete))?;
        self.partial = None;
        // Register the snapshot now, so that a retry finds the file under its new name.
        self.snapshots.insert(id, size_bytes);
        self.disk.sync_dir(&self.dir)?;
        self.start_after_snapshot()?;
        info!(
            offset = id.offset.0,
            epoch = id.epoch.0,
            size_bytes,
            "installed the leader's snapshot"
        );
        Ok(Some((size_bytes, content)))
    }

    /// Registers a snapshot that this node wrote. If the log now starts after the snapshot's end offset, deletes the
    /// snapshot and returns `false`.
    pub(crate) fn add_snapshot(&mut self, id: OffsetAndEpoch, size_bytes: u64) -> Result<bool, QuorumError> {
        if id.offset < self.start_offset() {
            self.delete_snapshot(id, &RemovalReason::BeforeLogStart(self.start_offset()))?;
            return Ok(false);
        }
        self.snapshots.insert(id, size_bytes);
        Ok(true)
    }

    fn snapshot_path(&self, id: OffsetAndEpoch, stage: SnapshotStage) -> PathBuf {
        self.dir.join(snapshot_file_name(id, stage))
    }

    fn find_snapshots(&mut self) -> Result<(), QuorumError> {
        for entry in self.disk.list(&self.dir)? {
            let Some(name) = SnapshotName::parse(&entry.name) else {
                continue;
            };
            if name.stage == SnapshotStage::Complete {
                self.snapshots.insert(name.id, entry.len);
            } else {
                self.delete_snapshot_file(&self.dir.join(&entry.name), &RemovalReason::Unfinished)?;
            }
        }
        Ok(())
    }

    /// Checks that a snapshot covers everything before the log start offset.
    fn check_start(&self) -> Result<(), QuorumError> {
        let latest = self.latest_snapshot();
        let start = self.start_offset();
        if start > Offset::ZERO && latest.is_none_or(|id| id.offset < start) {
            let latest = latest.map_or("missing".to_owned(), |id| format!("{}-{}", id.offset, id.epoch));
            return Err(QuorumError::SnapshotMissing { start, latest });
        }
        Ok(())
    }
}

/// Returns the end offset of the latest complete snapshot file.
fn latest_snapshot_end(disk: &dyn Disk, dir: &Path) -> Result<Offset, QuorumError> {
    let log = stored_log::StoredLog::list(disk, dir)?;
    Ok(log.snapshots.last().map_or(Offset::ZERO, |(id, _)| id.offset))
}

/// Passes the whole batches of `region` between two offsets to `consume`, and returns the next offset to read.
pub(crate) fn read_each_in(
    region: &FileRegion,
    from: Offset,
    upper: Offset,
    mut consume: impl FnMut(&Batch<'_>) -> Result<(), RecordsError>,
) -> Result<Offset, QuorumError> {
    let bytes = read_region(region)?;
    let mut next = from;
    for batch in Batches::new(&bytes) {
        let at_offset = |reason: RecordsError| QuorumError::Records { offset: next, reason };
        let batch = batch.map_err(|e| at_offset(e.into()))?;
        if batch.next_offset() > upper {
            break;
        }
        // Fail on a gap between batches, because continuing would silently skip records.
        if batch.base_offset() > next {
            return Err(at_offset(RecordsError::OutOfOrder(batch.base_offset())));
        }
        // A read starts with the batch that contains the requested offset, so the batch may start before that offset.
        if batch.next_offset() > from {
            consume(&batch).map_err(at_offset)?;
            next = batch.next_offset();
        }
    }
    Ok(next)
}

fn read_region(region: &FileRegion) -> Result<Vec<u8>, QuorumError> {
    let mut bytes = vec![0; region.len as usize];
    region.file.read_exact_at(&mut bytes, region.position)?;
    Ok(bytes)
}

fn log_config(config: MetadataLogConfig) -> LogConfig {
    LogConfig {
        segment_bytes: config.segment_bytes,
        segment_ms: config.segment_ms,
        // The log is truncated according to snapshots, not by age or size.
        retention_ms: -1,
        retention_bytes: -1,
        ..LogConfig::default()
    }
}

/// The maximum number of bytes per log read, unless a single batch is larger. The decoded records take several times as
/// much memory as the bytes read.
const READ_BYTES_MAX: u32 = 256 << 10;

#[cfg(test)]
mod tests;
