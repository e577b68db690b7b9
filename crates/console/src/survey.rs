//! What is asked of all brokers: looked up once for all visitors, beside the pages that want it.
//!
//! A page waits for a survey a moment and no longer: with many partitions, or with a broker that hangs, it shows what was found
//! last. One look runs at a time, and a slow survey is repeated seldom, so that visitors cannot make the cluster busy.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use klamm_io::{Io, Monotonic, TaskKind, time};
use parking_lot::Mutex;
use tokio::sync::Notify;

pub(crate) struct Survey<T> {
    io: Io,
    /// How long a result is good at least.
    fresh: Duration,
    look: Box<Look<T>>,
    state: Mutex<State<T>>,
    done: Notify,
}

/// Is told what it found the last time.
type Look<T> = dyn Fn(Option<Arc<T>>) -> BoxFuture<'static, T> + Send + Sync;

struct State<T> {
    found: Option<Arc<T>>,
    began: Monotonic,
    took: Duration,
    is_looking: bool,
}

/// A look on its way. However it ends, the next may begin.
struct Looking<T>(Arc<Survey<T>>);

/// A result, and how old it is.
pub(crate) struct Found<T> {
    value: Arc<T>,
    pub(crate) age: Duration,
}

impl<T: Send + Sync + 'static> Survey<T> {
    pub(crate) fn new<F>(
        io: &Io,
        fresh: Duration,
        look: impl Fn(Option<Arc<T>>) -> F + Send + Sync + 'static,
    ) -> Arc<Self>
    where
        F: Future<Output = T> + Send + 'static,
    {
        Arc::new(Self {
            io: io.clone(),
            fresh,
            look: Box::new(move |before| Box::pin(look(before))),
            state: Mutex::new(State {
                found: None,
                began: Monotonic::default(),
                took: Duration::ZERO,
                is_looking: false,
            }),
            done: Notify::new(),
        })
    }

    /// The newest result there is within [`WAIT_MAX`]; nothing while the first look goes on.
    pub(crate) async fn get(self: &Arc<Self>) -> Option<Found<T>> {
        let mut done = pin!(self.done.notified());
        done.as_mut().enable();
        if self.begin_if_due() {
            let _ = time::timeout(WAIT_MAX, done).await;
        }
        self.last()
    }

    /// As [`Self::get`], without a wait.
    pub(crate) fn glance(self: &Arc<Self>) -> Option<Found<T>> {
        self.begin_if_due();
        self.last()
    }

    fn last(&self) -> Option<Found<T>> {
        let state = self.state.lock();
        Some(Found {
            value: state.found.clone()?,
            age: self.io.clock.monotonic().since(state.began),
        })
    }

    /// Looks without visitors too, so that there is a past when one comes: at most once a minute, and a thousandth of the time.
    pub(crate) async fn keep_looking(self: Arc<Self>) {
        let mut rested = Duration::ZERO;
        loop {
            time::sleep(UNASKED).await;
            rested += UNASKED;
            if rested >= self.state.lock().took * 1000 {
                self.begin_if_due();
                rested = Duration::ZERO;
            }
        }
    }

    /// Whether a look is on its way.
    fn begin_if_due(self: &Arc<Self>) -> bool {
        let (mut state, began) = (self.state.lock(), self.io.clock.monotonic());
        let rest = (state.took * REST_FACTOR).min(REST_MAX);
        let is_due = state.found.is_none() || began.since(state.began) >= self.fresh.max(state.took + rest);
        if is_due && !std::mem::replace(&mut state.is_looking, true) {
            let (survey, looking) = (Looking(self.clone()), (self.look)(state.found.clone()));
            // A task that never runs is dropped within the call.
            drop(state);
            self.io.tasks.spawn(TaskKind::Survey, async move {
                let found = Some(Arc::new(looking.await));
                let mut state = survey.0.state.lock();
                (state.found, state.began, state.took) = (found, began, survey.0.io.clock.monotonic().since(began));
            });
            return true;
        }
        state.is_looking
    }
}

impl<T> Drop for Looking<T> {
    fn drop(&mut self) {
        self.0.state.lock().is_looking = false;
        self.0.done.notify_waiters();
    }
}

impl<T> Found<T> {
    pub(crate) fn is_old(&self) -> bool {
        self.age >= OLD
    }
}

impl<T> std::ops::Deref for Found<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

const WAIT_MAX: Duration = Duration::from_millis(80);
/// While pages are open, a survey runs a fifth of the time at most.
const REST_FACTOR: u32 = 4;
/// One that took longer has waited for a broker that hangs, and what has become of that is wanted soon.
const REST_MAX: Duration = Duration::from_secs(8);
/// A page says so of an older result.
const OLD: Duration = Duration::from_secs(10);
const UNASKED: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use klamm_io::sim;

    use super::*;

    #[test]
    fn a_slow_survey_holds_no_page_up_and_is_repeated_seldom() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("node").io();
            let survey = Survey::new(&io, Duration::from_secs(1), |before: Option<Arc<u32>>| async move {
                time::sleep(Duration::from_secs(2)).await;
                before.map_or(1, |before| *before + 1)
            });
            let mut seen = Vec::new();
            for _ in 0..15 {
                let began = io.clock.monotonic();
                seen.push(survey.get().await.map_or(0, |found| *found));
                let waited = io.clock.monotonic().since(began);
                assert!(waited <= WAIT_MAX + Duration::from_millis(2), "{waited:?}");
                time::sleep(Duration::from_millis(1050) - waited).await;
            }
            assert_eq!(seen, [0, 0, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 2]);
        });
    }
}
