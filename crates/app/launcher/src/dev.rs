//! `klamm dev`: a local node that needs no configuration. It prints commands for the user to paste, and logs to a file
//! in the data directory.

use std::io::{ErrorKind, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail};
use klamm_config::{IN_MEMORY_TOPOLOGY_DESCRIPTIONS, NodeConfig, Properties};
use klamm_io::{Io, Net, OsRandom, Random, block_on};
use klamm_log::{LogDir, LogError, MetaProperties};
use klamm_logging as logging;
use klamm_node::{Node, StartError, is_locked, parse_override, port_in_use};
use klamm_raft::{Endpoint, ReplicaKey, Voter, VoterSet};
use klamm_server::BoundListener;
use klamm_types::NodeId;

use crate::dev_bucket::DevBucket;
use crate::dev_cluster::{self, ClusterPlan};
use crate::dev_fixture::{self, FixtureOptions, SharedOptions};
use crate::dev_mirror::{DevMirror, MirrorOptions};
use crate::dev_ports::{HttpPorts, PortOptions, describe_console, describe_registry};
use crate::{dev_member, dev_overrides, server};

#[derive(clap::Args, Debug)]
pub struct DevOptions {
    /// The data directory [default: ./klamm-data]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The address for clients; listens on all interfaces if the host is omitted, 0.0.0.0 or [::]
    #[arg(long, value_name = "[HOST]:PORT", default_value = "localhost:9092")]
    listen: String,
    #[command(flatten)]
    ports: PortOptions,
    /// Set a broker property, as KAFKA_* environment variables also do; can be repeated
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = parse_override)]
    overrides: Vec<(String, String)>,
    /// Write log lines to standard output, not to klamm.log in the data directory
    #[arg(long)]
    log_to_stdout: bool,
    /// The number of nodes; each is a process with its data in DIR/1, DIR/2, … and a client port counting up from PORT
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Enable tiered storage, with the directory DIR-remote as the bucket
    #[arg(long)]
    tiered: bool,
    #[command(flatten)]
    mirror: MirrorOptions,
    /// The properties file of a node started as part of a multi-node cluster
    #[arg(long, hide = true, requires = "supervisor")]
    member: Option<PathBuf>,
    /// The ID of the process that has started the member
    #[arg(long, hide = true)]
    supervisor: Option<u32>,
    #[command(flatten)]
    fixture: FixtureOptions,
}

impl DevOptions {
    fn data_dir(&self) -> &Path {
        self.data_dir.as_deref().unwrap_or(Path::new("./klamm-data"))
    }
}

/// A listen address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    /// The host name or IP address, without IPv6 brackets. Empty means all interfaces.
    pub(crate) host: String,
    pub(crate) port: u16,
}

pub fn run(options: &DevOptions) -> anyhow::Result<()> {
    if let Some((file, supervisor)) = options.member.as_ref().zip(options.supervisor) {
        return dev_member::run(file, supervisor, options.log_to_stdout);
    }
    if !options.fixture.is_enabled {
        return run_for_user(options);
    }
    let shared = SharedOptions {
        nodes_count: options.nodes,
        data_dir: options.data_dir.as_deref(),
        has_registry: !options.ports.no_schema_registry,
        overrides: &options.overrides,
    };
    dev_fixture::run(&options.fixture, &shared)
}

