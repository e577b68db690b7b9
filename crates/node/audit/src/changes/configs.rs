//! Audited configuration changes. Values that DescribeConfigs hides are also hidden in audit events.

use klamm_config::{HIDDEN, Scope, hide_secrets, is_hidden};
use klamm_metadata::ResourceType;
use klamm_protocol::messages::*;
use serde_json::{Value, json};

use super::{Activity, AuditedRequest, Change, ResponseErrors, chunks};
use crate::truncate::truncate;

impl AuditedRequest for AlterConfigsRequest {
    fn changes(&self, response: Option<&AlterConfigsResponse>, emit: &mut dyn FnMut(Change)) {
        let errors = ResponseErrors::new(response, |response| {
            let results = response.responses.iter();
            results.map(|result| ((result.resource_type, result.resource_name.as_str()), result.error_code))
        });
        let resources = self.resources.iter().filter(|_| !self.validate_only);
        for resource in resources {
            let id = (resource.resource_type, resource.resource_name.as_str());
            for configs in chunks(&resource.configs) {
                let settings = configs.iter();
                let settings = settings.map(|config| {
                    resource_setting(resource.resource_type, &config.name, config.value.as_deref(), None)
                });
                emit(config_change(
                    resource.resource_type,
                    &resource.resource_name,
                    settings.collect(),
                    errors.get(&id),
                ));
            }
        }
    }
}

impl AuditedRequest for IncrementalAlterConfigsRequest {
    fn changes(&self, response: Option<&IncrementalAlterConfigsResponse>, emit: &mut dyn FnMut(Change)) {
        let errors = ResponseErrors::new(response, |response| {
            let results = response.responses.iter();
            results.map(|result| ((result.resource_type, result.resource_name.as_str()), result.error_code))
        });
        let resources = self.resources.iter().filter(|_| !self.validate_only);
        for resource in resources {
            let id = (resource.resource_type, resource.resource_name.as_str());
            for configs in chunks(&resource.configs) {
                let settings = configs.iter().map(|config| {
                    let operation = OPERATIONS.get(usize::try_from(config.config_operation).unwrap_or(usize::MAX));
                    resource_setting(
                        resource.resource_type,
                        &config.name,
                        config.value.as_deref(),
                        operation.copied(),
                    )
                });
                emit(config_change(
                    resource.resource_type,
                    &resource.resource_name,
                    settings.collect(),
                    errors.get(&id),
                ));
            }
        }
    }
}

fn config_change(kind: i8, name: &str, settings: Vec<Value>, error: Option<klamm_types::ErrorCode>) -> Change {
    Change {
        activity: Activity::Update,
        kind: match ResourceType::from_id(kind) {
            Some(ResourceType::Topic) => super::topics::TOPIC,
            Some(ResourceType::Broker) => "broker",
            Some(ResourceType::BrokerLogger) => BROKER_LOGGER,
            Some(ResourceType::ClientMetrics) => "client_metrics",
            Some(ResourceType::Group) => super::data::GROUP,
            None => "unknown",
        },
        name: name.to_owned(),
        details: json!({"configs": settings}),
        error,
    }
}

fn resource_setting(kind: i8, name: &str, value: Option<&str>, operation: Option<&str>) -> Value {
    let scope = match ResourceType::from_id(kind) {
        Some(ResourceType::Topic) => Scope::Topic,
        Some(ResourceType::Group) => Scope::Group,
        Some(ResourceType::ClientMetrics) => Scope::ClientMetrics,
        // Record a log level without masking it: levels are not sensitive, and logger names are not config keys.
        Some(ResourceType::BrokerLogger) => return setting_json(name, value.map(truncate), operation),
        Some(ResourceType::Broker) | None => Scope::Broker,
    };
    setting(scope, name, value, operation)
}

/// Returns a config key and its value as JSON, hiding the value if it is sensitive.
pub(super) fn setting(scope: Scope, name: &str, value: Option<&str>, operation: Option<&str>) -> Value {
    let value = value.map(|value| {
        if is_hidden(scope, name) {
            HIDDEN.to_owned()
        } else {
            truncate(&hide_secrets(value))
        }
    });
    setting_json(name, value, operation)
}

fn setting_json(name: &str, value: Option<String>, operation: Option<&str>) -> Value {
    let mut setting = json!({"name": truncate(name), "value": value});
    if let Some(operation) = operation {
        setting["operation"] = operation.into();
    }
    setting
}

/// The resource type for log levels, which each node manages locally.
pub const BROKER_LOGGER: &str = "broker_logger";
/// The names of the IncrementalAlterConfigs operations, indexed by code.
const OPERATIONS: [&str; 4] = ["set", "delete", "append", "subtract"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_audited_without_its_credentials() {
        let url = Some("https://user:canary@idp/keys");
        let audited = setting(Scope::Broker, "sasl.oauthbearer.jwks.endpoint.url", url, None);
        assert_eq!(audited["value"], "https://[hidden]@idp/keys");
    }
}
