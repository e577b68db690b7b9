//! An allocator for tests that counts the allocations of each thread.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// The system allocator with a counter. A test binary installs it as `global_allocator`.
#[derive(Clone, Copy, Debug)]
pub struct CountingAllocator;

impl CountingAllocator {
    /// Returns the number of allocations and reallocations by the calling thread so far.
    pub fn allocations() -> u64 {
        ALLOCATIONS.get()
    }
}

// SAFETY: every call is forwarded to the system allocator. Accessing the counter neither allocates nor panics, because it
// has a constant initializer and no destructor.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation();
        // SAFETY: the caller meets the same requirements.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count_allocation();
        // SAFETY: the caller meets the same requirements.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the system allocator returned the pointer, and the caller meets the other requirements.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        count_allocation();
        // SAFETY: the system allocator returned the pointer, and the caller meets the other requirements.
        unsafe { System.realloc(pointer, layout, new_size) }
    }
}

fn count_allocation() {
    ALLOCATIONS.with(|count| count.set(count.get().wrapping_add(1)));
}

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_counted_and_keep_their_contents() {
        let [small, large] = [16, 64].map(|size| Layout::from_size_align(size, 16).unwrap());
        let before = CountingAllocator::allocations();
        // SAFETY: each block is accessed within its size and freed once, with its latest layout.
        unsafe {
            let zeroed = CountingAllocator.alloc_zeroed(small);
            let grown = CountingAllocator.realloc(zeroed, small, large.size());
            assert_eq!(grown.cast::<u128>().read(), 0);
            CountingAllocator.dealloc(grown, large);
            CountingAllocator.dealloc(CountingAllocator.alloc(small), small);
        }
        assert_eq!(CountingAllocator::allocations(), before + 3);
    }
}
