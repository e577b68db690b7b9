//! Tests producing to a newly created topic through a broker whose metadata does not contain the topic yet.

use std::time::Duration;

use klamm_client::{Producer, ProducerConfig};
use klamm_io::time;

use super::cluster::{SimulatedCluster, with_cluster};
use crate::clients::{broker_client, keyless_record};

#[test]
fn records_wait_until_their_broker_knows_the_topic() {
    with_cluster(|cluster| async move {
        let controller = controller(&cluster).await;
        let other = |id: &usize| *id != controller;
        let [lagging, bootstrap_broker] = (1..=3).filter(other).collect::<Vec<_>>()[..] else {
            unreachable!()
        };
        for acks in [0, -1] {
            let topic = format!("t{acks}");
            cluster.block_inbound(lagging, true);
            let creation = format!("topics --create --topic {topic} --replica-assignment {lagging}");
            cluster.output_from(bootstrap_broker, &creation).await;

            let client = broker_client(cluster.io(), &format!("n{bootstrap_broker}"), 9092);
            let config = ProducerConfig {
                acks,
                is_idempotent: acks == -1,
                batch_bytes: 1,
                linger: Duration::ZERO,
                ..Default::default()
            };
            let producer = Producer::new(client, config);
            for _ in 0..20 {
                let record = keyless_record(&topic, None, Some("v".into()));
                producer.send(record, 0).await.unwrap();
            }
            time::sleep(Duration::from_millis(100)).await;
            cluster.block_inbound(lagging, false);
            producer.flush().await.unwrap();
            time::sleep(Duration::from_secs(1)).await;
            let end_offsets = cluster.output(&format!("get-offsets --topic {topic}")).await;
            assert_eq!(end_offsets, format!("{topic}:0:20\n"));
        }
    });
}

/// Returns the ID of the active controller.
async fn controller(cluster: &SimulatedCluster) -> usize {
    let status = cluster.output("metadata-quorum describe --status").await;
    let leader = status.lines().find_map(|line| line.strip_prefix("LeaderId:"));
    leader.unwrap().trim().parse().unwrap()
}
