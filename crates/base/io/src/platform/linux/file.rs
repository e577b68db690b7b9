//! Preallocation, writeback and read-ahead. [`crate::Disk`] and [`crate::File`] document each call.

use std::fs::File;
use std::io;
use std::ops::Range;

use rustix::fs::Advice;

use super::syscalls;

pub(crate) fn sync_file_system(dir: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(dir)?)
}

pub(crate) fn allocate(file: &File, range: Range<u64>) -> io::Result<()> {
    let flags = rustix::fs::FallocateFlags::KEEP_SIZE;
    let len = range.end.saturating_sub(range.start);
    match rustix::fs::fallocate(file, flags, range.start, len).map_err(io::Error::from) {
        Err(e) if crate::is_out_of_space(&e) => Err(e),
        _ => Ok(()),
    }
}

pub(crate) fn start_writeback(file: &File, range: Range<u64>) {
    let _ = syscalls::sync_file_range(file, &range, libc::SYNC_FILE_RANGE_WRITE);
}

pub(crate) fn wait_for_writeback(file: &File, range: Range<u64>) -> io::Result<()> {
    match syscalls::sync_file_range(file, &range, libc::SYNC_FILE_RANGE_WAIT_BEFORE) {
        // These errors mean that the kernel, the sandbox or the file system does not support the call.
        Err(e)
            if matches!(
                e.raw_os_error(),
                Some(libc::ENOSYS | libc::EINVAL | libc::ESPIPE | libc::EPERM | libc::EOPNOTSUPP)
            ) =>
        {
            Ok(())
        }
        written => written,
    }
}

pub(crate) fn will_need(file: &File, range: Range<u64>) {
    let _ = rustix::fs::fadvise(file, range.start, length(&range), Advice::WillNeed);
}

pub(crate) fn advise_sequential(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, Advice::Sequential);
}

pub(crate) fn dont_need(file: &File, range: Range<u64>) {
    let _ = rustix::fs::fadvise(file, range.start, length(&range), Advice::DontNeed);
}

fn length(range: &Range<u64>) -> Option<std::num::NonZeroU64> {
    std::num::NonZeroU64::new(range.end.saturating_sub(range.start))
}
