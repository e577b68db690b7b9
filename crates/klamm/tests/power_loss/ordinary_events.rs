//! Tests that kills and restarts leave nothing for an operator to clean up.

use std::cell::RefCell;
use std::time::Duration;

use klamm_builders::requests;
use klamm_client::{Client, Producer, ProducerConfig, ProducerRecord, Target};
use klamm_io::{sim, time};
use klamm_types::TopicPartition;

use super::{files, output, read_files, restart, start};
use crate::clients::transactional_config;
use crate::tiered_storage::simulated_cluster::{Cluster, Records, sleep_seconds, until};

const COMPACTED: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0"),
    ("segment.ms", "1000"),
];

/// Only the uncommitted tail of a topic that still has its records may remain, until it expires.
async fn expect_nothing_left(cluster: &Cluster) {
    sleep_seconds(15).await;
    let status = output(cluster, "status", "").await;
    assert!(status.contains("The cluster is healthy"), "{status}");
    for broker in 1..=3 {
        let strays = files(cluster, broker, "", "-stray");
        assert!(strays.is_empty(), "{strays:?}");
        for path in files(cluster, broker, "", ".log") {
            let name = path.display().to_string();
            let is_unexpected = [".committed.", ".deleted-0.", ".repartition-0."]
                .iter()
                .any(|part| name.contains(part));
            assert!(!is_unexpected, "{name}");
        }
    }
}

/// Returns the offset and the value if the record was acknowledged.
async fn send(client: &Client, producer: &Producer, topic: &str, number: u64) -> Option<(i64, String)> {
    send_with_key(client, producer, topic, number % 5, number).await
}

async fn send_with_key(
    client: &Client,
    producer: &Producer,
    topic: &str,
    key: u64,
    number: u64,
) -> Option<(i64, String)> {
    let value = format!("{number:060}");
    let record = ProducerRecord {
        topic: topic.to_owned(),
        key: Some(key.to_string().into()),
        value: Some(value.clone().into()),
        ..ProducerRecord::default()
    };
    let delivery = producer.send(record, client.io().clock.wall().0).await.ok()?;
    Some((delivery.await.ok()?.offset, value))
}

/// Deletes all committed records, as Kafka Streams does in a repartition topic.
async fn purge(client: &Client) {
    for broker in 1..=3 {
        let request = requests::delete_records("repartition", 0, -1, 100);
        let _ = time::timeout(
            Duration::from_millis(200),
            client.send_once(Target::Node(broker), &request),
        )
        .await;
    }
}

