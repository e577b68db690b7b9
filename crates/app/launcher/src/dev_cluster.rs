//! `klamm dev --nodes N`: a local cluster. Each node is a separate process, so that one can be killed to observe
//! failover. The parent process starts the nodes, reports when one exits, and stops them.
//!
//! Each node has a properties file next to its data, with which `klamm server` can restart it.

use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::time::Duration;

use anyhow::{Context, bail};
use klamm_config::{NodeConfig, Properties};
use klamm_io::{ConnectOptions, Io, Net, OsRandom, Random, RealDisk, block_on, time};
use klamm_log::MetaProperties;
use rustix::process::{Pid, Signal, kill_process};

use crate::dev::{Address, development_defaults, display_program_name, format_examples, is_in_use, shell_quote};
use crate::dev_bucket::DevBucket;
use crate::dev_member::{self, CONSOLE, REGISTRY, SIGTERM_REPEAT_INTERVAL};
use crate::dev_mirror::DevMirror;
use crate::dev_ports::{HttpPorts, describe_console, describe_registry};
use crate::server;
use crate::stop_signals::StopSignals;

/// The settings shared by all nodes.
pub(crate) struct ClusterPlan {
    pub(crate) data_dir: PathBuf,
    pub(crate) listen: Address,
    /// The host that all nodes advertise to clients.
    pub(crate) advertised: String,
    pub(crate) ports: HttpPorts,
    pub(crate) count: u16,
    pub(crate) bucket: DevBucket,
    pub(crate) mirror: DevMirror,
    pub(crate) overrides: Properties,
}

#[derive(Debug)]
struct Member {
    id: u16,
    process: Child,
    has_exited: bool,
}

/// Runs a cluster until a signal arrives or all nodes have exited.
pub(crate) fn run(plan: &ClusterPlan, to_stdout: bool) -> anyhow::Result<()> {
    plan.validate()?;
    let io = Io::real(1)?;
    // Check the ports before creating anything, so that a failed start leaves no files behind.
    block_on(plan.check_ports(&io.net))??;
    plan.format()?;
    plan.bucket.create()?;
    plan.mirror.write_source_file()?;
    block_on(async {
        let mut signals = StopSignals::listen()?;
        let mut members = (1..=plan.count)
            .map(|id| plan.spawn_member(id, to_stdout))
            .collect::<anyhow::Result<Vec<_>>>()?;
        let supervise = async {
            plan.wait_for_startup(&io.net, &mut members).await?;
            // Ignore a write error, so that the nodes keep serving even if standard output is closed.
            let banner = plan.format_banner(&members) + &plan.bucket.describe();
            let _ = std::io::Write::write_all(&mut std::io::stdout(), banner.as_bytes());
            plan.mirror.create(&plan.bootstrap_servers()).await?;
            plan.report_exits(&mut members).await
        };
        let outcome = tokio::select! {
            biased;
            () = signals.recv() => Ok(()),
            outcome = supervise => outcome,
        };
        loop {
            terminate_all(&members);
            tokio::select! {
                biased;
                () = wait_for_exit(&mut members) => break,
                () = signals.recv() => {}
                () = time::sleep(SIGTERM_REPEAT_INTERVAL) => {}
            }
        }
        outcome
    })?
}

impl ClusterPlan {
    /// Validates the plan. The node count of an existing data directory cannot change: starting fewer nodes would run only
    /// part of the cluster, and a single node uses a different directory layout.
    fn validate(&self) -> anyhow::Result<()> {
        if self.listen.port == 0 {
            bail!("--nodes requires a fixed port, such as --listen localhost:9092");
        }
        if self.listen.port.checked_add(2 * self.count - 1).is_none() {
            bail!(
                "the --listen port is too high: the cluster also uses the next {} ports, and the maximum is 65535",
                2 * self.count - 1
            );
        }
        NodeConfig::from_properties(&self.properties(1)?, &[])?;
        let data = self.data_dir.display();
        if is_formatted(&self.data_dir)? {
            bail!("{data} contains the data of a single node; choose another directory with --data-dir");
        }
        let formatted = count_formatted_members(&self.data_dir)?;
        if formatted != 0 && formatted != self.count {
            bail!("{data} contains the data of {formatted} nodes; choose another directory with --data-dir");
        }
        // Check for nodes that are still running, because a node that the user restarted manually does not stop with the
        // cluster.
        if let Some(id) = (1..=self.count).find(|id| is_in_use(&self.node_dir(*id))) {
            bail!(
                "node {id} is already running with the data in {}. Stop it first, or start a second cluster with \
                 --data-dir DIR --listen localhost:PORT",
                self.node_dir(id).display()
            );
        }
        Ok(())
    }

