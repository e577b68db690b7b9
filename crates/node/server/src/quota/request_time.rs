//! Measures the thread time that a request uses, for `request_percentage` (KIP-124).
//!
//! This covers parsing, handling and building the response, including after a wait. The wait itself, disk I/O on disk
//! threads, and sending the response do not count. Time is measured only if quotas are configured.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::Clock;
use klamm_io::sharding::CachePadded;

/// A handle to the clock with its own reference count, for the requests of one thread.
pub(crate) type LocalClock = Arc<CachePadded<Arc<dyn Clock>>>;

/// Measures a request's processing time. It runs only while a thread works on the request.
#[derive(Debug)]
pub(crate) struct Stopwatch {
    clock: LocalClock,
    /// A copy of the client ID, because the request's bytes may be released before the request completes.
    client_id: Option<Vec<u8>>,
    spent: Duration,
}

impl Stopwatch {
    pub(crate) fn new(clock: LocalClock, client_id: Option<&[u8]>) -> Self {
        Self {
            clock,
            client_id: client_id.map(<[u8]>::to_vec),
            spent: Duration::ZERO,
        }
    }

    pub(crate) fn client_id(&self) -> Option<&[u8]> {
        self.client_id.as_deref()
    }

    /// Adds processing time that another thread measured.
    pub(crate) fn add(&mut self, work: Duration) {
        self.spent += work;
    }

    pub(crate) fn spent(&self) -> Duration {
        self.spent
    }
}

/// Runs `work`, timing it if there is a stopwatch.
pub(crate) fn measure<R>(stopwatch: Option<&mut Stopwatch>, work: impl FnOnce() -> R) -> R {
    let Some(stopwatch) = stopwatch else {
        return work();
    };
    let started_at = stopwatch.clock.0.monotonic();
    let result = work();
    stopwatch.spent += stopwatch.clock.0.monotonic().since(started_at);
    result
}

/// Like [`measure`], but times each poll of a future.
pub(crate) async fn measure_polls<F: Future>(mut stopwatch: Option<&mut Stopwatch>, future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(|context| measure(stopwatch.as_deref_mut(), || future.as_mut().poll(context))).await
}

#[cfg(test)]
mod tests {
    use klamm_io::{sim, time};

    use super::*;
    use crate::request::ResponseBuffer;

    #[test]
    fn offloaded_time_is_counted() {
        let done = |seconds| {
            let mut out = ResponseBuffer::default();
            out.frame(b"reply");
            out.add_offloaded_time(Duration::from_secs(seconds));
            out
        };
        let mut out = ResponseBuffer::default();
        out.append(done(1));
        out.append(done(2));
        // The response buffer is cleared when responses are sent, which can happen before a request completes. Clearing the
        // buffer must not reset the measured time.
        out.clear();
        assert_eq!(out.take_offloaded_time(), Duration::from_secs(3));
    }

    #[test]
    fn waiting_time_is_not_counted() {
        sim::run(1, |simulation| async move {
            let clock = simulation.host("node").io().clock;
            let mut stopwatch = Stopwatch::new(Arc::new(CachePadded(clock)), Some(b"c"));
            measure_polls(Some(&mut stopwatch), time::sleep(Duration::from_secs(1))).await;
            assert_eq!(
                (stopwatch.spent(), stopwatch.client_id()),
                (Duration::ZERO, Some(&b"c"[..]))
            );
        });
    }
}
