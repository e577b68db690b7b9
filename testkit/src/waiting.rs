//! Waits in real time for a state of another process.

use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(120);
const BACKOFF: Duration = Duration::from_millis(100);

/// Repeats `attempt` until it succeeds, and returns its last error after `timeout`. The backoff leaves the CPU to the process
/// that the caller is waiting for.
pub fn retry<T, E>(timeout: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let deadline = Instant::now() + timeout;
    loop {
        let outcome = attempt();
        if outcome.is_ok() || Instant::now() >= deadline {
            return outcome;
        }
        std::thread::sleep(BACKOFF);
    }
}

/// Polls until `probe` returns a value. Panics after two minutes.
#[track_caller]
pub fn eventually<T>(description: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    retry(TIMEOUT, || probe().ok_or(description)).expect("timed out waiting until")
}

/// Polls until `condition` returns `true`. Panics after two minutes.
#[track_caller]
pub fn wait_until(mut condition: impl FnMut() -> bool) {
    eventually("the condition is met", || condition().then_some(()));
}
