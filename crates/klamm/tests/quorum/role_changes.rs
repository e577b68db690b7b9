//! Tests nodes that restart on the same directories with different `process.roles`.

use std::path::{Path, PathBuf};

use klamm_testkit::PipedNode;

use super::{leader, output};
use crate::process::{
    format_storage, klamm, reserve_port_pair, run_with_input, start_broker, start_node, success_output, tool_command,
    words,
};

/// One node and its configuration files.
struct ReconfigurableNode {
    id: u32,
    port: u16,
    quorum: String,
    dir: PathBuf,
}

impl ReconfigurableNode {
    /// Writes the configuration for a start in these roles.
    fn configure(&self, roles: &str) -> PathBuf {
        let listeners: Vec<String> = roles
            .split(',')
            .map(|role| match role {
                "broker" => format!("PLAINTEXT://127.0.0.1:{}", self.port),
                _ => format!("CONTROLLER://127.0.0.1:{}", self.port + 1),
            })
            .collect();
        let text = format!(
            "process.roles={roles}\nnode.id={}\nlisteners={}\n{}controller.listener.names=CONTROLLER\nlog.dirs={}\n\
             broker.session.timeout.ms=3000\nbroker.heartbeat.interval.ms=500\n",
            self.id,
            listeners.join(","),
            self.quorum,
            self.data().display(),
        );
        let file = self.dir.join(format!("server-{}.properties", self.id));
        std::fs::write(&file, text).unwrap();
        file
    }

    fn format(&self, roles: &str, extra: &[&str]) {
        format_storage(&self.configure(roles), extra);
    }

    /// Starts the node with `roles`, which must include the broker role.
    fn start_with_broker(&self, roles: &str) -> PipedNode {
        start_broker(&self.configure(roles))
    }

    fn start_controller(&self, roles: &str) -> PipedNode {
        start_node(&self.configure(roles))
    }

    fn data(&self) -> PathBuf {
        self.dir.join(format!("data-{}", self.id))
    }

    fn broker(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn controller(&self) -> String {
        format!("127.0.0.1:{}", self.port + 1)
    }

    fn run_tool(&self, line: &str) -> String {
        output(&mut tool_command(&self.broker(), line))
    }

    fn create_with_record(&self, topic: &str) {
        let id = self.id;
        self.run_tool(&format!("topics --create --topic {topic} --replica-assignment {id}"));
        let mut producer = tool_command(&self.broker(), &format!("console-producer --topic {topic}"));
        success_output(&run_with_input(&mut producer, "x\n"));
    }

    fn check_record(&self, topic: &str) {
        let read = "console-consumer --from-beginning --max-messages 1 --timeout-ms 20000";
        let consumed = self.run_tool(&format!("{read} --topic {topic}"));
        assert_eq!(consumed, "x\n", "{topic}");
    }
}

/// Returns the names and contents of a partition's files.
fn files(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let mut files: Vec<_> = entries
        .map(|entry| {
            (
                entry.file_name().into_string().unwrap(),
                std::fs::read(entry.path()).unwrap(),
            )
        })
        .collect();
    files.sort();
    files
}

#[test]
fn a_combined_node_can_run_temporarily_as_a_controller_only() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let node = ReconfigurableNode {
        id: 1,
        port,
        quorum: format!("controller.quorum.voters=1@127.0.0.1:{}\n", port + 1),
        dir: dir.path().to_owned(),
    };
    node.format("broker,controller", &[]);
    let running = node.start_with_broker("broker,controller");
    node.create_with_record("kept");
    running.stop_cleanly();

    let before = files(&node.data().join("kept-0"));
    let running = node.start_controller("controller");
    let (id, _) = leader(&["--bootstrap-controller", &node.controller()]);
    assert_eq!(id, 1);
    running.stop_cleanly();
    // The broker's logs must stay unchanged while the node runs without the broker role.
    assert_eq!(files(&node.data().join("kept-0")), before);
    assert!(node.data().join(".kafka_cleanshutdown").exists());

    let running = node.start_with_broker("broker,controller");
    node.check_record("kept");
    node.create_with_record("after");
    running.stop_cleanly();
}

#[test]
fn a_broker_can_run_temporarily_as_a_combined_node() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let quorum = format!("controller.quorum.bootstrap.servers=127.0.0.1:{}\n", port + 1);
    let new_node = |id: u32, port: u16| ReconfigurableNode {
        id,
        port,
        quorum: quorum.clone(),
        dir: dir.path().to_owned(),
    };
    let (voter, node) = (new_node(1, port), new_node(2, reserve_port_pair()));
    voter.format("controller", &["--standalone"]);
    node.format("broker", &["--no-initial-controllers"]);
    let controller = voter.start_controller("controller");

    let running = node.start_with_broker("broker");
    node.create_with_record("one");
    running.stop_cleanly();
    let running = node.start_with_broker("broker,controller");
    node.check_record("one");
    node.create_with_record("two");
    // With the added controller role, the node still follows the quorum and reports the leader.
    let mut describe = klamm();
    describe.args(["metadata-quorum", "--bootstrap-server", &node.broker()]);
    let replicas = output(describe.args(["describe", "--replication"]));
    let status = |id: &str| {
        let line = replicas.lines().find(|line| line.split_whitespace().next() == Some(id));
        line.and_then(|line| line.split_whitespace().last())
            .unwrap_or_default()
            .to_owned()
    };
    assert_eq!([status("1"), status("2")], ["Leader", "Observer"], "{replicas}");
    let list = format!("cluster list-endpoints --bootstrap-controller {}", node.controller());
    let endpoints = output(klamm().args(words(&list)));
    let ids: Vec<&str> = endpoints
        .lines()
        .skip(1)
        .filter_map(|line| line.split_whitespace().next())
        .collect();
    assert_eq!(ids, ["1", "2"], "{endpoints}");
    running.stop_cleanly();

    let running = node.start_with_broker("broker");
    node.check_record("one");
    node.check_record("two");
    running.stop_cleanly();
    controller.stop_cleanly();
}
