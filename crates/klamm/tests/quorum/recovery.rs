//! Follows docs/operating/quorum-recovery.md with real processes, which are formatted as the Helm chart formats them.
//! Every command and every node start of the recovery is killed once and repeated.

use std::process::{Command, Stdio};
use std::time::Duration;

use klamm_testkit::{
    CLUSTER_ID, ClusterNode, PipedNode, Process, ProcessCluster, Runner, WAIT_TIMEOUT, failure_output, output, poll,
    run_with_input, success_output, wait_until,
};

use crate::assertions::AssertText;
use crate::process::{klamm, reserve_port_pair, start_node};

/// Three nodes, whose IDs are their indexes.
struct Deployment {
    cluster: ProcessCluster,
    /// The options of `container prepare` that list the nodes and the controllers.
    peers: Vec<String>,
    dir: tempfile::TempDir,
}

#[test]
fn the_last_combined_node_recovers_all_records() {
    let mut deployment = Deployment::new(["broker,controller"; 3]);
    output(&mut deployment.save_report(2));
    deployment.start_and_fill("0:1:2,1:2:0,2:0:1");
    deployment.cluster.nodes.iter_mut().for_each(ClusterNode::kill);
    deployment.lose_volumes(&[0, 1], "the state of node 2 is unknown");
    let rejected = failure_output(
        &deployment
            .quorum("recover", 2)
            .args(["--lost", "0,1"])
            .output()
            .unwrap(),
    );
    rejected.assert_contains("partitions of broker 2 have not been compared");
    let mut outdated = deployment.quorum("recover", 2);
    outdated
        .args(["--lost", "0,1", "--reports"])
        .arg(deployment.dir.path().join("reports"));
    let rejected = failure_output(&outdated.output().unwrap());
    rejected.assert_contains("older than the last metadata record");
    deployment.recover(2, &["--lost", "0,1"]);
    PipedNode::start_until(&mut deployment.node(2).server(), "role=Leader").kill();
    deployment.start(&[2]);
    for index in [0, 1] {
        let node = deployment.node(index);
        interrupt(&mut prepare(node, &deployment.peers), || node.data.exists());
        output(&mut prepare(node, &deployment.peers));
        PipedNode::start_until(&mut node.server(), "leader=2").kill();
    }
    deployment.start(&[0, 1]);
    deployment.check_records();
    wait_until(|| {
        let status = deployment.node(2).run_tool("metadata-quorum describe --status");
        status
            .lines()
            .any(|line| line.starts_with("CurrentVoters") && line.matches("directoryId").count() == 3)
    });
}

#[test]
fn a_dedicated_controller_recovers_from_brokers_whose_recorded_leaders_lack_records() {
    let mut deployment = Deployment::new(["controller", "broker", "broker"]);
    deployment.start_and_fill("1:2,2:1");
    deployment.cluster.nodes[0].kill();
    deployment.lose_volumes(&[0], "node 2 has metadata");
    let rejected = failure_output(&deployment.save_report(1).output().unwrap());
    rejected.assert_contains("Stop the node");
    for index in [1, 2] {
        deployment.cluster.nodes[index].kill();
    }
    for (index, partition) in [(1, "orders-0"), (2, "orders-1")] {
        let log = deployment.node(index).data.join(partition);
        std::fs::write(log.join("00000000000000000000.log"), b"").unwrap();
    }
    let offset = |index: &usize| {
        let text = output(&mut deployment.quorum("inspect", *index));
        let (_, rest) = text.split_once(", offset ").unwrap();
        rest.split_once(',').unwrap().0.parse::<i64>().unwrap()
    };
    let source = &deployment.node([1, 2].into_iter().max_by_key(offset).unwrap()).data;
    deployment.recover(0, &["--from", source.to_str().unwrap()]);
    PipedNode::start_until(&mut deployment.node(0).server(), "role=Leader").kill();
    deployment.start(&[0, 1, 2]);
    deployment.check_records();
}

