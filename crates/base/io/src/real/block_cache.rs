//! Lets a network thread reuse the heap blocks that it freed last.
//!
//! mimalloc hands out every other block of a page before it reuses a freed one. The short-lived blocks of small requests would
//! therefore cycle through megabytes of memory, and each would miss the processor's caches. A thread keeps at most 212 KiB here.

use std::cell::Cell;
use std::ptr::NonNull;

/// The most recently freed blocks of each size class.
struct BlockCache {
    /// The number of blocks that a class may have, which is zero on a thread that does not use the cache.
    blocks_max: Cell<u8>,
    counts: [Cell<u8>; CLASSES],
    blocks: [[Cell<Option<NonNull<u8>>>; BLOCKS_MAX as usize]; CLASSES],
}

/// Returns the size that a block needs in order to serve any request of its class. These sizes are mimalloc's own.
#[inline]
pub(super) fn round_up(bytes: usize) -> usize {
    size_class(bytes).map_or(bytes, |(_, rounded)| rounded)
}

/// Returns a block of at least `bytes`.
#[inline]
pub(super) fn take(bytes: usize) -> Option<NonNull<u8>> {
    let (class, _) = size_class(bytes)?;
    CACHE.with(|cache| {
        let count = cache.counts[class].get().checked_sub(1)?;
        cache.counts[class].set(count);
        cache.blocks[class][usize::from(count)].take()
    })
}

/// Returns whether the cache now owns `block`, whose size must be [`round_up`] of `bytes`.
#[inline]
pub(super) fn keep(block: *mut u8, bytes: usize) -> bool {
    let Some((class, _)) = size_class(bytes) else {
        return false;
    };
    CACHE.with(|cache| {
        let count = cache.counts[class].get();
        let has_space = count < cache.blocks_max.get();
        if has_space {
            cache.blocks[class][usize::from(count)].set(NonNull::new(block));
            cache.counts[class].set(count + 1);
        }
        has_space
    })
}

pub(super) fn enable() {
    CACHE.with(|cache| cache.blocks_max.set(BLOCKS_MAX));
}

/// Stops caching on this thread, and passes each cached block to `free`.
pub(super) fn disable(free: impl Fn(NonNull<u8>)) {
    CACHE.with(|cache| {
        cache.blocks_max.set(0);
        cache.counts.iter().for_each(|count| count.set(0));
        cache.blocks.iter().flatten().filter_map(Cell::take).for_each(free);
    });
}

/// Returns the index and the size of a class. Sizes rise by 8 bytes up to 64, and then in four steps per power of two.
#[inline]
fn size_class(bytes: usize) -> Option<(usize, usize)> {
    let last = bytes.wrapping_sub(1);
    (last < BYTES_MAX).then(|| {
        let shift = (last | 32).ilog2() as usize - 2;
        (4 * (shift - 3) + (last >> shift), ((last >> shift) + 1) << shift)
    })
}

thread_local! {
    // Without a destructor, the access neither allocates nor fails while the thread exits.
    static CACHE: BlockCache = const {
        BlockCache {
            blocks_max: Cell::new(0),
            counts: [const { Cell::new(0) }; CLASSES],
            blocks: [const { [const { Cell::new(None) }; BLOCKS_MAX as usize] }; CLASSES],
        }
    };
}

const BYTES_MAX: usize = 4096;
const CLASSES: usize = 32;
const BLOCKS_MAX: u8 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_class_has_one_size_that_fits_all_its_requests() {
        let mut sizes = [None; CLASSES];
        for bytes in 1..=BYTES_MAX {
            let (class, rounded) = size_class(bytes).unwrap();
            assert!(
                rounded >= bytes && *sizes[class].get_or_insert(rounded) == rounded,
                "{bytes}"
            );
        }
        assert!(sizes.iter().flatten().sum::<usize>() * usize::from(BLOCKS_MAX) <= 212 << 10);
        assert_eq!([0, BYTES_MAX + 1].map(size_class), [None, None]);
    }
}
