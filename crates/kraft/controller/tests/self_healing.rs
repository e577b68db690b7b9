//! Tests the failover of brokers that are silent, have stale metadata or request fencing. Broker 1 shares the
//! controller's process.

use klamm_controller::Connectivity;
use klamm_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use klamm_protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use klamm_protocol::private_tags::{
    CONSENT_TAG, SESSION_TIMEOUT_TAG, STALLED_DISK_TAG, STAY_DEMOTED_TAG, WITHDRAWAL_TAG,
};

use crate::cluster::{Cluster, directory};
use crate::connections::{advance, is_fenced, report_connectivity};

/// Advances time while these Klamm brokers fetch and send heartbeats.
fn run(cluster: &mut Cluster, ms: i64, brokers: &[i32]) {
    for _ in 0..ms / 500 {
        advance(cluster, 500);
        for broker in brokers {
            report_connectivity(cluster, *broker, Connectivity::Fetching);
            cluster.heartbeat(*broker);
        }
    }
}

fn start(brokers: &[i32], properties: &str) -> Cluster {
    let mut cluster = Cluster::with_brokers(brokers.len() as i32, properties);
    run(&mut cluster, 500, brokers);
    cluster
}

fn request_fencing(cluster: &mut Cluster, broker: i32) -> Vec<String> {
    let request = BrokerHeartbeatRequest {
        want_fence: true,
        ..cluster.heartbeat_request(broker)
    };
    cluster.request(request).0
}

fn leads(cluster: &Cluster, broker: i32, topic: &str) -> bool {
    cluster
        .partitions(topic)
        .concat()
        .contains(&format!("leader {broker} "))
}

#[test]
fn a_silent_broker_is_fenced_early_unless_a_setting_prevents_it() {
    for properties in ["", "broker.session.timeout.ms=9000", "klamm.self.healing.enable=false"] {
        let mut cluster = start(&[1, 2, 3], properties);
        run(&mut cluster, 2_000, &[1, 3]);
        assert!(!is_fenced(&cluster, 2));
        run(&mut cluster, 500, &[1, 3]);
        assert_eq!(is_fenced(&cluster, 2), properties.is_empty(), "{properties}");
    }
}

fn withdraw_consent(cluster: &mut Cluster, broker: i32) -> Vec<String> {
    let request = BrokerHeartbeatRequest {
        unknown_tagged_fields: vec![(WITHDRAWAL_TAG, Default::default())],
        ..cluster.heartbeat_request(broker)
    };
    cluster.request(request).0
}

#[test]
fn no_withdrawal_is_confirmed_while_a_combined_node_of_the_previous_release_is_active() {
    let mut cluster = start(&[1, 2, 3], "");
    let send = |cluster: &mut Cluster, broker, tags: &[u32]| {
        let request = BrokerHeartbeatRequest {
            unknown_tagged_fields: tags.iter().map(|tag| (*tag, Default::default())).collect(),
            ..cluster.heartbeat_request(broker)
        };
        let response: BrokerHeartbeatResponse = cluster.request_response(request);
        Vec::from_iter(response.unknown_tagged_fields.iter().map(|(tag, _)| *tag))
    };
    let mut upgraded = crate::cluster::registration(4, 1);
    upgraded.incarnation_id = klamm_metadata::incarnation_id(upgraded.incarnation_id, "");
    cluster.request(upgraded);
    let withdraw = |cluster: &mut Cluster| send(cluster, 4, &[SESSION_TIMEOUT_TAG, WITHDRAWAL_TAG]);
    let confirmed = [SESSION_TIMEOUT_TAG, CONSENT_TAG, WITHDRAWAL_TAG];
    // Broker 3 is Kafka, and then Klamm 0.5.0.
    send(&mut cluster, 3, &[]);
    withdraw(&mut cluster);
    assert_eq!(withdraw(&mut cluster), confirmed);
    send(&mut cluster, 3, &[SESSION_TIMEOUT_TAG]);
    assert_eq!(withdraw(&mut cluster), [SESSION_TIMEOUT_TAG]);
    run(&mut cluster, 10_000, &[1, 2, 4]);
    assert!(is_fenced(&cluster, 3));
    assert_eq!(withdraw(&mut cluster), confirmed);
}

