//! Recognizes a producer's retry of a batch that the log already has.
//!
//! The producer state lists at most five batches, as in Kafka, and only one after a restart or once it has shrunk. The retry of an
//! earlier batch is searched for in the log. Kafka rejects it, and the Java producer then reports a stored record as failed
//! (KAFKA-9199).

use klamm_records::BatchHeader;
use klamm_types::Offset;

use super::{AppendInfo, PartitionLog};
use crate::batch_reader::HeaderReader;
use crate::error::Result;
use crate::producer_state::BatchMetadata;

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
    }))
}

/// Searches the batch headers shortly before `end` for the original of `retry`.
fn search(log: &PartitionLog, retry: &BatchHeader, end: Offset) -> Result<Option<BatchMetadata>> {
    let start = log.segments.offset_before(&log.dir, end, SEARCHED_BYTES_MAX)?;
    let segments = log.segments.iter_from(log.segments.first_index_from(start));
    for segment in segments.take_while(|segment| segment.base_offset() < end) {
        let Some(first) = segment.find(&log.dir, start)? else {
            continue;
        };
        let file = segment.file(&log.dir)?;
        let mut headers = HeaderReader::new(file.as_ref(), first.position, segment.size());
        while let Some((_, stored)) = headers.next().map_err(|error| segment.read_error(&log.dir, error))?
            && stored.base_offset() < end
        {
            if is_original(&stored, retry) {
                return Ok(Some(BatchMetadata::of(&stored)));
            }
        }
    }
    Ok(None)
}

/// Compares the contents too, because some clients reuse a sequence number for other records, which Kafka rejects here. A
/// checksum that covers an append time never matches, so such a retry gets Kafka's error too.
fn is_original(stored: &BatchHeader, retry: &BatchHeader) -> bool {
    let identity = |batch: &BatchHeader| {
        let sequences = (batch.base_sequence(), batch.last_sequence());
        (batch.producer_id(), batch.producer_epoch(), sequences)
    };
    identity(stored) == identity(retry) && stored.crc() == retry.crc()
}

/// This is more than a producer has in flight to one partition.
const SEARCHED_BYTES_MAX: u32 = 8 << 20;
