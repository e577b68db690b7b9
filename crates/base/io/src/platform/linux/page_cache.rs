//! Determines whether a range of a file is in the page cache, with whatever the kernel and the file system support.
//!
//! `cachestat` is the cheapest way, but it needs Linux 6.5, container runtimes may block it, and it reports no pages for
//! a file on overlayfs. `mincore` works in these cases and needs a temporary mapping. The last resort is a read with
//! `RWF_NOWAIT`. A range whose state is unknown counts as cold, so that it is read on a disk thread and verified.

use std::fs::File;
use std::io::IoSliceMut;
use std::ops::Range;

use rustix::io::{Errno, ReadWriteFlags};

use super::{cgroup, syscalls};
use crate::platform::unix;

/// The distance between probed bytes. Each probe is a system call, so probing every page would be too expensive.
const PROBE_STEP: usize = 64 * 1024;
/// The writeback threshold to assume if the kernel does not report it.
const DEFAULT_DIRTY_BYTES_MAX: u64 = 1 << 30;

/// Returns whether reading `range` will not block on the disk. Bytes past the end of the file count as cached.
pub(crate) fn is_cached(file: &File, range: Range<u64>) -> bool {
    if range.is_empty() {
        return true;
    }
    match syscalls::cached_pages(file, &range) {
        // `cachestat` counts pages that are still being read as cached, so also probe both ends of the range.
        Ok(cached) if cached >= page_count(&range) => {
            let mut ends = [range.start, range.end - 1].into_iter();
            ends.all(|position| probe(file, position) != Err(Errno::AGAIN))
        }
        _ => is_cached_without_cachestat(file, range),
    }
}

/// Returns the kernel's background writeback threshold. In a control group with a memory limit, the kernel applies its
/// default ratio of a tenth to that limit.
pub(crate) fn dirty_bytes_max() -> u64 {
    let statistics = std::fs::read_to_string("/proc/vmstat").unwrap_or_default();
    let pages = statistics
        .lines()
        .find_map(|line| line.strip_prefix("nr_dirty_background_threshold "));
    let pages = pages
        .and_then(|pages| pages.parse::<u64>().ok())
        .filter(|pages| *pages > 0);
    let of_system = pages.map_or(DEFAULT_DIRTY_BYTES_MAX, |pages| {
        pages * rustix::param::page_size() as u64
    });
    cgroup::memory_limit().map_or(of_system, |limit| of_system.min(limit / 10))
}

fn is_cached_without_cachestat(file: &File, range: Range<u64>) -> bool {
    let Ok(metadata) = file.metadata() else {
        return false;
    };
    let range = range.start..range.end.min(metadata.len());
    range.is_empty() || unix::is_resident(file, &range).unwrap_or_else(|_| passes_probes(file, range))
}

fn passes_probes(file: &File, range: Range<u64>) -> bool {
    let last = range.end - 1;
    let mut positions = range.step_by(PROBE_STEP).chain([last]);
    positions.all(|position| probe(file, position).is_ok())
}

/// Reads one byte without blocking. Fails with `EAGAIN` if the byte is not cached, and with a different error if
/// `RWF_NOWAIT` is unsupported.
fn probe(file: &File, position: u64) -> Result<usize, Errno> {
    rustix::io::preadv2(file, &mut [IoSliceMut::new(&mut [0])], position, ReadWriteFlags::NOWAIT)
}

fn page_count(range: &Range<u64>) -> u64 {
    let page = rustix::param::page_size() as u64;
    range.end.div_ceil(page) - range.start / page
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    /// The pages of a hole in a sparse file serve as cold pages, because no file system caches them before they are read.
    #[test]
    fn mincore_distinguishes_cached_from_cold_pages() {
        const MIB: u64 = 1 << 20;
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&vec![1; 20 << 20], 0).unwrap();
        file.write_all_at(&[1; 100], 64 * MIB).unwrap();
        for (range, expected) in [
            (0..20 * MIB, true),
            (4095..4097, true),
            (64 * MIB + 1..65 * MIB, true),
            (65 * MIB..66 * MIB, true),
            (40 * MIB..40 * MIB + 1, false),
            (5..64 * MIB + 100, false),
        ] {
            assert_eq!(is_cached_without_cachestat(&file, range.clone()), expected, "{range:?}");
        }
    }
}
