//! The recovery point of the metadata log, below which everything was synced and acknowledged to the leader.
//!
//! A crash may tear the data after it, which is then truncated and fetched again. Data missing below it has been lost.
//! A voter with such a loss refuses to start, because its vote could elect a leader that lacks committed records.
//!
//! The recovery point is stored next to the segments, in the format of a log directory's recovery point checkpoint.
//! Kafka ignores the file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_io::Disk;
use klamm_log::{EpochEntry, LogError, OffsetCheckpoint};
use klamm_types::{LeaderEpoch, Offset, TopicPartition};
use tracing::warn;

use super::stored_log::StoredLog;
use crate::error::{QuorumError, RecordsError};
use crate::quorum_state_store::QuorumStateStore;
use crate::records::batch_file::{BatchFile, ReadError, parse};

#[derive(Debug)]
pub(crate) struct RecoveryPoint {
    disk: Arc<dyn Disk>,
    /// The log's directory.
    dir: PathBuf,
    /// The recovery point stored in the file.
    end: Offset,
}

/// The base offset and leader epoch that the next batch is expected to have. These two fields need their own check, because
/// a batch's checksum covers neither.
struct ScanCursor {
    offset: Offset,
    epoch: LeaderEpoch,
    /// The highest epoch that this node knows. It is persisted before any batch of that epoch is appended.
    epoch_max: Option<LeaderEpoch>,
    /// The start offset of each epoch, from the leader epoch checkpoint, which is complete below the recovery point.
    epoch_starts: BTreeMap<Offset, LeaderEpoch>,
}

/// The location of the first corruption in a segment.
struct Corruption {
    offset: Offset,
    position: u64,
    reason: RecordsError,
}

