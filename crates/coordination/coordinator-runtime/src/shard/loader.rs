//! Reads and replays a partition's whole log in chunks, on disk threads.
//!
//! Records are not deduplicated: a key that was written twice is replayed twice. Transactional records are replayed
//! with their producer id, and a marker ends that producer's transaction in the machine.

use std::path::Path;
use std::sync::Arc;

use klamm_io::{Blocking, Io};
use klamm_log::LogError;
use klamm_protocol::DecodeError;
use klamm_records::control::{ControlError, ControlRecord};
use klamm_records::{Batch, BatchError, Batches, DecompressionLimits, RecordError};
use klamm_replica::{Isolation, Partition, PartitionError, ReadRequest};
use klamm_types::{Offset, ProducerId};

use super::contract::{ShardMachine, TransactionEnd};

/// One record of the log.
enum LogEntry<R> {
    Record(Offset, R),
    Transactional(Offset, ProducerId, R),
    EndOfTransaction(Offset, TransactionEnd),
}

/// A chunk of records, in log order.
struct Chunk<R> {
    records: Vec<LogEntry<R>>,
    /// The offset at which the next chunk starts.
    next_offset: Offset,
    /// The high watermark when the chunk was read.
    high_watermark: Offset,
    /// The size of the complete batches.
    size_bytes: usize,
    /// Whether the read stopped at its size limit.
    is_full: bool,
    blocks_rollback: bool,
}