#[test]
fn a_broker_without_consent_is_fenced_early_only_after_a_crash() {
    for (silence_ms, connectivity, is_fenced_early) in [
        (0, Connectivity::Fetching, false),
        (0, Connectivity::Reset, false),
        (0, Connectivity::Disconnected, false),
        (0, Connectivity::Exited, true),
        (3_000, Connectivity::Exited, true),
    ] {
        let mut cluster = start(&[1, 2, 3], "");
        assert!(withdraw_consent(&mut cluster, 2)[0].starts_with("NoOp"));
        // An older heartbeat arrives late.
        cluster.heartbeat(2);
        run(&mut cluster, silence_ms, &[1, 3]);
        report_connectivity(&mut cluster, 2, Connectivity::Fetching);
        if connectivity == Connectivity::Exited {
            report_connectivity(&mut cluster, 2, Connectivity::Disconnected);
        }
        report_connectivity(&mut cluster, 2, connectivity);
        run(&mut cluster, 8_500 - silence_ms, &[1, 3]);
        assert_eq!(is_fenced(&cluster, 2), is_fenced_early, "{silence_ms} {connectivity:?}");
        run(&mut cluster, 1_000, &[1, 3]);
        assert!(is_fenced(&cluster, 2));
    }
}

#[test]
fn a_kafka_broker_keeps_its_session_timeout() {
    let mut cluster = Cluster::with_brokers(3, "");
    run(&mut cluster, 8_500, &[1, 3]);
    assert!(!is_fenced(&cluster, 2));
}

#[test]
fn a_starved_or_isolated_controller_fences_no_broker_early() {
    for is_starved in [true, false] {
        let mut cluster = start(&[1, 2, 3], "");
        if is_starved {
            advance(&mut cluster, 6_000);
        } else {
            run(&mut cluster, 6_000, &[1]);
        }
        assert!(!is_fenced(&cluster, 3));
        run(&mut cluster, 1_500, &[1, 3]);
        assert!(!is_fenced(&cluster, 2));
    }
}

#[test]
fn the_silent_broker_of_the_previous_controller_is_fenced_early() {
    let mut cluster = start(&[1, 2, 3], "");
    cluster.restart();
    report_connectivity(&mut cluster, 2, Connectivity::Replaced);
    run(&mut cluster, 3_000, &[1, 3]);
    assert!(is_fenced(&cluster, 2));
}

#[test]
fn a_flapping_broker_stays_fenced_until_it_is_stable_or_needed() {
    for replicas in [3, 1] {
        let mut cluster = start(&[1, 2, 3], "");
        cluster.create("t", 3, replicas);
        for round in 0..5 {
            run(&mut cluster, 3_000, &[1, 3]);
            run(&mut cluster, 3_000, &[1, 2, 3]);
            assert_eq!(is_fenced(&cluster, 2), round > 0 && replicas > 1, "{round}");
        }
        run(&mut cluster, 15_000, &[1, 2, 3]);
        assert!(!is_fenced(&cluster, 2));
    }
}

#[test]
fn a_broker_whose_metadata_is_stuck_is_fenced_until_it_advances() {
    let mut cluster = start(&[1, 2, 3], "");
    let stuck = cluster.heartbeat_request(2);
    for second in 0..20 {
        run(&mut cluster, 1_000, &[1, 3]);
        cluster.request(stuck.clone());
        assert_eq!(is_fenced(&cluster, 2), second >= 9, "{second}");
    }
    assert!(!cluster.heartbeat(2).is_fenced);
}

