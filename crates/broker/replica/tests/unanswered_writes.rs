//! Tests what a leader does for its unanswered writes when it is replaced, or when a replica is added.

use std::time::Duration;

use klamm_builders::metadata_records::leader_and_isr;
use klamm_io::sim::{self, NetBehavior};
use klamm_io::time;
use klamm_metadata::MetadataDelta;
use klamm_replica::{Commit, PartitionError, StoredAhead};

use crate::cluster::Cluster;
use crate::fixture::topic_id;

#[test]
fn a_replaced_leader_acknowledges_the_records_whose_confirmation_is_in_flight() {
    for (latency_ms, expected) in [(1, Commit::Done), (20, Commit::Waiting)] {
        sim::run(3, |simulation| async move {
            let latency = Duration::from_millis(latency_ms);
            simulation.net.set_behavior(NetBehavior {
                latency: latency..=latency,
                ..NetBehavior::default()
            });
            let cluster = Cluster::new(&simulation, 3, "").await;
            cluster.append_and_commit(1, &["a"]).await;
            let appended = cluster.append(1, &["b"]).unwrap();
            let mut delta = MetadataDelta::new(cluster.image.clone());
            delta.replay(&leader_and_isr(topic_id(1), 0, 2, &[1, 2, 3])).unwrap();
            cluster.brokers[&1].manager.finish_commits(&delta).await;
            assert!(matches!(cluster.append(1, &["c"]), Err(PartitionError::NotLeader)));
            let partition = cluster.partition(1);
            let commit = partition.commit_of(appended.info.last_offset, appended.leader_epoch);
            assert_eq!(commit, expected);
        });
    }
}

/// The brokers of the fixture register like Kafka brokers.
#[test]
fn a_kafka_replica_joins_the_isr_only_after_the_batches_stored_ahead_are_answered() {
    sim::run(3, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        let mark = StoredAhead::new(cluster.partition(1));
        cluster.elect(1, &[1]).await;
        cluster.append_and_commit(1, &["a"]).await;
        cluster.wait_for_log_end(2, 1).await;
        let early = time::timeout(Duration::from_secs(3), cluster.commit_isr_change(1)).await;
        assert!(early.is_err());
        drop(mark);
        let joined = time::timeout(Duration::from_secs(1), cluster.commit_isr_change(1)).await;
        assert_eq!(joined.ok(), Some(vec![1, 2]));
    });
}
