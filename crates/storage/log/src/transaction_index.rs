//! `.txnindex`: the aborted transactions whose abort marker is in the segment, in the order of the markers.
//!
//! ```text
//! 0 version i16 = 0
//! 2 producer id i64
//! 10 first offset i64          of the transaction in this partition
//! 18 last offset i64           of the abort marker
//! 26 last stable offset i64    when the marker was appended: no later entry starts before it
//! 34
//! ```
//! There is no file before the first abort. Appended after the marker is in the log; synced with the segment.

use std::io::ErrorKind;
use std::sync::{Arc, OnceLock};

use klamm_io::{FileHandle, OpenMode};
use klamm_types::{Offset, ProducerId};

use crate::error::{DiskContext, LogError, Result};
use crate::file_name::{FileKind, FileName};
use crate::partition_dir::PartitionDir;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTxn {
    pub producer_id: ProducerId,
    pub first_offset: Offset,
    /// The offset of the abort marker.
    pub last_offset: Offset,
    pub last_stable_offset: Offset,
}

#[derive(Debug)]
pub(crate) struct TransactionIndex {
    base_offset: Offset,
    /// The size of the file in bytes when the segment was opened, or 0 if the file did not exist.
    len: u64,
    /// All entries, loaded on first use. Aborts are rare, so they fit in memory.
    entries: OnceLock<Arc<Vec<AbortedTxn>>>,
    file: Option<FileHandle>,
}

impl AbortedTxn {
    pub(crate) const SIZE: usize = 34;
    const VERSION: i16 = 0;

    fn encode(&self) -> [u8; Self::SIZE] {
        let mut bytes = [0; Self::SIZE];
        bytes[..2].copy_from_slice(&Self::VERSION.to_be_bytes());
        let fields = [
            self.producer_id.0,
            self.first_offset.0,
            self.last_offset.0,
            self.last_stable_offset.0,
        ];
        for (slot, field) in bytes[2..].as_chunks_mut().0.iter_mut().zip(fields) {
            *slot = field.to_be_bytes();
        }
        bytes
    }

    /// Decodes an entry. Returns `None` for an unknown version.
    fn decode(bytes: &[u8; Self::SIZE]) -> Option<Self> {
        let (version, rest) = bytes.split_first_chunk()?;
        if i16::from_be_bytes(*version) != Self::VERSION {
            return None;
        }
        let mut fields = rest.as_chunks().0.iter().copied().map(i64::from_be_bytes);
        Some(Self {
            producer_id: ProducerId(fields.next()?),
            first_offset: Offset(fields.next()?),
            last_offset: Offset(fields.next()?),
            last_stable_offset: Offset(fields.next()?),
        })
    }
}

/// The content of a file with these entries.
pub(crate) fn encode(entries: &[AbortedTxn]) -> Vec<u8> {
    entries.iter().flat_map(AbortedTxn::encode).collect()
}

/// Parses the complete entries of a file. Returns `None` if they are invalid or out of order.
pub(crate) fn parse(base_offset: Offset, bytes: &[u8]) -> Option<Vec<AbortedTxn>> {
    let decoded = bytes.as_chunks().0.iter().map(AbortedTxn::decode);
    let entries: Option<Vec<AbortedTxn>> = decoded.collect();
    entries
        .filter(|entries| entries.iter().all(|e| e.last_offset >= base_offset))
        .filter(|entries| entries.is_sorted_by(|a, b| a.last_offset < b.last_offset))
}

/// Adds to `found` the aborted transactions that overlap `from..upper`. Returns `true` if no later entry can overlap that
/// range.
pub fn collect(entries: &[AbortedTxn], from: Offset, upper: Offset, found: &mut Vec<AbortedTxn>) -> bool {
    let first = entries.partition_point(|e| e.last_offset < from);
    for entry in entries.get(first..).unwrap_or_default() {
        if entry.first_offset < upper {
            found.push(*entry);
        }
        // Kafka followers may store a last stable offset that is past the marker. Cap it at the marker, because the search
        // would otherwise stop early and miss aborted transactions.
        if entry.last_stable_offset.min(entry.last_offset + 1) >= upper {
            return true;
        }
    }
    false
}

impl TransactionIndex {
    pub(crate) fn new(base_offset: Offset, len: u64) -> Self {
        Self {
            base_offset,
            len,
            entries: OnceLock::new(),
            file: None,
        }
    }

