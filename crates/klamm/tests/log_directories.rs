//! Tests the messages that a node logs when one of its log directories is missing or has moved.

use std::path::{Path, PathBuf};
use std::process::Command;

use klamm_testkit::PipedNode;

use crate::assertions::AssertText;
use crate::process::{
    format_storage_for_cluster, klamm, reserve_port_pair, run_with_input, success_output, tool_command,
    write_properties,
};

/// A node that has two log directories and can also be started with only one of them.
struct Host {
    dir: tempfile::TempDir,
    port: u16,
}

impl Host {
    fn formatted() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let host = Self {
            dir,
            port: reserve_port_pair(),
        };
        format_storage_for_cluster(CLUSTER_ID, &host.properties(&["a", "b"]), &["--standalone"]);
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn properties(&self, log_dirs: &[&str]) -> PathBuf {
        let log_dirs: Vec<String> = log_dirs
            .iter()
            .map(|name| self.path(name).display().to_string())
            .collect();
        let metadata = self.path("a").display().to_string();
        let extra = format!("metadata.log.dir={metadata}\noffsets.topic.replication.factor=1\n");
        write_properties(self.dir.path(), Path::new(&log_dirs.join(",")), self.port, &extra)
    }

    fn server(&self, log_dirs: &[&str]) -> Command {
        let mut command = klamm();
        command.arg("server").arg(self.properties(log_dirs));
        command
    }

    fn tool(&self, line: &str) -> Command {
        tool_command(&format!("127.0.0.1:{}", self.port), line)
    }

    /// Produces enough records to reach both partitions of the topic.
    fn produce(&self) {
        let mut producer = self.tool("console-producer --topic orders --reader-property parse.key=true");
        let lines: String = (0..50).map(|key| format!("{key}\tvalue\n")).collect();
        success_output(&run_with_input(&mut producer, &lines));
    }
}

fn check_warned(text: &str, expected: &[&str]) {
    let is_match = |line: &&str| line.contains("WARN") && expected.iter().all(|part| line.contains(part));
    assert_eq!(
        text.lines().filter(is_match).count(),
        1,
        "{text}\nexpected: {expected:?}"
    );
}

#[test]
fn replicas_in_a_missing_directory_are_reported_at_startup() {
    let host = Host::formatted();
    let mut node = PipedNode::start(&mut host.server(&["a", "b"]));
    let create = "topics --create --topic orders --partitions 2";
    success_output(&host.tool(create).output().unwrap());
    // Wait until the broker sends its replica-to-directory assignments, because only then does the metadata record each
    // replica's log directory.
    node.read_until("maybeSendAssignments: sending 2 assignments");
    host.produce();
    node.stop();

    let node = PipedNode::start(&mut host.server(&["a"]));
    let id = klamm_testkit::directory_id(&host.path("b")).unwrap();
    check_warned(
        &node.startup_log,
        &["Creating 1 empty replicas", &id, "not among log.dirs"],
    );
    host.produce();
    node.stop();

    let node = PipedNode::start(&mut host.server(&["a", "b"]));
    check_warned(
        &node.startup_log,
        &["Duplicate log directories for orders-", "To use that copy instead"],
    );
    node.stop();
}

#[test]
fn a_partition_directory_that_disappears_after_a_crash_is_reported() {
    let host = Host::formatted();
    let node = PipedNode::start(&mut host.server(&["a"]));
    success_output(&host.tool("topics --create --topic orders").output().unwrap());
    host.produce();
    // The clean shutdown writes the checkpoints, and dropping the next process kills it.
    node.stop();
    drop(PipedNode::start(&mut host.server(&["a"])));
    assert!(!host.path("a/.kafka_cleanshutdown").exists());
    std::fs::remove_dir_all(host.path("a/orders-0")).unwrap();

    let node = PipedNode::start(&mut host.server(&["a"]));
    node.startup_log.assert_contains("orders-0 has lost records");
    node.stop();
}

#[test]
fn the_last_step_of_decommissioning_a_disk_makes_the_settings_changeable_again() {
    let host = Host::formatted();
    let alter = |options: &str| {
        let mut command = host.tool("configs --alter --broker 1");
        command.args(options.split(' ')).output().unwrap()
    };
    let node = PipedNode::start(&mut host.server(&["a", "b"]));
    success_output(&alter(&format!(
        "--add-config cordoned.log.dirs={}",
        host.path("b").display()
    )));
    node.stop_cleanly();

    let mut node = PipedNode::start(&mut host.server(&["a"]));
    let change = "--add-config log.retention.ms=60000";
    let rejected = String::from_utf8(alter(change).stderr).unwrap();
    rejected.assert_contains("All entries in cordoned.log.dirs must be present");
    let last_step = "--delete-config cordoned.log.dirs";
    assert!(include_str!("../../../docs/operating/log-directories.md").contains(last_step));
    success_output(&alter(last_step));
    node.read_until("Deleted cordoned.log.dirs for broker 1");
    success_output(&alter(change));
}

#[test]
fn a_directory_listed_twice_is_rejected() {
    let host = Host::formatted();
    let output = host.server(&["a", "b", "b/"]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.starts_with("Duplicate log directory found: "), "{text}");
    text.assert_contains("lists the same directory twice");
}

#[test]
fn a_new_disk_can_be_formatted_with_the_command_from_the_error() {
    let host = Host::formatted();
    let check_rejected = |expected: &str| {
        let output = host.server(&["a", "b"]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{text}");
        text.assert_contains(expected);
        text
    };
    std::fs::remove_dir_all(host.path("b")).unwrap();
    check_rejected(
        "The directory does not exist. Check the path in log.dirs and metadata.log.dir. If its disk is not mounted, mount it.",
    );
    std::fs::create_dir(host.path("b")).unwrap();
    let text = check_rejected("The directory exists, but does not contain that file.");

    let (_, command) = text.trim().split_once("run: klamm storage ").unwrap();
    let file = host.properties(&["a", "b"]).display().to_string();
    let command = command.replace("FILE", &file);
    success_output(&klamm().arg("storage").args(command.split(' ')).output().unwrap());
    PipedNode::start(&mut host.server(&["a", "b"])).stop();
}

const CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";
