//! Tests nodes that restart on the same directories with different `process.roles`.

use std::path::Path;

use klamm_testkit::{ClusterNode, output};

use super::{SHORT_SESSIONS, active_controller, new_cluster, static_cluster};

fn start_as(node: &mut ClusterNode, roles: &'static str, quorum: &str) {
    node.roles = roles;
    node.configure(&format!("{quorum}{SHORT_SESSIONS}"));
    node.start();
}

fn create_with_record(node: &ClusterNode, topic: &str) {
    let id = node.id;
    node.run_tool(&format!("topics --create --topic {topic} --replica-assignment {id}"));
    node.produce(topic, "x");
}

/// Returns the names and contents of a partition's files.
fn files(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let mut files: Vec<_> = entries
        .map(|entry| {
            (
                entry.file_name().into_string().unwrap(),
                std::fs::read(entry.path()).unwrap(),
            )
        })
        .collect();
    files.sort();
    files
}

#[test]
fn a_combined_node_can_run_temporarily_as_a_controller_only() {
    let (_dir, mut cluster) = static_cluster(1, "");
    let quorum = cluster.static_quorum();
    let node = &mut cluster.nodes[0];
    start_as(node, "broker,controller", &quorum);
    create_with_record(node, "kept");
    node.stop();

    let before = files(&node.data.join("kept-0"));
    start_as(node, "controller", &quorum);
    assert_eq!(active_controller(&cluster).0, 0);
    let node = &mut cluster.nodes[0];
    node.stop();
    // The broker's logs must stay unchanged while the node runs without the broker role.
    assert_eq!(files(&node.data.join("kept-0")), before);
    assert!(node.data.join(".kafka_cleanshutdown").exists());

    start_as(node, "broker,controller", &quorum);
    assert_eq!(node.consume("kept", 1), ["x"]);
    create_with_record(node, "after");
    node.stop();
}

#[test]
fn a_broker_can_run_temporarily_as_a_combined_node() {
    let (_dir, mut cluster) = new_cluster(&["controller", "broker"]);
    cluster.format_dynamic(SHORT_SESSIONS);
    cluster.nodes[0].start();
    let quorum = cluster.dynamic_quorum();
    let node = &mut cluster.nodes[1];

    start_as(node, "broker", &quorum);
    create_with_record(node, "one");
    node.stop();
    start_as(node, "broker,controller", &quorum);
    assert_eq!(node.consume("one", 1), ["x"]);
    create_with_record(node, "two");
    // With the added controller role, the node still follows the quorum and reports the leader.
    let replicas = node.run_tool("metadata-quorum describe --replication");
    let status = |id: &str| {
        let line = replicas.lines().find(|line| line.split_whitespace().next() == Some(id));
        line.and_then(|line| line.split_whitespace().last())
            .unwrap_or_default()
            .to_owned()
    };
    assert_eq!([status("1"), status("2")], ["Leader", "Observer"], "{replicas}");
    let endpoints = output(&mut node.controller_tool("cluster list-endpoints"));
    let ids: Vec<&str> = endpoints
        .lines()
        .skip(1)
        .filter_map(|line| line.split_whitespace().next())
        .collect();
    assert_eq!(ids, ["1", "2"], "{endpoints}");
    node.stop();

    start_as(node, "broker", &quorum);
    assert_eq!(node.consume("one", 1), ["x"]);
    assert_eq!(node.consume("two", 1), ["x"]);
    node.stop();
    cluster.nodes[0].stop();
}
