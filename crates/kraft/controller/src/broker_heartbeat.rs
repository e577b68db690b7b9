//! BrokerHeartbeat, versions 0 to 2: a broker reports its liveness, its metadata offset and its desired state, and the
//! controller responds with the broker's new state (KIP-631).
//!
//! A fenced broker is unfenced once it has read its own registration. In a controlled shutdown, a broker first loses
//! its leaderships and then waits until all other brokers have read that change. Version 1 adds offline log directories
//! (KIP-858), and version 2 adds cordoned ones (KIP-1066).

use klamm_healing::Heartbeat;
use klamm_metadata::{BrokerRegistration, LogQuery};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use klamm_protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use klamm_protocol::messages::broker_registration_change_record::BrokerRegistrationChangeRecord;
use klamm_protocol::messages::no_op_record::NoOpRecord;
use klamm_protocol::private_tags::{
    CONSENT_TAG, FORCE_FENCING_TAG, HANDOVER_PENDING_TAG, SESSION_TIMEOUT_TAG, STALLED_DISK_TAG, STAY_DEMOTED_TAG,
    WITHDRAWAL_TAG,
};
use klamm_types::{BrokerEpoch, ErrorCode, NodeId, Offset, Timestamp, Uuid};

use crate::controller::Decision;
use crate::leadership::registration_change;
use crate::{ApiError, Controller, ControllerEvent, ControllerResponse, Remedy, RequestContext, Symptom};

/// A broker's state as the controller sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BrokerState {
    Fenced,
    Unfenced,
    ControlledShutdown,
    ShutdownNow,
}

impl Controller {
    pub(crate) fn broker_heartbeat(
        &mut self,
        now: Timestamp,
        context: &RequestContext,
        request: BrokerHeartbeatRequest,
    ) -> Decision {
        let failover = self.choose_remedy(now, context, &request);
        let (mut records, mut response) = match self.try_heartbeat(now, &request, failover.map(|(remedy, _)| remedy)) {
            Ok((records, response, next)) => {
                if next == BrokerState::ControlledShutdown {
                    let count = i64::try_from(records.len()).unwrap_or(i64::MAX);
                    let moved_at = context.next_offset + (count - 1);
                    self.sessions
                        .start_controlled_shutdown(NodeId(request.broker_id), moved_at);
                }
                (records, response)
            }
            Err(error) => {
                let rejected = BrokerHeartbeatResponse {
                    error_code: error.code.0,
                    ..Default::default()
                };
                (Vec::new(), rejected)
            }
        };
        let failover = failover.filter(|_| !records.is_empty());
        let cluster = &self.image().cluster;
        let honors_consent =
            response.error_code == 0 && !self.sessions.may_have_successor_that_ignores_consent(cluster);
        if honors_consent && has_field(&request, SESSION_TIMEOUT_TAG) {
            response.unknown_tagged_fields.push((CONSENT_TAG, Default::default()));
        }
        if honors_consent && has_field(&request, WITHDRAWAL_TAG) {
            let offset = context.next_offset + records.len() as i64;
            records.push(MetadataRecord::NoOp(NoOpRecord::default()));
            let confirmation = offset.0.to_be_bytes().to_vec();
            response
                .unknown_tagged_fields
                .push((WITHDRAWAL_TAG, confirmation.into()));
        }
        // The wire format requires ascending tags.
        response.unknown_tagged_fields.sort_by_key(|(tag, _)| *tag);
        let mut decision = Decision::new(records, ControllerResponse::BrokerHeartbeat(response));
        if let Some((remedy, symptom)) = failover {
            let broker = NodeId(request.broker_id);
            self.sessions.arbiter.open_incident(now, broker, symptom);
            decision.events.push(ControllerEvent::EarlyFailover {
                broker,
                remedy,
                symptom,
            });
        }
        decision
    }

    /// Decides whether an unfenced broker loses its leaderships.
    fn choose_remedy(
        &self,
        now: Timestamp,
        context: &RequestContext,
        request: &BrokerHeartbeatRequest,
    ) -> Option<(Remedy, Symptom)> {
        let id = NodeId(request.broker_id);
        let broker = self.check_broker_epoch(id, BrokerEpoch(request.broker_epoch)).ok()?;
        if self.broker_state(broker) != BrokerState::Unfenced || request.want_shut_down {
            return None;
        }
        let heartbeat = Heartbeat {
            reports_directory_failure: self.reports_directory_failure(broker, request),
            ..read_symptoms(request)
        };
        let is_needed = |dependence| self.is_needed(id, dependence);
        let arbiter = &self.sessions.arbiter;
        arbiter.judge_heartbeat(now, heartbeat, &self.image().cluster, context.next_offset, &is_needed)
    }

