//! Tests that a full disk does not stop a running node, and that a starting node recovers as soon as retention can delete
//! records.

use std::path::Path;
use std::time::Duration;

use klamm::{Node, NodeOptions};
use klamm_builders::requests;
use klamm_client::{Client, ConsumerConfig, PartitionConsumer, Producer, ProducerConfig, StartOffset, Target};
use klamm_io::sim::{self, SimHost, Simulation};
use klamm_io::{Disk, TaskKind, time};
use klamm_types::{ErrorCode, TopicPartition};
use tokio::sync::oneshot;

use crate::clients::{broker_client, keyless_record};
use crate::simulated_node::parse_config;
use crate::simulated_storage::format;

const DISK_BYTES: u64 = 24 << 20;

/// Returns the node options with the additional properties in `extra`.
fn options(extra: &str) -> NodeOptions {
    let text = format!(
        "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\nlog.dirs=/data\n\
         listeners=PLAINTEXT://broker:9092,CONTROLLER://broker:9093\ncontroller.quorum.voters=1@broker:9093\n\
         log.segment.bytes=1048576\n{extra}"
    );
    let config = parse_config(&text);
    NodeOptions::new(config)
}

/// Starts the node, or returns the reason why it failed.
async fn start(host: &SimHost, extra: &str) -> Result<Node, String> {
    let io = host.io();
    let (sender, receiver) = oneshot::channel();
    let starting = Node::start(io.clone(), options(extra));
    io.tasks.spawn(TaskKind::Workload, async move {
        let _ = sender.send(starting.await);
    });
    tokio::select! {
        biased;
        fatal = io.tasks.fatal() => Err(fatal.reason.clone()),
        node = receiver => node.unwrap().map_err(|e| e.to_string()),
    }
}

/// Sends 100 kB records until one is rejected, and returns how many were accepted.
async fn produce_until_rejected(client: &Client) -> usize {
    send(client, usize::MAX).await
}

/// Like [`produce_until_rejected`], with at most `count_max` records.
async fn send(client: &Client, count_max: usize) -> usize {
    let config = ProducerConfig {
        delivery_timeout: Duration::from_secs(5),
        ..Default::default()
    };
    let producer = Producer::new(client.clone(), config);
    for count in 0..count_max {
        let record = keyless_record("t", Some(0), Some(vec![b'v'; 100_000]));
        if producer
            .send(record, client.io().clock.wall().0)
            .await
            .unwrap()
            .await
            .is_err()
        {
            return count;
        }
        // Produce slowly: retention deletes only records below the high watermark, which is checkpointed every five
        // seconds.
        time::sleep(Duration::from_millis(100)).await;
    }
    count_max
}

/// Starts a node on a small disk with a topic `t`, and a client for it.
async fn start_with_topic(simulation: &Simulation, extra: &str) -> (SimHost, Node, Client) {
    let host = simulation.host("broker");
    host.disk.set_capacity(Some(DISK_BYTES));
    format(&host);
    let node = start(&host, extra).await.unwrap();
    let client = broker_client(simulation.host("client").io(), "broker", 9092);
    assert!(create_topic(&client, "t").await);
    (host, node, client)
}

#[test]
fn a_node_keeps_serving_when_its_disk_is_full() {
    sim::run(1, |simulation| async move {
        let (host, _node, client) = start_with_topic(&simulation, "log.retention.check.interval.ms=10000\n").await;
        let accepted = produce_until_rejected(&client).await;
        assert!(accepted > 150, "{accepted}");
        let space = host.disk.space(Path::new("/data")).unwrap();
        assert!(space.usable > 200_000, "{space:?}");
        assert_eq!(read_all(&client).await, accepted);
        assert_eq!(produce_until_rejected(&client).await, 0);

        assert!(set_retention(&client, "4194304").await);
        // Wait for the disk space to be freed: deleted segments are first renamed, and their files are removed a minute
        // later.
        time::sleep(Duration::from_secs(90)).await;
        let accepted = produce_until_rejected(&client).await;
        assert!(accepted > 50, "{accepted}");
    });
}

/// Returns how many records a consumer reads from the beginning.
async fn read_all(client: &Client) -> usize {
    let mut consumer = PartitionConsumer::new(client.clone(), ConsumerConfig::default());
    consumer.assign(TopicPartition::new("t", 0), StartOffset::Earliest);
    let mut count = 0;
    loop {
        match consumer.poll(Duration::from_secs(2)).await.unwrap().len() {
            0 => return count,
            extra => count += extra,
        }
    }
}

/// Simulates another program that takes all remaining disk space.
fn exhaust_disk(host: &SimHost) {
    let space = host.disk.space(Path::new("/data")).unwrap();
    host.disk.set_capacity(Some(space.total - space.usable));
}