fn run_for_user(options: &DevOptions) -> anyhow::Result<()> {
    let listen = Address::parse(&options.listen)?;
    let advertised = if listen.is_wildcard() {
        reachable_host()
    } else {
        listen.host.clone()
    };
    let data_dir = options.data_dir();
    let overrides = dev_overrides::read(&options.overrides, options.nodes)?;
    let ports = HttpPorts::choose(&options.ports, listen.port, options.nodes)?;
    let bucket = DevBucket::new(data_dir, options.tiered)?;
    let mirror = DevMirror::new(&options.mirror, data_dir)?;
    if let Some(notice) = logging::build_notice().filter(|_| std::io::stderr().is_terminal()) {
        eprintln!("{notice}");
    }
    if options.nodes > 1 {
        let plan = ClusterPlan {
            data_dir: data_dir.to_owned(),
            listen,
            advertised,
            ports,
            count: options.nodes,
            bucket,
            mirror,
            overrides,
        };
        return dev_cluster::run(&plan, options.log_to_stdout);
    }
    let members = dev_cluster::count_formatted_members(data_dir)?;
    if members > 0 {
        let data = data_dir.display();
        bail!(
            "{data} contains the data of {members} nodes: use --nodes {members} to restart them, or another --data-dir"
        );
    }
    let mut properties = mirror.configure(bucket.configure(properties(data_dir, &listen, &advertised, &ports)));
    properties.extend(&overrides);
    let config = NodeConfig::from_properties(&properties, &[])?;
    if data_dir.to_str().is_none_or(|dir| config.log_dirs() != [dir]) {
        bail!(
            "invalid --data-dir '{}': the path must be usable as a single entry of the comma-separated log.dirs",
            data_dir.display()
        );
    }
    // Check the directory and the ports before creating anything, so that a failed start leaves no files behind.
    check_available(&config, data_dir).map_err(|error| explain_start_error(error, options, &listen))?;
    std::fs::create_dir_all(data_dir).with_context(|| format!("cannot create the directory {}", data_dir.display()))?;
    bucket.create()?;
    mirror.write_source_file()?;
    let log = data_dir.join("klamm.log");
    let log = (!options.log_to_stdout).then_some(log.as_path());
    logging::start_dev(log)?;
    server::log_settings(&config, &[]);
    format_if_empty(&config, data_dir)?;
    let on_started = |node: &Node| -> server::Setup {
        let port = node.client_addresses().first().map_or(0, |(_, address)| address.port());
        let server = Address { host: advertised, port }.to_string();
        let program = std::env::args().next().unwrap_or_default();
        let banner = format_banner(&display_program_name(&program), &server, node, data_dir, log);
        logging::print(&(banner + &bucket.describe()));
        Box::pin(async move { mirror.create(&server).await })
    };
    server::serve_with_setup(Arc::new(config), on_started).map_err(|error| explain_start_error(error, options, &listen))
}

/// Checks that the data directory and the ports are free. The node acquires them later, when it starts.
fn check_available(config: &NodeConfig, data_dir: &Path) -> anyhow::Result<()> {
    if is_in_use(data_dir) {
        return Err(StartError::Locked(data_dir.to_owned()).into());
    }
    let io = Io::real(1)?;
    block_on(async {
        for endpoint in config.listeners().bound() {
            let bound = BoundListener::bind(&io, endpoint, config).await;
            drop(bound.map_err(StartError::from)?);
        }
        Ok(())
    })?
}

/// Returns whether a running node has locked the data directory. Any other problem with the directory is reported when the
/// node starts.
pub(crate) fn is_in_use(data_dir: &Path) -> bool {
    let is_formatted = MetaProperties::read(&klamm_io::RealDisk, data_dir).is_ok_and(|found| found.is_some());
    is_formatted
        && matches!(
            LogDir::open(Arc::new(klamm_io::RealDisk), data_dir),
            Err(LogError::Disk { source, .. }) if source.kind() == ErrorKind::WouldBlock
        )
}

impl Address {
    fn parse(listen: &str) -> anyhow::Result<Self> {
        let address = listen.rsplit_once(':').and_then(|(host, port)| {
            let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
            let host = match bare {
                Some(host) => host,
                // Reject an IPv6 address without brackets, because its last group cannot be distinguished from a port.
                None if host.contains(':') => return None,
                None => host,
            };
            let port = port.parse().ok()?;
            Some(Self {
                host: host.to_owned(),
                port,
            })
        });
        match address {
            Some(Self { port: u16::MAX, .. }) => {
                bail!("the --listen port must be at most 65534, because the controller uses the next port")
            }
            Some(address) => Ok(address),
            None => bail!("--listen expects HOST:PORT or :PORT, not '{listen}'"),
        }
    }

