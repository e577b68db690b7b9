//! Reads the records of one batch, compressed or not, one at a time.
//!
//! Memory use is one chunk of decompressed bytes, plus a copy of the current record if it spans chunks. That copy grows
//! only as bytes are actually decompressed. [`DecompressionLimits`] limits the total output of a batch.

use klamm_types::{Offset, Timestamp};

use crate::compression::{Compressor, Decompressor};
use crate::header::{BatchHeader, TimestampType};
use crate::legacy::LegacyMessages;
use crate::record::{LimitedSource, RawRecord, Record, RecordSummary, Slice, read_record, read_summary};
use crate::varint::{Source, read_varint, read_varlong, write_varlong};
use crate::{Batch, CompressionError, DecompressionLimits};

/// A lending iterator over the records of a batch: each record is valid until the next one is requested.
///
/// Iteration ends after an error.
#[derive(Debug)]
pub struct Records<'a> {
    base: RecordBase,
    remaining: u32,
    body: Body<'a>,
}

/// An error from reading the records of a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The records are malformed (`INVALID_RECORD`).
    #[error(transparent)]
    Invalid(#[from] InvalidRecord),
    /// The compressed stream is corrupt (`UNKNOWN_SERVER_ERROR`) or exceeds the decompression limit (`CORRUPT_MESSAGE`).
    #[error(transparent)]
    Compression(#[from] CompressionError),
}

/// A malformed record or an incorrect record count. The messages match Kafka's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRecord {
    #[error("Found invalid record count {count} in magic v{magic} batch")]
    Count { count: i32, magic: u8 },
    #[error(
        "Invalid record size: expected {declared} bytes in record payload, but instead the buffer has only {remaining} remaining bytes."
    )]
    SizeBeyondBuffer { declared: i32, remaining: usize },
    #[error("Invalid record size: {declared} exceeds the configured maximum record size of {max}.")]
    SizeAboveLimit { declared: i32, max: u32 },
    #[error("Invalid record size: expected {0} bytes in record payload, but the record payload reached EOF.")]
    SizeBeyondStream(i32),
    #[error("Invalid record size: expected to read {declared} bytes in record payload, but instead read {read}")]
    SizeMismatch { declared: i64, read: i64 },
    #[error("Found invalid number of record headers {0}")]
    HeadersCount(i32),
    #[error("Found invalid number of record headers. {0} is larger than the remaining size of the buffer")]
    HeadersBeyondBody(i32),
    #[error("Invalid negative header key size {0}")]
    HeaderKeySize(i32),
    #[error("Found invalid record structure")]
    Structure,
    #[error("Incorrect declared batch size, premature EOF reached")]
    BatchTooShort,
    #[error("Incorrect declared batch size, records still remaining in file")]
    BatchTooLong,
    #[error("Found invalid compressed record set with null value (magic = {0})")]
    WrapperWithoutValue(u8),
    #[error("Invalid wrapper compressionType found in legacy deep record iterator {0}")]
    WrapperCompression(u8),
    #[error("Found invalid compressed record set with no inner records")]
    WrapperEmpty,
    #[error(
        "Found invalid wrapper offset in compressed v1 message set, wrapper offset '{wrapper}' is less than the last inner message offset '{inner}' and it is not zero."
    )]
    WrapperOffset { wrapper: i64, inner: i64 },
    #[error("Inner messages must not be compressed")]
    NestedCompression,
    #[error("Illegal offset {0} (Offsets must increase monotonically).")]
    Offset(i64),
}

#[derive(Debug)]
enum Body<'a> {
    Uncompressed(&'a [u8]),
    Compressed(Box<CompressedBody<'a>>),
    Legacy(Box<LegacyMessages<'a>>),
}

#[derive(Debug)]
struct CompressedBody<'a> {
    stream: Stream<'a>,
    /// The number of bytes in the current chunk that the last returned record borrows.
    borrowed: usize,
    /// The buffer that holds a copy of the current record if the record spans chunks.
    spanning: Vec<u8>,
}

/// The base offset and timestamps that a record's deltas are relative to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordBase {
    base_offset: Offset,
    base_timestamp: Timestamp,
    log_append_time: Option<Timestamp>,
}

