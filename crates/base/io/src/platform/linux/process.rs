//! Signals, limits and scheduling of this process and its threads.

use std::io;

use rustix::process::{Rlimit, Signal};

/// Arranges for this process to receive SIGKILL when its parent exits.
pub fn kill_on_parent_exit() -> io::Result<()> {
    Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Returns whether this process ignores SIGHUP, as under `nohup`.
pub fn is_hangup_ignored() -> bool {
    let status = std::fs::read("/proc/self/status").unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 != 0)
}

pub fn disable_transparent_huge_pages() -> io::Result<()> {
    Ok(rustix::thread::disable_transparent_huge_pages(true)?)
}

/// Returns the highest soft limit on open files that the kernel accepts. `None` means unlimited.
pub(crate) fn highest_open_files_limit(limit: Rlimit) -> Option<u64> {
    limit.maximum
}

/// Lowers the scheduling priority of the calling thread. If that is not permitted, the priority stays unchanged.
pub(crate) fn lower_priority() {
    let _ = rustix::process::setpriority_process(None, LOW_PRIORITY_NICENESS);
}

/// The nice value of low-priority threads. It gives a thread about a tenth of the normal scheduler weight.
const LOW_PRIORITY_NICENESS: i32 = 10;
