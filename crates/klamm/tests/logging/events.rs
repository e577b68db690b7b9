//! Tests the lines about startup, metadata changes, rejected registrations and rejected batches.

use std::io::{Read, Write};
use std::net::TcpStream;

use klamm_records::Compression;
use klamm_testkit::{ClusterNode, PipedNode, directory_id};
use klamm_types::ErrorCode;

use super::{Host, batch, check_lines};
use crate::process::klamm;

#[test]
fn startup_logs_the_version_and_the_non_default_settings_without_secrets() {
    let host = Host::new("num.partitions=3\nlog.retention.hours=168\nssl.key.password=canary\n");
    let log = host.start().startup_log;
    let version = format!(
        "INFO Starting Klamm {}, compatible with Apache Kafka 4.4.0",
        env!("CARGO_PKG_VERSION")
    );
    assert!(log.lines().next().unwrap().contains(&version), "{log}");
    check_lines(
        &log,
        &["INFO Non-default setting: num.partitions=3 (kafka.server.KafkaConfig)"],
        1,
    );
    check_lines(&log, &["Non-default setting: ssl.key.password=[hidden]"], 1);
    check_lines(&log, &["log.retention.hours"], 0);
    check_lines(&log, &["canary"], 0);
    check_lines(
        &log,
        &["] INFO [KafkaRaftServer nodeId=1] Kafka Server started (kafka.server.KafkaRaftServer)"],
        1,
    );
}

#[test]
fn metadata_changes_are_logged_once_and_not_again_after_a_restart() {
    let host = Host::new("");
    let mut node = host.start();
    host.tool("topics --create --topic orders --partitions 20");
    host.tool("topics --create --topic kept");
    host.tool("configs --alter --topic orders --add-config retention.ms=60000");
    host.tool("topics --delete --topic orders");
    let log = node.read_until("Deleted topic orders");
    check_lines(
        &log,
        &[
            "INFO Created topic orders with ID",
            "20 partition(s), replication factor 1",
        ],
        1,
    );
    check_lines(&log, &["INFO Set retention.ms=60000 for topic orders (was unset)"], 1);
    node.stop_cleanly();

    let log = host.start().startup_log;
    check_lines(
        &log,
        &[
            "Loaded the metadata up to offset",
            "1 broker(s), 1 topic(s), 1 partition(s)",
        ],
        1,
    );
    check_lines(&log, &["topic orders"], 0);
    check_lines(&log, &["Created topic"], 0);
    check_lines(&log, &["INFO Registered broker 1 with epoch"], 1);
}

#[test]
fn a_leader_change_is_logged() {
    let host = Host::new("");
    let mut node = host.start();
    host.create_topic();
    node.kill();
    let election = "INFO Changed the leader of partition orders-0: leader 1 -> none";
    let log = host.start().startup_log;
    check_lines(&log, &[election, "(state.change.logger)"], 1);
}

#[test]
fn the_controller_logs_why_it_rejects_a_copied_directory_id() {
    let host = Host::new("");
    let mut controller = host.start();
    let copy = ClusterNode::new(host.dir.path(), klamm, 2, "broker");
    let quorum = format!("controller.quorum.bootstrap.servers=127.0.0.1:{}", host.port + 1);
    copy.configure(&quorum).format(&[]);
    let id = directory_id(&host.path("data")).unwrap();
    let copied = host.read("data-2/meta.properties").replace(&copy.directory_id(), &id);
    std::fs::write(copy.data.join("meta.properties"), copied).unwrap();

    PipedNode::start_until(&mut copy.server(), "see the controller's log for the reason").kill();
    let expected = format!(
        "WARN Rejected the registration of broker 2 with INVALID_REGISTRATION: Broker 1 is already registered with \
         directory {id}."
    );
    controller.read_until(&expected);
}

#[test]
fn a_client_with_a_removed_api_version_is_named_and_rate_limited() {
    let host = Host::new("");
    let node = host.start();
    for _ in 0..7 {
        let mut stream = TcpStream::connect(("127.0.0.1", host.port)).unwrap();
        // The frame has only a header: Fetch, version 2, a correlation ID and a client ID.
        stream
            .write_all(&[0, 0, 0, 11, 0, 1, 0, 2, 0, 0, 0, 7, 0, 1, b'a'])
            .unwrap();
        assert_eq!(stream.read_to_end(&mut Vec::new()).unwrap(), 0);
    }
    check_lines(
        &node.stop_cleanly(),
        &["client 'a' sent Fetch version 2", "peer=127.0.0.1:"],
        3,
    );
}

#[test]
fn rejected_batches_are_logged_with_their_reason_and_rate_limited() {
    let host = Host::new("message.max.bytes=100000\n");
    let node = host.start();
    host.create_topic();
    let too_large = batch(&[0; 100_000], Compression::None);
    for _ in 0..7 {
        assert_eq!(host.produce(&too_large), ErrorCode::MESSAGE_TOO_LARGE);
    }
    let repetitive = batch(&vec![b'a'; 68_000_000], Compression::Zstd { level: 3 });
    assert_eq!(host.produce(&repetitive), ErrorCode::CORRUPT_MESSAGE);
    assert_eq!(host.produce(&batch(b"valid", Compression::None)), ErrorCode::NONE);

    let log = node.stop_cleanly();
    let prefix = "WARN Error processing append operation on partition orders-0: ";
    let reason = "exceeds the maximum configured value of 100000";
    for (count, expected) in [
        ("count=1 ", 1),
        ("count=2 ", 1),
        ("count=3 ", 0),
        ("count=4 ", 1),
        ("count=7 ", 0),
    ] {
        let client = "principal=User:ANONYMOUS";
        check_lines(
            &log,
            &[prefix, "MESSAGE_TOO_LARGE", reason, "peer=127.0.0.1:", client, count],
            expected,
        );
    }
    let limit = "64 MiB or to 2048 times its compressed size";
    check_lines(
        &log,
        &[prefix, "CORRUPT_MESSAGE", "exceeds the limit of 67108864 bytes", limit],
        1,
    );
    assert!(include_str!("../../../../docs/operating/limits.md").contains("64 MiB or 2,048 times its compressed size"));
}

#[test]
fn a_topic_policy_violation_reaches_the_client_with_its_reason() {
    let host = Host::new("klamm.topic.policy.partitions.max=4\n");
    let _node = host.start();
    let error = host
        .try_tool("topics --create --topic wide --partitions 5")
        .unwrap_err();
    let expected = "Topic 'wide' violates the topic policy: the partition count is 5, but the maximum is 4.";
    assert!(error.contains(expected), "{error}");
    host.tool("topics --create --topic wide --partitions 4");
}
