//! `txnindex-checksums`: the last known good checksums of the transaction indexes. These indexes have no checksum of
//! their own, and a corrupt one would make consumers read aborted records as committed.
//!
//! ```text
//! 0                    version
//! 1                    entries
//! 1744 68 2718281828   base offset of a segment, bytes of its index, their CRC-32C
//! ```
//! An index that does not match is rebuilt from its segment when the log is opened, before any read. Kafka ignores this
//! file. If Kafka changes an index, that only causes a rebuild, and an index that Kafka creates is trusted. The file
//! therefore needs no sync. Decision 22 has the rules for a tiered log that has lost its first producer snapshot.

use std::collections::BTreeMap;

use klamm_types::Offset;

use crate::checkpoint_file;
use crate::error::{DiskContext, Result};
use crate::partition_dir::PartitionDir;
use crate::transaction_index::{AbortedTxn, encode};

pub(crate) const FILE_NAME: &str = "txnindex-checksums";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TransactionChecksums {
    segments: BTreeMap<Offset, Checksum>,
    /// Whether the file is known to differ. Newly computed checksums are then unequal to these, so they are written.
    is_dirty: bool,
}

crate::lazy_box::initial_value!(TransactionChecksums, TransactionChecksums::default());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Checksum {
    bytes: usize,
    crc: u32,
}

impl Checksum {
    fn of(entries: &[AbortedTxn]) -> Self {
        let bytes = encode(entries);
        Self {
            bytes: bytes.len(),
            crc: crc_fast::crc32_iscsi(&bytes),
        }
    }
}

impl TransactionChecksums {
    fn new(segments: impl IntoIterator<Item = (Offset, Checksum)>) -> Self {
        Self {
            segments: segments.into_iter().collect(),
            is_dirty: false,
        }
    }

    /// Reads the checksums. If the file cannot be parsed, returns an empty set, so all indexes are trusted.
    pub(crate) fn read(dir: &PartitionDir) -> Result<Self> {
        let path = dir.path().join(FILE_NAME);
        let bytes = dir.env.disk.read(&path).disk("read", &path)?;
        Ok(match Self::parse(&bytes) {
            Ok(checksums) => checksums,
            Err(reason) => {
                tracing::warn!(
                    path = %path.display(), reason,
                    "cannot parse the checksum file; using the transaction indexes without verification"
                );
                Self::default()
            }
        })
    }

    fn parse(bytes: &[u8]) -> std::result::Result<Self, String> {
        let entries = checkpoint_file::parse(bytes, |words| match words {
            [base_offset, bytes, crc] => Some((
                Offset(base_offset.parse().ok()?),
                Checksum {
                    bytes: bytes.parse().ok()?,
                    crc: crc.parse().ok()?,
                },
            )),
            _ => None,
        });
        entries.map(Self::new)
    }

    fn format(&self) -> Vec<u8> {
        let line =
            |(base_offset, Checksum { bytes, crc }): (&Offset, &Checksum)| format!("{base_offset} {bytes} {crc}");
        checkpoint_file::format(self.segments.iter().map(line))
    }

    pub(crate) fn write(&mut self, dir: &PartitionDir) -> Result<()> {
        let written = dir.overwrite(&dir.path().join(FILE_NAME), &self.format());
        self.is_dirty = written.is_err();
        written
    }

    pub(crate) fn insert(&mut self, base_offset: Offset, entries: &[AbortedTxn]) {
        if !entries.is_empty() {
            self.segments.insert(base_offset, Checksum::of(entries));
        }
    }

    /// Returns the checksums of the segments before `base_offset`.
    pub(crate) fn before(&self, base_offset: Offset) -> Self {
        Self::new(
            self.segments
                .range(..base_offset)
                .map(|(offset, checksum)| (*offset, *checksum)),
        )
    }

    /// Accepts `entries` as intact. The next write stores their checksum.
    pub(crate) fn accept(&mut self, base_offset: Offset, entries: &[AbortedTxn]) {
        self.insert(base_offset, entries);
        self.is_dirty = true;
    }

    /// Returns the number of entries that the segment's checksum covers.
    pub(crate) fn covered_entries(&self, base_offset: Offset) -> usize {
        self.segments
            .get(&base_offset)
            .map_or(0, |stored| stored.bytes / AbortedTxn::SIZE)
    }

    /// Returns whether `entries` match the stored checksum of the segment's transaction index. Returns `true` if no
    /// checksum is stored for the segment.
    pub(crate) fn matches(&self, base_offset: Offset, entries: &[AbortedTxn]) -> bool {
        let stored = self.segments.get(&base_offset);
        stored.is_none_or(|stored| *stored == Checksum::of(entries))
    }
}

/// An entry point for fuzzing: parses the file and formats it again. Returns `None` if the input is invalid.
pub fn rewrite_transaction_checksums(bytes: &[u8]) -> Option<Vec<u8>> {
    Some(TransactionChecksums::parse(bytes).ok()?.format())
}
