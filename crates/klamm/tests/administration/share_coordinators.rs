//! Tests the case in which a share coordinator stops responding while a partition leader waits for it.

use std::time::Duration;

use klamm_client::{Producer, ProducerConfig, ShareConfig, ShareConsumer};
use klamm_io::time;

use super::cluster::with_cluster;
use crate::clients::{broker_client, keyless_record};

#[test]
fn an_acknowledgement_is_retried_at_the_new_coordinator() {
    with_cluster(|mut cluster| async move {
        for line in [
            "topics --create --topic jobs --replica-assignment 1",
            "topics --create --topic __consumer_offsets --replica-assignment 1",
            "topics --create --topic __share_group_state --replica-assignment 2:3",
            "configs --alter --entity-type groups --entity-name g --add-config share.auto.offset.reset=earliest",
        ] {
            assert_eq!(cluster.run(line).await.code, 0, "{line}");
        }
        let client = broker_client(cluster.io(), "n1", 9092);
        let producer = Producer::new(client.clone(), ProducerConfig::default());
        let record = keyless_record("jobs", None, None);
        producer.send(record, cluster.io().clock.wall().0).await.unwrap();
        producer.flush().await.unwrap();
        let mut consumer = ShareConsumer::new(&client, ShareConfig::new("g"));
        consumer.subscribe(vec!["jobs".to_owned()]);
        assert_eq!(consumer.poll(Duration::from_secs(30)).await.unwrap().len(), 1);
        cluster.power_off(2);
        // The commit must finish before a request to the unresponsive coordinator would time out.
        time::timeout(Duration::from_secs(25), consumer.commit())
            .await
            .unwrap()
            .unwrap();
        let described = cluster.output_from(1, "share-groups --group g --describe").await;
        assert!(described.trim_end().ends_with(" 0"), "{described}");
    });
}