    fn try_heartbeat(
        &self,
        now: Timestamp,
        request: &BrokerHeartbeatRequest,
        remedy: Option<Remedy>,
    ) -> Result<(Vec<MetadataRecord>, BrokerHeartbeatResponse, BrokerState), ApiError> {
        let broker = self.check_broker_epoch(NodeId(request.broker_id), BrokerEpoch(request.broker_epoch))?;
        let registered_at = self.registration_offset(broker.id).unwrap_or(Offset::ZERO);
        let is_caught_up = request.current_metadata_offset >= registered_at.0;
        let current = self.broker_state(broker);
        let is_needed = |dependence| self.is_needed(broker.id, dependence);
        // Do not unfence in a heartbeat that reports a new directory failure: the elections would still treat the
        // directory as online.
        let may_unfence = is_caught_up
            && !self.reports_directory_failure(broker, request)
            && !self.sessions.arbiter.must_stay_fenced(now, broker.id, &is_needed);
        let next = match remedy {
            Some(Remedy::Fence) => BrokerState::Fenced,
            Some(Remedy::Demote) | None => self.next_broker_state(broker, current, request, may_unfence),
        };
        // Shrink the ISRs only once, because a replica that has rejoined since then works.
        let shrinks_isrs = !self.sessions.arbiter.has_open_incident(broker.id);
        let mut records = match next {
            _ if remedy == Some(Remedy::Demote) => self.demote(broker.id, shrinks_isrs),
            _ if next == current => Vec::new(),
            BrokerState::Fenced | BrokerState::ShutdownNow => self.fence(broker.id, broker.epoch),
            BrokerState::Unfenced => self.unfence(broker.id, broker.epoch),
            BrokerState::ControlledShutdown => self.start_controlled_shutdown(broker.id, broker.epoch),
        };
        if self.version().supports_directory_assignment() {
            self.take_directories_offline(broker, &request.offline_log_dirs, &mut records);
        }
        if self.version().supports_cordoned_log_dirs() {
            cordon_directories(broker, request.cordoned_log_dirs.as_deref(), &mut records);
        }
        let mut response = BrokerHeartbeatResponse {
            is_caught_up,
            is_fenced: matches!(next, BrokerState::Fenced | BrokerState::ShutdownNow),
            should_shut_down: next == BrokerState::ShutdownNow,
            ..Default::default()
        };
        if has_field(request, SESSION_TIMEOUT_TAG) {
            let timeout = self.config.session_timeout_ms.to_be_bytes().to_vec();
            response
                .unknown_tagged_fields
                .push((SESSION_TIMEOUT_TAG, timeout.into()));
        }
        let queries = if response.is_fenced {
            Vec::new()
        } else {
            self.log_reports.queries_for(broker.id, self.image())
        };
        if !queries.is_empty() {
            response.unknown_tagged_fields.push(LogQuery::to_tagged_field(&queries));
        }
        if self
            .sessions
            .arbiter
            .awaits_proof(now, broker.id, &self.image().cluster)
        {
            response
                .unknown_tagged_fields
                .push((HANDOVER_PENDING_TAG, Default::default()));
        }
        Ok((records, response, next))
    }

    fn broker_state(&self, broker: &BrokerRegistration) -> BrokerState {
        match broker {
            _ if self.sessions.shutdown_offset(broker.id).is_some() => BrokerState::ControlledShutdown,
            _ if broker.is_fenced => BrokerState::Fenced,
            _ => BrokerState::Unfenced,
        }
    }

