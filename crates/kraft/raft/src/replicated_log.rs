//! The local log with its durable and committed prefixes.
//!
//! The flushed offset and the high watermark never exceed the log end offset, and the committed offset never decreases.

use klamm_types::{ErrorCode, LeaderEpoch, Offset};

use crate::log_view::FetchValidation;
use crate::message::{CommonFields, FetchContent, FetchRequest, FetchSnapshotRequest, Reply, SnapshotChunk};
use crate::{CommitPoint, Effect, Effects, LogView, OffsetAndEpoch};

/// The replication state of this node's metadata log.
#[derive(Debug)]
pub struct ReplicatedLog {
    /// The high watermark. On a leader, it is `None` until a majority has a record of the leader's epoch. Until then the
    /// leader must not expose even the records that an earlier leader committed, or the high watermark could appear to move
    /// backward.
    high_watermark: Option<Offset>,
    /// The highest high watermark that a leader has reported. It can be above this node's log end offset.
    reported_high_watermark: Offset,
    /// The highest high watermark that this node has seen, including in earlier runs. The log is never truncated below it.
    committed: Offset,
    commit_point: Option<CommitPoint>,
    view: LogView,
    /// The log is on stable storage below this offset.
    flushed: Offset,
}

impl ReplicatedLog {
    /// Starts from a log that is fully synced.
    pub(crate) fn new(view: LogView, commit_points: &[CommitPoint]) -> Self {
        Self {
            high_watermark: None,
            reported_high_watermark: Offset::ZERO,
            committed: view.committed(commit_points),
            commit_point: None,
            flushed: view.end().offset,
            view,
        }
    }

    pub fn start(&self) -> Offset {
        self.view.start()
    }

    /// Returns the log end, including appends that were accepted but are not written yet.
    pub fn end(&self) -> OffsetAndEpoch {
        self.view.end()
    }

    pub fn high_watermark(&self) -> Option<Offset> {
        self.high_watermark
    }

    /// Returns the latest high watermark of this run, which the owner stores for [`crate::RaftStart::commit_points`].
    pub fn commit_point(&self) -> Option<CommitPoint> {
        self.commit_point
    }

    /// Returns the highest high watermark that a leader has reported, which this node may not have fetched yet.
    pub fn reported_high_watermark(&self) -> Offset {
        self.reported_high_watermark
    }

    pub(crate) fn committed(&self) -> Offset {
        self.committed
    }

    pub(crate) fn flushed(&self) -> Offset {
        self.flushed
    }

    pub(crate) fn view(&self) -> &LogView {
        &self.view
    }

    pub(crate) fn append(&mut self, epoch: LeaderEpoch, next_offset: Offset) {
        self.view.append(epoch, next_offset);
    }

    /// Appends `count` records as the leader of `epoch`, and returns their base offset.
    pub(crate) fn append_as_leader(&mut self, epoch: LeaderEpoch, count: usize) -> Offset {
        let base_offset = self.end().offset;
        self.append(epoch, base_offset + i64::try_from(count).unwrap_or(i64::MAX));
        base_offset
    }

    /// Records that the log is synced up to `end`. Returns whether the flushed offset has advanced.
    pub(crate) fn record_flush(&mut self, end: Offset) -> bool {
        let log_end = self.end().offset;
        assert!(
            end <= log_end,
            "the flushed offset {end} is past the log end offset {log_end}"
        );
        let has_advanced = self.flushed < end;
        self.flushed = self.flushed.max(end);
        has_advanced
    }

    pub(crate) fn truncate_to(&mut self, offset: Offset) {
        self.view.truncate_to(offset);
        self.flushed = self.flushed.min(offset);
    }

    pub(crate) fn advance_start(&mut self, start: Offset) {
        self.view.advance_start(start);
    }

    pub(crate) fn add_snapshot(&mut self, id: OffsetAndEpoch, size_bytes: u64) {
        self.view.add_snapshot(id, size_bytes);
    }

