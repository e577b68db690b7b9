//! Linux system calls that have no safe wrapper crate.
#![allow(unsafe_code)]

use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

/// Starts or waits for the writeback of a non-empty range, as `flags` specify.
pub(super) fn sync_file_range(file: impl AsFd, range: &Range<u64>, flags: libc::c_uint) -> io::Result<()> {
    let start = i64::try_from(range.start).map_err(io::Error::other)?;
    let len = i64::try_from(range.end.saturating_sub(range.start)).map_err(io::Error::other)?;
    // SAFETY: the file descriptor stays open while it is borrowed, and the call accesses no memory of this process.
    match unsafe { libc::sync_file_range(file.as_fd().as_raw_fd(), start, len, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns the number of pages of the range that are in the page cache, including pages that are still being read. Uses
/// `cachestat`, which needs Linux 6.5.
pub(super) fn cached_pages(file: impl AsFd, range: &Range<u64>) -> io::Result<u64> {
    #[repr(C)]
    struct CacheStatRange {
        offset: u64,
        len: u64,
    }
    #[repr(C)]
    #[derive(Default)]
    struct CacheStat {
        cached: u64,
        dirty: u64,
        writeback: u64,
        evicted: u64,
        recently_evicted: u64,
    }

    let request = CacheStatRange {
        offset: range.start,
        len: range.end.saturating_sub(range.start),
    };
    let mut stat = CacheStat::default();
    // SAFETY: the file descriptor stays open while it is borrowed. The kernel reads the first structure and writes the
    // second. They have the layouts of the kernel's `cachestat_range` and `cachestat`, and both outlive the call.
    let outcome = unsafe {
        libc::syscall(
            SYS_CACHESTAT,
            file.as_fd().as_raw_fd(),
            &raw const request,
            &raw mut stat,
            0 as libc::c_uint,
        )
    };
    if outcome == 0 {
        Ok(stat.cached)
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Sets the scheduler time slice of the calling thread (0.1 to 100 ms) with `sched_setattr`.
///
/// Since Linux 6.12, a waking thread with a shorter slice preempts the running thread, while its CPU share stays the
/// same. Older kernels accept the call and ignore it.
pub(crate) fn set_time_slice(length: Duration) -> io::Result<()> {
    let mut attributes = scheduling_attributes()?;
    attributes.runtime_ns = u64::try_from(length.as_nanos()).unwrap_or(u64::MAX);
    set_scheduling_attributes(attributes)
}

fn set_scheduling_attributes(attributes: SchedulingAttributes) -> io::Result<()> {
    // SAFETY: the kernel only reads the structure, which contains its own size and outlives the call. PID 0 is this thread.
    let outcome = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0 as libc::c_uint) };
    match outcome {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The first version of the kernel's `sched_attr`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct SchedulingAttributes {
    size: u32,
    policy: u32,
    flags: u64,
    niceness: i32,
    priority: u32,
    runtime_ns: u64,
    deadline_ns: u64,
    period_ns: u64,
}

/// Returns the scheduling attributes of the calling thread.
fn scheduling_attributes() -> io::Result<SchedulingAttributes> {
    let mut attributes = SchedulingAttributes::default();
    let size = size_of::<SchedulingAttributes>() as libc::c_uint;
    // SAFETY: the kernel writes at most `size` bytes, which is the size of the structure. PID 0 is this thread.
    let outcome = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0 as libc::c_uint) };
    match outcome {
        0 => Ok(attributes),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The system call number of `cachestat`, which is the same on every architecture.
const SYS_CACHESTAT: libc::c_long = 451;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_the_time_slice_preserves_niceness_and_policy() {
        let before = scheduling_attributes().unwrap();
        set_time_slice(Duration::from_micros(100)).unwrap();
        let after = scheduling_attributes().unwrap();
        assert_eq!((after.policy, after.niceness), (before.policy, before.niceness));
        // Linux before 6.12 has no custom slices for normal threads and reports 0.
        let reported = [before.runtime_ns, after.runtime_ns];
        assert!(reported == [0, 0] || reported[1] == 100_000, "{reported:?}");
    }
}
