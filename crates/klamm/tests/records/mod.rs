//! Tests `klamm produce`, `klamm consume`, `klamm copy`, and the client settings that they share with Kafka's console tools.

mod client_settings;
mod completeness;
mod consume;
mod copy;
mod destination;
mod keys;
mod produce;
mod readable_values;
mod single_records;

use std::ops::Range;
use std::process::Output;

use klamm_client::partition_for_key;
use klamm_testkit::{failure_output, run_with_input, success_output};

use crate::schema_registry::registry_node::RegistryNode;

fn start_node(extra: &str) -> RegistryNode {
    RegistryNode::start(&format!(
        "group.initial.rebalance.delay.ms=0\nlog.retention.ms=-1\n{extra}"
    ))
}

fn execute(node: &RegistryNode, line: &str, input: &str) -> Output {
    run_with_input(&mut node.node().tool(line), input)
}

#[track_caller]
fn send(node: &RegistryNode, line: &str, input: &str) {
    success_output(&execute(node, line, input));
}

#[track_caller]
fn check_failure(node: &RegistryNode, line: &str, input: &str, expected: &str) {
    let text = failure_output(&execute(node, line, input));
    assert!(text.contains(expected), "{line}: {text}");
}

/// Checks a command's output, with spaces in place of its line breaks.
#[track_caller]
fn check(node: &RegistryNode, line: &str, expected: &str) {
    assert_eq!(node.run(line).trim_end().replace('\n', " "), expected, "{line}");
}

/// Writes a file to the node's directory, and returns its path.
fn write_file(node: &RegistryNode, name: &str, text: &str) -> String {
    let path = node.dir.path().join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// Returns lines of the form `KEY:ORDER`, with 50 distinct keys.
fn keyed_lines(cents: Range<usize>) -> String {
    cents.map(|n| format!("k{}:{{\"cents\":{n}}}\n", n % 50)).collect()
}

fn read_records(node: &RegistryNode, topic: &str) -> Vec<serde_json::Value> {
    let lines = node.run(&format!("consume {topic} -e --json"));
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[track_caller]
fn check_partitioned_by_key(node: &RegistryNode, topic: &str, partition_count: usize) {
    let records = read_records(node, topic);
    assert!(!records.is_empty());
    for record in records {
        let key = record["key"].as_str().unwrap();
        assert_eq!(record["partition"], partition_for_key(key.as_bytes(), partition_count));
    }
}

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"cents","type":"int"}]}"#;
