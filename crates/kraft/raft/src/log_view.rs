//! The quorum's view of the local log: offsets, epochs and snapshot IDs, but no records.

use std::collections::BTreeMap;

use klamm_types::{LeaderEpoch, Offset};

use crate::StartError;

/// A position in the log: an end offset and the epoch of the record before it. Also used as a snapshot ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub struct OffsetAndEpoch {
    pub offset: Offset,
    pub epoch: LeaderEpoch,
}

impl OffsetAndEpoch {
    pub const fn new(offset: Offset, epoch: LeaderEpoch) -> Self {
        Self { offset, epoch }
    }
}

/// A high watermark that a node has seen, in a form that remains valid after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct CommitPoint {
    /// The high watermark and the epoch of the record before it.
    pub end: OffsetAndEpoch,
    /// The node's epoch at that time. Only the leaders of this and later epochs must have the committed records.
    pub observed_in: LeaderEpoch,
}

/// The state of the log, including appends that were accepted but are not written yet.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct LogView {
    start: Offset,
    end: Offset,
    /// The start offset of each epoch.
    epochs: BTreeMap<LeaderEpoch, Offset>,
    /// Complete snapshots and their sizes in bytes.
    snapshots: BTreeMap<OffsetAndEpoch, u64>,
}

/// The result of comparing a replica's fetch position with this log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchValidation {
    /// The replica's log is a prefix of this one.
    Valid,
    /// The logs diverge at or before this position.
    Diverging(OffsetAndEpoch),
    /// This log no longer has the records that the replica needs, so it must fetch this snapshot.
    Snapshot(OffsetAndEpoch),
}

impl LogView {
    /// Creates a view. `epochs` lists the log's leader epochs with their start offsets.
    pub fn new(
        start: Offset,
        end: Offset,
        epochs: impl IntoIterator<Item = (LeaderEpoch, Offset)>,
        snapshots: impl IntoIterator<Item = (OffsetAndEpoch, u64)>,
    ) -> Self {
        Self {
            start,
            end,
            epochs: epochs.into_iter().collect(),
            snapshots: snapshots.into_iter().collect(),
        }
    }

    /// Returns an offset below which this log's records are known to be committed, because a snapshot or one of `points`
    /// covers them.
    ///
    /// A log that is not synced can lose its tail, or get a truncated tail back. A point therefore counts only up to the
    /// log's last record of the point's epoch, which proves that the log matches the committed one up to that record.
    pub fn committed(&self, points: &[CommitPoint]) -> Offset {
        let matching = points.iter().filter_map(|point| {
            let start = self.epochs.get(&point.end.epoch)?;
            let end = self.end_of_epoch(point.end.epoch).offset;
            (*start < end).then_some(end.min(point.end.offset))
        });
        let snapshots = self.snapshots.keys().map(|id| id.offset);
        snapshots.chain(matching).fold(self.start, Offset::max)
    }

    /// Returns the epoch of the record before `offset`, or `None` if the log does not have that record.
    pub(crate) fn epoch_before(&self, offset: Offset) -> Option<LeaderEpoch> {
        let entry = self.epochs.iter().rev().find(|(_, start)| **start < offset);
        entry.map(|(epoch, _)| *epoch)
    }

    /// Validates the epochs loaded from disk: no epoch may start before its predecessor or after the log end offset.
    pub(crate) fn check(&self) -> Result<(), StartError> {
        let start = self.start;
        let end = self.end;
        let mut before = None;
        for (epoch, epoch_start) in &self.epochs {
            if *epoch_start > end || before.is_some_and(|before| before > *epoch_start) {
                let epoch = *epoch;
                let epoch_start = *epoch_start;
                return Err(StartError::InconsistentEpoch {
                    start,
                    end,
                    epoch,
                    epoch_start,
                });
            }
            before = Some(*epoch_start);
        }
        Ok(())
    }

    pub fn start(&self) -> Offset {
        self.start
    }

    /// Returns the log end offset and the epoch of the last record, or the latest snapshot's epoch if the log is empty.
    pub fn end(&self) -> OffsetAndEpoch {
        let in_log = self.epochs.last_key_value().map(|(epoch, _)| *epoch);
        let in_snapshot = || self.latest_snapshot().map(|id| id.epoch);
        OffsetAndEpoch::new(self.end, in_log.or_else(in_snapshot).unwrap_or_default())
    }

    pub fn latest_snapshot(&self) -> Option<OffsetAndEpoch> {
        self.snapshots.last_key_value().map(|(id, _)| *id)
    }

    pub(crate) fn snapshot_size(&self, id: OffsetAndEpoch) -> Option<u64> {
        self.snapshots.get(&id).copied()
    }

