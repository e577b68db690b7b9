//! Tests failure detection through closed broker connections, for both crashed and live brokers.

use klamm_controller::{Connectivity, ConnectivityChange, ControllerCall};
use klamm_metadata::MetadataVersion;
use klamm_protocol::messages::broker_registration_response::BrokerRegistrationResponse;
use klamm_types::{ErrorCode, NodeId};

use crate::cluster::{Cluster, registration};

pub(crate) fn report_connectivity(cluster: &mut Cluster, node: i32, connectivity: Connectivity) {
    let change = ConnectivityChange {
        node: NodeId(node),
        connectivity,
    };
    assert!(cluster.request(ControllerCall::ConnectivityChange(change)).0.is_empty());
}

/// Advances time by `ms` and returns the records that the controller writes, excluding no-op records.
pub(crate) fn advance(cluster: &mut Cluster, ms: i64) -> Vec<String> {
    cluster.now = cluster.now.plus_ms(ms);
    let mut written = Vec::new();
    while cluster.next_deadline().is_some_and(|at| at <= cluster.now) {
        written.extend(cluster.request(ControllerCall::Deadline).0);
    }
    written.retain(|record| !record.starts_with("NoOp"));
    written
}

pub(crate) fn is_fenced(cluster: &Cluster, broker: i32) -> bool {
    cluster.image().cluster.broker(NodeId(broker)).unwrap().is_fenced
}

