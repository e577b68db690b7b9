//! Surveys: cluster-wide queries that run in the background and are cached for all visitors.
//!
//! A page waits only briefly for a survey. If the survey is slow because of many partitions or a hung broker, the page
//! shows the previous result. Each survey has at most one run in progress, and slow surveys repeat rarely, so visitors
//! cannot overload the cluster.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use klamm_io::{Io, Monotonic, TaskKind, time};
use parking_lot::Mutex;
use tokio::sync::Notify;

pub(crate) struct Survey<T> {
    io: Io,
    /// The minimum time for which a result is reused.
    reuse_min: Duration,
    query: Box<Query<T>>,
    state: Mutex<SurveyState<T>>,
    done: Notify,
}

/// The function that performs one run of a survey. It receives the result of the previous run.
type Query<T> = dyn Fn(Option<Arc<T>>) -> BoxFuture<'static, T> + Send + Sync;

struct SurveyState<T> {
    result: Option<Arc<T>>,
    started_at: Monotonic,
    run_time: Duration,
    is_running: bool,
}

/// Marks a survey as running. Dropping the guard allows the next run, even if this run failed or was cancelled.
struct RunGuard<T>(Arc<Survey<T>>);

/// A survey result with its age.
pub(crate) struct SurveyResult<T> {
    value: Arc<T>,
    pub(crate) age: Duration,
}

impl<T: Send + Sync + 'static> Survey<T> {
    pub(crate) fn new<F>(
        io: &Io,
        reuse_min: Duration,
        query: impl Fn(Option<Arc<T>>) -> F + Send + Sync + 'static,
    ) -> Arc<Self>
    where
        F: Future<Output = T> + Send + 'static,
    {
        Arc::new(Self {
            io: io.clone(),
            reuse_min,
            query: Box::new(move |previous| Box::pin(query(previous))),
            state: Mutex::new(SurveyState {
                result: None,
                started_at: Monotonic::default(),
                run_time: Duration::ZERO,
                is_running: false,
            }),
            done: Notify::new(),
        })
    }

    /// Returns the newest result available within [`WAIT_MAX`], or `None` while the first run is still in progress.
    pub(crate) async fn get(self: &Arc<Self>) -> Option<SurveyResult<T>> {
        let mut done = pin!(self.done.notified());
        done.as_mut().enable();
        if self.start_if_due() {
            let _ = time::timeout(WAIT_MAX, done).await;
        }
        self.last()
    }

    /// Like [`Self::get`], without waiting.
    pub(crate) fn peek(self: &Arc<Self>) -> Option<SurveyResult<T>> {
        self.start_if_due();
        self.last()
    }

    fn last(&self) -> Option<SurveyResult<T>> {
        let state = self.state.lock();
        Some(SurveyResult {
            value: state.result.clone()?,
            age: self.io.clock.monotonic().since(state.started_at),
        })
    }

    /// Runs the survey periodically even if no page requests it, so that its history grows. These runs happen at most once
    /// a minute and take at most 0.1% of the elapsed time.
    pub(crate) async fn run_periodically(self: Arc<Self>) {
        let mut idle_time = Duration::ZERO;
        loop {
            time::sleep(BACKGROUND_INTERVAL).await;
            idle_time += BACKGROUND_INTERVAL;
            if idle_time >= self.state.lock().run_time * 1000 {
                self.start_if_due();
                idle_time = Duration::ZERO;
            }
        }
    }

    /// Starts a run if one is due. Returns whether a run is in progress.
    fn start_if_due(self: &Arc<Self>) -> bool {
        let mut state = self.state.lock();
        let started_at = self.io.clock.monotonic();
        let idle = (state.run_time * IDLE_FACTOR).min(IDLE_MAX);
        let is_due =
            state.result.is_none() || started_at.since(state.started_at) >= self.reuse_min.max(state.run_time + idle);
        if is_due && !std::mem::replace(&mut state.is_running, true) {
            let survey = RunGuard(self.clone());
            let run = (self.query)(state.result.clone());
            // Release the lock before spawning. If the task never runs, it is dropped inside `spawn`, and dropping it locks
            // the state again.
            drop(state);
            self.io.tasks.spawn(TaskKind::Survey, async move {
                let result = Some(Arc::new(run.await));
                let mut state = survey.0.state.lock();
                (state.result, state.started_at, state.run_time) =
                    (result, started_at, survey.0.io.clock.monotonic().since(started_at));
            });
            return true;
        }
        state.is_running
    }
}

impl<T> Drop for RunGuard<T> {
    fn drop(&mut self) {
        self.0.state.lock().is_running = false;
        self.0.done.notify_waiters();
    }
}

impl<T> SurveyResult<T> {
    pub(crate) fn is_stale(&self) -> bool {
        self.age >= STALE_AGE
    }

    /// Returns a result of the same age with another value, such as a filtered copy.
    pub(crate) fn with_value(&self, value: T) -> Self {
        Self {
            value: Arc::new(value),
            age: self.age,
        }
    }
}

impl<T> std::ops::Deref for SurveyResult<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

const WAIT_MAX: Duration = Duration::from_millis(80);
/// The idle time after a run, as a multiple of the run's duration. While pages are open, a survey therefore runs for about
/// a fifth of the time.
const IDLE_FACTOR: u32 = 4;
/// The maximum idle time between runs. The limit exists because a very slow run usually means that a broker is hung, and
/// that broker's state should be checked again soon.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(8);
/// The age at which a page marks a result as stale.
const STALE_AGE: Duration = Duration::from_secs(10);
const BACKGROUND_INTERVAL: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use klamm_io::sim;

    use super::*;

    #[test]
    fn a_slow_survey_blocks_no_page_and_is_repeated_rarely() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("node").io();
            let survey = Survey::new(&io, Duration::from_secs(1), |previous: Option<Arc<u32>>| async move {
                time::sleep(Duration::from_secs(2)).await;
                previous.map_or(1, |previous| *previous + 1)
            });
            let mut seen = Vec::new();
            for _ in 0..15 {
                let started_at = io.clock.monotonic();
                seen.push(survey.get().await.map_or(0, |result| *result));
                let waited = io.clock.monotonic().since(started_at);
                assert!(waited <= WAIT_MAX + Duration::from_millis(2), "{waited:?}");
                time::sleep(Duration::from_millis(1050) - waited).await;
            }
            assert_eq!(seen, [0, 0, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 2]);
        });
    }
}
