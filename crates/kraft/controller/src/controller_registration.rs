//! ControllerRegistration, version 0: registers a controller's listeners and supported features (KIP-919).

use klamm_machine::Outcome;
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::register_controller_record::{
    ControllerEndpoint, ControllerFeature, RegisterControllerRecord,
};
use klamm_protocol::messages::{ControllerRegistrationRequest, ControllerRegistrationResponse};
use klamm_types::{ErrorCode, NodeId};

use crate::controller::Decision;
use crate::{ApiError, Controller, ControllerEvent, ControllerResponse};

impl Controller {
    pub(crate) fn register_controller(&self, request: ControllerRegistrationRequest) -> Decision {
        if !self.version().supports_controller_registration() {
            let response = ControllerRegistrationResponse {
                error_code: ErrorCode::UNSUPPORTED_VERSION.0,
                error_message: Some("The version of API is not supported.".to_owned()),
                ..Default::default()
            };
            let mut decision: Decision = Outcome::reply(ControllerResponse::RegisterController(response));
            let reason = format!(
                "metadata.version {} does not support controller registrations.",
                self.version().name()
            );
            decision.events.push(ControllerEvent::RegistrationRejected {
                role: "controller",
                node: NodeId(request.controller_id),
                error: ApiError::new(ErrorCode::UNSUPPORTED_VERSION, reason),
            });
            return decision;
        }
        let record = RegisterControllerRecord {
            controller_id: request.controller_id,
            incarnation_id: request.incarnation_id,
            end_points: request
                .listeners
                .into_iter()
                .map(|listener| ControllerEndpoint {
                    name: listener.name,
                    host: listener.host,
                    port: listener.port,
                    security_protocol: listener.security_protocol,
                    ..Default::default()
                })
                .collect(),
            features: request
                .features
                .into_iter()
                .map(|feature| ControllerFeature {
                    name: feature.name,
                    min_supported_version: feature.min_supported_version,
                    max_supported_version: feature.max_supported_version,
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        };
        let response = ControllerRegistrationResponse::default();
        Outcome::new(
            vec![MetadataRecord::RegisterController(record)],
            ControllerResponse::RegisterController(response),
        )
    }
}
