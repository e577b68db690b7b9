//! Lets a leader count the requests of a follower's fetch session as fetches of the session's idle partitions, without
//! visiting each partition.
//!
//! Each request of a session counts as a fetch of all the session's partitions (KIP-227). For a follower at the log end
//! offset, such a fetch changes only timestamps. The leader therefore reads those timestamps from the session's
//! [`FetchClock`] for as long as the session holds an [`IdleFetch`] for the partition. A request that is counted in this
//! way is said to be credited to the partition.
//!
//! Invariant: before a session advances its clock, it drops the [`IdleFetch`] of every partition that had an event or that
//! the follower changed or removed.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::Monotonic;
use parking_lot::Mutex;

use super::round_trips::RoundTrips;

/// The arrival times of one fetch session's requests. All clones of a clock share the same times.
#[derive(Clone, Debug, Default)]
pub struct FetchClock(Arc<SessionTimes>);

#[derive(Debug, Default)]
struct SessionTimes {
    requests: Mutex<Requests>,
    round_trips: Mutex<RoundTrips>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Requests {
    count: u64,
    times: FetchTimes,
}

/// The times of the last two requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FetchTimes {
    pub(super) last: Monotonic,
    pub(super) previous: Monotonic,
}

/// A guard that a fetch session holds for an idle partition. Until the guard is dropped, the session's requests count as
/// fetches of that partition at an unchanged position.
#[derive(Debug)]
pub struct IdleFetch(FetchCredit);

/// The leader's view of an [`IdleFetch`].
#[derive(Clone, Debug)]
pub(super) struct FetchCredit(Arc<Credit>);

#[derive(Debug)]
struct Credit {
    /// The sequence number, within the session, of the request that recorded the follower's fetch position.
    first_request: u64,
    source: Mutex<Source>,
}

#[derive(Debug)]
enum Source {
    Running(FetchClock),
    Stopped(Requests),
}

impl FetchClock {
    /// Records a request of the session.
    pub fn advance(&self, now: Monotonic) {
        let mut requests = self.0.requests.lock();
        requests.count += 1;
        requests.times = FetchTimes {
            last: now,
            previous: requests.times.last,
        };
    }

    /// Records that the response to a follower's request is ready.
    pub fn record_response(&self, now: Monotonic) {
        self.0.round_trips.lock().record_response(now);
    }

    /// Records the arrival of a follower's request, and returns the round-trip time to that follower if it is known.
    pub(crate) fn measure_round_trip(&self, now: Monotonic) -> Option<Duration> {
        self.0.round_trips.lock().record_request(now)
    }

    /// Starts counting the session's subsequent requests as fetches of an idle partition.
    pub(super) fn start_credit(&self) -> (IdleFetch, FetchCredit) {
        let credit = FetchCredit(Arc::new(Credit {
            first_request: self.0.requests.lock().count,
            source: Mutex::new(Source::Running(self.clone())),
        }));
        (IdleFetch(credit.clone()), credit)
    }
}

impl FetchCredit {
    /// Returns the times of the last two fetches, or `None` if no request has been credited.
    pub(super) fn times(&self) -> Option<FetchTimes> {
        let requests = self.0.source.lock().requests();
        (requests.count > self.0.first_request).then_some(requests.times)
    }

    /// Returns whether the fetch session still holds the corresponding [`IdleFetch`].
    pub(super) fn is_running(&self) -> bool {
        matches!(*self.0.source.lock(), Source::Running(_))
    }
}

impl Source {
    fn requests(&self) -> Requests {
        match self {
            Self::Running(clock) => *clock.0.requests.lock(),
            Self::Stopped(requests) => *requests,
        }
    }
}

impl Drop for IdleFetch {
    fn drop(&mut self) {
        let mut source = self.0.0.source.lock();
        *source = Source::Stopped(source.requests());
    }
}
