//! Compaction: one round over the sealed segments of one log (KIP-58, KIP-98, KIP-534).
//!
//! ```text
//! mapping: first dirty offset ─ record the latest offset of each key ─► end, or until the offset map is full
//! copying: first segment ─ copy the retained records, merging small segments ─► where the mapping stopped
//! ```
//! A round runs incrementally and concurrently with the log, which it needs only to start and to swap segments. It
//! reads only committed records, so a record is never superseded by one that could still be truncated.

pub(crate) mod cleaned_segment;
mod offset_map;
pub(crate) mod removed_batches;
mod transactions;

use std::ops::Range;
use std::sync::Arc;

use hashbrown::HashMap;
use klamm_records::{Batch, CompactionOptions, CompactionResult, DecompressionLimits, Record};
use klamm_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

pub use cleaned_segment::CleanedSegment;
pub use removed_batches::{RemovedBatchReview, keep_missing_batches};

use self::cleaned_segment::SegmentWriter;
use self::offset_map::OffsetMap;
use self::transactions::{MarkerStatus, TransactionScan, corrupt};
use crate::batch_reader::BatchReader;
use crate::error::Result;
use crate::log_config::LogConfig;
use crate::partition_dir::PartitionDir;
use crate::segment::Segment;
use crate::transaction_index::AbortedTxn;

/// A snapshot of the log at the start of a cleaning round.
#[derive(Debug)]
pub(crate) struct RoundScope {
    pub(crate) dir: PartitionDir,
    pub(crate) config: Arc<LogConfig>,
    /// All segments before `end`.
    pub(crate) segments: Vec<Arc<Segment>>,
    pub(crate) first_dirty: Offset,
    pub(crate) end: Offset,
    pub(crate) high_watermark: Offset,
    pub(crate) aborted: Vec<AbortedTxn>,
    /// Each producer's last data offset and epoch. The offset is `None` if the producer has only a transaction marker, and
    /// no data, in that epoch.
    pub(crate) producers: HashMap<ProducerId, (Option<Offset>, ProducerEpoch), foldhash::fast::FixedState>,
    pub(crate) now: Timestamp,
    pub(crate) truncations: u64,
}

/// One round of compaction. Call [`CleaningRound::advance`] until it finishes.
#[derive(Debug)]
pub struct CleaningRound {
    scope: RoundScope,
    map: OffsetMap,
    /// The offset map contains all dirty keys before this offset.
    mapped_to: Offset,
    transactions: TransactionScan,
    /// The leader epoch of the most recently cleaned batch, ignoring batches that have no leader epoch.
    leader_epoch: LeaderEpoch,
    stage: Stage,
    /// The number of bytes read for copying, and the number retained.
    pub bytes_read_and_retained: (u64, u64),
}

#[derive(Debug)]
enum Stage {
    Mapping(ScanPosition),
    /// The remaining segment groups, in reverse order.
    Copying {
        groups: Vec<Range<usize>>,
        current: Option<Box<SegmentGroup>>,
    },
}

/// The location of the next batch: a segment index and a position in that segment.
#[derive(Clone, Copy, Debug)]
struct ScanPosition {
    segment: usize,
    position: u32,
}

/// A group of consecutive segments that is being compacted into a single segment.
#[derive(Debug)]
struct SegmentGroup {
    segments: Range<usize>,
    cursor: ScanPosition,
    writer: SegmentWriter,
}

/// The result of one step of a cleaning round.
#[derive(Debug)]
pub enum CleaningStep {
    /// The step read and wrote this many bytes.
    Progress(u64),
    /// A cleaned segment, which must be swapped in before the round continues.
    Cleaned(CleanedSegment),
    /// The round is finished, and the log is clean up to this offset.
    Finished(Offset),
}

impl CleaningRound {
    /// Starts a cleaning round. `map_bytes` limits the size of the offset map, and `secret` protects the map from
    /// deliberate hash collisions.
    pub(crate) fn new(scope: RoundScope, map_bytes: usize, secret: (u64, u64)) -> Self {
        let first = scope
            .segments
            .iter()
            .rposition(|segment| segment.base_offset() <= scope.first_dirty);
        let first = first.unwrap_or(0);
        let from = scope
            .segments
            .get(first)
            .map_or(scope.end, |segment| segment.base_offset());
        Self {
            map: OffsetMap::new(secret, map_bytes),
            mapped_to: scope.first_dirty,
            transactions: TransactionScan::new(scope.aborted.clone(), from),
            leader_epoch: LeaderEpoch(0),
            stage: Stage::Mapping(ScanPosition {
                segment: first,
                position: 0,
            }),
            bytes_read_and_retained: (0, 0),
            scope,
        }
    }

