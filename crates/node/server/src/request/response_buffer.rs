//! A connection's unsent responses, in order.
//!
//! A response consists of bytes interleaved with file regions: headers and small fields come from memory, and record
//! batches go from the page cache to the socket, unless they are in the tail cache. Several responses are sent in one
//! write.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::{FileHandle, FileReadError, Part};
use klamm_log::{ColdRead, FileRegion};
use klamm_protocol::{ApiKey, EncodeError, Encoder, Message};
use klamm_types::Uuid;
use smallvec::SmallVec;

use super::response_errors::ResponseErrors;

/// The correlation ID and versions needed to encode a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplyTo {
    pub(crate) correlation_id: i32,
    /// The response header version: 0, or 1 with tagged fields.
    pub(crate) header_version: i16,
    /// The API version of the body.
    pub(crate) version: i16,
}

impl ReplyTo {
    pub(crate) fn new(api: ApiKey, version: i16, correlation_id: i32) -> Self {
        Self {
            correlation_id,
            header_version: api.response_header_version(version),
            version,
        }
    }

    /// Returns the size of the size prefix plus the response header.
    pub(crate) fn header_bytes(&self) -> usize {
        LENGTH_BYTES + 4 + usize::from(self.header_version >= 1)
    }
}

#[derive(Debug, Default)]
pub(crate) struct ResponseBuffer {
    bytes: Vec<u8>,
    regions: Vec<PlacedRegion>,
    region_bytes: usize,
    /// The position of `throttle_time_ms` in the last response.
    throttle_time_at: Option<usize>,
    /// How long to mute the connection after the responses are sent.
    mute_ms: i32,
    /// Whether the last request was a follower fetch, which is timed separately from consumer fetches.
    is_follower_fetch: bool,
    /// Time that other threads spent on the request, in nanoseconds, which take half the memory of a `Duration`.
    offloaded_ns: u64,
    pub(crate) errors: ResponseErrors,
    /// The cause of the last request's wait, if it is known.
    pub(crate) delay: Option<Box<super::Delay>>,
}

/// The records of one partition in a response.
#[derive(Debug)]
pub(crate) struct RecordsSlot {
    pub(crate) region: FileRegion,
    /// The log directory that goes offline if the region cannot be read. `None` if the partition has left this broker.
    pub(crate) directory: Option<Uuid>,
}

/// A file region that is sent immediately before the buffered byte at index `at`.
#[derive(Debug)]
struct PlacedRegion {
    at: usize,
    file: FileHandle,
    position: u64,
    len: u64,
    directory: Option<Uuid>,
    _cold_read: Option<Arc<ColdRead>>,
}

impl ResponseBuffer {
    /// Appends a framed response whose records, if any, are in memory.
    pub(crate) fn reply<M: Message>(&mut self, to: ReplyTo, body: &M) -> Result<(), EncodeError> {
        self.reply_with_regions(to, body, &[])
    }

    /// Appends a framed response whose records are stored outside the message. Each such records field holds an index into
    /// `slots`.
    pub(crate) fn reply_with_regions<M: Message>(
        &mut self,
        to: ReplyTo,
        body: &M,
        slots: &[RecordsSlot],
    ) -> Result<(), EncodeError> {
        self.reply_with::<M>(to, slots, |e| body.encode(e, to.version))
    }

    /// Like [`Self::reply_with_regions`], for a message of type `M` whose body `encode` writes without building it first.
    pub(crate) fn reply_with<M: Message>(
        &mut self,
        to: ReplyTo,
        slots: &[RecordsSlot],
        encode: impl FnOnce(&mut Encoder) -> Result<(), EncodeError>,
    ) -> Result<(), EncodeError> {
        let start = self.bytes.len();
        let cached = slots.iter().filter(|slot| slot.region.may_be_in_tail_cache());
        let cached_bytes: usize = cached.map(|slot| slot.region.len as usize).sum();
        let fields_bytes = USUAL_REPLY_BYTES_MAX * (1 + slots.len());
        self.bytes
            .reserve(CACHED_RECORDS_BYTES_MAX.min(fields_bytes + cached_bytes));
        let mut e = Encoder::from_vec(std::mem::take(&mut self.bytes));
        e.i32(0);
        e.i32(to.correlation_id);
        if to.header_version >= 1 {
            e.unsigned_varint(0);
        }
        let encoded = encode(&mut e);
        self.throttle_time_at = e.throttle_time_at();
        self.errors.add::<M>(&e);
        let framed = e.size() - start - LENGTH_BYTES;
        e.set_i32(start, i32::try_from(framed).unwrap_or(i32::MAX));
        let (bytes, splices) = e.into_parts();
        self.bytes = bytes;
        if let Err(e) = encoded {
            self.bytes.truncate(start);
            return Err(e);
        }
        let Some(first) = splices.first() else { return Ok(()) };
        // Records from the tail cache are inserted between the encoded fields, so that the response is sent as one buffer.
        let fields = SmallVec::<u8, { 4 * USUAL_REPLY_BYTES_MAX }>::from(&self.bytes[first.position..]);
        self.bytes.truncate(first.position);
        let mut copied = 0;
        for splice in &splices {
            let end = splice.position - first.position;
            self.bytes.extend_from_slice(&fields[copied..end]);
            copied = end;
            if let Some(slot) = slots.get(splice.slot as usize) {
                self.push_records(slot);
            }
        }
        self.bytes.extend_from_slice(&fields[copied..]);
        Ok(())
    }

