//! AddRaftVoter (KIP-853). A voter is added only if no other voter change is in progress, and the new voter supports
//! the finalized kraft.version and has caught up. The new voter set takes effect as soon as its record is appended.

use klamm_types::{ErrorCode, NodeId, Offset};

use crate::message::{AddVoterRequest, Failure, Request, VoterChangeResult};
use crate::role::Role;
use crate::voter_change::PendingAddVoter;
use crate::{ControlRecord, Effects, Endpoint, Peer, Raft, RequestId, VersionRange, VoterSet};

impl Raft {
    /// Starts the voter change. Unless the request is rejected, the response is deferred.
    pub(super) fn on_add_voter(
        &mut self,
        now: u64,
        id: RequestId,
        request: AddVoterRequest,
        effects: &mut Effects,
    ) -> Result<(), VoterChangeResult> {
        let endpoint = self.check_add_voter(&request)?;
        let voters = self.voters_if_changeable("adding")?;
        if voters.get(request.voter.id).is_some() {
            let keys = voters.to_string();
            return Err(VoterChangeResult::new(
                ErrorCode::DUPLICATE_VOTER,
                format!(
                    "The voter id for {} is already part of the set of voters [{keys}].",
                    request.voter
                ),
            ));
        }
        let send_result = self.send(
            now,
            Peer::Node(request.voter.id),
            endpoint,
            Request::ApiVersions,
            effects,
        );
        if !send_result.is_sent {
            return Err(VoterChangeResult::new(
                ErrorCode::REQUEST_TIMED_OUT,
                format!("New voter {} is not ready to receive requests", request.voter),
            ));
        }
        if let Role::Leader(leader) = &mut self.role {
            leader.changes.adding = Some(PendingAddVoter {
                request: Some(id),
                voter: request.voter,
                endpoints: request.endpoints,
                ack_when_committed: request.ack_when_committed,
                deadline: send_result.until,
                offset: None,
            });
        }
        Ok(())
    }

    /// Validates the request and returns the new voter's endpoint.
    fn check_add_voter(&self, request: &AddVoterRequest) -> Result<Endpoint, VoterChangeResult> {
        let error = self.check_leader_request(self.state.epoch());
        if error != ErrorCode::NONE {
            return Err(VoterChangeResult::new(error, None));
        }
        if request.voter.id < NodeId(0) || request.voter.directory_id.is_none() {
            let message = "Add voter request didn't include a valid voter".to_owned();
            return Err(VoterChangeResult::new(ErrorCode::INVALID_REQUEST, message));
        }
        if super::are_oversized(&request.endpoints) {
            let limit = super::ENDPOINTS_BYTES_MAX;
            let message = format!("The listeners of the add voter request are larger than the limit of {limit} bytes");
            return Err(VoterChangeResult::new(ErrorCode::INVALID_REQUEST, message));
        }
        self.membership.select_endpoint(&request.endpoints).ok_or_else(|| {
            let listener = &self.config.listener;
            let listeners = request.endpoints.iter().map(|endpoint| {
                let Endpoint { listener, host, port } = endpoint;
                format!("ListenerName({listener})={host}/<unresolved>:{port}")
            });
            let listeners = listeners.collect::<Vec<_>>().join(", ");
            let message = format!(
                "Add voter request didn't include the endpoint (Endpoints(endpoints={{{listeners}}})) for the default \
                 listener ListenerName({listener})"
            );
            VoterChangeResult::new(ErrorCode::INVALID_REQUEST, message)
        })
    }

    /// Returns the voter set if it may be changed now: the leader has committed a record in this epoch, kraft.version
    /// supports dynamic voters, and the previous voter change is committed.
    pub(super) fn voters_if_changeable(&self, operation: &str) -> Result<VoterSet, VoterChangeResult> {
        let timed_out = |message: String| VoterChangeResult::new(ErrorCode::REQUEST_TIMED_OUT, message);
        let is_pending = matches!(&self.role, Role::Leader(leader) if leader.changes.is_pending());
        #[cfg(test)]
        let is_pending = is_pending && !self.has_injected_bug(crate::simulator::InjectedBug::ConcurrentVoterChanges);
        if is_pending {
            return Err(timed_out(
                "Request timed out waiting for leader to handle previous voter change request".to_owned(),
            ));
        }
        let high_watermark = self.log.high_watermark().ok_or_else(|| {
            timed_out(
                "Request timed out waiting for leader to establish HWM and fence previous voter changes".to_owned(),
            )
        })?;
        let version = self.membership.kraft_version();
        if !version.has_dynamic_voters() {
            let level = version.level();
            let message =
                format!("Cluster doesn't support {operation} voter because the kraft.version feature is {level}");
            return Err(VoterChangeResult::new(ErrorCode::UNSUPPORTED_VERSION, message));
        }
        let is_change_committed = |offset: Offset| offset < high_watermark;
        #[cfg(test)]
        let is_change_committed = |offset: Offset| {
            is_change_committed(offset) || self.has_injected_bug(crate::simulator::InjectedBug::ConcurrentVoterChanges)
        };
        match self.membership.voters_offset() {
            Some(offset) if is_change_committed(offset) => Ok(self.membership.voters().clone()),
            last => {
                let change_offset =
                    last.map_or_else(|| "Optional.empty".to_owned(), |offset| format!("Optional[{offset}]"));
                Err(timed_out(format!(
                    "Request timed out waiting for voters to commit the latest voter change at {change_offset} with HWM \
                     {high_watermark}"
                )))
            }
        }
    }

    pub(super) fn on_api_versions_response(
        &mut self,
        now: u64,
        from: Peer,
        error: ErrorCode,
        kraft_versions: Option<VersionRange>,
        effects: &mut Effects,
    ) -> bool {
        let Role::Leader(leader) = &mut self.role else {
            return true;
        };
        let Some(adding) = leader.changes.awaiting_versions(from) else {
            return true;
        };
        if error != ErrorCode::NONE {
            let reply = leader.changes.on_request_failed(from, Failure::Rejected(error));
            self.emit_all(reply, effects);
            return false;
        }
        let is_caught_up = leader.is_caught_up(adding.voter, now);
        let admitted = adding.admit(self.membership.kraft_version(), kraft_versions, is_caught_up);
        // The voter set cannot have changed since the request was validated, because a pending voter change blocks all
        // other voter changes.
        let current = self.membership.voters();
        let duplicate = VoterChangeResult::new(ErrorCode::DUPLICATE_VOTER, None);
        let reply = match admitted.and_then(|voter| current.with_added(voter).ok_or(duplicate)) {
            Ok(voters) => {
                let reply = leader.changes.record_addition(self.log.end().offset);
                self.append_control(vec![ControlRecord::Voters(voters)], effects);
                reply
            }
            Err(rejection) => leader.changes.complete_addition(rejection),
        };
        self.emit_all(reply, effects);
        true
    }
}
