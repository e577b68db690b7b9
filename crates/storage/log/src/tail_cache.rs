//! Keeps the last small batches of active segments in memory, so that followers and consumers need no file read.
//!
//! A [`SegmentTail`] is a copy of bytes that are already in its segment's file, so a reader can always fall back to the file.
//! It belongs to one active segment, whose bytes change only by truncation, and a truncation replaces it. Compaction,
//! repair, moves and deletion therefore need no invalidation.
//!
//! A tail stores batches only after a client has tried to read from it. The tails share a memory limit, whose counter
//! changes only when a buffer is resized.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use klamm_io::sharding::Striped;

/// The memory limit that the tails of all logs share.
#[derive(Debug)]
pub struct TailCache {
    bytes_max: usize,
    bytes: AtomicUsize,
    hits: Striped<AtomicU64>,
    /// The tails that store batches. This lock is never held together with a tail's lock.
    enabled: Mutex<Vec<Weak<SegmentTail>>>,
}

/// The last bytes of one active segment.
pub(crate) struct SegmentTail {
    cache: Arc<TailCache>,
    /// The buffer, or `None` while the tail has no readers.
    buffer: Mutex<Option<TailBuffer>>,
}

#[derive(Default)]
struct TailBuffer {
    /// The file position of the first byte.
    start: u64,
    bytes: VecDeque<u8>,
    /// The capacity of `bytes`, which counts toward the limit.
    reserved: usize,
    /// Whether a client has read since the last [`TailCache::release_unused`].
    was_read: bool,
}

impl TailCache {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            bytes: AtomicUsize::new(0),
            hits: Striped::default(),
            enabled: Mutex::default(),
        }
    }

    /// Returns the size of all buffers.
    pub fn size_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Returns the number of reads that were served from memory.
    pub fn hit_count(&self) -> u64 {
        self.hits.iter().map(|hits| hits.load(Ordering::Relaxed)).sum()
    }

    /// Frees the buffers that no client has read since the last call, and shrinks the others. Borrows no log.
    pub fn release_unused(&self) {
        let mut tails = std::mem::take(&mut *lock(&self.enabled));
        tails.retain(|tail| tail.upgrade().is_some_and(|tail| tail.release_unused()));
        lock(&self.enabled).append(&mut tails);
    }

    /// Counts `bytes` toward the limit. Returns `false` if they do not fit or another thread changes the count concurrently.
    fn try_reserve(&self, bytes: usize) -> bool {
        let used = self.size_bytes();
        let order = Ordering::Relaxed;
        used + bytes <= self.bytes_max && self.bytes.compare_exchange(used, used + bytes, order, order).is_ok()
    }

    fn release(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Default for TailCache {
    fn default() -> Self {
        Self::new(CACHE_BYTES_MAX)
    }
}

impl SegmentTail {
    pub(crate) fn new(cache: &Arc<TailCache>) -> Arc<Self> {
        Arc::new(Self {
            cache: cache.clone(),
            buffer: Mutex::default(),
        })
    }

    /// Stores the pieces that were written to the file at `position`. The buffer does not grow for the sake of bytes before
    /// position `keep_from`.
    pub(crate) fn append(&self, position: u64, bytes: &[u8], keep_from: u64) {
        let mut guard = lock(&self.buffer);
        let Some(buffer) = guard.as_mut() else { return };
        let len = bytes.len();
        if len > APPEND_BYTES_MAX {
            return buffer.discard_before(position);
        }
        if buffer.end() != position {
            buffer.bytes.clear();
            buffer.start = position;
        }
        buffer.discard_before(keep_from);
        let wanted = (buffer.bytes.len() + len).next_power_of_two().min(TAIL_BYTES_MAX);
        if wanted > buffer.reserved && self.cache.try_reserve(wanted - buffer.reserved) {
            let additional = wanted - buffer.bytes.len();
            buffer.bytes.reserve_exact(additional);
            buffer.reserved = wanted;
        }
        let Some(kept) = buffer.reserved.checked_sub(len) else {
            return;
        };
        buffer.discard_before(position.saturating_sub(kept as u64));
        buffer.bytes.extend(bytes);
    }

    /// Appends the file's bytes in `range` to `out`. Returns `false` and leaves `out` unchanged unless all are in memory.
    pub(crate) fn copy_to(self: &Arc<Self>, range: Range<u64>, out: &mut Vec<u8>) -> bool {
        let mut guard = lock(&self.buffer);
        let Some(buffer) = guard.as_mut() else {
            *guard = Some(TailBuffer {
                was_read: true,
                ..TailBuffer::default()
            });
            drop(guard);
            lock(&self.cache.enabled).push(Arc::downgrade(self));
            return false;
        };
        buffer.was_read = true;
        if range.start < buffer.start || range.end > buffer.end() {
            return false;
        }
        let from = (range.start - buffer.start) as usize;
        let to = (range.end - buffer.start) as usize;
        let (front, back) = buffer.bytes.as_slices();
        out.extend_from_slice(&front[from.min(front.len())..to.min(front.len())]);
        out.extend_from_slice(&back[from.saturating_sub(front.len())..to.saturating_sub(front.len())]);
        self.cache.hits.local().fetch_add(1, Ordering::Relaxed);
        true
    }

    /// Frees or shrinks the buffer. Returns whether the tail still stores batches.
    fn release_unused(&self) -> bool {
        let mut guard = lock(&self.buffer);
        let Some(buffer) = guard.as_mut() else { return false };
        if !std::mem::take(&mut buffer.was_read) {
            self.cache.release(buffer.reserved);
            *guard = None;
            return false;
        }
        let needed = buffer.bytes.len().next_power_of_two().min(buffer.reserved);
        buffer.bytes.shrink_to(needed);
        self.cache.release(buffer.reserved - needed);
        buffer.reserved = needed;
        true
    }
}

impl Drop for SegmentTail {
    fn drop(&mut self) {
        let reserved = lock(&self.buffer).as_ref().map_or(0, |buffer| buffer.reserved);
        self.cache.release(reserved);
    }
}

impl fmt::Debug for SegmentTail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SegmentTail").finish_non_exhaustive()
    }
}

