//! Tests consuming a topic in which some partitions have no leader.

use std::time::Duration;

use klamm_client::{ConsumerConfig, PartitionConsumer, Producer, ProducerConfig, StartOffset};
use klamm_io::time;
use klamm_types::TopicPartition;

use super::cluster::with_cluster;
use crate::clients::{broker_client, keyless_record};

#[test]
fn a_leaderless_partition_does_not_block_other_partitions() {
    with_cluster(|mut cluster| async move {
        cluster.create_topic("t", "1,3").await;
        let client = broker_client(cluster.io(), "n1", 9092);
        let producer = Producer::new(client.clone(), ProducerConfig::default());
        let record = keyless_record("t", Some(0), Some("v".into()));
        let now = cluster.io().clock.wall().0;
        producer.send(record, now).await.unwrap().await.unwrap();
        cluster.kill(3);
        // Wait until the killed broker's session has expired.
        time::sleep(Duration::from_secs(30)).await;

        let mut consumer = PartitionConsumer::new(client, ConsumerConfig::default());
        for partition in [0, 1] {
            consumer.assign(TopicPartition::new("t", partition), StartOffset::Earliest);
        }
        let records = consumer.poll(Duration::from_secs(5)).await.unwrap();
        assert_eq!(records.len(), 1);
    });
}
