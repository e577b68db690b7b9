//! The leader's in-progress voter changes. At most one is allowed at a time (KIP-853).

use klamm_types::{ErrorCode, Offset};

use crate::message::{Failure, Reply, VoterChangeResult};
use crate::raft::NEVER;
use crate::{Effect, Endpoint, KRaftVersion, Peer, ReplicaKey, RequestId, VersionRange, Voter};

#[derive(Debug, Default)]
pub(crate) struct PendingVoterChanges {
    pub(crate) adding: Option<PendingAddVoter>,
    pub(crate) removing: Option<PendingRemoveVoter>,
}

#[derive(Debug)]
pub(crate) struct PendingAddVoter {
    /// The request to respond to, or `None` once the response is sent.
    pub(crate) request: Option<RequestId>,
    pub(crate) voter: ReplicaKey,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) ack_when_committed: bool,
    pub(crate) deadline: u64,
    /// The offset of the voters record, or `None` while the ApiVersions request to the new voter is in flight.
    pub(crate) offset: Option<Offset>,
}

#[derive(Debug)]
pub(crate) struct PendingRemoveVoter {
    pub(crate) request: RequestId,
    pub(crate) deadline: u64,
    pub(crate) offset: Offset,
}

impl PendingAddVoter {
    /// Returns the new voter's entry if it supports the finalized kraft.version and has caught up.
    pub(crate) fn admit(
        &self,
        finalized: KRaftVersion,
        supported: Option<VersionRange>,
        is_caught_up: bool,
    ) -> Result<Voter, VoterChangeResult> {
        let voter = self.voter;
        let Some(kraft_versions) = supported.filter(|range| range.contains(finalized)) else {
            let VersionRange { min, max } = supported.unwrap_or(VersionRange { min: 0, max: 0 });
            let message = format!(
                "Aborted add voter operation for {voter} since the kraft.version range (min: {min}, max: {max}) \
                 doesn't support the finalized version {}",
                finalized.level()
            );
            return Err(VoterChangeResult::new(ErrorCode::INVALID_REQUEST, message));
        };
        if !is_caught_up {
            let message = format!("Aborted add voter operation for {voter} since it is lagging behind");
            return Err(VoterChangeResult::new(ErrorCode::REQUEST_TIMED_OUT, message));
        }
        Ok(Voter {
            key: voter,
            endpoints: self.endpoints.clone(),
            kraft_versions,
        })
    }

    /// Returns the response, or `None` if it was already sent.
    fn respond(&mut self, result: VoterChangeResult) -> Option<Effect> {
        let reply = Reply::AddVoter(result);
        self.request.take().map(|to| Effect::Reply { to, reply })
    }
}

impl PendingVoterChanges {
    pub(crate) fn is_pending(&self) -> bool {
        self.adding.is_some() || self.removing.is_some()
    }

    pub(crate) fn deadline(&self) -> u64 {
        let adding = self.adding.as_ref().map_or(NEVER, |adding| adding.deadline);
        let removing = self.removing.as_ref().map_or(NEVER, |removing| removing.deadline);
        adding.min(removing)
    }

    /// Returns the addition that waits for an ApiVersions response from `peer`.
    pub(crate) fn awaiting_versions(&self, peer: Peer) -> Option<&PendingAddVoter> {
        let adding = self.adding.as_ref();
        adding.filter(|adding| adding.offset.is_none() && peer == Peer::Node(adding.voter.id))
    }

    /// Aborts the addition if it waits for an ApiVersions response from `peer`.
    pub(crate) fn on_request_failed(&mut self, peer: Peer, failure: Failure) -> Option<Effect> {
        self.awaiting_versions(peer)?;
        let error = match failure {
            Failure::Rejected(error) => error,
            Failure::Disconnected | Failure::NoResponse => ErrorCode::BROKER_NOT_AVAILABLE,
        };
        let message = format!("Aborted add voter operation for since API_VERSIONS returned an error {error}");
        self.complete_addition(VoterChangeResult::new(ErrorCode::REQUEST_TIMED_OUT, message))
    }

    /// Records the offset of the addition's voters record. Returns the response unless it waits for the commit.
    pub(crate) fn record_addition(&mut self, offset: Offset) -> Option<Effect> {
        let adding = self.adding.as_mut()?;
        adding.offset = Some(offset);
        if adding.ack_when_committed {
            return None;
        }
        adding.respond(VoterChangeResult::new(ErrorCode::NONE, None))
    }

    pub(crate) fn complete_addition(&mut self, result: VoterChangeResult) -> Option<Effect> {
        self.adding.take()?.respond(result)
    }

    /// Fails the changes that have timed out. A voters record that was already written may still be committed.
    pub(crate) fn expire(&mut self, now: u64) -> Vec<Effect> {
        let adding = self.adding.take_if(|adding| adding.deadline <= now);
        let removing = self.removing.take_if(|removing| removing.deadline <= now);
        Self { adding, removing }.into_replies(ErrorCode::REQUEST_TIMED_OUT)
    }

    /// Completes the changes that are now committed.
    pub(crate) fn commit(&mut self, high_watermark: Offset) -> Vec<Effect> {
        let is_committed = |offset: Offset| offset < high_watermark;
        let adding = self.adding.take_if(|adding| adding.offset.is_some_and(is_committed));
        let removing = self.removing.take_if(|removing| is_committed(removing.offset));
        Self { adding, removing }.into_replies(ErrorCode::NONE)
    }

    fn into_replies(mut self, error: ErrorCode) -> Vec<Effect> {
        let addition = self.complete_addition(VoterChangeResult::new(error, None));
        let removal = self.removing.map(|removing| Effect::Reply {
            to: removing.request,
            reply: Reply::RemoveVoter(VoterChangeResult::new(error, None)),
        });
        addition.into_iter().chain(removal).collect()
    }
}
