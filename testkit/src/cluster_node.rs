//! One Klamm node of a test: its ports, its properties file, its log directory and its process.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::piped_node::PipedNode;
use crate::ports;
use crate::runner::Runner;
use crate::storage::{directory_id, format_storage};
use crate::tool_output::{output, run_with_input, success_output};
use crate::waiting::WAIT_TIMEOUT;

/// The cluster ID with which tests format their nodes.
pub const CLUSTER_ID: &str = "NRKYJUxCS0SPNH2sUVRQLg";

/// A running or stopped node. Its methods panic instead of returning errors.
pub struct ClusterNode {
    pub id: usize,
    /// The value of `process.roles`.
    pub roles: &'static str,
    /// The name of the broker's listener.
    pub listener: &'static str,
    /// The broker's port. The controller uses the next one.
    pub port: u16,
    /// The properties file.
    pub config: PathBuf,
    /// The log directory.
    pub data: PathBuf,
    pub process: Option<PipedNode>,
    pub(crate) program: fn() -> Command,
}

impl ClusterNode {
    /// Reserves the ports of a node whose files are in `dir`. `program` runs the node and the tools.
    pub fn new(dir: &Path, program: fn() -> Command, id: usize, roles: &'static str) -> Self {
        Self {
            id,
            roles,
            listener: "PLAINTEXT",
            port: ports::reserve_pairs(ports::PROCESS_TESTS, 1).unwrap(),
            config: dir.join(format!("server-{id}.properties")),
            data: dir.join(format!("data-{id}")),
            process: None,
            program,
        }
    }

    /// Writes the properties file. `extra` must name the quorum, and may override any other property.
    pub fn configure(&self, extra: &str) -> &Self {
        let listeners = self.roles.split(',').map(|role| match role {
            "broker" => format!("{}://{}", self.listener, self.broker()),
            _ => format!("CONTROLLER://{}", self.controller()),
        });
        let listeners = Vec::from_iter(listeners).join(",");
        let roles = self.roles;
        let id = self.id;
        let data = self.data.display();
        let text = format!(
            "process.roles={roles}\nnode.id={id}\nlisteners={listeners}\ncontroller.listener.names=CONTROLLER\n\
             log.dirs={data}\ngroup.initial.rebalance.delay.ms=0\n{extra}"
        );
        std::fs::write(&self.config, text).unwrap();
        self
    }

    /// Formats the log directory. `options` are further options of `kafka-storage format`.
    pub fn format(&self, options: &[&str]) {
        let runner = Runner::new(WAIT_TIMEOUT);
        let mut tool = self.command("storage");
        format_storage(runner, &mut tool, CLUSTER_ID, &self.config, options).unwrap();
    }

    /// Replaces a stopped node's disk with a newly formatted one, which has a new directory ID.
    pub fn wipe(&self, options: &[&str]) {
        std::fs::remove_dir_all(&self.data).unwrap();
        self.format(options);
    }

    /// Returns the command that runs the node.
    pub fn server(&self) -> Command {
        let mut command = self.command("server");
        command.arg(&self.config);
        command
    }

    /// Starts the node and waits until it serves requests.
    pub fn start(&mut self) {
        self.process = Some(match self.roles {
            "controller" => PipedNode::start_any_role(&mut self.server()),
            _ => PipedNode::start(&mut self.server()),
        });
    }

    /// Transfers the running process to the caller.
    #[track_caller]
    pub fn take_process(&mut self) -> PipedNode {
        self.process.take().expect("the node is running")
    }

    pub fn kill(&mut self) {
        self.take_process().kill();
    }

    /// Sends SIGTERM, asserts a clean exit, and returns the node's remaining output.
    #[track_caller]
    pub fn stop(&mut self) -> String {
        self.take_process().stop_cleanly()
    }

    pub fn broker(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn controller(&self) -> String {
        format!("127.0.0.1:{}", self.port + 1)
    }

    pub fn directory_id(&self) -> String {
        directory_id(&self.data).unwrap()
    }

    /// Returns the command of a tool, such as `topics --list`, that connects to this broker.
    pub fn tool(&self, line: &str) -> Command {
        self.tool_at(&format!("--bootstrap-server {}", self.broker()), line)
    }

    /// Like [`Self::tool`], but connects to this controller.
    pub fn controller_tool(&self, line: &str) -> Command {
        self.tool_at(&format!("--bootstrap-controller {}", self.controller()), line)
    }

    /// Runs a tool that must succeed against this broker, and returns its standard output.
    #[track_caller]
    pub fn run_tool(&self, line: &str) -> String {
        output(&mut self.tool(line))
    }

    pub fn topics(&self) -> Vec<String> {
        self.run_tool("topics --list")
            .split_whitespace()
            .map(str::to_owned)
            .collect()
    }

    pub fn produce(&self, topic: &str, value: &str) {
        let mut producer = self.tool(&format!("console-producer --topic {topic}"));
        success_output(&run_with_input(&mut producer, &format!("{value}\n")));
    }

    /// Returns the first `count` values of a topic, sorted.
    pub fn consume(&self, topic: &str, count: usize) -> Vec<String> {
        let options = format!("--topic {topic} --from-beginning --timeout-ms 120000 --max-messages {count}");
        let text = self.run_tool(&format!("console-consumer {options}"));
        let mut values: Vec<String> = text.lines().map(str::to_owned).collect();
        values.sort();
        values
    }

    fn tool_at(&self, bootstrap: &str, line: &str) -> Command {
        // `kafka-cluster` takes the connection options after its subcommand.
        match line.split_once(' ') {
            Some(("cluster", _)) | None => self.command(&format!("{line} {bootstrap}")),
            Some((tool, rest)) => self.command(&format!("{tool} {bootstrap} {rest}")),
        }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = (self.program)();
        command.args(line.split_whitespace());
        command
    }
}
