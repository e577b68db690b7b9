//! A connection's receive buffer.
//!
//! One allocation holds all frames from a read. Each request owns its part of it, so record bytes are copied once by the kernel
//! and once by the append. The buffer grows with the bytes received, never with the declared size: a frame that declares 100
//! MiB and sends 10 bytes costs 10 bytes.
//!
//! ```text
//!   | taken frames | whole frames … part | free space |
//! ```

use bytes::buf::Limit;
use bytes::{Buf, BufMut, BytesMut};

use crate::request::InvalidFrame;

/// Splits received bytes into frames, each with a big-endian int32 size prefix.
#[derive(Debug)]
pub(crate) struct FrameBuffer {
    /// The received bytes that are not taken yet.
    bytes: BytesMut,
    /// The size of the allocation, including the taken frames.
    capacity: usize,
    /// Whether the last read filled the available space.
    was_filled: bool,
    /// Whole frames taken since the last read.
    frames_taken: usize,
    /// Whether a complete frame has ever been received.
    has_received_frame: bool,
    frame_bytes_max: usize,
}

impl FrameBuffer {
    pub(crate) fn new(frame_bytes_max: usize) -> Self {
        Self {
            bytes: BytesMut::new(),
            capacity: 0,
            was_filled: false,
            frames_taken: 0,
            has_received_frame: false,
            frame_bytes_max,
        }
    }

    /// Takes the next complete frame, without its size prefix, or returns `None` if more bytes are needed. The buffer can reuse
    /// its allocation only after the frame is dropped.
    pub(crate) fn next_frame(&mut self) -> Result<Option<BytesMut>, InvalidFrame> {
        let Some(length) = self.declared_length()? else {
            return Ok(None);
        };
        if self.bytes.len() - LENGTH_BYTES < length {
            return Ok(None);
        }
        self.frames_taken += 1;
        self.has_received_frame = true;
        self.bytes.advance(LENGTH_BYTES);
        Ok(Some(self.bytes.split_to(length)))
    }

    /// Moves a partial frame to the front if too little space follows it, and returns the preferred size for the next read.
    /// That is up to twice the current size if a partial frame fills most of the buffer, or if the last read filled the
    /// whole buffer.
    pub(crate) fn compact(&mut self) -> usize {
        let (_, frame) = self.partial_frame();
        let (len, pending) = (self.capacity, self.bytes.len());
        let missing = frame.saturating_sub(pending).max(READ_BYTES_MIN);
        if (pending == 0 || self.free_bytes() < missing) && !self.bytes.try_reclaim(len - pending) {
            self.reallocate(len);
        }
        if len < READ_BYTES_MIN {
            READ_BYTES_MIN
        } else if self.bytes.capacity() == len && pending * 2 > len {
            // Make space for the rest of this frame and the start of the next frame, but never for more than twice the
            // bytes that the peer has sent.
            (frame + READ_BYTES_MIN).max(pending + READ_BYTES_MIN).min(pending * 2)
        } else if self.was_filled && self.frames_taken < FRAMES_PER_READ_TARGET {
            // The peer sends faster than the node reads, so a larger buffer reduces the number of reads and response
            // writes. The buffer does not grow if it already holds many small frames, because the memory would stay
            // allocated for as long as the peer reads no responses.
            (len * 2).min(READ_BYTES_MAX)
        } else {
            len
        }
    }

    /// Enlarges the buffer to `capacity`, if it is smaller.
    pub(crate) fn grow(&mut self, capacity: usize) {
        if capacity > self.capacity {
            self.reallocate(capacity);
            self.was_filled = false;
        }
    }

    /// Allocates exactly the size that the connection is charged for.
    fn reallocate(&mut self, capacity: usize) {
        let mut bytes = BytesMut::with_capacity(capacity);
        bytes.extend_from_slice(&self.bytes);
        (self.bytes, self.capacity) = (bytes, capacity);
    }

