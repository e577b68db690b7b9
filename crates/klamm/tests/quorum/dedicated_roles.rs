//! Tests clusters of dedicated controllers and dedicated brokers.

use std::path::PathBuf;

use klamm_testkit::{ClusterNode, ProcessCluster, WAIT_TIMEOUT, failure_output, retry, wait_until};
use tempfile::TempDir;

use super::{SHORT_SESSIONS, active_controller, new_cluster};
use crate::assertions::AssertText;
use crate::process::{klamm, success_output, words};

/// Starts controllers 1 to 3 and brokers 11 and 12. The first broker is configured with the voters, the second with
/// bootstrap servers.
fn start() -> (TempDir, ProcessCluster, [ClusterNode; 2]) {
    let (dir, mut controllers) = new_cluster(&["controller"; 3]);
    let extra = format!("{SHORT_SESSIONS}{FREQUENT_SNAPSHOTS}offsets.topic.replication.factor=1\n");
    controllers.format_static(&extra);
    // A controller starts serving without waiting for the other controllers.
    controllers.nodes.iter_mut().for_each(ClusterNode::start);
    let brokers = [(11, controllers.static_quorum()), (12, controllers.dynamic_quorum())].map(|(id, quorum)| {
        let mut broker = ClusterNode::new(dir.path(), klamm, id, "broker");
        broker.configure(&format!("{quorum}{extra}")).format(&[]);
        broker.start();
        broker
    });
    (dir, controllers, brokers)
}

/// Waits until `list-endpoints` prints these rows, because a broker applies the changes of other brokers asynchronously.
#[track_caller]
fn await_endpoints(broker: &ClusterNode, expected: &[String]) {
    let probe = || {
        let text = broker.run_tool("cluster list-endpoints --include-fenced-brokers");
        let rows: Vec<String> = text.lines().skip(1).map(|line| words(line).join(" ")).collect();
        (rows == expected).then_some(()).ok_or(rows)
    };
    retry(WAIT_TIMEOUT, probe).expect("the awaited endpoints");
}

/// Returns the row that `list-endpoints` should print for a broker.
fn endpoint(broker: &ClusterNode, state: &str) -> String {
    format!("{} 127.0.0.1 {} null {state} broker", broker.id, broker.port)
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
    let (_dir, mut controllers, [first, mut second]) = start();
    // Create a topic with one partition on each broker.
    first.run_tool("topics --create --topic split --replica-assignment 11,12");
    let mut records: Vec<String> = (0..4).map(|number| format!("before-{number}")).collect();
    records.iter().for_each(|record| first.produce("split", record));
    assert_eq!(second.consume("split", records.len()), records);

    let (active, epoch) = active_controller(&controllers);
    controllers.nodes[active].kill();
    // Producing and consuming work without an active controller, and topic creation waits until the next controller is
    // active.
    first.produce("split", "without-controller");
    records.push("without-controller".to_owned());
    assert_eq!(second.consume("split", records.len()), records);
    second.run_tool("topics --create --topic after --replica-assignment 11");
    second.produce("after", "x");
    assert_eq!(second.consume("after", 1), ["x"]);
    let (next, next_epoch) = active_controller(&controllers);
    assert!(
        next != active && next_epoch > epoch,
        "{active} in {epoch}, {next} in {next_epoch}"
    );

    controllers.nodes[active].start();
    let text = second.stop();
    text.assert_contains("The controller has asked us to exit controlled shutdown");
}

