//! BrokerRegistration, versions 0 to 4: registers a broker or amends its registration (KIP-631, KIP-858, KIP-966).
//!
//! Each broker process is a new incarnation, whose epoch is the offset of its registration. No other incarnation may
//! take the broker ID while its session is valid. Since version 3, a broker sends its epoch from the last clean
//! shutdown. Without that epoch, it may have lost unflushed records. ZooKeeper-mode brokers are rejected.

use std::collections::BTreeSet;

use klamm_machine::Outcome;
use klamm_metadata::{BrokerRegistration, KRAFT_VERSION, METADATA_VERSION, VersionRange};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::broker_registration_request::{BrokerRegistrationRequest, Feature};
use klamm_protocol::messages::broker_registration_response::BrokerRegistrationResponse;
use klamm_protocol::messages::register_broker_record::{BrokerEndpoint, BrokerFeature, RegisterBrokerRecord};
use klamm_types::{ErrorCode, NodeId, Timestamp};

use crate::controller::Decision;
use crate::{ApiError, Controller, ControllerEvent, ControllerResponse, RequestContext};

impl Controller {
    pub(crate) fn register_broker(
        &self,
        now: Timestamp,
        context: &RequestContext,
        request: BrokerRegistrationRequest,
    ) -> Decision {
        let response = |code: ErrorCode, broker_epoch: i64| {
            ControllerResponse::RegisterBroker(BrokerRegistrationResponse {
                error_code: code.0,
                broker_epoch,
                ..Default::default()
            })
        };
        let attempt = RegistrationAttempt {
            controller: self,
            now,
            context,
            request: &request,
        };
        match attempt.register() {
            Ok((records, epoch)) => Outcome::new(records, response(ErrorCode::NONE, epoch)),
            Err(error) => {
                let mut decision: Decision = Outcome::reply(response(error.code, -1));
                decision.events.push(ControllerEvent::RegistrationRejected {
                    role: "broker",
                    node: NodeId(request.broker_id),
                    error,
                });
                decision
            }
        }
    }
}

/// One broker's registration request, which is checked against its previous incarnation and the rest of the cluster.
struct RegistrationAttempt<'a> {
    controller: &'a Controller,
    now: Timestamp,
    context: &'a RequestContext,
    request: &'a BrokerRegistrationRequest,
}

