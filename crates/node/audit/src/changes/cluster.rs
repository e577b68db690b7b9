//! Audited changes to node registrations, voters and feature levels.

use klamm_protocol::messages::*;
use klamm_types::ErrorCode;
use serde_json::{Value, json};

use super::{Activity, AuditedRequest, Change, ResponseErrors};
use crate::truncate::truncate;

impl AuditedRequest for UpdateFeaturesRequest {
    fn changes(&self, response: Option<&UpdateFeaturesResponse>, emit: &mut dyn FnMut(Change)) {
        let errors = ResponseErrors::new(response, |response| {
            response
                .results
                .iter()
                .map(|result| (result.feature.as_str(), result.error_code))
        });
        let errors = errors.with_top_level(response.map(|response| response.error_code));
        let updates = self.feature_updates.iter().filter(|_| !self.validate_only);
        let changes = updates.map(|update| Change {
            activity: Activity::Update,
            kind: "feature",
            name: update.feature.clone(),
            details: json!({"level": update.max_version_level}),
            error: errors.get(&update.feature.as_str()),
        });
        changes.for_each(emit);
    }
}

impl AuditedRequest for BrokerRegistrationRequest {
    fn changes(&self, response: Option<&BrokerRegistrationResponse>, emit: &mut dyn FnMut(Change)) {
        let listeners = self.listeners.iter();
        let listeners = listeners
            .map(|listener| format_endpoint(&listener.name, &listener.host, listener.port))
            .collect();
        let error = response.map(|response| response.error_code);
        emit(node_change(Activity::Create, BROKER, self.broker_id, listeners, error));
    }
}

impl AuditedRequest for ControllerRegistrationRequest {
    fn changes(&self, response: Option<&ControllerRegistrationResponse>, emit: &mut dyn FnMut(Change)) {
        let listeners = self.listeners.iter();
        let listeners = listeners
            .map(|listener| format_endpoint(&listener.name, &listener.host, listener.port))
            .collect();
        let error = response.map(|response| response.error_code);
        emit(node_change(
            Activity::Create,
            CONTROLLER,
            self.controller_id,
            listeners,
            error,
        ));
    }
}

impl AuditedRequest for AddRaftVoterRequest {
    fn changes(&self, response: Option<&AddRaftVoterResponse>, emit: &mut dyn FnMut(Change)) {
        let listeners = self.listeners.iter();
        let listeners = listeners
            .map(|listener| format_endpoint(&listener.name, &listener.host, listener.port))
            .collect();
        let error = response.map(|response| response.error_code);
        emit(node_change(Activity::Create, VOTER, self.voter_id, listeners, error));
    }
}

impl AuditedRequest for RemoveRaftVoterRequest {
    fn changes(&self, response: Option<&RemoveRaftVoterResponse>, emit: &mut dyn FnMut(Change)) {
        let error = response.map(|response| response.error_code);
        emit(node_change(Activity::Delete, VOTER, self.voter_id, Vec::new(), error));
    }
}

impl AuditedRequest for UnregisterBrokerRequest {
    fn changes(&self, response: Option<&UnregisterBrokerResponse>, emit: &mut dyn FnMut(Change)) {
        let error = response.map(|response| response.error_code);
        emit(node_change(Activity::Delete, BROKER, self.broker_id, Vec::new(), error));
    }
}

impl AuditedRequest for UnregisterControllerRequest {
    fn changes(&self, response: Option<&UnregisterControllerResponse>, emit: &mut dyn FnMut(Change)) {
        let error = response.map(|response| response.error_code);
        emit(node_change(
            Activity::Delete,
            CONTROLLER,
            self.controller_id,
            Vec::new(),
            error,
        ));
    }
}

fn node_change(activity: Activity, kind: &'static str, id: i32, listeners: Vec<Value>, error: Option<i16>) -> Change {
    Change {
        activity,
        kind,
        name: id.to_string(),
        details: if listeners.is_empty() {
            json!({})
        } else {
            json!({"listeners": listeners})
        },
        error: error.map(ErrorCode),
    }
}

fn format_endpoint(listener: &str, host: &str, port: u16) -> Value {
    let address = klamm_config::HostPort {
        host: host.to_owned(),
        port,
    };
    truncate(&format!("{listener}://{address}")).into()
}

const BROKER: &str = "broker";
const CONTROLLER: &str = "controller";
const VOTER: &str = "voter";
