//! A private network with a namespace for each node, and a veth link between each pair of nodes and from each node to
//! the test. Kernel filters drop packets.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use klamm_testkit::Process;

use crate::program::Program;

/// The node number of the test process, which is attached to the network like a node.
pub(super) const TEST: i32 = 0;
const START_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Namespaces {
    /// Idle processes that keep the namespaces of nodes 1, 2 and so on alive.
    holders: Vec<Process>,
}

impl Namespaces {
    /// Creates the network. The calling process must already be in a private network namespace, which becomes that of the test.
    pub(super) fn create(nodes: i32) -> Result<Self> {
        let mut namespaces = Self { holders: Vec::new() };
        for _ in 0..nodes {
            // The process that holds the namespace exits when the test does, because the test owns the other end of its
            // stdin.
            let mut holder = Command::new("unshare");
            let holder = Process::spawn(holder.args(["--net", "cat"]).stdin(Stdio::piped()))?;
            let id = holder.id();
            namespaces.holders.push(holder);
            wait_for_own_network(id)?;
        }
        for node in TEST..=nodes {
            namespaces.run(node, "ip link set lo up")?;
            namespaces.run(node, &format!("ip address add {}/32 dev lo", address(node)))?;
        }
        for node in TEST..=nodes {
            for other in node + 1..=nodes {
                namespaces.connect(node, other)?;
            }
        }
        Ok(namespaces)
    }

    /// Returns the command line prefix that runs a program in this node's namespace.
    pub(super) fn launcher(&self, node: i32) -> [String; 2] {
        [
            "nsenter".to_owned(),
            format!("--net=/proc/{}/ns/net", self.process(node)),
        ]
    }

    /// Starts dropping `percent` percent of the packets from one node to another.
    pub(super) fn start_packet_loss(&self, from: i32, to: i32, percent: u32) -> Result<()> {
        // Classic BPF, which needs no privileges: drop (2) if a random number is below the limit, otherwise pass (0).
        let limit = u64::from(u32::MAX) * u64::from(percent) / 100;
        let random = 0xffff_f000_u32 + 56;
        let program = format!("4,32 0 0 {random},37 1 0 {limit},6 0 0 2,6 0 0 0");
        // The filter does not drop ARP packets, because in a real network the routers between the nodes would answer ARP
        // requests.
        let filter = format!("tc filter add dev to{to} egress pref 1 protocol ip bpf direct-action bytecode");
        let arguments: Vec<&str> = filter.split(' ').chain([program.as_str()]).collect();
        self.run_words(from, &arguments)
    }

    /// Stops the packet loss that [`Namespaces::start_packet_loss`] started.
    pub(super) fn stop_packet_loss(&self, from: i32, to: i32) -> Result<()> {
        self.run(from, &format!("tc filter del dev to{to} egress pref 1"))
    }

    /// Links two nodes with a veth pair. Each end is named `toN` after the node that it leads to.
    fn connect(&self, node: i32, other: i32) -> Result<()> {
        let [node_process, other_process] = [node, other].map(|node| self.process(node));
        self.run(
            TEST,
            &format!("ip link add to{other} netns {node_process} type veth peer name to{node} netns {other_process}"),
        )?;
        for (from, to) in [(node, other), (other, node)] {
            // Limit segmentation offload, so that packets are dropped individually instead of dozens at a time.
            self.run(from, &format!("ip link set to{to} gso_max_segs 1 up"))?;
            self.run(from, &format!("tc qdisc add dev to{to} clsact"))?;
        }
        for (from, to) in [(node, other), (other, node)] {
            self.route(from, to, &format!("to{to}"))?;
        }
        Ok(())
    }

    /// Sends the packets from one node to another through `device`.
    pub(super) fn route(&self, from: i32, to: i32, device: &str) -> Result<()> {
        let [own_address, peer] = [from, to].map(address);
        self.run(
            from,
            &format!("ip route replace {peer}/32 dev {device} src {own_address}"),
        )
    }

    /// Returns the ID of a process in the node's namespace.
    pub(super) fn process(&self, node: i32) -> u32 {
        match usize::try_from(node - 1) {
            Ok(index) => self.holders[index].id(),
            Err(_) => std::process::id(),
        }
    }

    /// Runs a command, whose words are separated by single spaces, in the node's namespace.
    pub(super) fn run(&self, node: i32, line: &str) -> Result<()> {
        self.run_words(node, &line.split(' ').collect::<Vec<_>>())
    }

    pub(super) fn run_words(&self, node: i32, words: &[&str]) -> Result<()> {
        let [program, network] = self.launcher(node);
        Program::new(program, &[&network]).arguments(words).run_checked()?;
        Ok(())
    }
}

pub(super) fn address(node: i32) -> Ipv4Addr {
    let last = u8::try_from(node + 1).unwrap_or(u8::MAX);
    Ipv4Addr::new(10, 0, 0, last)
}

fn wait_for_own_network(process: u32) -> Result<()> {
    let own_address = fs::read_link("/proc/self/ns/net")?;
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match fs::read_link(format!("/proc/{process}/ns/net")) {
            Ok(network) if network != own_address => return Ok(()),
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(e).context("read a network namespace"),
            _ => ensure!(Instant::now() < deadline, "no network namespace for a node"),
        }
        thread::sleep(POLL_INTERVAL);
    }
}
