//! ListOffsets lookups: the earliest offset, the offset for a timestamp, and the offset of the record
//! with the largest timestamp.

use std::cell::Cell;
use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_io::FileHandle;
use klamm_records::{Batch, DecompressionLimits, InvalidRecord, RecordError};
use klamm_types::{LeaderEpoch, Offset, Timestamp};

use super::LogReader;
use crate::batch_reader::BatchReader;
use crate::error::{LogError, Result};
use crate::partition_dir::PartitionDir;
use crate::segment::Segment;
use crate::time_index::TimestampOffset;

/// The result of a ListOffsets lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedOffset {
    pub offset: Offset,
    /// -1 if the lookup was not by timestamp.
    pub timestamp: Timestamp,
    pub leader_epoch: Option<LeaderEpoch>,
}

impl LogReader<'_> {
    /// Returns the log start offset and its leader epoch.
    pub fn earliest_offset(&self) -> ListedOffset {
        // Records in formats without leader epochs may precede the first known epoch.
        let earliest = self
            .epochs
            .earliest()
            .filter(|e| e.start_offset <= self.log_start_offset);
        ListedOffset {
            offset: self.log_start_offset,
            timestamp: Timestamp::NONE,
            leader_epoch: earliest.map(|entry| entry.epoch),
        }
    }

    /// Starts a lookup of the first record at or after `timestamp`, or of the first record with the largest timestamp
    /// if `timestamp` is `None` (KIP-734). Records below the log start offset are ignored. The slow part, reading records,
    /// runs without borrowing the log.
    pub fn start_time_lookup(&self, timestamp: Option<Timestamp>) -> Result<TimeLookup> {
        let segment = &self.segments.active;
        let active = match segment.size() {
            0 => None,
            size => {
                let max = segment.max_timestamp(self.dir)?;
                let position = match timestamp {
                    Some(timestamp) => segment.position_by_time(self.dir, timestamp, self.log_start_offset)?,
                    None => segment.indexes(self.dir)?.offsets.lookup(self.dir, max.offset)?,
                };
                let start_position = match timestamp {
                    None if self.log_start_offset > segment.base_offset() => {
                        let indexes = segment.indexes(self.dir)?;
                        indexes.offsets.lookup(self.dir, self.log_start_offset)?
                    }
                    _ => 0,
                };
                Some(OpenSegment {
                    file: segment.file(self.dir)?,
                    path: segment.path(self.dir),
                    base_offset: segment.base_offset(),
                    size,
                    position,
                    start_position,
                    max,
                    limits: self.config.rules.limits,
                })
            }
        };
        Ok(TimeLookup {
            dir: self.dir.clone(),
            sealed: self.segments.sealed().clone(),
            active,
            log_start_offset: self.log_start_offset,
            timestamp,
            limits: self.config.rules.limits,
        })
    }
}

/// A lookup by timestamp, with a snapshot of the segments to search.
#[derive(Debug)]
pub struct TimeLookup {
    dir: PartitionDir,
    sealed: Arc<Vec<Arc<Segment>>>,
    active: Option<OpenSegment>,
    log_start_offset: Offset,
    /// `None` requests the record with the largest timestamp.
    timestamp: Option<Timestamp>,
    limits: DecompressionLimits,
}

/// A segment's file, and the positions from which a lookup reads it.
#[derive(Clone, Debug)]
struct OpenSegment {
    file: FileHandle,
    path: PathBuf,
    base_offset: Offset,
    size: u32,
    /// The file position that the indexes give for the requested timestamp, or for the segment's largest timestamp if none
    /// was requested.
    position: u32,
    /// A position at or before the log start offset.
    start_position: u32,
    max: TimestampOffset,
    limits: DecompressionLimits,
}

impl TimeLookup {
    /// Runs the lookup. This may read and decompress a lot of data, so it belongs on a disk thread.
    pub fn run(&self) -> Result<Option<ListedOffset>> {
        match self.timestamp {
            Some(timestamp) => self.find_by_timestamp(timestamp),
            None => self.find_max_timestamp(),
        }
    }