    /// Returns the utilization of the offset map, in percent.
    pub fn map_used_percent(&self) -> u64 {
        self.map.used_percent()
    }

    /// Processes about `bytes_max` more bytes.
    ///
    /// # Errors
    /// Any error ends the round. `Corrupt` and `CorruptRecord` mean that the log is uncleanable in its current state.
    pub fn advance(&mut self, bytes_max: u64) -> Result<CleaningStep> {
        match &mut self.stage {
            Stage::Mapping(_) => self.advance_mapping(bytes_max),
            Stage::Copying { .. } => self.advance_copying(bytes_max),
        }
    }

    pub(crate) fn truncations(&self) -> u64 {
        self.scope.truncations
    }

    /// Aborts the round and removes its unfinished segment.
    pub fn abandon(self) -> Result<()> {
        match self.stage {
            Stage::Copying {
                current: Some(group), ..
            } => {
                let first = &self.scope.segments[group.segments.start];
                cleaned_segment::remove(&self.scope.dir, first.base_offset())
            }
            _ => Ok(()),
        }
    }

    fn advance_mapping(&mut self, bytes_max: u64) -> Result<CleaningStep> {
        let Stage::Mapping(cursor) = &mut self.stage else {
            return Ok(CleaningStep::Progress(0));
        };
        let RoundScope { dir, segments, .. } = &self.scope;
        let Some(segment) = segments.get(cursor.segment) else {
            self.start_copying();
            return Ok(CleaningStep::Progress(0));
        };
        let file = segment.file(dir)?;
        let mut batches = BatchReader::new(file.as_ref(), cursor.position, segment.size());
        let mut read = 0;
        let mut is_full = false;
        while read < bytes_max && !is_full {
            let Some((position, batch)) = batches.next().map_err(|e| segment.read_error(dir, e))? else {
                // An offset gap between two segments contains no dirty records, so the gap counts as mapped.
                let next = segments.get(cursor.segment + 1).map(|next| next.base_offset());
                self.mapped_to = next.unwrap_or(self.scope.end);
                *cursor = ScanPosition {
                    segment: cursor.segment + 1,
                    position: 0,
                };
                return Ok(CleaningStep::Progress(read));
            };
            cursor.position = position + batch.size_bytes() as u32;
            read += batch.size_bytes() as u64;
            if batch.is_control() {
                self.transactions.visit_marker(&batch)?;
            } else if !self.transactions.visit_data_batch(&batch) {
                is_full = !map_keys(&mut self.map, &batch, self.scope.first_dirty, &mut self.mapped_to)?;
            }
            if !is_full {
                self.mapped_to = self.mapped_to.max(batch.next_offset());
            }
        }
        if is_full {
            self.start_copying();
        }
        Ok(CleaningStep::Progress(read))
    }

    fn start_copying(&mut self) {
        self.transactions = TransactionScan::new(self.scope.aborted.clone(), Offset::ZERO);
        self.stage = Stage::Copying {
            groups: self.groups(),
            current: None,
        };
    }

    /// Groups consecutive segments whose current sizes fit into one segment. Returns the groups in reverse order.
    fn groups(&self) -> Vec<Range<usize>> {
        let RoundScope { config, segments, .. } = &self.scope;
        let count = segments.partition_point(|segment| segment.base_offset() < self.mapped_to);
        let mut groups = Vec::new();
        let mut first = 0;
        while first < count {
            let mut end = first;
            let mut size = 0;
            let mut offset_index_bytes = 0;
            let mut time_index_bytes = 0;
            while let Some(segment) = segments.get(end).filter(|_| end < count) {
                let files = segment.listed_files();
                size += u64::from(segment.size());
                offset_index_bytes += files.offset_index.unwrap_or(0);
                time_index_bytes += files.time_index.unwrap_or(0);
                let next = segments.get(end + 1).map_or(self.scope.end, |next| next.base_offset());
                let span = next - 1 - segments[first].base_offset();
                let index_bytes = u64::from(config.segment_index_bytes);
                let fits = size <= u64::from(config.segment_bytes)
                    && offset_index_bytes <= index_bytes
                    && time_index_bytes <= index_bytes
                    // An empty segment contains no offsets, so the 32-bit limit on relative offsets does not apply to it.
                    && (segment.size() == 0 || span <= i64::from(i32::MAX));
                if end > first && !fits {
                    break;
                }
                end += 1;
            }
            groups.push(first..end);
            first = end;
        }
        groups.reverse();
        groups
    }

