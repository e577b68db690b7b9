//! When a partition's records arrived at this broker, for the consumer lag in time. Producers choose the timestamps of records,
//! so those cannot show how long a record has waited.
//!
//! The history is a curve from offsets to times, which is linear between its points. It gains points at most once a second, and
//! loses the point that changes it least in proportion to that point's age. It is not stored, so for older records only the
//! modification time of their segment is known.

use std::ops::ControlFlow;

use klamm_types::{Offset, Timestamp};

use super::{Isolation, Partition, ReadRequest};

#[derive(Debug)]
pub(super) struct ArrivalHistory {
    points: Vec<Point>,
    /// The last record of the log. It follows `points`.
    last: Point,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Point {
    offset: i64,
    ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitTime {
    pub ms: i64,
    /// Whether the record is older than the history, and may have waited longer.
    pub is_lower_limit: bool,
}

impl ArrivalHistory {
    pub(super) fn new(end: Offset, modified: Timestamp) -> Self {
        Self {
            points: Vec::new(),
            last: Point {
                offset: end.0 - 1,
                ms: modified.0,
            },
        }
    }

    /// Records an append from `first` up to `end`. A follower that `is_late` receives old records, so their time is no point.
    pub(super) fn record(&mut self, first: Offset, end: Offset, now: Timestamp, is_late: bool) {
        if first.0 != self.last.offset + 1 {
            // The log was truncated, or starts again at another offset.
            self.points.retain(|point| point.offset < first.0 - 1);
            self.last.offset = first.0 - 1;
        }
        let ms = now.0.max(self.last.ms);
        if !is_late && self.points.last().is_none_or(|point| ms - point.ms >= RESOLUTION_MS) {
            for point in [self.last, Point { offset: first.0, ms }] {
                if self.points.last().is_none_or(|previous| previous.offset < point.offset) {
                    self.push(point);
                }
            }
        }
        self.last = Point { offset: end.0 - 1, ms };
    }

    fn push(&mut self, point: Point) {
        if self.points.len() == POINTS_MAX {
            let error = |[before, middle, after]: &[Point; 3]| {
                let shift = interpolate(*before, *after, middle.offset) - middle.ms;
                shift.abs() as f64 / (point.ms - middle.ms).max(1) as f64
            };
            let errors = self.points.array_windows().map(error).enumerate();
            let least = errors.min_by(|a, b| a.1.total_cmp(&b.1));
            self.points.remove(least.map_or(0, |(index, _)| index + 1));
        }
        self.points.push(point);
    }

    /// Returns the time at which a record arrived, or else a time by which it had arrived.
    fn find_time(&self, offset: i64) -> Result<i64, i64> {
        let index = self.points.partition_point(|point| point.offset <= offset);
        let after = self.points.get(index).copied().unwrap_or(self.last);
        let before = self.points[..index].last().ok_or(after.ms)?;
        Ok(interpolate(*before, after, offset))
    }

    /// Counts the offsets that arrived after `ms`.
    fn count_since(&self, ms: i64) -> i64 {
        if self.last.ms <= ms {
            return 0;
        }
        let swap = |point: Point| Point {
            offset: point.ms,
            ms: point.offset,
        };
        let index = self.points.partition_point(|point| point.ms <= ms);
        let after = self.points.get(index).copied().unwrap_or(self.last);
        let before = self.points[..index].last();
        self.last.offset - before.map_or(after.offset, |before| interpolate(swap(*before), swap(after), ms))
    }
}

fn interpolate(before: Point, after: Point, offset: i64) -> i64 {
    let share = (offset - before.offset) as f64 / (after.offset - before.offset).max(1) as f64;
    before.ms + ((after.ms - before.ms) as f64 * share.min(1.0)) as i64
}

/// The arrival times of a partition's records.
pub struct Arrivals<'a>(pub &'a Partition);

impl Arrivals<'_> {
    /// Returns how long the first record from `offset` on has been in the log. It may read from the disk.
    pub fn wait_time(&self, offset: Offset, now: Timestamp) -> WaitTime {
        let wait = self.look_up_wait_time(offset, now);
        // A consumer of a transactional topic often commits the offset of a marker.
        if wait.ms >= RESOLUTION_MS && !self.0.is_disk_hung() {
            self.look_up_wait_time(self.skip_markers(offset), now)
        } else {
            wait
        }
    }

