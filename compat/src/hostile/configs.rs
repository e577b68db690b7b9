//! Tests DescribeConfigs, IncrementalAlterConfigs and AlterConfigs with resources and config keys that do not exist.

use anyhow::Result;
use serde_json::{Value, json};

use super::{Row, create_topic};
use crate::node::Node;

const TOPIC: &str = "hostile-configs-topic";
const TOPIC_TYPE: i8 = 2;
const BROKER_TYPE: i8 = 4;
const LOGGER_TYPE: i8 = 8;
const CLIENT_METRICS_TYPE: i8 = 16;
const GROUP_TYPE: i8 = 32;
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

pub(crate) fn rows(node: &Node) -> Result<Vec<Row>> {
    create_topic(node, TOPIC, 1, &[])?;
    let mut rows = descriptions()?;
    rows.extend(alterations()?);
    rows.extend(resource_alterations()?);
    rows.extend(malformed_alterations()?);
    rows.extend(logger_alterations()?);
    rows.extend(subscription_and_group_alterations()?);
    rows.extend(replacements()?);
    Ok(rows)
}

fn descriptions() -> Result<Vec<Row>> {
    let row = |title: &str, kind: i8, name: &str, keys: Value| {
        let request = json!({"resources": [{"resourceType": kind, "resourceName": name, "configurationKeys": keys}],
            "includeSynonyms": true, "includeDocumentation": false});
        Row::request(&format!("DescribeConfigs: {title}"), "DescribeConfigs", 4, &request)
    };
    let broker = |title, id| row(title, BROKER_TYPE, id, json!(["log.retention.hours"]));
    let one = || json!(["retention.ms"]);
    Ok(vec![
        row("one key of a topic", TOPIC_TYPE, TOPIC, one())?,
        row("unknown key", TOPIC_TYPE, TOPIC, json!(["nosuch"]))?,
        row("a key of brokers", TOPIC_TYPE, TOPIC, json!(["log.retention.ms"]))?,
        row("no keys", TOPIC_TYPE, TOPIC, json!([]))?,
        row("unknown topic", TOPIC_TYPE, "nosuch", one())?,
        row("bad topic name", TOPIC_TYPE, "a/b", one())?,
        row("empty topic name", TOPIC_TYPE, "", one())?,
        broker("one key of a broker", "1")?,
        broker("one key of all brokers", "")?,
        broker("another broker", "7")?,
        broker("a broker that is no number", "one")?,
        row("resource type 0", 0, "x", one())?,
        row("resource type 99", 99, "x", one())?,
        row("resource type -1", -1, "x", one())?,
    ])
}

fn alterations() -> Result<Vec<Row>> {
    Ok(vec![
        alter_topic("unknown key", "nosuch", SET, json!("1"))?,
        alter_topic("bad value", "retention.ms", SET, json!("x"))?,
        alter_topic("null value", "retention.ms", SET, Value::Null)?,
        alter_topic("operation 9", "retention.ms", 9, json!("1"))?,
        alter_topic("append to a number", "retention.ms", APPEND, json!("1"))?,
        alter_topic("subtract from a number", "retention.ms", SUBTRACT, json!("1"))?,
        alter_topic("append to a list", "cleanup.policy", APPEND, json!("compact"))?,
        alter_topic("append what is there", "cleanup.policy", APPEND, json!("compact"))?,
        alter_topic("append what may not be", "cleanup.policy", APPEND, json!("burn"))?,
        alter_topic("subtract from a list", "cleanup.policy", SUBTRACT, json!("delete"))?,
        alter_topic("subtract the last", "cleanup.policy", SUBTRACT, json!("compact"))?,
        alter_topic("delete what is not set", "segment.ms", DELETE, Value::Null)?,
        alter_topic("delete an unknown key", "nosuch", DELETE, Value::Null)?,
    ])
}

fn resource_alterations() -> Result<Vec<Row>> {
    let row = alter_one;
    let broker = |title, id, key, value: &str| row(title, BROKER_TYPE, id, key, SET, json!(value));
    let set = |value: &str| json!({"name": "retention.ms", "configOperation": SET, "value": value});
    let resource = |configs: Value| json!({"resourceType": TOPIC_TYPE, "resourceName": TOPIC, "configs": configs});
    Ok(vec![
        row("unknown topic", TOPIC_TYPE, "nosuch", "retention.ms", SET, json!("1"))?,
        row("bad topic name", TOPIC_TYPE, "a/b", "retention.ms", SET, json!("1"))?,
        broker("another broker", "7", "log.retention.ms", "1000000")?,
        broker("a broker that is no number", "one", "log.retention.ms", "1000000")?,
        broker("read-only key of a broker", "1", "log.dirs", "/x")?,
        broker("unknown key of a broker", "1", "nosuch", "1")?,
        broker("bad value for all brokers", "", "log.retention.ms", "x")?,
        broker("listener of all brokers", "", "listeners", "PLAINTEXT://:1")?,
        row("resource type 0", 0, "x", "retention.ms", SET, json!("1"))?,
        row("resource type 99", 99, "x", "retention.ms", SET, json!("1"))?,
        alter("a key twice", json!([resource(json!([set("1"), set("2")]))]))?,
        alter(
            "a resource twice",
            json!([resource(json!([set("1")])), resource(json!([set("2")]))]),
        )?,
        alter("no configs", json!([resource(json!([]))]))?,
        alter("no resources", json!([]))?,
    ])
}

