//! Detects a seed that never ends. A task that spins without yielding stops the simulated clock, so only real time reveals it.
//!
//! The time that a seed's thread waits for a CPU does not count, so the result does not depend on the load of the machine.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    state: Mutex<State>,
    stopped: Condvar,
}

#[derive(Debug, Default)]
struct State {
    running: BTreeMap<u64, RunningSeed>,
    is_stopped: bool,
}

#[derive(Debug)]
struct RunningSeed {
    start: Instant,
    /// The scheduler statistics of the seed's thread. Only Linux has this file.
    statistics: PathBuf,
    delay_at_start: Duration,
}

impl RunningSeed {
    fn new(start: Instant, statistics: PathBuf) -> Self {
        Self {
            start,
            delay_at_start: read_delay(&statistics),
            statistics,
        }
    }

    fn duration(&self) -> Duration {
        let delay = read_delay(&self.statistics).saturating_sub(self.delay_at_start);
        self.start.elapsed().saturating_sub(delay)
    }
}

/// Returns how long a thread has waited for a CPU, or zero if that is unknown.
fn read_delay(statistics: &Path) -> Duration {
    let text = std::fs::read_to_string(statistics).unwrap_or_default();
    let nanoseconds = text.split(' ').nth(1).and_then(|field| field.parse().ok());
    Duration::from_nanos(nanoseconds.unwrap_or(0))
}

impl Watchdog {
    /// Runs a seed, and measures its duration from `start`.
    pub(crate) fn watch<T>(&self, seed: u64, start: Instant, run: impl FnOnce() -> T) -> T {
        let statistics = std::fs::canonicalize("/proc/thread-self/schedstat").unwrap_or_default();
        self.state
            .lock()
            .running
            .insert(seed, RunningSeed::new(start, statistics));
        let outcome = run();
        self.state.lock().running.remove(&seed);
        outcome
    }

    pub(crate) fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.stopped.notify_all();
    }

    /// Returns the first seed that runs for longer than `limit`, or `None` after [`Watchdog::stop`].
    pub(crate) fn wait_for_stuck_seed(&self, limit: Duration) -> Option<u64> {
        let mut state = self.state.lock();
        while !state.is_stopped {
            if let Some((seed, _)) = state.running.iter().find(|(_, running)| running.duration() > limit) {
                return Some(*seed);
            }
            self.stopped.wait_for(&mut state, limit / 10);
        }
        None
    }
}

#[cfg(test)]
// The watchdog measures real time.
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(1);

    #[test]
    fn only_a_seed_that_still_runs_is_stuck() {
        let watchdog = Watchdog::default();
        watchdog.watch(1, Instant::now(), || ());
        let stuck = watchdog.watch(2, Instant::now(), || watchdog.wait_for_stuck_seed(LIMIT));
        assert_eq!(stuck, Some(2));
    }

    #[test]
    fn waiting_for_a_cpu_does_not_count() {
        let statistics = std::env::temp_dir().join(format!("klamm-schedstat-{}", std::process::id()));
        let hour = Duration::from_secs(3600);
        std::fs::write(&statistics, format!("5 {} 7\n", hour.as_nanos())).unwrap();
        let seed = RunningSeed::new(Instant::now() - LIMIT, statistics.clone());
        assert!(seed.duration() >= LIMIT);
        std::fs::write(&statistics, format!("5 {} 7\n", 2 * hour.as_nanos())).unwrap();
        assert_eq!(seed.duration(), Duration::ZERO);
        std::fs::remove_file(&statistics).unwrap();
        assert!(seed.duration() >= LIMIT);
    }

    #[test]
    fn stopping_ends_the_wait() {
        let watchdog = Watchdog::default();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| watchdog.wait_for_stuck_seed(Duration::from_secs(36_000)));
            watchdog.stop();
            assert_eq!(waiting.join().unwrap(), None);
        });
    }
}
