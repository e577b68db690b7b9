//! Compares the log of a source partition with its mirror, record by record.
//!
//! Two records are equal if their offset, timestamp, key, value, headers and mapped producer are. Transaction markers are
//! compared too, so equal logs have equal transaction outcomes. Batch boundaries, compression and leader epochs are
//! ignored, and so are the control records that a mirror does not copy.
//!
//! After compaction, a record may be on only one side if every key has the same committed value on both.

use std::ops::{Range, RangeInclusive};

use klamm_records::control::ControlRecord;
use klamm_records::{BatchHeader, Batches, DecompressionLimits, Record, Records};
use klamm_types::{ProducerEpoch, ProducerId, Timestamp};
use thiserror::Error;

use crate::batch::ProducerIdMapping;
use crate::key_states::{KeyStates, KeyedRecord, Log};
use crate::missed_markers::MissedMarkers;

/// The progress of comparing a range of offsets.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// The offsets that this pass has not compared yet.
    remaining: Range<i64>,
    /// The number of equal records, without transaction markers.
    pub equal_records: u64,
    /// The number of records and markers that only one side of a compacted topic has.
    pub unmatched_records: u64,
    pub compaction: Compaction,
    /// The offset at which each pass starts.
    start_offset: i64,
    keys: KeyStates,
    markers: MissedMarkers,
    mapping: ProducerIdMapping,
}

/// The reason why a record may be on only one side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compaction {
    Never,
    /// The topic is not compacted now, but the source had holes when it was copied.
    Earlier,
    Enabled,
}