impl<'a> Records<'a> {
    pub(crate) fn new(batch: &Batch<'a>, limits: &DecompressionLimits) -> Result<Self, RecordError> {
        let header = batch.header();
        if header.magic() < 2 {
            return Ok(Self {
                base: RecordBase::of(header),
                remaining: 0,
                body: Body::Legacy(Box::new(LegacyMessages::new(batch, limits)?)),
            });
        }
        let remaining = declared_count(header)?;
        // A batch that compaction emptied has no compressed stream.
        let body = if header.is_compressed() && remaining > 0 {
            Body::Compressed(Box::new(CompressedBody {
                stream: Stream::new(batch, limits)?,
                borrowed: 0,
                spanning: Vec::new(),
            }))
        } else {
            Body::Uncompressed(batch.body())
        };
        Ok(Self {
            base: RecordBase::of(header),
            remaining,
            body,
        })
    }

    /// Returns the next record, or `None` after the last one.
    pub fn next_record(&mut self) -> Result<Option<Record<'_>>, RecordError> {
        // The remaining count stays 0 if reading the record fails, so an error ends the iteration.
        let remaining = std::mem::take(&mut self.remaining);
        let is_last = remaining == 1;
        let raw = match &mut self.body {
            Body::Legacy(messages) => return messages.next_record(),
            _ if remaining == 0 => return Ok(None),
            Body::Uncompressed(rest) => next_uncompressed(rest, is_last)?,
            Body::Compressed(body) => body.next_record(is_last)?,
        };
        self.remaining = remaining - 1;
        Ok(Some(self.base.resolve(&raw)))
    }
}

/// Removes the first record from `rest`, and returns its body.
#[inline]
fn split_body<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], RecordError> {
    let mut source = Slice::new(rest);
    let size = read_size(&mut source)?;
    let remaining = source.rest.len();
    let Some((body, after)) = usize::try_from(size)
        .ok()
        .and_then(|size| source.rest.split_at_checked(size))
    else {
        return Err(size_error(size, remaining));
    };
    *rest = after;
    Ok(body)
}

fn next_uncompressed<'a>(rest: &mut &'a [u8], is_last: bool) -> Result<RawRecord<'a>, RecordError> {
    let record = read_record(split_body(rest)?)?;
    if is_last && !rest.is_empty() {
        Err(InvalidRecord::BatchTooLong.into())
    } else {
        Ok(record)
    }
}

impl CompressedBody<'_> {
    fn next_record(&mut self, is_last: bool) -> Result<RawRecord<'_>, RecordError> {
        self.stream.consume(std::mem::take(&mut self.borrowed))?;
        let (declared, size) = self.stream.next_size()?;
        // Always copy the last record. A borrowed record would keep the stream borrowed, and the stream must still be
        // checked for trailing bytes.
        if !is_last && self.stream.chunk()?.len() >= size {
            self.borrowed = size;
            return read_record(self.stream.chunk()?.get(..size).unwrap_or_default());
        }
        self.stream.copy_body(declared, size, &mut self.spanning)?;
        if is_last {
            self.stream.ensure_end()?;
        }
        read_record(&self.spanning)
    }
}

/// Calls `visit` with the summary of each record, without buffering keys and values.
pub(crate) fn visit_summaries<F>(
    batch: &Batch<'_>,
    limits: &DecompressionLimits,
    mut visit: F,
) -> Result<(), RecordError>
where
    F: FnMut(u32, RecordSummary),
{
    let count = declared_count(batch.header())?;
    if batch.is_compressed() {
        let mut stream = Stream::new(batch, limits)?;
        for index in 0..count {
            visit(index, stream.next_summary(limits)?);
        }
        stream.ensure_end()
    } else {
        let mut source = Slice::new(batch.body());
        for index in 0..count {
            let declared = read_size(&mut source)?;
            let remaining = source.rest.len();
            match usize::try_from(declared) {
                Ok(size) if size <= remaining => {
                    visit(index, read_summary(&mut LimitedSource::new(&mut source, size), size)?);
                }
                _ => return Err(size_error(declared, remaining)),
            }
        }
        match source.rest {
            [] => Ok(()),
            _ => Err(InvalidRecord::BatchTooLong.into()),
        }
    }
}