async fn create_topic(client: &Client, name: &str) -> bool {
    let topic = requests::new_topic(name, 1, 1);
    let request = requests::create_topic(topic, 5_000);
    let response = client.send(Target::Any, &request, |_| ErrorCode::NONE).await;
    response.is_ok_and(|response| response.topics.iter().all(|topic| topic.error_code == 0))
}

/// Sets `retention.bytes` of the topic `t`.
async fn set_retention(client: &Client, bytes: &str) -> bool {
    let request = requests::set_config(2, "t", "retention.bytes", bytes);
    let response = client.send(Target::Any, &request, |_| ErrorCode::NONE).await;
    response.is_ok_and(|response| response.responses.iter().all(|resource| resource.error_code == 0))
}

#[test]
fn a_node_survives_a_disk_filled_by_another_program() {
    sim::run(1, |simulation| async move {
        let (mut host, node, client) = start_with_topic(&simulation, "").await;
        let mut accepted = 0;
        for round in 0..3 {
            accepted += send(&client, 20).await;
            assert_eq!(accepted, 20 * (round + 1));
            exhaust_disk(&host);
            // During this wait, all writes of checkpoints, leader epochs and metadata records fail because the disk is
            // full.
            time::sleep(Duration::from_secs(90)).await;
            assert_eq!(send(&client, 20).await, 0);
            assert_eq!(read_all(&client).await, accepted);
            assert!(!create_topic(&client, "while-full").await);
            host.disk.set_capacity(Some(DISK_BYTES));
            time::sleep(Duration::from_secs(10)).await;
            assert!(create_topic(&client, &format!("after-{round}")).await);
        }
        assert_eq!(read_all(&client).await, accepted);
        drop(node);
        host.kill();
        let _node = start(&host, "").await.unwrap();
        assert_eq!(read_all(&client).await, accepted);
    });
}

#[test]
fn lower_retention_is_enough_to_start_on_a_full_disk() {
    sim::run(1, |simulation| async move {
        let without_reserve = "klamm.disk.reserve=0\n";
        let (mut host, node, client) = start_with_topic(&simulation, without_reserve).await;
        let accepted = produce_until_rejected(&client).await;
        assert!(accepted > 150, "{accepted}");
        exhaust_disk(&host);
        drop(node);

        // Simulate a service manager that restarts the node repeatedly. The restarts must not use up the disk reserve that
        // startup needs.
        for _ in 0..10 {
            host.kill();
            let failure = start(&host, without_reserve).await.map(|_| ()).unwrap_err();
            assert_eq!(failure, "Shutdown broker because all log dirs have failed");
        }
        host.kill();
        let _node = start(&host, "log.retention.bytes=4194304\n").await.unwrap();
        let accepted = produce_until_rejected(&client).await;
        assert!(accepted > 50, "{accepted}");
    });
}

#[test]
fn a_node_shuts_down_on_a_full_disk() {
    sim::run(1, |simulation| async move {
        let (host, node, _client) = start_with_topic(&simulation, "").await;
        exhaust_disk(&host);
        // Wait until the write of a metadata record is blocked by the full disk.
        time::sleep(Duration::from_secs(90)).await;
        assert!(time::timeout(Duration::from_secs(60), node.stop()).await.is_ok());
    });
}

#[test]
fn a_timed_out_topic_creation_is_not_applied_later() {
    sim::run(1, |simulation| async move {
        let (host, _node, client) = start_with_topic(&simulation, "").await;
        exhaust_disk(&host);
        time::sleep(Duration::from_secs(90)).await;
        assert!(!create_topic(&client, "late").await);
        // Wait until the broker has stopped retrying the request.
        time::sleep(Duration::from_secs(120)).await;
        host.disk.set_capacity(Some(DISK_BYTES));
        time::sleep(Duration::from_secs(10)).await;
        assert!(create_topic(&client, "late").await);
    });
}

#[test]
fn a_rejected_retention_change_deletes_nothing_later() {
    sim::run(1, |simulation| async move {
        let (host, _node, client) = start_with_topic(&simulation, "log.retention.check.interval.ms=10000\n").await;
        let accepted = send(&client, 100).await;
        exhaust_disk(&host);
        time::sleep(Duration::from_secs(90)).await;
        assert!(!set_retention(&client, "1048576").await);
        // Wait until the broker has stopped retrying the request.
        time::sleep(Duration::from_secs(240)).await;
        host.disk.set_capacity(Some(DISK_BYTES));
        time::sleep(Duration::from_secs(120)).await;
        assert_eq!(read_all(&client).await, accepted);
    });
}

/// Tests that startup fails when an essential task fails, instead of waiting forever for that task.
#[test]
fn startup_fails_when_an_essential_task_fails() {
    sim::run(1, |simulation| async move {
        let host = simulation.host("broker");
        format(&host);
        host.io().tasks.fail(TaskKind::Quorum, "the disk is gone");
        let failure = Node::start(host.io(), options("")).await.err();
        let failure = failure.map(|error| error.to_string());
        assert_eq!(failure.as_deref(), Some("the disk is gone"));
    });
}