    /// Returns the largest epoch not above `epoch` and its end offset. For an epoch above all known ones, returns the
    /// log end.
    pub(crate) fn end_of_epoch(&self, epoch: LeaderEpoch) -> OffsetAndEpoch {
        let Some((last, _)) = self.epochs.last_key_value() else {
            return self.end();
        };
        if *last <= epoch {
            let epoch = if *last == epoch { epoch } else { self.end().epoch };
            return OffsetAndEpoch::new(self.end, epoch);
        }
        let above = (std::ops::Bound::Excluded(epoch), std::ops::Bound::Unbounded);
        let offset = self.epochs.range(above).next().map_or(self.end, |(_, start)| *start);
        let floor = self.epochs.range(..=epoch).next_back().map(|(epoch, _)| *epoch);
        // If the epoch is below all epochs in the log, only the earliest snapshot can identify the preceding epoch.
        match (floor, self.snapshots.first_key_value()) {
            (None, Some((id, _))) if id.offset == offset => *id,
            (floor, _) => OffsetAndEpoch::new(offset, floor.unwrap_or(epoch)),
        }
    }

    /// Compares this log with that of a replica whose log ends at `offset` with a record of `epoch`.
    pub(crate) fn validate_fetch_offset(&self, offset: Offset, epoch: LeaderEpoch) -> FetchValidation {
        if self.start == Offset::ZERO && offset == Offset::ZERO {
            return FetchValidation::Valid;
        }
        if let (Some((earliest, _)), Some(latest)) = (self.snapshots.first_key_value(), self.latest_snapshot()) {
            let is_before_start =
                offset < self.start || (offset == self.start && epoch != earliest.epoch) || epoch < earliest.epoch;
            if is_before_start {
                return FetchValidation::Snapshot(latest);
            }
        }
        let end = self.end_of_epoch(epoch);
        if end.epoch != epoch || end.offset < offset {
            FetchValidation::Diverging(end)
        } else {
            FetchValidation::Valid
        }
    }

    /// Returns the offset to truncate this log to, given the leader's diverging epoch and end offset.
    pub(crate) fn truncation_offset(&self, diverging: OffsetAndEpoch) -> Offset {
        if diverging.epoch == LeaderEpoch(0) {
            return diverging.offset.min(self.end);
        }
        let local = self.end_of_epoch(diverging.epoch);
        if local.epoch == diverging.epoch {
            local.offset.min(diverging.offset)
        } else {
            local.offset
        }
    }

    /// Returns whether this log is behind the snapshot `id`.
    pub(crate) fn is_behind(&self, id: OffsetAndEpoch) -> bool {
        let log_epoch = self.epochs.last_key_value().map_or(LeaderEpoch(0), |(epoch, _)| *epoch);
        id.epoch > log_epoch || (id.epoch == log_epoch && id.offset > self.end)
    }

    pub(crate) fn append(&mut self, epoch: LeaderEpoch, next_offset: Offset) {
        let end = self.end;
        let last = self.epochs.last_key_value().map(|(last, _)| *last);
        assert!(
            next_offset >= end,
            "an append must not move the log end offset back from {end} to {next_offset}"
        );
        assert!(
            last.is_none_or(|last| last <= epoch),
            "cannot append epoch {epoch} after the later epoch {}",
            last.unwrap_or(epoch)
        );
        if last != Some(epoch) {
            self.epochs.insert(epoch, end);
        }
        self.end = next_offset;
    }

    pub(crate) fn truncate_to(&mut self, offset: Offset) {
        let start = self.start;
        let end = self.end;
        assert!(
            (start..=end).contains(&offset),
            "cannot truncate to offset {offset}, outside the log's range {start} to {end}"
        );
        self.end = offset;
        self.epochs.retain(|_, start| *start < offset);
    }

    pub(crate) fn add_snapshot(&mut self, id: OffsetAndEpoch, size_bytes: u64) {
        self.snapshots.insert(id, size_bytes);
    }

    /// Resets the view to an empty log that starts at the snapshot's end offset.
    pub(crate) fn restart_at(&mut self, id: OffsetAndEpoch, size_bytes: u64) {
        *self = Self::new(id.offset, id.offset, [], [(id, size_bytes)]);
    }

    pub(crate) fn advance_start(&mut self, start: Offset) {
        assert!(
            start <= self.end,
            "the log end offset {} is below the new log start offset {start}",
            self.end
        );
        self.start = self.start.max(start);
        self.snapshots.retain(|id, _| id.offset >= start);
        // An epoch that straddles the new log start offset now starts there.
        let mut retained = BTreeMap::new();
        for (epoch, epoch_start) in std::mem::take(&mut self.epochs).into_iter().rev() {
            let is_last_needed = epoch_start <= start;
            retained.insert(epoch, epoch_start.max(start));
            if is_last_needed {
                break;
            }
        }
        // Drop epochs that start at the log end, because the log contains no records of those epochs.
        retained.retain(|_, epoch_start| *epoch_start < self.end);
        self.epochs = retained;
    }
}

