//! Files without preallocation, writeback control or read-ahead hints. [`crate::Disk`] and [`crate::File`] document each call.

use std::fs::File;
use std::io;
use std::ops::Range;

use crate::platform::unix;

/// Does nothing, because callers sync each file afterwards. POSIX `sync` would also wait for unrelated disks.
pub(crate) fn sync_file_system(_dir: &File) -> io::Result<()> {
    Ok(())
}

/// Does nothing, like a Linux file system without preallocation. `posix_fallocate` would change the file length.
pub(crate) fn allocate(_: &File, _: Range<u64>) -> io::Result<()> {
    Ok(())
}

pub(crate) fn start_writeback(_: &File, _: Range<u64>) {}

/// Returns immediately, which leaves any write error for the next sync to report.
pub(crate) fn wait_for_writeback(_: &File, _: Range<u64>) -> io::Result<()> {
    Ok(())
}

pub(crate) fn will_need(_: &File, _: Range<u64>) {}

pub(crate) fn advise_sequential(_: &File) {}

pub(crate) fn dont_need(_: &File, _: Range<u64>) {}

/// A range whose state is unknown counts as cold, so that it is read on a disk thread and verified.
pub(crate) fn is_cached(file: &File, range: Range<u64>) -> bool {
    let Ok(metadata) = file.metadata() else {
        return false;
    };
    let range = range.start..range.end.min(metadata.len());
    range.is_empty() || unix::is_resident(file, &range).unwrap_or(false)
}

/// Returns an assumed writeback threshold, because POSIX has no call that reports it.
pub(crate) fn dirty_bytes_max() -> u64 {
    1 << 30
}
