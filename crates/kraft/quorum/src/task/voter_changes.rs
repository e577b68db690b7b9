//! Defers voter changes until the controller has submitted its pending records.
//!
//! The controller assigns offsets as it processes requests, so a voters record must not be written between that and the
//! append. Instead the status requests a hold, the controller acknowledges it after its last batch, the change is
//! written, and the controller resumes after it. Kafka avoids the problem by assigning offsets under the lock of the
//! accumulator that also takes the voters records.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use klamm_raft::Event;
use klamm_raft::message::{Request, Response};

use super::Quorum;
use crate::error::QuorumError;
use crate::handle::Command;
use crate::peers::PeerResponse;

pub(super) struct DeferredVoterChanges {
    has_controller: Arc<AtomicBool>,
    changes: Vec<DeferredChange>,
    /// The ID of the hold (the pause requested from the controller). It stays set until all deferred voter changes are
    /// done.
    hold: Option<u64>,
    holds_count: u64,
}

enum DeferredChange {
    Command(Command),
    Response(PeerResponse),
}

impl DeferredVoterChanges {
    pub(super) fn new(has_controller: Arc<AtomicBool>) -> Self {
        Self {
            has_controller,
            changes: Vec::new(),
            hold: None,
            holds_count: 0,
        }
    }

    pub(super) fn hold(&self) -> Option<u64> {
        self.hold
    }

    fn push(&mut self, change: DeferredChange) {
        if self.hold.is_none() {
            self.holds_count += 1;
            self.hold = Some(self.holds_count);
        }
        self.changes.push(change);
    }
}

impl Quorum {
    /// Defers a command that may change the voters. Returns the command if it need not wait.
    pub(super) fn defer_command(&mut self, command: Command) -> Option<Command> {
        let writes = match &command {
            Command::Request(_, Request::RemoveVoter(_), _) => true,
            // An update of a static voter is kept only in memory and writes no record, so it does not need to be deferred.
            Command::Request(_, Request::UpdateVoter(_), _) => {
                self.raft.membership().kraft_version().has_dynamic_voters()
            }
            Command::UpgradeKRaftVersion { validate_only, .. } => !validate_only,
            _ => false,
        };
        if !(writes && self.must_defer()) {
            return Some(command);
        }
        self.deferred.push(DeferredChange::Command(command));
        self.publish();
        None
    }

    /// Defers an ApiVersions response, because handling that response adds the new voter to the voter set. Returns the
    /// response if it does not need to be deferred.
    pub(super) fn defer_response(&mut self, response: PeerResponse) -> Option<PeerResponse> {
        let result = match &response.event {
            Event::Response { result, .. } => result.as_ref().ok(),
            _ => None,
        };
        if !(matches!(result, Some(Response::ApiVersions { .. })) && self.must_defer()) {
            return Some(response);
        }
        self.deferred.push(DeferredChange::Response(response));
        self.publish();
        None
    }

    /// Returns whether a voter change must be deferred. Once `DEFERRED_CHANGES_MAX` changes are waiting, further changes
    /// proceed immediately, and the leader resigns if one of them invalidates the offsets that the controller has assigned.
    fn must_defer(&self) -> bool {
        let has_controller = self.deferred.has_controller.load(Ordering::Acquire);
        has_controller && self.raft.is_leader() && self.deferred.changes.len() < DEFERRED_CHANGES_MAX
    }

    /// Handles the controller's acknowledgement of a hold.
    pub(super) async fn on_hold_acknowledged(&mut self, hold: u64) -> Result<(), QuorumError> {
        if self.deferred.hold == Some(hold) {
            self.release().await
        } else {
            Ok(())
        }
    }

    /// Releases the deferred changes if this node no longer leads, because there is no active controller to wait for.
    pub(super) async fn release_unless_leading(&mut self) -> Result<(), QuorumError> {
        if self.raft.is_leader() || self.deferred.hold.is_none() {
            Ok(())
        } else {
            self.release().await
        }
    }

    /// Performs the deferred changes. The hold lasts until the last one is done.
    async fn release(&mut self) -> Result<(), QuorumError> {
        for change in std::mem::take(&mut self.deferred.changes) {
            match change {
                DeferredChange::Command(command) => self.execute_command(command).await?,
                DeferredChange::Response(response) => self.handle_with(response.event, response.payload).await?,
            }
        }
        self.deferred.hold = None;
        self.publish();
        Ok(())
    }
}

/// The maximum number of deferred changes.
const DEFERRED_CHANGES_MAX: usize = 64;
