//! Tests broker registration, fencing and shutdown, and their effect on partitions.

use klamm_controller::ControllerCall;
use klamm_metadata::MetadataVersion;
use klamm_protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use klamm_protocol::messages::allocate_producer_ids_response::AllocateProducerIdsResponse;
use klamm_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use klamm_protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use klamm_protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use klamm_protocol::messages::broker_registration_response::BrokerRegistrationResponse;
use klamm_protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use klamm_protocol::messages::unregister_broker_response::UnregisterBrokerResponse;
use klamm_types::{ErrorCode, NodeId, Uuid};

use crate::cluster::{CLUSTER_ID, Cluster, directory, registration};

#[test]
fn an_invalid_registration_is_rejected() {
    let check = |change: &dyn Fn(&mut BrokerRegistrationRequest), expected: ErrorCode| {
        let mut cluster = Cluster::with_brokers(1, "");
        let mut request = registration(2, 1);
        change(&mut request);
        let response: BrokerRegistrationResponse = cluster.request_response(request);
        assert_eq!(ErrorCode(response.error_code), expected);
    };
    check(&|_| {}, ErrorCode::NONE);
    check(
        &|request| request.cluster_id = CLUSTER_ID.to_lowercase(),
        ErrorCode::INCONSISTENT_CLUSTER_ID,
    );
    check(
        &|request| request.broker_id = 1,
        ErrorCode::DUPLICATE_BROKER_REGISTRATION,
    );
    check(
        &|request| request.is_migrating_zk_broker = true,
        ErrorCode::BROKER_ID_NOT_REGISTERED,
    );
    check(&|request| request.broker_id = -5, ErrorCode::INVALID_REQUEST);
    check(&|request| request.log_dirs.clear(), ErrorCode::INVALID_REGISTRATION);
    check(
        &|request| request.log_dirs = vec![Uuid::LOST_DIRECTORY],
        ErrorCode::INVALID_REGISTRATION,
    );
    check(
        &|request| request.log_dirs = vec![directory(2), directory(2)],
        ErrorCode::INVALID_REGISTRATION,
    );
    check(
        &|request| request.log_dirs = vec![directory(1)],
        ErrorCode::INVALID_REGISTRATION,
    );
    check(&|request| request.features.clear(), ErrorCode::INVALID_REGISTRATION);
    check(
        &|request| request.features[0].max_supported_version = 24,
        ErrorCode::UNSUPPORTED_VERSION,
    );
    check(
        &|request| request.features.retain(|feature| feature.name != "transaction.version"),
        ErrorCode::UNSUPPORTED_VERSION,
    );
}

#[test]
fn the_same_incarnation_keeps_its_epoch_and_a_new_one_waits_for_the_session() {
    let mut cluster = Cluster::with_brokers(1, "");
    let epoch = cluster.epoch(1);
    let repeated: BrokerRegistrationResponse = cluster.request_response(registration(1, 1));
    assert_eq!((repeated.error_code, repeated.broker_epoch), (0, epoch.0));
    assert!(!cluster.image().cluster.broker(NodeId(1)).unwrap().is_fenced);

    cluster.now = cluster.now.plus_ms(8_999);
    let early: BrokerRegistrationResponse = cluster.request_response(registration(1, 2));
    assert_eq!(early.error_code, ErrorCode::DUPLICATE_BROKER_REGISTRATION.0);
    cluster.now = cluster.now.plus_ms(1);
    let offset = cluster.next_offset;
    let late: BrokerRegistrationResponse = cluster.request_response(registration(1, 2));
    assert_eq!((late.error_code, late.broker_epoch), (0, offset.0));

    let stale = BrokerHeartbeatRequest {
        broker_epoch: epoch.0,
        ..cluster.heartbeat_request(1)
    };
    let response: BrokerHeartbeatResponse = cluster.request_response(stale);
    assert_eq!(response.error_code, ErrorCode::STALE_BROKER_EPOCH.0);
}

