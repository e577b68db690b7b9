//! FetchSnapshot: a replica that lags too far behind fetches a snapshot in chunks (KIP-630).

use klamm_types::ErrorCode;

use crate::message::{CommonFields, FetchSnapshotRequest, FetchedChunk, Reply};
use crate::role::{Role, SnapshotDownload};
use crate::{Effect, Effects, KRaftVersion, OffsetAndEpoch, Raft, VoterSet};

impl Raft {
    pub(crate) fn on_fetch_snapshot(&mut self, now: u64, request: &FetchSnapshotRequest) -> Reply {
        let chunk = match self.check_leader_request(request.epoch) {
            ErrorCode::NONE => self.log.snapshot_chunk(request),
            error => Err(error),
        };
        let (error, chunk) = match chunk {
            Ok(chunk) => {
                self.role
                    .record_voter_fetch(request.replica, now, &self.config.timeouts);
                (ErrorCode::NONE, Some(chunk))
            }
            Err(error) => (error, None),
        };
        Reply::FetchSnapshot {
            common: self.state.common_fields(error),
            chunk,
        }
    }

    pub(super) fn on_fetch_snapshot_response(
        &mut self,
        now: u64,
        common: CommonFields,
        chunk: Option<FetchedChunk>,
        effects: &mut Effects,
    ) -> bool {
        let Role::Follower(follower) = &mut self.role else {
            return false;
        };
        let Some(download) = follower.snapshot_download else {
            return false;
        };
        let next = chunk
            .filter(|_| common.error == ErrorCode::NONE)
            .and_then(|chunk| download.advance(chunk));
        // If the leader no longer has the snapshot or sends the wrong chunk, go back to fetching the log.
        follower.snapshot_download = next;
        self.record_leader_contact(now);
        let Some(next) = next else {
            return common.error == ErrorCode::SNAPSHOT_NOT_FOUND;
        };
        let id = next.id;
        let position = download.position;
        self.emit(Effect::WriteSnapshot { id, position }, effects);
        if next.is_installing {
            self.emit(Effect::InstallSnapshot(id), effects);
        }
        true
    }

    pub(crate) fn on_snapshot_installed(
        &mut self,
        now: u64,
        id: OffsetAndEpoch,
        size_bytes: u64,
        kraft_version: Option<KRaftVersion>,
        voters: Option<VoterSet>,
        effects: &mut Effects,
    ) {
        self.log.restart_at(id, size_bytes);
        self.membership.restart_at(id.offset, kraft_version, voters);
        self.role.end_snapshot_download(id);
        self.record_leader_contact(now);
        self.log.follow_high_watermark(id.offset, self.state.epoch(), effects);
    }
}

impl SnapshotDownload {
    /// Returns the download state after this chunk, or `None` if it is not the requested chunk.
    fn advance(self, chunk: FetchedChunk) -> Option<Self> {
        let size = u64::try_from(chunk.size_bytes).ok()?;
        let position = self.position.checked_add(chunk.len)?;
        let is_next = chunk.id == self.id && u64::try_from(chunk.position) == Ok(self.position);
        (is_next && chunk.len > 0 && position <= size && !self.is_installing).then_some(Self {
            id: self.id,
            position,
            is_installing: position == size,
        })
    }
}
