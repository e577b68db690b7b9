//! Tests node processes whose listeners do not match, as happens when listeners are changed in the wrong order across
//! restarts. Also tests environment variables that are not valid UTF-8.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use klamm_testkit::ProcessCluster;

use crate::process::{klamm, reserve_port_pair, start_broker};

#[test]
fn a_broker_logs_which_listener_another_one_lacks() {
    let dir = tempfile::tempdir().unwrap();
    let map = "listener.security.protocol.map=CLIENTS:PLAINTEXT,OTHER:PLAINTEXT,CONTROLLER:PLAINTEXT\n";
    let mut cluster = ProcessCluster::start(dir.path(), 2, klamm, |_| map.to_owned());
    let create = ["--create", "--topic", "t", "--replica-assignment", "1:2"];
    assert!(cluster.tool("topics", "", &create, "").status.success());

    cluster.nodes[1].kill();
    let file = dir.path().join("server-2.properties");
    let other = format!("\nlisteners=OTHER://127.0.0.1:{},", reserve_port_pair());
    let text = std::fs::read_to_string(&file).unwrap();
    let text = text
        .replace("\nlisteners=", &other)
        .replace("name=CLIENTS", "name=OTHER");
    std::fs::write(&file, text).unwrap();
    let mut follower = start_broker(&file);
    let expected = "Broker 1 has no listener OTHER, which is this broker's inter.broker.listener.name";
    if !follower.startup_log.contains(expected) {
        follower.read_until(expected);
    }
    for mut node in cluster.into_running().chain([follower]) {
        node.kill();
    }
}

/// Returns a command whose environment has a name and a value that are not UTF-8.
fn with_latin_1_environment() -> Command {
    let mut command = klamm();
    let text = OsStr::from_bytes(b"caf\xe9");
    command.env(text, "1").env("LATIN_1", text).env("KAFKA_OPTS", text);
    command
}

#[test]
fn variables_and_arguments_that_are_not_utf_8_cause_no_panic() {
    let dir = tempfile::tempdir().unwrap();
    let map = "listener.security.protocol.map=CLIENTS:PLAINTEXT,CONTROLLER:PLAINTEXT\n";
    let mut cluster = ProcessCluster::start(dir.path(), 1, with_latin_1_environment, |_| map.to_owned());
    let listed = cluster.tool("topics", "", &["--list"], "");
    cluster.nodes[0].stop();
    assert!(listed.status.success(), "{listed:?}");
    // Without a file, the node reads its configuration from the environment and reports that it is incomplete.
    let mut from_environment = with_latin_1_environment();
    from_environment.env("KAFKA_NODE_ID", "x").arg("server");
    let mut with_argument = klamm();
    with_argument.arg("server").arg(OsStr::from_bytes(b"caf\xe9"));
    for mut command in [from_environment, with_argument] {
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
    }
}
