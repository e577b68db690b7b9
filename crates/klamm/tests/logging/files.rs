//! Tests `server.log`, `kafkaServer.out` and the JSON format.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use klamm_testkit::{PipedNode, Process, Signal, send_signal_to_group, wait_until};
use serde_json::Value;

use super::{Host, check_lines};
use crate::process::remove_kafka_variables;

const STARTED: &str = "Kafka Server started";

/// A run of `kafka-server-start.sh -daemon`. The server stays in the script's process group, which is killed on drop.
struct Daemon(Process);

impl Daemon {
    /// Runs the script, and waits until `kafkaServer.out` contains `expected`.
    fn start(host: &Host, expected: &str) -> Self {
        let mut command = Command::new("sh");
        remove_kafka_variables(&mut command);
        // The outer shell outlives the script, so that the ID of the process group cannot be reused.
        command.args(["-c", "\"$0\" -daemon \"$1\" && touch \"$2\" && exec sleep 600"]);
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../bin/kafka-server-start.sh"));
        let marker = host.path("script-has-exited");
        command
            .arg(host.path("server.properties"))
            .arg(&marker)
            .process_group(0);
        command
            .env("KLAMM_BIN", env!("CARGO_BIN_EXE_klamm"))
            .env("LOG_DIR", host.path("logs"));
        let daemon = Self(Process::spawn(&mut command).unwrap());
        wait_until(|| marker.exists() && host.read("logs/kafkaServer.out").contains(expected));
        std::fs::remove_file(marker).unwrap();
        daemon
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        send_signal_to_group(&self.0, Signal::KILL).unwrap();
    }
}

#[test]
fn a_daemon_keeps_the_log_of_a_killed_server_and_of_a_second_start() {
    let host = Host::new("");
    let first = Daemon::start(&host, STARTED);
    host.create_topic();
    let _mistake = Daemon::start(&host, "Failed to acquire lock");
    host.tool("topics --delete --topic orders");
    wait_until(|| host.read("logs/server.log").contains("Deleted topic orders"));
    // After startup, lines go only to the file that is rotated.
    check_lines(&host.read("logs/kafkaServer.out.1"), &[STARTED], 1);
    check_lines(&host.read("logs/kafkaServer.out.1"), &["topic orders"], 0);
    drop(first);
    let lock = std::fs::File::options()
        .write(true)
        .open(host.path("data/.lock"))
        .unwrap();
    wait_until(|| rustix::fs::fcntl_lock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive).is_ok());
    drop(lock);

    let _restarted = Daemon::start(&host, STARTED);
    let log = host.read("logs/server.log");
    check_lines(&log, &["Starting Klamm"], 3);
    check_lines(&log, &[STARTED], 2);
    check_lines(&log, &["Created topic orders"], 1);
    check_lines(&log, &["ERROR", "Failed to acquire lock"], 1);
    check_lines(&host.read("logs/kafkaServer.out"), &["Starting Klamm"], 1);
}

#[test]
fn a_json_log_is_rotated_and_equals_the_standard_output() {
    let host = Host::new("");
    let mut command = host.server();
    command
        .env("LOG_DIR", host.path("logs"))
        .env("KLAMM_LOG_FORMAT", "json");
    let node = PipedNode::start(command.envs([("KLAMM_LOG_FILE_BYTES", "4096"), ("KLAMM_LOG_FILE_BACKUPS", "50")]));
    let output = node.startup_log.clone() + &node.stop_cleanly();

    let mut files = host.read("logs/server.log");
    assert!(host.path("logs/server.log.1").exists());
    for number in 1..=50 {
        let file = host.read(&format!("logs/server.log.{number}"));
        assert!(file.len() <= 4096);
        files += &file;
    }
    // Concurrent lines may reach the two destinations in different orders.
    let [mut written, mut printed] = [&files, &output].map(|text| text.lines().collect::<Vec<_>>());
    written.sort_unstable();
    printed.sort_unstable();
    assert_eq!(written, printed);
    let entries: Vec<Value> = output.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let started = entries
        .iter()
        .find(|entry| entry["message"] == "[KafkaRaftServer nodeId=1] Kafka Server started");
    assert_eq!(started.unwrap()["logger"], "kafka.server.KafkaRaftServer");
}

#[test]
fn a_node_starts_even_if_it_cannot_write_its_log_file() {
    let host = Host::new("");
    let node = PipedNode::start(host.server().env("LOG_DIR", host.path("server.properties")));
    check_lines(
        &node.startup_log,
        &["WARN cannot write", "set LOG_DIR to a writable directory"],
        1,
    );
}
