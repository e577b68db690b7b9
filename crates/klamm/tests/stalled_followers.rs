//! Tests that writes resume while links between brokers are cut and all heartbeats pass.

use std::time::Duration;

use klamm_client::{HealthReport, Target};
use klamm_io::{sim, time};

use crate::tiered_storage::simulated_cluster::{Cluster, sleep_seconds};

/// The default timeouts, which the simulated cluster would otherwise shorten.
const TIMEOUTS: &str = "broker.session.timeout.ms=9000\nbroker.heartbeat.interval.ms=2000\n\
    replica.lag.time.max.ms=30000\nklamm.self.healing.stall.ms=5000\n";

/// Disconnects the leader, broker 1, from these followers. The first member of `isr` must lead afterwards.
fn check_recovery(followers: &'static [usize], has_unreplicated_topic: bool, isr: [i32; 2]) {
    sim::run(1, |simulation| async move {
        let cluster = Cluster::start(&simulation, 3, TIMEOUTS).await;
        cluster.create("t", &[1, 2, 3], &[("min.insync.replicas", "2")]).await;
        if has_unreplicated_topic {
            cluster.create("alone", &[1], &[]).await;
        }
        let mut records = cluster.produce("t", 3).await;
        for follower in followers {
            simulation
                .net
                .partition(&[cluster.hosts[1].ip], &[cluster.hosts[*follower].ip]);
        }
        let written = time::timeout(Duration::from_secs(10), cluster.produce("t", 1)).await;
        records.extend(written.expect("writes must resume"));
        if has_unreplicated_topic {
            let written = time::timeout(Duration::from_secs(2), cluster.produce("alone", 1)).await;
            assert!(written.is_ok(), "broker 1 must keep the partition without a successor");
        }
        sleep_seconds(20).await;
        let names = ["t".to_owned()];
        let metadata = cluster.client.metadata(Some(names.as_slice())).await.unwrap();
        let partition = &metadata.topics[0].partitions[0];
        assert_eq!(partition.leader_id, isr[0]);
        assert_eq!(partition.isr_nodes, isr);
        assert_eq!(cluster.read("t").await, records);
    });
}

#[test]
fn a_follower_that_cannot_reach_its_leader_leaves_the_isr_early() {
    check_recovery(&[2], false, [1, 3]);
}

#[test]
fn a_leader_that_no_follower_reaches_hands_over() {
    check_recovery(&[2, 3], false, [2, 3]);
}

#[test]
fn an_unreachable_leader_keeps_serving_the_partitions_without_a_successor() {
    check_recovery(&[2, 3], true, [2, 3]);
}

#[test]
fn leadership_returns_only_after_a_follower_reaches_the_broker() {
    sim::run(1, |simulation| async move {
        let properties = format!("{TIMEOUTS}leader.imbalance.check.interval.seconds=2\n");
        let cluster = Cluster::start(&simulation, 3, &properties).await;
        cluster.create("t", &[1, 2, 3], &[("min.insync.replicas", "2")]).await;
        cluster.produce("t", 3).await;
        for follower in &cluster.hosts[2..] {
            simulation.net.refuse(follower.ip, cluster.hosts[1].ip);
        }
        cluster.produce("t", 1).await;
        for (leader, is_impaired) in [(2, true), (1, false)] {
            sleep_seconds(80).await;
            let names = ["t".to_owned()];
            let metadata = cluster.client.metadata(Some(names.as_slice())).await.unwrap();
            let partition = &metadata.topics[0].partitions[0];
            assert_eq!((partition.leader_id, partition.isr_nodes.len()), (leader, 3));
            let response = cluster
                .client
                .send_once(Target::Node(1), &HealthReport::request())
                .await;
            let health = HealthReport::of(&response.unwrap()).unwrap();
            assert_eq!(health.impairment.is_some(), is_impaired, "{health:?}");
            simulation.net.heal();
        }
    });
}
