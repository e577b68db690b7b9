//! A node of a multi-node cluster: a controller, a broker or both, of either implementation.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use klamm_testkit::{Connection, NodeProcess, Process, Signal, properties_text};
use serde_json::json;

use super::machine::{DiskFreeze, Machine};
use super::process::{self, START_TIMEOUT, STOP_TIMEOUT};
use super::properties::COMMON_PROPERTIES;
use super::security::{self, Security};
use super::{CLUSTER_ID, Implementation, format_release};
use crate::layout;
use crate::wire::WIRE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Controller,
    Broker,
    /// A broker and a controller in one process.
    Combined {
        controller_port: u16,
    },
}

/// One node of a cluster, with its own directory.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) implementation: Implementation,
    /// The binary with which a Klamm node is formatted and started.
    pub(crate) klamm_binary: PathBuf,
    pub(crate) role: Role,
    pub(crate) id: i32,
    cluster_id: &'static str,
    /// The port of the broker listener, or of the controller listener on a dedicated controller.
    pub(crate) port: u16,
    host: Ipv4Addr,
    /// The name that replaces `host` in listeners and quorum addresses.
    host_name: Option<String>,
    /// An optional command line prefix that launches the process.
    launcher: Vec<String>,
    log_directories: usize,
    /// The properties that differ from those of the other nodes.
    pub(crate) own_properties: Vec<(String, String)>,
    /// The security settings, which are present if the listeners require TLS and SASL authentication.
    security: Option<Security>,
    /// The node's directory, which contains `server.properties` and `logs` (the log directory).
    directory: PathBuf,
    /// The file with the output of the process.
    output_path: PathBuf,
    process: Option<NodeProcess>,
    /// The simulated machine, if the node can lose power. Must be dropped after the process.
    machine: Option<Machine>,
    /// The machine's second file system, if the metadata log has its own disk.
    metadata_disk: Option<Machine>,
}

/// A property value that removes the property, so that the node uses its default.
pub(crate) const DEFAULT_VALUE: &str = "<default>";

/// How a cluster finds its controllers.
#[derive(Clone, Debug)]
pub(crate) enum Quorum {
    /// The value of `controller.quorum.voters`.
    Static(String),
    /// The value of `controller.quorum.bootstrap.servers`, and the `--initial-controllers` argument for formatting an
    /// initial voter.
    Dynamic { servers: String, controllers: String },
}

/// The directory IDs of the initial voters.
const DIRECTORIES: [&str; 3] = [
    "JEXY6aqzQY-32P5TStzaFg",
    "MvDxzVmcRsaTz33bUuRU6A",
    "07R5amHmR32VDA6jHkGbTA",
];

impl Quorum {
    /// Creates a static quorum of these controllers.
    pub(crate) fn with_static_voters(controllers: &[&Member]) -> Self {
        let voters = controllers
            .iter()
            .map(|member| format!("{}@{}", member.id, member.controller_address()));
        Self::Static(voters.collect::<Vec<_>>().join(","))
    }

    /// Creates a dynamic quorum of these controllers, with the first `initial` as its initial voters.
    pub(crate) fn dynamic(controllers: &[&Member], initial: usize) -> Self {
        let servers: Vec<String> = controllers.iter().map(|member| member.controller_address()).collect();
        let voters = controllers.iter().zip(&servers).zip(DIRECTORIES).take(initial);
        let voters: Vec<String> = voters
            .map(|((member, server), directory)| format!("{}@{server}:{directory}", member.id))
            .collect();
        Self::Dynamic {
            servers: servers.join(","),
            controllers: voters.join(","),
        }
    }
}

impl Member {
    /// Creates an unformatted node. `directory` is the parent of all members' directories.
    pub(crate) fn new(implementation: Implementation, role: Role, id: i32, port: u16, directory: &Path) -> Self {
        Self {
            implementation,
            klamm_binary: layout::klamm(),
            role,
            id,
            cluster_id: CLUSTER_ID,
            port,
            host: Ipv4Addr::LOCALHOST,
            host_name: None,
            launcher: Vec::new(),
            log_directories: 1,
            own_properties: Vec::new(),
            security: None,
            directory: directory.join(id.to_string()),
            output_path: directory.join(id.to_string()).join("node.log"),
            process: None,
            machine: None,
            metadata_disk: None,
        }
    }

