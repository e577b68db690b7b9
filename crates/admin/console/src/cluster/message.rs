//! A record as the console shows it: its position and transaction state, and a prefix of its key, value and headers.

use klamm_record_text::{EncodedPayload, Field, RecordView, SchemaLink};
use klamm_records::control::ControlRecord;
use klamm_records::{Batch, CompressionType, Record, RecordHeader, TimestampType};

use crate::decoding::{RecordDecoder, RecordPart};

#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
    pub(crate) is_append_time: bool,
    pub(crate) compression: Option<CompressionType>,
    /// The producer ID, or `None` if the record's producer was not idempotent.
    pub(crate) producer_id: Option<i64>,
    pub(crate) kind: MessageKind,
    pub(crate) key: Option<Payload>,
    pub(crate) value: Option<Payload>,
    /// The first few headers of the record. `headers_count` is the total number of headers.
    pub(crate) headers: Vec<(Payload, Option<Payload>)>,
    pub(crate) headers_count: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MessageKind {
    Plain,
    Committed,
    Aborted,
    /// A transactional record at or after the last stable offset.
    Unstable,
    CommitMarker,
    AbortMarker,
    OtherControl,
    /// A placeholder for the remaining records of a batch that cannot be decompressed. The string is the reason.
    Unreadable(String),
}

/// A prefix of a key, value or header, with its full length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Payload {
    pub(crate) bytes: Vec<u8>,
    pub(crate) len: usize,
    /// The state of decoding, or `None` if the payload has no known format.
    pub(crate) decoding: Option<Box<Decoding>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decoding {
    Pending(EncodedPayload<'static>),
    Done {
        format: &'static str,
        origin: String,
        schema: Option<SchemaLink>,
        content: Payload,
    },
    /// The payload cannot be decoded, for this reason.
    Failed(String),
}

/// Limits on how much of a record's key, value and headers is kept for display.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordLimits {
    pub(crate) value_bytes: usize,
    pub(crate) key_bytes: usize,
    /// The maximum number of bytes kept of each header name and header value.
    pub(crate) header_bytes: usize,
    /// The number of header bytes after which only [`SHORT_HEADER_BYTES`] of each further name and value are kept.
    pub(crate) all_headers_bytes: usize,
    pub(crate) headers: usize,
}

impl RecordLimits {
    pub(crate) const WHOLE: Self = Self {
        value_bytes: usize::MAX,
        key_bytes: usize::MAX,
        header_bytes: usize::MAX,
        all_headers_bytes: usize::MAX,
        headers: 10_000,
    };
}

impl Message {
    pub(super) fn from_batch(partition: i32, offset: i64, batch: &Batch<'_>, kind: MessageKind) -> Self {
        Self {
            partition,
            offset,
            timestamp: batch.max_timestamp().0,
            is_append_time: batch.timestamp_type() == TimestampType::LogAppendTime,
            compression: batch.compression().ok(),
            producer_id: batch.has_producer_id().then(|| batch.producer_id().0),
            kind,
            key: None,
            value: None,
            headers: Vec::new(),
            headers_count: 0,
        }
    }

    pub(super) fn with_record(mut self, record: &Record<'_>, is_control: bool, limits: RecordLimits) -> Self {
        self.timestamp = record.timestamp.0;
        if is_control {
            self.kind = match ControlRecord::decode(record) {
                Ok(ControlRecord::EndTransaction(marker)) if marker.is_commit => MessageKind::CommitMarker,
                Ok(ControlRecord::EndTransaction(_)) => MessageKind::AbortMarker,
                _ => MessageKind::OtherControl,
            };
            return self;
        }
        let mut bytes_left = limits.all_headers_bytes;
        let mut truncate = |bytes: &[u8]| {
            let payload = Payload::new(bytes, limits.header_bytes.min(bytes_left.max(SHORT_HEADER_BYTES)));
            bytes_left = bytes_left.saturating_sub(payload.bytes.len());
            payload
        };
        self.key = record.key.map(|bytes| Payload::new(bytes, limits.key_bytes));
        self.value = record.value.map(|bytes| Payload::new(bytes, limits.value_bytes));
        let headers = record.headers.iter().take(limits.headers);
        self.headers = headers
            .map(|header| (truncate(header.key), header.value.map(&mut truncate)))
            .collect();
        self.headers_count = record.headers.len();
        self
    }

