//! The KRaft consensus protocol as a pure state machine: events in, effects out.
//!
//! [`Raft`] sees the metadata log only as offsets and epochs. It never accesses a clock, a file or a socket, and its
//! state changes only when its owner calls it. [`Effects`] documents the owner's obligations and the durability
//! ordering. `role` has one file per role, `api` has one per API, and `raft/transition.rs` has the role transitions.
//! The state that outlasts a role is in `quorum_state`, `replicated_log`, `membership` and `election_timer`.
//! Random choices derive from a seed, so the same events produce the same effects.

mod api;
mod connections;
mod effects;
mod election;
mod election_state;
mod election_timer;
mod event;
mod log_history;
mod log_view;
mod membership;
pub mod message;
mod quorum_state;
mod raft;
mod random;
mod replica_key;
mod replicated_log;
mod role;
#[cfg(test)]
mod simulator;
mod voter_change;
mod voter_set;

pub use api::UpgradeError;
pub use effects::{ControlRecord, Effect, Effects, Fault, LeaderAndEpoch};
pub use election_state::{ElectionState, ElectionStateError};
pub use event::{CorrelationId, Event, Peer, RequestId};
pub use log_history::LogHistory;
pub use log_view::{CommitPoint, LogView, OffsetAndEpoch};
pub use membership::Membership;
pub use raft::{ProposeError, Raft, RaftConfig, RaftStart, StartError, Timeouts};
pub use replica_key::ReplicaKey;
pub use replicated_log::ReplicatedLog;
pub use role::{ReplicaProgress, RoleName};
pub use voter_set::{Endpoint, KRaftVersion, VersionRange, Voter, VoterSet};