/// The reason why a partition cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error(transparent)]
    Partition(#[from] PartitionError),
    #[error("cannot read records: {0}")]
    Records(#[from] RecordError),
    #[error("cannot read a control record: {0}")]
    Control(#[from] ControlError),
    #[error("the record at offset {offset} cannot be decoded: {error}")]
    Record { offset: Offset, error: DecodeError },
}

impl From<LogError> for LoadError {
    fn from(error: LogError) -> Self {
        Self::Partition(error.into())
    }
}

impl LoadError {
    /// Returns the error that the log's owner must handle, if any: a disk failure or a corrupt segment that can be repaired.
    pub(super) fn into_log_error(self) -> Option<LogError> {
        match self {
            Self::Partition(PartitionError::Log(error)) => Some(error),
            Self::Partition(_) | Self::Records(_) | Self::Control(_) | Self::Record { .. } => None,
        }
    }
}

/// A machine that has replayed a log up to `end`.
pub(super) struct LoadedMachine<M> {
    pub(super) machine: M,
    pub(super) end: Offset,
    pub(super) high_watermark: Offset,
    pub(super) records_count: usize,
    pub(super) size_bytes: usize,
    /// Whether [`ShardMachine::blocks_rollback`] holds for any record, even an overwritten one.
    pub(super) blocks_rollback: bool,
}

/// Replays the log of `partition` into the empty `machine`. Fails if this broker loses leadership in the meantime.
pub(super) async fn load<M: ShardMachine>(
    io: &Io,
    partition: Arc<Partition>,
    machine: M,
    step_bytes_max: u32,
) -> Result<LoadedMachine<M>, LoadError> {
    // A write of the previous shard may still be running.
    partition.wait_for_writes().result().await?;
    let start = partition.log_start_offset().ok_or(PartitionError::Offline)?;
    let mut loaded = LoadedMachine {
        machine,
        end: start,
        high_watermark: start,
        records_count: 0,
        size_bytes: 0,
        blocks_rollback: false,
    };
    loop {
        let from = loaded.end;
        let replica = partition.clone();
        let step = move |blocking| load_step(blocking, &replica, loaded, step_bytes_max);
        loaded = io.disk_threads.run_blocking(step).await?;
        if loaded.end == from {
            // Use the log end offset, because compaction may have removed the last records of the log.
            loaded.end = partition.log_end_offset().ok_or(PartitionError::Offline)?;
            return Ok(loaded);
        }
    }
}

/// Replays chunks until it has read `bytes_max` or reached the end of a segment.
fn load_step<M: ShardMachine>(
    blocking: Blocking,
    partition: &Partition,
    mut loaded: LoadedMachine<M>,
    bytes_max: u32,
) -> Result<LoadedMachine<M>, LoadError> {
    let size_before = loaded.size_bytes;
    loop {
        let chunk = read::<M>(blocking, partition, loaded.end, bytes_max.min(CHUNK_BYTES_MAX))?;
        let has_more = chunk.is_full && chunk.next_offset > loaded.end;
        loaded.end = chunk.next_offset;
        loaded.high_watermark = chunk.high_watermark;
        loaded.records_count += chunk.records.len();
        loaded.size_bytes += chunk.size_bytes;
        loaded.blocks_rollback |= chunk.blocks_rollback;
        replay(&mut loaded.machine, chunk);
        if !has_more || loaded.size_bytes - size_before >= bytes_max as usize {
            return Ok(loaded);
        }
    }
}

fn read<M: ShardMachine>(
    blocking: Blocking,
    partition: &Partition,
    from: Offset,
    max_bytes: u32,
) -> Result<Chunk<M::Record>, LoadError> {
    let read = partition.read_blocking(blocking, ReadRequest::new(from, max_bytes, Isolation::Replica))?;
    let mut chunk = Chunk {
        records: Vec::new(),
        next_offset: from,
        high_watermark: read.high_watermark,
        size_bytes: 0,
        is_full: read.size_bytes() >= max_bytes as usize,
        blocks_rollback: false,
    };
    let Some(region) = read.region else {
        return Ok(chunk);
    };
    let bytes = region.read(Path::new(&partition.name().to_string()))?;
    let corrupt = |error: BatchError| region.corrupt(&error);
    for batch in Batches::new(&bytes) {
        let batch = batch.map_err(corrupt)?;
        if batch.next_offset() <= from {
            continue;
        }
        batch.verify_crc().map_err(corrupt)?;
        if batch.is_control() {
            push_markers::<M>(&batch, &mut chunk.records)?
        } else {
            push_records::<M>(&batch, &mut chunk)?
        }
        chunk.next_offset = batch.next_offset();
        chunk.size_bytes += batch.size_bytes();
    }
    Ok(chunk)
}

fn replay<M: ShardMachine>(machine: &mut M, chunk: Chunk<M::Record>) {
    for entry in chunk.records {
        match entry {
            LogEntry::Record(offset, record) => machine.replay(offset, &record),
            LogEntry::Transactional(offset, producer, record) => {
                machine.replay_transactional(offset, producer, &record)
            }
            LogEntry::EndOfTransaction(offset, end) => machine.replay_end_of_transaction(offset, end),
        }
    }
    // Committed records are never rolled back, so the machine can discard their undo entries.
    machine.commit(chunk.next_offset.min(chunk.high_watermark));
}

fn push_records<M: ShardMachine>(batch: &Batch<'_>, chunk: &mut Chunk<M::Record>) -> Result<(), LoadError> {
    let producer_id = batch.is_transactional().then(|| batch.producer_id());
    let mut records = batch.records(&DecompressionLimits::default())?;
    while let Some(record) = records.next_record()? {
        let offset = record.offset;
        let key = record.key.unwrap_or_default();
        chunk.blocks_rollback |= M::blocks_rollback(key, record.value);
        let decoded = M::decode(key, record.value);
        let Some(record) = decoded.map_err(|error| LoadError::Record { offset, error })? else {
            continue;
        };
        chunk.records.push(match producer_id {
            Some(producer_id) => LogEntry::Transactional(offset, producer_id, record),
            None => LogEntry::Record(offset, record),
        });
    }
    Ok(())
}

fn push_markers<M: ShardMachine>(batch: &Batch<'_>, entries: &mut Vec<LogEntry<M::Record>>) -> Result<(), LoadError> {
    let mut records = batch.records(&DecompressionLimits::default())?;
    while let Some(record) = records.next_record()? {
        if let ControlRecord::EndTransaction(marker) = ControlRecord::decode(&record)? {
            let end = TransactionEnd {
                producer_id: batch.producer_id(),
                producer_epoch: batch.producer_epoch(),
                is_commit: marker.is_commit,
            };
            entries.push(LogEntry::EndOfTransaction(record.offset, end));
        }
    }
    Ok(())
}

/// The size limit of a chunk, unless its first batch is larger. The decoded records and their undo entries need several
/// times as much memory, on each disk thread that loads a partition.
const CHUNK_BYTES_MAX: u32 = 256 << 10;
