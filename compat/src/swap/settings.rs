//! Changes ACLs, quotas and configs, and verifies that a broker reports all changes so far.
//!
//! With Kafka 3.x, the topic also has configs that Kafka 4.0 rejects. They must block no change, and must be in effect again
//! after a rollback.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use klamm_testkit::Connection;
use serde_json::{Value, json};

use super::history::expect_success;
use crate::external_tools::apache_kafka;
use crate::node::Implementation;

pub(crate) const TOPIC: &str = "swap-settings";
const PRINCIPAL: &str = "User:settings";
const QUOTA: &str = "producer_byte_rate";
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
/// The resource type, resource name and key of the configs that every change sets.
const CONFIGS: [(i8, &str, &str); 2] = [
    (TOPIC_RESOURCE, TOPIC, "max.message.bytes"),
    (BROKER_RESOURCE, "", "message.max.bytes"),
];
const KAFKA_3_CONFIGS: &[(&str, &str)] = &[
    ("message.format.version", "3.0-IV1"),
    ("message.downconversion.enable", "false"),
    ("message.timestamp.difference.max.ms", "86400000"),
    ("segment.bytes", "16384"),
];
const DEFAULT_CONFIG_SOURCE: i8 = 5;
const READ: i8 = 3;
const DENY: i8 = 2;
const PREFIXED: i8 = 4;

#[derive(Debug, Default)]
pub(crate) struct Settings {
    change_count: u32,
}

impl Settings {
    /// Creates [`TOPIC`] with one partition.
    pub(crate) fn create_topic(connection: &mut Connection, replication_factor: i16) -> Result<()> {
        let configs = old_configs()
            .iter()
            .map(|(name, value)| json!({"name": name, "value": value}));
        let topic = json!({
            "name": TOPIC, "numPartitions": 1, "replicationFactor": replication_factor, "assignments": [],
            "configs": Vec::from_iter(configs),
        });
        let request = json!({"topics": [topic], "timeoutMs": 20000, "validateOnly": false});
        expect_success(connection, "CreateTopics", 7, &request)
    }

    /// Adds an ACL and a quota, and changes the configs. A failed call can be repeated.
    pub(crate) fn extend(&mut self, connection: &mut Connection) -> Result<()> {
        let change = self.change_count + 1;
        let acl = json!({
            "resourceType": TOPIC_RESOURCE, "resourceName": entity_name(change), "resourcePatternType": PREFIXED,
            "principal": PRINCIPAL, "host": "*", "operation": READ, "permissionType": DENY,
        });
        expect_success(connection, "CreateAcls", 3, &json!({"creations": [acl]}))?;
        let operation = json!({"key": QUOTA, "value": limit_bytes(change), "remove": false});
        let request = json!({"entries": [{"entity": user(change), "ops": [operation]}], "validateOnly": false});
        expect_success(connection, "AlterClientQuotas", 1, &request)?;
        for (kind, name, key) in CONFIGS {
            let config = json!({"name": key, "configOperation": 0, "value": limit_bytes(change).to_string()});
            let resource = json!({"resourceType": kind, "resourceName": name, "configs": [config]});
            let request = json!({"resources": [resource], "validateOnly": false});
            expect_success(connection, "IncrementalAlterConfigs", 1, &request)?;
        }
        self.change_count = change;
        Ok(())
    }

    /// Verifies the settings after at least one change. The caller must retry, because a broker applies a change shortly after
    /// the response.
    pub(crate) fn verify(&self, connection: &mut Connection, implementation: Implementation) -> Result<()> {
        for (kind, name, key) in CONFIGS {
            verify_config(connection, kind, name, key, &limit_bytes(self.change_count).to_string())?;
        }
        // Klamm stores the old configs, but describes only the values that are in effect.
        if implementation == Implementation::Kafka {
            for (key, value) in old_configs() {
                verify_config(connection, TOPIC_RESOURCE, TOPIC, key, value)?;
            }
        }
        self.verify_acls(connection)?;
        self.verify_quotas(connection)
    }

    fn verify_acls(&self, connection: &mut Connection) -> Result<()> {
        let filter = json!({
            "resourceTypeFilter": TOPIC_RESOURCE, "resourceNameFilter": null, "patternTypeFilter": PREFIXED,
            "principalFilter": PRINCIPAL, "hostFilter": "*", "operation": READ, "permissionType": DENY,
        });
        let response = connection.call_json("DescribeAcls", 3, &filter)?;
        let names = elements(&response["resources"]).filter_map(|resource| resource["resourceName"].as_str());
        let found: BTreeSet<String> = names.map(str::to_owned).collect();
        let expected: BTreeSet<String> = (1..=self.change_count).map(entity_name).collect();
        ensure!(found == expected, "expected the ACLs of {expected:?}: {response}");
        Ok(())
    }

    fn verify_quotas(&self, connection: &mut Connection) -> Result<()> {
        let response = connection.call_json("DescribeClientQuotas", 1, &json!({"components": [], "strict": false}))?;
        for change in 1..=self.change_count {
            let entity = user(change);
            let is_present = elements(&response["entries"]).any(|entry| {
                let quota = &entry["values"][0];
                entry["entity"] == entity && quota["key"] == QUOTA && quota["value"] == f64::from(limit_bytes(change))
            });
            ensure!(is_present, "the quota of {entity} is missing or wrong: {response}");
        }
        Ok(())
    }
}

fn verify_config(connection: &mut Connection, kind: i8, name: &str, key: &str, value: &str) -> Result<()> {
    let resource = json!({"resourceType": kind, "resourceName": name, "configurationKeys": [key]});
    let request = json!({"resources": [resource], "includeSynonyms": false, "includeDocumentation": false});
    let response = connection.call_json("DescribeConfigs", 4, &request)?;
    let is_set = elements(&response["results"][0]["configs"]).any(|config| {
        config["name"] == key && config["value"] == value && config["configSource"] != DEFAULT_CONFIG_SOURCE
    });
    ensure!(is_set, "expected {key}={value}: {response}");
    Ok(())
}

fn old_configs() -> &'static [(&'static str, &'static str)] {
    if apache_kafka::is_kafka_3() {
        KAFKA_3_CONFIGS
    } else {
        &[]
    }
}

fn entity_name(change: u32) -> String {
    format!("settings-{change}")
}

fn user(change: u32) -> Value {
    json!([{"entityType": "user", "entityName": entity_name(change)}])
}

fn limit_bytes(change: u32) -> u32 {
    2_000_000 + change
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