#[test]
fn the_session_timeout_is_reported_only_on_request() {
    let mut cluster = start(&[1], "broker.session.timeout.ms=30000");
    assert!(cluster.heartbeat(1).unknown_tagged_fields.is_empty());
    let request = BrokerHeartbeatRequest {
        unknown_tagged_fields: vec![(klamm_protocol::private_tags::SESSION_TIMEOUT_TAG, Default::default())],
        ..cluster.heartbeat_request(1)
    };
    let response: klamm_protocol::messages::BrokerHeartbeatResponse = cluster.request_response(request);
    assert_eq!(response.unknown_tagged_fields[0].1[..], 30_000_i64.to_be_bytes());
}

#[test]
fn forced_fencing_spares_the_last_in_sync_replica_of_a_replicated_partition() {
    for replicas in [1, 2] {
        let mut cluster = start(&[1, 2], "");
        let stuck = BrokerHeartbeatRequest {
            want_fence: true,
            ..cluster.heartbeat_request(1)
        };
        cluster.create("t", 2, replicas);
        // Broker 2 loses its session in the meantime.
        run(&mut cluster, 10_000, &[1]);
        for _ in 0..12 {
            advance(&mut cluster, 500);
            cluster.request(stuck.clone());
        }
        assert!(is_fenced(&cluster, 2) && !is_fenced(&cluster, 1));
        cluster.request(BrokerHeartbeatRequest {
            unknown_tagged_fields: vec![(klamm_protocol::private_tags::FORCE_FENCING_TAG, Default::default())],
            ..stuck
        });
        assert_eq!(is_fenced(&cluster, 1), replicas == 1);
    }
}

#[test]
fn a_leader_does_not_hand_over_to_brokers_that_may_have_crashed() {
    for (is_new_controller, is_stale) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut cluster = start(&[1, 2, 3], "broker.session.timeout.ms=60000");
        let stale = cluster.heartbeat_request(1);
        cluster.create("t", 3, 3);
        advance(&mut cluster, 4_000);
        if is_new_controller {
            cluster.restart();
        }
        // The restarted processes fetch the metadata log before they register.
        for broker in [2, 3] {
            report_connectivity(&mut cluster, broker, Connectivity::Fetching);
        }
        let mut request = if is_stale { stale } else { cluster.heartbeat_request(1) };
        request.want_fence = true;
        assert!(cluster.request(request.clone()).0.is_empty());
        run(&mut cluster, 500, &[2, 3]);
        cluster.request(request);
        assert!(!leads(&cluster, 1, "t"), "{is_new_controller} {is_stale}");
    }
}

#[test]
fn a_handover_needs_a_sign_of_life_from_the_registered_process_after_the_request() {
    for (is_hung_disk, has_restarted) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut cluster = start(&[1, 2], "");
        cluster.create("t", 2, 2);
        let hands_over = |cluster: &mut Cluster| {
            advance(cluster, 100);
            if is_hung_disk {
                for partition in 0..2 {
                    cluster.request(cluster.assign_request(1, partition, directory(1).offline_alias()));
                }
            } else {
                request_fencing(cluster, 1);
            }
            !leads(cluster, 1, "t")
        };
        assert!(!hands_over(&mut cluster), "broker 2 may have lost power 100 ms ago");
        if has_restarted {
            report_connectivity(&mut cluster, 2, Connectivity::ConnectionAdded);
        }
        report_connectivity(&mut cluster, 2, Connectivity::Fetching);
        assert_eq!(hands_over(&mut cluster), !has_restarted);
        cluster.heartbeat(2);
        assert!(hands_over(&mut cluster));
    }
}

#[test]
fn a_demoted_broker_keeps_the_partitions_without_a_successor() {
    let mut cluster = start(&[1, 2, 3], "");
    cluster.create("alone", 3, 1);
    cluster.create("t", 3, 3);
    request_fencing(&mut cluster, 2);
    assert!(leads(&cluster, 2, "alone") && !leads(&cluster, 2, "t") && !leads(&cluster, -1, "t"));
    assert!(request_fencing(&mut cluster, 2).is_empty());
}

