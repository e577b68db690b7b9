//! Tests that writes resume while links between brokers are cut or lossy and all heartbeats pass.

use std::path::Path;
use std::time::Duration;

use klamm_channels::BrokerQuery;
use klamm_io::{Disk, sim, time};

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
            let response = BrokerQuery::Health.send(&cluster.client, 1).await;
            let health = response.unwrap().health.unwrap();
            assert_eq!(health.impairment.is_some(), is_impaired, "{health:?}");
            assert_eq!(cluster.metric(1, "klamm_broker_unreachable"), i64::from(is_impaired));
            simulation.net.heal();
        }
    });
}

/// Starts three brokers with a topic that broker 1 leads.
async fn start_cluster(simulation: &sim::Simulation) -> Cluster {
    let cluster = Cluster::start(simulation, 3, TIMEOUTS).await;
    cluster.create("t", &[1, 2, 3], &[("min.insync.replicas", "2")]).await;
    cluster.produce("t", 3).await;
    sleep_seconds(2).await;
    cluster
}

async fn leader_and_isr_size(cluster: &Cluster) -> (i32, usize) {
    let names = ["t".to_owned()];
    let metadata = cluster.client.metadata(Some(names.as_slice())).await.unwrap();
    let partition = &metadata.topics[0].partitions[0];
    (partition.leader_id, partition.isr_nodes.len())
}

/// Delays the traffic between broker 1 and `followers` by 1.5 s, as retransmissions would.
async fn delay_traffic(simulation: &sim::Simulation, cluster: &Cluster, followers: &[usize]) {
    for follower in followers {
        simulation
            .net
            .partition(&[cluster.hosts[1].ip], &[cluster.hosts[*follower].ip]);
    }
    time::sleep(Duration::from_millis(1500)).await;
    simulation.net.heal();
    time::sleep(Duration::from_millis(200)).await;
}

#[test]
fn an_idle_leader_that_no_follower_reaches_hands_over() {
    sim::run(1, |simulation| async move {
        let cluster = start_cluster(&simulation).await;
        simulation.net.refuse(cluster.hosts[2].ip, cluster.hosts[1].ip);
        sleep_seconds(20).await;
        assert_eq!(leader_and_isr_size(&cluster).await, (1, 3));
        simulation.net.refuse(cluster.hosts[3].ip, cluster.hosts[1].ip);
        sleep_seconds(10).await;
        assert_eq!(leader_and_isr_size(&cluster).await.0, 2);
    });
}

#[test]
fn a_follower_that_repeatedly_delays_commits_is_excluded_until_it_keeps_up() {
    sim::run(1, |simulation| async move {
        let cluster = start_cluster(&simulation).await;
        for round in 0..14 {
            let limit = Duration::from_secs(if round < 5 { 5 } else { 1 });
            let write = time::timeout(limit, cluster.produce("t", 1));
            let ((), written) = tokio::join!(delay_traffic(&simulation, &cluster, &[2]), write);
            assert!(written.is_ok(), "round {round}");
        }
        sleep_seconds(5).await;
        assert_eq!(leader_and_isr_size(&cluster).await, (1, 2));
        assert_eq!(cluster.metric(1, "klamm_replica_excluded_followers"), 1);
        sleep_seconds(10).await;
        assert_eq!(cluster.metric(1, "klamm_replica_excluded_followers"), 0);
        assert_eq!(leader_and_isr_size(&cluster).await, (1, 3));
    });
}

#[test]
fn a_leader_with_late_fetches_hands_over_only_if_its_host_loses_packets() {
    sim::run(1, |simulation| async move {
        let cluster = start_cluster(&simulation).await;
        let disk = &cluster.hosts[1].disk;
        disk.create_dir_all(Path::new("/proc/net")).unwrap();
        for (loss_percent, leader) in [(1, 1), (30, 2)] {
            let count_segments = async {
                for step in 0..24 {
                    let text = format!("Tcp: OutSegs RetransSegs\nTcp: {step}00 {}\n", step * loss_percent);
                    disk.replace(Path::new("/proc/net/snmp"), text.as_bytes()).unwrap();
                    time::sleep(Duration::from_millis(500)).await;
                }
            };
            let delay_fetches = async {
                for _ in 0..7 {
                    delay_traffic(&simulation, &cluster, &[2, 3]).await;
                }
            };
            tokio::join!(count_segments, delay_fetches);
            assert_eq!(leader_and_isr_size(&cluster).await.0, leader);
        }
    });
}

#[test]
fn a_metric_reports_an_isolated_broker() {
    sim::run(1, |simulation| async move {
        let cluster = start_cluster(&simulation).await;
        let others = [0_usize, 2, 3].map(|id| cluster.hosts[id].ip);
        simulation.net.partition(&[cluster.hosts[1].ip], &others);
        for expected in [1, 0] {
            sleep_seconds(25).await;
            assert_eq!(cluster.metric(1, "klamm_broker_isolated"), expected);
            simulation.net.heal();
        }
    });
}

#[test]
fn a_leader_whose_followers_have_stalled_disks_stays() {
    sim::run(1, |simulation| async move {
        let cluster = Cluster::start(&simulation, 3, TIMEOUTS).await;
        cluster.create("t", &[1, 2, 3], &[("min.insync.replicas", "3")]).await;
        cluster.produce("t", 3).await;
        for follower in &cluster.hosts[2..] {
            follower
                .disk
                .inject(sim::Fault::once(sim::DiskOp::Write, sim::FaultKind::Hang));
        }
        let writes = async {
            // A simulated hang takes effect only after a write.
            cluster.produce("t", 1).await;
            sleep_seconds(2).await;
            cluster.produce("t", 1).await;
        };
        assert!(time::timeout(Duration::from_secs(15), writes).await.is_err());
        assert_eq!(cluster.metric(1, "klamm_broker_unreachable"), 0);
        for follower in &cluster.hosts[2..] {
            follower.disk.clear_faults();
        }
        sleep_seconds(10).await;
        assert_eq!(leader_and_isr_size(&cluster).await.0, 1);
    });
}

#[test]
fn an_unreachable_leader_is_only_reported_if_healing_is_off() {
    sim::run(1, |simulation| async move {
        let properties = format!("{TIMEOUTS}klamm.self.healing.enable=false\n");
        let cluster = Cluster::start(&simulation, 3, &properties).await;
        cluster.create("t", &[1, 2, 3], &[]).await;
        cluster.produce("t", 3).await;
        sleep_seconds(6).await;
        for follower in &cluster.hosts[2..] {
            simulation.net.refuse(follower.ip, cluster.hosts[1].ip);
        }
        for expected in [1, 0] {
            sleep_seconds(15).await;
            assert_eq!(cluster.metric(1, "klamm_broker_unreachable"), expected);
            assert_eq!(leader_and_isr_size(&cluster).await, (1, 3));
            simulation.net.heal();
        }
    });
}

#[test]
fn a_broker_that_starts_with_an_unreachable_listener_is_not_elected() {
    sim::run(1, |simulation| async move {
        let cluster = Cluster::start(&simulation, 3, TIMEOUTS).await;
        for peer in &cluster.hosts[1..3] {
            simulation.net.refuse(peer.ip, cluster.hosts[3].ip);
        }
        sleep_seconds(15).await;
        assert_eq!(cluster.metric(3, "klamm_broker_unreachable"), 1);
        cluster.create("t", &[3, 1, 2], &[]).await;
        sleep_seconds(1).await;
        assert_eq!(leader_and_isr_size(&cluster).await.0, 1);
    });
}
