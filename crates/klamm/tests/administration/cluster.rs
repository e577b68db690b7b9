//! A cluster of simulated nodes that can join, fail and return, with a separate host that runs the tools.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use klamm::{Node, NodeOptions};
use klamm_config::NodeConfig;
use klamm_io::sim::{self, SimHost, SimNet, Simulation};
use klamm_io::{Clock, Disk, Io, time};
use klamm_types::NodeId;

use crate::simulated_node::{parse_config, run_tool};
use crate::simulated_storage::format_disks;

pub(crate) struct SimulatedCluster {
    simulation: Simulation,
    /// The IDs of the controllers. Every node except node 0 is a broker.
    voters: &'static [usize],
    /// The properties of every node, unless it overrides them.
    defaults: &'static str,
    /// The additional properties of the nodes that start next.
    pub(crate) properties: &'static str,
    pub(crate) hosts: BTreeMap<usize, SimHost>,
    /// The nodes that have started and were not killed.
    pub(crate) nodes: BTreeMap<usize, Node>,
    pub(crate) tools: SimHost,
    pub(crate) net: SimNet,
}

/// A tool's output and exit code.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ToolOutput {
    pub(crate) out: String,
    pub(crate) err: String,
    pub(crate) code: u8,
}

/// Runs a test against three combined nodes.
pub(crate) fn with_cluster<F: Future<Output = ()>>(test: impl FnOnce(SimulatedCluster) -> F) {
    with_log_dirs(&["/log"], test);
}

/// Runs a test against a cluster whose nodes each have these log directories.
pub(crate) fn with_log_dirs<F: Future<Output = ()>>(
    log_dirs: &'static [&str],
    test: impl FnOnce(SimulatedCluster) -> F,
) {
    sim::run(1, |simulation| async move {
        test(SimulatedCluster::start_combined(simulation, log_dirs, [""; 3]).await).await
    });
}

/// Runs a test against a cluster whose nodes have these additional properties.
pub(crate) fn with_properties<F: Future<Output = ()>>(extra: &'static str, test: impl FnOnce(SimulatedCluster) -> F) {
    with_node_properties([extra; 3], test);
}

/// Like [`with_properties`], with different properties for each node.
pub(crate) fn with_node_properties<F: Future<Output = ()>>(extra: [&str; 3], test: impl FnOnce(SimulatedCluster) -> F) {
    sim::run(1, |simulation| async move {
        test(SimulatedCluster::start_combined(simulation, &["/log"], extra).await).await
    });
}

/// Like [`with_properties`], but node 1 is the only controller.
pub(crate) fn with_one_controller<F: Future<Output = ()>>(extra: &str, test: impl FnOnce(SimulatedCluster) -> F) {
    let first = format!("controller.quorum.voters=1@n1:9093\n{extra}");
    let [second, third] = [2, 3].map(|id| format!("process.roles=broker\nlisteners=PLAINTEXT://n{id}:9092\n{first}"));
    with_node_properties([&first, &second, &third], test);
}

impl SimulatedCluster {
    /// Creates a cluster without nodes.
    pub(crate) fn new(simulation: Simulation, voters: &'static [usize], defaults: &'static str) -> Self {
        Self {
            tools: simulation.host("tools"),
            net: simulation.net.clone(),
            simulation,
            voters,
            defaults,
            properties: "",
            hosts: BTreeMap::new(),
            nodes: BTreeMap::new(),
        }
    }

    async fn start_combined(simulation: Simulation, log_dirs: &[&str], extra: [&str; 3]) -> Self {
        let mut cluster = Self::new(simulation, &[1, 2, 3], "klamm.scrub.interval.ms=10000");
        let overrides = |id: usize| format!("log.dirs={}\n{}", log_dirs.join(","), extra[id - 1]);
        cluster.start_nodes(&[1, 2, 3], overrides).await;
        cluster.await_brokers().await;
        cluster
    }

    /// Starts new or killed nodes, and waits until all running nodes know them.
    pub(crate) async fn start(&mut self, ids: &[usize]) {
        self.start_nodes(ids, |_| String::new()).await;
        time::sleep(Duration::from_secs(3)).await;
    }

    /// Starts nodes concurrently, because none is ready without a majority of the voters. A new node is formatted first.
    async fn start_nodes(&mut self, ids: &[usize], overrides: impl Fn(usize) -> String) {
        let mut starts = Vec::new();
        for &id in ids {
            let config = self.config(id, &overrides(id));
            let host = self.hosts.entry(id).or_insert_with(|| {
                let host = self.simulation.host(&format!("n{id}"));
                format_disks(&host.io(), CLUSTER_ID, NodeId(id as i32), &config.log_dirs());
                host
            });
            starts.push(Node::start(host.io(), NodeOptions::new(config)));
        }
        for (id, node) in ids.iter().zip(join_all(starts).await) {
            self.nodes.insert(*id, node.unwrap());
        }
    }

