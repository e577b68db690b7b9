//! Measures how long a node takes to apply committed metadata, from the offsets that each readiness probe observes.

use std::time::Duration;

use klamm_io::Monotonic;
use klamm_types::Offset;

#[derive(Debug, Default)]
pub(crate) struct MetadataProgress {
    /// A high watermark that the node had not reached, and the time at which it was observed.
    pending: Option<(Offset, Monotonic)>,
}

impl MetadataProgress {
    /// Returns the time for which a committed record has at least been waiting. `applied` is the last applied offset.
    pub(crate) fn observe(&mut self, now: Monotonic, applied: Offset, high_watermark: Offset) -> Duration {
        let is_pending = |(end, _): &(Offset, Monotonic)| applied.0 < end.0.saturating_sub(1);
        self.pending = self.pending.into_iter().chain([(high_watermark, now)]).find(is_pending);
        self.pending.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_only_while_the_same_record_is_waiting() {
        let mut progress = MetadataProgress::default();
        let probes = [
            (9, 10, 0),
            (9, 10, 0),
            (9, 20, 0),
            (19, 30, 0),
            (28, 40, 1),
            (28, 50, 2),
            (49, 50, 0),
        ];
        for (now, (applied, high_watermark, expected)) in (0..).zip(probes) {
            let delay = progress.observe(Monotonic(now), Offset(applied), Offset(high_watermark));
            assert_eq!(delay, Duration::from_nanos(expected), "probe {now}");
        }
    }
}
