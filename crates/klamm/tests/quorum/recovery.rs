//! Follows docs/operating/quorum-recovery.md with real processes, which are formatted as the Helm chart formats them.
//! Every command and every node start of the recovery is killed once and repeated.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Instant;

use klamm_testkit::{NodeSet, PipedNode, Process};

use super::cluster::{WAIT_TIMEOUT, failure_output, output};
use crate::assertions::AssertText;
use crate::process::{klamm, reserve_port_pairs, start_node};

/// Three nodes, whose IDs are their indexes.
struct Deployment {
    dir: tempfile::TempDir,
    roles: [&'static str; 3],
    /// Each node's client port, which its controller port and its metrics port follow.
    ports: [u16; 3],
}

#[test]
fn the_last_combined_node_recovers_all_records() {
    let deployment = Deployment::new(["broker,controller"; 3]);
    output(&mut deployment.save_report(2));
    let mut nodes = deployment.start_and_fill("0:1:2,1:2:0,2:0:1");
    for index in 0..3 {
        nodes.take(index).kill();
    }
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
    PipedNode::start_until(klamm().arg("server").arg(deployment.config(2)), "role=Leader").kill();
    nodes.start(&[2], |index| deployment.start(index));
    for index in [0, 1] {
        interrupt(&mut deployment.prepare(index), || deployment.data(index).exists());
        output(&mut deployment.prepare(index));
        PipedNode::start_until(klamm().arg("server").arg(deployment.config(index)), "leader=2").kill();
    }
    nodes.start(&[0, 1], |index| deployment.start(index));
    deployment.check_records();
    wait_until(|| {
        let status = output(deployment.tool("metadata-quorum").args(["describe", "--status"]));
        status
            .lines()
            .any(|line| line.starts_with("CurrentVoters") && line.matches("directoryId").count() == 3)
    });
}

#[test]
fn a_dedicated_controller_recovers_from_brokers_whose_recorded_leaders_lack_records() {
    let deployment = Deployment::new(["controller", "broker", "broker"]);
    let mut nodes = deployment.start_and_fill("1:2,2:1");
    nodes.take(0).kill();
    deployment.lose_volumes(&[0], "node 2 has metadata");
    let rejected = failure_output(&deployment.save_report(1).output().unwrap());
    rejected.assert_contains("Stop the node");
    for index in [1, 2] {
        nodes.take(index).kill();
    }
    for (index, partition) in [(1, "orders-0"), (2, "orders-1")] {
        std::fs::write(
            deployment.data(index).join(partition).join("00000000000000000000.log"),
            b"",
        )
        .unwrap();
    }
    let offset = |index: &usize| {
        let text = output(&mut deployment.quorum("inspect", *index));
        let (_, rest) = text.split_once(", offset ").unwrap();
        rest.split_once(',').unwrap().0.parse::<i64>().unwrap()
    };
    let source = deployment.data([1, 2].into_iter().max_by_key(offset).unwrap());
    deployment.recover(0, &["--from", source.to_str().unwrap()]);
    PipedNode::start_until(klamm().arg("server").arg(deployment.config(0)), "role=Leader").kill();
    nodes.start(&[0, 1, 2], |index| deployment.start(index));
    deployment.check_records();
}

impl Deployment {
    fn new(roles: [&'static str; 3]) -> Self {
        let deployment = Self {
            dir: tempfile::tempdir().unwrap(),
            roles,
            ports: [(); 3].map(|()| reserve_port_pairs(2)),
        };
        let controllers = Vec::from_iter(deployment.controllers().map(|index| deployment.address(index, 1)));
        for (index, role) in roles.into_iter().enumerate() {
            let listener = |role: &str| match role {
                "broker" => format!("PLAINTEXT://{}", deployment.address(index, 0)),
                _ => format!("CONTROLLER://{}", deployment.address(index, 1)),
            };
            let text = format!(
                "process.roles={role}\nnode.id={index}\nlisteners={}\ncontroller.listener.names=CONTROLLER\n\
                 controller.quorum.bootstrap.servers={}\ncontroller.quorum.auto.join.enable={}\nklamm.metrics.listeners={}\n\
                 broker.session.timeout.ms=3000\nbroker.heartbeat.interval.ms=300\nlog.dirs={}\nmin.insync.replicas=2\n\
                 offsets.topic.num.partitions=1\noffsets.topic.replication.factor={}\ngroup.initial.rebalance.delay.ms=0\n",
                Vec::from_iter(role.split(',').map(listener)).join(","),
                controllers.join(","),
                role != "broker",
                deployment.address(index, 2),
                deployment.data(index).display(),
                roles.iter().filter(|role| role.contains("broker")).count()
            );
            std::fs::write(deployment.config(index), text).unwrap();
        }
        deployment
    }

    /// Founds the cluster, writes records, and consumes them with a group.
    fn start_and_fill(&self, assignment: &str) -> NodeSet {
        let mut nodes = NodeSet::new(3);
        nodes.start(&[0, 1, 2], |index| self.start(index));
        output(
            self.tool("topics --create --topic orders --replica-assignment")
                .arg(assignment),
        );
        self.produce(0..1000);
        assert_eq!(self.consume("shop", 1000), Vec::from_iter(0..1000));
        output(&mut self.tool("status --wait-healthy"));
        let rejected = failure_output(&self.quorum("recover", 0).args(["--lost", "1,2"]).output().unwrap());
        rejected.assert_contains("A controller accepts connections");
        nodes
    }

    /// Empties volumes, and checks that the first controller waits for `reason` instead of founding a quorum.
    fn lose_volumes(&self, indexes: &[usize], reason: &str) {
        for index in indexes {
            std::fs::remove_dir_all(self.data(*index)).unwrap();
        }
        PipedNode::start_until(&mut self.prepare(0), reason).kill();
        assert!(!self.data(0).exists());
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
        let journal = self.data(target).join("__cluster_metadata-0/klamm-recovery");
        interrupt(&mut command(), || true);
        assert!(output(&mut command()).contains("dry run") && !journal.exists());
        interrupt(command().arg("--execute"), || journal.exists());
        let text = output(command().arg("--execute"));
        text.assert_contains("The metadata is recovered");
        text.assert_lacks("WARNING");
    }

    /// Checks that the cluster accepts changes, and has all records and the group's offsets.
    fn check_records(&self) {
        output(&mut self.tool("topics --create --topic new --replication-factor 2"));
        output(&mut self.tool("status --wait-healthy"));
        self.produce(1000..1100);
        assert_eq!(self.consume("shop", 100), Vec::from_iter(1000..1100));
        assert_eq!(self.consume("audit", 1100), Vec::from_iter(0..1100));
        let segment = std::fs::read(self.data(2).join("orders-0/00000000000000000000.log")).unwrap();
        let last = klamm_records::Batches::new(&segment).last().unwrap().unwrap();
        assert!(last.leader_epoch().0 >= 100_000);
    }

    fn produce(&self, values: std::ops::Range<i32>) {
        let mut command = self.tool("console-producer --topic orders --reader-property parse.key=true");
        let mut producer = command.stdin(Stdio::piped()).spawn().unwrap();
        let lines = Vec::from_iter(values.map(|value| format!("{value}\t{value}")));
        writeln!(producer.stdin.take().unwrap(), "{}", lines.join("\n")).unwrap();
        assert!(producer.wait().unwrap().success());
    }

    fn consume(&self, group: &str, count: usize) -> Vec<i32> {
        let text = output(&mut self.tool(&format!(
            "console-consumer --topic orders --from-beginning --timeout-ms 30000 --group {group} --max-messages {count}"
        )));
        let mut values: Vec<i32> = text.lines().map(|line| line.parse().unwrap()).collect();
        values.sort_unstable();
        values
    }

    fn start(&self, index: usize) -> PipedNode {
        let mut process = Process::spawn(self.prepare(index).stdout(Stdio::null())).unwrap();
        assert!(
            process
                .wait_timeout(WAIT_TIMEOUT)
                .unwrap()
                .is_some_and(|status| status.success())
        );
        start_node(&self.config(index))
    }

    fn prepare(&self, index: usize) -> Command {
        let mut command = klamm();
        command
            .args(["container", "prepare", "--cluster-id", "NRKYJUxCS0SPNH2sUVRQLg"])
            .arg(self.config(index));
        command.args((0..3).map(|index| format!("--nodes={index}@{}", self.address(index, 2))));
        command.args(
            self.controllers()
                .map(|index| format!("--controllers={index}@{}", self.address(index, 1))),
        );
        command
    }

    fn quorum(&self, step: &str, index: usize) -> Command {
        let mut command = klamm();
        command.args(["quorum", step, "--config"]).arg(self.config(index));
        command
    }

    fn tool(&self, line: &str) -> Command {
        let (mut command, mut words) = (klamm(), line.split(' '));
        command
            .args(words.next())
            .args(["--bootstrap-server", &self.address(2, 0)])
            .args(words);
        command
    }

    fn controllers(&self) -> impl Iterator<Item = usize> {
        (0..3).filter(|index| self.roles[*index] != "broker")
    }

    fn address(&self, index: usize, port_offset: u16) -> String {
        format!("127.0.0.1:{}", self.ports[index] + port_offset)
    }

    fn config(&self, index: usize) -> PathBuf {
        self.dir.path().join(format!("{index}.properties"))
    }

    fn data(&self, index: usize) -> PathBuf {
        self.dir.path().join(format!("data-{index}"))
    }
}

/// Starts a command, and kills it as soon as `is_due` holds.
fn interrupt(command: &mut Command, is_due: impl Fn() -> bool) {
    let mut process = Process::spawn(command.stdout(Stdio::null())).unwrap();
    wait_until(is_due);
    process.kill_and_wait().unwrap();
}

fn wait_until(is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !is_done() {
        assert!(Instant::now() < deadline, "timed out");
        std::thread::yield_now();
    }
}
