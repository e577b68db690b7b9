//! Tests clusters of dedicated controllers and dedicated brokers.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Instant;

use klamm_testkit::PipedNode;

use super::cluster::{WAIT_TIMEOUT, failure_output};
use super::{leader, output};
use crate::assertions::AssertText;
use crate::process::{
    format_storage, klamm, reserve_port_pair, run_with_input, start_broker, start_node, success_output, tool_command,
};

struct DedicatedCluster {
    controllers: Vec<Member>,
    brokers: Vec<Member>,
}

struct Member {
    config: PathBuf,
    port: u16,
    is_broker: bool,
    node: Option<PipedNode>,
}

impl DedicatedCluster {
    /// Starts controllers 1 to 3 and brokers 11 and 12. The first broker is configured with the voters, the second with
    /// bootstrap servers.
    fn start(dir: &Path) -> Self {
        let ports: Vec<u16> = (0..5).map(|_| reserve_port_pair()).collect();
        let addresses: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let voters: Vec<String> = (1..=3)
            .zip(&addresses)
            .map(|(id, address)| format!("{id}@{address}"))
            .collect();
        let voters = format!("controller.quorum.voters={}\n", voters.join(","));
        let bootstrap = format!("controller.quorum.bootstrap.servers={}\n", addresses[..3].join(","));
        let member = |index: usize, id: u32, quorum: &str| {
            let role = if id > 10 {
                format!("process.roles=broker\nlisteners=PLAINTEXT://{}\n", addresses[index])
            } else {
                format!(
                    "process.roles=controller\nlisteners=CONTROLLER://{}\n",
                    addresses[index]
                )
            };
            let text = format!(
                "{role}{quorum}node.id={id}\ncontroller.listener.names=CONTROLLER\nbroker.session.timeout.ms=3000\n\
                 broker.heartbeat.interval.ms=500\noffsets.topic.replication.factor=1\n{FREQUENT_SNAPSHOTS}log.dirs={}\n",
                dir.join(format!("data-{id}")).display()
            );
            let config = dir.join(format!("server-{id}.properties"));
            std::fs::write(&config, text).unwrap();
            format_storage(&config, &[]);
            Member {
                config,
                port: ports[index],
                is_broker: id > 10,
                node: None,
            }
        };
        let mut controllers: Vec<Member> = (0..3).map(|i| member(i, 1 + i as u32, &voters)).collect();
        let mut brokers = vec![member(3, 11, &voters), member(4, 12, &bootstrap)];
        // The controllers can start one at a time, because a controller starts serving without waiting for the other
        // controllers.
        controllers.iter_mut().for_each(Member::start);
        thread::scope(|scope| {
            for broker in &mut brokers {
                scope.spawn(|| broker.start());
            }
        });
        Self { controllers, brokers }
    }

    /// Returns the tool options that name the running controllers.
    fn bootstrap_controllers(&self) -> [String; 2] {
        let running = self.controllers.iter().filter(|member| member.node.is_some());
        let addresses: Vec<String> = running.map(Member::address).collect();
        ["--bootstrap-controller".to_owned(), addresses.join(",")]
    }

    /// Returns the index and epoch of the active controller, as the controllers report them.
    fn active(&self) -> (usize, i64) {
        let [option, addresses] = self.bootstrap_controllers();
        let (leader, epoch) = leader(&[&option, &addresses]);
        (leader as usize - 1, epoch)
    }
}

impl Member {
    fn start(&mut self) {
        let node = if self.is_broker {
            start_broker(&self.config)
        } else {
            start_node(&self.config)
        };
        self.node = Some(node);
    }

    fn kill(&mut self) {
        self.node.take().unwrap().kill();
    }