#[test]
fn a_broker_without_heartbeats_is_fenced_and_loses_its_leaderships() {
    let mut cluster = Cluster::with_brokers(3, "");
    cluster.create("t", 3, 3);
    let led_count = |cluster: &Cluster, broker: i32| {
        let partitions = cluster.partitions("t");
        partitions
            .iter()
            .filter(|p| p.contains(&format!("leader {broker} ")))
            .count()
    };
    assert_eq!(led_count(&cluster, 2), 1);
    let records = cluster.fence_broker(2);
    assert_eq!(records.len(), 4, "{records:?}");
    assert_eq!(
        records[3],
        format!(
            r#"BrokerRegistrationChange {{"brokerId":2,"brokerEpoch":{},"fenced":1}}"#,
            cluster.epoch(2)
        )
    );
    assert_eq!(led_count(&cluster, 2), 0);
    assert!(
        cluster
            .partitions("t")
            .iter()
            .all(|p| !p.contains("isr 2") && p.contains("/1 leader"))
    );
    // When the broker returns, only its registration changes. The partitions stay unchanged, because the broker's replicas
    // must catch up first.
    let request = cluster.heartbeat_request(2);
    assert_eq!(cluster.request(request).0.len(), 1);
}

#[test]
fn a_broker_is_fenced_on_request_unless_only_it_can_lead_a_partition() {
    for (replicas, expected) in [(2, true), (1, false)] {
        let mut cluster = Cluster::with_brokers(2, "");
        cluster.create("t", 2, replicas);
        let request = BrokerHeartbeatRequest {
            want_fence: true,
            ..cluster.heartbeat_request(1)
        };
        let response: BrokerHeartbeatResponse = cluster.request_response(request);
        assert_eq!(response.is_fenced, expected, "{replicas}");
        cluster.heartbeat(1);
        assert!(!cluster.image().cluster.broker(NodeId(1)).unwrap().is_fenced);
    }
}

#[test]
fn a_broker_with_stale_metadata_gets_no_new_leaderships() {
    let mut cluster = Cluster::with_brokers(3, "");
    // Each broker leads one partition that has no other replica.
    cluster.create("alone", 3, 1);
    cluster.create("t", 60, 3);
    let led_count = |cluster: &Cluster, topic: &str| {
        let partitions = cluster.partitions(topic);
        partitions
            .iter()
            .filter(|partition| partition.contains("leader 2 "))
            .count()
    };
    let before = led_count(&cluster, "t");
    cluster.now = cluster.now.plus_ms(8_999);
    cluster.heartbeat(3);
    let request = BrokerHeartbeatRequest {
        want_fence: true,
        current_metadata_offset: cluster.epoch(2).0,
        ..cluster.heartbeat_request(2)
    };
    let response: BrokerHeartbeatResponse = cluster.request_response(request);
    assert!(!response.is_fenced);
    cluster.now = cluster.now.plus_ms(1);
    cluster.request(ControllerCall::Deadline);
    assert!(cluster.image().cluster.broker(NodeId(1)).unwrap().is_fenced);
    assert_eq!(led_count(&cluster, "t"), before);
    for factor in [1, 2] {
        let name = format!("new-{factor}");
        cluster.create(&name, 12, factor);
        assert_eq!(led_count(&cluster, &name), 0);
    }
    // Broker 2 has disk space again, so it sends a normal heartbeat and can lead new partitions.
    cluster.heartbeat(2);
    cluster.create("newer", 12, 1);
    assert!(led_count(&cluster, "newer") > 0);
}

#[test]
fn the_last_in_sync_replica_stays_in_the_isr_and_leads_again() {
    let mut cluster = Cluster::with_brokers(1, "");
    cluster.create("t", 1, 1);
    cluster.fence_broker(1);
    assert_eq!(cluster.partitions("t"), ["1/1 leader -1 replicas 1 isr 1 elr  last "]);
    cluster.heartbeat(1);
    assert_eq!(cluster.partitions("t"), ["2/2 leader 1 replicas 1 isr 1 elr  last "]);
}