    /// Reports ports that are in use before any node starts.
    async fn check_ports(&self, net: &Net) -> anyhow::Result<()> {
        let first = self.listen.port;
        let last = self.controller(self.count).port;
        for port in first..=last {
            let address = Address {
                port,
                ..self.client_address(1)
            };
            if accepts_connections(net, &address).await {
                bail!(
                    "port {port} is in use by another program; {} nodes need ports {first} to {last}. Choose another \
                     range with --listen localhost:PORT.",
                    self.count
                );
            }
        }
        Ok(())
    }

    fn format(&self) -> anyhow::Result<()> {
        let random = OsRandom.uuid().to_string();
        let existing = (1..=self.count).find_map(|id| MetaProperties::read(&RealDisk, &self.node_dir(id)).ok()?);
        let cluster_id = existing.map_or(random, |properties| properties.cluster_id);
        for id in 1..=self.count {
            let dir = self.node_dir(id);
            std::fs::create_dir_all(&dir).with_context(|| format!("cannot create the directory {}", dir.display()))?;
            let properties = self.properties(id)?;
            let config = NodeConfig::from_properties(&properties, &[])?;
            if config.log_dirs().len() != 1 {
                let data = self.data_dir.display();
                bail!(
                    "invalid --data-dir '{data}': the path must be usable as a single entry of the comma-separated log.dirs"
                );
            }
            let file = self.properties_file(id);
            std::fs::write(&file, properties.to_text()).with_context(|| format!("cannot write {}", file.display()))?;
            server::format_missing_directories(&config, &cluster_id, None, |_| {})?;
        }
        Ok(())
    }

    fn node_dir(&self, id: u16) -> PathBuf {
        self.data_dir.join(id.to_string())
    }

    fn properties_file(&self, id: u16) -> PathBuf {
        self.data_dir.join(format!("{id}.properties"))
    }

    /// Returns a node's client address. The nodes use consecutive ports, starting at the requested one.
    fn client_address(&self, id: u16) -> Address {
        Address {
            host: self.listen.host.clone(),
            port: self.listen.port + id - 1,
        }
    }

    /// Returns a node's controller address. Controller ports follow the client ports.
    fn controller(&self, id: u16) -> Address {
        let port = self.listen.port + self.count + id - 1;
        Address {
            port,
            ..self.listen.controller()
        }
    }

    /// Returns the value of `bootstrap.servers` for clients.
    fn bootstrap_servers(&self) -> String {
        let server = |id| self.advertised(id).to_string();
        (1..=self.count).map(server).collect::<Vec<_>>().join(",")
    }

    fn advertised(&self, id: u16) -> Address {
        Address {
            host: self.advertised.clone(),
            port: self.client_address(id).port,
        }
    }

    /// Returns the properties of a combined broker and controller.
    fn properties(&self, id: u16) -> anyhow::Result<Properties> {
        let dir = std::path::absolute(self.node_dir(id))?;
        let voter = |id| format!("{id}@{}", self.controller(id));
        let voters: Vec<String> = (1..=self.count).map(voter).collect();
        let listen = self.client_address(id);
        let controller = self.controller(id);
        let pairs = [
            ("process.roles", "broker,controller".to_owned()),
            ("node.id", id.to_string()),
            ("listeners", format!("PLAINTEXT://{listen},CONTROLLER://{controller}")),
            ("advertised.listeners", format!("PLAINTEXT://{}", self.advertised(id))),
            ("controller.listener.names", "CONTROLLER".to_owned()),
            ("controller.quorum.voters", voters.join(",")),
            ("log.dirs", dir.display().to_string()),
        ];
        let mut properties = development_defaults(self.count.into());
        for (key, value) in pairs {
            properties.set(key, value);
        }
        self.ports.configure(id, &mut properties);
        let mut properties = self.mirror.configure(self.bucket.configure(properties));
        properties.extend(&self.overrides);
        Ok(properties)
    }

    fn spawn_member(&self, id: u16, to_stdout: bool) -> anyhow::Result<Member> {
        let mut command = dev_member::prepare_command(&self.properties_file(id), to_stdout)?;
        let process = command.spawn().with_context(|| format!("cannot start node {id}"))?;
        Ok(Member {
            id,
            process,
            has_exited: false,
        })
    }