    /// Keeps the whole key and value for [`Self::decode`] if they have a known format. Returns the number of bytes kept.
    pub(super) fn keep_encoded(&mut self, record: &RecordView<'_>, decoder: &RecordDecoder<'_>) -> usize {
        let mut kept_bytes = 0;
        for (payload, part) in [(&mut self.key, RecordPart::Key), (&mut self.value, RecordPart::Value)] {
            if let Some(payload) = payload
                && let Some(encoded) = decoder.detect(record, part)
            {
                kept_bytes += encoded.as_ref().map_or(0, EncodedPayload::size_bytes);
                payload.decoding =
                    Some(Box::new(encoded.map_or_else(Decoding::Failed, |encoded| {
                        Decoding::Pending(encoded.into_owned())
                    })));
            }
        }
        kept_bytes
    }

    /// Borrows the bytes that were kept.
    pub(crate) fn view<'a>(&'a self, topic: &'a str) -> RecordView<'a> {
        let bytes = |payload: &'a Option<Payload>| payload.as_ref().map(|payload| &payload.bytes[..]);
        let headers = self.headers.iter().map(|(key, value)| RecordHeader {
            key: &key.bytes,
            value: bytes(value),
        });
        RecordView {
            topic,
            partition: self.partition,
            offset: self.offset,
            timestamp: self.timestamp,
            key: Field::new(bytes(&self.key)),
            value: Field::new(bytes(&self.value)),
            headers: headers.collect(),
        }
    }

    /// Returns the memory of the message, without its decoded forms.
    pub(crate) fn size_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&self.headers[..]) + self.payload_bytes()
    }

    /// Returns the number of bytes that were kept of the key, value and headers.
    pub(super) fn payload_bytes(&self) -> usize {
        let headers = self.headers.iter().flat_map(|(key, value)| [Some(key), value.as_ref()]);
        let payloads = headers.chain([self.key.as_ref(), self.value.as_ref()]).flatten();
        payloads.map(|payload| payload.bytes.len()).sum()
    }

    /// Decodes the key and the value, and keeps as much of the result as `limits` allow.
    pub(crate) async fn decode(&mut self, decoder: &mut RecordDecoder<'_>, limits: RecordLimits) {
        for (payload, bytes_max) in [(&mut self.key, limits.key_bytes), (&mut self.value, limits.value_bytes)] {
            if let Some(decoding) = payload.as_mut().and_then(|payload| payload.decoding.as_deref_mut())
                && let Decoding::Pending(encoded) = &*decoding
            {
                let decoded = decoder.decode(encoded).await;
                *decoding = decoded.map_or_else(Decoding::Failed, |decoded| Decoding::Done {
                    format: decoded.format,
                    origin: decoded.origin,
                    schema: decoded.schema,
                    content: Payload::new(decoded.dated_content.as_ref().unwrap_or(&decoded.content), bytes_max),
                });
            }
        }
    }
}

impl Payload {
    /// Returns the reason why the payload could not be decoded.
    pub(crate) fn decoding_failure(&self) -> Option<&str> {
        match self.decoding.as_deref()? {
            Decoding::Failed(reason) => Some(reason),
            Decoding::Pending(_) | Decoding::Done { .. } => None,
        }
    }

    pub(crate) fn new(bytes: &[u8], bytes_max: usize) -> Self {
        Self {
            bytes: bytes[..bytes.len().min(bytes_max)].to_vec(),
            len: bytes.len(),
            decoding: None,
        }
    }

    pub(crate) fn is_truncated(&self) -> bool {
        self.bytes.len() < self.len
    }
}

const SHORT_HEADER_BYTES: usize = 100;
