//! Tests the log of a running node: its files and formats, its loggers, and the events that it reports.

mod blocked;
mod events;
mod files;
mod loggers;

use std::path::PathBuf;
use std::process::Command;

use klamm_builders::{batches, requests};
use klamm_records::{BatchBuilder, Compression};
use klamm_testkit::{ConnectionOptions, PipedNode};
use klamm_types::{ErrorCode, Timestamp};

use crate::process::{format_storage, klamm, reserve_port_pair, tool_command, write_properties};

/// The formatted directory and the ports of a combined node.
struct Host {
    dir: tempfile::TempDir,
    port: u16,
}

impl Host {
    /// `extra` holds further lines of the properties file.
    fn new(extra: &str) -> Self {
        let host = Self {
            dir: tempfile::tempdir().unwrap(),
            port: reserve_port_pair(),
        };
        let file = write_properties(host.dir.path(), &host.path("data"), host.port, extra);
        format_storage(&file, &["--standalone"]);
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the text of a file, or an empty string if the file does not exist.
    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn server(&self) -> Command {
        let mut command = klamm();
        command.arg("server").arg(self.path("server.properties"));
        command
    }

    fn start(&self) -> PipedNode {
        PipedNode::start(&mut self.server())
    }

    /// Runs a tool with space-separated arguments. Returns its standard output if it succeeds, and otherwise all its output.
    fn try_tool(&self, arguments: &str) -> Result<String, String> {
        let server = format!("127.0.0.1:{}", self.port);
        let output = tool_command(&server, arguments).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            Ok(text)
        } else {
            Err(text + &String::from_utf8_lossy(&output.stderr))
        }
    }

    #[track_caller]
    fn tool(&self, arguments: &str) -> String {
        self.try_tool(arguments).unwrap()
    }

    /// Creates the topic `orders` and waits until its log is open.
    fn create_topic(&self) {
        self.tool("topics --create --topic orders");
        self.tool("get-offsets --topic orders");
    }

    /// Produces a batch to the topic `orders`.
    fn produce(&self, batch: &[u8]) -> ErrorCode {
        let request = requests::produce("orders", 0, batch.to_vec(), -1, 60_000);
        let options = ConnectionOptions::new("log-test");
        let response = options.connect(self.port).unwrap().call(9, &request).unwrap();
        ErrorCode(response.responses[0].partition_responses[0].error_code)
    }
}

/// Builds a batch of one record.
fn batch(value: &[u8], compression: Compression) -> Vec<u8> {
    let mut builder = BatchBuilder::new(batches::compressed(compression));
    builder.push(Timestamp(1), None, Some(value));
    builder.build()
}

/// Asserts the number of lines that contain all `parts`.
#[track_caller]
fn check_lines(log: &str, parts: &[&str], expected: usize) {
    let lines = log.lines().filter(|line| parts.iter().all(|part| line.contains(part)));
    assert_eq!(lines.count(), expected, "{parts:?} in:\n{log}");
}