    /// Puts the node on its own simulated machine.
    pub(crate) fn on_machine(self) -> Result<Self> {
        let machine = Some(Machine::new(&self.directory)?);
        Ok(Self { machine, ..self })
    }

    /// Like [`Self::on_machine`], with a second disk for the metadata log. The output of the process goes to `ID.log` on
    /// neither disk, so that it survives their faults.
    pub(crate) fn on_machine_with_two_disks(mut self) -> Result<Self> {
        let root = self.directory.with_file_name(format!("{}-metadata", self.id));
        self.metadata_disk = Some(Machine::new(&root)?);
        self.output_path = self.directory.with_extension("log");
        self.on_machine()
    }

    /// Returns the simulated disks, starting with the data disk.
    pub(crate) fn disks(&self) -> impl Iterator<Item = &Machine> {
        self.machine.iter().chain(&self.metadata_disk)
    }

    /// Blocks all writes to the first `count` of [`Self::disks`] until the result is dropped.
    pub(crate) fn freeze_disks(&self, count: usize) -> Result<Vec<DiskFreeze>> {
        self.disks().take(count).map(Machine::freeze_disk).collect()
    }

    /// Syncs the node's file systems, if it has its own machine.
    pub(crate) fn sync_disk(&self) -> Result<()> {
        self.disks().try_for_each(Machine::sync_disk)
    }

    /// Simulates a power loss and kills the process. The node must have its own machine and be frozen.
    pub(crate) fn lose_power(&mut self) -> Result<()> {
        ensure!(self.machine.is_some(), "the node has no simulated machine");
        self.disks().try_for_each(Machine::cut_power)?;
        self.kill()
    }

    /// Boots the node's machine, so that the node can be launched again. Returns whether the last write was lost.
    ///
    /// Call [`Self::lose_power`] on all affected nodes first, because a process keeps all file systems mounted that
    /// existed when it started, unless the mounts of the test are shared.
    pub(crate) fn restore_power(&mut self) -> Result<bool> {
        if let Some(disk) = &mut self.metadata_disk {
            disk.restore()?;
        }
        self.machine
            .as_mut()
            .context("the node has no simulated machine")?
            .restore()
    }

    pub(crate) fn with_cluster_id(self, cluster_id: &'static str) -> Self {
        Self { cluster_id, ..self }
    }

    /// Listens on `host` instead of the loopback address.
    pub(crate) fn on_host(self, host: Ipv4Addr) -> Self {
        Self { host, ..self }
    }

    /// Advertises `name`, which must resolve to the node's address.
    pub(crate) fn with_host_name(mut self, name: String) -> Self {
        self.host_name = Some(name);
        self
    }

    /// Starts the process through `launcher`, a command that must `exec` the node's program.
    pub(crate) fn with_launcher(self, launcher: &[&str]) -> Self {
        let launcher = launcher.iter().map(|&word| word.to_owned()).collect();
        Self { launcher, ..self }
    }

    /// Sets the number of log directories. The first, [`Member::log_directory`], also holds the metadata log.
    pub(crate) fn with_log_directories(self, log_directories: usize) -> Self {
        Self {
            log_directories,
            ..self
        }
    }

    /// Enables TLS and SASL. Either all nodes of a cluster must be secured or none. A secured node must also be configured
    /// with [`Security::properties`].
    pub(crate) fn secured(self, security: &Security) -> Self {
        let security = Some(security.clone());
        Self { security, ..self }
    }

    pub(crate) fn is_secured(&self) -> bool {
        self.security.is_some()
    }