#[test]
fn with_elr_the_isr_empties_and_the_eligible_replica_leads_alone() {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 3, "min.insync.replicas=2\n");
    cluster.create("t", 1, 3);
    let line = cluster.partitions("t")[0].clone();
    let replicas: Vec<i32> = line.split("replicas ").nth(1).unwrap()[..5]
        .split(',')
        .map(|id| id.parse().unwrap())
        .collect();
    let [a, b, c] = replicas[..] else { panic!("{line}") };
    let expect = |cluster: &Cluster, rest: String| {
        assert_eq!(cluster.partitions("t"), [rest]);
    };
    let all = format!("replicas {a},{b},{c}");
    cluster.fence_broker(a);
    expect(&cluster, format!("1/1 leader {b} {all} isr {b},{c} elr  last "));
    cluster.fence_broker(b);
    expect(&cluster, format!("2/2 leader {c} {all} isr {c} elr {b} last "));
    cluster.fence_broker(c);
    let mut eligible = [b, c];
    eligible.sort();
    let [low, high] = eligible;
    expect(&cluster, format!("3/3 leader -1 {all} isr  elr {low},{high} last {c}"));
    cluster.heartbeat(a);
    expect(&cluster, format!("3/3 leader -1 {all} isr  elr {low},{high} last {c}"));
    cluster.heartbeat(b);
    expect(&cluster, format!("4/4 leader {b} {all} isr {b} elr {c} last "));
    // A broker that registers without its previous epoch may have lost unflushed records.
    let (records, _) = cluster.request(registration(c, 2));
    assert_eq!(records.len(), 2, "{records:?}");
    expect(&cluster, format!("4/5 leader {b} {all} isr {b} elr  last "));
}

#[test]
fn a_controlled_shutdown_moves_leaders_and_waits_for_the_others() {
    let mut cluster = Cluster::with_brokers(2, "");
    cluster.create("t", 2, 2);
    let request_shutdown = |cluster: &mut Cluster| -> BrokerHeartbeatResponse {
        let request = BrokerHeartbeatRequest {
            want_shut_down: true,
            ..cluster.heartbeat_request(1)
        };
        cluster.request_response(request)
    };
    let before = cluster.next_offset;
    let first = request_shutdown(&mut cluster);
    assert_eq!((first.should_shut_down, first.is_fenced), (false, false));
    // One record changes the registration, and two change the partitions.
    assert_eq!(cluster.next_offset - before, 3);
    assert!(
        cluster
            .partitions("t")
            .iter()
            .all(|p| p.contains("leader 2") && p.contains("isr 2 "))
    );
    // The other broker has read only the first two of the three controlled shutdown records.
    let lagging = BrokerHeartbeatRequest {
        current_metadata_offset: cluster.next_offset.0 - 2,
        ..cluster.heartbeat_request(2)
    };
    let _: BrokerHeartbeatResponse = cluster.request_response(lagging);
    assert!(!request_shutdown(&mut cluster).should_shut_down);
    cluster.heartbeat(2);
    let last = request_shutdown(&mut cluster);
    assert_eq!((last.should_shut_down, last.is_fenced), (true, true));
    assert!(cluster.image().cluster.broker(NodeId(1)).unwrap().is_fenced);
}