    /// Waits until all nodes accept connections, which a node does only once it serves clients.
    async fn wait_for_startup(&self, net: &Net, members: &mut [Member]) -> anyhow::Result<()> {
        for id in 1..=self.count {
            while !accepts_connections(net, &self.client_address(id)).await {
                for member in members.iter_mut() {
                    if member.check_exited() {
                        bail!("node {} exited during startup", member.id);
                    }
                }
                time::sleep(POLL_INTERVAL).await;
            }
        }
        let consoles_written = async {
            while !(1..=self.count).all(|id| dev_member::has_started(&self.properties_file(id))) {
                time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = time::timeout(CONSOLE_WAIT_MAX, consoles_written).await;
        Ok(())
    }

    /// Returns the URLs that the nodes have written to their files with this extension.
    fn urls(&self, extension: &str) -> Vec<String> {
        let read = |id| dev_member::read_urls(&self.properties_file(id), extension);
        (1..=self.count).filter_map(read).collect()
    }

    /// Reports nodes as they exit, until none is left.
    async fn report_exits(&self, members: &mut [Member]) -> anyhow::Result<()> {
        loop {
            for member in members.iter_mut().filter(|member| !member.has_exited) {
                if let Some(status) = member.poll_exit_status() {
                    let file = self.properties_file(member.id);
                    let restart_command =
                        format!("{} server {}", program_name(), shell_quote(&file.display().to_string()));
                    eprintln!(
                        "Node {} exited ({status}). To restart it as a separate process, which you must stop \
                         separately, run: {restart_command}",
                        member.id
                    );
                }
            }
            if members.iter().all(|member| member.has_exited) {
                bail!("all nodes have exited");
            }
            time::sleep(POLL_INTERVAL).await;
        }
    }

    fn format_banner(&self, members: &[Member]) -> String {
        let klamm = program_name();
        let servers = self.bootstrap_servers();
        let examples = format_examples(&klamm, &servers);
        let node = |member: &Member| {
            let id = member.id;
            let process = member.process.id();
            let server = self.advertised(id);
            let data = self.node_dir(id);
            format!(
                "  node {id}: {server}, process {process}, data and log in {}\n",
                data.display()
            )
        };
        let nodes: String = members.iter().map(node).collect();
        let consoles = describe_console("Each node's console shows the whole cluster", &self.urls(CONSOLE));
        let registry = describe_registry(&self.urls(REGISTRY));
        let failover_hint = match members {
            // In a two-node cluster, a single node is not a majority of the voters.
            [] | [_] | [_, _] => "A two-node cluster needs both nodes; use three to test a failover.".to_owned(),
            [.., last] => format!("To test a failover, run kill -9 {}.", last.process.id()),
        };
        format!(
            "\nklamm is serving with {} nodes. To try it, paste:\n\n{examples}\n\
             Any Kafka client works as well: bootstrap.servers={servers}.\n{nodes}\
             {consoles}{registry}\
             {failover_hint} Ctrl-C stops all.\n\n",
            self.count,
        )
    }
}

impl Member {
    /// Returns the exit status if the process has exited.
    fn poll_exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.process.try_wait().ok().flatten();
        self.has_exited |= status.is_some();
        status
    }

    fn check_exited(&mut self) -> bool {
        self.poll_exit_status();
        self.has_exited
    }
}

/// Sends SIGTERM to all running nodes. A node that has also just received Ctrl-C treats the two signals as one.
fn terminate_all(members: &[Member]) {
    for member in members.iter().filter(|member| !member.has_exited) {
        // Signaling by PID is safe, because a child process that has just exited keeps its PID until it is reaped.
        let _ = kill_process(Pid::from_child(&member.process), Signal::TERM);
    }
}

async fn wait_for_exit(members: &mut [Member]) {
    while !members.iter_mut().all(Member::check_exited) {
        time::sleep(POLL_INTERVAL).await;
    }
}

async fn accepts_connections(net: &Net, address: &Address) -> bool {
    let host = if address.is_wildcard() {
        "localhost"
    } else {
        &address.host
    };
    for address in net.resolve(host, address.port).await.unwrap_or_default() {
        if net.connect(address, &ConnectOptions::default()).await.is_ok() {
            return true;
        }
    }
    false
}

fn program_name() -> String {
    display_program_name(&std::env::args().next().unwrap_or_default())
}

fn is_formatted(dir: &Path) -> anyhow::Result<bool> {
    Ok(MetaProperties::read(&RealDisk, dir)?.is_some())
}

/// Returns the number of formatted node directories under `data_dir`.
pub(crate) fn count_formatted_members(data_dir: &Path) -> anyhow::Result<u16> {
    let mut count = 0;
    // If `data_dir` is not a directory, count no nodes. The error is reported later, when the directory is created.
    while data_dir.is_dir() && is_formatted(&data_dir.join((count + 1).to_string()))? {
        count += 1;
    }
    Ok(count)
}

const CONSOLE_WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