    /// Writes the properties and formats the log directory with the implementation's own tool.
    pub(crate) fn format(&self, quorum: &Quorum, extra: &[(&str, &str)]) -> Result<()> {
        self.configure(quorum, extra)?;
        let release = format_release();
        let mut arguments = vec!["--release-version", release.as_str()];
        match quorum {
            Quorum::Static(_) => {}
            Quorum::Dynamic { controllers, .. } if self.is_initial_voter(controllers) => {
                arguments.extend(["--initial-controllers", controllers]);
            }
            Quorum::Dynamic { .. } => arguments.push("--no-initial-controllers"),
        }
        let credentials = self.security.as_ref().map(|_| Security::credentials());
        for credential in credentials.iter().flatten() {
            arguments.extend(["--add-scram", credential]);
        }
        process::format(
            self.implementation,
            &self.klamm_binary,
            self.cluster_id,
            &self.properties_path(),
            &arguments,
        )
    }

    /// Writes the properties for the next start.
    pub(crate) fn configure(&self, quorum: &Quorum, extra: &[(&str, &str)]) -> Result<()> {
        fs::create_dir_all(&self.directory)?;
        Ok(fs::write(self.properties_path(), self.properties(quorum, extra))?)
    }

    fn is_initial_voter(&self, controllers: &str) -> bool {
        let own = format!("{}@", self.id);
        self.role != Role::Broker && controllers.split(',').any(|voter| voter.starts_with(&own))
    }

    fn properties(&self, quorum: &Quorum, extra: &[(&str, &str)]) -> String {
        let mut all = BTreeMap::from(COMMON_PROPERTIES.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let controller = format!("CONTROLLER://{}", self.controller_address());
        let listener = self.security.as_ref().map_or("PLAINTEXT", |_| security::LISTENER);
        let broker = format!("{listener}://{}", self.address());
        let (role, listeners) = match self.role {
            Role::Controller => ("controller", controller),
            Role::Broker => ("broker", broker),
            Role::Combined { .. } => ("broker,controller", format!("{broker},{controller}")),
        };
        if self.role == Role::Controller {
            // This setting applies only to brokers.
            all.remove("inter.broker.listener.name");
        }
        let (key, controllers) = match quorum {
            Quorum::Static(voters) => ("controller.quorum.voters", voters),
            Quorum::Dynamic { servers, .. } => ("controller.quorum.bootstrap.servers", servers),
        };
        let log_directories: Vec<String> = self.log_directories().map(|path| path.display().to_string()).collect();
        let own = [
            ("process.roles", role.to_owned()),
            ("node.id", self.id.to_string()),
            ("listeners", listeners),
            (key, controllers.clone()),
            ("log.dirs", log_directories.join(",")),
            // Detect a killed broker quickly.
            ("broker.session.timeout.ms", "4000".to_owned()),
            ("broker.heartbeat.interval.ms", "500".to_owned()),
        ];
        all.extend(own.map(|(key, value)| (key.to_owned(), value)));
        all.extend(
            extra
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
        );
        all.extend(self.own_properties.iter().cloned());
        if let Some(directory) = self.metadata_directory() {
            all.insert("metadata.log.dir".to_owned(), directory.display().to_string());
        }
        all.retain(|_, value| value != DEFAULT_VALUE);
        // Small thread settings would limit the pools of a node that is meant to run as on a large host.
        if std::env::var_os("KLAMM_CPU_COUNT").is_some() {
            all.retain(|key, _| !key.ends_with(".threads"));
        }
        properties_text(all)
    }

    /// Starts the process; see [`Member::wait_until_ready`].
    pub(crate) fn launch(&mut self) -> Result<()> {
        ensure!(self.process.is_none(), "node {} is already running", self.id);
        let mut launcher = self.machine.as_ref().map(Machine::command).unwrap_or_default();
        launcher.extend(self.launcher.iter().cloned());
        self.process = Some(process::spawn(
            self.implementation,
            &self.klamm_binary,
            &self.properties_path(),
            &self.output_path,
            &launcher,
        )?);
        Ok(())
    }

    /// Waits until a broker reports that it is unfenced, or until a controller responds.
    pub(crate) fn wait_until_ready(&mut self) -> Result<()> {
        let id = self.id;
        let host = self.host;
        let port = self.port;
        let role = self.role;
        let security = self.security.as_ref();
        let probe = || {
            let mut connection = connect(security, host, port)?;
            match role {
                Role::Controller => connection.call_json("ApiVersions", 0, &json!({})).map(|_| true),
                Role::Broker | Role::Combined { .. } => is_unfenced(connection, id),
            }
        };
        let process = self.process.as_mut().context("the node is not running")?;
        let result = process.wait_until_ready(START_TIMEOUT, || probe().unwrap_or(false));
        result.with_context(|| format!("node {id}"))
    }

    pub(crate) fn start(&mut self) -> Result<()> {
        self.launch()?;
        self.wait_until_ready()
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
        let process = self.process.take().context("the node is not running")?;
        process.stop(STOP_TIMEOUT).with_context(|| format!("node {}", self.id))
    }

    /// Suspends the process with SIGSTOP, so the node stops responding as if the network were slow. The next call on this
    /// node must be [`Member::resume`] or [`Member::kill`].
    pub(crate) fn freeze(&self) -> Result<()> {
        self.signal(Signal::STOP)
    }

    /// Sends SIGCONT.
    pub(crate) fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        self.process.as_ref().context("the node is not running")?.signal(signal)
    }

