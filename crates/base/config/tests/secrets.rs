//! Tests that mistakes in a properties file reveal no secret in errors, warnings, the log or DescribeConfigs.

use klamm_config::config_providers::{MemorySource, resolve};
use klamm_config::{BrokerConfigs, NodeConfig, Properties, describe_broker, non_default_settings, validate_broker};

const PEM: &str =
    "ssl.keystore.key=-----BEGIN PRIVATE KEY-----\nMIIcanary+/A\ncanary\ncanary2==\n-----END PRIVATE KEY-----";

/// Returns all text that a node shows about a properties file that starts with `lines`.
fn output(lines: &str) -> String {
    let text = format!(
        "{lines}\nprocess.roles=broker\nnode.id=1\ncontroller.quorum.voters=2@localhost:9093\ncontroller.listener.names=CONTROLLER\n\
         config.providers=f\nconfig.providers.f.class=org.apache.kafka.common.config.provider.FileConfigProvider"
    );
    let source = MemorySource::default().with_file("/secrets", "word=canary\nlist=canary,x");
    let resolved = resolve(&Properties::parse_text(&text).unwrap(), &source).unwrap();
    match NodeConfig::from_properties(&resolved.properties, &[]) {
        Ok(config) => {
            let settings = non_default_settings(&config, &resolved.provided_keys);
            let described = describe_broker(&BrokerConfigs::new(config.clone()));
            format!("{:?} {settings:?} {described:?}", config.warnings())
        }
        Err(errors) => errors.to_string(),
    }
}

#[test]
fn a_misplaced_secret_is_located_but_not_shown() {
    for (lines, expected) in [
        (PEM, "Ignoring lines 2 to 5 of"),
        ("ssl.key.password=\ncanary.1", "Ignoring line 2 of"),
        ("ssl.key.password=\ncanary in a mine", "end the line with a backslash"),
        (
            "sasl.jaas.config=a.B required\nuser_a=\"canary\"\n\"canary\";",
            "lines 2 to 3",
        ),
        (
            "ssl.keystore.location=/a\\\nssl.key.password=canary",
            "ssl.keystore.location contains the setting ssl.key.password",
        ),
        (
            "num.partitions=1\\\nrsm.config.storage.aws.secret.access.key=canary",
            "key=[hidden] for configuration num.partitions",
        ),
        (
            "rsm.config.storage.aws.secret.access.key=canary",
            "isn't a known config",
        ),
        (
            "klamm.metrics.listeners=https://user:canary@localhost:1",
            "https://[hidden]@localhost:1",
        ),
        (
            "num.partitions=${f:/secrets:word}",
            "Invalid value ${f:/secrets:word} for",
        ),
        (
            "log.cleanup.policy=${f:/secrets:list}",
            "Invalid value ${f:/secrets:list} for",
        ),
        ("listeners=${f:/secrets:word}", "${f:/secrets:word}"),
    ] {
        let output = output(lines);
        assert!(
            output.contains(expected) && !output.contains("canary"),
            "{lines}: {output:.600}"
        );
    }
}

#[test]
fn the_lines_of_a_private_key_are_not_stored_as_dynamic_configs() {
    let properties = Properties::parse_text(&format!("listener.name.a.{PEM}")).unwrap();
    let pairs = properties.iter().map(|line| (line.key.clone(), line.value.clone()));
    let error = validate_broker(&pairs.collect(), true).unwrap_err().to_string();
    assert!(error.contains("backslash") && !error.contains("canary"), "{error}");
}
