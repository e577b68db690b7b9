//! Limits the part of the page cache that reads of old data occupy.
//!
//! The kernel would evict recent appends for them, which followers and live consumers are about to read. It even prefers the old
//! records, because a fetch reads them twice: to verify them, and to send them. Below the limit nothing is evicted, so consumers
//! that replay the same records still share one read.
//!
//! Invariant: a chunk counts only once its last byte has been sent. An earlier eviction would make a network thread read it again.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use klamm_io::File;

use crate::region::FileRegion;

/// The parts of segments that fetches have loaded from disk and sent.
#[derive(Debug)]
pub struct ColdPages {
    bytes_max: u64,
    sent: Mutex<SentChunks>,
    evicted_bytes: AtomicU64,
}

/// A read from disk that has not been sent yet. Dropping it lets the chunks that end in it be evicted.
#[derive(Debug)]
pub struct ColdRead {
    pages: Arc<ColdPages>,
    chunks: Vec<Chunk>,
}

#[derive(Debug, Default)]
struct SentChunks {
    oldest_first: VecDeque<Chunk>,
    keys: BTreeSet<(usize, u64)>,
    bytes: u64,
}

#[derive(Debug)]
struct Chunk {
    /// The pages of a file that has been closed are left to the kernel.
    file: Weak<dyn File>,
    range: Range<u64>,
}

impl ColdPages {
    /// Creates the limit for a process that may use `memory_bytes`, including the page cache.
    pub fn for_memory(memory_bytes: u64) -> Arc<Self> {
        Arc::new(Self {
            bytes_max: memory_bytes / MEMORY_DIVISOR,
            sent: Mutex::default(),
            evicted_bytes: AtomicU64::new(0),
        })
    }

    /// Returns the size of the chunks whose files are still open.
    pub fn size_bytes(&self) -> u64 {
        let sent = self.lock();
        let open = sent.oldest_first.iter().filter(|chunk| chunk.file.strong_count() > 0);
        open.map(Chunk::size_bytes).sum()
    }

    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    pub fn evicted_bytes(&self) -> u64 {
        self.evicted_bytes.load(Ordering::Relaxed)
    }

    /// Evicts the oldest chunks above the limit, before `region` is read from disk. Makes system calls.
    pub fn start_read(self: &Arc<Self>, region: &mut FileRegion) {
        while let Some(chunk) = self.take_excess() {
            if let Some(file) = chunk.file.upgrade() {
                self.evicted_bytes.fetch_add(chunk.size_bytes(), Ordering::Relaxed);
                file.dont_need(chunk.range);
            }
        }
        let read = region.range();
        // The last page stays, because an append to an evicted page would have to read it first.
        let size_bytes = u64::from(region.segment.size_bytes);
        let end = size_bytes - size_bytes % PAGE_BYTES_MAX;
        let starts = (read.start - read.start % CHUNK_BYTES..end).step_by(CHUNK_BYTES as usize);
        let ranges = starts.map(|start| start..end.min(start + CHUNK_BYTES));
        let chunks = ranges.take_while(|range| range.end <= read.end).map(|range| Chunk {
            file: Arc::downgrade(&region.file),
            range,
        });
        region.cold_read = Some(Arc::new(ColdRead {
            pages: self.clone(),
            chunks: chunks.collect(),
        }));
    }

    fn take_excess(&self) -> Option<Chunk> {
        let mut sent = self.lock();
        let is_full = sent.bytes > self.bytes_max;
        let chunk = sent.oldest_first.pop_front_if(|_| is_full)?;
        sent.keys.remove(&chunk.key());
        sent.bytes -= chunk.size_bytes();
        Some(chunk)
    }

    fn lock(&self) -> MutexGuard<'_, SentChunks> {
        self.sent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ColdRead {
    fn drop(&mut self) {
        let mut sent = self.pages.lock();
        for chunk in self.chunks.drain(..) {
            if sent.keys.insert(chunk.key()) {
                sent.bytes += chunk.size_bytes();
                sent.oldest_first.push_back(chunk);
            }
        }
    }
}

impl Chunk {
    /// The weak reference keeps the file's address from being reused.
    fn key(&self) -> (usize, u64) {
        (self.file.as_ptr().addr(), self.range.start)
    }

    fn size_bytes(&self) -> u64 {
        self.range.end - self.range.start
    }
}

/// The size of the largest folio. The kernel evicts only the folios that a range covers completely.
const CHUNK_BYTES: u64 = 2 << 20;
const PAGE_BYTES_MAX: u64 = 64 << 10;
/// Old data may occupy this fraction of the memory.
const MEMORY_DIVISOR: u64 = 8;
