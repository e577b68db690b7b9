//! Fetch: replicates the log, reports each replica's progress to the leader, and lets other nodes discover the leader.

use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset};

use crate::log_view::FetchValidation;
use crate::message::{CommonFields, FetchContent, FetchRequest, FetchedBatch, FetchedContent, Reply};
use crate::role::{ParkedFetch, Role, SnapshotDownload};
use crate::{Effect, Effects, Fault, OffsetAndEpoch, Raft, RequestId};

impl Raft {
    /// Handles a Fetch request. Returns `None` if the request is parked until there is new data.
    pub(crate) fn on_fetch(
        &mut self,
        now: u64,
        id: RequestId,
        request: FetchRequest,
        effects: &mut Effects,
    ) -> Option<Reply> {
        let is_invalid = request.max_wait_ms < 0
            || request.offset < Offset::ZERO
            || request.last_fetched_epoch < LeaderEpoch(0)
            || request.last_fetched_epoch > request.epoch;
        if is_invalid {
            return Some(self.empty_fetch(ErrorCode::INVALID_REQUEST));
        }
        let content = match self.fetch(now, &request, effects) {
            Ok(content) => content,
            Err(error) => return Some(self.empty_fetch(error)),
        };
        let is_current = self.log.high_watermark() <= Some(request.high_watermark);
        let is_parked = request.max_wait_ms > 0 && content == FetchContent::Empty && is_current;
        if is_parked
            && let Role::Leader(leader) = &mut self.role
            && leader.parked.len() < PARKED_FETCHES_MAX
        {
            let wait = u64::try_from(request.max_wait_ms).unwrap_or(0);
            let deadline = now.saturating_add(wait);
            leader.parked.push(ParkedFetch { id, request, deadline });
            return None;
        }
        Some(self.log.fetch_reply(self.state.common_fields(ErrorCode::NONE), content))
    }

    fn fetch(&mut self, now: u64, request: &FetchRequest, effects: &mut Effects) -> Result<FetchContent, ErrorCode> {
        let error = self.check_leader_request(request.epoch);
        if error != ErrorCode::NONE {
            return Err(error);
        }
        if request.replica.id == self.config.local.key.id {
            return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        }
        Ok(match self.log.validate_fetch_offset(request) {
            FetchValidation::Snapshot(id) => FetchContent::Snapshot(id),
            FetchValidation::Diverging(end) => FetchContent::Diverging(end),
            FetchValidation::Valid => {
                self.record_fetch_progress(now, request, effects);
                self.log.records_for(request)
            }
        })
    }

    /// Records the progress of a replica whose log is a prefix of the leader's. Ignores consumers, which have no replica ID.
    fn record_fetch_progress(&mut self, now: u64, request: &FetchRequest, effects: &mut Effects) {
        if request.replica.id < NodeId(0) {
            return;
        }
        let end = self.log.end().offset;
        if let Role::Leader(leader) = &mut self.role {
            leader.record_fetch(request.replica, now, request.offset, end);
        }
        self.role
            .record_voter_fetch(request.replica, now, &self.config.timeouts);
        self.advance_high_watermark(now, effects);
    }

    pub(crate) fn empty_fetch(&self, error: ErrorCode) -> Reply {
        self.log
            .fetch_reply(self.state.common_fields(error), FetchContent::Empty)
    }

    pub(super) fn on_fetch_response(
        &mut self,
        now: u64,
        common: CommonFields,
        high_watermark: Option<Offset>,
        content: FetchedContent,
        effects: &mut Effects,
    ) -> bool {
        let Role::Follower(follower) = &self.role else {
            return false;
        };
        // Ignore a Fetch response that arrives during a snapshot download. It is a late response to an earlier Fetch that
        // reached the same leader by another route, and applying it would move the log and the high watermark past the
        // snapshot.
        if common.error != ErrorCode::NONE || follower.snapshot_download.is_some() {
            return false;
        }
        self.log.record_reported_high_watermark(high_watermark);
        let is_useful = match content {
            FetchedContent::Diverging(end) => self.truncate(end, effects),
            FetchedContent::Snapshot(id) => self.start_snapshot_download(id),
            FetchedContent::Batches(batches) => {
                let is_fully_appended = self.append_fetched(&batches, effects);
                if let Some(high_watermark) = high_watermark {
                    self.log
                        .follow_high_watermark(high_watermark, self.state.epoch(), effects);
                }
                is_fully_appended
            }
        };
        // Even an unusable response shows that the leader is alive.
        self.record_leader_contact(now);
        is_useful
    }

    fn truncate(&mut self, diverging: OffsetAndEpoch, effects: &mut Effects) -> bool {
        if diverging.offset < Offset::ZERO || diverging.epoch < LeaderEpoch(0) {
            return false;
        }
        let offset = self.log.view().truncation_offset(diverging);
        #[cfg(test)]
        let offset = if self.has_injected_bug(crate::simulator::InjectedBug::TruncatesCommitted) {
            self.log.view().end_of_epoch(LeaderEpoch(diverging.epoch.0 / 2)).offset
        } else {
            offset
        };
        let is_below_committed = offset < self.log.committed();
        #[cfg(test)]
        let is_below_committed =
            is_below_committed && !self.has_injected_bug(crate::simulator::InjectedBug::TruncatesCommitted);
        if is_below_committed {
            self.fail(Fault::TruncationBelowHighWatermark {
                leader: self.state.leader().unwrap_or(NodeId::NONE),
                epoch: self.state.epoch(),
                offset,
                high_watermark: self.log.committed(),
            });
            return false;
        }
        if offset >= self.log.end().offset {
            return false;
        }
        self.log.truncate_to(offset);
        self.membership.truncate_to(offset);
        self.emit(Effect::Truncate(offset), effects);
        true
    }

    fn start_snapshot_download(&mut self, id: OffsetAndEpoch) -> bool {
        if id.offset < Offset::ZERO || id.epoch < LeaderEpoch(0) || !self.log.view().is_behind(id) {
            return false;
        }
        if id.offset < self.log.committed() {
            self.fail(Fault::SnapshotBelowHighWatermark {
                offset: id.offset,
                epoch: id.epoch,
                high_watermark: self.log.committed(),
            });
            return false;
        }
        if let Role::Follower(follower) = &mut self.role {
            follower.snapshot_download = Some(SnapshotDownload {
                id,
                position: 0,
                is_installing: false,
            });
        }
        true
    }

    /// Appends the leading batches that are contiguous with the log. Returns `false` if any batch was not appended.
    fn append_fetched(&mut self, batches: &[FetchedBatch], effects: &mut Effects) -> bool {
        let is_synced = self.membership.is_voter() || self.config.can_become_voter;
        let mut appended = 0;
        for batch in batches {
            let end = self.log.end();
            let is_contiguous = batch.base_offset == end.offset && batch.next_offset > batch.base_offset;
            if !is_contiguous || batch.epoch < end.epoch || batch.epoch > self.state.epoch() {
                break;
            }
            self.log.append(batch.epoch, batch.next_offset);
            for (offset, record) in &batch.control {
                self.membership.apply(*offset, record);
            }
            appended += 1;
        }
        if appended > 0 {
            if is_synced {
                self.log.record_flush(self.log.end().offset);
            }
            let effect = Effect::AppendFetched {
                batches: appended,
                end: self.log.end().offset,
                is_synced,
            };
            self.emit(effect, effects);
        }
        appended == batches.len()
    }
}

/// The maximum number of Fetch requests that may wait for new data on the leader. Further Fetch requests get an immediate
/// response.
const PARKED_FETCHES_MAX: usize = 4096;