    fn find_by_timestamp(&self, timestamp: Timestamp) -> Result<Option<ListedOffset>> {
        let start = self.log_start_offset;
        let find_in_batch = |batch: &Batch<'_>| {
            if batch.max_timestamp() >= timestamp {
                first_record(batch, &self.limits, |t, offset| t >= timestamp && offset >= start)
            } else {
                Ok(None)
            }
        };
        for segment in self.sealed.iter() {
            // For a segment whose records have no timestamps, Kafka compares the file's modification time and then finds no
            // record. Klamm continues with the next segment, as it does when all matching records of a segment are below
            // the log start offset.
            let found = match segment.max_timestamp(&self.dir) {
                Ok(max) if max.timestamp < timestamp => continue,
                Ok(_) => self.search_by_time(segment, timestamp, find_in_batch),
                Err(error) => Err(error),
            };
            match found {
                Ok(None) => {}
                // The segment was deleted after the lookup started.
                Err(error) if error.is_missing_file() => {}
                found => return found,
            }
        }
        match &self.active {
            Some(active) if active.max.timestamp >= timestamp => active.search(active.position, find_in_batch),
            _ => Ok(None),
        }
    }

    fn search_by_time(
        &self,
        segment: &Segment,
        timestamp: Timestamp,
        find_in_batch: impl Fn(&Batch<'_>) -> Result<Option<ListedOffset>>,
    ) -> Result<Option<ListedOffset>> {
        let position = segment.position_by_time(&self.dir, timestamp, self.log_start_offset)?;
        segment.search(&self.dir, position, find_in_batch)
    }

    /// Finds the record with the largest timestamp. A segment's largest timestamp is only an upper bound, because that
    /// record may have been deleted or compacted away. Segments are therefore searched in descending order of their bounds
    /// until no remaining segment can have a better record. Usually only one segment is searched.
    fn find_max_timestamp(&self) -> Result<Option<ListedOffset>> {
        // A candidate whose segment is `None` stands for the active segment.
        let mut candidates: Vec<(Rank, Option<&Segment>)> = Vec::new();
        let first = self
            .sealed
            .partition_point(|segment| segment.base_offset() <= self.log_start_offset);
        for segment in self.sealed.iter().skip(first.saturating_sub(1)) {
            match segment.max_timestamp(&self.dir) {
                Err(error) if error.is_missing_file() => {}
                max => candidates.push((rank(max?.timestamp, segment.base_offset()), Some(&**segment))),
            }
        }
        if let Some(active) = &self.active {
            candidates.push((rank(active.max.timestamp, active.base_offset), None));
        }
        candidates.retain(|((timestamp, _), _)| timestamp.0 >= 0);
        candidates.sort_unstable_by_key(|(limit, _)| Reverse(*limit));

        let mut best: Option<ListedOffset> = None;
        for (limit, sealed) in candidates {
            if best.is_some_and(|best| rank(best.timestamp, best.offset) >= limit) {
                break;
            }
            let segment = match sealed.map(|sealed| self.open_at_max_timestamp(sealed)) {
                Some(Err(error)) if error.is_missing_file() => None,
                Some(opened) => Some(opened?),
                None => self.active.clone(),
            };
            let Some(segment) = segment else { continue };
            let found = segment.find_max_timestamp(self.log_start_offset)?;
            best = best
                .into_iter()
                .chain(found)
                .max_by_key(|found| rank(found.timestamp, found.offset));
        }
        Ok(best)
    }

    fn open_at_max_timestamp(&self, segment: &Segment) -> Result<OpenSegment> {
        let dir = &self.dir;
        let max = segment.max_timestamp(dir)?;
        let indexes = segment.indexes(dir)?;
        Ok(OpenSegment {
            file: segment.file(dir)?,
            path: segment.path(dir),
            base_offset: segment.base_offset(),
            size: segment.size(),
            position: indexes.offsets.lookup(dir, max.offset)?,
            start_position: indexes
                .offsets
                .lookup(dir, self.log_start_offset.max(segment.base_offset()))?,
            max,
            limits: self.limits,
        })
    }
}

/// Orders the results of a MAX_TIMESTAMP lookup: the larger timestamp wins, then the smaller offset.
type Rank = (Timestamp, Reverse<Offset>);