    fn advance_copying(&mut self, bytes_max: u64) -> Result<CleaningStep> {
        let Stage::Copying { groups, current } = &mut self.stage else {
            return Ok(CleaningStep::Progress(0));
        };
        let RoundScope {
            dir, config, segments, ..
        } = &self.scope;
        if current.is_none() {
            let Some(next) = groups.pop() else {
                return Ok(CleaningStep::Finished(self.mapped_to));
            };
            let base_offset = segments[next.start].base_offset();
            *current = Some(Box::new(SegmentGroup {
                cursor: ScanPosition {
                    segment: next.start,
                    position: 0,
                },
                segments: next,
                writer: SegmentWriter::create(dir, base_offset, config.index_interval_bytes)?,
            }));
        }
        let Some(group) = current else {
            return Ok(CleaningStep::Progress(0));
        };
        if !group.segments.contains(&group.cursor.segment) {
            return self.finish_group();
        }
        let segment = &segments[group.cursor.segment];
        let file = segment.file(dir)?;
        let mut batches = BatchReader::new(file.as_ref(), group.cursor.position, segment.size());
        let filter = BatchFilter {
            scope: &self.scope,
            map: &self.map,
            mapped_to: self.mapped_to,
            retains_legacy_tombstones: self.scope.retains_legacy_tombstones(segment),
        };
        let mut read = 0;
        let mut retained = 0;
        while read < bytes_max {
            let Some((position, batch)) = batches.next().map_err(|e| segment.read_error(dir, e))? else {
                group.cursor = ScanPosition {
                    segment: group.cursor.segment + 1,
                    position: 0,
                };
                break;
            };
            group.cursor.position = position + batch.size_bytes() as u32;
            read += batch.size_bytes() as u64;
            if batch.leader_epoch() != LeaderEpoch::NONE {
                self.leader_epoch = batch.leader_epoch();
            }
            retained += filter.clean(&batch, self.leader_epoch, &mut self.transactions, &mut group.writer)?;
        }
        self.bytes_read_and_retained.0 += read;
        self.bytes_read_and_retained.1 += retained;
        Ok(CleaningStep::Progress(read + retained))
    }

    fn finish_group(&mut self) -> Result<CleaningStep> {
        let Stage::Copying { current, .. } = &mut self.stage else {
            return Ok(CleaningStep::Progress(0));
        };
        let Some(group) = current.take() else {
            return Ok(CleaningStep::Progress(0));
        };
        let replaced = self.scope.segments[group.segments].to_vec();
        let modified = replaced.last().map_or(self.scope.now, |last| last.modified());
        Ok(CleaningStep::Cleaned(CleanedSegment {
            dir: self.scope.dir.clone(),
            files: group.writer.finish(&self.scope.dir, modified)?,
            replaced,
            truncations: self.scope.truncations,
        }))
    }
}

impl RoundScope {
    /// Returns whether the segment's tombstones in message formats v0 and v1 must be retained. These formats store no
    /// delete horizon, so the horizon is derived from the modification time of the last clean segment.
    fn retains_legacy_tombstones(&self, segment: &Segment) -> bool {
        let clean = self
            .segments
            .iter()
            .take_while(|clean| clean.base_offset() < self.first_dirty);
        let horizon = clean
            .last()
            .map_or(0, |last| last.modified().0 - self.config.delete_retention_ms);
        segment.modified().0 > horizon
    }
}

/// Decides which records of each batch are retained.
struct BatchFilter<'a> {
    scope: &'a RoundScope,
    map: &'a OffsetMap,
    mapped_to: Offset,
    retains_legacy_tombstones: bool,
}