    /// Counts the records and transaction markers that arrived after `since`.
    pub fn count_since(&self, since: Timestamp) -> i64 {
        self.0.state.lock().arrivals.count_since(since.0)
    }

    fn look_up_wait_time(&self, offset: Offset, now: Timestamp) -> WaitTime {
        let state = self.0.state.lock();
        let offset = state
            .log
            .as_ref()
            .map_or(offset, |log| offset.max(log.log_start_offset()));
        let arrival = match state.log.as_ref().filter(|log| offset < log.high_watermark()) {
            None => Ok(now.0),
            Some(log) => state.arrivals.find_time(offset.0).map_err(|ms| {
                let modified = log.segments().sealed_modified(offset).filter(|time| time.0 > 0);
                modified.map_or(ms, |time| time.0.min(ms))
            }),
        };
        WaitTime {
            ms: (now.0 - arrival.unwrap_or_else(|ms| ms)).max(0),
            is_lower_limit: arrival.is_err(),
        }
    }

    fn skip_markers(&self, mut offset: Offset) -> Offset {
        let is_local = self
            .0
            .state
            .lock()
            .log()
            .is_ok_and(|log| offset >= log.local_start_offset());
        let request = ReadRequest::new(offset, MARKER_BYTES_MAX, Isolation::ReadUncommitted);
        if let Some(region) = is_local.then(|| self.0.read(request).ok()?.region).flatten() {
            // After a failed read, the marker counts as a record. The group's own fetch reports the failure.
            let _ = region.visit_headers(|_, header| {
                if !header.is_control() {
                    offset = offset.max(header.base_offset());
                    return ControlFlow::Break(());
                }
                offset = header.next_offset();
                ControlFlow::Continue(())
            });
        }
        offset
    }
}

const RESOLUTION_MS: i64 = 1000;
const POINTS_MAX: usize = 64;
/// About 200 markers.
const MARKER_BYTES_MAX: u32 = 16 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    /// Appends ten records at each of these times, and returns the history.
    fn append_at(times: &[i64]) -> ArrivalHistory {
        let mut history = ArrivalHistory::new(Offset(0), Timestamp(0));
        for (first, ms) in (0..).step_by(10).zip(times) {
            history.record(Offset(first), Offset(first + 10), Timestamp(*ms), false);
        }
        history
    }

    #[test]
    fn the_error_is_a_second_or_a_fraction_of_the_age() {
        let steady = Vec::from_iter((1..500_000).map(|index| index * 100));
        let bursts = Vec::from_iter((1..500_000).map(|index| index / 500 * 600_000 + index % 500 * 20));
        for (times, percent) in [(steady, 2), (bursts, 15)] {
            let history = append_at(&times);
            let now = times[times.len() - 1];
            assert!(history.points.len() <= POINTS_MAX);
            for (offset, ms) in (5..).step_by(10).zip(&times) {
                let error = (history.find_time(offset).unwrap() - ms).abs();
                assert!(error <= RESOLUTION_MS + (now - ms) * percent / 100, "{error} at {ms}");
            }
        }
    }

    #[test]
    fn a_pause_does_not_age_the_next_record() {
        let history = append_at(&[1_000, 3_600_000]);
        assert_eq!(
            [9, 10].map(|offset| history.find_time(offset)),
            [Ok(1_000), Ok(3_600_000)]
        );
        assert_eq!([0, 5_000, 3_600_000].map(|ms| history.count_since(ms)), [20, 10, 0]);
    }

    #[test]
    fn records_from_before_a_restart_or_a_catch_up_have_only_a_limit() {
        let mut history = ArrivalHistory::new(Offset(100), Timestamp(5_000));
        assert_eq!(history.find_time(50), Err(5_000));
        history.record(Offset(100), Offset(200), Timestamp(9_000), true);
        history.record(Offset(200), Offset(210), Timestamp(20_000), false);
        assert_eq!(
            [150, 205].map(|offset| history.find_time(offset)),
            [Err(9_000), Ok(20_000)]
        );
    }

    #[test]
    fn a_truncation_forgets_the_removed_records() {
        let mut history = append_at(&[1_000, 5_000, 9_000]);
        history.record(Offset(10), Offset(40), Timestamp(60_000), false);
        assert_eq!(
            [0, 15, 35].map(|offset| history.find_time(offset)),
            [Ok(1_000), Ok(60_000), Ok(60_000)]
        );
    }
}
