//! Prepares the configuration of a tool's client: resolves its config providers and checks its security settings.

use std::io::Write;

use klamm_config::config_providers::resolve_for_client;
use klamm_config::{Properties, check_client_properties};
use klamm_config_loader::LocalSource;
use klamm_io::Io;

use crate::client_keys;
use crate::failure::Failure;
use crate::properties::set_default;
use crate::terminal::Terminal;

/// Returns the properties with their `${provider:…}` variables resolved. Call this function once, after the properties from
/// the file and from the command line have been merged. Warnings go to the process's standard error.
pub(crate) fn prepare(terminal: &Terminal<'_>, properties: &Properties) -> Result<Properties, Failure> {
    let resolved = resolve(&terminal.io, &with_profile(terminal, properties))?;
    let warnings = check_client_properties(&resolved).map_err(|error| Failure::message(error.to_string()))?;
    warn(&client_keys::warnings(&resolved));
    warn(&warnings);
    Ok(resolved)
}

/// Adds the properties of the tool's profile, unless the tool has set them.
fn with_profile(terminal: &Terminal<'_>, properties: &Properties) -> Properties {
    let mut merged = properties.clone();
    for property in terminal.target.iter().flat_map(|target| target.properties.iter()) {
        set_default(&mut merged, &property.key, &property.value);
    }
    merged
}

/// Like [`prepare`], for properties that do not configure a Kafka client.
pub(crate) fn resolve(io: &Io, properties: &Properties) -> Result<Properties, Failure> {
    let resolved =
        resolve_for_client(properties, &LocalSource::new(io)).map_err(|error| Failure::message(error.to_string()))?;
    warn(&resolved.warnings);
    Ok(resolved.properties)
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        // A closed standard error does not stop the tool.
        let _ = writeln!(std::io::stderr(), "WARN {warning}");
    }
}
