//! Sizes the buffer into which a connection reads its responses.

use bytes::BytesMut;

/// Adds capacity for the next read to a buffer that starts with a frame.
///
/// A frame above `retained_bytes_max` has an allocation of its own. That allocation gets the frame's exact size, because
/// growing it would copy the frame and double its memory. Otherwise, the buffer grows in proportion to the received data,
/// because the length that the peer declares is not trusted.
pub(crate) fn reserve(buffer: &mut BytesMut, retained_bytes_max: usize) {
    let length = buffer.first_chunk::<4>().map(|length| u32::from_be_bytes(*length));
    let frame_bytes = length.map_or(0, |length| (length as usize).saturating_add(4));
    if frame_bytes <= buffer.len().max(retained_bytes_max) || frame_bytes > TRUSTED_BYTES_MAX {
        let additional = buffer.len().clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        buffer.reserve(additional);
    } else if buffer.capacity() < frame_bytes {
        let received = std::mem::replace(buffer, BytesMut::with_capacity(frame_bytes));
        buffer.extend_from_slice(&received);
    }
}

const READ_BYTES_MIN: usize = 16 << 10;
pub(crate) const READ_BYTES_MAX: usize = 1 << 20;
/// A frame of up to this size is allocated in one step.
pub const TRUSTED_BYTES_MAX: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_incomplete_frame_between_the_limits_gets_its_exact_size() {
        for (length, received, capacity) in [
            (3_000_000_u32, 10, 3_000_004..=3_000_004),
            (3_000_000, 3_000_003, 3_000_004..=3_000_004),
            (300_000, 300_004, 300_005..=READ_BYTES_MAX),
            (200_000, 10, READ_BYTES_MIN..=2 * READ_BYTES_MIN),
            (u32::MAX, 10, READ_BYTES_MIN..=2 * READ_BYTES_MIN),
        ] {
            let mut bytes = length.to_be_bytes().to_vec();
            bytes.resize(received, 7);
            let mut buffer = BytesMut::from(&bytes[..]);
            reserve(&mut buffer, 256 << 10);
            assert!(capacity.contains(&buffer.capacity()), "{length} {received}");
            assert_eq!(buffer, bytes);
        }
    }
}