/// Orders by epoch first, then by offset (as Kafka's `OffsetAndEpoch`).
impl Ord for OffsetAndEpoch {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.epoch, self.offset).cmp(&(other.epoch, other.offset))
    }
}

impl PartialOrd for OffsetAndEpoch {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: i64, epoch: i32) -> OffsetAndEpoch {
        OffsetAndEpoch::new(Offset(offset), LeaderEpoch(epoch))
    }

    fn view(start: i64, end: i64, epochs: &[(i32, i64)], snapshots: &[(i64, i32)]) -> LogView {
        LogView::new(
            Offset(start),
            Offset(end),
            epochs
                .iter()
                .map(|(epoch, offset)| (LeaderEpoch(*epoch), Offset(*offset))),
            snapshots.iter().map(|(offset, epoch)| (at(*offset, *epoch), 1)),
        )
    }

    #[test]
    fn a_fetch_offset_is_valid_or_gets_the_diverging_epoch() {
        let log = view(0, 20, &[(1, 0), (3, 10), (4, 15)], &[]);
        let check = |offset, epoch, expected| {
            assert_eq!(log.validate_fetch_offset(Offset(offset), LeaderEpoch(epoch)), expected)
        };
        check(0, 0, FetchValidation::Valid);
        check(5, 1, FetchValidation::Valid);
        check(10, 1, FetchValidation::Valid);
        check(11, 1, FetchValidation::Diverging(at(10, 1)));
        check(12, 2, FetchValidation::Diverging(at(10, 1)));
        check(15, 3, FetchValidation::Valid);
        check(21, 4, FetchValidation::Diverging(at(20, 4)));
        check(20, 5, FetchValidation::Diverging(at(20, 4)));
    }

    #[test]
    fn a_fetch_before_the_log_start_gets_the_latest_snapshot() {
        let log = view(10, 20, &[(3, 10), (4, 15)], &[(10, 2), (15, 3)]);
        let check = |offset, epoch, expected| {
            assert_eq!(log.validate_fetch_offset(Offset(offset), LeaderEpoch(epoch)), expected)
        };
        check(0, 0, FetchValidation::Snapshot(at(15, 3)));
        check(9, 2, FetchValidation::Snapshot(at(15, 3)));
        check(10, 3, FetchValidation::Snapshot(at(15, 3)));
        check(12, 1, FetchValidation::Snapshot(at(15, 3)));
        check(10, 2, FetchValidation::Valid);
        check(12, 2, FetchValidation::Diverging(at(10, 2)));
    }

    #[test]
    fn a_log_is_truncated_where_it_diverged() {
        let log = view(0, 20, &[(1, 0), (3, 10), (5, 15)], &[]);
        let check = |offset, epoch, expected| assert_eq!(log.truncation_offset(at(offset, epoch)), Offset(expected));
        check(8, 0, 8);
        check(8, 1, 8);
        check(12, 1, 10);
        check(12, 2, 10);
        check(13, 3, 13);
        check(30, 3, 15);
        check(30, 4, 15);
        check(18, 5, 18);
    }

    #[test]
    fn a_commit_point_covers_only_the_records_that_match_it() {
        let log = view(0, 20, &[(1, 0), (3, 10), (5, 15)], &[(4, 1)]);
        for (end, expected) in [
            (at(12, 3), 12),
            (at(30, 5), 20),
            (at(18, 3), 15),
            (at(18, 4), 4),
            (at(2, 1), 4),
        ] {
            let observed_in = LeaderEpoch(6);
            assert_eq!(
                log.committed(&[CommitPoint { end, observed_in }]),
                Offset(expected),
                "{end:?}"
            );
        }
    }

    #[test]
    fn advancing_the_log_start_removes_old_epochs_and_snapshots() {
        let mut log = view(0, 20, &[(1, 0), (3, 10), (5, 15)], &[(4, 1), (12, 3)]);
        log.advance_start(Offset(12));
        assert_eq!(log, view(12, 20, &[(3, 12), (5, 15)], &[(12, 3)]));
        log.truncate_to(Offset(12));
        assert_eq!(log.end(), at(12, 3));
        let mut log = view(0, 20, &[(1, 0), (5, 15)], &[(20, 5)]);
        log.advance_start(Offset(20));
        assert_eq!((log.end(), log.start()), (at(20, 5), Offset(20)));
        log.append(LeaderEpoch(6), Offset(22));
        assert_eq!(log.end(), at(22, 6));
    }
}