#[test]
fn the_start_instructions_of_a_single_static_voter_name_no_other_controllers() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = ClusterNode::new(dir.path(), klamm, 1, "controller");
    node.configure(&format!("controller.quorum.voters=1@{}\n", node.controller()));
    node.format(&[]);
    node.start();
    // A completed write proves that the log has the bootstrap records.
    output(&mut node.controller_tool("configs --alter --broker-defaults --add-config log.retention.ms=1000"));
    node.kill();
    let mut recover = klamm();
    recover.args(["quorum", "recover", "--execute", "--config"]);
    let text = output(recover.arg(&node.config));
    text.assert_contains("Start node 1, and then any other nodes.");
    text.assert_lacks("of the other controllers");
}

#[test]
fn a_report_from_before_a_restart_is_rejected_whatever_its_time() {
    let dir = tempfile::tempdir().unwrap();
    let reports = dir.path().join("reports");
    let mut node = ClusterNode::new(dir.path(), klamm, 1, "broker,controller");
    node.configure(&format!("controller.quorum.voters=1@{}\n", node.controller()));
    node.format(&[]);
    let config = node.config.clone();
    let quorum = |step: &str, option: &str| {
        let mut command = klamm();
        command.args(["quorum", step, option]).arg(&reports);
        command.arg("--config").arg(&config);
        command
    };
    node.start();
    node.kill();
    output(&mut quorum("inspect", "--save"));
    output(&mut quorum("recover", "--reports"));
    node.start();
    node.kill();
    // The node's clock was far ahead when it saved the report.
    let file = reports.join("node-1.report");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("\nsaved ", "\nsaved 1")).unwrap();
    failure_output(&quorum("recover", "--reports").output().unwrap()).assert_contains("from before its last start");
    output(quorum("recover", "--reports").args(["--trust-reports", "1"]));
}

