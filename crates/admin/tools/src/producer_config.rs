//! Builds a producer configuration from Kafka's properties.

use std::time::Duration;

use klamm_client::ProducerConfig;
use klamm_config::Properties;
use klamm_records::{Compression, CompressionType};

use crate::failure::{Failure, bail, failure};

/// Parses the supported producer keys and ignores all others.
pub(crate) fn from_properties(properties: &Properties) -> Result<ProducerConfig, Failure> {
    let mut config = ProducerConfig::default();
    if let Some(acks) = properties.get("acks") {
        config.acks = match acks.trim() {
            "all" | "-1" => -1,
            "0" => 0,
            "1" => 1,
            other => return Err(invalid_value("acks", other, "String must be one of: all, -1, 0, 1")),
        };
    }
    if let Some(retries) = properties.get("retries") {
        config.retries_max = parse_number("retries", retries)?.try_into().unwrap_or(u32::MAX);
    }
    // Unless explicitly enabled, idempotence is turned off if `acks` or `retries` conflict with it.
    config.is_idempotent = match properties.get("enable.idempotence").map(str::trim) {
        Some("true") if config.acks != -1 => {
            bail!(
                "Must set acks to all in order to use the idempotent producer. Otherwise we cannot guarantee idempotence."
            );
        }
        Some("true") if config.retries_max == 0 => {
            bail!("Must set retries to non-zero when using the idempotent producer.");
        }
        Some("true") => true,
        Some("false") => false,
        Some(other) => {
            return Err(invalid_value(
                "enable.idempotence",
                other,
                "Expected value to be either true or false",
            ));
        }
        None => config.acks == -1 && config.retries_max > 0,
    };
    if properties.get("transactional.id").is_some() {
        // Kafka's producer fails with this message in tools that do not start a transaction.
        bail!("Cannot perform a 'send' before completing a call to initTransactions when transactions are enabled.");
    }
    if let Some(codec) = properties.get("compression.type") {
        config.compression = parse_compression(codec)?;
    }
    let duration = |key: &str, field: &mut Duration| -> Result<(), Failure> {
        if let Some(text) = properties.get(key) {
            *field = Duration::from_millis(parse_number(key, text)?);
        }
        Ok(())
    };
    duration("transaction.timeout.ms", &mut config.transaction_timeout)?;
    duration("linger.ms", &mut config.linger)?;
    duration("max.block.ms", &mut config.block_max)?;
    duration("delivery.timeout.ms", &mut config.delivery_timeout)?;
    let size = |key: &str, field: &mut usize| -> Result<(), Failure> {
        if let Some(text) = properties.get(key) {
            *field = parse_number(key, text)? as usize;
        }
        Ok(())
    };
    size("batch.size", &mut config.batch_bytes)?;
    size("max.request.size", &mut config.request_bytes_max)?;
    size("buffer.memory", &mut config.buffer_bytes)?;
    size("max.in.flight.requests.per.connection", &mut config.in_flight_max)?;
    Ok(config)
}

pub(crate) fn parse_compression(codec: &str) -> Result<Compression, Failure> {
    match CompressionType::ALL
        .into_iter()
        .find(|kind| kind.name() == codec.trim())
    {
        Some(kind) => Ok(Compression::with_default_level(kind)),
        None => Err(failure!("Unknown compression name: {codec}")),
    }
}

fn parse_number(key: &str, text: &str) -> Result<u64, Failure> {
    text.trim()
        .parse()
        .map_err(|_| invalid_value(key, text, "Not a number of type LONG"))
}

fn invalid_value(key: &str, value: &str, reason: &str) -> Failure {
    failure!("org.apache.kafka.common.config.ConfigException: Invalid value {value} for configuration {key}: {reason}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicting_settings_disable_idempotence_unless_it_is_explicit() {
        let check = |text: &str, expected: Option<bool>| {
            let properties = Properties::parse(text.as_bytes()).unwrap();
            assert_eq!(
                from_properties(&properties).ok().map(|config| config.is_idempotent),
                expected,
                "{text}"
            );
        };
        check("", Some(true));
        check("acks=1", Some(false));
        check("retries=0", Some(false));
        check("retries=3", Some(true));
        check("retries=0\nenable.idempotence=true", None);
        check("acks=1\nenable.idempotence=true", None);
    }
}