#[test]
fn an_unreachable_or_stalled_broker_leads_only_if_no_other_replica_can() {
    check_avoided(STAY_DEMOTED_TAG);
    check_avoided(STALLED_DISK_TAG);
}

fn check_avoided(tag: u32) {
    let mut cluster = start(&[1, 2, 3], "");
    let mut heartbeat = cluster.heartbeat_request(2);
    heartbeat.unknown_tagged_fields.push((tag, Default::default()));
    cluster.request(heartbeat);
    cluster.create("t", 9, 3);
    cluster.create("alone", 3, 1);
    assert!(leads(&cluster, 2, "alone") && !leads(&cluster, 2, "t"));
    request_fencing(&mut cluster, 3);
    assert_eq!(
        [1, 2, 3].map(|broker| leads(&cluster, broker, "t")),
        [true, false, false]
    );
    cluster.heartbeat(2);
    cluster.create("later", 9, 3);
    assert!(leads(&cluster, 2, "later"));
}

#[test]
fn leadership_returns_later_after_each_incident() {
    let mut cluster = start(
        &[1, 2, 3],
        "min.insync.replicas=3\nleader.imbalance.check.interval.seconds=1",
    );
    cluster.create("t", 3, 3);
    for probation_ms in [60_000, 120_000] {
        request_fencing(&mut cluster, 2);
        run(&mut cluster, probation_ms, &[1, 2, 3]);
        assert!(!leads(&cluster, 2, "t"));
        run(&mut cluster, 2_000, &[1, 2, 3]);
        assert!(leads(&cluster, 2, "t"));
    }
}

#[test]
fn two_symptoms_of_one_network_partition_are_one_incident() {
    let mut cluster = start(
        &[1, 2, 3],
        "min.insync.replicas=3\nleader.imbalance.check.interval.seconds=1",
    );
    cluster.create("t", 3, 3);
    run(&mut cluster, 3_000, &[1, 3]);
    run(&mut cluster, 2_000, &[1, 2, 3]);
    cluster.create("later", 3, 3);
    assert!(!leads(&cluster, 2, "t") && !request_fencing(&mut cluster, 2).is_empty());
    run(&mut cluster, 62_000, &[1, 2, 3]);
    assert!(leads(&cluster, 2, "t"));
}

#[test]
fn a_fencing_request_waits_while_another_broker_is_impaired() {
    let mut cluster = start(&[1, 2, 3, 4, 5], "");
    assert!(!request_fencing(&mut cluster, 2).is_empty());
    assert!(request_fencing(&mut cluster, 3).is_empty());
    run(&mut cluster, 2_000, &[1, 2, 3]);
    assert!(request_fencing(&mut cluster, 3).is_empty(), "4 and 5 are silent");
    run(&mut cluster, 500, &[1, 2, 3, 4, 5]);
    assert!(!request_fencing(&mut cluster, 3).is_empty());
}

#[test]
fn stuck_metadata_causes_no_unclean_election_and_no_isr_below_its_minimum() {
    for (properties, is_last_in_sync) in [
        ("unclean.leader.election.enable=true", true),
        ("min.insync.replicas=2", false),
    ] {
        let mut cluster = Cluster::with_brokers(2, properties);
        cluster.create("t", 2, 2);
        if is_last_in_sync {
            cluster.fence_broker(1);
        }
        run(&mut cluster, 500, &[1, 2]);
        let before = cluster.partitions("t");
        let stuck = cluster.heartbeat_request(2);
        for _ in 0..20 {
            run(&mut cluster, 1_000, &[1]);
            cluster.request(stuck.clone());
        }
        assert_eq!(cluster.partitions("t"), before, "{properties}");
    }
}
