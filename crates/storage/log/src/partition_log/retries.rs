//! Recognizes a producer's retry of a batch that the log already has.
//!
//! The producer state lists at most five batches, as in Kafka, and only one after a restart or once it has shrunk. The retry of an
//! earlier batch is searched for in the log. Kafka rejects it, and the Java producer then reports a stored record as failed
//! (KAFKA-9199).

use std::ops::Range;

use klamm_records::{BatchHeader, TimestampType};
use klamm_types::{Offset, Timestamp};

use super::{AppendInfo, PartitionLog};
use crate::batch_reader::HeaderReader;
use crate::error::Result;
use crate::producer_state::{BatchMetadata, is_before};
use crate::segment::Segment;

/// Returns the offsets of the appended batch that a client's batch repeats, if there is one.
pub(super) fn find_original(log: &PartitionLog, batch: &BatchHeader) -> Result<Option<AppendInfo>> {
    let original = match log.producers.retry_search_end(batch) {
        Some(end) => search(log, batch, end)?,
        None => {
            let state = log.producers.get(batch.producer_id());
            state.and_then(|state| state.find_duplicate(batch))
        }
    };
    Ok(original.map(|original| AppendInfo {
        first_offset: original.first_offset(),
        last_offset: original.last_offset,
        max_timestamp: original.timestamp,
        log_append_time: Some(original.timestamp),
        log_start_offset: log.log_start_offset,
        is_duplicate: true,
        is_converted: false,
    }))
}

/// Searches backward from `end`, until a batch of the producer is not later than `retry` or the records are too old.
fn search(log: &PartitionLog, retry: &BatchHeader, mut end: Offset) -> Result<Option<BatchMetadata>> {
    let mut limit = None;
    loop {
        let start = log.segments.offset_before(&log.dir, end, STEP_BYTES)?;
        if let Some(candidate) = find_candidate(log, retry, start..end)? {
            return Ok(candidate
                .is_original(log, retry)?
                .then(|| BatchMetadata::of(&candidate.header)));
        }
        let limit = match limit {
            Some(limit) => limit,
            None => *limit.insert(first_possible_offset(log, retry)?),
        };
        if start <= limit || start >= end {
            return Ok(None);
        }
        end = start;
    }
}

/// Limits the search for a batch that was never stored, such as one of a client that reuses its sequence numbers.
fn first_possible_offset(log: &PartitionLog, retry: &BatchHeader) -> Result<Offset> {
    let timestamp = match retry.timestamp_type() {
        TimestampType::CreateTime => retry.max_timestamp(),
        TimestampType::LogAppendTime => {
            let state = log.producers.get(retry.producer_id());
            let oldest = state.and_then(|state| state.batches().next());
            oldest
                .map_or(retry.max_timestamp(), |oldest| oldest.timestamp)
                .plus_ms(-OVERTAKING_MS_MAX)
        }
    };
    let first = log
        .reader()
        .start_time_lookup(Some(timestamp.max(Timestamp::NONE)))?
        .run()?;
    Ok(first.map_or(log.log_end_offset, |first| first.offset))
}

/// The producer's last batch that is not later than a retry. No other batch can be the original.
struct Candidate<'log> {
    segment: &'log Segment,
    position: u32,
    header: BatchHeader,
}

fn find_candidate<'log>(
    log: &'log PartitionLog,
    retry: &BatchHeader,
    offsets: Range<Offset>,
) -> Result<Option<Candidate<'log>>> {
    let mut candidate = None;
    let segments = log.segments.iter_from(log.segments.first_index_from(offsets.start));
    for segment in segments.take_while(|segment| segment.base_offset() < offsets.end) {
        let Some(first) = segment.find(&log.dir, offsets.start)? else {
            continue;
        };
        let file = segment.file(&log.dir)?;
        let mut headers = HeaderReader::new(file.as_ref(), first.position, segment.size());
        while let Some((position, header)) = headers.next().map_err(|error| segment.read_error(&log.dir, error))?
            && header.base_offset() < offsets.end
        {
            let is_later = header.producer_epoch() == retry.producer_epoch()
                && is_before(retry.base_sequence(), header.base_sequence());
            if header.producer_id() == retry.producer_id() && !header.is_control() && !is_later {
                candidate = Some(Candidate {
                    segment,
                    position,
                    header,
                });
            }
        }
    }
    Ok(candidate)
}

impl Candidate<'_> {
    /// Compares the contents too, because some clients reuse a sequence number for other records, which Kafka rejects here.
    fn is_original(&self, log: &PartitionLog, retry: &BatchHeader) -> Result<bool> {
        let identity = |batch: &BatchHeader| (batch.producer_epoch(), batch.base_sequence(), batch.last_sequence());
        if identity(&self.header) != identity(retry) {
            return Ok(false);
        }
        let mut is_equal = self.header.crc() == retry.crc();
        if !is_equal
            && [&self.header, retry]
                .iter()
                .any(|batch| batch.timestamp_type() == TimestampType::LogAppendTime)
        {
            let positions = self.position..self.position + self.header.size_bytes() as u32;
            self.segment.for_each_batch(&log.dir, positions, |_, stored| {
                is_equal = stored.equals_except_append_time(retry);
                Ok(false)
            })?;
        }
        Ok(is_equal)
    }
}

const STEP_BYTES: u32 = 1 << 20;
/// A producer sends later batches only until the request of an earlier one times out, which takes 30 s by default.
const OVERTAKING_MS_MAX: i64 = 3_600_000;
