//! Tests the keys and values that `kafka-producer-perf-test` generates. The expected records are those of Kafka 4.4.0's
//! tool.

use std::time::Duration;

use klamm_client::{ConsumerConfig, PartitionConsumer, StartOffset};
use klamm_types::TopicPartition;

use super::cluster::{SimulatedCluster, with_cluster};
use crate::clients::broker_client;

/// Returns the records of the topic's first partition as `key:value`.
async fn consume(cluster: &SimulatedCluster, topic: &str) -> Vec<String> {
    let client = broker_client(cluster.io(), "n1", 9092);
    let mut consumer = PartitionConsumer::new(client, ConsumerConfig::default());
    consumer.assign(TopicPartition::new(topic, 0), StartOffset::Earliest);
    let text = |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or(b"null")).into_owned();
    let records = consumer.poll(Duration::from_secs(5)).await.unwrap();
    records
        .iter()
        .map(|record| format!("{}:{}", text(record.key.as_deref()), text(record.value.as_deref())))
        .collect()
}

#[test]
fn keys_and_values_equal_those_of_kafkas_tool() {
    with_cluster(|cluster| async move {
        for (topic, options, expected) in [
            ("a", "--record-size 4", "null:YQHH null:NEBS null:EPDN null:SEIF"),
            (
                "b",
                "--record-size 4 --key-distribution random --record-key-range 10 --random-seed 42",
                "1:VOJS 6:TMPQ 8:LBVS 0:BKNM",
            ),
            (
                "c",
                "--payload-monotonic --key-distribution range --record-key-range 3",
                "0:0 1:1 2:2 0:3",
            ),
            (
                "d",
                "--payload-monotonic --key-distribution random --record-key-range 16",
                "13:0 9:1 11:2 2:3",
            ),
            (
                "e",
                "--payload-monotonic --key-distribution random --record-key-range 1100000000 --random-seed -7",
                "647047872:0 569427421:1 1062177434:2 786516816:3",
            ),
        ] {
            cluster
                .output(&format!("topics --create --topic {topic} --partitions 1"))
                .await;
            let produce = format!("producer-perf-test --topic {topic} --num-records 4 --throughput -1 {options}");
            cluster.output(&produce).await;
            assert_eq!(consume(&cluster, topic).await.join(" "), expected, "{options}");
        }
    });
}

#[test]
fn a_slow_producer_spreads_records_without_a_key() {
    with_cluster(|cluster| async move {
        cluster.output("topics --create --topic t --partitions 3").await;
        let produce = "producer-perf-test --topic t --num-records 200 --record-size 4000 --throughput 20";
        cluster.output(produce).await;
        let offsets = cluster.output("get-offsets --topic t").await;
        let count = |line: &str| line.rsplit(':').next().unwrap().parse().unwrap();
        let counts: Vec<u32> = offsets.lines().map(count).collect();
        assert!(
            counts.len() == 3 && counts.iter().all(|count| *count >= 20),
            "{offsets}"
        );
    });
}

#[test]
fn invalid_key_options_are_rejected() {
    with_cluster(|cluster| async move {
        for (options, expected) in [
            (
                "--key-distribution RANGE",
                "invalid choice: 'RANGE' (choose from {none,range,random})",
            ),
            (
                "--key-distribution random",
                "--record-key-range is required when --key-distribution is 'range' or 'random'.",
            ),
            (
                "--record-key-range 3",
                "--key-distribution must be 'range' or 'random' when --record-key-range is specified.",
            ),
            (
                "--key-distribution range --record-key-range 0",
                "--record-key-range should be greater than zero.",
            ),
        ] {
            let line =
                format!("producer-perf-test --topic t --num-records 1 --throughput -1 --record-size 1 {options}");
            let result = cluster.run(&line).await;
            // Ignore whitespace, because the tool wraps and justifies the error message.
            let squeeze = |text: &str| text.split_whitespace().collect::<String>();
            assert!(
                result.code == 1 && squeeze(&result.err).ends_with(&squeeze(expected)),
                "{result:?}"
            );
        }
    });
}
