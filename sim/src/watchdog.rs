//! Detects a seed that never ends. A task that spins without yielding stops the simulated clock, so only real time reveals it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    state: Mutex<State>,
    stopped: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The start time of each running seed.
    running: BTreeMap<u64, Instant>,
    is_stopped: bool,
}

impl Watchdog {
    /// Runs a seed, and measures its duration from `start`.
    pub(crate) fn watch<T>(&self, seed: u64, start: Instant, run: impl FnOnce() -> T) -> T {
        self.state.lock().running.insert(seed, start);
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
            if let Some((seed, _)) = state.running.iter().find(|(_, start)| start.elapsed() > limit) {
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
    fn stopping_ends_the_wait() {
        let watchdog = Watchdog::default();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| watchdog.wait_for_stuck_seed(Duration::from_secs(36_000)));
            watchdog.stop();
            assert_eq!(waiting.join().unwrap(), None);
        });
    }
}