    /// Appends records, either as a copy from the tail cache or as a file region.
    fn push_records(&mut self, RecordsSlot { region, directory }: &RecordsSlot) {
        let fits = self.bytes.len() + region.len as usize <= CACHED_RECORDS_BYTES_MAX;
        if fits && region.copy_from_tail_cache(&mut self.bytes) {
            return;
        }
        self.region_bytes += region.len as usize;
        self.regions.push(PlacedRegion {
            at: self.bytes.len(),
            file: region.file.clone(),
            position: region.position,
            len: u64::from(region.len),
            directory: *directory,
            _cold_read: region.cold_read.clone(),
        });
    }

    /// Counts the errors of a response that is not written with [`Self::reply`].
    pub(crate) fn count_errors<M: Message>(&mut self, body: &M, version: i16) {
        let mut e = Encoder::counting();
        if body.encode(&mut e, version).is_ok() {
            self.errors.add::<M>(&e);
        }
    }

    /// Appends a raw frame without a response header, for a SASL token.
    pub(crate) fn frame(&mut self, payload: &[u8]) {
        let length = i32::try_from(payload.len()).unwrap_or(i32::MAX);
        self.bytes.extend_from_slice(&length.to_be_bytes());
        self.bytes.extend_from_slice(payload);
    }

    /// Appends a response that another node encoded, including its header. If the response has a throttle time, this
    /// connection is also muted for that time.
    pub(crate) fn reply_verbatim<M: Message>(&mut self, to: ReplyTo, payload: &[u8]) {
        let start = self.bytes.len();
        self.frame(payload);
        // In every forwarded response, the throttle time is the first field if it is present.
        let mut e = Encoder::counting();
        let starts_with_throttle_time =
            M::default().encode(&mut e, to.version).is_ok() && e.throttle_time_at() == Some(0);
        self.throttle_time_at = starts_with_throttle_time.then_some(start + to.header_bytes());
        self.mute(self.throttle_time_ms().unwrap_or(0));
    }

    /// Mutes the connection for at least `ms` after the responses are sent.
    pub(crate) fn mute(&mut self, ms: i32) {
        self.mute_ms = self.mute_ms.max(ms);
    }

    pub(crate) fn take_mute_ms(&mut self) -> i32 {
        std::mem::take(&mut self.mute_ms)
    }

    pub(crate) fn mark_follower_fetch(&mut self) {
        self.is_follower_fetch = true;
    }

    pub(crate) fn take_is_follower_fetch(&mut self) -> bool {
        std::mem::take(&mut self.is_follower_fetch)
    }

    /// Exempts the responses so far from the request quota.
    pub(crate) fn exempt_from_request_quota(&mut self) {
        self.throttle_time_at = None;
        self.offloaded_ns = 0;
    }

    /// Adds time that another thread spent on the request.
    pub(crate) fn add_offloaded_time(&mut self, offloaded_time: Duration) {
        self.offloaded_ns += offloaded_time.as_nanos() as u64;
    }

    pub(crate) fn take_offloaded_time(&mut self) -> Duration {
        Duration::from_nanos(std::mem::take(&mut self.offloaded_ns))
    }

    /// Returns whether the last response has a throttle time field.
    pub(crate) fn has_throttle_time(&self) -> bool {
        self.throttle_time_at.is_some()
    }

    /// Throttles the client for at least `ms`, if the last response has a throttle time field.
    pub(crate) fn throttle(&mut self, ms: i32) {
        if let (Some(at), Some(current)) = (self.throttle_time_at, self.throttle_time_ms()) {
            self.bytes[at..at + 4].copy_from_slice(&current.max(ms).to_be_bytes());
            self.mute(ms);
        }
    }

    fn throttle_time_ms(&self) -> Option<i32> {
        let at = self.throttle_time_at?;
        let bytes = self.bytes.get(at..)?.first_chunk()?;
        Some(i32::from_be_bytes(*bytes))
    }