impl TailBuffer {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    fn discard_before(&mut self, position: u64) {
        let count = position.min(self.end()).saturating_sub(self.start);
        self.bytes.drain(..count as usize);
        self.start += count;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Larger appends are not stored, because the additional copy would offset the saved system calls.
const APPEND_BYTES_MAX: usize = 8 << 10;
/// The size limit of one tail. Larger regions are sent with `sendfile`.
pub(crate) const TAIL_BYTES_MAX: usize = 32 << 10;
const CACHE_BYTES_MAX: usize = 16 << 20;
const _: () = assert!(APPEND_BYTES_MAX <= TAIL_BYTES_MAX && TAIL_BYTES_MAX <= CACHE_BYTES_MAX);

#[cfg(test)]
mod tests {
    use super::*;

    fn file_bytes(range: Range<u64>) -> Vec<u8> {
        range.map(|position| (position % 251) as u8).collect()
    }

    fn append(tail: &SegmentTail, range: Range<u64>) {
        tail.append(range.start, &file_bytes(range.clone()), 0);
    }

    /// Returns whether the range is in memory, and asserts that the copy is correct.
    fn is_hit(tail: &Arc<SegmentTail>, range: Range<u64>) -> bool {
        let mut out = Vec::new();
        let is_hit = tail.copy_to(range.clone(), &mut out);
        assert_eq!(out, if is_hit { file_bytes(range) } else { Vec::new() });
        is_hit
    }

    #[test]
    fn a_tail_uses_memory_only_while_it_has_readers() {
        let cache = Arc::new(TailCache::default());
        let tail = SegmentTail::new(&cache);
        append(&tail, 0..100);
        assert!(!is_hit(&tail, 0..100));
        append(&tail, 100..200);
        assert!(is_hit(&tail, 100..200));
        assert!(!is_hit(&tail, 0..200));
        assert_eq!(cache.hit_count(), 1);
        cache.release_unused();
        assert_eq!(cache.size_bytes(), 128);
        cache.release_unused();
        append(&tail, 200..300);
        assert_eq!(cache.size_bytes(), 0);
    }

    #[test]
    fn a_full_tail_keeps_the_last_consecutive_bytes() {
        let tail = SegmentTail::new(&Arc::new(TailCache::new(256)));
        assert!(!is_hit(&tail, 0..1));
        for end in (100..=2000).step_by(100) {
            append(&tail, end - 100..end);
            assert!(is_hit(&tail, end.saturating_sub(256)..end) && is_hit(&tail, end - 20..end - 10));
            assert!(!is_hit(&tail, end - 1..end + 1));
        }
        assert!(!is_hit(&tail, 1743..2000));
        append(&tail, 2000..3000);
        append(&tail, 3000..3100);
        assert!(is_hit(&tail, 3000..3100) && !is_hit(&tail, 2999..3100));
    }

    #[test]
    fn concurrent_use_keeps_the_contents_and_the_limit() {
        let cache = Arc::new(TailCache::new(1024));
        let tails = [(); 4].map(|()| SegmentTail::new(&cache));
        std::thread::scope(|scope| {
            for own in &tails {
                let cache = &cache;
                let tails = &tails;
                scope.spawn(move || {
                    for start in (0..50_000).step_by(50) {
                        append(own, start..start + 50);
                        for tail in tails {
                            is_hit(tail, start..start + 50);
                        }
                        cache.release_unused();
                        assert!(cache.size_bytes() <= cache.bytes_max());
                    }
                });
            }
        });
        assert!(lock(&cache.enabled).len() <= tails.len());
        drop(tails);
        assert_eq!(cache.size_bytes(), 0);
    }
}