#[test]
fn a_broker_restarts_from_a_snapshot_and_can_be_unregistered() {
    let (dir, _controllers, [first, mut second]) = start();
    let registered = [endpoint(&first, "unfenced"), endpoint(&second, "unfenced")];
    await_endpoints(&first, &registered);
    first.run_tool("topics --create --topic kept --replica-assignment 12");
    second.produce("kept", "x");
    let first_epoch = broker_epoch(&second.process.as_ref().unwrap().startup_log);

    second.stop();
    let removed = [registered[0].clone(), endpoint(&second, "fenced")];
    await_endpoints(&first, &removed);
    // Delete the broker's metadata log. By the time the broker restarts, the start of the controllers' log can no longer be
    // fetched.
    let metadata = dir.path().join("data-12/__cluster_metadata-0");
    std::fs::remove_dir_all(&metadata).unwrap();
    let mut expected = vec!["kept".to_owned()];
    for number in 0..8 {
        let topic = format!("topic-{number}");
        first.run_tool(&format!("topics --create --topic {topic} --partitions 8"));
        expected.push(topic);
    }
    second.start();
    assert_eq!(second.topics(), expected);
    assert_eq!(second.consume("kept", 1), ["x"]);
    await_endpoints(&first, &registered);
    let epoch = broker_epoch(&second.process.as_ref().unwrap().startup_log);
    assert!(epoch > first_epoch, "{epoch} after {first_epoch}");
    let names = std::fs::read_dir(&metadata)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let names: Vec<String> = names.collect();
    assert!(!names.contains(&"00000000000000000000.log".to_owned()), "{names:?}");
    assert!(names.iter().any(|name| name.ends_with(".checkpoint")), "{names:?}");

    second.kill();
    let text = first.run_tool("cluster unregister --id 12");
    assert_eq!(text, "Broker 12 is no longer registered.\n");
    await_endpoints(&first, &registered[..1]);
    // The broker registers again when it restarts.
    second.start();
    await_endpoints(&first, &registered);
    assert_eq!(first.consume("kept", 1), ["x"]);
}

/// Tests that a broker refetches corrupt metadata, which is safe because a broker never votes.
#[test]
fn a_broker_refetches_corrupt_metadata() {
    let (dir, _controllers, [first, mut second]) = start();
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
            first.run_tool(&format!("topics --create --topic {topic} --partitions 8"));
            expected.push(topic);
        }
        wait_until(|| second.topics() == expected && !files(".checkpoint").is_empty());
        second.kill();
        let file = files(end).pop().unwrap();
        let original = std::fs::read(&file).unwrap();
        let mut bytes = original.clone();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(&file, &bytes).unwrap();
        second.start();
        assert_eq!(second.topics(), expected, "{end}");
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
    let (_dir, mut cluster) = new_cluster(&["controller", "broker", "controller"]);
    let bootstrap = format!("=localhost:{}", cluster.nodes[0].port + 1);
    let options = ["--standalone", "--no-initial-controllers", "--no-initial-controllers"];
    for (node, option) in cluster.nodes.iter_mut().zip(options) {
        let shipped = format!("{}/../../config/{}.properties", env!("CARGO_MANIFEST_DIR"), node.roles);
        let mut text = std::fs::read_to_string(shipped).unwrap();
        text = text.replace("=localhost:9093", &bootstrap);
        text = text.replace(":9092", &format!(":{}", node.port));
        text = text.replace("9093", &(node.port + 1).to_string());
        text = text.replace("/tmp/kraft-", &format!("{}/kraft-", node.data.display()));
        if node.id == 3 {
            text.assert_contains("node.id=1");
            text = text.replace("node.id=1", "node.id=3");
        }
        std::fs::write(&node.config, text).unwrap();
        node.format(&[option]);
        node.start();
    }
    cluster.create_topic("t");
    assert_eq!(cluster.nodes[1].topics(), ["t"]);

    let mut other = cluster.nodes[2].take_process();
    let run_tool = |line: &str| cluster.nodes[0].controller_tool(line).output().unwrap();
    let unregister = |id: &str| run_tool(&format!("cluster unregister-controller --id {id}"));
    let error = failure_output(&unregister("1"));
    error.assert_contains("InvalidRequestException: Controller cannot unregister itself while it is active.");
    wait_until(|| success_output(&run_tool("cluster list-endpoints")).contains("\n3 "));
    other.kill();
    assert_eq!(
        success_output(&unregister("3")),
        "Controller 3 is no longer registered.\n"
    );
    let again = failure_output(&unregister("3"));
    again.assert_contains("Controller ID 3 is not currently registered.");
}

/// Settings that trigger a snapshot after a few records, so that a node that joins late starts from a snapshot.
const FREQUENT_SNAPSHOTS: &str = "metadata.log.max.record.bytes.between.snapshots=2000\n";
