//! Signals and limits of this process. All threads keep the default scheduling.
#![allow(unsafe_code)]

use std::os::unix::process::parent_id;
use std::time::Duration;
use std::{io, thread};

use rustix::process::{Rlimit, Signal, getpid, kill_process};

/// Arranges for this process to receive SIGKILL when its parent exits, which changes the parent process ID.
pub fn kill_on_parent_exit() -> io::Result<()> {
    let parent = parent_id();
    let watch = move || {
        while parent_id() == parent {
            thread::sleep(PARENT_POLL_INTERVAL);
        }
        let _ = kill_process(getpid(), Signal::KILL);
    };
    thread::Builder::new().name("klamm-parent".to_owned()).spawn(watch)?;
    Ok(())
}

/// Returns whether this process ignores SIGHUP, as under `nohup`.
pub fn is_hangup_ignored() -> bool {
    is_ignored(libc::SIGHUP)
}

/// Does nothing, because transparent huge pages are a Linux feature.
pub fn disable_transparent_huge_pages() -> io::Result<()> {
    Ok(())
}

/// Returns the soft limit on open files to request. macOS reports an unlimited hard limit that it does not grant.
pub(crate) fn highest_open_files_limit(limit: Rlimit) -> Option<u64> {
    limit.maximum.or(limit.current.map(|current| current.max(OPEN_MAX)))
}

pub(crate) fn cpu_limit() -> Option<usize> {
    None
}

pub(crate) fn memory_limit() -> Option<u64> {
    None
}

/// Does nothing, because POSIX `setpriority` applies to the whole process.
pub(crate) fn lower_priority() {}

pub(crate) fn set_time_slice(_: Duration) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

fn is_ignored(signal: libc::c_int) -> bool {
    // SAFETY: the structure consists of integers and nullable pointers, for which zero is valid.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    // SAFETY: with a null new action, the call only writes the current action to the structure, which outlives the call.
    let outcome = unsafe { libc::sigaction(signal, std::ptr::null(), &raw mut action) };
    outcome == 0 && action.sa_sigaction == libc::SIG_IGN
}

const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The soft limit on open files that macOS always accepts.
const OPEN_MAX: u64 = 10_240;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlimited_hard_limit_is_not_requested() {
        for (current, maximum, expected) in [
            (Some(256), Some(4096), Some(4096)),
            (Some(256), None, Some(OPEN_MAX)),
            (Some(65_536), None, Some(65_536)),
            (None, None, None),
        ] {
            assert_eq!(highest_open_files_limit(Rlimit { current, maximum }), expected);
        }
    }

    #[test]
    fn ignored_signals_are_detected() {
        // Sends without `MSG_NOSIGNAL` depend on this default of the Rust runtime.
        assert!(is_ignored(libc::SIGPIPE));
        assert!(!is_ignored(libc::SIGSEGV));
    }
}