#[test]
fn replicas_in_a_failed_directory_leave_the_isr() {
    let mut cluster = Cluster::with_brokers(1, "");
    let mut request = registration(2, 1);
    request.log_dirs = vec![directory(2), directory(20)];
    cluster.request(request);
    cluster.heartbeat(2);
    cluster.create("t", 2, 2);
    let assign =
        |cluster: &mut Cluster, partition: i32, to: Uuid| cluster.request(cluster.assign_request(2, partition, to));
    assert_eq!(assign(&mut cluster, 0, directory(2)).0.len(), 1);
    assert_eq!(assign(&mut cluster, 1, directory(20)).0.len(), 1);
    let failed = BrokerHeartbeatRequest {
        offline_log_dirs: vec![directory(20)],
        ..cluster.heartbeat_request(2)
    };
    let (records, _) = cluster.request(failed);
    assert_eq!(records.len(), 2, "{records:?}");
    assert!(
        records[1].contains(&format!(r#""logDirs":["{}"]"#, directory(2))),
        "{records:?}"
    );
    let lines = cluster.partitions("t");
    assert!(
        lines[0].contains('2') && lines[1].contains("leader 1") && lines[1].contains("isr 1 "),
        "{lines:?}"
    );
}

#[test]
fn an_unregistered_broker_is_removed() {
    let mut cluster = Cluster::with_brokers(2, "");
    cluster.create("t", 1, 2);
    let request = |broker_id: i32| UnregisterBrokerRequest {
        broker_id,
        ..Default::default()
    };
    let unregistered: UnregisterBrokerResponse = cluster.request_response(request(2));
    assert_eq!(unregistered.error_code, 0);
    assert!(cluster.partitions("t")[0].contains("leader 1") && cluster.partitions("t")[0].contains("isr 1 "));
    let repeated: UnregisterBrokerResponse = cluster.request_response(request(2));
    assert_eq!(
        repeated.error_message.as_deref(),
        Some("Broker ID 2 is not currently registered")
    );
}

#[test]
fn producer_ids_are_allocated_in_blocks_of_a_thousand() {
    let mut cluster = Cluster::with_brokers(1, "");
    let mut next = || -> (i64, i32) {
        let response: AllocateProducerIdsResponse = cluster.request_response(AllocateProducerIdsRequest {
            broker_id: 1,
            broker_epoch: cluster.epoch(1).0,
            ..Default::default()
        });
        (response.producer_id_start, response.producer_id_len)
    };
    assert_eq!([next(), next()], [(0, 1_000), (1_000, 1_000)]);
}

#[test]
fn the_broker_of_a_restarted_combined_node_registers_immediately() {
    let mut cluster = Cluster::with_brokers(2, "");
    cluster.restart();
    let elsewhere = |id: i32| {
        let mut request = registration(id, 2);
        request.listeners[0].port = 9_099;
        request
    };
    // Broker 2 is a separate process and may be alive. Broker 1 ran in the process that restarted.
    let other: BrokerRegistrationResponse = cluster.request_response(elsewhere(2));
    assert_eq!(other.error_code, ErrorCode::DUPLICATE_BROKER_REGISTRATION.0);
    let own: BrokerRegistrationResponse = cluster.request_response(elsewhere(1));
    assert_eq!(own.error_code, 0);
}

#[test]
fn a_restarted_broker_registers_immediately_if_the_new_controller_had_no_heartbeat_from_it() {
    let check = |has_sent_heartbeat: bool, directories: &[i32], expected: ErrorCode| {
        let mut cluster = Cluster::with_brokers(2, "");
        cluster.restart();
        if has_sent_heartbeat {
            cluster.heartbeat(2);
        }
        let mut request = registration(2, 2);
        request.log_dirs = directories.iter().copied().map(directory).collect();
        let response: BrokerRegistrationResponse = cluster.request_response(request);
        assert_eq!(
            ErrorCode(response.error_code),
            expected,
            "{has_sent_heartbeat} {directories:?}"
        );
    };
    check(false, &[2], ErrorCode::NONE);
    check(false, &[20, 2], ErrorCode::NONE);
    check(false, &[20], ErrorCode::DUPLICATE_BROKER_REGISTRATION);
    check(true, &[2], ErrorCode::DUPLICATE_BROKER_REGISTRATION);
}
