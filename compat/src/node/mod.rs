//! Formats, starts, stops and kills a node of either implementation, using the same `server.properties`.

mod machine;
mod member;
mod process;
mod properties;
mod security;

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use klamm_testkit::{Connection, NodeProcess, Signal, send_signal};
use serde_json::json;

pub(crate) use crate::slot::free_ports;
pub(crate) use machine::{DiskFreeze, Machine};
pub(crate) use member::{DEFAULT_VALUE, Member, Quorum, Role};
use process::{START_TIMEOUT, STOP_TIMEOUT};

use crate::external_tools::apache_kafka;
use crate::layout;
use crate::wire::WIRE;
pub(crate) use properties::Properties;
pub(crate) use security::Security;

const CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Implementation {
    Kafka,
    Klamm,
}

impl fmt::Display for Implementation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Kafka => "kafka",
            Self::Klamm => "klamm",
        })
    }
}

/// A combined broker and controller with its own directory. A running process is killed on drop.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) implementation: Implementation,
    /// The node's directory, which contains `server.properties`, `logs` (the log directory) and `node.log` (the output of
    /// the process).
    pub(crate) directory: PathBuf,
    pub(crate) broker_port: u16,
    pub(crate) controller_port: u16,
    /// The names and addresses of the node's additional listeners.
    pub(crate) extra_listeners: Vec<(&'static str, String)>,
    process: Option<NodeProcess>,
}

impl Node {
    /// Writes the properties and formats the log directory with the implementation's own tool.
    pub(crate) fn format(implementation: Implementation, directory: &Path, properties: &Properties) -> Result<Self> {
        let [broker_port, controller_port, first, second] = free_ports()?;
        let extra = properties.listeners.iter().zip([first, second]);
        let node = Self {
            implementation,
            directory: directory.to_owned(),
            broker_port,
            controller_port,
            extra_listeners: extra
                .map(|(protocol, port)| (*protocol, format!("127.0.0.1:{port}")))
                .collect(),
            process: None,
        };
        fs::create_dir_all(directory)?;
        fs::write(node.properties_path(), properties.text(&node))?;
        let release = format_release();
        let mut arguments = Vec::new();
        if !properties.uses_static_voter() {
            arguments.push("--standalone");
        }
        if implementation == Implementation::Klamm {
            // Pin the release, because Klamm supports newer feature versions than the Apache Kafka release that it is
            // compared with.
            arguments.extend(["--release-version", release.as_str()]);
        }
        process::format(
            implementation,
            &layout::klamm(),
            CLUSTER_ID,
            &node.properties_path(),
            &arguments,
        )?;
        Ok(node)
    }

    /// Writes the properties for an existing log directory, which must be `logs` in `directory`.
    pub(crate) fn adopt(
        implementation: Implementation,
        directory: &Path,
        controller_port: u16,
        properties: &Properties,
    ) -> Result<Self> {
        let [broker_port] = free_ports()?;
        let node = Self {
            implementation,
            directory: directory.to_owned(),
            broker_port,
            controller_port,
            extra_listeners: Vec::new(),
            process: None,
        };
        fs::write(node.properties_path(), properties.text(&node))?;
        Ok(node)
    }

    /// Formats and starts a node with the default properties.
    pub(crate) fn create(implementation: Implementation, directory: &Path) -> Result<Self> {
        Self::create_with(implementation, directory, &Properties::default())
    }

    pub(crate) fn create_with(
        implementation: Implementation,
        directory: &Path,
        properties: &Properties,
    ) -> Result<Self> {
        let mut node = Self::format(implementation, directory, properties)?;
        node.start()?;
        Ok(node)
    }

    /// Starts the process and waits until the broker is registered and no longer fenced.
    pub(crate) fn start(&mut self) -> Result<()> {
        let process = process::spawn(
            self.implementation,
            &layout::klamm(),
            &self.properties_path(),
            &self.log_path(),
            &[],
        )?;
        let process = self.process.insert(process);
        let port = self.broker_port;
        process.wait_until_ready(START_TIMEOUT, || is_broker_unfenced(port).unwrap_or(false))
    }

    /// Rewrites the properties for the next start.
    pub(crate) fn configure(&self, properties: &Properties) -> Result<()> {
        Ok(fs::write(self.properties_path(), properties.text(self))?)
    }

    /// Makes `implementation` run on this node's directory from the next start. The process must not be running.
    pub(crate) fn switch_implementation(&mut self, implementation: Implementation) {
        assert!(
            self.process.is_none(),
            "stop the node before switching its implementation"
        );
        self.implementation = implementation;
    }

    /// Sends SIGTERM and waits for a clean exit.
    pub(crate) fn stop(&mut self) -> Result<()> {
        self.process
            .take()
            .context("the node is not running")?
            .stop(STOP_TIMEOUT)
    }

    /// Suspends the process for `duration`.
    pub(crate) fn pause(&self, duration: Duration) -> Result<()> {
        let node = self.process.as_ref().context("the node is not running")?;
        send_signal(&node.process, Signal::STOP)?;
        std::thread::sleep(duration);
        send_signal(&node.process, Signal::CONT)
    }

    /// Sends SIGKILL.
    pub(crate) fn kill(&mut self) -> Result<()> {
        self.process.take().context("the node is not running")?.kill()
    }

    /// Returns an error that quotes the last lines of the node's log if the process has exited unexpectedly.
    pub(crate) fn check_alive(&mut self) -> Result<()> {
        let Some(process) = &mut self.process else {
            return Ok(());
        };
        process.check_alive().inspect_err(|_| self.process = None)
    }

    /// Connects to the broker listener.
    pub(crate) fn connect(&self) -> Result<Connection> {
        WIRE.connect(self.broker_port)
    }

    /// Reads a size from `/proc/PID/status`: `VmRSS` is the current resident memory and `VmHWM` is its peak.
    pub(crate) fn memory_kib(&self, field: &str) -> Result<i64> {
        let node = self.process.as_ref().context("the node is not running")?;
        node.process.memory_kib(field)
    }

    pub(crate) fn bootstrap(&self) -> String {
        format!("127.0.0.1:{}", self.broker_port)
    }

    pub(crate) fn bootstrap_controller(&self) -> String {
        format!("127.0.0.1:{}", self.controller_port)
    }

    pub(crate) fn properties_path(&self) -> PathBuf {
        self.directory.join("server.properties")
    }

    pub(crate) fn log_directory(&self) -> PathBuf {
        self.directory.join("logs")
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        self.directory.join("node.log")
    }
}

/// Returns the `--release-version` for formatting, whose feature levels both implementations support.
fn format_release() -> String {
    let (major, minor) = apache_kafka::release().min((4, 3));
    format!("{major}.{minor}")
}

/// Returns whether DescribeCluster lists a broker, which means that it is registered and unfenced.
fn is_broker_unfenced(broker_port: u16) -> Result<bool> {
    let mut connection = WIRE.connect(broker_port)?;
    let request = json!({"includeClusterAuthorizedOperations": false});
    let response = connection.call_json("DescribeCluster", 0, &request)?;
    Ok(response["brokers"]
        .as_array()
        .is_some_and(|brokers| !brokers.is_empty()))
}