impl Deployment {
    fn new(roles: [&'static str; 3]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let nodes = Vec::from_iter((0..3).map(|id| ClusterNode::new(dir.path(), klamm, id, roles[id])));
        let cluster = ProcessCluster { nodes };
        let mut peers = Vec::new();
        let quorum = cluster.dynamic_quorum();
        let brokers = cluster.servers().len();
        for node in &cluster.nodes {
            let metrics = format!("127.0.0.1:{}", reserve_port_pair());
            node.configure(&format!(
                "{quorum}controller.quorum.auto.join.enable={}\nklamm.metrics.listeners={metrics}\n\
                 broker.session.timeout.ms=3000\nbroker.heartbeat.interval.ms=300\nmin.insync.replicas=2\n\
                 offsets.topic.num.partitions=1\noffsets.topic.replication.factor={brokers}\n",
                node.roles != "broker",
            ));
            peers.push(format!("--nodes={}@{metrics}", node.id));
        }
        for node in cluster.controllers() {
            peers.push(format!("--controllers={}@{}", node.id, node.controller()));
        }
        Self { cluster, peers, dir }
    }

    fn node(&self, index: usize) -> &ClusterNode {
        &self.cluster.nodes[index]
    }

    /// Founds the cluster, writes records, and consumes them with a group.
    fn start_and_fill(&mut self, assignment: &str) {
        self.start(&[0, 1, 2]);
        let create = format!("topics --create --topic orders --replica-assignment {assignment}");
        self.node(2).run_tool(&create);
        self.produce(0..1000);
        assert_eq!(self.consume("shop", 1000), Vec::from_iter(0..1000));
        self.node(2).run_tool("status --wait-healthy");
        let rejected = failure_output(&self.quorum("recover", 0).args(["--lost", "1,2"]).output().unwrap());
        rejected.assert_contains("A controller accepts connections");
    }

    /// Empties volumes, and checks that the first controller waits for `reason` instead of founding a quorum.
    fn lose_volumes(&self, indexes: &[usize], reason: &str) {
        for index in indexes {
            std::fs::remove_dir_all(&self.node(*index).data).unwrap();
        }
        PipedNode::start_until(&mut prepare(self.node(0), &self.peers), reason).kill();
        assert!(!self.node(0).data.exists());
    }

    fn save_report(&self, index: usize) -> Command {
        let mut command = self.quorum("inspect", index);
        command.arg("--save").arg(self.dir.path().join("reports"));
        command
    }

    fn recover(&self, target: usize, options: &[&str]) {
        for index in 0..3 {
            interrupt(&mut self.save_report(index), || true);
            output(&mut self.save_report(index));
        }
        let command = || {
            let mut command = self.quorum("recover", target);
            command
                .args(options)
                .arg("--reports")
                .arg(self.dir.path().join("reports"));
            command
        };
        let journal = self.node(target).data.join("__cluster_metadata-0/klamm-recovery");
        interrupt(&mut command(), || true);
        assert!(output(&mut command()).contains("dry run") && !journal.exists());
        interrupt(command().arg("--execute"), || journal.exists());
        let text = output(command().arg("--execute"));
        text.assert_contains("The metadata is recovered");
        text.assert_lacks("WARNING");
    }

    /// Checks that the cluster accepts changes, and has all records and the group's offsets.
    fn check_records(&self) {
        self.node(2)
            .run_tool("topics --create --topic new --replication-factor 2");
        self.node(2).run_tool("status --wait-healthy");
        self.produce(1000..1100);
        assert_eq!(self.consume("shop", 100), Vec::from_iter(1000..1100));
        assert_eq!(self.consume("audit", 1100), Vec::from_iter(0..1100));
        let segment = std::fs::read(self.node(2).data.join("orders-0/00000000000000000000.log")).unwrap();
        let last = klamm_records::Batches::new(&segment).last().unwrap().unwrap();
        assert!(last.leader_epoch().0 >= 100_000);
    }

    fn produce(&self, values: std::ops::Range<i32>) {
        let line = "console-producer --topic orders --reader-property parse.key=true";
        let records: String = values.map(|value| format!("{value}\t{value}\n")).collect();
        success_output(&run_with_input(&mut self.node(2).tool(line), &records));
    }

    fn consume(&self, group: &str, count: usize) -> Vec<i32> {
        let text = self.node(2).run_tool(&format!(
            "console-consumer --topic orders --from-beginning --timeout-ms 120000 --group {group} --max-messages {count}"
        ));
        let mut values: Vec<i32> = text.lines().map(|line| line.parse().unwrap()).collect();
        values.sort_unstable();
        values
    }

    fn start(&mut self, indexes: &[usize]) {
        let peers = &self.peers;
        self.cluster.start_nodes_with(indexes, |node| {
            Runner::new(WAIT_TIMEOUT)
                .run_checked(&mut prepare(node, peers))
                .unwrap();
            node.process = Some(start_node(&node.config));
        });
    }

    fn quorum(&self, step: &str, index: usize) -> Command {
        let mut command = klamm();
        command.args(["quorum", step, "--config"]).arg(&self.node(index).config);
        command
    }
}

fn prepare(node: &ClusterNode, peers: &[String]) -> Command {
    let mut command = klamm();
    command.args(["container", "prepare", "--cluster-id", CLUSTER_ID]);
    command.arg(&node.config).args(peers);
    command
}

/// Starts a command, and kills it as soon as `is_due` holds.
fn interrupt(command: &mut Command, is_due: impl Fn() -> bool) {
    let mut process = Process::spawn(command.stdout(Stdio::null())).unwrap();
    let backoff = Duration::from_micros(10);
    poll("the kill is due", WAIT_TIMEOUT, backoff, || Ok(is_due().then_some(()))).unwrap();
    process.kill_and_wait().unwrap();
}
