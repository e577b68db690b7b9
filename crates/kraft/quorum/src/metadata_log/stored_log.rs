//! Reads the files of a metadata log without locking or changing them.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use klamm_io::Disk;
use klamm_raft::OffsetAndEpoch;
use klamm_records::Batch;
use klamm_types::Offset;

use crate::error::{QuorumError, RecordsError};
use crate::records::batch_file::{BatchFile, ReadError, parse};
use crate::snapshot::{SnapshotName, SnapshotStage};

/// The complete snapshots and the segments of a directory, each in offset order.
#[derive(Default)]
pub(crate) struct StoredLog {
    pub(crate) snapshots: Vec<(OffsetAndEpoch, PathBuf)>,
    pub(crate) segments: Vec<(Offset, PathBuf)>,
}

impl StoredLog {
    /// Lists a directory. A missing directory has no files.
    pub(crate) fn list(disk: &dyn Disk, dir: &Path) -> Result<Self, QuorumError> {
        let mut log = Self::default();
        if !disk.exists(dir)? {
            return Ok(log);
        }
        // The listing is sorted by name, and the offsets in the names have a fixed length.
        for entry in disk.list(dir)? {
            let snapshot = SnapshotName::parse(&entry.name).filter(|name| name.stage == SnapshotStage::Complete);
            log.snapshots
                .extend(snapshot.map(|name| (name.id, dir.join(&entry.name))));
            let base = entry.name.strip_suffix(".log").and_then(|base| base.parse().ok());
            log.segments
                .extend(base.map(|base| (Offset(base), dir.join(&entry.name))));
        }
        Ok(log)
    }

    /// Passes the batches from offset `start` to `consume`. Stops at an incomplete or corrupt batch, which is where crash
    /// recovery would truncate the log. On a running node, such a batch is usually a write in progress.
    pub(crate) fn read_from(
        &self,
        disk: &dyn Disk,
        start: Offset,
        mut consume: impl FnMut(&Batch<'_>) -> Result<(), RecordsError>,
    ) -> Result<(), QuorumError> {
        let first = self.segments.iter().rposition(|(base, _)| *base <= start).unwrap_or(0);
        for (_, path) in self.segments.iter().skip(first) {
            let mut file = BatchFile::open(disk, path)?;
            loop {
                let bytes = match file.next_bytes() {
                    Ok(Some(bytes)) => bytes,
                    Ok(None) => break,
                    Err(ReadError::Io(error)) if error.kind() != ErrorKind::UnexpectedEof => return Err(error.into()),
                    Err(_) => return Ok(()),
                };
                let Some(batch) = parse(&bytes).ok().filter(|batch| batch.verify_crc().is_ok()) else {
                    return Ok(());
                };
                if batch.next_offset() > start {
                    let offset = batch.base_offset();
                    consume(&batch).map_err(|reason| QuorumError::Records { offset, reason })?;
                }
            }
        }
        Ok(())
    }
}