impl RecoveryPoint {
    /// Reads the recovery point, which is 0 if the file is missing. A corrupt file is an error for a voter, because the
    /// extent of its acknowledged data is then unknown.
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: &Path, may_vote: bool) -> Result<Self, QuorumError> {
        let offsets = match OffsetCheckpoint::RecoveryPoint.read(&*disk, dir) {
            Err(error @ LogError::Corrupt { .. }) if !may_vote => {
                warn!(%error, "the recovery point checkpoint of the metadata log is corrupt; its durable offset is unknown");
                BTreeMap::new()
            }
            offsets => offsets?,
        };
        let end = offsets.get(&partition()).copied().unwrap_or(Offset::ZERO);
        Ok(Self {
            disk,
            dir: dir.to_owned(),
            end,
        })
    }

    pub(crate) fn end(&self) -> Offset {
        self.end
    }

    /// Persists that the log is durable below `end`.
    pub(super) fn set(&mut self, end: Offset) -> Result<(), QuorumError> {
        if end != self.end {
            let offsets = klamm_log::Offsets::from([(partition(), end)]);
            OffsetCheckpoint::RecoveryPoint.write(&*self.disk, &self.dir, &offsets)?;
            self.end = end;
        }
        Ok(())
    }

    /// Lowers the recovery point before the log is truncated to `end`.
    pub(super) fn lower(&mut self, end: Offset) -> Result<(), QuorumError> {
        self.set(self.end.min(end))
    }

    /// Fails if data below the recovery point or below `committed` is missing or corrupt. A snapshot covers
    /// everything before `snapshot_end`.
    pub(super) fn check(&self, snapshot_end: Offset, committed: Offset) -> Result<(), QuorumError> {
        let durable = self.end.max(committed);
        if snapshot_end >= durable {
            return Ok(());
        }
        let state = QuorumStateStore::new(self.disk.clone(), &self.dir).read()?;
        let mut cursor = ScanCursor {
            offset: Offset::ZERO,
            epoch: LeaderEpoch(0),
            epoch_max: state.map(|state| state.epoch),
            epoch_starts: self.epoch_starts()?,
        };
        let mut end = None;
        for (base, path) in StoredLog::list(&*self.disk, &self.dir)?.segments {
            if let Some(end) = end.filter(|end| *end != base && *end < durable) {
                return Err(corruption_error(
                    durable,
                    &path,
                    format!("offsets {end} to {base} are missing before this segment"),
                ));
            }
            cursor.offset = base;
            match self.read(&mut cursor, &path)? {
                Ok(()) => end = Some(cursor.offset),
                Err(corruption) if corruption.offset < durable => {
                    let Corruption {
                        offset,
                        position,
                        reason,
                    } = corruption;
                    let problem = format!("offset {offset}, at position {position}, is corrupt ({reason})");
                    return Err(corruption_error(durable, &path, problem));
                }
                Err(_) => return Ok(()),
            }
        }
        let end = end.unwrap_or(Offset::ZERO);
        if end < committed && snapshot_end < committed {
            let problem = format!("the log ends at offset {end}, below the high watermark {committed}");
            return Err(corruption_error(durable, &self.dir, problem));
        }
        if end < durable {
            return Err(QuorumError::LogEndsEarly {
                dir: self.dir.display().to_string(),
                end,
                durable,
                checkpoint: OffsetCheckpoint::RecoveryPoint.file_name(),
            });
        }
        Ok(())
    }

    /// Reads the leader epoch checkpoint. A corrupt checkpoint counts as empty, because it will be rebuilt from the log.
    fn epoch_starts(&self) -> Result<BTreeMap<Offset, LeaderEpoch>, QuorumError> {
        match EpochEntry::read_all(&*self.disk, &self.dir) {
            Ok(entries) => Ok(entries
                .into_iter()
                .map(|entry| (entry.start_offset, entry.epoch))
                .collect()),
            Err(LogError::Corrupt { .. }) => Ok(BTreeMap::new()),
            Err(error) => Err(error.into()),
        }
    }

    /// Advances `cursor` to the end of the segment, or returns the first corruption.
    fn read(&self, cursor: &mut ScanCursor, path: &Path) -> Result<Result<(), Corruption>, QuorumError> {
        let mut file = BatchFile::open(&*self.disk, path)?;
        loop {
            let position = file.position();
            let read = file.next_bytes().and_then(|bytes| match bytes {
                Some(bytes) => Ok(Some(cursor.advance(&bytes, position == 0)?)),
                None => Ok(None),
            });
            match read {
                Ok(Some(())) => {}
                Ok(None) => return Ok(Ok(())),
                Err(ReadError::Io(error)) => return Err(error.into()),
                Err(ReadError::Records(reason)) => {
                    return Ok(Err(Corruption {
                        offset: cursor.offset,
                        position,
                        reason,
                    }));
                }
            }
        }
    }
}

impl ScanCursor {
    /// Advances past a batch after checking that it is valid and next in sequence.
    fn advance(&mut self, bytes: &[u8], is_first: bool) -> Result<(), RecordsError> {
        let batch = parse(bytes)?;
        batch.verify_crc()?;
        // If a snapshot ends within the first batch, that batch may start before the segment's base offset.
        let is_next = batch.base_offset() == self.offset || is_first && batch.base_offset() < self.offset;
        if !is_next || batch.next_offset() <= self.offset {
            return Err(RecordsError::OutOfOrder(batch.base_offset()));
        }
        let epoch = batch.leader_epoch();
        let expected_epoch = self.epoch_starts.get(&batch.base_offset());
        let is_inconsistent = expected_epoch.is_some_and(|expected_epoch| *expected_epoch != epoch);
        if is_inconsistent || epoch < self.epoch || self.epoch_max.is_some_and(|max| epoch > max) {
            return Err(RecordsError::InconsistentEpoch(epoch));
        }
        self.offset = batch.next_offset();
        self.epoch = epoch;
        Ok(())
    }
}

fn corruption_error(durable: Offset, path: &Path, problem: String) -> QuorumError {
    QuorumError::LogCorrupt {
        file: path.display().to_string(),
        problem,
        durable,
    }
}

fn partition() -> TopicPartition {
    TopicPartition::new("__cluster_metadata", 0)
}