impl BatchFilter<'_> {
    /// Writes the retained part of the batch and returns its size in bytes.
    fn clean(
        &self,
        batch: &Batch<'_>,
        leader_epoch: LeaderEpoch,
        transactions: &mut TransactionScan,
        writer: &mut SegmentWriter,
    ) -> Result<u64> {
        let dir = &self.scope.dir;
        // Verify the checksum before compacting, because a rewritten batch gets a new checksum that would hide corruption.
        batch.verify_crc().map_err(corrupt)?;
        let is_obsolete = if batch.is_control() {
            match transactions.visit_marker(batch)? {
                MarkerStatus::Obsolete => true,
                MarkerStatus::Needed(aborted) => {
                    aborted.into_iter().for_each(|txn| writer.append_aborted_txn(txn));
                    false
                }
            }
        } else {
            transactions.visit_data_batch(batch)
        };
        match self.compact(batch, leader_epoch, is_obsolete)? {
            CompactionResult::Unchanged => {
                writer.append(dir, batch.header(), batch.bytes())?;
                Ok(batch.size_bytes() as u64)
            }
            CompactionResult::Rewritten(bytes) => {
                let written = Batch::parse(&bytes).map_err(corrupt)?;
                let written = written.ok_or_else(|| corrupt("a batch rewritten by compaction is incomplete"))?;
                writer.append(dir, written.header(), &bytes)?;
                Ok(bytes.len() as u64)
            }
            CompactionResult::Removed => Ok(0),
        }
    }

    /// Compacts one batch. `is_obsolete` means that the batch is either aborted data or the marker of a transaction that
    /// has no data left.
    fn compact(&self, batch: &Batch<'_>, leader_epoch: LeaderEpoch, is_obsolete: bool) -> Result<CompactionResult> {
        let RoundScope { config, now, .. } = self.scope;
        let is_control = batch.is_control();
        let has_expired = !is_control || batch.delete_horizon().is_some_and(|horizon| horizon <= *now);
        let drops_all = is_obsolete && has_expired;
        let compaction = CompactionOptions {
            retains_empty_batch: self.is_last_of_producer(batch) || batch.next_offset() == self.scope.high_watermark,
            is_obsolete_marker: is_obsolete && is_control,
            delete_horizon: now.plus_ms(config.delete_retention_ms),
            leader_epoch,
        };
        if drops_all && !compaction.retains_empty_batch {
            return Ok(CompactionResult::Removed);
        }
        let should_retain = |record: &Record<'_>| !drops_all && (is_control || self.should_retain(batch, record));
        let limits = DecompressionLimits::default();
        batch.compact(&limits, &compaction, should_retain).map_err(corrupt)
    }

    /// Returns whether the batch is needed to rebuild an active producer's state: it has the producer's last sequence
    /// number, or it is a marker with the epoch of a producer that has no data batch.
    fn is_last_of_producer(&self, batch: &Batch<'_>) -> bool {
        let producer = self.scope.producers.get(&batch.producer_id());
        batch.has_producer_id()
            && producer.is_some_and(|(last_data, epoch)| match last_data {
                Some(offset) => batch.last_offset() == *offset,
                None => batch.is_control() && batch.producer_epoch() == *epoch,
            })
    }

    fn should_retain(&self, batch: &Batch<'_>, record: &Record<'_>) -> bool {
        if record.offset >= self.mapped_to {
            return true;
        }
        let Some(key) = record.key else { return false };
        let is_latest = self.map.latest(key).is_none_or(|latest| record.offset >= latest);
        let retains_tombstones = || match batch.magic() {
            2 => batch.delete_horizon().is_none_or(|horizon| self.scope.now < horizon),
            _ => self.retains_legacy_tombstones,
        };
        is_latest && (record.value.is_some() || retains_tombstones())
    }
}

/// Adds the keys of a batch at or after `from` to the map. If the map fills up, sets `mapped_to` to the offset of the
/// first unmapped record and returns `false`.
fn map_keys(map: &mut OffsetMap, batch: &Batch<'_>, from: Offset, mapped_to: &mut Offset) -> Result<bool> {
    let mut records = batch.records(&DecompressionLimits::default()).map_err(corrupt)?;
    while let Some(record) = records.next_record().map_err(corrupt)? {
        let key = record.key.filter(|_| record.offset >= from);
        if key.is_some_and(|key| !map.put(key, record.offset)) {
            *mapped_to = (*mapped_to).max(record.offset);
            return Ok(false);
        }
    }
    Ok(true)
}