    /// Replaces the log with a durable snapshot.
    pub(crate) fn restart_at(&mut self, id: OffsetAndEpoch, size_bytes: u64) {
        self.view.restart_at(id, size_bytes);
        self.flushed = id.offset;
    }

    /// Hides the high watermark until this node, as the new leader, commits a record of its own epoch.
    pub(crate) fn clear_high_watermark(&mut self) {
        self.high_watermark = None;
    }

    pub(crate) fn record_reported_high_watermark(&mut self, reported: Option<Offset>) {
        self.reported_high_watermark = self.reported_high_watermark.max(reported.unwrap_or(Offset::ZERO));
    }

    /// Raises the high watermark, and returns whether it has changed. A lower offset is ignored, because committed records
    /// must stay committed. The offset replicated on a majority can decrease right after a voter change.
    pub(crate) fn advance_high_watermark(
        &mut self,
        offset: Offset,
        observed_in: LeaderEpoch,
        effects: &mut Effects,
    ) -> bool {
        if offset < self.committed || self.high_watermark.is_some_and(|current| offset <= current) {
            return false;
        }
        let end = self.view.end().offset;
        assert!(
            offset <= end,
            "the high watermark {offset} is past the log end offset {end}"
        );
        self.high_watermark = Some(offset);
        self.committed = self.committed.max(offset);
        if let Some(epoch) = self.view.epoch_before(offset) {
            self.commit_point = Some(CommitPoint {
                end: OffsetAndEpoch { offset, epoch },
                observed_in,
            });
        }
        effects.push(Effect::HighWatermark(offset));
        true
    }

    /// Advances the high watermark to the leader's, capped at the local log end offset.
    pub(crate) fn follow_high_watermark(&mut self, offset: Offset, observed_in: LeaderEpoch, effects: &mut Effects) {
        self.advance_high_watermark(offset.min(self.end().offset), observed_in, effects);
    }

    /// Compares the replica's log with the leader's. A replica with an empty log gets the latest snapshot, unless that
    /// is the bootstrap snapshot written by formatting.
    pub(crate) fn validate_fetch_offset(&self, request: &FetchRequest) -> FetchValidation {
        match self.view.latest_snapshot() {
            Some(id) if request.offset == Offset::ZERO && id != OffsetAndEpoch::default() => {
                FetchValidation::Snapshot(id)
            }
            _ => self
                .view
                .validate_fetch_offset(request.offset, request.last_fetched_epoch),
        }
    }

    /// Returns the records from a valid fetch offset to the log end.
    pub(crate) fn records_for(&self, request: &FetchRequest) -> FetchContent {
        if request.offset >= self.end().offset {
            return FetchContent::Empty;
        }
        FetchContent::Records {
            from: request.offset,
            max_bytes: request.max_bytes,
        }
    }

    /// Builds a Fetch response. An error response has no high watermark.
    pub(crate) fn fetch_reply(&self, common: CommonFields, content: FetchContent) -> Reply {
        Reply::Fetch {
            high_watermark: self.high_watermark.filter(|_| common.error == ErrorCode::NONE),
            log_start: self.start(),
            common,
            content,
        }
    }

    pub(crate) fn snapshot_chunk(&self, request: &FetchSnapshotRequest) -> Result<SnapshotChunk, ErrorCode> {
        // The bootstrap snapshot is never served: the first leader writes its contents to the log.
        let size_bytes = self
            .view
            .snapshot_size(request.id)
            .filter(|_| request.id != OffsetAndEpoch::default())
            .ok_or(ErrorCode::SNAPSHOT_NOT_FOUND)?;
        let position = u64::try_from(request.position)
            .ok()
            .filter(|position| *position < size_bytes)
            .ok_or(ErrorCode::POSITION_OUT_OF_RANGE)?;
        Ok(SnapshotChunk {
            id: request.id,
            size_bytes,
            position,
            max_bytes: request.max_bytes,
        })
    }
}