async fn write_for_ever(client: &Client, acknowledged: &RefCell<[Records; 2]>) {
    let plain = async {
        let producer = Producer::new(client.clone(), ProducerConfig::default());
        for number in 0..1_000_000 {
            let record = send(client, &producer, "t", number).await;
            acknowledged.borrow_mut()[0].extend(record);
            for topic in ["compacted", "deleted", "repartition"] {
                send(client, &producer, topic, number).await;
            }
            purge(client).await;
            time::sleep(Duration::from_millis(200)).await;
        }
    };
    let transactional = async {
        for number in 0..1_000_000 {
            let producer = Producer::new(client.clone(), transactional_config("id"));
            if producer.init_transactions().await.is_ok()
                && let Some(record) = send(client, &producer, "transactional", number).await
                && producer.commit().await.is_ok()
            {
                acknowledged.borrow_mut()[1].push(record);
            }
            time::sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::join!(plain, transactional);
}

async fn apply_events(cluster: &mut Cluster) {
    for event in 0..20 {
        let broker = 1 + event % 3;
        let nodes = if event % 4 < 2 { vec![broker] } else { vec![0, 1, 2, 3] };
        for &node in &nodes {
            // A stop of all nodes starts with the controller, so the brokers have no quorum.
            if event % 2 == 0 {
                cluster.kill(node).await
            } else {
                cluster.stop(node).await
            }
        }
        sleep_seconds(event as u64 % 5).await;
        for &node in &nodes {
            cluster.start_node(node).await.unwrap();
        }
        sleep_seconds(4).await;
    }
}

#[test]
fn twenty_kills_and_stops_under_load_leave_nothing_to_clean_up() {
    for has_elr in [true, false] {
        sim::run(1, |simulation| async move {
            let (mut cluster, _) = start(&simulation, "", 0).await;
            if !has_elr {
                let disabled = output(
                    &cluster,
                    "features",
                    "disable --feature eligible.leader.replicas.version",
                )
                .await;
                assert!(disabled.contains("was disabled"), "{disabled}");
            }
            cluster.create("compacted", &[2, 3, 1], &COMPACTED).await;
            for topic in ["transactional", "repartition", "deleted"] {
                cluster.create(topic, &[3, 1, 2], &[]).await;
            }
            let client = cluster.client.clone();
            let acknowledged = RefCell::default();
            tokio::select! {
                biased;
                () = Box::pin(apply_events(&mut cluster)) => {}
                () = Box::pin(write_for_ever(&client, &acknowledged)) => {}
            }
            let targets =
                ["t", "compacted", "transactional"].map(|topic| (TopicPartition::new(topic, 0), Some(vec![1, 3])));
            assert!(
                cluster
                    .admin
                    .alter_reassignments(&targets.into(), true)
                    .await
                    .unwrap()
                    .is_empty()
            );
            until("the reassignments", async || {
                cluster.admin.reassignments(None).await.unwrap().is_empty()
            })
            .await;
            output(&cluster, "topics", "--delete --topic deleted").await;
            cluster.produce("repartition", 1).await;
            purge(&client).await;
            cluster.transactional_producer().await;
            expect_nothing_left(&cluster).await;
            for (topic, expected) in ["t", "transactional"].into_iter().zip(acknowledged.take()) {
                let stored = cluster.read(topic).await;
                assert!(
                    expected.len() > 20 && expected.iter().all(|record| stored.contains(record)),
                    "{topic}"
                );
            }
        });
    }
}

#[test]
fn a_log_that_is_reassigned_after_a_kill_of_all_nodes_is_deleted() {
    sim::run(1, |simulation| async move {
        let (mut cluster, _) = start(&simulation, "", 20).await;
        cluster.alter("t", &COMPACTED).await;
        restart(&mut cluster, &[0, 2, 3, 1], |_| ()).await;
        sleep_seconds(5).await;
        cluster.reassign(&[1, 3]).await;
        sleep_seconds(1).await;
        assert!(files(&cluster, 2, "", "-stray").is_empty());
        expect_nothing_left(&cluster).await;
    });
}

#[test]
fn a_follower_that_is_killed_while_it_copies_a_compacted_log_leaves_nothing() {
    sim::run(1, |simulation| async move {
        let (mut cluster, _) = start(&simulation, "", 0).await;
        cluster.alter("t", &COMPACTED).await;
        cluster.stop(3).await;
        let producer = Producer::new(cluster.client.clone(), ProducerConfig::default());
        for number in 0..200 {
            // Every other record keeps its key, so compaction leaves a gap after each batch.
            let key = if number % 2 == 0 { number } else { 1 };
            send_with_key(&cluster.client, &producer, "t", key, number)
                .await
                .unwrap();
            time::sleep(Duration::from_millis(200)).await;
        }
        sleep_seconds(30).await;
        assert!(cluster.read("t").await.len() < 120);
        for _ in 0..2 {
            cluster.start_node(3).await.unwrap();
            until("a part of the copy", async || {
                !read_files(&cluster, 3, "t-0", ".log").is_empty()
            })
            .await;
            cluster.kill(3).await;
        }
        cluster.start_node(3).await.unwrap();
        expect_nothing_left(&cluster).await;
        assert_eq!(cluster.metric(3, "klamm_log_set_aside_bytes"), 0);
    });
}