    fn config(&self, id: usize, overrides: &str) -> Arc<NodeConfig> {
        let broker = format!("PLAINTEXT://n{id}:9092");
        let controller = format!("CONTROLLER://n{id}:9093");
        let (roles, listeners) = match id {
            0 => ("controller", controller),
            _ if self.voters.contains(&id) => ("broker,controller", format!("{broker},{controller}")),
            _ => ("broker", broker),
        };
        let voters = Vec::from_iter(self.voters.iter().map(|id| format!("{id}@n{id}:9093"))).join(",");
        parse_config(&format!(
            "process.roles={roles}\nnode.id={id}\ncontroller.quorum.voters={voters}\nlisteners={listeners}\n\
             controller.listener.names=CONTROLLER\nlog.dirs=/log\n{}\n{}\n{overrides}",
            self.defaults, self.properties
        ))
    }

    /// Waits until all brokers appear in the metadata.
    async fn await_brokers(&self) {
        loop {
            let listed = self.run("topics --describe").await;
            let brokers = self.run("log-dirs --describe").await;
            if listed.code == 0 && brokers.out.contains("brokers 1,2,3\n") {
                return;
            }
            time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Runs a tool with all nodes as bootstrap servers.
    pub(crate) async fn run(&self, line: &str) -> ToolOutput {
        self.run_at("n1:9092,n2:9092,n3:9092", line).await
    }

    pub(crate) async fn run_at(&self, servers: &str, line: &str) -> ToolOutput {
        let mut words = line.split_whitespace().map(str::to_owned);
        let tool = words.next().unwrap();
        let servers = ["--bootstrap-server", servers].map(str::to_owned);
        // `kafka-cluster` takes the connection options after its subcommand.
        let args: Vec<String> = if tool == "cluster" {
            words.chain(servers).collect()
        } else {
            servers.into_iter().chain(words).collect()
        };
        let (code, out, err) = run_tool(self.tools.io(), &tool, &args).await;
        ToolOutput { out, err, code }
    }

    /// Runs a tool that must succeed and returns its output.
    pub(crate) async fn output(&self, line: &str) -> String {
        self.run(line).await.output(line)
    }

    /// Like [`Self::output`], with one node as the bootstrap server.
    pub(crate) async fn output_from(&self, id: usize, line: &str) -> String {
        self.run_at(&format!("n{id}:9092"), line).await.output(line)
    }

    /// Creates a topic. `assignment` has the format of `--replica-assignment`.
    pub(crate) async fn create_topic(&self, name: &str, assignment: &str) {
        let line = format!("topics --create --topic {name} --replica-assignment {assignment}");
        self.output(&line).await;
    }

    /// Returns the I/O handle of the host that runs tools and clients.
    pub(crate) fn io(&self) -> Io {
        self.tools.io()
    }

    pub(crate) fn host(&self, id: usize) -> &SimHost {
        &self.hosts[&id]
    }

    pub(crate) fn node(&self, id: usize) -> &Node {
        &self.nodes[&id]
    }

    /// Starts a killed node again, with one log directory and no additional properties.
    pub(crate) async fn restart(&mut self, id: usize) {
        self.start_nodes(&[id], |_| String::new()).await;
    }

    /// Blocks or unblocks the network traffic from the other nodes to the node `id`.
    pub(crate) fn block_inbound(&self, id: usize, is_blocked: bool) {
        let to = self.host(id).ip;
        for from in self.hosts.values() {
            if is_blocked {
                self.net.block(from.ip, to)
            } else {
                self.net.unblock(from.ip, to)
            }
        }
    }

    /// Writes a file for the tools.
    pub(crate) fn write(&self, path: &str, text: &str) {
        self.tools.disk.replace(Path::new(path), text.as_bytes()).unwrap();
    }

    pub(crate) fn read(&self, id: usize, path: &Path) -> Vec<u8> {
        self.host(id).disk.read(path).unwrap()
    }

    /// Corrupts one byte of a file.
    pub(crate) fn corrupt(&self, id: usize, path: &Path, position: u64) {
        self.host(id).disk.flip_bits(path, position, 1).unwrap();
    }

    /// Kills a node like `kill -9`.
    pub(crate) fn kill(&mut self, id: usize) {
        self.hosts.get_mut(&id).unwrap().kill();
        self.nodes.remove(&id);
    }

    /// Powers a node off. Its connections are not closed, so the other nodes detect the failure only when its broker
    /// session expires.
    pub(crate) fn power_off(&mut self, id: usize) {
        self.hosts.get_mut(&id).unwrap().power_off();
    }

    /// Freezes a node like SIGSTOP. It still accepts connections, but responds to no request.
    pub(crate) fn pause(&self, id: usize) {
        self.host(id).pause();
    }

    pub(crate) fn now(&self) -> Duration {
        Duration::from_nanos(self.tools.clock.monotonic().0)
    }
}

impl ToolOutput {
    fn output(self, line: &str) -> String {
        assert_eq!((self.err.as_str(), self.code), ("", 0), "{line}: {}", self.out);
        self.out
    }
}

const CLUSTER_ID: &str = "NRKYJUxCS0SPNH2sUVRQLg";
