//! How far a log has come that is not open, by the headers of its newest segment. Its checkpoints may be older than its records.

use std::io;
use std::path::Path;

use klamm_io::{Disk, OpenMode};
use klamm_types::{LeaderEpoch, Offset};

use crate::batch_reader::{HeaderReader, ReadError};
use crate::file_name::{FileKind, FileName, FileState};

/// The end of a log on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// Of the next record.
    pub offset: Offset,
    /// Of the last batch; nothing if there is none.
    pub epoch: Option<LeaderEpoch>,
}

impl LogEnd {
    /// Of the log in `dir`. What follows the last whole batch is left out; checksums are not looked at. Changes nothing.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Self> {
        let mut segments = Vec::new();
        for file in disk.list(dir)? {
            if let Some(name) = FileName::parse(&file.name)
                && (name.kind, name.state) == (FileKind::Log, FileState::Live)
            {
                segments.push((name.offset, file));
            }
        }
        segments.sort_by_key(|(base, _)| *base);
        let mut end = Self {
            offset: segments.last().map_or(Offset::ZERO, |(base, _)| *base),
            epoch: None,
        };
        while let Some((_, entry)) = segments.pop().filter(|_| end.epoch.is_none()) {
            let file = disk.open(&dir.join(&entry.name), OpenMode::Read)?;
            let mut headers = HeaderReader::new(&*file, 0, u32::try_from(entry.len).unwrap_or(u32::MAX));
            loop {
                match headers.next() {
                    Ok(Some((_, header))) => {
                        end.offset = end.offset.max(header.next_offset());
                        end.epoch = Some(header.leader_epoch());
                    }
                    Ok(None) | Err(ReadError::Corrupt { .. }) => break,
                    Err(ReadError::Disk(error)) => return Err(error),
                }
            }
        }
        Ok(end)
    }

    /// Whether the log may have all that one has which ends at `other`. A longer log of an older epoch has not.
    pub fn reaches(self, other: Self) -> bool {
        self.offset >= other.offset && (self.epoch.is_none() || self.epoch >= other.epoch)
    }
}
