//! Logs resource exhaustion, rate-limited and with advice for the operator.
//!
//! An operation that fails for lack of a file descriptor is often retried thousands of times a second, by code that
//! does not know which setting an operator can change. All such errors pass through this module.

use std::io;
use std::sync::LazyLock;

use rustix::io::Errno;

use super::SystemClock;
use crate::{Clock, LogRateLimiter};

/// A resource that can be exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resource {
    ProcessFileDescriptors,
    SystemFileDescriptors,
    Threads,
    Memory,
    DiskSpace,
}

/// Extends `Result` with a method that logs a message if the error was caused by an exhausted resource.
pub(crate) trait LogExhaustion {
    fn log_exhaustion(self) -> Self;
}

impl<T> LogExhaustion for io::Result<T> {
    fn log_exhaustion(self) -> Self {
        if let Err(error) = &self
            && let Some(resource) = Resource::from_error(error)
        {
            resource.log(error);
        }
        self
    }
}

/// Like [`LogExhaustion`], but for the result of spawning a thread, which reports exhaustion only as a generic `EAGAIN`.
pub(crate) fn log_spawn_failure<T>(result: io::Result<T>) -> io::Result<T> {
    result.inspect_err(|error| Resource::Threads.log(error))
}

impl Resource {
    fn from_error(error: &io::Error) -> Option<Self> {
        Some(match Errno::from_io_error(error)? {
            Errno::MFILE => Self::ProcessFileDescriptors,
            Errno::NFILE => Self::SystemFileDescriptors,
            Errno::NOMEM => Self::Memory,
            Errno::NOSPC | Errno::DQUOT => Self::DiskSpace,
            _ => return None,
        })
    }

    fn log(self, error: &io::Error) {
        static CLOCK: LazyLock<SystemClock> = LazyLock::new(SystemClock::new);
        static LIMITERS: [LogRateLimiter; 5] = [const { LogRateLimiter::new() }; 5];
        if LIMITERS[self as usize].is_due(CLOCK.monotonic()) {
            tracing::error!(%error, "{}", self.advice());
        }
    }

    fn advice(self) -> &'static str {
        match self {
            Self::ProcessFileDescriptors => {
                "too many open files in this process: raise the file descriptor limit (ulimit -n, or LimitNOFILE in \
                 systemd) or lower max.connections"
            }
            Self::SystemFileDescriptors => "too many open files in the system: raise fs.file-max",
            Self::Threads => {
                "cannot start a thread: raise the process limit (ulimit -u, TasksMax in systemd, or pids.max of the \
                 container) or set a lower KLAMM_CPU_COUNT"
            }
            Self::Memory => {
                "out of memory: raise the memory limit (ulimit -v, or memory.max of the container), or raise \
                 vm.max_map_count if enough memory is free"
            }
            Self::DiskSpace => {
                "disk full, out of inodes or over its quota: check df -h and df -i, free disk space or lower \
                 log.retention.bytes or log.retention.ms, and restart if a log directory went offline"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exhaustion_errors_map_to_a_resource() {
        let check = |errno: Errno, expected| assert_eq!(Resource::from_error(&errno.into()), expected, "{errno}");
        check(Errno::MFILE, Some(Resource::ProcessFileDescriptors));
        check(Errno::NFILE, Some(Resource::SystemFileDescriptors));
        check(Errno::NOMEM, Some(Resource::Memory));
        check(Errno::NOSPC, Some(Resource::DiskSpace));
        check(Errno::DQUOT, Some(Resource::DiskSpace));
        check(Errno::NOENT, None);
        check(Errno::IO, None);
        // `EAGAIN` is not exhaustion, because a socket returns it whenever there is no data to read.
        check(Errno::AGAIN, None);
    }
}
