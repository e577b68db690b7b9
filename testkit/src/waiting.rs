//! Waits in real time for a state of another process.

use std::time::{Duration, Instant};

use anyhow::anyhow;

/// The timeout of a test's waits. It only detects hangs, so it is long enough for an overloaded machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const BACKOFF: Duration = Duration::from_millis(100);

/// Repeats `attempt` until it succeeds, and returns its last error after `timeout`. The backoff leaves the CPU to the process
/// that the caller is waiting for.
pub fn retry<T, E>(timeout: Duration, attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    retry_with_backoff(timeout, BACKOFF, attempt)
}

/// Calls `probe` every `backoff` until it returns a value or an error. A benchmark chooses its resolution with `backoff`.
pub fn poll<T>(
    description: &str,
    timeout: Duration,
    backoff: Duration,
    mut probe: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    retry_with_backoff(timeout, backoff, || probe().transpose().ok_or(()))
        .map_err(|()| anyhow!("timed out after {timeout:?} waiting until {description}"))?
}

/// Calls `probe` every `backoff` while it returns a reason to wait. Fails with the last reason after `timeout`, and
/// immediately if `probe` fails.
pub fn wait_while(
    timeout: Duration,
    backoff: Duration,
    mut probe: impl FnMut() -> anyhow::Result<Option<String>>,
) -> anyhow::Result<()> {
    retry_with_backoff(timeout, backoff, || match probe() {
        Ok(Some(reason)) => Err(anyhow!(reason)),
        outcome => Ok(outcome.map(drop)),
    })?
}

/// Polls until `probe` returns a value. Panics after two minutes.
#[track_caller]
pub fn eventually<T>(description: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    retry(WAIT_TIMEOUT, || probe().ok_or(description)).expect("timed out waiting until")
}

/// Polls until `condition` returns `true`. Panics after two minutes.
#[track_caller]
pub fn wait_until(mut condition: impl FnMut() -> bool) {
    eventually("the condition is met", || condition().then_some(()));
}

/// Returns the latency limit of a test: `strict` if `KLAMM_STRICT_LATENCY` is set, and otherwise four times as much, because
/// other programs may be using the CPU.
pub fn latency_limit(strict: Duration) -> Duration {
    let is_strict = std::env::var_os("KLAMM_STRICT_LATENCY").is_some();
    if is_strict { strict } else { strict * 4 }
}

/// Like [`retry`], but with the given backoff.
pub fn retry_with_backoff<T, E>(
    timeout: Duration,
    backoff: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let deadline = Instant::now() + timeout;
    loop {
        let outcome = attempt();
        if outcome.is_ok() || Instant::now() >= deadline {
            return outcome;
        }
        std::thread::sleep(backoff);
    }
}
