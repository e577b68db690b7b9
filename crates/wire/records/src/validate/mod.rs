//! The leader's validation and offset assignment before an append (`UnifiedLog.analyzeAndValidateRecords` and
//! `LogValidator` in Kafka). The input must be a single well-formed v2 batch with consistent counts, keys if the topic
//! is compacted, and timestamps within the limits. The leader then sets the offsets, leader epoch, timestamp type and
//! the topic's codec.
//!
//! [`check`] runs first. It needs only the bytes and the topic's rules, and does all the expensive work.
//! [`CheckedBatch::assign`] then sets the offsets and leader epoch, which is cheap.
//!
//! A batch that needs no recompression is updated in place, with one checksum pass, one pass over the records and no
//! allocation. Producer sequences and epochs are not checked here, because that requires the log's producer state.

mod budget;
mod error;
mod inspection;
mod rewrite;

use klamm_types::{LeaderEpoch, Offset, Timestamp, TopicPartition};

pub use self::budget::{Budget, check_within_budget};
pub use self::error::{InvalidBatch, RejectedRecord, RejectedRecords, ValidationError};
pub use self::inspection::{RecordInspector, check_and_inspect};
use crate::record::RecordSummary;
use crate::records::{RecordBase, visit_records, visit_summaries};
use crate::{
    Batch, BatchError, BatchHeader, BatchMut, Batches, Compression, CompressionError, CompressionType,
    DecompressionLimits, TimestampType,
};

/// The topic settings that apply to appends.
#[derive(Clone, Copy, Debug)]
pub struct AppendRules {
    /// `compression.type` and its level. `None` means `producer`, which keeps the producer's codec.
    pub compression: Option<Compression>,
    /// The topic's `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// How far a record's timestamp may be before the broker's time (`message.timestamp.before.max.ms`).
    pub timestamp_before_max_ms: i64,
    /// How far a record's timestamp may be after the broker's time (`message.timestamp.after.max.ms`).
    pub timestamp_after_max_ms: i64,
    /// `max.message.bytes`: the maximum batch size, both as received and as written.
    pub batch_bytes_max: usize,
    /// Whether `cleanup.policy` contains `compact`, in which case every record must have a key.
    pub is_compacted: bool,
    pub limits: DecompressionLimits,
}

/// The context in which a batch is validated.
#[derive(Clone, Copy, Debug)]
pub struct ValidationContext<'a> {
    pub partition: &'a TopicPartition,
    pub origin: AppendOrigin,
    pub now: Timestamp,
    pub rules: &'a AppendRules,
}

/// A valid batch whose offsets have not been assigned yet. If the batch had to be rewritten, this value holds the rewritten
/// bytes. Otherwise the batch remains in the caller's buffer.
#[derive(Clone, Debug)]
pub struct CheckedBatch {
    header: BatchHeader,
    rewritten: Option<Vec<u8>>,
    log_append_time: Option<Timestamp>,
    source_compression: CompressionType,
    rejection: Option<Box<RejectedRecords>>,
}

/// The source of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOrigin {
    /// A Produce request, which is untrusted.
    Client,
    /// A group or transaction coordinator on this node, which may write control batches.
    Coordinator,
}

/// An accepted batch.
#[derive(Clone, Debug)]
pub struct ValidatedBatch {
    /// The header as it is to be written.
    pub header: BatchHeader,
    /// The rewritten batch that replaces the input, or `None` if the input was updated in place. An in-place batch occupies
    /// the first [`BatchHeader::size_bytes`] bytes of the input.
    pub rewritten: Option<Vec<u8>>,
    pub first_offset: Offset,
    /// The batch's last offset. As in Kafka's time index, it also serves as the offset of the max timestamp.
    pub last_offset: Offset,
    /// The max timestamp, or -1 if no record has a timestamp.
    pub max_timestamp: Timestamp,
    /// The append time that the produce response reports for a LogAppendTime topic.
    pub log_append_time: Option<Timestamp>,
    pub records_count: i32,
    /// The codec of the batch as received.
    pub source_compression: CompressionType,
}

