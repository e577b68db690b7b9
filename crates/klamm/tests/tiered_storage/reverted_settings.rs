//! Settings that are changed and reverted within seconds.

use klamm_client::resource_type;
use klamm_io::sim;

use super::simulated_cluster::{Cluster, DISABLED, EARLIEST, EARLIEST_LOCAL, TIERED, sleep_seconds};

#[test]
fn a_cluster_default_that_compacts_a_tiered_topic_deletes_nothing() {
    sim::run(1, |simulation| async move {
        let cluster = Cluster::start(&simulation, 1, "").await;
        let records = cluster.tier(&[1]).await;
        for policy in [Some("compact,delete"), None] {
            cluster
                .admin
                .alter_config(resource_type::BROKER, "", "log.cleanup.policy", policy)
                .await
                .unwrap();
            sleep_seconds(3).await;
            assert_eq!(cluster.offset("t", EARLIEST).await, 0);
        }
        assert_eq!(cluster.read("t").await, records);
    });
}

#[test]
fn a_static_default_that_compacts_a_tiered_topic_deletes_nothing() {
    sim::run(2, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 1, "").await;
        let records = cluster.tier(&[1]).await;
        for extra in ["log.cleanup.policy=compact,delete", ""] {
            cluster.stop(1).await;
            cluster.extra = extra.to_owned();
            cluster.start_node(1).await.unwrap();
            sleep_seconds(3).await;
            assert_eq!(cluster.offset("t", EARLIEST).await, 0);
        }
        assert_eq!(cluster.read("t").await, records);
    });
}

#[test]
fn the_records_that_disabling_has_deleted_do_not_return_after_a_crash() {
    sim::run(3, |simulation| async move {
        let mut cluster = Cluster::start(&simulation, 1, "remote.log.manager.task.interval.ms=30000").await;
        let records = cluster.tier(&[1]).await;
        sleep_seconds(2).await;
        let start = cluster.offset("t", EARLIEST_LOCAL).await;
        for configs in [DISABLED, TIERED] {
            cluster.alter("t", &configs).await;
            sleep_seconds(3).await;
            assert_eq!(cluster.offset("t", EARLIEST).await, start);
        }
        cluster.kill(1).await;
        cluster.start_node(1).await.unwrap();
        assert_eq!(cluster.offset("t", EARLIEST).await, start);
        assert_eq!(cluster.read("t").await, records[start as usize..]);
    });
}