    /// Returns the entries, sanity-checking them on first use.
    ///
    /// # Errors
    /// `Corrupt` if the index must be rebuilt by recovering the segment.
    pub(crate) fn entries(&self, dir: &PartitionDir) -> Result<&[AbortedTxn]> {
        if let Some(entries) = self.entries.get() {
            return Ok(entries);
        }
        if self.len == 0 {
            return Ok(&[]);
        }
        let entries = self.read(dir)?;
        Ok(self.entries.get_or_init(|| Arc::new(entries)))
    }

    fn read(&self, dir: &PartitionDir) -> Result<Vec<AbortedTxn>> {
        let path = dir.file(self.name());
        let bytes = dir.env.disk.read(&path).disk("read", &path)?;
        parse(self.base_offset, &bytes).ok_or_else(|| LogError::Corrupt {
            path,
            reason: "the transaction index has invalid or out-of-order entries".to_owned(),
        })
    }

    pub(crate) fn checksum_mismatch(&self, dir: &PartitionDir) -> LogError {
        LogError::Corrupt {
            path: dir.file(self.name()),
            reason: "the transaction index does not match its stored checksum".to_owned(),
        }
    }

    /// Adds to `found` the aborted transactions that overlap `from..upper`. Returns `true` if no later segment can have an
    /// aborted transaction in that range.
    pub(crate) fn collect(
        &self,
        dir: &PartitionDir,
        from: Offset,
        upper: Offset,
        found: &mut Vec<AbortedTxn>,
    ) -> Result<bool> {
        Ok(collect(self.entries(dir)?, from, upper, found))
    }