#[test]
fn a_disconnected_broker_is_fenced_and_replaced_after_the_grace_period() {
    let mut cluster = Cluster::with_brokers(3, "");
    cluster.create("t", 3, 3);
    report_connectivity(&mut cluster, 2, Connectivity::Disconnected);
    assert_eq!(advance(&mut cluster, 99), Vec::<String>::new());
    let records = advance(&mut cluster, 1);
    assert_eq!(records.len(), 4, "{records:?}");
    assert!(records[3].contains(r#""brokerId":2"#) && records[3].contains(r#""fenced":1"#));
    let partitions = cluster.partitions("t");
    assert!(
        partitions
            .iter()
            .all(|p| !p.contains("leader 2") && !p.contains("leader -1")),
        "{partitions:?}"
    );

    let mut long_grace = Cluster::with_brokers(2, "klamm.failure.detection.grace.ms=9000\n");
    report_connectivity(&mut long_grace, 2, Connectivity::Disconnected);
    assert_eq!(advance(&mut long_grace, 8_999), Vec::<String>::new());
}

#[test]
fn a_broker_that_reconnects_within_the_grace_period_is_not_fenced() {
    for heartbeats in [true, false] {
        let mut cluster = Cluster::with_brokers(2, "");
        report_connectivity(&mut cluster, 2, Connectivity::Disconnected);
        assert!(advance(&mut cluster, 99).is_empty());
        if heartbeats {
            cluster.heartbeat(2);
        } else {
            report_connectivity(&mut cluster, 2, Connectivity::Connected);
        }
        assert!(advance(&mut cluster, 5_000).is_empty(), "heartbeats: {heartbeats}");
        // Broker 2 sends no further heartbeats, so the normal session timeout still fences it.
        cluster.heartbeat(1);
        assert_eq!(advance(&mut cluster, 4_000).len(), 1, "heartbeats: {heartbeats}");
    }
}

#[test]
fn disconnects_fence_a_live_broker_at_most_once_in_ten_minutes() {
    let mut cluster = Cluster::with_brokers(2, "");
    let heartbeat_for = |cluster: &mut Cluster, seconds: i64| {
        for _ in 0..seconds {
            assert!(advance(cluster, 1_000).is_empty());
            cluster.heartbeat(1);
            cluster.heartbeat(2);
        }
    };
    for _ in 0..2 {
        report_connectivity(&mut cluster, 2, Connectivity::Disconnected);
        assert_eq!(advance(&mut cluster, 100).len(), 1);
        assert!(!cluster.heartbeat(2).is_fenced);
        assert!(!is_fenced(&cluster, 2));
        report_connectivity(&mut cluster, 2, Connectivity::Disconnected);
        heartbeat_for(&mut cluster, 599);
        report_connectivity(&mut cluster, 2, Connectivity::Disconnected);
        heartbeat_for(&mut cluster, 1);
    }
    // For ten minutes after a disconnect has fenced the live broker, only the session timeout can fence it again.
    report_connectivity(&mut cluster, 2, Connectivity::Disconnected);
    assert_eq!(advance(&mut cluster, 100).len(), 1);
    cluster.heartbeat(1);
    cluster.heartbeat(2);
    report_connectivity(&mut cluster, 2, Connectivity::Disconnected);
    assert!(advance(&mut cluster, 8_999).is_empty());
    cluster.heartbeat(1);
    assert_eq!(advance(&mut cluster, 1).len(), 1);
}

/// Tests that a lost connection alone does not elect the out-of-sync broker 2, even though unclean election is enabled.
#[test]
fn a_disconnect_alone_triggers_no_unclean_election() {
    for returns in [true, false] {
        let mut cluster = Cluster::with_brokers(2, "unclean.leader.election.enable=true\n");
        cluster.create("t", 1, 2);
        cluster.fence_broker(2);
        cluster.heartbeat(2);
        let is_led_by =
            |cluster: &Cluster, leader: i32| cluster.partitions("t")[0].contains(&format!("leader {leader} "));
        assert!(is_led_by(&cluster, 1));
        report_connectivity(&mut cluster, 1, Connectivity::Disconnected);
        advance(&mut cluster, 100);
        assert!(is_led_by(&cluster, -1), "{:?}", cluster.partitions("t"));
        for _ in 0..2 {
            cluster.heartbeat(2);
            if returns {
                cluster.heartbeat(1);
            }
            advance(&mut cluster, 4_500);
        }
        let expected = if returns { 1 } else { 2 };
        assert!(is_led_by(&cluster, expected), "{:?}", cluster.partitions("t"));
    }
}

/// Tests a network failure that affects several brokers, after which an out-of-sync broker reconnects first.
#[test]
fn a_reconnecting_broker_does_not_replace_a_disconnected_in_sync_replica() {
    let mut cluster = Cluster::with_brokers(3, "unclean.leader.election.enable=true\n");
    disconnect_the_leader_and_a_lagging_follower(&mut cluster);
    for (broker, leader) in [(2, "leader -1 "), (1, "leader 1 ")] {
        assert!(!cluster.heartbeat(broker).is_fenced);
        let partition = cluster.partitions("t").remove(0);
        assert!(partition.contains(leader), "broker {broker} has returned: {partition}");
    }
}

#[test]
fn a_new_incarnation_replaces_a_disconnected_one_immediately() {
    let mut cluster = Cluster::with_brokers(2, "");
    let rejected: BrokerRegistrationResponse = cluster.request_response(registration(2, 2));
    assert_eq!(rejected.error_code, ErrorCode::DUPLICATE_BROKER_REGISTRATION.0);
    report_connectivity(&mut cluster, 2, Connectivity::Disconnected);
    // The broker's new process connects to fetch metadata before it registers.
    report_connectivity(&mut cluster, 2, Connectivity::Connected);
    let accepted: BrokerRegistrationResponse = cluster.request_response(registration(2, 2));
    assert_eq!(accepted.error_code, 0);
}

#[test]
fn a_new_controller_fences_the_broker_of_the_unreachable_previous_leader() {
    let mut cluster = Cluster::with_brokers(3, "");
    cluster.restart();
    cluster.heartbeat(1);
    cluster.heartbeat(3);
    report_connectivity(&mut cluster, 2, Connectivity::Disconnected);
    assert_eq!(advance(&mut cluster, 0), Vec::<String>::new());
    report_connectivity(&mut cluster, 2, Connectivity::Exited);
    let records = advance(&mut cluster, 0);
    assert_eq!(records.len(), 1, "{records:?}");
    assert!(is_fenced(&cluster, 2) && !is_fenced(&cluster, 3));
}

/// Tests that a new controller runs the deferred unclean election if the controller that fenced the broker failed before
/// the election was due.
#[test]
fn a_new_controller_runs_the_deferred_unclean_election() {
    let properties = "unclean.leader.election.enable=true\n";
    let mut cluster = Cluster::with_brokers(2, properties);
    cluster.create("t", 1, 2);
    cluster.fence_broker(2);
    cluster.heartbeat(2);
    report_connectivity(&mut cluster, 1, Connectivity::Disconnected);
    advance(&mut cluster, 100);
    cluster.restart_with(properties);
    for _ in 0..2 {
        cluster.heartbeat(2);
        advance(&mut cluster, 4_500);
    }
    assert!(
        cluster.partitions("t")[0].contains("leader 2 "),
        "{:?}",
        cluster.partitions("t")
    );
}

#[test]
fn disconnects_of_fenced_brokers_and_other_nodes_are_ignored() {
    let mut cluster = Cluster::with_brokers(2, "");
    report_connectivity(&mut cluster, 9, Connectivity::Disconnected);
    cluster.fence_broker(2);
    report_connectivity(&mut cluster, 2, Connectivity::Disconnected);
    assert!(advance(&mut cluster, 1_000).is_empty());
}

#[test]
fn no_broker_is_fenced_early_while_all_are_disconnected() {
    let mut cluster = Cluster::with_brokers(3, "");
    [1, 2, 3]
        .into_iter()
        .for_each(|broker| report_connectivity(&mut cluster, broker, Connectivity::Disconnected));
    assert!(advance(&mut cluster, 5_000).is_empty());
    // Once one broker has reconnected, the controller fences the brokers that do not reconnect soon.
    cluster.heartbeat(3);
    assert!(advance(&mut cluster, 2_999).is_empty());
    assert_eq!(advance(&mut cluster, 1).len(), 2);
    assert!(!is_fenced(&cluster, 3));
}

/// Tests that broker 2 stays eligible when brokers 1 and 2 stop together and node 1 returns first. Broker 2's records must
/// not be discarded in favor of a broker that may have lost unflushed records.
#[test]
fn a_replica_that_stopped_with_all_others_stays_eligible() {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 2, "");
    cluster.create("t", 1, 2);
    cluster.restart();
    report_connectivity(&mut cluster, 2, Connectivity::Disconnected);
    report_connectivity(&mut cluster, 2, Connectivity::Exited);
    assert_eq!(advance(&mut cluster, 1_000), Vec::<String>::new());
    let registered: BrokerRegistrationResponse = cluster.request_response(registration(1, 2));
    assert_eq!(registered.error_code, 0);
    assert!(!cluster.heartbeat(1).is_fenced);
    advance(&mut cluster, 0);
    assert!(
        is_fenced(&cluster, 2),
        "broker 1 has sent a heartbeat, so broker 2 is fenced immediately"
    );
    let partition = cluster.partitions("t").remove(0);
    assert!(
        partition.contains("leader -1") && partition.ends_with("isr  elr 2 last 2"),
        "{partition}"
    );
}

/// Tests that a new controller waits for fenced brokers before an unclean election, because it does not know why they were
/// fenced.
#[test]
fn a_new_controller_waits_for_a_fenced_broker_before_an_unclean_election() {
    let properties = "unclean.leader.election.enable=true\n";
    let mut cluster = Cluster::with_brokers(3, properties);
    disconnect_the_leader_and_a_lagging_follower(&mut cluster);
    cluster.restart_with(properties);
    for (broker, leader) in [(2, "leader -1 "), (1, "leader 1 ")] {
        assert!(!cluster.heartbeat(broker).is_fenced);
        let partition = cluster.partitions("t").remove(0);
        assert!(partition.contains(leader), "broker {broker} has returned: {partition}");
    }
}

#[test]
fn the_controllers_own_broker_does_not_prove_that_its_network_works() {
    let mut cluster = Cluster::with_brokers(3, "");
    for broker in [2, 3] {
        report_connectivity(&mut cluster, broker, Connectivity::Disconnected);
    }
    for broker in [1, 2, 3] {
        assert!(advance(&mut cluster, 1_000).is_empty());
        cluster.heartbeat(broker);
    }
    assert!(advance(&mut cluster, 5_000).is_empty());
}

#[test]
fn a_disconnect_takes_no_isr_below_its_minimum() {
    let mut cluster = Cluster::with_brokers(3, "min.insync.replicas=2\n");
    cluster.create("two", 3, 2);
    cluster.create("three", 3, 3);
    report_connectivity(&mut cluster, 2, Connectivity::Disconnected);
    advance(&mut cluster, 100);
    for partition in cluster
        .image()
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.values())
    {
        assert!(partition.has_leader() && partition.leader != NodeId(2));
        assert_eq!(partition.isr.len(), 2);
    }
    assert!(advance(&mut cluster, 8_899).is_empty());
    cluster.heartbeat(1);
    cluster.heartbeat(3);
    advance(&mut cluster, 1);
    assert!(is_fenced(&cluster, 2));
}

fn disconnect_the_leader_and_a_lagging_follower(cluster: &mut Cluster) {
    cluster.create("t", 1, 3);
    for lagging in [2, 3] {
        cluster.fence_broker(lagging);
    }
    cluster.heartbeat(2);
    cluster.heartbeat(3);
    for broker in [1, 2] {
        report_connectivity(cluster, broker, Connectivity::Disconnected);
    }
    advance(cluster, 100);
    assert!(is_fenced(cluster, 1) && is_fenced(cluster, 2));
}