impl ValidatedBatch {
    /// Returns the bytes to write. `validated` is the buffer that was validated.
    pub fn bytes<'a>(&'a self, validated: &'a [u8]) -> &'a [u8] {
        match &self.rewritten {
            Some(rewritten) => rewritten,
            None => validated.get(..self.header.size_bytes()).unwrap_or_default(),
        }
    }
}

/// Validates one partition's data in a Produce request of `version`. The data must be exactly one v2 batch, and zstd is
/// allowed only from version 7. This check runs before any check of the partition itself.
pub fn check_produce(version: i16, bytes: &[u8]) -> Result<Batch<'_>, ValidationError> {
    let mut batches = Batches::new(bytes);
    let batch = batches.next().ok_or(InvalidBatch::NoneInProduce(version))??;
    if batch.magic() != 2 {
        return Err(InvalidBatch::MagicInProduce(version).into());
    }
    if version < 7 && batch.compression() == Ok(CompressionType::Zstd) {
        return Err(ValidationError::ZstdInOldProduce(version));
    }
    match batches.next().transpose()? {
        Some(_) => Err(InvalidBatch::MultipleInProduce(version).into()),
        None => Ok(batch),
    }
}

/// Validates the batch at the start of `bytes` and prepares it for offset assignment. Ignores an incomplete batch after
/// it. The decompressed data is streamed and never held in memory in full.
pub fn check(bytes: &mut [u8], context: &ValidationContext<'_>) -> Result<CheckedBatch, ValidationError> {
    let analysis = analyze(bytes, context, None)?;
    prepare_batch(bytes, context, &analysis)
}

/// The result of analyzing a valid batch, before any rewrite.
struct Analysis {
    scan: Scan,
    source_compression: CompressionType,
    target: Compression,
}

impl Analysis {
    /// Returns whether the batch must be rewritten to change its codec or renumber its records.
    fn is_rewritten(&self) -> bool {
        self.source_compression != self.target.kind() || !self.scan.offsets_are_dense
    }
}

fn analyze(
    bytes: &[u8],
    context: &ValidationContext<'_>,
    inspector: Option<&mut dyn RecordInspector>,
) -> Result<Analysis, ValidationError> {
    let batch = single_batch(bytes, context)?;
    let source_compression = batch.compression().map_err(unknown_codec)?;
    check_header(batch.header(), context)?;
    Ok(Analysis {
        scan: scan_records(&batch, context, inspector)?,
        source_compression,
        target: target_compression(&batch, source_compression, context.rules),
    })
}

/// Returns the codec in which to store the batch. Control records are compressed only if they arrive compressed.
fn target_compression(batch: &Batch<'_>, source: CompressionType, rules: &AppendRules) -> Compression {
    let is_uncompressed_control = source == CompressionType::None && batch.is_control();
    let configured = rules.compression.filter(|_| !is_uncompressed_control);
    configured.unwrap_or(Compression::with_default_level(source))
}

fn prepare_batch(
    bytes: &mut [u8],
    context: &ValidationContext<'_>,
    analysis: &Analysis,
) -> Result<CheckedBatch, ValidationError> {
    let timestamp_type = context.rules.timestamp_type;
    let log_append_time = (timestamp_type == TimestampType::LogAppendTime).then_some(context.now);
    let max_timestamp = log_append_time.unwrap_or(analysis.scan.max_timestamp);

    let mut rewritten = None;
    if analysis.is_rewritten() {
        let batch = Batch::parse(bytes)?.ok_or(InvalidBatch::None)?;
        let uncompressed_bytes = analysis.scan.uncompressed_bytes;
        rewritten = Some(rewrite::rewrite(&batch, context, analysis.target, uncompressed_bytes)?);
    }
    let mut batch = BatchMut::parse(rewritten.as_deref_mut().unwrap_or(bytes))?.ok_or(InvalidBatch::None)?;
    batch.set_max_timestamp(timestamp_type, max_timestamp);
    Ok(CheckedBatch {
        header: *batch.header(),
        rewritten,
        log_append_time,
        source_compression: analysis.source_compression,
        rejection: None,
    })
}

impl CheckedBatch {
    /// Returns the header of the batch as it will be stored, except for its base offset and leader epoch.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Returns the error if a [`RecordInspector`] rejected records, in which case the batch must not be appended. An
    /// inspector's rules can change at any time, so the error does not apply to a retry of a batch that is in the log.
    pub fn take_rejection(&mut self) -> Option<ValidationError> {
        self.rejection
            .take()
            .map(|rejected| ValidationError::Records(*rejected))
    }

