//! Tests starting from directories formatted by Apache Kafka 4.4, which keeps the bootstrap records in the snapshot `0-0`
//! (KIP-1170).

use klamm_testkit::{ClusterNode, WAIT_TIMEOUT, retry};

use crate::process::klamm;
use crate::stored_formats::extract;

const ARCHIVE: &str = "formatted-by-kafka-4.4";

/// Starts a node on the directory `name` of the archive.
fn start(node: &mut ClusterNode, name: &str, settings: &str) {
    node.data.set_file_name(name);
    node.configure(settings);
    node.start();
}

/// Checks for a feature level and a SCRAM user that only the bootstrap records define.
fn check_bootstrap_records(broker: &ClusterNode) {
    let features = broker.run_tool("features describe");
    let group = features.lines().find(|line| line.contains("group.version")).unwrap();
    assert!(group.contains("FinalizedVersionLevel: 1"), "{features}");
    let users = broker.run_tool("configs --describe --entity-type users");
    assert!(users.contains("'alice'"), "{users}");
}

#[test]
fn a_separate_broker_and_a_joining_controller_receive_the_bootstrap_records() {
    let dir = tempfile::tempdir().unwrap();
    extract(ARCHIVE, dir.path());
    let [mut first, mut second, mut broker] = [(1, "controller"), (2, "controller"), (3, "broker")]
        .map(|(id, roles)| ClusterNode::new(dir.path(), klamm, id, roles));
    let quorum = format!("controller.quorum.bootstrap.servers={}\n", first.controller());
    let joining = format!("{quorum}controller.quorum.auto.join.enable=true\n");
    start(&mut first, "standalone", &quorum);
    start(&mut second, "joining", &joining);
    start(&mut broker, "broker", &quorum);
    check_bootstrap_records(&broker);
    let probe = || {
        let status = broker.run_tool("metadata-quorum describe --status");
        let voters = status.lines().find(|line| line.starts_with("CurrentVoters")).unwrap();
        voters.contains("\"id\": 2").then_some(()).ok_or_else(|| status.clone())
    };
    retry(WAIT_TIMEOUT, probe).expect("a second voter");
}

/// The release that wrote the archive did not copy the bootstrap records to the log. The bootstrap records define the user
/// `bob`, who was deleted afterwards.
#[test]
fn a_log_from_an_earlier_release_is_replayed_on_the_bootstrap_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    extract(ARCHIVE, dir.path());
    let mut broker = ClusterNode::new(dir.path(), klamm, 1, "broker,controller");
    let quorum = format!("controller.quorum.voters=1@{}\n", broker.controller());
    start(&mut broker, "used-by-format-2", &quorum);
    check_bootstrap_records(&broker);
    let users = broker.run_tool("configs --describe --entity-type users");
    assert!(!users.contains("bob"), "{users}");
    assert_eq!(broker.run_tool("topics --list").trim(), "orders");
}
