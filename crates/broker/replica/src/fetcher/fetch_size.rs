//! Chooses the size of the catch-up fetchers' requests.
//!
//! Small fetches disturb other traffic least, but a distant or slow leader needs large ones to reach the throttle rate. The
//! size therefore shrinks while the throttle delays the fetches, and grows otherwise. All fetchers of a broker use the same
//! size, so that their turns give them equal shares of the rate.

use std::time::Duration;

use klamm_io::Monotonic;
use klamm_protocol::messages::fetch_response::FetchResponse;
use klamm_records::Batches;

use crate::fetcher::copy_budget::CopyBudget;

#[derive(Debug, Default)]
pub(super) struct FetchSize {
    preferred_bytes: u64,
    /// The size of the last batch that exceeded its request, and the time until which every fetch may be that large.
    large_batch: Option<(u64, Monotonic)>,
}

/// The size of the records in a fetch response.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Received {
    pub(super) bytes: u64,
    /// The part of `bytes` that is in truncated batches, which must be fetched again.
    pub(super) wasted_bytes: u64,
}

impl Received {
    pub(super) fn of(response: &FetchResponse) -> Self {
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let mut received = Self::default();
        for records in partitions.filter_map(|data| data.records.as_ref()) {
            let batches = Batches::new(records.bytes()).map_while(Result::ok);
            let complete: usize = batches.map(|batch| batch.bytes().len()).sum();
            received.bytes += records.bytes().len() as u64;
            received.wasted_bytes += (records.bytes().len() - complete) as u64;
        }
        received
    }
}

impl FetchSize {
    /// Returns the size of a fetch of `partitions` partitions.
    pub(super) fn bytes(&mut self, budget: &CopyBudget, partitions: usize, now: Monotonic) -> u64 {
        let [low, high] = [INTERVAL_MIN, INTERVAL_MAX].map(|time| (budget.bytes_in(time) as u64).max(BYTES_MIN));
        self.preferred_bytes = self.preferred_bytes.clamp(low, high);
        let batch_bytes = self
            .large_batch
            .filter(|(_, until)| now < *until)
            .map_or(0, |(bytes, _)| bytes);
        self.preferred_bytes
            .max(batch_bytes)
            .max(partitions as u64 * PARTITION_BYTES_MIN)
    }

    /// Adapts the size to the response to a request for `requested` bytes.
    pub(super) fn adapt(&mut self, requested: u64, received: Received, has_waited: bool, now: Monotonic) {
        if received.bytes > requested {
            self.large_batch = Some((received.bytes, now.plus(LARGE_BATCH_TIME)));
        }
        let is_wasteful = received.wasted_bytes > received.bytes / WASTE_DIVISOR;
        if received.bytes >= requested / 2 && (is_wasteful || !has_waited) {
            self.preferred_bytes = requested + requested / 4;
        } else if has_waited {
            self.preferred_bytes = self.preferred_bytes.min(requested) / 8 * 7;
        }
    }
}

const BYTES_MIN: u64 = 64 << 10;
/// The minimum size per partition, because the cost of a request grows with its partitions.
const PARTITION_BYTES_MIN: u64 = 4 << 10;
/// The bounds of the preferred fetch size, expressed as transfer times at the throttle rate.
const INTERVAL_MIN: Duration = Duration::from_millis(2);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The size grows while more than this fraction of a response is wasted.
const WASTE_DIVISOR: u64 = 16;
const LARGE_BATCH_TIME: Duration = Duration::from_secs(10);