    fn stop(&mut self) -> String {
        self.node.take().unwrap().stop_cleanly()
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn run_tool(&self, line: &str) -> String {
        output(&mut tool_command(&self.address(), line))
    }

    fn topics(&self) -> Vec<String> {
        self.run_tool("topics --list").lines().map(str::to_owned).collect()
    }

    fn produce(&self, topic: &str, line: &str) {
        let mut producer = tool_command(&self.address(), &format!("console-producer --topic {topic}"));
        success_output(&run_with_input(&mut producer, &format!("{line}\n")));
    }

    fn consume(&self, topic: &str, count: usize) -> Vec<String> {
        let text = self.run_tool(&format!(
            "console-consumer --topic {topic} --from-beginning --timeout-ms 20000 --max-messages {count}"
        ));
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }

    /// Returns the rows of `list-endpoints` without the header, with whitespace normalized.
    fn endpoints(&self) -> Vec<String> {
        let text = self.run_tool("cluster list-endpoints --include-fenced-brokers");
        let lines = text.lines().skip(1);
        lines
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect()
    }

    /// Returns the row that `list-endpoints` should print for this node.
    fn endpoint(&self, id: u32, state: &str) -> String {
        format!("{id} 127.0.0.1 {} null {state} broker", self.port)
    }
}

/// Returns the broker epoch from a broker's log output.
fn broker_epoch(text: &str) -> i64 {
    let (_, epoch) = text
        .split_once("with broker epoch ")
        .unwrap_or_else(|| panic!("{text}"));
    epoch.split_whitespace().next().unwrap().parse().unwrap()
}

#[test]
fn brokers_serve_while_the_active_controller_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = DedicatedCluster::start(dir.path());
    let [first, second] = &cluster.brokers[..] else {
        panic!("the cluster has two brokers")
    };
    // Create a topic with one partition on each broker.
    first.run_tool("topics --create --topic split --replica-assignment 11,12");
    let mut records: Vec<String> = (0..4).map(|number| format!("before-{number}")).collect();
    records.iter().for_each(|record| first.produce("split", record));
    assert_eq!(second.consume("split", records.len()), records);

    let (active, epoch) = cluster.active();
    cluster.controllers[active].kill();
    let [first, second] = &cluster.brokers[..] else {
        panic!("the cluster has two brokers")
    };
    // Producing and consuming work without an active controller, and topic creation waits until the next controller is
    // active.
    first.produce("split", "without-controller");
    records.push("without-controller".to_owned());
    assert_eq!(second.consume("split", records.len()), records);
    second.run_tool("topics --create --topic after --replica-assignment 11");
    second.produce("after", "x");
    assert_eq!(second.consume("after", 1), ["x"]);
    let (next, next_epoch) = cluster.active();
    assert!(
        next != active && next_epoch > epoch,
        "{active} in {epoch}, {next} in {next_epoch}"
    );

    cluster.controllers[active].start();
    let text = cluster.brokers[1].stop();
    text.assert_contains("The controller has asked us to exit controlled shutdown");
}

#[test]
fn a_broker_restarts_from_a_snapshot_and_can_be_unregistered() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = DedicatedCluster::start(dir.path());
    let registered = [
        cluster.brokers[0].endpoint(11, "unfenced"),
        cluster.brokers[1].endpoint(12, "unfenced"),
    ];
    assert_eq!(cluster.brokers[0].endpoints(), registered);
    cluster.brokers[0].run_tool("topics --create --topic kept --replica-assignment 12");
    cluster.brokers[1].produce("kept", "x");
    let first_epoch = broker_epoch(&cluster.brokers[1].node.as_ref().unwrap().startup_log);

    cluster.brokers[1].stop();
    let removed = [registered[0].clone(), cluster.brokers[1].endpoint(12, "fenced")];
    assert_eq!(cluster.brokers[0].endpoints(), removed);
    // Delete the broker's metadata log. By the time the broker restarts, the start of the controllers' log can no longer be
    // fetched.
    let metadata = dir.path().join("data-12/__cluster_metadata-0");
    std::fs::remove_dir_all(&metadata).unwrap();
    let mut expected = vec!["kept".to_owned()];
    for number in 0..8 {
        let topic = format!("topic-{number}");
        cluster.brokers[0].run_tool(&format!("topics --create --topic {topic} --partitions 8"));
        expected.push(topic);
    }
    cluster.brokers[1].start();
    assert_eq!(cluster.brokers[1].topics(), expected);
    assert_eq!(cluster.brokers[1].consume("kept", 1), ["x"]);
    assert_eq!(cluster.brokers[0].endpoints(), registered);
    let epoch = broker_epoch(&cluster.brokers[1].node.as_ref().unwrap().startup_log);
    assert!(epoch > first_epoch, "{epoch} after {first_epoch}");
    let names = std::fs::read_dir(&metadata)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let names: Vec<String> = names.collect();
    assert!(!names.contains(&"00000000000000000000.log".to_owned()), "{names:?}");
    assert!(names.iter().any(|name| name.ends_with(".checkpoint")), "{names:?}");

    cluster.brokers[1].kill();
    let text = cluster.brokers[0].run_tool("cluster unregister --id 12");
    assert_eq!(text, "Broker 12 is no longer registered.\n");
    assert_eq!(cluster.brokers[0].endpoints(), registered[..1]);
    // The broker registers again when it restarts.
    cluster.brokers[1].start();
    assert_eq!(cluster.brokers[0].endpoints(), registered);
    assert_eq!(cluster.brokers[0].consume("kept", 1), ["x"]);
}