    /// Returns the free space for the next read.
    pub(crate) fn space(&mut self) -> Limit<&mut BytesMut> {
        let free_bytes = self.free_bytes();
        (&mut self.bytes).limit(free_bytes)
    }

    fn free_bytes(&self) -> usize {
        self.bytes.capacity() - self.bytes.len()
    }

    /// Records that bytes were read into [`FrameBuffer::space`].
    pub(crate) fn record_read(&mut self) {
        self.was_filled = self.free_bytes() == 0;
        self.frames_taken = 0;
    }

    /// Returns whether all received bytes have been consumed.
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns whether a complete frame has ever arrived. Until then, the connection may belong to a flood of connections
    /// that never send a request.
    pub(crate) fn has_received_frame(&self) -> bool {
        self.has_received_frame
    }

    /// Returns the number of received bytes that have not been consumed.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the received part of the next frame's body, and the frame's declared size with its prefix.
    /// [`FrameBuffer::next_frame`] reports invalid sizes.
    pub(crate) fn partial_frame(&self) -> (&[u8], usize) {
        let body = self.bytes.get(LENGTH_BYTES..).unwrap_or_default();
        (body, self.declared_length().ok().flatten().unwrap_or(0) + LENGTH_BYTES)
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Shrinks the buffer to the size of the partial frame that it holds. A large partial frame is not moved if it fills at
    /// least a quarter of the buffer, so that a peer that sends one byte at a time cannot cause a copy for each byte.
    pub(crate) fn shrink(&mut self) {
        let pending = self.bytes.len();
        if pending <= READ_BYTES_MIN || pending < self.capacity / 4 {
            self.reallocate(pending);
            self.was_filled = false;
        }
    }

    fn declared_length(&self) -> Result<Option<usize>, InvalidFrame> {
        let Some(length) = self.bytes.first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = i32::from_be_bytes(*length);
        match usize::try_from(length) {
            Ok(bytes) if bytes <= self.frame_bytes_max => Ok(Some(bytes)),
            _ => Err(InvalidFrame { length }),
        }
    }
}

const LENGTH_BYTES: usize = 4;
const READ_BYTES_MIN: usize = 4 * 1024;
/// Maximum size of one read, unless a single frame is larger.
const READ_BYTES_MAX: usize = 512 * 1024;
/// The buffer stops growing once a read yields this many frames.
const FRAMES_PER_READ_TARGET: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    fn prepare(buffer: &mut FrameBuffer) -> Limit<&mut BytesMut> {
        let capacity = buffer.compact();
        buffer.grow(capacity);
        buffer.space()
    }

    fn feed(buffer: &mut FrameBuffer, mut bytes: &[u8]) -> Vec<Vec<u8>> {
        let mut frames = Vec::new();
        while !bytes.is_empty() {
            let mut space = prepare(buffer);
            let count = space.remaining_mut().min(bytes.len());
            space.put_slice(&bytes[..count]);
            buffer.record_read();
            bytes = &bytes[count..];
            while let Some(frame) = buffer.next_frame().unwrap() {
                frames.push(frame.to_vec());
            }
        }
        frames
    }

    fn framed(body: &[u8]) -> Vec<u8> {
        [&(body.len() as i32).to_be_bytes(), body].concat()
    }

    #[test]
    fn other_protocols_are_detected_by_their_first_bytes() {
        let check = |sent: &[u8], expected: &str| {
            let mut buffer = FrameBuffer::new(100 << 20);
            prepare(&mut buffer).put_slice(sent);
            let message = buffer.next_frame().unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        };
        check(&[0x16, 3, 1, 1, 0x20, 1], "uses TLS");
        check(b"GET /metrics HTTP/1.1", "sent HTTP");
        check(&[0x7f, 0, 0, 0], "invalid request size of 2130706432 bytes");
        check(&[0xff; 4], "invalid request size of -1 bytes");
    }