    /// Sends SIGKILL.
    pub(crate) fn kill(&mut self) -> Result<()> {
        self.process.take().context("the node is not running")?.kill()
    }

    pub(crate) fn process(&self) -> Result<&Process> {
        Ok(&self.process.as_ref().context("the node is not running")?.process)
    }

    /// Returns the output of the running process and of the node's earlier processes.
    pub(crate) fn read_log(&self) -> Result<String> {
        Ok(self.process.as_ref().context("the node is not running")?.read_log())
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Fails if the process has exited unexpectedly.
    pub(crate) fn check_alive(&mut self) -> Result<()> {
        let Some(process) = &mut self.process else {
            return Ok(());
        };
        process.check_alive().with_context(|| format!("node {}", self.id))
    }

    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.advertised_host(), self.port)
    }

    fn advertised_host(&self) -> String {
        self.host_name.clone().unwrap_or_else(|| self.host.to_string())
    }

    pub(crate) fn connect(&self) -> Result<Connection> {
        connect(self.security.as_ref(), self.host, self.port)
    }

    /// Returns the address of the controller listener, if this node is a controller.
    pub(crate) fn controller_address(&self) -> String {
        match self.role {
            Role::Combined { controller_port } => format!("{}:{controller_port}", self.advertised_host()),
            Role::Controller | Role::Broker => self.address(),
        }
    }

    pub(crate) fn log_directory(&self) -> PathBuf {
        self.directory.join("logs")
    }

    /// Returns the log directories: `logs`, `logs-1`, `logs-2` and so on.
    pub(crate) fn log_directories(&self) -> impl Iterator<Item = PathBuf> {
        let extra = (1..self.log_directories).map(|number| self.directory.join(format!("logs-{number}")));
        std::iter::once(self.log_directory()).chain(extra)
    }

    /// Returns `metadata.log.dir`, or `None` if the metadata log is in the first log directory.
    pub(crate) fn metadata_directory(&self) -> Option<PathBuf> {
        self.metadata_disk.as_ref().map(|disk| disk.root().join("logs"))
    }

    /// Reads the ID of the log directory from its `meta.properties`.
    pub(crate) fn directory_id(&self) -> Result<String> {
        klamm_testkit::directory_id(&self.log_directory())
    }

    pub(crate) fn properties_path(&self) -> PathBuf {
        self.directory.join("server.properties")
    }
}

fn connect(security: Option<&Security>, host: Ipv4Addr, port: u16) -> Result<Connection> {
    match security {
        Some(security) => security.connect(host, port),
        None => WIRE.connect_to(host, port),
    }
}

/// Returns whether the connected broker reports broker `id` as registered and unfenced.
fn is_unfenced(mut broker: Connection, id: i32) -> Result<bool> {
    let request = json!({"includeClusterAuthorizedOperations": false});
    let response = broker.call_json("DescribeCluster", 0, &request)?;
    let brokers = response["brokers"].as_array();
    Ok(brokers.is_some_and(|brokers| brokers.iter().any(|broker| broker["brokerId"] == id)))
}
