//! Dumps offset indexes, time indexes, transaction indexes and producer state snapshots.
//!
//! ```text
//! .index      relative offset i32 | position i32
//! .timeindex  timestamp i64 | relative offset i32
//! .txnindex   version i16 | producer id i64 | first offset i64 | last offset i64 | last stable offset i64
//! .snapshot   version i16 | crc u32 | count i32 | of each producer:
//!             id i64 | epoch i16 | last sequence i32 | last offset i64 | offset delta i32 | timestamp i64 |
//!             coordinator epoch i32 | first offset of the open transaction i64
//! ```

use std::collections::BTreeMap;
use std::path::Path;

use klamm_protocol::{DecodeError, Decoder};
use klamm_records::{Batch, DecompressionLimits};

use super::segment::SegmentReader;
use super::{DumpOptions, Inconsistencies, absolute_path, file_error, parse_base_offset};
use crate::failure::{Failure, Outcome, bail};
use crate::terminal::Terminal;

const OFFSET_ENTRY_BYTES: usize = 8;
const TIME_ENTRY_BYTES: usize = 12;
const ABORTED_ENTRY_BYTES: usize = 34;
/// The size of a producer snapshot's header, which its checksum does not cover.
const SNAPSHOT_HEADER_BYTES: usize = 6;

pub(super) fn dump_offsets(
    path: &Path,
    dump_options: &DumpOptions,
    inconsistencies: &mut Inconsistencies,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let base = parse_base_offset(path)?;
    let mut log = SegmentReader::open(&path.with_extension("log"), terminal)?;
    let entries = offset_entries(path, base, terminal)?;
    if entries.is_empty() {
        terminal.line(format!("{} is empty.", path.display()))?;
        return Ok(());
    }
    if dump_options.checks_sanity_only {
        check_sanity(
            path,
            OFFSET_ENTRY_BYTES,
            entries.last().is_none_or(|(offset, _)| *offset >= base),
            terminal,
        )?;
        return Ok(terminal.line(format!("{} passed sanity check.", path.display()))?);
    }
    let log_size = log.end;
    for (offset, position) in entries {
        log.position = position;
        log.end = log_size.min(position.saturating_add(dump_options.max_message_bytes));
        if log.position > log.end {
            bail!("position {position} is beyond the end of the log");
        }
        let bytes = log
            .next()?
            .ok_or_else(|| Failure::message("java.util.NoSuchElementException"))?;
        let last = parse(&bytes)?.last_offset().0;
        if last != offset {
            add_pair(&mut inconsistencies.index_mismatches, path, (offset, last));
        }
        if !dump_options.verifies_only {
            terminal.line(format!("offset: {offset} position: {position}"))?;
        }
    }
    Ok(())
}

pub(super) fn dump_times(
    path: &Path,
    dump_options: &DumpOptions,
    inconsistencies: &mut Inconsistencies,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let base = parse_base_offset(path)?;
    let offsets = offset_entries(&path.with_extension("index"), base, terminal)?;
    let bytes = read(path, terminal)?;
    if dump_options.checks_sanity_only {
        check_sanity(path, TIME_ENTRY_BYTES, true, terminal)?;
        return Ok(terminal.line(format!("{} passed sanity check.", path.display()))?);
    }
    let mut previous_timestamp = -1;
    for (i, entry) in bytes.as_chunks::<TIME_ENTRY_BYTES>().0.iter().enumerate() {
        let mut d = Decoder::new(entry);
        let timestamp = d.i64().map_err(corruption_error)?;
        let offset = base + i64::from(d.i32().map_err(corruption_error)?);
        // A relative offset of 0 after the first entry marks the start of the file's unused, preallocated space.
        if offset == base && i > 0 {
            break;
        }
        let start_position = offsets
            .iter()
            .rev()
            .find(|(indexed, _)| *indexed <= offset)
            .map_or(0, |(_, position)| *position);
        match find_batch(path, start_position, offset, terminal)? {
            Some((found, max_timestamp)) if found == offset => {
                if max_timestamp != timestamp {
                    add_pair(&mut inconsistencies.time_mismatches, path, (timestamp, max_timestamp));
                }
                if previous_timestamp >= timestamp {
                    add_pair(
                        &mut inconsistencies.times_out_of_order,
                        path,
                        (timestamp, previous_timestamp),
                    );
                }
            }
            found => {
                let found = found.map_or(-1, |(found, _)| found);
                add_pair(&mut inconsistencies.times_not_found, path, (offset, found));
            }
        }
        if !dump_options.verifies_only {
            terminal.line(format!("timestamp: {timestamp} offset: {offset}"))?;
        }
        previous_timestamp = timestamp;
    }
    Ok(())
}

/// Returns the last offset and largest timestamp of the first batch that ends at or after `offset`.
fn find_batch(path: &Path, from: u64, offset: i64, terminal: &Terminal<'_>) -> Result<Option<(i64, i64)>, Failure> {
    let mut log = SegmentReader::open(&path.with_extension("log"), terminal)?;
    log.position = from.min(log.end);
    while let Some(bytes) = log.next()? {
        let batch = parse(&bytes)?;
        if batch.last_offset().0 < offset {
            continue;
        }
        let unreadable = |error: klamm_records::RecordError| Failure::message(error.to_string());
        let mut records = batch.records(&DecompressionLimits::default()).map_err(unreadable)?;
        let mut max_timestamp = -1;
        while let Some(record) = records.next_record().map_err(unreadable)? {
            max_timestamp = max_timestamp.max(record.timestamp.0);
        }
        return Ok(Some((batch.last_offset().0, max_timestamp)));
    }
    Ok(None)
}

