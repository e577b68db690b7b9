//! A cluster of node processes with configurable listener security, and a way to run tools against it.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use klamm_testkit::{NodeSet, PipedNode};

use crate::process::{format_storage, reserve_port_pairs, run_with_input};

pub(crate) struct ProcessCluster {
    dir: PathBuf,
    /// The first node's client port. The client port of each subsequent node is higher by two.
    pub(crate) port: u16,
    pub(crate) nodes: NodeSet,
    node_count: u16,
    program: fn() -> Command,
}

impl ProcessCluster {
    /// Starts the nodes with `program`, which also runs the tools. `security` returns the properties for the CLIENTS
    /// and CONTROLLER listeners of the node with a given ID.
    pub(crate) fn start(dir: &Path, count: u16, program: fn() -> Command, security: impl Fn(u16) -> String) -> Self {
        let port = reserve_port_pairs(count);
        let voters = (0..count).map(|index| format!("{}@127.0.0.1:{}", index + 1, port + 2 * index + 1));
        let voters = voters.collect::<Vec<_>>().join(",");
        let files = (0..count).map(|index| {
            let (id, port) = (index + 1, port + 2 * index);
            let text = format!(
                "process.roles=broker,controller\nnode.id={id}\ncontroller.quorum.voters={voters}\n\
                 listeners=CLIENTS://127.0.0.1:{port},CONTROLLER://127.0.0.1:{}\n\
                 controller.listener.names=CONTROLLER\ninter.broker.listener.name=CLIENTS\nlog.dirs={}\n{}",
                port + 1,
                dir.join(format!("data-{id}")).display(),
                security(id),
            );
            let file = dir.join(format!("server-{id}.properties"));
            std::fs::write(&file, text).unwrap();
            format_storage(&file, &[]);
            file
        });
        let files: Vec<PathBuf> = files.collect();
        let mut nodes = NodeSet::new(files.len());
        let all: Vec<usize> = (0..files.len()).collect();
        nodes.start(&all, |index| {
            PipedNode::start(program().arg("server").arg(&files[index]))
        });
        Self {
            dir: dir.to_owned(),
            port,
            nodes,
            node_count: count,
            program,
        }
    }

    /// Returns each node's client address.
    pub(crate) fn servers(&self) -> Vec<String> {
        let ports = (0..self.node_count).map(|index| format!("127.0.0.1:{}", self.port + 2 * index));
        ports.collect()
    }

    /// Runs a tool with the client properties in `client`, and with `input` as its standard input.
    pub(crate) fn tool(&self, name: &str, client: &str, args: &[&str], input: &str) -> Output {
        self.tool_at(&self.servers().join(","), name, client, args, input)
    }

    /// Like [`ProcessCluster::tool`], but uses `servers` as the bootstrap servers.
    pub(crate) fn tool_at(&self, servers: &str, name: &str, client: &str, args: &[&str], input: &str) -> Output {
        let file = self.dir.join("client.properties");
        std::fs::write(&file, client).unwrap();
        let mut command = (self.program)();
        command.args([name, "--bootstrap-server", servers, "--command-config"]);
        run_with_input(command.arg(&file).args(args), input)
    }
}
