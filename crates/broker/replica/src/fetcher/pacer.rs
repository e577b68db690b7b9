//! Gives a catch-up fetcher its turns on the broker's copy budget.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::Monotonic;
use parking_lot::Mutex;

use super::fetch_size::{FetchSize, Received};
use crate::fetcher::copy_budget::{CopyBudget, Ticket};

pub(super) struct FetchPacer {
    budget: Arc<Mutex<CopyBudget>>,
    size: Arc<Mutex<FetchSize>>,
    ticket: Option<Ticket>,
    /// Whether the throttle has delayed the current ticket.
    has_waited: bool,
    /// The size limit of the last fetch.
    requested_bytes: u64,
}

pub(super) enum Turn {
    Wait(Duration),
    Fetch { max_bytes: i32 },
}

impl FetchPacer {
    pub(super) fn new(budget: &Arc<Mutex<CopyBudget>>, size: &Arc<Mutex<FetchSize>>) -> Self {
        Self {
            budget: budget.clone(),
            size: size.clone(),
            ticket: None,
            has_waited: false,
            requested_bytes: 0,
        }
    }

    /// Returns whether a fetch of `partitions` partitions may be sent now. Call [`Self::finish`] after the fetch.
    pub(super) fn turn(&mut self, partitions: usize, max_bytes: i32, now: Monotonic) -> Turn {
        let mut budget = self.budget.lock();
        let ticket = self.ticket.get_or_insert_with(|| budget.ticket(now));
        if let Some(time) = budget.wait_time(ticket, now) {
            self.has_waited = true;
            return Turn::Wait(time);
        }
        let bytes = self.size.lock().bytes(&budget, partitions, now);
        let max_bytes = max_bytes.min(bytes.try_into().unwrap_or(i32::MAX));
        self.requested_bytes = max_bytes.unsigned_abs().into();
        Turn::Fetch { max_bytes }
    }

    /// Charges the result of a fetch to the budget, and adapts the size of the next fetch.
    pub(super) fn finish(&mut self, received: Received, now: Monotonic) {
        if let Some(ticket) = self.ticket.take() {
            self.budget.lock().settle(&ticket, received.bytes, now);
            let has_waited = std::mem::take(&mut self.has_waited);
            self.size.lock().adapt(self.requested_bytes, received, has_waited, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: u64 = 50_000_000;

    /// Copies for a minute from leaders that truncate the last batch of a response, as Apache Kafka does. Each leader is a
    /// round-trip time in microseconds and a batch size, which is 0 if it sends nothing. Returns the percentage of the rate
    /// that was copied from each leader, and the size of the largest response.
    fn copy<const N: usize>(leaders: [(u64, u64); N]) -> ([u64; N], u64) {
        let budget = Arc::new(Mutex::new(CopyBudget::new(Duration::from_secs(11))));
        budget.lock().set_rate(Some(RATE));
        let size = Arc::default();
        let mut pacers = leaders.map(|_| FetchPacer::new(&budget, &size));
        let mut due = [Monotonic(0); N];
        let mut responses = [None; N];
        let mut copied = [0; N];
        let mut largest = 0;
        while let Some(index) = (0..N)
            .filter(|index| due[*index].0 < 60_000_000_000)
            .min_by_key(|index| due[*index])
        {
            let now = due[index];
            let (round_trip, batch_bytes) = leaders[index];
            if let Some(received) = responses[index].take() {
                pacers[index].finish(received, now);
                copied[index] += received.bytes - received.wasted_bytes;
                largest = largest.max(received.bytes);
            }
            due[index] = now.plus(match pacers[index].turn(1, 10 << 20, now) {
                Turn::Wait(time) => time,
                Turn::Fetch { max_bytes } => {
                    let bytes = batch_bytes.max(max_bytes as u64);
                    let received = bytes
                        .checked_rem(batch_bytes)
                        .map(|wasted_bytes| Received { bytes, wasted_bytes });
                    responses[index] = Some(received.unwrap_or_default());
                    Duration::from_micros(round_trip)
                }
            });
        }
        (copied.map(|bytes| bytes * 100 / (RATE * 60)), largest)
    }

    #[test]
    fn a_near_leader_gets_small_fetches() {
        let ([percent], largest) = copy([(300, 1000)]);
        assert!(percent >= 99 && largest < 200_000, "{percent} {largest}");
    }

    #[test]
    fn the_rate_is_reached_with_any_round_trip_time_and_batch_size() {
        for round_trip in [1000, 10_000, 100_000] {
            for batch_bytes in [100, 16_384, 60_000, 1_000_000] {
                let ([percent], _) = copy([(round_trip, batch_bytes)]);
                assert!((85..=100).contains(&percent), "{round_trip} {batch_bytes} {percent}");
            }
        }
    }

    #[test]
    fn a_throttled_leader_does_not_slow_down_the_copy_from_another() {
        let ([_, percent], _) = copy([(100_000, 0), (300, 1000)]);
        assert!(percent >= 99, "{percent}");
    }

    #[test]
    fn large_batches_get_no_larger_share() {
        let (percents, _) = copy([(300, 1_000_000), (300, 16_384), (300, 100)]);
        assert!(
            percents.iter().all(|percent| (28..=38).contains(percent)),
            "{percents:?}"
        );
    }
}
