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