impl RegistrationAttempt<'_> {
    fn register(&self) -> Result<(Vec<MetadataRecord>, i64), ApiError> {
        let id = NodeId(self.request.broker_id);
        let existing = self.controller.image().cluster.broker(id);
        self.check_incarnation(existing)?;
        self.check_directories()?;
        self.check_features()?;

        let same_incarnation = existing.filter(|broker| broker.incarnation_id == self.request.incarnation_id);
        let mut record = self.registration_record();
        let mut records = Vec::new();
        if same_incarnation.is_none() {
            let was_clean = self.context.api_version >= 3
                && existing.is_some_and(|broker| broker.epoch.0 == self.request.previous_broker_epoch);
            records = self
                .controller
                .clean_up_previous_incarnation(&BrokerRegistration::from_record(&record), was_clean);
        }
        match same_incarnation {
            Some(broker) => {
                record.broker_epoch = broker.epoch.0;
                record.fenced = broker.is_fenced;
                record.in_controlled_shutdown = broker.in_controlled_shutdown;
            }
            // The broker epoch is the offset of the batch's first record, even if that record cleans up after the previous
            // incarnation. Any offset is a valid epoch as long as it exceeds all earlier epochs.
            None => record.broker_epoch = self.context.next_offset.0,
        }
        let epoch = record.broker_epoch;
        records.push(MetadataRecord::RegisterBroker(record));
        Ok((records, epoch))
    }

    /// Returns whether the registered incarnation may still be running when another incarnation registers with the same
    /// broker ID.
    ///
    /// An incarnation that has sent no heartbeat since this controller became active is known to be dead, even before its
    /// session expires, in two cases. First, the broker on this node died with the previous controller, because a combined
    /// node is one process. Second, the new process has the same log directories and listener addresses, which is
    /// impossible while the old process runs.
    fn is_alive(&self, broker: &BrokerRegistration) -> bool {
        let is_known_dead =
            broker.id == self.controller.config.node_id || has_same_directories_and_listeners(self.request, broker);
        let has_sent_heartbeat = self.controller.sessions.has_sent_heartbeat(broker.id, broker.epoch);
        (has_sent_heartbeat || !is_known_dead) && self.controller.sessions.is_valid(self.now, broker.id, broker.epoch)
    }

    fn check_incarnation(&self, existing: Option<&BrokerRegistration>) -> Result<(), ApiError> {
        if self.request.cluster_id != self.controller.config.cluster_id {
            let message = format!(
                "Expected cluster ID {}, but got cluster ID {}",
                self.controller.config.cluster_id, self.request.cluster_id
            );
            return Err(ApiError::new(ErrorCode::INCONSISTENT_CLUSTER_ID, message));
        }
        // Replica assignments cannot contain negative broker IDs.
        if self.request.broker_id < 0 {
            let message = format!("Invalid negative broker ID {}", self.request.broker_id);
            return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
        }
        let other = existing.filter(|broker| broker.incarnation_id != self.request.incarnation_id);
        if other.is_some_and(|broker| self.is_alive(broker)) {
            return Err(ApiError::new(
                ErrorCode::DUPLICATE_BROKER_REGISTRATION,
                "Another broker is registered with that broker id. If the broker was recently restarted this should \
                 self-resolve once the heartbeat manager expires the broker's session.",
            ));
        }
        if self.request.is_migrating_zk_broker {
            return Err(ApiError::new(
                ErrorCode::BROKER_ID_NOT_REGISTERED,
                "Controller does not support registering ZK brokers.",
            ));
        }
        let unknown = self
            .request
            .listeners
            .iter()
            .find(|listener| !(0..=3).contains(&listener.security_protocol));
        match unknown {
            Some(listener) => Err(ApiError::new(
                ErrorCode::UNKNOWN_SERVER_ERROR,
                format!(
                    "Unknown security protocol {} in listener {}",
                    listener.security_protocol, listener.name
                ),
            )),
            None => Ok(()),
        }
    }

    fn check_directories(&self) -> Result<(), ApiError> {
        if !self.controller.version().supports_directory_assignment() {
            return Ok(());
        }
        let invalid = |message: String| Err(ApiError::new(ErrorCode::INVALID_REGISTRATION, message));
        let directories = &self.request.log_dirs;
        if directories.is_empty() {
            return invalid("No directories specified in request".to_owned());
        }
        if directories.iter().any(|directory| directory.is_reserved()) {
            return invalid("Reserved directory ID in request".to_owned());
        }
        if directories.iter().collect::<BTreeSet<_>>().len() != directories.len() {
            return invalid("Duplicate directory ID in request".to_owned());
        }
        let brokers = self.controller.image().cluster.brokers.values();
        for other in brokers.filter(|broker| broker.id.0 != self.request.broker_id) {
            if let Some(directory) = directories
                .iter()
                .find(|directory| other.directories.contains(directory))
            {
                return invalid(format!(
                    "Broker {} is already registered with directory {directory}. Every log directory needs its own \
                     directory.id in meta.properties: format a new directory instead of copying one.",
                    other.id
                ));
            }
        }
        Ok(())
    }

    /// Checks that the broker supports the level of every finalized feature.
    fn check_features(&self) -> Result<(), ApiError> {
        let finalized = |name: &str| match name {
            KRAFT_VERSION => self.context.kraft_version,
            _ => self.controller.image().features.level(name),
        };
        for feature in &self.request.features {
            check_feature(&feature.name, supported_range(feature), finalized(&feature.name))?;
        }
        let is_listed = |name: &str| self.request.features.iter().any(|feature| feature.name == name);
        if !is_listed(METADATA_VERSION) {
            return Err(ApiError::new(
                ErrorCode::INVALID_REGISTRATION,
                "Request features do not contain 'metadata.version'",
            ));
        }
        let levels = self.controller.image().features.levels.keys().map(String::as_str);
        for name in levels.chain([KRAFT_VERSION]).filter(|name| !is_listed(name)) {
            check_feature(name, VersionRange::DISABLED, finalized(name))?;
        }
        Ok(())
    }

    fn registration_record(&self) -> RegisterBrokerRecord {
        RegisterBrokerRecord {
            broker_id: self.request.broker_id,
            incarnation_id: self.request.incarnation_id,
            rack: self.request.rack.clone(),
            end_points: self
                .request
                .listeners
                .iter()
                .map(|listener| BrokerEndpoint {
                    name: listener.name.clone(),
                    host: listener.host.clone(),
                    port: listener.port,
                    security_protocol: listener.security_protocol,
                    ..Default::default()
                })
                .collect(),
            features: self
                .request
                .features
                .iter()
                .map(|feature| BrokerFeature {
                    name: feature.name.clone(),
                    min_supported_version: feature.min_supported_version,
                    max_supported_version: feature.max_supported_version,
                    ..Default::default()
                })
                .collect(),
            log_dirs: if self.controller.version().supports_directory_assignment() {
                self.request.log_dirs.clone()
            } else {
                Vec::new()
            },
            ..Default::default()
        }
    }
}

fn has_same_directories_and_listeners(request: &BrokerRegistrationRequest, broker: &BrokerRegistration) -> bool {
    let mut addresses = broker
        .listeners
        .iter()
        .map(|listener| (listener.host.as_str(), listener.port));
    let is_bound = |(host, port)| {
        request
            .listeners
            .iter()
            .any(|listener| (listener.host.as_str(), listener.port) == (host, port))
    };
    let mut directories = broker.directories.iter();
    !broker.directories.is_empty()
        && directories.all(|directory| request.log_dirs.contains(directory))
        && addresses.all(is_bound)
}

fn supported_range(feature: &Feature) -> VersionRange {
    VersionRange {
        min: feature.min_supported_version,
        max: feature.max_supported_version,
    }
}

fn check_feature(name: &str, range: VersionRange, finalized: i16) -> Result<(), ApiError> {
    if range.contains(finalized) {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::UNSUPPORTED_VERSION,
        format!(
            "Unable to register because the broker does not support finalized version {finalized} of {name}. The \
             broker wants a version between {} and {}, inclusive.",
            range.min, range.max
        ),
    ))
}