    fn next_broker_state(
        &self,
        broker: &BrokerRegistration,
        current: BrokerState,
        request: &BrokerHeartbeatRequest,
        may_unfence: bool,
    ) -> BrokerState {
        let wants_fence = request.want_fence;
        let wants_shutdown = request.want_shut_down;
        match current {
            BrokerState::Fenced if wants_shutdown => BrokerState::ShutdownNow,
            BrokerState::Fenced if !wants_fence && may_unfence => BrokerState::Unfenced,
            BrokerState::Fenced => BrokerState::Fenced,
            BrokerState::Unfenced if wants_fence && wants_shutdown => BrokerState::ShutdownNow,
            BrokerState::Unfenced if wants_shutdown && self.leads_any_partition(broker.id) => {
                BrokerState::ControlledShutdown
            }
            BrokerState::Unfenced if wants_shutdown => BrokerState::ShutdownNow,
            BrokerState::Unfenced => BrokerState::Unfenced,
            BrokerState::ControlledShutdown if self.leads_any_partition(broker.id) => BrokerState::ControlledShutdown,
            BrokerState::ControlledShutdown => {
                let moved_at = self.sessions.shutdown_offset(broker.id);
                let lowest = self.sessions.lowest_active_offset(&self.image().cluster);
                if lowest.is_none_or(|lowest| moved_at.is_none_or(|moved_at| moved_at <= lowest)) {
                    BrokerState::ShutdownNow
                } else {
                    BrokerState::ControlledShutdown
                }
            }
            BrokerState::ShutdownNow => BrokerState::ShutdownNow,
        }
    }

    /// Returns whether the heartbeat reports a new log directory failure.
    fn reports_directory_failure(&self, broker: &BrokerRegistration, request: &BrokerHeartbeatRequest) -> bool {
        let mut offline = request.offline_log_dirs.iter();
        self.version().supports_directory_assignment()
            && offline.any(|directory| broker.directories.contains(directory))
    }

    fn take_directories_offline(
        &self,
        broker: &BrokerRegistration,
        offline: &[Uuid],
        records: &mut Vec<MetadataRecord>,
    ) {
        let (failed, online): (Vec<Uuid>, Vec<Uuid>) = broker
            .directories
            .iter()
            .partition(|directory| offline.contains(directory));
        if failed.is_empty() {
            return;
        }
        for directory in failed {
            records.extend(self.fail_directory(broker.id, directory));
        }
        let change = BrokerRegistrationChangeRecord {
            log_dirs: online,
            ..Default::default()
        };
        records.push(registration_change(broker.id, broker.epoch, change));
    }

    /// Returns the broker's registration, or `STALE_BROKER_EPOCH` if there is none with this epoch.
    pub(crate) fn check_broker_epoch(&self, id: NodeId, epoch: BrokerEpoch) -> Result<&BrokerRegistration, ApiError> {
        let stale = |message: String| ApiError::new(ErrorCode::STALE_BROKER_EPOCH, message);
        let broker = self.image().cluster.broker(id);
        let broker = broker.ok_or_else(|| stale(format!("No broker registration found for broker id {id}")))?;
        if broker.epoch != epoch {
            let message = format!("Expected broker epoch {}, but got broker epoch {epoch}", broker.epoch);
            return Err(stale(message));
        }
        Ok(broker)
    }
}

/// Reads the self-healing fields that do not depend on the broker's registration.
pub(crate) fn read_symptoms(request: &BrokerHeartbeatRequest) -> Heartbeat {
    Heartbeat {
        broker: NodeId(request.broker_id),
        metadata_offset: Offset(request.current_metadata_offset),
        wants_fence: request.want_fence,
        forces_fence: has_field(request, FORCE_FENCING_TAG),
        is_demoted: has_field(request, STAY_DEMOTED_TAG),
        has_stalled_disk: has_field(request, STALLED_DISK_TAG),
        allows_early_failover: has_field(request, CONSENT_TAG),
        reports_directory_failure: false,
    }
}

pub(crate) fn has_field(request: &BrokerHeartbeatRequest, wanted: u32) -> bool {
    request.unknown_tagged_fields.iter().any(|(tag, _)| *tag == wanted)
}

/// Updates a broker's cordoned directories. A broker reports `None` until it has caught up with the metadata.
fn cordon_directories(broker: &BrokerRegistration, cordoned: Option<&[Uuid]>, records: &mut Vec<MetadataRecord>) {
    let Some(cordoned) = cordoned else { return };
    let is_unchanged = |known: &Vec<Uuid>| {
        known.iter().all(|id| cordoned.contains(id)) && cordoned.iter().all(|id| known.contains(id))
    };
    if broker.cordoned_directories.as_ref().is_some_and(is_unchanged) {
        return;
    }
    let change = BrokerRegistrationChangeRecord {
        cordoned_log_dirs: Some(cordoned.to_vec()),
        ..Default::default()
    };
    records.push(registration_change(broker.id, broker.epoch, change));
}
