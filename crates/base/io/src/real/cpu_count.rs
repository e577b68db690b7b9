//! The number of cores for which a node sizes its threads.

use std::io;
use std::num::NonZero;

use crate::{Disk, ProcessEnvironment, RealDisk};

/// Returns `KLAMM_CPU_COUNT` if it is set, and otherwise the cores that the CPU set and the cgroup's CPU quota allow.
pub(crate) fn detect(environment: &ProcessEnvironment) -> io::Result<usize> {
    choose(
        environment.variable(VARIABLE),
        available_cores(),
        RealDisk.open_files_max(),
    )
}

/// Logs a warning if the file descriptor limit reduces the result of [`detect`].
pub(crate) fn warn_if_limited(environment: &ProcessEnvironment, usable: usize) {
    if let Ok(count) = choose(environment.variable(VARIABLE), available_cores(), usize::MAX)
        && usable < count
    {
        let needed = count * OPEN_FILES_PER_CORE;
        tracing::warn!(
            "the file descriptor limit allows threads for only {usable} of {count} cores; raise it to {needed}"
        );
    }
}

/// Returns the cores that the CPU set and the cgroup's CPU quota allow. The standard library would round the quota down.
pub(crate) fn available_cores() -> usize {
    crate::platform::cpu_limit().unwrap_or_else(|| std::thread::available_parallelism().map_or(1, NonZero::get))
}

fn choose(variable: Option<&str>, available: usize, open_files_max: usize) -> io::Result<usize> {
    let count = match variable.map(str::trim).filter(|text| !text.is_empty()) {
        None => available,
        Some(text) => match text.parse::<usize>() {
            Ok(count @ 1..=COUNT_MAX) => count,
            _ => {
                let message = format!("{VARIABLE} is '{text}'; set it to a number from 1 to {COUNT_MAX}, or unset it");
                return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
            }
        },
    };
    Ok(count.min((open_files_max / OPEN_FILES_PER_CORE).max(2)))
}

const VARIABLE: &str = "KLAMM_CPU_COUNT";
const COUNT_MAX: usize = 1024;
/// The event loops of one core need about a dozen file descriptors, which must remain a small share of the limit.
const OPEN_FILES_PER_CORE: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_overrides_the_host_within_the_file_descriptor_limit() {
        for (variable, open_files_max, expected) in [
            (None, 65_536, Some(8)),
            (Some(""), 65_536, Some(8)),
            (Some("16"), 65_536, Some(16)),
            (Some("1"), 200, Some(1)),
            (None, 200, Some(2)),
            (Some("16"), 1024, Some(4)),
            (Some("0"), 65_536, None),
            (Some("1025"), 65_536, None),
            (Some("500m"), 65_536, None),
        ] {
            assert_eq!(choose(variable, 8, open_files_max).ok(), expected, "{variable:?}");
        }
    }
}
