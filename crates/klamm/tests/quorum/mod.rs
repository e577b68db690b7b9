//! Tests metadata quorums that consist of several node processes.

mod bootstrap_snapshot;
mod corruption;
mod dedicated_roles;
mod early_failover;
mod failover;
mod kraft_version;
mod lagging_broker;
mod recovery;
mod role_changes;
mod shutdown_order;
mod voters;

use klamm_testkit::{ProcessCluster, output};
use tempfile::TempDir;

use crate::process::klamm;

const SHORT_SESSIONS: &str = "broker.session.timeout.ms=3000\nbroker.heartbeat.interval.ms=500\n";

/// Creates unconfigured nodes in a new directory, which must outlive them.
fn new_cluster(roles: &[&'static str]) -> (TempDir, ProcessCluster) {
    let dir = tempfile::tempdir().unwrap();
    let cluster = ProcessCluster::new(dir.path(), klamm, roles);
    (dir, cluster)
}

/// Formats `count` combined nodes as static voters.
fn static_cluster(count: usize, extra: &str) -> (TempDir, ProcessCluster) {
    let (dir, cluster) = new_cluster(&vec!["broker,controller"; count]);
    cluster.format_static(&format!("{SHORT_SESSIONS}{extra}"));
    (dir, cluster)
}

/// Formats `count` combined nodes, of which the first is the only initial voter.
fn dynamic_cluster(count: usize, extra: &str) -> (TempDir, ProcessCluster) {
    let (dir, cluster) = new_cluster(&vec!["broker,controller"; count]);
    cluster.format_dynamic(&format!("{SHORT_SESSIONS}{extra}"));
    (dir, cluster)
}

/// Returns the index and epoch of the active controller, as the running controllers report them.
fn active_controller(cluster: &ProcessCluster) -> (usize, i64) {
    let running = cluster.controllers().filter(|node| node.process.is_some());
    let addresses = Vec::from_iter(running.map(|node| node.controller())).join(",");
    let mut describe = klamm();
    describe.args(["metadata-quorum", "--bootstrap-controller", &addresses]);
    let text = output(describe.args(["describe", "--status"]));
    let number = |name: &str| -> i64 {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap_or_else(|| panic!("{text}")).trim().parse().unwrap()
    };
    (number("LeaderId:") as usize - 1, number("LeaderEpoch:"))
}
