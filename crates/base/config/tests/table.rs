//! Compares the key tables with those of Kafka 4.4. `fixtures/configs-4.4.tsv` holds the scope, name, type, default,
//! valid values, importance, update mode and "internal" flag of every key, printed from Kafka's ConfigDefs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use klamm_config::{DefaultValue, Definition, Importance, SchemaValidation, Scope, UpdateMode};

const KAFKA_DEFINITIONS: &str = include_str!("fixtures/configs-4.4.tsv");
/// The public keys that Kafka 4.4.1 adds, in the fixture's format. They are transcribed from its ConfigDefs.
const ADDED_IN_4_4_1: [&str; 2] = [
    "broker\tmax.partitions.per.fetch.session\tint\t10000\t[1,...]\tmedium",
    "broker\tssl.max.net.write.buffer.bytes\tint\t131072\t[65536,...,1048576]\tlow\tcluster-wide",
];

fn parse_scope(name: &str) -> Scope {
    match name.split(':').next() {
        Some("broker") => Scope::Broker,
        Some("topic") => Scope::Topic,
        Some("group") => Scope::Group,
        Some("client-metrics") => Scope::ClientMetrics,
        Some("quota") => Scope::Quota,
        other => panic!("scope {other:?}"),
    }
}

/// Formats a definition as the columns of the fixture, without the scope column.
fn columns(definition: &Definition) -> Vec<String> {
    let default = match definition.default {
        DefaultValue::Required => "(required)",
        DefaultValue::Null => "(null)",
        DefaultValue::Text(text) => text,
    };
    let importance = match definition.importance {
        Importance::High => "high",
        Importance::Medium => "medium",
        Importance::Low => "low",
    };
    let update_mode = match definition.update_mode {
        UpdateMode::ReadOnly => "",
        UpdateMode::PerBroker => "per-broker",
        UpdateMode::ClusterWide => "cluster-wide",
    };
    let internal = if definition.is_internal { "internal" } else { "" };
    let valid = definition.validator.to_string();
    let config_type = definition.config_type.name().to_lowercase();
    [
        definition.name,
        &config_type,
        default,
        &valid,
        importance,
        update_mode,
        internal,
    ]
    .map(str::to_owned)
    .to_vec()
}

#[test]
fn key_definitions_match_kafka() {
    let mut expected: BTreeMap<(Scope, String), Vec<String>> = BTreeMap::new();
    for line in KAFKA_DEFINITIONS.lines().skip(1).chain(ADDED_IN_4_4_1) {
        let mut fields: Vec<String> = line.split('\t').map(str::to_owned).collect();
        fields.resize(8, String::new());
        let scope = parse_scope(&fields.remove(0));
        // The fixture repeats a quota key for each entity type that supports it, so a later row may replace an earlier row.
        expected.insert((scope, fields[0].clone()), fields);
    }
    let mut actual = BTreeMap::new();
    for scope in Scope::ALL {
        for definition in scope.definitions().values() {
            actual.insert((scope, definition.name.to_owned()), columns(definition));
        }
    }
    for (key, row) in &expected {
        assert_eq!(actual.get(key), Some(row), "{key:?}");
    }
    // Exclude Klamm's own internal keys from the comparison, because they appear in responses only if they are set.
    let is_own = |name: &str| name.starts_with("klamm.") || SchemaValidation::KEYS.contains(&name);
    actual.retain(|(_, name), row| !is_own(name) || row[6] != "internal");
    assert_eq!(actual.len(), expected.len());
    assert_eq!(actual.len(), 459);
}

#[test]
fn defaults_are_valid_and_round_trip() {
    for scope in Scope::ALL {
        for definition in scope.definitions().values() {
            let DefaultValue::Text(text) = definition.default else {
                continue;
            };
            let value = definition.parse(None).unwrap().unwrap();
            assert_eq!(value.to_text(), text, "{}", definition.name);
        }
    }
}

#[test]
fn the_configuration_reference_is_up_to_date() {
    let committed = include_str!("../../../../docs/configuration.md");
    let is_current = committed == klamm_config::configuration_reference();
    assert!(
        is_current,
        "docs/configuration.md is stale: run `cargo xtask configuration`"
    );
}