    /// Returns whether the file still matches the entries that were loaded when the log was opened.
    pub(crate) fn is_intact(&self, dir: &PartitionDir) -> Result<bool> {
        if self.len == 0 {
            return Ok(true);
        }
        let path = dir.file(self.name());
        match dir.env.disk.read(&path) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(false),
            bytes => Ok(bytes.disk("read", &path)? == encode(self.entries(dir)?)),
        }
    }

    /// Returns a copy of the index for a reopened segment. It keeps the loaded entries, because a reread would not be verified.
    pub(crate) fn reopen(&self) -> Self {
        Self {
            entries: self.entries.clone(),
            ..Self::new(self.base_offset, self.len)
        }
    }

    /// Like [`Self::reopen`], but also rewrites the file if it is corrupt.
    pub(crate) fn restore(&self, dir: &PartitionDir) -> Result<Self> {
        if !self.is_intact(dir)? {
            dir.overwrite(&dir.file(self.name()), &encode(self.entries(dir)?))?;
        }
        Ok(self.reopen())
    }

    /// Returns the size of the file in bytes, or 0 if it does not exist.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Preallocates disk space for `count` more entries.
    pub(crate) fn preallocate(&mut self, dir: &PartitionDir, count: usize) -> Result<()> {
        let end = (self.entries(dir)?.len() * AbortedTxn::SIZE) as u64;
        let path = dir.file(self.name());
        let file = self.open(dir)?;
        let allocated = file.allocate(end..end + (count * AbortedTxn::SIZE) as u64);
        allocated.disk("write", &path).map_err(LogError::into_retriable)
    }

    fn open(&mut self, dir: &PartitionDir) -> Result<&FileHandle> {
        let name = self.name();
        match &mut self.file {
            Some(file) => Ok(file),
            file => Ok(file.insert(dir.open(name, OpenMode::Create)?)),
        }
    }

    /// Closes the file. The next abort reopens it.
    pub(crate) fn close_file(&mut self) {
        self.file = None;
    }

    pub(crate) fn append(&mut self, dir: &PartitionDir, entry: AbortedTxn) -> Result<()> {
        let position = (self.entries(dir)?.len() * AbortedTxn::SIZE) as u64;
        let path = dir.file(self.name());
        let file = self.open(dir)?;
        file.write_all_at(&entry.encode(), position).disk("write", &path)?;
        self.len = position + AbortedTxn::SIZE as u64;
        self.entries_mut().push(entry);
        Ok(())
    }

    /// Drops the transactions whose marker is at `offset` or after.
    pub(crate) fn truncate_to(&mut self, dir: &PartitionDir, offset: Offset) -> Result<()> {
        let entries = self.entries(dir)?;
        let retained = entries.partition_point(|e| e.last_offset < offset);
        if retained < entries.len() {
            self.truncate_entries(dir, retained)?;
        }
        Ok(())
    }

    /// Replaces the entries without reading the file. It is overwritten before it is shortened, so that a crash or a full disk
    /// loses no entry that both versions start with.
    pub(crate) fn rewrite(&mut self, dir: &PartitionDir, entries: Vec<AbortedTxn>) -> Result<()> {
        let bytes = encode(&entries);
        let len = bytes.len() as u64;
        if self.len > 0 || len > 0 {
            let file = dir.open(self.name(), OpenMode::Create)?;
            let written = file.write_all_at(&bytes, 0).and_then(|()| file.set_len(len));
            written.disk("write", &dir.file(self.name()))?;
            self.entries = OnceLock::from(Arc::new(entries));
        }
        self.len = len;
        Ok(())
    }

    pub(crate) fn sync(&self, dir: &PartitionDir) -> Result<()> {
        let file = dir.open(self.name(), OpenMode::Create)?;
        file.sync_all().disk("sync", &dir.file(self.name()))
    }

    fn truncate_entries(&mut self, dir: &PartitionDir, retained: usize) -> Result<()> {
        let len = (retained * AbortedTxn::SIZE) as u64;
        let file = dir.open(self.name(), OpenMode::ReadWrite)?;
        file.set_len(len).disk("truncate", &dir.file(self.name()))?;
        self.len = len;
        self.entries_mut().truncate(retained);
        Ok(())
    }

    /// Returns the loaded entries, which are empty if there is no file.
    fn entries_mut(&mut self) -> &mut Vec<AbortedTxn> {
        self.entries.get_or_init(Arc::default);
        Arc::make_mut(self.entries.get_mut().expect("the entries were just initialized"))
    }

    /// Updates this read-only copy to the state of `source`. It has its own list and adds only the new entries, because
    /// sharing the list would make every abort copy all earlier ones.
    pub(crate) fn follow(&mut self, source: &Self) {
        (self.base_offset, self.len) = (source.base_offset, source.len);
        let Some(entries) = source.entries.get() else {
            self.entries.take();
            return;
        };
        let own = self.entries.get().map_or(&[][..], |own| own);
        let is_prefix = entries.get(..own.len()).is_some_and(|start| start.last() == own.last());
        let retained = if is_prefix { own.len() } else { 0 };
        if !is_prefix || retained < entries.len() || self.entries.get().is_none() {
            let own = self.entries_mut();
            own.truncate(retained);
            own.extend_from_slice(&entries[retained..]);
        }
    }

    pub(crate) fn has_file(&self) -> bool {
        self.len > 0
    }

    /// Returns the index file for syncing, or `None` if it does not exist.
    pub(crate) fn handle(&self, dir: &PartitionDir) -> Result<Option<FileHandle>> {
        match self.len {
            0 => Ok(None),
            _ => dir.open(self.name(), OpenMode::ReadWrite).map(Some),
        }
    }

    fn name(&self) -> FileName {
        FileName::live(self.base_offset, FileKind::TransactionIndex)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_match_kafkas_encoding() {
        // The first entry of a file that Kafka 4.3.1 wrote.
        let bytes = [
            0u8, 0, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 8,
        ];
        let entry = AbortedTxn {
            producer_id: ProducerId(7),
            first_offset: Offset(4),
            last_offset: Offset(7),
            last_stable_offset: Offset(8),
        };
        assert_eq!(entry.encode(), bytes);
        assert_eq!(AbortedTxn::decode(&bytes), Some(entry));
        let mut newer = bytes;
        newer[1] = 1;
        assert_eq!(AbortedTxn::decode(&newer), None);
    }

    #[test]
    fn an_entry_written_by_a_kafka_follower_does_not_hide_later_ones() {
        let entry = |first: i64, last: i64, last_stable: i64| AbortedTxn {
            producer_id: ProducerId(1),
            first_offset: Offset(first),
            last_offset: Offset(last),
            last_stable_offset: Offset(last_stable),
        };
        let entries = [entry(0, 10, 20), entry(11, 30, 31)];
        let mut found = Vec::new();
        collect(&entries, Offset(0), Offset(15), &mut found);
        assert_eq!(found, entries);
        // The search must also continue into the next segment, which may hold an overlapping transaction.
        assert!(!collect(&entries[..1], Offset(11), Offset(15), &mut found));
    }
}