/// The reason why a comparison stops early.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ComparisonError {
    #[error("offset {offset} has a different {field} in the mirror than on the source")]
    Different { offset: i64, field: &'static str },
    #[error("offset {0} is missing from the mirror")]
    OnlyOnSource(i64),
    #[error("offset {0} is in the mirror, but not on the source")]
    OnlyInMirror(i64),
    #[error("cannot read a record batch of the {side}: {reason}")]
    Unreadable { side: &'static str, reason: String },
}

/// Reads the comparable records of one side within a range of offsets.
struct Cursor<'a> {
    side: &'static str,
    range: Range<i64>,
    batches: Batches<'a>,
    current: Option<(BatchHeader, Records<'a>)>,
}

/// A record or a transaction marker.
struct Entry {
    offset: i64,
    batch_offsets: RangeInclusive<i64>,
    timestamp: Timestamp,
    producer_id: ProducerId,
    producer_epoch: ProducerEpoch,
    is_transactional: bool,
    /// The outcome of a marker, or `None` for a record.
    is_commit: Option<bool>,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Comparison {
    pub fn new(mapping: ProducerIdMapping, compaction: Compaction) -> Self {
        Self {
            remaining: 0..0,
            equal_records: 0,
            unmatched_records: 0,
            compaction,
            start_offset: 0,
            keys: KeyStates::new(TRACKED_KEYS_MAX),
            markers: MissedMarkers::default(),
            mapping,
        }
    }

    /// Sets the offsets to compare. Earlier records no longer count as the values of their keys.
    pub fn select(&mut self, offsets: Range<i64>) {
        self.start_offset = offsets.start;
        self.remaining = offsets;
        self.keys.restart_pass();
        self.markers = MissedMarkers::default();
    }

    pub fn remaining(&self) -> Range<i64> {
        self.remaining.clone()
    }

    /// Starts again if the finished pass has found no difference, but could not check every key. Returns whether it did.
    pub fn start_next_pass(&mut self) -> bool {
        let is_needed = self.keys.find_difference().is_none() && self.keys.start_next_pass();
        if is_needed {
            self.remaining.start = self.start_offset;
            self.equal_records = 0;
            self.unmatched_records = 0;
            self.markers = MissedMarkers::default();
        }
        is_needed
    }

    /// Returns whether `batches` end before the remaining offsets, so that the caller must fetch again.
    pub fn has_consumed(&self, batches: &[u8]) -> bool {
        end_offset(batches) <= self.remaining.start
    }

    /// Compares the offsets that both buffers cover. Each must come from a fetch at or before the first remaining offset.
    pub fn advance(&mut self, source: &[u8], mirror: &[u8]) -> Result<(), ComparisonError> {
        let end = end_offset(source).min(end_offset(mirror)).min(self.remaining.end);
        let mut source = Cursor::new("source", source, self.remaining.start..end);
        let mut mirror = Cursor::new("mirror", mirror, self.remaining.start..end);
        let mut original = source.read()?;
        let mut copy = mirror.read()?;
        loop {
            let original_offset = original.as_ref().map_or(end, |entry| entry.offset);
            let copy_offset = copy.as_ref().map_or(end, |entry| entry.offset);
            match (&original, &copy) {
                (None, None) => break,
                (Some(original), Some(copy)) if original_offset == copy_offset => {
                    self.compare(original, copy)?;
                    self.track_transaction(copy, true);
                    self.track_key(
                        original,
                        &[(Log::Source, original.producer_id.0), (Log::Mirror, copy.producer_id.0)],
                    );
                }
                (Some(original), Some(_)) if original_offset < copy_offset => {
                    self.add_unmatched(original, Log::Source)?;
                }
                (Some(original), None) => self.add_unmatched(original, Log::Source)?,
                (_, Some(copy)) => self.add_unmatched(copy, Log::Mirror)?,
            }
            if original_offset <= copy_offset {
                original = source.read()?;
            }
            if copy_offset <= original_offset {
                copy = mirror.read()?;
            }
        }
        self.remaining.start = self.remaining.start.max(end);
        Ok(())
    }

    /// Returns the first record that gives its key a value on only one side. It proves a difference only if both logs were
    /// compared up to their ends, because a later record may have replaced it.
    pub fn find_unexplained(&self) -> Option<ComparisonError> {
        self.keys.find_difference().map(|(offset, log)| only_in(log, offset))
    }

    /// Returns an offset of a transaction that may have another outcome in the mirror, if the mirror has missed a marker.
    pub fn find_unproven_commit(&self) -> Option<i64> {
        self.markers.unproven_commit
    }

    fn add_unmatched(&mut self, entry: &Entry, log: Log) -> Result<(), ComparisonError> {
        let is_removable = match self.compaction {
            Compaction::Never => false,
            Compaction::Earlier => log == Log::Mirror || entry.key.is_some(),
            Compaction::Enabled => true,
        };
        if !is_removable {
            return Err(only_in(log, entry.offset));
        }
        self.unmatched_records += 1;
        self.track_key(entry, &[(log, entry.producer_id.0)]);
        match log {
            Log::Source => self.markers.add_batch(&entry.batch_offsets),
            Log::Mirror => self.track_transaction(entry, false),
        }
        if log == Log::Source && entry.is_commit.is_some() {
            let producer_id = self.mapping.map(entry.producer_id);
            self.markers.add_source_marker(producer_id.0, entry.offset);
        }
        Ok(())
    }

    fn track_transaction(&mut self, copy: &Entry, is_on_source: bool) {
        self.markers.add_batch(&copy.batch_offsets);
        if let Some(is_commit) = copy.is_commit {
            self.markers.end_transaction(copy.producer_id.0, is_commit);
        } else if copy.is_transactional {
            self.markers.add_record(copy.producer_id.0, copy.offset, is_on_source);
        }
    }

    /// Applies `entry` to the logs that have it. Compaction removes every record without a key, so those are ignored.
    fn track_key(&mut self, entry: &Entry, holders: &[(Log, i64)]) {
        if let Some(is_commit) = entry.is_commit {
            for &(log, producer_id) in holders {
                self.keys.end_transaction(log, producer_id, is_commit);
            }
        } else if let Some(key) = &entry.key {
            let record = KeyedRecord {
                offset: entry.offset,
                is_tombstone: entry.value.is_none(),
                is_transactional: entry.is_transactional,
                is_matched: holders.len() > 1,
            };
            self.keys.add_record(key, record, holders);
        }
    }

    fn compare(&mut self, original: &Entry, copy: &Entry) -> Result<(), ComparisonError> {
        let fields = [
            ("transaction outcome", original.is_commit == copy.is_commit),
            ("key", original.key == copy.key),
            ("value", original.value == copy.value),
            ("list of headers", original.headers == copy.headers),
            ("timestamp", original.timestamp == copy.timestamp),
            (
                "producer ID",
                self.mapping.map(original.producer_id) == copy.producer_id,
            ),
            ("producer epoch", original.producer_epoch == copy.producer_epoch),
            ("transactional flag", original.is_transactional == copy.is_transactional),
        ];
        if let Some((field, _)) = fields.into_iter().find(|(_, is_equal)| !is_equal) {
            let offset = original.offset;
            return Err(ComparisonError::Different { offset, field });
        }
        self.equal_records += u64::from(original.is_commit.is_none());
        Ok(())
    }
}

impl<'a> Cursor<'a> {
    fn new(side: &'static str, batches: &'a [u8], range: Range<i64>) -> Self {
        Self {
            side,
            range,
            batches: Batches::new(batches),
            current: None,
        }
    }

    fn read(&mut self) -> Result<Option<Entry>, ComparisonError> {
        self.decode_next().map_err(|error| ComparisonError::Unreadable {
            side: self.side,
            reason: error.to_string(),
        })
    }

    fn decode_next(&mut self) -> Result<Option<Entry>, Box<dyn std::error::Error>> {
        loop {
            while let Some((header, records)) = &mut self.current
                && let Some(record) = records.next_record()?
            {
                if record.offset.0 >= self.range.end {
                    return Ok(None);
                }
                if record.offset.0 < self.range.start {
                    continue;
                }
                if !header.is_control() {
                    return Ok(Some(Entry::new(header, &record, None)));
                }
                if let Ok(ControlRecord::EndTransaction(marker)) = ControlRecord::decode(&record) {
                    return Ok(Some(Entry::new(header, &record, Some(marker.is_commit))));
                }
            }
            self.current = None;
            let Some(batch) = self.batches.next().transpose()? else {
                return Ok(None);
            };
            if batch.last_offset().0 >= self.range.start {
                batch.verify_crc()?;
                self.current = Some((*batch.header(), batch.records(&DecompressionLimits::default())?));
            }
        }
    }
}

impl Entry {
    fn new(header: &BatchHeader, record: &Record<'_>, is_commit: Option<bool>) -> Self {
        let headers = record.headers.iter();
        Self {
            offset: record.offset.0,
            batch_offsets: header.base_offset().0..=header.last_offset().0,
            timestamp: record.timestamp,
            producer_id: header.producer_id(),
            producer_epoch: header.producer_epoch(),
            is_transactional: header.is_transactional(),
            is_commit,
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: headers
                .map(|header| (header.key.to_vec(), header.value.map(<[u8]>::to_vec)))
                .collect(),
        }
    }
}

/// Returns the offset after the last complete batch. A corrupt batch covers all offsets, so that a cursor reports it.
fn end_offset(batches: &[u8]) -> i64 {
    let end = Batches::new(batches).try_fold(0, |_, batch| batch.map(|batch| batch.last_offset().0.saturating_add(1)));
    end.unwrap_or(i64::MAX)
}

fn only_in(log: Log, offset: i64) -> ComparisonError {
    match log {
        Log::Source => ComparisonError::OnlyOnSource(offset),
        Log::Mirror => ComparisonError::OnlyInMirror(offset),
    }
}

const TRACKED_KEYS_MAX: usize = 1_000_000;

#[cfg(test)]
mod tests {
    use klamm_records::control::EndTransactionMarker;
    use klamm_records::{BatchBuilder, BatchSpec};
    use klamm_types::Offset;

    use super::*;

    /// Builds a log with one character per offset: `C` commits, `A` aborts, `.` is a gap, `-` deletes the key `k`, `k` is a
    /// record with that key, `d` and `t` do the same in a transaction, and any other is a value without a key.
    fn build_log(text: &str, producer_id: ProducerId) -> Vec<u8> {
        let mut log = Vec::new();
        for (offset, byte) in (0..).zip(text.bytes()).filter(|(_, byte)| *byte != b'.') {
            let mut builder = BatchBuilder::new(BatchSpec {
                base_offset: Offset(offset),
                producer_id,
                producer_epoch: ProducerEpoch(0),
                is_transactional: !b"k-".contains(&byte),
                is_control: byte.is_ascii_uppercase(),
                ..BatchSpec::default()
            });
            if byte.is_ascii_uppercase() {
                let marker = EndTransactionMarker {
                    is_commit: byte == b'C',
                    coordinator_epoch: 0,
                };
                builder
                    .push_control(Timestamp(1), &ControlRecord::EndTransaction(marker))
                    .unwrap();
            } else {
                let key = b"k-td".contains(&byte).then_some(&b"k"[..]);
                builder.push(Timestamp(1), key, (!b"-d".contains(&byte)).then_some(&[byte][..]));
            }
            log.extend(builder.build());
        }
        log
    }

    #[test]
    fn compaction_explains_only_replaced_deleted_and_aborted_records() {
        for (source, mirror, expected) in [
            (".kx", "kkx", None),
            ("..x", "k-x", None),
            ("k-x", "..x", None),
            ("..x", "tAx", None),
            ("tAx", ".Ax", None),
            ("..x", "k.x", Some(ComparisonError::OnlyInMirror(0))),
            ("...x", "tCAx", Some(ComparisonError::OnlyInMirror(0))),
            (".kx", "k.x", Some(ComparisonError::OnlyOnSource(1))),
            (".tC", "ktC", None),
            ("...x", "kdCx", None),
            ("...k", "kdCk", None),
            (".tkC", "ktkC", None),
            // Neither an aborted nor an undecided record replaces a value.
            ("..tA", "k.tA", Some(ComparisonError::OnlyInMirror(0))),
            ("..t", "k.t", Some(ComparisonError::OnlyInMirror(0))),
            // The mirror has missed an abort marker.
            ("..x", "t.x", Some(ComparisonError::OnlyInMirror(0))),
            ("..xC", "t.xC", Some(ComparisonError::OnlyInMirror(0))),
            ("k..xC", "kd.xC", Some(ComparisonError::OnlyOnSource(0))),
            ("k..xC", ".d.xC", Some(ComparisonError::OnlyOnSource(0))),
        ] {
            let mapping = ProducerIdMapping::new("source", "destination").unwrap();
            let mut comparison = Comparison::new(mapping, Compaction::Enabled);
            comparison.select(0..5);
            let copy = build_log(mirror, mapping.map(ProducerId(7)));
            loop {
                comparison.advance(&build_log(source, ProducerId(7)), &copy).unwrap();
                if !comparison.start_next_pass() {
                    break;
                }
            }
            assert_eq!(comparison.find_unexplained(), expected, "{source} {mirror}");
        }
    }

    #[test]
    fn a_commit_is_unproven_only_if_a_marker_may_be_missing() {
        for (source, mirror, expected) in [
            ("..tC", "t.tC", Some(0)),
            ("k....k", "kt.tCk", Some(1)),
            // The source's new leader still has the marker.
            (".AtC", "t.tC", Some(1)),
            ("tAtC", "t.tC", Some(1)),
            ("kdCxA", "kd.xA", Some(2)),
            ("tAtC", "..tC", None),
            ("..tC", "tAtC", None),
            ("..tC", "tttC", None),
            ("..tC", ".ttC", None),
            ("...tC", "tC.tC", None),
            (".ktC", "t.tC", None),
            ("t.tC", "t.tC", None),
            (".t.tC", "tt.tC", None),
            ("..tA", "t.tA", None),
        ] {
            let mapping = ProducerIdMapping::new("source", "destination").unwrap();
            let mut comparison = Comparison::new(mapping, Compaction::Enabled);
            comparison.select(0..6);
            let copy = build_log(mirror, mapping.map(ProducerId(7)));
            comparison.advance(&build_log(source, ProducerId(7)), &copy).unwrap();
            assert_eq!(comparison.find_unexplained(), None, "{source} {mirror}");
            assert_eq!(comparison.find_unproven_commit(), expected, "{source} {mirror}");
        }
    }

    #[test]
    fn logs_are_compared_within_the_offsets_that_both_cover() {
        let check =
            |source: &str, mirror: &str, compaction: Compaction, expected: Result<(i64, u64, u64), ComparisonError>| {
                let mapping = ProducerIdMapping::new("source", "destination").unwrap();
                let mut comparison = Comparison::new(mapping, compaction);
                comparison.select(1..5);
                let result = comparison.advance(
                    &build_log(source, ProducerId(7)),
                    &build_log(mirror, mapping.map(ProducerId(7))),
                );
                let counts = (
                    comparison.remaining.start,
                    comparison.equal_records,
                    comparison.unmatched_records,
                );
                assert_eq!(result.map(|()| counts), expected, "{source} {mirror}");
            };
        let different = |offset, field| Err(ComparisonError::Different { offset, field });
        check("xabcCx", "yabcCy", Compaction::Never, Ok((5, 3, 0)));
        check("xabcC", "xab", Compaction::Never, Ok((3, 2, 0)));
        check("xabcC", "", Compaction::Never, Ok((1, 0, 0)));
        check(
            "xabcC",
            "xabcA",
            Compaction::Enabled,
            different(4, "transaction outcome"),
        );
        check("xabcC", "xaxcC", Compaction::Enabled, different(2, "value"));
        check(
            "xabcC",
            "xa.cC",
            Compaction::Never,
            Err(ComparisonError::OnlyOnSource(2)),
        );
        check(
            "x.bcC",
            "xabcC",
            Compaction::Never,
            Err(ComparisonError::OnlyInMirror(1)),
        );
        check("x.bcC", "xa.cC", Compaction::Enabled, Ok((5, 1, 2)));
        check("x.bcC", "xabcC", Compaction::Earlier, Ok((5, 2, 1)));
        check(
            "xabcC",
            "xa.cC",
            Compaction::Earlier,
            Err(ComparisonError::OnlyOnSource(2)),
        );
    }
}