/// Returns the source text of all code that could use a configuration key.
fn sources() -> String {
    let mut pending = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")];
    let mut text = String::new();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            let is_code = |path: &PathBuf| {
                let tables = ["config/src/keys", "config/src/no_effect_keys.rs", "tests", "target"];
                !tables.iter().any(|table| path.ends_with(table))
            };
            let entries = fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path());
            pending.extend(entries.filter(is_code));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            text += &fs::read_to_string(&path).unwrap();
        }
    }
    text
}

/// Returns the name of a key's constant, which is the key in upper case, with one long prefix shortened.
fn constant_of(key: &str) -> String {
    let short = match key.strip_prefix("klamm.console.schema.registry.") {
        Some("basic.auth.user.info") => "klamm.console.registry.user.info".to_owned(),
        Some("bearer.auth.token") => "klamm.console.registry.token".to_owned(),
        Some("url") => "klamm.console.registry.url".to_owned(),
        _ => key.to_owned(),
    };
    short.to_uppercase().replace(['.', '-'], "_")
}

#[test]
fn keys_without_effect_are_listed() {
    let sources = sources();
    let words: BTreeSet<&str> = sources.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
    for scope in Scope::ALL {
        for name in scope.definitions().keys() {
            // The console's TLS keys are read without their prefix, like those of a listener.
            let tls_key = name
                .strip_prefix("klamm.console.schema.registry.")
                .or(name.strip_prefix("klamm.console.oidc."))
                .filter(|key| key.starts_with("ssl."));
            let key = tls_key.unwrap_or(name);
            let is_referenced = words.contains(&*constant_of(key)) || sources.contains(&format!("\"{key}\""));
            // The code refers to these keys only to validate a dynamic change.
            let only_validated = [
                "background.threads",
                "remote.log.manager.follower.thread.pool.size",
                "ssl.max.net.write.buffer.bytes",
            ];
            let is_used = is_referenced && !only_validated.contains(name);
            assert_eq!(
                !is_used,
                klamm_config::NO_EFFECT_KEYS.contains(name),
                "{name}: src/no_effect_keys.rs must list exactly the keys that no code uses"
            );
        }
    }
}

#[test]
fn every_key_is_documented_by_one_sentence() {
    for scope in Scope::ALL {
        for definition in scope.definitions().values() {
            let text = definition.documentation;
            let is_one_sentence =
                text.ends_with('.') && text.starts_with(|c: char| c.is_uppercase()) && !text.contains("  ");
            assert!(is_one_sentence, "{}: {text}", definition.name);
        }
    }
}

#[test]
fn values_get_their_types_from_their_keys() {
    use klamm_config::{ConfigValues, keys};
    let configured = |definition: &Definition| match definition.name {
        "num.network.threads" => Some("7"),
        "process.roles" => Some("broker,controller"),
        "node.id" => Some("1"),
        "controller.listener.names" => Some("CONTROLLER"),
        "log.retention.ms" => Some("-1"),
        _ => None,
    };
    let values = ConfigValues::parse(Scope::Broker, configured).unwrap();
    assert_eq!(values.get(keys::NUM_NETWORK_THREADS), 7);
    assert_eq!(values.get(keys::PROCESS_ROLES), ["broker", "controller"]);
    assert_eq!(values.get(keys::LOG_RETENTION_MS), Some(-1));
    assert_eq!(values.get(keys::LOG_RETENTION_MINUTES), None);
    assert_eq!(values.get(keys::LOG_CLEANER_IO_BUFFER_LOAD_FACTOR), 0.9);
    assert_eq!(values.get(keys::OFFSETS_TOPIC_REPLICATION_FACTOR), 3);
    assert!(values.get(keys::AUTO_CREATE_TOPICS_ENABLE));
    let errors = ConfigValues::parse(Scope::Broker, |_| None).unwrap_err();
    let missing = |name: &str| format!("Missing required configuration \"{name}\" which has no default value.");
    let expected = ["controller.listener.names", "node.id", "process.roles"]
        .map(missing)
        .join("\n");
    assert_eq!(errors.to_string(), expected);
}
