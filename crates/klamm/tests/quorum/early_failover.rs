//! Tests that pauses and kills of broker processes cost no record and no time that they do not cost in Kafka.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_testkit::{ClusterNode, Connection, ConnectionOptions, ProcessCluster, Signal, wait_until};
use klamm_types::Timestamp;
use tempfile::TempDir;

use super::new_cluster;
use crate::assertions::AssertText;

/// Sessions and waits for logs that never end during a test, and the default threshold for silence.
const PROPERTIES: &str = "broker.session.timeout.ms=600000\nklamm.self.healing.silence.ms=2500\n\
                          klamm.unclean.recovery.timeout.ms=600000\n";

/// Starts a controller and the brokers 2 and 3, and creates the topic `t`, which broker 2 leads.
fn start() -> (TempDir, ProcessCluster) {
    let (dir, mut cluster) = new_cluster(&["controller", "broker", "broker"]);
    cluster.format_static(PROPERTIES);
    cluster.start_nodes(&[0, 1, 2]);
    cluster.nodes[1].run_tool("topics --create --topic t --replica-assignment 2:3 --config retention.ms=-1");
    cluster.nodes[1].produce("t", "first");
    (dir, cluster)
}

fn wait_for_leader(observer: &ClusterNode, leader: usize) {
    wait_until(|| {
        let described = observer.run_tool("topics --describe --topic t");
        described.contains(&format!("Leader: {leader}\t"))
    });
}

const CONNECTION: ConnectionOptions = ConnectionOptions {
    client_id: "careless",
    connect_timeout: None,
    request_timeout: Duration::from_secs(60),
};

fn write(connection: &mut Connection, value: &str, acks: i16) {
    let request = requests::produce("t", 0, batches::keyless(Timestamp(1), value.as_bytes()), acks, 60_000);
    if acks == 0 {
        return connection
            .send(&CONNECTION.encode_request(12, &request).unwrap())
            .unwrap();
    }
    let response = connection.call(12, &request).unwrap();
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0, "{value}");
}

#[test]
fn a_paused_leader_keeps_its_writes_without_acks_all() {
    let (_dir, cluster) = start();
    let leader = &cluster.nodes[1];
    let mut connection = CONNECTION.connect(leader.port).unwrap();
    write(&mut connection, "before", 1);
    // The controller has received the withdrawal long before two further round trips to it are complete.
    for config in ["segment.ms=1000000", "segment.ms=2000000"] {
        leader.run_tool(&format!("configs --alter --topic t --add-config {config}"));
    }
    let process = leader.process.as_ref().unwrap();
    process.freeze_for(Duration::from_secs(4));
    write(&mut connection, "during", 0);
    process.signal(Signal::CONT);
    write(&mut connection, "after", 1);
    assert_eq!(leader.consume("t", 4), ["after", "before", "during", "first"]);
    let status = leader.tool("status").output().unwrap().stdout;
    let status = Vec::from_iter(str::from_utf8(&status).unwrap().split_whitespace()).join(" ");
    status.assert_contains("Broker 2 has recently taken writes with acks=");
    status.assert_contains("from the client \"careless\" of User:ANONYMOUS at 127.0.0.1");
}

#[test]
fn a_killed_last_leader_does_not_wait_for_a_stopped_replica() {
    let (_dir, mut cluster) = start();
    cluster.nodes[2].stop();
    cluster.nodes[1].produce("t", "second");
    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    wait_for_leader(&cluster.nodes[1], 2);
    assert_eq!(cluster.nodes[1].consume("t", 2), ["first", "second"]);
}
