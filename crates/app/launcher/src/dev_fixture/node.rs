//! One node of a fixture: its ports, its files and its process.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};

use anyhow::{Context, anyhow};
use klamm_client::Endpoint;
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpSocket;

use crate::dev_member;

/// A node, which is killed when it is dropped.
pub(super) struct FixtureNode {
    pub(super) id: u16,
    pub(super) client: ReservedPort,
    pub(super) controller: ReservedPort,
    /// The port for the other nodes and for the fixture. It stays unsecured if a test secures the clients' port.
    pub(super) internal: ReservedPort,
    pub(super) registry: ReservedPort,
    pub(super) properties_file: PathBuf,
    process: Option<Child>,
    /// The position in the log at which the latest process started to write.
    log_start: usize,
}

/// A port that the kernel assigns to no other socket, even while its node is down.
///
/// The node can still listen on it, because both sockets have `SO_REUSEADDR` and this one never listens.
pub(super) struct ReservedPort {
    pub(super) endpoint: Endpoint,
    _socket: TcpSocket,
}

impl FixtureNode {
    pub(super) fn new(id: u16, directory: &Path) -> anyhow::Result<Self> {
        let reserve = || ReservedPort::new().context("cannot reserve a free port");
        Ok(Self {
            id,
            client: reserve()?,
            controller: reserve()?,
            internal: reserve()?,
            registry: reserve()?,
            properties_file: directory.join(format!("{id}.properties")),
            process: None,
            log_start: 0,
        })
    }

    pub(super) fn spawn(&mut self) -> anyhow::Result<()> {
        let log = File::options().create(true).append(true).open(self.log_file())?;
        self.log_start = usize::try_from(log.metadata()?.len())?;
        let mut command = dev_member::prepare_command(&self.properties_file, true)?;
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if IGNORED_VARIABLES.iter().any(|prefix| text.starts_with(prefix)) {
                command.env_remove(&name);
            }
        }
        let process = command.stdout(log.try_clone()?).stderr(log).spawn();
        self.process = Some(process.with_context(|| format!("cannot start node {}", self.id))?);
        Ok(())
    }

    /// Returns the process ID, or `None` if the last call of [`Self::poll_exit`] found no running process.
    pub(super) fn process_id(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the exit status once, if the process has exited.
    pub(super) fn poll_exit(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.try_wait().ok()??;
        self.process = None;
        Some(status)
    }

    /// Requests a controlled shutdown.
    pub(super) fn terminate(&self) {
        if let Some(process) = &self.process {
            // The ID cannot belong to another process, because this one has not been reaped.
            let _ = kill_process(Pid::from_child(process), Signal::TERM);
        }
    }

    pub(super) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            // An error means that the process has already exited.
            let _ = process.kill().and_then(|()| process.wait());
        }
    }

    /// Returns the output of all the node's processes from the byte at `start`.
    pub(super) fn read_log(&self, start: usize) -> String {
        let log = fs::read(self.log_file()).unwrap_or_default();
        String::from_utf8_lossy(log.get(start..).unwrap_or_default()).into_owned()
    }

    /// Returns an error with the last warnings and errors of the latest process, or else with its last lines.
    pub(super) fn explain(&self, problem: &str) -> anyhow::Error {
        let log = self.read_log(self.log_start);
        let mut lines = Vec::from_iter(log.lines().filter(|line| !line.contains("] INFO ")));
        if lines.is_empty() {
            lines.extend(log.lines());
        }
        let last = lines.get(lines.len().saturating_sub(ERROR_LINES_MAX)..);
        let last = last.unwrap_or_default().join("\n");
        anyhow!("node {} {problem}. It has logged:\n{last}", self.id)
    }

    pub(super) fn explain_exit(&self, status: ExitStatus) -> anyhow::Error {
        self.explain(&format!("exited during startup ({status})"))
    }

    fn log_file(&self) -> PathBuf {
        self.properties_file.with_extension("log")
    }
}

impl Drop for FixtureNode {
    fn drop(&mut self) {
        self.kill();
    }
}

impl ReservedPort {
    fn new() -> std::io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        // BSD lets two sockets share a port only if their addresses differ.
        socket.bind((Ipv4Addr::UNSPECIFIED, 0).into())?;
        Ok(Self {
            endpoint: Endpoint::new("127.0.0.1", socket.local_addr()?.port()),
            _socket: socket,
        })
    }
}

/// The prefixes of the variables that are meant for the application's JVM, clients or service unit.
const IGNORED_VARIABLES: [&str; 8] = [
    "KAFKA_",
    "JAVA_",
    "JDK_JAVA_",
    "_JAVA_",
    "EXTRA_ARGS",
    "LOG_DIR",
    "LOG4J_",
    "NOTIFY_SOCKET",
];
const ERROR_LINES_MAX: usize = 5;
