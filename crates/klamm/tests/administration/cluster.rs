//! A test fixture with three combined broker and controller nodes on simulated hosts, and a separate host that runs the
//! tools.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use klamm::{Node, NodeOptions};
use klamm_config::NodeConfig;
use klamm_io::sim::{self, SimHost, SimNet, Simulation};
use klamm_io::{Clock, Disk, Io, time};
use klamm_types::NodeId;

use crate::simulated_node::{parse_config, run_tool};
use crate::simulated_storage::format_disks;

pub(crate) struct SimulatedCluster {
    nodes: Vec<(SimHost, Node)>,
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

/// Runs a test against a running cluster.
pub(crate) fn with_cluster<F: Future<Output = ()>>(test: impl FnOnce(SimulatedCluster) -> F) {
    with_log_dirs(&["/log"], test);
}

/// Runs a test against a cluster whose nodes each have these log directories.
pub(crate) fn with_log_dirs<F: Future<Output = ()>>(
    log_dirs: &'static [&str],
    test: impl FnOnce(SimulatedCluster) -> F,
) {
    sim::run(1, |simulation| async move {
        test(SimulatedCluster::start(&simulation, log_dirs, [""; 3]).await).await
    });
}

/// Runs a test against a cluster whose nodes have these additional properties.
pub(crate) fn with_properties<F: Future<Output = ()>>(extra: &'static str, test: impl FnOnce(SimulatedCluster) -> F) {
    with_node_properties([extra; 3], test);
}

/// Like [`with_properties`], with different properties for each node.
pub(crate) fn with_node_properties<F: Future<Output = ()>>(extra: [&str; 3], test: impl FnOnce(SimulatedCluster) -> F) {
    sim::run(1, |simulation| async move {
        test(SimulatedCluster::start(&simulation, &["/log"], extra).await).await
    });
}

/// Like [`with_properties`], but node 1 is the only controller.
pub(crate) fn with_one_controller<F: Future<Output = ()>>(extra: &str, test: impl FnOnce(SimulatedCluster) -> F) {
    let first = format!("controller.quorum.voters=1@n1:9093\n{extra}");
    let [second, third] = [2, 3].map(|id| format!("process.roles=broker\nlisteners=PLAINTEXT://n{id}:9092\n{first}"));
    with_node_properties([&first, &second, &third], test);
}

impl SimulatedCluster {
    async fn start(simulation: &Simulation, log_dirs: &[&str], extra: [&str; 3]) -> Self {
        let tools = simulation.host("tools");
        let start = |id: i32| start(simulation.host(&format!("n{id}")), id, log_dirs, extra[id as usize - 1]);
        let nodes = tokio::join!(start(1), start(2), start(3));
        let cluster = Self {
            nodes: vec![nodes.0, nodes.1, nodes.2],
            tools,
            net: simulation.net.clone(),
        };
        cluster.await_brokers().await;
        cluster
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
        &self.nodes[id - 1].0
    }

    pub(crate) fn node(&self, id: usize) -> &Node {
        &self.nodes[id - 1].1
    }

    /// Starts a killed node again, with one log directory and no additional properties.
    pub(crate) async fn restart(&mut self, id: usize) {
        let config = config(id as i32, &["/log"], "");
        self.nodes[id - 1].1 = Node::start(self.host(id).io(), NodeOptions { config }).await.unwrap();
    }

    /// Blocks or unblocks the network traffic from the other nodes to the node `id`.
    pub(crate) fn block_inbound(&self, id: usize, is_blocked: bool) {
        let to = self.nodes[id - 1].0.ip;
        for (from, _) in &self.nodes {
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
        self.nodes[id - 1].0.disk.read(path).unwrap()
    }

    /// Corrupts one byte of a file.
    pub(crate) fn corrupt(&self, id: usize, path: &Path, position: u64) {
        self.nodes[id - 1].0.disk.flip_bits(path, position, 1).unwrap();
    }

    /// Kills a node like `kill -9`.
    pub(crate) fn kill(&mut self, id: usize) {
        self.nodes[id - 1].0.kill();
    }

    /// Powers a node off. Its connections are not closed, so the other nodes detect the failure only when its broker
    /// session expires.
    pub(crate) fn power_off(&mut self, id: usize) {
        self.nodes[id - 1].0.power_off();
    }

    /// Freezes a node like SIGSTOP. It still accepts connections, but responds to no request.
    pub(crate) fn pause(&self, id: usize) {
        self.nodes[id - 1].0.pause();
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

async fn start(host: SimHost, id: i32, log_dirs: &[&str], extra: &str) -> (SimHost, Node) {
    format_disks(&host.io(), "NRKYJUxCS0SPNH2sUVRQLg", NodeId(id), log_dirs);
    let config = config(id, log_dirs, extra);
    let node = Node::start(host.io(), NodeOptions { config }).await;
    (host, node.unwrap())
}

fn config(id: i32, log_dirs: &[&str], extra: &str) -> Arc<NodeConfig> {
    let text = format!(
        "process.roles=broker,controller\nnode.id={id}\ncontroller.quorum.voters=1@n1:9093,2@n2:9093,3@n3:9093\n\
         listeners=PLAINTEXT://n{id}:9092,CONTROLLER://n{id}:9093\ncontroller.listener.names=CONTROLLER\n\
         log.dirs={}\nklamm.scrub.interval.ms=10000\n{extra}",
        log_dirs.join(",")
    );
    parse_config(&text)
}