/// Like [`visit_summaries`], but also passes each record. Only a record that spans decompressed chunks is copied.
pub(crate) fn visit_records<F>(batch: &Batch<'_>, limits: &DecompressionLimits, mut visit: F) -> Result<(), RecordError>
where
    F: FnMut(u32, RecordSummary, &Record<'_>),
{
    let count = declared_count(batch.header())?;
    let base = RecordBase::of(batch.header());
    let mut visit_body = |index: u32, body: &[u8]| -> Result<(), RecordError> {
        let raw = read_record(body)?;
        visit(index, raw.summarize(body.len()), &base.resolve(&raw));
        Ok(())
    };
    if !batch.is_compressed() {
        let mut rest = batch.body();
        for index in 0..count {
            visit_body(index, split_body(&mut rest)?)?;
        }
        return match rest {
            [] => Ok(()),
            _ => Err(InvalidRecord::BatchTooLong.into()),
        };
    }
    let mut stream = Stream::new(batch, limits)?;
    let mut spanning = Vec::new();
    for index in 0..count {
        let chunk = stream.chunk()?;
        let mut rest = chunk;
        if let Ok(body) = split_body(&mut rest) {
            check_size(body.len() as i32, limits)?;
            visit_body(index, body)?;
            let read = chunk.len() - rest.len();
            stream.consume(read)?;
        } else {
            let (declared, size) = stream.next_size()?;
            check_size(declared, limits)?;
            stream.copy_body(declared, size, &mut spanning)?;
            visit_body(index, &spanning)?;
        }
    }
    stream.ensure_end()
}

/// Returns the timestamp and offset of the first record that matches `is_match`. Earlier records are skipped without
/// buffering, and the search stops before the matching record's key and value.
pub(crate) fn find_record<F>(
    batch: &Batch<'_>,
    limits: &DecompressionLimits,
    is_match: F,
) -> Result<Option<(Timestamp, Offset)>, RecordError>
where
    F: Fn(Timestamp, Offset) -> bool,
{
    let header = batch.header();
    if header.magic() < 2 {
        return find_legacy_record(batch, limits, is_match);
    }
    let count = declared_count(header)?;
    if count == 0 {
        // A batch that compaction emptied has no compressed stream.
        return Ok(None);
    }
    let base = RecordBase::of(header);
    let mut stream = Stream::new(batch, limits)?;
    for _ in 0..count {
        let prefix = stream.next_prefix()?;
        if header.is_compressed() {
            check_size(prefix.declared, limits)?;
        }
        let timestamp = base.timestamp(prefix.timestamp_delta);
        let offset = base.offset(prefix.offset_delta);
        if is_match(timestamp, offset) {
            return Ok(Some((timestamp, offset)));
        }
        stream.skip(prefix.rest)?;
    }
    Ok(None)
}

/// Like [`find_record`], but for a v0 or v1 message. As in Kafka, the record size limit applies to every inner message of a
/// wrapper, including the messages after the match.
fn find_legacy_record(
    batch: &Batch<'_>,
    limits: &DecompressionLimits,
    is_match: impl Fn(Timestamp, Offset) -> bool,
) -> Result<Option<(Timestamp, Offset)>, RecordError> {
    // The overhead of a message is its checksum, magic byte, attributes and two lengths, plus a timestamp in v1.
    let overhead = if batch.magic() == 0 { 14 } else { 22 };
    let mut records = Records::new(batch, limits)?;
    let mut found = None;
    while let Some(record) = records.next_record()? {
        if batch.is_compressed() {
            let size = overhead + record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
            check_size(i32::try_from(size).unwrap_or(i32::MAX), limits)?;
        }
        if found.is_none() && is_match(record.timestamp, record.offset) {
            found = Some((record.timestamp, record.offset));
        }
    }
    Ok(found)
}

/// Streams the records of a batch into `output`, replacing their offset deltas with 0, 1, 2 and so on. All other fields are
/// unchanged. Stops early once the output exceeds `compressed_bytes_max`, and never buffers a whole record.
pub(crate) fn renumber(
    batch: &Batch<'_>,
    limits: &DecompressionLimits,
    output: &mut Compressor,
    compressed_bytes_max: usize,
) -> Result<(), RecordError> {
    let mut stream = Stream::new(batch, limits)?;
    let mut prefix = Vec::new();
    let mut size = Vec::new();
    for offset_delta in 0..declared_count(batch.header())? {
        let record = stream.next_prefix()?;
        prefix.clear();
        prefix.push(0);
        write_varlong(&mut prefix, record.timestamp_delta);
        write_varlong(&mut prefix, i64::from(offset_delta));
        size.clear();
        write_varlong(&mut size, (prefix.len() + record.rest) as i64);
        output.write(&size);
        output.write(&prefix);
        let mut remaining = record.rest;
        while remaining > 0 {
            let chunk = stream.chunk()?;
            let part = chunk.get(..remaining).unwrap_or(chunk);
            if part.is_empty() {
                return Err(InvalidRecord::BatchTooShort.into());
            }
            output.write(part);
            let taken = part.len();
            stream.consume(taken)?;
            remaining -= taken;
            if output.compressed_bytes() > compressed_bytes_max {
                return Ok(());
            }
        }
    }
    Ok(())
}

fn declared_count(header: &BatchHeader) -> Result<u32, RecordError> {
    let count = header.records_count();
    let magic = header.magic();
    u32::try_from(count).map_err(|_| InvalidRecord::Count { count, magic }.into())
}

/// Reads a record's length prefix. If the batch ends before or within the prefix, the error reports that the batch declares
/// more records than it contains.
fn read_size<S: Source<Error = RecordError>>(source: &mut S) -> Result<i32, RecordError> {
    read_varint(source).map_err(|error| match error {
        RecordError::Invalid(_) => InvalidRecord::BatchTooShort.into(),
        compression => compression,
    })
}

fn check_size(declared: i32, limits: &DecompressionLimits) -> Result<(), RecordError> {
    let max = limits.record_bytes_max;
    if i64::from(declared) > i64::from(max) {
        Err(InvalidRecord::SizeAboveLimit { declared, max }.into())
    } else {
        Ok(())
    }
}

fn size_error(declared: i32, remaining: usize) -> RecordError {
    let error = match declared {
        ..0 => InvalidRecord::SizeMismatch {
            declared: declared.into(),
            read: 0,
        },
        0.. => InvalidRecord::SizeBeyondBuffer { declared, remaining },
    };
    error.into()
}

impl RecordBase {
    pub(crate) fn of(header: &BatchHeader) -> Self {
        Self {
            base_offset: header.base_offset(),
            base_timestamp: header.base_timestamp(),
            log_append_time: (header.timestamp_type() == TimestampType::LogAppendTime).then(|| header.max_timestamp()),
        }
    }

    pub(crate) fn timestamp(&self, delta: i64) -> Timestamp {
        self.log_append_time.unwrap_or(self.encoded_timestamp(delta))
    }

    /// Returns the timestamp encoded in the record, ignoring LogAppendTime. As in Kafka the addition wraps, so that a
    /// garbage delta cannot crash a reader.
    pub(crate) fn encoded_timestamp(&self, delta: i64) -> Timestamp {
        Timestamp(self.base_timestamp.0.wrapping_add(delta))
    }

    pub(crate) fn offset(&self, delta: i32) -> Offset {
        self.base_offset + i64::from(delta)
    }

    fn resolve<'r>(&self, raw: &RawRecord<'r>) -> Record<'r> {
        Record {
            offset: self.offset(raw.offset_delta),
            timestamp: self.timestamp(raw.timestamp_delta),
            key: raw.key,
            value: raw.value,
            headers: raw.headers,
        }
    }
}

