//! The two rules for waiting: only threads that exist for it may block, and no disk call runs under a lock that requests need.

use std::cell::Cell;
use std::marker::PhantomData;

/// Proof that the calling thread may block. Only the jobs of disk threads and writer threads receive one, and it cannot leave
/// their thread.
#[derive(Clone, Copy, Debug)]
pub struct Blocking(PhantomData<*const ()>);

/// Marks the time during which a thread holds a lock that guards only memory. In debug builds and in the simulator, a disk call
/// in that time panics.
#[derive(Debug)]
pub struct MemoryOnlySection(PhantomData<*const ()>);

impl Blocking {
    pub(crate) const TOKEN: Self = Self(PhantomData);

    /// The token of a test, which has its thread to itself.
    #[cfg(feature = "sim")]
    pub const IN_TEST: Self = Self::TOKEN;
}

impl MemoryOnlySection {
    #[inline]
    pub fn enter() -> Self {
        if IS_CHECKED {
            OPEN_SECTIONS.set(OPEN_SECTIONS.get() + 1);
        }
        Self(PhantomData)
    }
}

impl Drop for MemoryOnlySection {
    #[inline]
    fn drop(&mut self) {
        if IS_CHECKED {
            OPEN_SECTIONS.set(OPEN_SECTIONS.get() - 1);
        }
    }
}

pub(crate) fn assert_may_use_disk() {
    assert!(
        !IS_CHECKED || OPEN_SECTIONS.get() == 0,
        "a disk call must not run under a lock that guards only memory"
    );
}

const IS_CHECKED: bool = cfg!(any(debug_assertions, feature = "sim"));

thread_local! {
    static OPEN_SECTIONS: Cell<u32> = const { Cell::new(0) };
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::path::Path;

    use super::*;
    use crate::sim::SimDisk;
    use crate::{Disk, RealDisk};

    #[test]
    fn a_disk_call_panics_only_inside_a_section() {
        let disks: [&dyn Disk; 2] = [&RealDisk, &SimDisk::new(1)];
        for disk in disks {
            let call = || catch_unwind(AssertUnwindSafe(|| disk.exists(Path::new("/"))));
            let section = MemoryOnlySection::enter();
            assert!(call().is_err());
            drop(section);
            assert!(call().is_ok());
        }
    }
}