    #[test]
    fn frames_are_reassembled_from_reads_of_any_size() {
        let bodies: Vec<Vec<u8>> = [0, 1, 100, 5000, 70_000, 3]
            .iter()
            .map(|n| vec![*n as u8; *n as usize])
            .collect();
        let stream: Vec<u8> = bodies.iter().flat_map(|body| framed(body)).collect();
        for step in [1, 3, 4, 1000, 4096, 100_000] {
            let mut buffer = FrameBuffer::new(1 << 20);
            let frames: Vec<Vec<u8>> = stream.chunks(step).flat_map(|chunk| feed(&mut buffer, chunk)).collect();
            assert_eq!(frames, bodies, "in steps of {step}");
            assert!(buffer.is_empty());
        }
    }

    #[test]
    fn the_allocation_is_reused_only_after_its_frames_are_dropped() {
        let mut buffer = FrameBuffer::new(1024);
        let mut receive = |body: &[u8]| {
            prepare(&mut buffer).put_slice(&framed(body));
            buffer.next_frame().unwrap().unwrap()
        };
        let address = receive(b"dropped").as_ptr();
        let kept = receive(b"kept");
        assert_eq!(kept.as_ptr(), address);
        assert_eq!((&receive(b"next")[..], &kept[..]), (&b"next"[..], &b"kept"[..]));
    }

    #[test]
    fn a_declared_size_allocates_no_memory() {
        let mut buffer = FrameBuffer::new(100 << 20);
        feed(&mut buffer, &(100_i32 << 20).to_be_bytes());
        prepare(&mut buffer);
        assert!(buffer.capacity() <= 2 * READ_BYTES_MIN, "{}", buffer.capacity());
    }

    #[test]
    fn capacity_is_at_most_twice_the_received_bytes() {
        let mut buffer = FrameBuffer::new(100 << 20);
        feed(&mut buffer, &framed(&vec![0; 10 << 20])[..5 << 20]);
        assert!(buffer.capacity() <= 11 << 20, "{}", buffer.capacity());
    }

    #[test]
    fn the_buffer_grows_for_large_frames_but_not_for_many_small_ones() {
        for (bytes, capacity) in [(30, READ_BYTES_MIN), (1000, 64 * 1024), (64 * 1024, READ_BYTES_MAX)] {
            let mut buffer = FrameBuffer::new(100 << 20);
            feed(&mut buffer, &framed(&vec![7; bytes]).repeat((8 << 20) / bytes));
            assert_eq!(buffer.capacity(), capacity, "frames of {bytes} bytes");
        }
    }

    #[test]
    fn shrinking_keeps_only_the_partial_frame() {
        let mut buffer = FrameBuffer::new(100 << 20);
        let frame = framed(&[7; 50_000]);
        let (first, rest) = frame.split_at(10);
        assert_eq!(feed(&mut buffer, first).len(), 0);
        buffer.shrink();
        assert_eq!(buffer.capacity(), 10);
        assert_eq!(feed(&mut buffer, rest), [vec![7; 50_000]]);
        buffer.shrink();
        assert_eq!(buffer.capacity(), 0);
    }

    #[test]
    fn shrinking_remembers_that_a_frame_was_received() {
        let mut buffer = FrameBuffer::new(1024);
        let frame = framed(b"first");
        feed(&mut buffer, &frame[..6]);
        assert!(!buffer.has_received_frame());
        feed(&mut buffer, &frame[6..]);
        buffer.shrink();
        assert!(buffer.has_received_frame());
    }

    #[test]
    fn invalid_lengths_are_rejected() {
        for length in [-1, i32::MIN, 1025, i32::MAX] {
            let mut buffer = FrameBuffer::new(1024);
            prepare(&mut buffer).put_i32(length);
            assert_eq!(buffer.next_frame(), Err(InvalidFrame { length }));
        }
    }
}
