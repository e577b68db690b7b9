//! Parses any bytes as a properties file, as a profile of the tools, and as the value of a `KAFKA_*` variable.
//!
//! Checked: nothing panics, including config providers and the validation of a node or client, and serialized
//! properties parse to the same keys and values.

#![no_main]

use klamm_config::config_providers::{MemorySource, resolve};
use klamm_config::{Environment, NodeConfig, Properties, check_client_properties};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let source = MemorySource::default().with_file("/secrets/file", data);
    let variable = (
        "KAFKA_SASL_JAAS_CONFIG".to_owned(),
        String::from_utf8_lossy(data).into_owned(),
    );
    let _ = Environment::from_variables([variable], &source);
    if let Ok(profile) = Properties::parse_client_file(data) {
        let reparsed = Properties::parse_client_file(profile.to_text().as_bytes()).unwrap();
        assert_eq!(pairs(&reparsed), pairs(&profile));
    }
    let Ok(properties) = Properties::parse(data) else {
        return;
    };
    let reparsed = Properties::parse(properties.to_text().as_bytes()).unwrap();
    assert_eq!(pairs(&reparsed), pairs(&properties));
    let _ = resolve(&properties, &source);
    let _ = check_client_properties(&properties);
    let _ = NodeConfig::from_properties(&properties, &[]);
});

fn pairs(properties: &Properties) -> Vec<(&str, &str)> {
    (properties.iter())
        .map(|entry| (entry.key.as_str(), entry.value.as_str()))
        .collect()
}