fn rank(timestamp: Timestamp, offset: Offset) -> Rank {
    (timestamp, Reverse(offset))
}

impl OpenSegment {
    /// Returns the first record with the largest timestamp among the segment's records from `start` on.
    fn find_max_timestamp(&self, start: Offset) -> Result<Option<ListedOffset>> {
        let first_with = |max: Timestamp| {
            move |batch: &Batch<'_>| {
                if batch.max_timestamp() < max || batch.last_offset() < start {
                    return Ok(None);
                }
                first_record(batch, &self.limits, |timestamp, offset| {
                    timestamp == max && offset >= start
                })
            }
        };
        if self.max.offset >= start
            && let Some(found) = self.search(self.position, first_with(self.max.timestamp))?
        {
            return Ok(Some(found));
        }
        match self.scan_max_timestamp(start)? {
            max @ Timestamp(0..) => self.search(self.start_position, first_with(max)),
            _ => Ok(None),
        }
    }

    /// Returns the largest timestamp among the segment's records from `start` on. Decompresses a batch only if the
    /// timestamp in its header may belong to a deleted record.
    fn scan_max_timestamp(&self, start: Offset) -> Result<Timestamp> {
        let max = Cell::new(Timestamp::NONE);
        self.search(self.start_position, |batch| {
            if batch.max_timestamp() <= max.get() || batch.last_offset() < start {
                return Ok(None);
            }
            if batch.magic() >= 2 && batch.base_offset() >= start && batch.records_count() > 0 {
                max.set(batch.max_timestamp());
                return Ok(None);
            }
            first_record(batch, &self.limits, |timestamp, offset| {
                if offset >= start {
                    max.set(max.get().max(timestamp));
                }
                false
            })
        })?;
        Ok(max.get())
    }

    fn search(
        &self,
        position: u32,
        find_in_batch: impl Fn(&Batch<'_>) -> Result<Option<ListedOffset>>,
    ) -> Result<Option<ListedOffset>> {
        let mut batches = BatchReader::new(self.file.as_ref(), position, self.size);
        search(&mut batches, &self.path, find_in_batch)
    }
}

impl Segment {
    /// Returns the position from which to search for a record at or after both `timestamp` and `from`.
    fn position_by_time(&self, dir: &PartitionDir, timestamp: Timestamp, from: Offset) -> Result<u32> {
        let indexes = self.indexes(dir)?;
        let indexed = indexes.times.lookup(dir, timestamp)?.unwrap_or(self.base_offset());
        indexes.offsets.lookup(dir, indexed.max(from))
    }

    fn search(
        &self,
        dir: &PartitionDir,
        position: u32,
        find_in_batch: impl Fn(&Batch<'_>) -> Result<Option<ListedOffset>>,
    ) -> Result<Option<ListedOffset>> {
        let file = self.file(dir)?;
        let mut batches = BatchReader::new(file.as_ref(), position, self.size());
        search(&mut batches, &self.path(dir), find_in_batch)
    }
}

fn search(
    batches: &mut BatchReader<'_>,
    path: &Path,
    find_in_batch: impl Fn(&Batch<'_>) -> Result<Option<ListedOffset>>,
) -> Result<Option<ListedOffset>> {
    while let Some((_, batch)) = batches.next().map_err(|e| e.into_log_error(path))? {
        if let Some(found) = find_in_batch(&batch)? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Returns the first record of the batch that satisfies `is_match`.
fn first_record(
    batch: &Batch<'_>,
    limits: &DecompressionLimits,
    is_match: impl Fn(Timestamp, Offset) -> bool,
) -> Result<Option<ListedOffset>> {
    let found = batch.find(limits, is_match).map_err(|error| match error {
        // Do not report corruption: the record is intact, but `max.decompressed.message.bytes` was lowered after the record
        // was appended.
        RecordError::Invalid(InvalidRecord::SizeAboveLimit { .. }) => LogError::InvalidRecord(error.to_string()),
        _ => LogError::CorruptRecord(error.to_string()),
    })?;
    Ok(found.map(|(timestamp, offset)| ListedOffset {
        offset,
        timestamp,
        leader_epoch: Some(batch.leader_epoch()).filter(|epoch| epoch.0 >= 0),
    }))
}
