//! Validates client metrics subscriptions (KIP-714), including the patterns that select clients.

use klamm_pattern::Pattern;

use crate::error::{ConfigError, ConfigErrors};
use crate::keys::{Scope, client_metrics as keys};
use crate::topic::Overrides;
use crate::values::ConfigValues;

/// The client attributes that a pattern can match.
const MATCH_PARAMETERS: [&str; 6] = [
    "client_id",
    "client_instance_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
];

/// Returns the effective configuration of a subscription.
pub fn client_metrics_values(overrides: &Overrides) -> Result<ConfigValues, ConfigErrors> {
    ConfigValues::parse(Scope::ClientMetrics, |definition| {
        overrides.get(definition.name).map(String::as_str)
    })
}

/// Validates the configuration of a subscription (ClientMetricsConfigs.validate). Patterns are Java regular
/// expressions. They are only checked for syntax errors, so that every pattern that Kafka accepts can be stored.
pub fn validate_client_metrics(overrides: &Overrides) -> Result<(), ConfigError> {
    if let Some(name) = overrides.keys().find(|name| Scope::ClientMetrics.find(name).is_none()) {
        return Err(ConfigError::invalid_request(format!(
            "Unknown client metrics configuration: {name}"
        )));
    }
    let values = client_metrics_values(overrides).map_err(ConfigErrors::into_first)?;
    let interval_ms = values.get(keys::INTERVAL_MS);
    if !(100..=3_600_000).contains(&interval_ms) {
        return Err(ConfigError::invalid_request(format!(
            "Invalid value {interval_ms} for interval.ms, interval must be between 100 and 3600000 (1 hour)"
        )));
    }
    match_patterns(&values.get(keys::MATCH)).map(drop)
}

/// Splits each `parameter=pattern` item into the client attribute and the pattern that the attribute must match.
pub fn match_patterns(items: &[String]) -> Result<Vec<(&str, &str)>, ConfigError> {
    let split = |item| {
        let item: &String = item;
        let parts = item
            .split_once('=')
            .map(|(parameter, pattern)| (parameter.trim(), pattern.trim()));
        parts
            .filter(|(parameter, pattern)| {
                MATCH_PARAMETERS.contains(parameter)
                    && !pattern.is_empty()
                    && !pattern.contains('=')
                    && !Pattern::has_syntax_error(pattern)
            })
            .ok_or_else(|| ConfigError::new(format!("Illegal client matching pattern: {item}")))
    };
    items.iter().map(split).collect()
}