    pub(crate) fn is_wildcard(&self) -> bool {
        ["", "0.0.0.0", "::"].contains(&self.host.as_str())
    }

    /// Returns the address of the controller listener, which only this node connects to.
    pub(crate) fn controller(&self) -> Self {
        let host = if self.is_wildcard() { "localhost" } else { &self.host };
        Self {
            host: host.to_owned(),
            port: if self.port == 0 { 0 } else { self.port + 1 },
        }
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Returns a host that other machines can connect to. Prefers the IP address, because few networks resolve the host
/// name.
fn reachable_host() -> String {
    let net = Net::real();
    net.outbound_address()
        .map_or_else(|| net.local_host_name(), |address| address.to_string())
}

/// Returns the properties of a single-node cluster, with replication factors of 1 and automatic topic creation. The
/// controller listens on the port after the client port.
fn properties(data_dir: &Path, listen: &Address, advertised: &str, ports: &HttpPorts) -> Properties {
    let controller = listen.controller();
    let advertised = Address {
        host: advertised.to_owned(),
        port: listen.port,
    };
    let pairs = [
        ("process.roles", "broker,controller".to_owned()),
        ("node.id", "1".to_owned()),
        ("listeners", format!("PLAINTEXT://{listen},CONTROLLER://{controller}")),
        ("advertised.listeners", format!("PLAINTEXT://{advertised}")),
        ("controller.listener.names", "CONTROLLER".to_owned()),
        ("controller.quorum.bootstrap.servers", controller.to_string()),
        ("log.dirs", data_dir.display().to_string()),
    ];
    let mut properties = development_defaults(1);
    for (key, value) in pairs {
        properties.set(key, value);
    }
    ports.configure(1, &mut properties);
    properties
}

/// Returns the properties that all development nodes share. They disable the initial rebalance delay and enable topology
/// descriptions for the tools. With three or more nodes, replicated data survives the loss of one.
pub(crate) fn development_defaults(nodes_count: usize) -> Properties {
    let mut properties = Properties::default();
    let factor = nodes_count.min(REPLICATION_FACTOR_MAX).to_string();
    let min_isr = if nodes_count < REPLICATION_FACTOR_MAX { "1" } else { "2" };
    if nodes_count > 1 {
        properties.set("default.replication.factor", &factor);
    }
    properties.set("offsets.topic.replication.factor", &factor);
    properties.set("transaction.state.log.replication.factor", &factor);
    properties.set("transaction.state.log.min.isr", min_isr);
    properties.set("share.coordinator.state.topic.replication.factor", &factor);
    properties.set("share.coordinator.state.topic.min.isr", min_isr);
    properties.set("group.initial.rebalance.delay.ms", "0");
    properties.set(
        "group.streams.topology.description.plugin.class",
        IN_MEMORY_TOPOLOGY_DESCRIPTIONS,
    );
    properties
}

/// Formats an unformatted directory as a new cluster with this node as its only voter.
fn format_if_empty(config: &NodeConfig, data_dir: &Path) -> anyhow::Result<()> {
    if MetaProperties::read(&klamm_io::RealDisk, data_dir)?.is_some() {
        return Ok(());
    }
    let random = OsRandom;
    let endpoints = config
        .listeners()
        .advertised_for_controllers()
        .iter()
        .map(|endpoint| Endpoint {
            listener: endpoint.listener.clone(),
            host: endpoint.host.clone().unwrap_or_else(|| "localhost".to_owned()),
            port: endpoint.port,
        });
    let voter = Voter::new(ReplicaKey::new(NodeId(1), random.uuid()), endpoints.collect());
    let voters = Some(VoterSet::new([voter]));
    server::format_missing_directories(config, &random.uuid().to_string(), voters, |line| {
        tracing::info!("{line}")
    })?;
    Ok(())
}

/// Returns the program name for printed commands: the path that it was started with, or `klamm` if it is on the PATH.
pub(crate) fn display_program_name(started_as: &str) -> String {
    if started_as.contains('/') {
        shell_quote(started_as)
    } else {
        "klamm".to_owned()
    }
}

/// Quotes a word for the shell if necessary.
pub(crate) fn shell_quote(word: &str) -> String {
    // Quoting fails only for a NUL character, which no argument or path contains.
    shlex::try_quote(word).unwrap_or(word.into()).into_owned()
}

/// Returns commands to paste. They have an address, because the user's shell may select another cluster.
pub(crate) fn format_examples(klamm: &str, servers: &str) -> String {
    let servers = shell_quote(servers);
    format!(
        "  {klamm} topic create demo --if-not-exists -b {servers}\n  \
         echo hello | {klamm} produce demo -b {servers}\n  \
         {klamm} consume demo --until-end -b {servers}\n"
    )
}

fn format_banner(klamm: &str, server: &str, node: &Node, data_dir: &Path, log: Option<&Path>) -> String {
    let console = describe_console("The console shows topics, messages and lag", node.console_urls());
    let registry = describe_registry(node.registry_urls());
    let data = data_dir.display();
    let log = log.map_or_else(String::new, |log| format!(", and the log is in {}", log.display()));
    let examples = format_examples(klamm, server);
    format!(
        "\nklamm is serving on {server}. To try it, paste:\n\n{examples}\n\
         Any Kafka client works as well: bootstrap.servers={server}.\n\
         {console}{registry}\
         The data is in {data}{log}. Ctrl-C stops.\n\n",
    )
}

/// Adds advice to a startup error if the data directory or a port is in use. The conflict may be on the requested client
/// port, or on the controller port, which does not appear on the command line.
fn explain_start_error(error: anyhow::Error, options: &DevOptions, listen: &Address) -> anyhow::Error {
    if is_locked(&error) {
        let data = options.data_dir().display();
        return anyhow!(
            "a node is already running with the data in {data}. To start a second node, use --data-dir DIR --listen \
             localhost:PORT"
        );
    }
    let Some(port) = port_in_use(&error) else { return error };
    let requested = listen.port;
    let note = if port == requested {
        String::new()
    } else {
        format!(" (the controller uses the port after {requested})")
    };
    anyhow!(
        "port {port} is in use by another program{note}. Choose another with --listen localhost:PORT; the next port \
         must also be free."
    )
}

/// Kafka's default replication factor for internal topics.
const REPLICATION_FACTOR_MAX: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_addresses_are_parsed() {
        let check = |text: &str, expected: Option<(&str, u16, &str, bool)>| {
            let address = Address::parse(text).ok();
            let found = address.as_ref().map(|address| {
                let controller = address.controller().to_string();
                (address.host.clone(), address.port, controller, address.is_wildcard())
            });
            let expected = expected.map(|(host, port, controller, is_wildcard)| {
                (host.to_owned(), port, controller.to_owned(), is_wildcard)
            });
            assert_eq!(found, expected, "{text}");
        };
        check("localhost:9092", Some(("localhost", 9092, "localhost:9093", false)));
        check(":9092", Some(("", 9092, "localhost:9093", true)));
        check("0.0.0.0:9092", Some(("0.0.0.0", 9092, "localhost:9093", true)));
        check("[::]:9092", Some(("::", 9092, "localhost:9093", true)));
        check("[::1]:0", Some(("::1", 0, "[::1]:0", false)));
        check(":65534", Some(("", 65534, "localhost:65535", true)));
        check(":65535", None);
        check("::1:9092", None);
        check("9092", None);
        check("localhost:port", None);
    }

    #[test]
    fn the_program_name_is_quoted_for_the_shell() {
        let check = |started_as: &str, expected: &str| assert_eq!(display_program_name(started_as), expected);
        check("target/release/klamm", "target/release/klamm");
        check("klamm", "klamm");
        check("/opt/my programs/klamm", "'/opt/my programs/klamm'");
        check("/it's/klamm", r#""/it's/klamm""#);
        assert_eq!(shell_quote("[::1]:9092"), "'[::1]:9092'");
    }
}
