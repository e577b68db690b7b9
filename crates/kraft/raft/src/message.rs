//! The quorum's messages as plain values: Vote, BeginQuorumEpoch, EndQuorumEpoch, Fetch, FetchSnapshot (KIP-595,
//! KIP-630, KIP-996), AddRaftVoter, RemoveRaftVoter and UpdateRaftVoter (KIP-853).
//!
//! The owner converts them to and from wire messages. A field that an older message version lacks is `None` or empty.
//! Numbers from the wire are validated by [`crate::Raft`], not by the decoder.

use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset};

use crate::{ControlRecord, Endpoint, LeaderAndEpoch, OffsetAndEpoch, ReplicaKey, VersionRange};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Vote(VoteRequest),
    BeginQuorumEpoch(BeginQuorumEpochRequest),
    EndQuorumEpoch(EndQuorumEpochRequest),
    Fetch(FetchRequest),
    FetchSnapshot(FetchSnapshotRequest),
    AddVoter(AddVoterRequest),
    RemoveVoter(RemoveVoterRequest),
    UpdateVoter(UpdateVoterRequest),
    /// Queries which kraft.version levels the receiver supports. A [`crate::Raft`] sends this but never receives it.
    ApiVersions,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    pub epoch: LeaderEpoch,
    pub candidate: ReplicaKey,
    /// The voter that the request is addressed to.
    pub voter: Option<ReplicaKey>,
    /// The end offset and last epoch of the candidate's log.
    pub end: OffsetAndEpoch,
    /// Whether the request is a pre-vote, which only checks whether the vote would be granted (KIP-996).
    pub is_pre_vote: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeginQuorumEpochRequest {
    pub leader: NodeId,
    pub epoch: LeaderEpoch,
    /// The voter that the request is addressed to.
    pub voter: Option<ReplicaKey>,
    pub leader_endpoints: Vec<Endpoint>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndQuorumEpochRequest {
    pub leader: NodeId,
    pub epoch: LeaderEpoch,
    /// The voters that the resigning leader prefers as successors, ordered from the longest log to the shortest.
    pub preferred_candidates: Vec<ReplicaKey>,
    pub leader_endpoints: Vec<Endpoint>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchRequest {
    pub replica: ReplicaKey,
    pub epoch: LeaderEpoch,
    /// The end offset of the fetching replica's log.
    pub offset: Offset,
    pub last_fetched_epoch: LeaderEpoch,
    /// The replica's high watermark: -1 if unknown, or the maximum offset if the request version lacks the field (KIP-1166).
    pub high_watermark: Offset,
    pub max_wait_ms: i32,
    pub max_bytes: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchSnapshotRequest {
    pub replica: ReplicaKey,
    pub epoch: LeaderEpoch,
    pub id: OffsetAndEpoch,
    pub position: i64,
    pub max_bytes: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddVoterRequest {
    pub voter: ReplicaKey,
    pub endpoints: Vec<Endpoint>,
    /// Whether to respond when the change is committed, rather than when it is appended.
    pub ack_when_committed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoveVoterRequest {
    pub voter: ReplicaKey,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateVoterRequest {
    pub epoch: LeaderEpoch,
    pub voter: ReplicaKey,
    pub endpoints: Vec<Endpoint>,
    pub kraft_versions: VersionRange,
}

/// The fields common to the quorum's responses: an error code and the responder's view of the current leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommonFields {
    pub error: ErrorCode,
    pub leader: LeaderAndEpoch,
    /// The leader's endpoints. The list is empty if the response version lacks the field.
    pub leader_endpoints: Vec<Endpoint>,
}

/// This node's response to another node's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A top-level error that rejects the whole request.
    Rejected(ErrorCode),
    Vote {
        common: CommonFields,
        is_granted: bool,
    },
    BeginQuorumEpoch(CommonFields),
    EndQuorumEpoch(CommonFields),
    Fetch {
        common: CommonFields,
        high_watermark: Option<Offset>,
        log_start: Offset,
        content: FetchContent,
    },
    FetchSnapshot {
        common: CommonFields,
        chunk: Option<SnapshotChunk>,
    },
    AddVoter(VoterChangeResult),
    RemoveVoter(VoterChangeResult),
    UpdateVoter(CommonFields),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchContent {
    Empty,
    /// Send the records from offset `from` to the current log end. The response holds whole batches up to `max_bytes`, but
    /// always at least one batch.
    Records {
        from: Offset,
        max_bytes: i32,
    },
    /// The replica must first truncate its log to where it diverged from the leader's.
    Diverging(OffsetAndEpoch),
    /// The replica must first fetch this snapshot.
    Snapshot(OffsetAndEpoch),
}

/// The range of a snapshot file to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    pub id: OffsetAndEpoch,
    pub size_bytes: u64,
    pub position: u64,
    pub max_bytes: i32,
}

/// The result of a voter change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterChangeResult {
    pub error: ErrorCode,
    pub message: Option<String>,
}

/// Another node's response to this node's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Vote {
        common: CommonFields,
        is_granted: bool,
    },
    BeginQuorumEpoch(CommonFields),
    EndQuorumEpoch(CommonFields),
    Fetch {
        common: CommonFields,
        high_watermark: Option<Offset>,
        content: FetchedContent,
    },
    FetchSnapshot {
        common: CommonFields,
        chunk: Option<FetchedChunk>,
    },
    AddVoter(ErrorCode),
    RemoveVoter(ErrorCode),
    UpdateVoter(CommonFields),
    /// `kraft_versions` is `None` if the responder does not advertise kraft.version.
    ApiVersions {
        error: ErrorCode,
        kraft_versions: Option<VersionRange>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchedContent {
    /// The complete batches that precede the first batch with an invalid checksum. The owner of the `Raft` keeps the bytes
    /// of the batches until it has handled the event.
    Batches(Vec<FetchedBatch>),
    Diverging(OffsetAndEpoch),
    Snapshot(OffsetAndEpoch),
}

/// The batch metadata that the quorum needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedBatch {
    pub base_offset: Offset,
    pub next_offset: Offset,
    pub epoch: LeaderEpoch,
    /// The batch's control records with their offsets.
    pub control: Vec<(Offset, ControlRecord)>,
}

/// A fetched snapshot chunk. The owner keeps its bytes until it has handled the event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchedChunk {
    pub id: OffsetAndEpoch,
    pub size_bytes: i64,
    pub position: i64,
    pub len: u64,
}

/// The reason why a request got no usable response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The connection was refused or closed, so the node is probably down.
    Disconnected,
    /// The request timed out, or its response was malformed.
    NoResponse,
    /// The whole request was rejected with a top-level error.
    Rejected(ErrorCode),
}

impl Response {
    pub(crate) fn common_fields(&self) -> Option<&CommonFields> {
        match self {
            Self::Vote { common, .. }
            | Self::BeginQuorumEpoch(common)
            | Self::EndQuorumEpoch(common)
            | Self::Fetch { common, .. }
            | Self::FetchSnapshot { common, .. }
            | Self::UpdateVoter(common) => Some(common),
            Self::AddVoter(_) | Self::RemoveVoter(_) | Self::ApiVersions { .. } => None,
        }
    }
}

impl VoterChangeResult {
    pub(crate) fn new(error: ErrorCode, message: impl Into<Option<String>>) -> Self {
        Self {
            error,
            message: message.into(),
        }
    }
}