    /// Assigns the base offset and leader epoch. `bytes` must be the buffer that was checked.
    pub fn assign(mut self, bytes: &mut [u8], first_offset: Offset, leader_epoch: LeaderEpoch) -> ValidatedBatch {
        assert!(self.rejection.is_none(), "a leader must not append rejected records");
        let parsed = BatchMut::parse(self.rewritten.as_deref_mut().unwrap_or(bytes));
        let Ok(Some(mut batch)) = parsed else {
            panic!("a validated batch can no longer be parsed");
        };
        assert_eq!(
            batch.header().crc(),
            self.header.crc(),
            "the batch is not the one that was validated"
        );
        batch.set_base_offset(first_offset);
        batch.set_leader_epoch(leader_epoch);
        let header = *batch.header();
        assert!(header.records_count() > 0, "a leader must not append an empty batch");
        ValidatedBatch {
            first_offset,
            last_offset: header.last_offset(),
            max_timestamp: header.max_timestamp(),
            log_append_time: self.log_append_time,
            records_count: header.records_count(),
            source_compression: self.source_compression,
            header,
            rewritten: self.rewritten,
        }
    }
}

fn single_batch<'b>(bytes: &'b [u8], context: &ValidationContext<'_>) -> Result<Batch<'b>, ValidationError> {
    let partition = || context.partition.clone();
    let mut batches = Batches::new(bytes);
    let batch = batches.next().ok_or(InvalidBatch::None)??;
    if batch.magic() != 2 {
        let magic = batch.magic();
        let partition = partition();
        return Err(InvalidBatch::Magic { magic, partition }.into());
    }
    if context.origin == AppendOrigin::Client && batch.base_offset() != Offset::ZERO {
        let base_offset = batch.base_offset();
        let partition = partition();
        return Err(InvalidBatch::BaseOffset { partition, base_offset }.into());
    }
    let size = batch.size_bytes();
    let max = context.rules.batch_bytes_max;
    if size > max {
        let partition = partition();
        return Err(ValidationError::TooLarge { partition, size, max });
    }
    match batch.verify_crc() {
        Ok(()) => {}
        Err(BatchError::Crc { stored, .. }) => {
            let partition = partition();
            return Err(ValidationError::Crc { stored, partition });
        }
        Err(error) => return Err(error.into()),
    }
    match batches.next().transpose()? {
        Some(_) => Err(InvalidBatch::Multiple.into()),
        None => Ok(batch),
    }
}

/// Validates the batch header. Kafka checks offsets and counts only for clients, but a coordinator's batches pass these
/// checks too, so they need no special case.
fn check_header(header: &BatchHeader, context: &ValidationContext<'_>) -> Result<(), ValidationError> {
    let partition = || context.partition.clone();
    let base_offset = header.base_offset();
    let last_offset = header.last_offset();
    let count = header.records_count();
    let error = if last_offset < base_offset {
        InvalidBatch::OffsetRange {
            base_offset,
            last_offset,
            partition: partition(),
        }
    } else if count <= 0 {
        InvalidBatch::Count {
            count,
            partition: partition(),
        }
    } else if last_offset - base_offset + 1 != i64::from(count) {
        InvalidBatch::CountMismatch {
            base_offset,
            last_offset,
            count,
            partition: partition(),
        }
    } else if context.origin == AppendOrigin::Client && header.is_control() {
        InvalidBatch::Control(partition())
    } else if context.origin == AppendOrigin::Client && header.has_producer_id() && header.base_sequence().0 < 0 {
        InvalidBatch::Sequence {
            sequence: header.base_sequence(),
            producer_id: header.producer_id(),
            partition: partition(),
        }
    } else {
        return Ok(());
    };
    Err(error.into())
}

/// The result of scanning the records of a valid batch.
struct Scan {
    max_timestamp: Timestamp,
    /// Whether the offset deltas of the records are 0, 1, 2 and so on. If some are 0 instead, Klamm renumbers the
    /// records. Kafka 4.4.1 rejects such a batch, but kayrock 0.1, on which Elixir's KafkaEx is built, sets no offset deltas.
    offsets_are_dense: bool,
    /// The total decompressed size of the records.
    uncompressed_bytes: u64,
}

