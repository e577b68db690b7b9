//! Tests that a `klamm dev --nodes 3` cluster survives the loss of one node, and that all nodes exit with the parent
//! process.

use std::path::Path;
use std::process::{Command, Output};

use klamm_testkit::{PipedNode, Signal};

use crate::assertions::AssertText;
use crate::process::{klamm, reserve_port_pairs};

fn dev(data: &Path, port: u16) -> Command {
    let mut command = klamm();
    let listen = format!("127.0.0.1:{port}");
    command.args(["dev", "--listen", &listen, "--data-dir"]).arg(data);
    command
}

/// Extracts the nodes' process IDs from the startup banner.
fn processes(greeting: &str) -> Vec<String> {
    let after = greeting.split(", process ").skip(1);
    after
        .filter_map(|text| Some(text.split_once(',')?.0.to_owned()))
        .collect()
}

fn is_running(process: &str) -> bool {
    Path::new("/proc").join(process).exists()
}

fn combined_output(output: &Output) -> String {
    let text = [output.stdout.as_slice(), &output.stderr].concat();
    String::from_utf8(text).unwrap()
}

#[test]
fn a_cluster_survives_a_node_failure_and_stops_on_ctrl_c() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let port = reserve_port_pairs(3);
    let mut cluster = PipedNode::start_until(dev(&data, port).args(["--nodes", "3"]), "Ctrl-C stops all.\n");
    let servers = format!("127.0.0.1:{port},127.0.0.1:{},127.0.0.1:{}", port + 1, port + 2);
    cluster
        .startup_log
        .assert_contains(&format!("bootstrap.servers={servers}."));
    let nodes = processes(&cluster.startup_log);
    assert_eq!(nodes.len(), 3, "{}", cluster.startup_log);

    assert!(Command::new("kill").args(["-9", &nodes[0]]).status().unwrap().success());
    let mut create = klamm();
    create.args(["topics", "--bootstrap-server", &servers, "--create", "--topic", "t"]);
    let created = create.args(["--replica-assignment", "2"]).output().unwrap();
    assert_eq!(combined_output(&created), "Created topic t.\n");

    let again = dev(&data, port).args(["--nodes", "3"]).output().unwrap();
    let running = format!(
        "node 2 is already running with the data in {}.",
        data.join("2").display()
    );
    assert!(
        combined_output(&again).starts_with(&running),
        "{}",
        combined_output(&again)
    );
    let second_data = dir.path().join("second");
    let rejected = dev(&second_data, port).args(["--nodes", "3"]).output().unwrap();
    assert!(
        combined_output(&rejected).contains("is in use by another program"),
        "{}",
        combined_output(&rejected)
    );
    assert!(!second_data.exists(), "a failed start must not create the directory");

    cluster.signal(Signal::INT);
    assert!(cluster.process.wait().unwrap().success());
    assert!(!nodes.iter().any(|node| is_running(node)), "{nodes:?}");

    for (nodes, expected) in [
        (
            "1",
            "contains the data of 3 nodes: use --nodes 3 to restart them, or another --data-dir\n",
        ),
        (
            "2",
            "contains the data of 3 nodes; choose another directory with --data-dir\n",
        ),
    ] {
        let rejected = dev(&data, port).args(["--nodes", nodes]).output().unwrap();
        assert_eq!(rejected.status.code(), Some(1));
        assert!(
            combined_output(&rejected).ends_with(expected),
            "{}",
            combined_output(&rejected)
        );
    }
}

#[test]
fn nodes_exit_with_their_parent_process() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pairs(2);
    let mut command = dev(&dir.path().join("data"), port);
    let mut cluster = PipedNode::start_until(command.args(["--nodes", "2"]), "Ctrl-C stops all.\n");
    // The banner must not suggest killing a node of a two-node cluster, because the remaining node would not be a majority
    // of the voters.
    cluster.startup_log.assert_lacks("kill -9");
    cluster.kill();
    // The nodes share the parent's standard output, so this read returns only once all of them have exited.
    cluster.read_to_end();
}
