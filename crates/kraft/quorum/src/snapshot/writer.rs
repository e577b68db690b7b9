//! Writes a snapshot file.

use std::path::PathBuf;
use std::sync::Arc;

use klamm_io::{Disk, FileHandle, OpenMode};
use klamm_raft::{ControlRecord, KRaftVersion, VoterSet};
use klamm_types::{LeaderEpoch, Offset, Timestamp};

use crate::error::QuorumError;
use crate::records::control_record::ControlMessage;
use crate::records::metadata_batch::{EncodedBatch, MetadataBatchBuilder, VersionedRecord, encode_control};

/// The contents of a snapshot's header batch.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotHeaderSpec {
    pub(crate) epoch: LeaderEpoch,
    pub(crate) last_contained_log_timestamp: Timestamp,
    pub(crate) kraft_version: KRaftVersion,
    /// The voter set, which a snapshot contains only with kraft.version 1.
    pub(crate) voters: Option<VoterSet>,
}

impl SnapshotHeaderSpec {
    pub(crate) fn without_voters(epoch: LeaderEpoch, last_contained_log_timestamp: Timestamp) -> Self {
        Self {
            epoch,
            last_contained_log_timestamp,
            kraft_version: KRaftVersion::V0,
            voters: None,
        }
    }
}

/// Writes a snapshot under a temporary name. If it is dropped before `freeze`, the next startup removes the file.
#[derive(Debug)]
pub(crate) struct SnapshotWriter {
    disk: Arc<dyn Disk>,
    file: FileHandle,
    partial: PathBuf,
    complete: PathBuf,
    epoch: LeaderEpoch,
    next_offset: Offset,
    position: u64,
}

impl SnapshotWriter {
    /// Creates the file at the path `partial` and writes the header. [`Self::freeze`] later renames the file to `complete`.
    pub(crate) fn create(
        disk: Arc<dyn Disk>,
        partial: PathBuf,
        complete: PathBuf,
        content: SnapshotHeaderSpec,
        now: Timestamp,
    ) -> Result<Self, QuorumError> {
        let file = disk.open(&partial, OpenMode::CreatePrivate);
        let file = file.map_err(QuorumError::writing(&partial))?;
        file.set_len(0).map_err(QuorumError::writing(&partial))?;
        let mut writer = Self {
            disk,
            file,
            partial,
            complete,
            epoch: content.epoch,
            next_offset: Offset::ZERO,
            position: 0,
        };
        let mut messages = vec![ControlMessage::SnapshotHeader {
            last_contained_log_timestamp: content.last_contained_log_timestamp.0,
        }];
        if content.kraft_version >= KRaftVersion::V1 {
            let version = ControlRecord::KRaftVersion(content.kraft_version);
            messages.push(ControlMessage::Quorum(version));
            let voters = content.voters.map(ControlRecord::Voters);
            messages.extend(voters.map(ControlMessage::Quorum));
        }
        writer.append_control(now, &messages)?;
        Ok(writer)
    }

    /// Appends metadata records in as few batches as Kafka's batch size limit allows. At most one batch is held in memory
    /// at a time.
    pub(crate) fn append(
        &mut self,
        now: Timestamp,
        records: impl IntoIterator<Item = VersionedRecord>,
    ) -> Result<(), QuorumError> {
        let mut batch = MetadataBatchBuilder::new(self.next_offset, self.epoch, now);
        for VersionedRecord { record, version } in records {
            if let Some(full) = batch.push(&record.encode(version)?) {
                self.write_batch(full)?;
            }
        }
        batch.finish().map_or(Ok(()), |last| self.write_batch(last))
    }

    /// Writes a batch and syncs it if it is large. Otherwise a concurrent sync of another file, such as the metadata
    /// log, would have to wait for all of this file's dirty pages.
    fn write_batch(&mut self, batch: EncodedBatch) -> Result<(), QuorumError> {
        self.write(&batch.bytes, batch.records_count)?;
        if batch.bytes.len() >= SYNC_BYTES_MIN {
            let synced = self.file.sync_data();
            synced.map_err(QuorumError::writing(&self.partial))?;
        }
        Ok(())
    }

    /// Writes the footer, syncs the file, and only then renames it. Returns its size in bytes.
    pub(crate) fn freeze(mut self, now: Timestamp) -> Result<u64, QuorumError> {
        self.append_control(now, &[ControlMessage::SnapshotFooter])?;
        let sync_and_rename = || {
            self.file.sync_all()?;
            self.disk.rename(&self.partial, &self.complete)?;
            self.complete.parent().map_or(Ok(()), |dir| self.disk.sync_dir(dir))
        };
        sync_and_rename().map_err(QuorumError::writing(&self.complete))?;
        Ok(self.position)
    }

    fn append_control(&mut self, now: Timestamp, messages: &[ControlMessage]) -> Result<(), QuorumError> {
        let batch = encode_control(self.next_offset, self.epoch, now, messages)?;
        self.write(&batch, i64::try_from(messages.len()).unwrap_or(i64::MAX))
    }

    fn write(&mut self, batch: &[u8], records: i64) -> Result<(), QuorumError> {
        if let Err(e) = self.file.write_all_at(batch, self.position) {
            // Free the space of the partial file, in case the disk is full.
            let _ = self.file.set_len(0);
            return Err(QuorumError::writing(&self.partial)(e));
        }
        self.position += batch.len() as u64;
        self.next_offset += records;
        Ok(())
    }
}

/// The minimum size of a batch that is synced immediately. The final sync covers smaller batches.
const SYNC_BYTES_MIN: usize = 1 << 20;