fn scan_records(
    batch: &Batch<'_>,
    context: &ValidationContext<'_>,
    inspector: Option<&mut dyn RecordInspector>,
) -> Result<Scan, ValidationError> {
    let rules = context.rules;
    let origin = RecordBase::of(batch.header());
    let mut rejected = RejectedRecords::default();
    let mut scan = Scan {
        max_timestamp: Timestamp::NONE,
        offsets_are_dense: true,
        uncompressed_bytes: 0,
    };
    let mut visit = |index: u32, summary: RecordSummary| {
        let timestamp = origin.timestamp(summary.timestamp_delta);
        // Validate the timestamp encoded in the record even if the producer set the LogAppendTime flag. The leader clears
        // that flag, so the encoded timestamp takes effect.
        let encoded = origin.encoded_timestamp(summary.timestamp_delta);
        scan.max_timestamp = scan.max_timestamp.max(encoded);
        scan.offsets_are_dense &= i64::from(summary.offset_delta) == i64::from(index);
        scan.uncompressed_bytes += summary.size_bytes;
        if summary.offset_delta != 0 && i64::from(summary.offset_delta) != i64::from(index) {
            rejected.push(index, false, || {
                let delta = summary.offset_delta;
                let partition = context.partition;
                format!("Record {index} has offset delta {delta} but expected {index} in topic partition {partition}")
            });
        } else if rules.is_compacted && summary.key_size < 0 {
            rejected.push(index, false, || {
                let partition = context.partition;
                format!("Compacted topic cannot accept message without key in topic partition {partition}")
            });
        } else if rules.timestamp_type == TimestampType::CreateTime && timestamp != Timestamp::NONE {
            let is_invalid =
                |timestamp: &Timestamp| *timestamp != Timestamp::NONE && is_out_of_range(*timestamp, context);
            if let Some(timestamp) = [timestamp, encoded].into_iter().find(is_invalid) {
                let offset = origin.offset(summary.offset_delta);
                rejected.push(index, true, || out_of_range_message(timestamp, offset, context));
            }
        } else if batch.timestamp_type() == TimestampType::LogAppendTime {
            rejected.push(index, true, || {
                let offset = origin.offset(summary.offset_delta);
                let name = if batch.is_compressed() { "PartialDefaultRecord" } else { "DefaultRecord" };
                let key = summary.key_size.max(0);
                let value = summary.value_size.max(0);
                format!(
                    "Invalid timestamp type in message {name}(offset={offset}, timestamp={timestamp}, key={key} bytes, value={value} bytes). Producer should not set timestamp type to LogAppendTime."
                )
            });
        }
    };
    match inspector {
        None => visit_summaries(batch, &rules.limits, visit)?,
        Some(inspector) => visit_records(batch, &inspection::limits(rules), |index, summary, record| {
            visit(index, summary);
            inspector.inspect(index, record);
        })?,
    }
    if rejected.is_empty() {
        Ok(scan)
    } else {
        Err(ValidationError::Records(rejected))
    }
}

/// Returns whether a timestamp is outside the topic's limits. As in Kafka, the subtraction wraps on overflow, so every past
/// timestamp passes with the default limit of i64::MAX.
fn is_out_of_range(timestamp: Timestamp, context: &ValidationContext<'_>) -> bool {
    let age_ms = context.now.0.wrapping_sub(timestamp.0);
    age_ms > context.rules.timestamp_before_max_ms || age_ms.wrapping_neg() > context.rules.timestamp_after_max_ms
}

fn out_of_range_message(timestamp: Timestamp, offset: Offset, context: &ValidationContext<'_>) -> String {
    let earliest = context.now.0.wrapping_sub(context.rules.timestamp_before_max_ms);
    let latest = context.now.0.wrapping_add(context.rules.timestamp_after_max_ms);
    format!(
        "Timestamp {timestamp} of message with offset {offset} is out of range. The timestamp should be within [{earliest}, {latest}]"
    )
}

fn unknown_codec(id: u8) -> ValidationError {
    ValidationError::Compression(CompressionError::UnknownCodec(id))
}
