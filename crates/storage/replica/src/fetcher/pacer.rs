//! Chooses the time and the size of a catch-up fetcher's requests.
//!
//! Small fetches disturb other traffic least, but a distant or slow leader needs large ones to reach the throttle rate. The
//! size therefore shrinks while the throttle delays the fetches, and grows otherwise.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_protocol::messages::fetch_response::FetchResponse;
use klamm_records::Batches;
use parking_lot::Mutex;

use crate::copy_budget::{CopyBudget, Reservation};

pub(super) struct FetchPacer {
    budget: Arc<Mutex<CopyBudget>>,
    /// The preferred size of the next fetch.
    size_bytes: u64,
    reservation: Option<Reservation>,
    /// Whether the throttle has delayed the current reservation.
    has_waited: bool,
}

pub(super) enum Turn {
    Wait(Duration),
    Fetch { max_bytes: i32 },
}

/// The size of the records in a fetch response.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Received {
    bytes: u64,
    /// The part of `bytes` that is in truncated batches, which must be fetched again.
    wasted_bytes: u64,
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

impl FetchPacer {
    pub(super) fn new(budget: Arc<Mutex<CopyBudget>>) -> Self {
        Self {
            budget,
            size_bytes: 0,
            reservation: None,
            has_waited: false,
        }
    }

    /// Returns whether a fetch of `partitions` partitions may be sent now. Call [`Self::finish`] after the fetch.
    pub(super) fn turn(&mut self, partitions: usize, max_bytes: i32, now: Monotonic) -> Turn {
        let mut budget = self.budget.lock();
        let reservation = self.reservation.get_or_insert_with(|| {
            let interval_bytes = budget.bytes_in(INTERVAL_MIN) as u64;
            let bytes_min = BYTES_MIN
                .max(interval_bytes)
                .max(partitions as u64 * PARTITION_BYTES_MIN);
            // Without this bound, a large fetch could still follow after the rate was lowered.
            let preferred = self.size_bytes.min(budget.bytes_in(INTERVAL_MAX) as u64);
            budget.reserve(preferred.max(bytes_min).min(max_bytes.unsigned_abs().into()), now)
        });
        if let Some(time) = budget.wait_time(reservation, now) {
            self.has_waited = true;
            return Turn::Wait(time);
        }
        Turn::Fetch {
            max_bytes: reservation.bytes.try_into().unwrap_or(max_bytes),
        }
    }

    /// Charges the result of a fetch to the budget, and adapts the size of the next fetch.
    pub(super) fn finish(&mut self, received: Received) {
        let Some(reservation) = self.reservation.take() else {
            return;
        };
        self.budget.lock().settle(&reservation, received.bytes);
        let has_waited = std::mem::take(&mut self.has_waited);
        let is_too_small = received.wasted_bytes > received.bytes / WASTE_DIVISOR || !has_waited;
        let size = reservation.bytes;
        self.size_bytes = match received.bytes {
            0 => size,
            _ if is_too_small => size + size / 4,
            _ => size - size / 8,
        };
    }
}

impl Drop for FetchPacer {
    fn drop(&mut self) {
        self.finish(Received::default());
    }
}

const BYTES_MIN: u64 = 64 << 10;
/// The minimum size per partition, because the cost of a request grows with its partitions.
const PARTITION_BYTES_MIN: u64 = 4 << 10;
/// A fetch is as large as the bytes that the rate allows in a time between these two.
const INTERVAL_MIN: Duration = Duration::from_millis(2);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The size grows while more than this fraction of a response is wasted.
const WASTE_DIVISOR: u64 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: u64 = 50_000_000;

    /// Copies for a minute from a leader that truncates the last batch of a response, as Apache Kafka does. Returns the
    /// percentage of the rate that was copied, and the size of the largest response.
    fn copy(round_trip: Duration, batch_bytes: u64) -> (u64, u64) {
        let mut budget = CopyBudget::new(Duration::from_secs(11));
        budget.set_rate(Some(RATE));
        let mut pacer = FetchPacer::new(Arc::new(Mutex::new(budget)));
        let (mut now, mut copied, mut largest) = (Monotonic(0), 0, 0);
        while now < Monotonic(60_000_000_000) {
            now = now.plus(match pacer.turn(1, 10 << 20, now) {
                Turn::Wait(time) => time,
                Turn::Fetch { max_bytes } => {
                    let bytes = batch_bytes.max(max_bytes as u64);
                    let wasted_bytes = bytes % batch_bytes;
                    pacer.finish(Received { bytes, wasted_bytes });
                    (copied, largest) = (copied + bytes - wasted_bytes, largest.max(bytes));
                    round_trip
                }
            });
        }
        (copied * 100 / (RATE * 60), largest)
    }

    #[test]
    fn a_near_leader_gets_small_fetches() {
        let (percent, largest) = copy(Duration::from_micros(300), 1000);
        assert!(percent >= 99 && largest < 200_000, "{percent} {largest}");
    }

    #[test]
    fn the_rate_is_reached_with_any_round_trip_time_and_batch_size() {
        for round_trip_ms in [1, 10, 100] {
            for batch_bytes in [100, 16_384, 60_000, 1_000_000] {
                let (percent, _) = copy(Duration::from_millis(round_trip_ms), batch_bytes);
                assert!((85..=100).contains(&percent), "{round_trip_ms} {batch_bytes} {percent}");
            }
        }
    }
}