/// Returns alterations that are invalid regardless of whether the key or the resource exists.
fn malformed_alterations() -> Result<Vec<Row>> {
    let broker =
        |title: &str, key: &str, operation: i8, value: Value| alter_one(title, BROKER_TYPE, "1", key, operation, value);
    Ok(vec![
        alter_topic("operation -1", "retention.ms", -1, json!("1"))?,
        alter_topic("operation 9 and no value", "retention.ms", 9, Value::Null)?,
        alter_topic("operation 9 on an unknown key", "nosuch", 9, json!("1"))?,
        alter_topic("empty key", "", SET, json!("1"))?,
        alter_topic("delete an empty key", "", DELETE, Value::Null)?,
        alter_topic("delete with a value", "retention.ms", DELETE, json!("1"))?,
        alter_topic("append nothing", "cleanup.policy", APPEND, Value::Null)?,
        alter_topic("append an empty text", "cleanup.policy", APPEND, json!(""))?,
        alter_topic("subtract nothing", "cleanup.policy", SUBTRACT, Value::Null)?,
        alter_topic("subtract what is not there", "cleanup.policy", SUBTRACT, json!("burn"))?,
        alter_topic("append to an unknown key", "nosuch", APPEND, json!("1"))?,
        alter_topic(
            "value of 32,764 bytes",
            "follower.replication.throttled.replicas",
            SET,
            json!("1:1,".repeat(8191)),
        )?,
        alter_topic("key with a line feed", "retention.ms\n", SET, json!("1"))?,
        broker("operation 9 for a broker", "log.retention.ms", 9, json!("1"))?,
        broker("null value for a broker", "log.retention.ms", SET, Value::Null)?,
        broker("append to a number of a broker", "log.retention.ms", APPEND, json!("1"))?,
        broker("empty key of a broker", "", SET, json!("1"))?,
        alter_one("empty topic name", TOPIC_TYPE, "", "retention.ms", SET, json!("1"))?,
        alter_one("resource type -1", -1, "x", "retention.ms", SET, json!("1"))?,
    ])
}

fn logger_alterations() -> Result<Vec<Row>> {
    let row = |title, broker, logger, operation, level| alter_one(title, LOGGER_TYPE, broker, logger, operation, level);
    Ok(vec![
        row("logger of another broker", "7", "kafka", SET, json!("INFO"))?,
        row("unknown logger", "1", "nosuch.logger", SET, json!("INFO"))?,
        row("bad level of a logger", "1", "root", SET, json!("LOUD"))?,
        row("null level of a logger", "1", "root", SET, Value::Null)?,
        row("delete the root logger", "1", "root", DELETE, Value::Null)?,
        row("append to a logger", "1", "root", APPEND, json!("INFO"))?,
    ])
}

fn subscription_and_group_alterations() -> Result<Vec<Row>> {
    let metrics = |title, name, key, value: &str| alter_one(title, CLIENT_METRICS_TYPE, name, key, SET, json!(value));
    let group = |title, name, key, value: &str| alter_one(title, GROUP_TYPE, name, key, SET, json!(value));
    let timeout = "consumer.session.timeout.ms";
    Ok(vec![
        metrics("client metrics without a name", "", "interval.ms", "1000")?,
        metrics("client metrics with an unknown key", "m", "nosuch", "1")?,
        metrics("client metrics with a bad interval", "m", "interval.ms", "1")?,
        metrics("client metrics with a bad pattern", "m", "match", "client_id=[")?,
        group("group without a name", "", timeout, "45000")?,
        group("group with an unknown key", "g", "nosuch", "1")?,
        group("group with a bad value", "g", timeout, "x")?,
        group("group with a value out of range", "g", timeout, "1")?,
    ])
}

fn alter_topic(title: &str, key: &str, operation: i8, value: Value) -> Result<Row> {
    alter_one(title, TOPIC_TYPE, TOPIC, key, operation, value)
}

fn alter_one(title: &str, kind: i8, name: &str, key: &str, operation: i8, value: Value) -> Result<Row> {
    let config = json!({"name": key, "configOperation": operation, "value": value});
    alter(
        title,
        json!([{"resourceType": kind, "resourceName": name, "configs": [config]}]),
    )
}

fn alter(title: &str, resources: Value) -> Result<Row> {
    let request = json!({"resources": resources, "validateOnly": false});
    Row::request(
        &format!("IncrementalAlterConfigs: {title}"),
        "IncrementalAlterConfigs",
        1,
        &request,
    )
}

fn replacements() -> Result<Vec<Row>> {
    let row = |title: &str, kind: i8, name: &str, key: &str, value: Value| {
        let resource = json!({"resourceType": kind, "resourceName": name, "configs": [{"name": key, "value": value}]});
        let request = json!({"resources": [resource], "validateOnly": false});
        Row::request(&format!("AlterConfigs: {title}"), "AlterConfigs", 2, &request)
    };
    Ok(vec![
        row("one key", TOPIC_TYPE, TOPIC, "retention.ms", json!("12345"))?,
        row("unknown key", TOPIC_TYPE, TOPIC, "nosuch", json!("1"))?,
        row("null value", TOPIC_TYPE, TOPIC, "retention.ms", Value::Null)?,
        row("unknown topic", TOPIC_TYPE, "nosuch", "retention.ms", json!("1"))?,
        row("resource type 99", 99, "x", "retention.ms", json!("1"))?,
    ])
}