/// A byte source over the records of a batch, decompressed if necessary.
#[derive(Debug)]
struct Stream<'a>(Decompressor<'a>);

/// The fields that precede a record's key.
struct RecordPrefix {
    /// The record's length prefix.
    declared: i32,
    timestamp_delta: i64,
    offset_delta: i32,
    /// The number of bytes in the record after these fields.
    rest: usize,
}

impl<'a> Stream<'a> {
    fn new(batch: &Batch<'a>, limits: &DecompressionLimits) -> Result<Self, RecordError> {
        let codec = batch.compression().map_err(CompressionError::UnknownCodec)?;
        Ok(Self(Decompressor::new(codec, batch.magic(), batch.body(), limits)?))
    }

    fn chunk(&mut self) -> Result<&[u8], RecordError> {
        Ok(self.0.chunk()?)
    }

    fn consume(&mut self, count: usize) -> Result<(), RecordError> {
        Ok(self.0.consume(count)?)
    }

    /// Reads the next record's length prefix, and returns it both as declared and as a `usize`.
    fn next_size(&mut self) -> Result<(i32, usize), RecordError> {
        let declared = read_size(self)?;
        let size = usize::try_from(declared).map_err(|_| size_error(declared, 0))?;
        Ok((declared, size))
    }

    /// Replaces the contents of `body` with the next `size` bytes, which may span chunks.
    fn copy_body(&mut self, declared: i32, size: usize, body: &mut Vec<u8>) -> Result<(), RecordError> {
        body.clear();
        while body.len() < size {
            let chunk = self.chunk()?;
            let part = chunk.get(..size - body.len()).unwrap_or(chunk);
            if part.is_empty() {
                return Err(InvalidRecord::SizeBeyondStream(declared).into());
            }
            body.extend_from_slice(part);
            let taken = part.len();
            self.consume(taken)?;
        }
        Ok(())
    }