pub(super) fn dump_aborted(path: &Path, terminal: &mut Terminal<'_>) -> Outcome {
    for entry in read(path, terminal)?.as_chunks::<ABORTED_ENTRY_BYTES>().0 {
        let mut d = Decoder::new(entry);
        let version = d.i16().map_err(corruption_error)?;
        let [producer, first, last, stable] = [d.i64(), d.i64(), d.i64(), d.i64()];
        terminal.line(format!(
            "version: {version} producerId: {} firstOffset: {} lastOffset: {} lastStableOffset: {}",
            producer.map_err(corruption_error)?,
            first.map_err(corruption_error)?,
            last.map_err(corruption_error)?,
            stable.map_err(corruption_error)?,
        ))?;
    }
    Ok(())
}

pub(super) fn dump_producers(path: &Path, terminal: &mut Terminal<'_>) -> Outcome {
    let bytes = read(path, terminal)?;
    match format_producers(&bytes, path) {
        Ok(formatted) => Ok(write!(terminal.out, "{formatted}")?),
        Err(text) => Ok(terminal.error_line(text)?),
    }
}

fn format_producers(bytes: &[u8], path: &Path) -> Result<String, String> {
    let truncated = |error: DecodeError| format!("Snapshot failed schema validation: {error}");
    let mut d = Decoder::new(bytes);
    let version = d.i16().map_err(truncated)?;
    if version != 1 {
        return Err(format!("Snapshot contained an unknown file version {version}"));
    }
    let stored = d.i32().map_err(truncated)? as u32;
    let computed = crc_fast::crc32_iscsi(bytes.get(SNAPSHOT_HEADER_BYTES..).unwrap_or_default());
    if stored != computed {
        let path = path.display();
        return Err(format!(
            "Snapshot is corrupt (CRC is no longer valid). Stored crc: {stored}. Computed crc: {computed} ({path})"
        ));
    }
    let mut formatted = String::new();
    for _ in 0..d.i32().map_err(truncated)? {
        formatted.push_str(&format_producer(&mut d).map_err(truncated)?);
    }
    Ok(formatted)
}

fn format_producer(d: &mut Decoder<'_>) -> Result<String, DecodeError> {
    let producer = d.i64()?;
    let epoch = d.i16()?;
    let last_sequence = d.i32()?;
    let last_offset = d.i64()?;
    let delta = d.i32()?;
    let timestamp = d.i64()?;
    let coordinator_epoch = d.i32()?;
    let first = d.i64()?;
    let first = if first < 0 {
        "OptionalLong.empty".to_owned()
    } else {
        format!("OptionalLong[{first}]")
    };
    let mut line = format!(
        "producerId: {producer} producerEpoch: {epoch} coordinatorEpoch: {coordinator_epoch} currentTxnFirstOffset: \
         {first} lastTimestamp: {timestamp}"
    );
    // A producer has no last batch if it wrote only transaction markers or if all its records were deleted.
    if last_offset >= 0 {
        let first_sequence = klamm_types::Sequence(last_sequence).plus(delta.wrapping_neg());
        line += &format!(
            " firstSequence: {first_sequence} lastSequence: {last_sequence} lastOffset: {last_offset} offsetDelta: \
             {delta} timestamp: {timestamp}"
        );
    }
    Ok(line + "\n")
}

/// Returns the offset and position of each entry, stopping at the preallocated space.
fn offset_entries(path: &Path, base: i64, terminal: &Terminal<'_>) -> Result<Vec<(i64, u64)>, Failure> {
    let mut entries = Vec::new();
    let bytes = read(path, terminal)?;
    for (i, entry) in bytes.as_chunks::<OFFSET_ENTRY_BYTES>().0.iter().enumerate() {
        let mut d = Decoder::new(entry);
        let relative = d.i32().map_err(corruption_error)?;
        let position = d.i32().map_err(corruption_error)?;
        if relative == 0 && i > 0 {
            break;
        }
        entries.push((base + i64::from(relative), u64::try_from(position).unwrap_or(0)));
    }
    Ok(entries)
}

fn check_sanity(path: &Path, entry_bytes: usize, is_ordered: bool, terminal: &Terminal<'_>) -> Outcome {
    let length = read(path, terminal)?.len();
    if length % entry_bytes != 0 || !is_ordered {
        bail!(
            "org.apache.kafka.storage.internals.log.CorruptIndexException: Index file {} is corrupt, found {length} bytes \
             which is neither positive nor a multiple of {entry_bytes}",
            absolute_path(path)
        );
    }
    Ok(())
}

fn parse(bytes: &[u8]) -> Result<Batch<'_>, Failure> {
    let batch = Batch::parse(bytes).map_err(|error| Failure::message(error.to_string()))?;
    batch.ok_or_else(|| Failure::message("the batch is incomplete"))
}

fn read(path: &Path, terminal: &Terminal<'_>) -> Result<Vec<u8>, Failure> {
    terminal.io.disk.read(path).map_err(|error| file_error(path, &error))
}

fn corruption_error(error: DecodeError) -> Failure {
    Failure::message(error.to_string())
}

fn add_pair(by_file: &mut BTreeMap<String, Vec<(i64, i64)>>, path: &Path, pair: (i64, i64)) {
    by_file.entry(absolute_path(path)).or_default().push(pair);
}
