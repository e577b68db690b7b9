//! `klamm-commit-point`: the high watermark of the metadata log, kept across restarts. Kafka ignores the file.
//!
//! ```text
//! position 0      the point at the last sync, which the log still reaches after a power loss
//! position 4096   the latest point, written without a sync, which survives a crash of the process
//! each slot       offset (i64), its epoch (i32), the node's epoch (i32), 1 if the log was synced up to the offset (u8),
//!                 then the same 17 bytes inverted
//! ```
//! A committed record stays committed, so an outdated slot is still correct, even after Kafka has used the directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use klamm_io::{Disk, OpenMode};
use klamm_raft::{CommitPoint, OffsetAndEpoch};
use klamm_types::{LeaderEpoch, Offset};

use crate::error::QuorumError;

#[derive(Debug)]
pub(crate) struct CommitFile {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    durable: Option<Slot>,
    latest: Option<Slot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    point: CommitPoint,
    is_log_synced: bool,
}

impl CommitFile {
    /// Reads the file. A missing or torn slot has no point.
    pub(crate) fn read(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, QuorumError> {
        let path = dir.join(FILE_NAME);
        let bytes = if disk.exists(&path)? {
            disk.read(&path)?
        } else {
            Vec::new()
        };
        Ok(Self {
            disk,
            dir: dir.to_owned(),
            durable: Slot::decode(&bytes),
            latest: bytes.get(LATEST_POSITION..).and_then(Slot::decode),
        })
    }

    pub(super) fn points(&self) -> Vec<CommitPoint> {
        self.durable.iter().chain(&self.latest).map(|slot| slot.point).collect()
    }

    /// Returns the offset below which the log was both committed and synced.
    pub(crate) fn synced_end(&self) -> Offset {
        let synced = self
            .durable
            .iter()
            .chain(&self.latest)
            .filter(|slot| slot.is_log_synced);
        synced.map(|slot| slot.point.end.offset).fold(Offset::ZERO, Offset::max)
    }

    pub(super) fn has_durable_point(&self) -> bool {
        self.durable.is_some()
    }

    pub(super) fn record(&mut self, point: CommitPoint, is_log_synced: bool) -> Result<(), QuorumError> {
        let slot = Slot { point, is_log_synced };
        self.latest = Some(slot);
        let file = self.disk.open(&self.dir.join(FILE_NAME), OpenMode::Create);
        self.ignore_shortage(file.and_then(|file| file.write_all_at(&slot.encode(), LATEST_POSITION as u64)))
    }

    /// Makes the latest point durable. The caller has synced the log.
    pub(super) fn sync(&mut self) -> Result<(), QuorumError> {
        let is_newer = |slot: &Slot| self.durable.is_none_or(|durable| durable.point.end < slot.point.end);
        let Some(slot) = self.latest.filter(is_newer) else {
            return Ok(());
        };
        let written = self.write_durable(slot);
        self.ignore_shortage(written)
    }

    fn write_durable(&mut self, slot: Slot) -> io::Result<()> {
        let file = self.disk.open(&self.dir.join(FILE_NAME), OpenMode::Create)?;
        file.write_all_at(&slot.encode(), 0)?;
        file.sync_data()?;
        self.disk.sync_dir(&self.dir)?;
        self.durable = Some(slot);
        Ok(())
    }

    /// Lets the node continue without disk space or file descriptors. The next write stores a newer point.
    fn ignore_shortage(&self, result: io::Result<()>) -> Result<(), QuorumError> {
        match result.map_err(QuorumError::writing(&self.dir.join(FILE_NAME))) {
            Err(error) if error.is_shortage() => Ok(()),
            result => result,
        }
    }
}

impl Slot {
    fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(2 * VALUE_BYTES);
        bytes.put_i64(self.point.end.offset.0);
        bytes.put_i32(self.point.end.epoch.0);
        bytes.put_i32(self.point.observed_in.0);
        bytes.put_u8(self.is_log_synced.into());
        bytes.extend(invert(&bytes));
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut value, inverted) = bytes.get(..2 * VALUE_BYTES)?.split_at(VALUE_BYTES);
        (invert(value) == inverted).then(|| Self {
            point: CommitPoint {
                end: OffsetAndEpoch::new(Offset(value.get_i64()), LeaderEpoch(value.get_i32())),
                observed_in: LeaderEpoch(value.get_i32()),
            },
            is_log_synced: value.get_u8() == 1,
        })
    }
}

/// An entry point for fuzzing: decodes a slot and encodes it again. Returns `None` if the input is invalid.
pub fn rewrite_commit_point(bytes: &[u8]) -> Option<Vec<u8>> {
    Slot::decode(bytes).map(Slot::encode)
}

fn invert(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().map(|byte| !byte).collect()
}

const FILE_NAME: &str = "klamm-commit-point";
const VALUE_BYTES: usize = 17;
/// The slots are in different pages, so that one torn write cannot destroy both.
const LATEST_POSITION: usize = 4096;