    fn next_prefix(&mut self) -> Result<RecordPrefix, RecordError> {
        let (declared, size) = self.next_size()?;
        let mut record = LimitedSource::new(self, size);
        record.byte()?;
        Ok(RecordPrefix {
            declared,
            timestamp_delta: read_varlong(&mut record)?,
            offset_delta: read_varint(&mut record)?,
            rest: record.remaining(),
        })
    }

    fn next_summary(&mut self, limits: &DecompressionLimits) -> Result<RecordSummary, RecordError> {
        // Fast path: most records are entirely within the current chunk.
        let chunk = self.chunk()?;
        let mut source = Slice::new(chunk);
        if let Ok(declared) = read_varint(&mut source)
            && let Ok(size) = usize::try_from(declared)
            && size <= source.rest.len()
        {
            check_size(declared, limits)?;
            let summary = read_summary(&mut LimitedSource::new(&mut source, size), size)?;
            let read = chunk.len() - source.rest.len();
            self.consume(read)?;
            return Ok(summary);
        }
        let (declared, size) = self.next_size()?;
        check_size(declared, limits)?;
        read_summary(&mut LimitedSource::new(self, size), size)
    }

    fn ensure_end(&mut self) -> Result<(), RecordError> {
        match self.chunk()? {
            [] => Ok(()),
            _ => Err(InvalidRecord::BatchTooLong.into()),
        }
    }
}

impl Source for Stream<'_> {
    type Error = RecordError;

    fn byte(&mut self) -> Result<u8, RecordError> {
        let byte = self.chunk()?.first().copied().ok_or(InvalidRecord::BatchTooShort)?;
        self.consume(1)?;
        Ok(byte)
    }

    fn skip(&mut self, count: usize) -> Result<(), RecordError> {
        let mut remaining = count;
        while remaining > 0 {
            let step = self.chunk()?.len().min(remaining);
            if step == 0 {
                return Err(InvalidRecord::BatchTooShort.into());
            }
            self.consume(step)?;
            remaining -= step;
        }
        Ok(())
    }

    fn varint_too_long(&self) -> RecordError {
        InvalidRecord::Structure.into()
    }
}