    /// Returns the single response without its size prefix, for an envelope. It must have no file regions.
    pub(crate) fn into_payload(mut self) -> Vec<u8> {
        debug_assert!(self.regions.is_empty());
        self.bytes.drain(..LENGTH_BYTES.min(self.bytes.len()));
        self.bytes
    }

    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the memory that the responses occupy, excluding the contents of file regions.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.len() + self.regions.len() * size_of::<PlacedRegion>()
    }

    /// Returns the bytes appended since the buffer had `size` bytes.
    pub(crate) fn since(&self, size: usize) -> &[u8] {
        self.bytes.get(size..).unwrap_or_default()
    }

    /// Returns whether the buffer should be flushed before more is added.
    pub(crate) fn is_large(&self) -> bool {
        self.bytes.len() > BUFFERED_BYTES_MAX || self.region_bytes > BUFFERED_REGION_BYTES_MAX
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the bytes to write, or `None` if there are file regions.
    pub(crate) fn only_bytes(&self) -> Option<Part<'_>> {
        self.regions.is_empty().then_some(Part::Bytes(&self.bytes))
    }

    /// Returns the parts to write, in order.
    pub(crate) fn parts(&self) -> Vec<Part<'_>> {
        let mut parts = Vec::with_capacity(2 * self.regions.len() + 1);
        let mut written = 0;
        for region in &self.regions {
            if region.at > written {
                parts.push(Part::Bytes(&self.bytes[written..region.at]));
                written = region.at;
            }
            let range = region.position as usize..(region.position + region.len) as usize;
            parts.push(match region.file.memory().and_then(|memory| memory.get(range)) {
                Some(bytes) => Part::Bytes(bytes),
                None => Part::File {
                    file: &region.file,
                    position: region.position,
                    len: region.len,
                },
            });
        }
        if written < self.bytes.len() {
            parts.push(Part::Bytes(&self.bytes[written..]));
        }
        parts
    }

    /// Returns the log directory of the file that could not be read.
    pub(crate) fn directory_of(&self, error: &FileReadError) -> Option<Uuid> {
        self.regions
            .iter()
            .find(|region| error.is_for_file(&region.file))?
            .directory
    }

    /// Appends responses that were built in a separate buffer.
    pub(crate) fn append(&mut self, mut other: Self) {
        let mute_ms = self.mute_ms.max(other.mute_ms);
        let offloaded_ns = self.offloaded_ns + other.offloaded_ns;
        self.errors.append(std::mem::take(&mut other.errors));
        if self.is_empty() {
            *self = Self {
                mute_ms,
                offloaded_ns,
                errors: std::mem::take(&mut self.errors),
                ..other
            };
            return;
        }
        self.offloaded_ns = offloaded_ns;
        let shift = self.bytes.len();
        self.mute_ms = mute_ms;
        self.throttle_time_at = other.throttle_time_at.map(|at| at + shift);
        self.bytes.append(&mut other.bytes);
        self.region_bytes += other.region_bytes;
        self.regions
            .extend(other.regions.into_iter().map(|region| PlacedRegion {
                at: region.at + shift,
                ..region
            }));
    }

    /// Discards the contents, keeping a limited capacity for the next responses.
    pub(crate) fn clear(&mut self) {
        self.regions.clear();
        self.throttle_time_at = None;
        self.region_bytes = 0;
        self.bytes.clear();
        // Free a large buffer, because shrinking it would copy its stale contents.
        if self.bytes.capacity() > RETAINED_BYTES_MAX {
            self.bytes = Vec::new();
        }
    }

    /// Releases the memory of an idle or waiting connection.
    pub(crate) fn shrink(&mut self) {
        if self.is_empty() {
            *self = Self {
                mute_ms: self.mute_ms,
                offloaded_ns: self.offloaded_ns,
                ..Self::default()
            };
        }
    }
}

const LENGTH_BYTES: usize = 4;
/// Most responses fit in this size and so need only one allocation.
const USUAL_REPLY_BYTES_MAX: usize = 128;
const RETAINED_BYTES_MAX: usize = 16 * 1024;
/// Limits the bytes buffered for a peer that sends requests but reads no responses. The last response may exceed the limit.
const BUFFERED_BYTES_MAX: usize = 128 * 1024;
/// Limits the total size of the buffered file regions. File regions use no memory, but a larger write would be no more
/// efficient.
const BUFFERED_REGION_BYTES_MAX: usize = 1024 * 1024;
/// The buffer size up to which records are copied from the tail cache. It limits the memory that a slow reader holds.
const CACHED_RECORDS_BYTES_MAX: usize = 256 * 1024;