/// Tests that a broker refetches corrupt metadata, which is safe because a broker never votes.
#[test]
fn a_broker_refetches_corrupt_metadata() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = DedicatedCluster::start(dir.path());
    let mut expected = Vec::new();
    let metadata = dir.path().join("data-12/__cluster_metadata-0");
    let files = |end: &str| {
        let names = std::fs::read_dir(&metadata).unwrap();
        let paths = names.map(|entry| entry.unwrap().path());
        let name = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().into_owned();
        let mut paths: Vec<PathBuf> = paths
            .filter(|path| name(path).starts_with("0000") && name(path).ends_with(end))
            .collect();
        paths.sort();
        paths
    };
    for (round, end) in [".log", ".checkpoint", ".log"].into_iter().enumerate() {
        for number in 0..8 {
            let topic = format!("topic-{round}-{number}");
            cluster.brokers[0].run_tool(&format!("topics --create --topic {topic} --partitions 8"));
            expected.push(topic);
        }
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while cluster.brokers[1].topics() != expected || files(".checkpoint").is_empty() {
            assert!(Instant::now() < deadline, "no snapshot of {expected:?}");
        }
        cluster.brokers[1].kill();
        let file = files(end).pop().unwrap();
        let original = std::fs::read(&file).unwrap();
        let mut bytes = original.clone();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(&file, &bytes).unwrap();
        cluster.brokers[1].start();
        assert_eq!(cluster.brokers[1].topics(), expected, "{end}");
        match std::fs::read(&file) {
            // The broker fetched the original bytes of the log segment again, and may have appended newer records.
            Ok(refetched) if end == ".log" => assert!(refetched.starts_with(&original), "round {round}"),
            // Any other corrupt file must have been deleted or replaced.
            other => assert!(
                other.is_err() || other.is_ok_and(|refetched| refetched != bytes),
                "round {round}"
            ),
        }
    }
}

/// Tests that `config/controller.properties` and `config/broker.properties` form a cluster, with only the ports and
/// directories changed. A second controller is formatted and started the same way, then stopped and removed.
#[test]
fn the_example_configurations_form_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let ports: Vec<u16> = (0..3).map(|_| reserve_port_pair()).collect();
    let member = |name: &str, port: usize, lines: &[(&str, &str)], option: &str| {
        let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../config").join(name);
        let mut text = std::fs::read_to_string(shipped).unwrap();
        text = text.replace("=localhost:9093", &format!("=localhost:{}", ports[0]));
        text = text.replace(":9092", &format!(":{}", ports[port]));
        text = text.replace("9093", &ports[port].to_string());
        let data = dir.path().join(format!("data-{port}"));
        text = text.replace("/tmp/kraft-", &format!("{}/kraft-", data.display()));
        for (line, other) in lines {
            assert!(text.contains(line), "{name} has no {line}");
            text = text.replace(line, other);
        }
        let config = dir.path().join(format!("{port}.properties"));
        std::fs::write(&config, text).unwrap();
        format_storage(&config, &[option]);
        Member {
            config,
            port: ports[port],
            is_broker: name.starts_with("broker"),
            node: None,
        }
    };
    let other_id = [("node.id=1", "node.id=3")];
    let mut cluster = DedicatedCluster {
        controllers: vec![
            member("controller.properties", 0, &[], "--standalone"),
            member("controller.properties", 2, &other_id, "--no-initial-controllers"),
        ],
        brokers: vec![member("broker.properties", 1, &[], "--no-initial-controllers")],
    };
    cluster.controllers.iter_mut().for_each(Member::start);
    cluster.brokers[0].start();
    cluster.brokers[0].run_tool("topics --create --topic t");
    assert_eq!(cluster.brokers[0].topics(), ["t"]);

    let active = ["--bootstrap-controller".to_owned(), cluster.controllers[0].address()];
    let run_tool = |args: &[&str]| klamm().arg("cluster").args(args).args(&active).output().unwrap();
    let unregister = |id: &str| run_tool(&["unregister-controller", "--id", id]);
    let error = failure_output(&unregister("1"));
    error.assert_contains("InvalidRequestException: Controller cannot unregister itself while it is active.");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !success_output(&run_tool(&["list-endpoints"]))
        .lines()
        .any(|line| line.starts_with("3 "))
    {
        assert!(Instant::now() < deadline, "the other controller did not register");
    }
    cluster.controllers[1].kill();
    assert_eq!(
        success_output(&unregister("3")),
        "Controller 3 is no longer registered.\n"
    );
    let again = failure_output(&unregister("3"));
    again.assert_contains("Controller ID 3 is not currently registered.");
}

/// Settings that trigger a snapshot after a few records, so that a node that joins late starts from a snapshot.
const FREQUENT_SNAPSHOTS: &str = "metadata.log.max.record.bytes.between.snapshots=2000\n";
