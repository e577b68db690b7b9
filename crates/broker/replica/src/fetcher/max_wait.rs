//! Chooses how long a follower's fetch may wait for records at the leader.

use std::time::Duration;

/// Returns the `max_wait_ms` of a fetch. `resumes_in` is the time until the fetcher may have another partition to fetch.
///
/// A paused partition is not part of the fetch, so its writes with acks=all are blocked until the response arrives. After
/// an election, a follower often pauses a partition briefly because the new leader has not seen the election yet.
pub(super) fn choose(configured_ms: i32, resumes_in: Option<Duration>) -> i32 {
    let resumes_in_ms = resumes_in.and_then(|time| i32::try_from(time.as_millis()).ok());
    resumes_in_ms.map_or(configured_ms, |ms| configured_ms.min(ms.max(WAIT_MS_MIN)))
}

/// The shortest wait, which limits the request rate while many partitions keep failing.
const WAIT_MS_MIN: i32 = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fetch_ends_when_a_paused_partition_resumes() {
        let resumes_in = [None, Some(0), Some(100), Some(1000), Some(u64::MAX)];
        let waits = resumes_in.map(|ms| choose(500, ms.map(Duration::from_millis)));
        assert_eq!(waits, [500, 5, 100, 500, 500]);
    }
}
