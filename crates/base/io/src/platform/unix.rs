//! System calls that Linux and macOS share, and that have no safe wrapper crate.
#![allow(unsafe_code)]

use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};

/// Takes an open file description (OFD) lock on the whole file. Fails with `ErrorKind::WouldBlock` if another
/// description, in this or another process, holds a lock.
///
/// An OFD lock conflicts with the POSIX record lock behind a JVM's `FileLock`. Unlike a record lock, it is not released
/// when this process closes another file descriptor for the same file.
pub(crate) fn lock_whole_file(file: impl AsFd) -> io::Result<()> {
    let lock = libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        // A length of zero extends the lock to the end of the file, however large the file grows.
        l_len: 0,
        // The kernel requires a PID of 0 for an OFD lock.
        l_pid: 0,
    };
    // SAFETY: the file descriptor stays open while it is borrowed. The kernel only reads the `flock` structure, which
    // outlives the call and is the argument type that this `fcntl` command expects.
    let outcome = unsafe { libc::fcntl(file.as_fd().as_raw_fd(), libc::F_OFD_SETLK, &raw const lock) };
    match outcome {
        0.. => Ok(()),
        _ => match io::Error::last_os_error() {
            // POSIX allows either `EACCES` or `EAGAIN` for a conflict.
            e if e.raw_os_error() == Some(libc::EACCES) => Err(io::ErrorKind::WouldBlock.into()),
            e => Err(e),
        },
    }
}

/// Returns the memory of the machine, or `u64::MAX` if the system does not report it.
pub(crate) fn physical_memory_bytes() -> u64 {
    // SAFETY: the call has no pointer argument and no side effect.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    u64::try_from(pages).map_or(u64::MAX, |pages| pages * rustix::param::page_size() as u64)
}

/// Returns whether every page of a non-empty range is in the page cache and completely read. Uses `mincore`, which is
/// accurate only for a file that this process owns or may write.
pub(super) fn is_resident(file: impl AsFd, range: &Range<u64>) -> io::Result<bool> {
    let page = rustix::param::page_size();
    let mut states = [0u8; MINCORE_PAGES_MAX];
    let step = page * states.len();
    for start in (range.start - range.start % page as u64..range.end).step_by(step) {
        let len = usize::try_from(range.end - start).map_or(step, |left| left.min(step));
        let offset = libc::off_t::try_from(start).map_err(io::Error::other)?;
        let fd = file.as_fd().as_raw_fd();
        // SAFETY: the kernel chooses an unused address, and the mapping is never accessed.
        let mapping = unsafe { libc::mmap(std::ptr::null_mut(), len, libc::PROT_NONE, libc::MAP_SHARED, fd, offset) };
        if mapping == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: `len` bytes are mapped, and the kernel writes one byte per page, which is at most `states.len()`.
        let has_failed = unsafe { libc::mincore(mapping, len, states.as_mut_ptr().cast()) } != 0;
        let error = has_failed.then(io::Error::last_os_error);
        // SAFETY: this is the mapping created above, and there are no references into it.
        unsafe { libc::munmap(mapping, len) };
        if let Some(error) = error {
            return Err(error);
        }
        if states[..len.div_ceil(page)].iter().any(|state| state & 1 == 0) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The number of pages that one `mincore` call examines.
const MINCORE_PAGES_MAX: usize = 4096;
