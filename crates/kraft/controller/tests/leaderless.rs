//! Tests that the last replicas of a leaderless partition to fail lead again when they return, despite metadata changes in
//! the meantime. See docs/decisions/0009-leaderless-partitions.md.

mod hung_disks;

use klamm_builders::{metadata_records, requests};
use klamm_controller::ControllerRequest;
use klamm_machine::Machine;
use klamm_metadata::{MetadataDelta, MetadataImage, MetadataVersion};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use klamm_protocol::messages::clear_elr_record::ClearElrRecord;
use klamm_protocol::messages::delete_topics_request::DeleteTopicsRequest;
use klamm_protocol::messages::incremental_alter_configs_response::IncrementalAlterConfigsResponse;
use klamm_protocol::messages::partition_change_record::PartitionChangeRecord;
use klamm_types::{NodeId, Uuid};

use crate::cluster::{Cluster, directory, registration};

/// Returns a cluster with two brokers and a leaderless partition whose last in-sync replica was on broker 1.
fn leaderless_after_broker_1(version: MetadataVersion, factor: i16) -> Cluster {
    let mut cluster = Cluster::started(version, 1, "");
    if factor > 1 {
        cluster.start_broker(2);
    }
    cluster.create("t", 1, factor);
    if factor > 1 {
        cluster.fence_broker(2);
    }
    cluster.fence_broker(1);
    if factor > 1 {
        cluster.heartbeat(2);
    }
    assert_eq!(leader(&cluster), NodeId::NONE);
    cluster
}

fn leader(cluster: &Cluster) -> NodeId {
    let topic = cluster.image().topics.get_by_name("t").unwrap();
    topic.partitions.values().next().unwrap().leader
}

/// Restarts broker 1 without its previous epoch, as after an unclean shutdown.
fn restart_uncleanly(cluster: &mut Cluster) {
    cluster.request(registration(1, 2));
    assert!(!cluster.heartbeat(1).is_fenced);
}

fn set_elr(cluster: &mut Cluster, level: i16, upgrade_type: i8) {
    let rejected = cluster.update_feature("eligible.leader.replicas.version", level, upgrade_type);
    assert_eq!(rejected, None);
}

fn set_min_isr(cluster: &mut Cluster, resource_type: i8, name: &str) {
    let request = requests::set_config(resource_type, name, "min.insync.replicas", "2");
    let response: IncrementalAlterConfigsResponse = cluster.request_response(request);
    assert_eq!(response.responses[0].error_message, None);
}

#[test]
fn the_last_leader_is_elected_after_elr_is_enabled() {
    for factor in [1, 2] {
        let mut cluster = leaderless_after_broker_1(MetadataVersion::V4_0_IV3, factor);
        set_elr(&mut cluster, 1, 1);
        restart_uncleanly(&mut cluster);
        assert_eq!(leader(&cluster), NodeId(1), "{factor} replicas");
    }
}

#[test]
fn the_last_leader_is_elected_after_elr_is_disabled() {
    for factor in [1, 2] {
        let mut cluster = leaderless_after_broker_1(MetadataVersion::V4_3_IV0, factor);
        set_elr(&mut cluster, 0, 2);
        restart_uncleanly(&mut cluster);
        assert_eq!(leader(&cluster), NodeId(1), "{factor} replicas");
    }
}

/// Tests that a controller that starts from a snapshot still knows the last known leader after ELR is disabled.
#[test]
fn a_snapshot_keeps_the_last_known_leader_after_elr_is_disabled() {
    let mut cluster = leaderless_after_broker_1(MetadataVersion::V4_3_IV0, 2);
    set_elr(&mut cluster, 0, 2);
    let mut snapshot = MetadataDelta::new(MetadataImage::default());
    for record in cluster.image().records() {
        snapshot.replay(&record).unwrap();
    }
    assert_eq!(snapshot.image(), cluster.image());
}

/// Tests that enabling ELR again clears old ELRs. While ELR is disabled, the leader may commit records that the former ELR
/// members lack.
#[test]
fn a_stale_elr_is_cleared_when_elr_is_enabled_again() {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 2, "");
    set_min_isr(&mut cluster, 4, "");
    cluster.create("t", 1, 2);
    cluster.fence_broker(1);
    let elr = |cluster: &Cluster| cluster.partitions("t")[0].split(" isr ").nth(1).unwrap().to_owned();
    assert_eq!(elr(&cluster), "2 elr 1 last ");
    set_elr(&mut cluster, 0, 2);
    set_elr(&mut cluster, 1, 1);
    assert_eq!(elr(&cluster), "2 elr  last ");
}

/// Tests that a former ELR member is not elected after ELR is disabled. A leader may then commit records without the former
/// ELR members whenever `min.insync.replicas` allows.
#[test]
fn a_stale_elr_member_is_not_elected_after_elr_is_disabled() {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 2, "min.insync.replicas=2\n");
    cluster.create("t", 1, 2);
    cluster.fence_broker(2);
    set_elr(&mut cluster, 0, 2);
    cluster.heartbeat(2);
    cluster.fence_broker(1);
    assert_eq!(leader(&cluster), NodeId::NONE, "{:?}", cluster.partitions("t"));
    cluster.heartbeat(1);
    assert_eq!(leader(&cluster), NodeId(1));
}

/// Tests that a last known leader left over from an earlier outage is not elected. A leftover can exist because Apache
/// Kafka controllers clear the last known leader only while ELR is enabled.
#[test]
fn the_last_known_leader_of_an_earlier_outage_is_not_elected() {
    let mut cluster = Cluster::with_brokers(2, "");
    cluster.create("t", 1, 2);
    cluster.fence_broker(2);
    let topic_id = cluster.image().topics.id("t").unwrap();
    cluster.write(&MetadataRecord::PartitionChange(PartitionChangeRecord {
        topic_id,
        partition_id: 0,
        last_known_elr: Some(vec![2]),
        ..Default::default()
    }));
    cluster.heartbeat(2);
    cluster.fence_broker(1);
    assert_eq!(leader(&cluster), NodeId::NONE, "{:?}", cluster.partitions("t"));
}

#[test]
fn the_last_leader_is_elected_after_min_isr_changes() {
    for (resource_type, name) in [(2, "t"), (4, "")] {
        for factor in [1, 2] {
            let mut cluster = leaderless_after_broker_1(MetadataVersion::V4_3_IV0, factor);
            set_min_isr(&mut cluster, resource_type, name);
            restart_uncleanly(&mut cluster);
            assert_eq!(leader(&cluster), NodeId(1), "{factor} replicas, {name:?}");
        }
    }
}

/// Tests changing `min.insync.replicas` while many partitions are offline, which is exactly when operators often lower the
/// setting.
#[test]
fn min_isr_can_be_changed_with_any_number_of_offline_partitions() {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 1, "");
    cluster.create("t", 6_000, 1);
    cluster.create("u", 6_000, 1);
    cluster.fence_broker(1);
    set_min_isr(&mut cluster, 4, "");
    restart_uncleanly(&mut cluster);
    assert_eq!(leader(&cluster), NodeId(1));
}

/// Tests that a clean shutdown does not make a replica eligible if its log directory is missing after the restart.
#[test]
fn a_complete_replica_is_elected_only_if_its_directory_is_online() {
    for has_directory in [true, false] {
        let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 2, "");
        set_min_isr(&mut cluster, 4, "");
        cluster.create("t", 1, 2);
        cluster.fence_broker(1);
        cluster.fence_broker(2);
        assert_eq!(leader(&cluster), NodeId::NONE);
        let mut request = registration(1, 2);
        request.previous_broker_epoch = cluster.epoch(1).0;
        if !has_directory {
            request.log_dirs = vec![directory(9)];
        }
        cluster.request(request);
        assert!(!cluster.heartbeat(1).is_fenced);
        let expected = if has_directory { NodeId(1) } else { NodeId::NONE };
        assert_eq!(leader(&cluster), expected, "has its directory: {has_directory}");
    }
}

/// Tests that broker 2 is elected, in any restart order, after all machines went down together and only broker 2 lost no
/// records.
#[test]
fn the_replica_without_data_loss_is_elected_in_any_restart_order() {
    for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 3, "");
        cluster.create("t", 1, 3);
        cluster.restart();
        for broker in order {
            let mut request = registration(broker, 2);
            if broker == 2 {
                request.previous_broker_epoch = cluster.epoch(2).0;
            }
            cluster.request(request);
        }
        for broker in order {
            assert!(!cluster.heartbeat(broker).is_fenced);
        }
        assert_eq!(leader(&cluster), NodeId(2), "{order:?}");
    }
}

/// Tests an election after all brokers have shut down cleanly and broker 1 has failed during its restart.
#[test]
fn an_election_does_not_wait_for_a_broker_that_fails_during_startup() {
    for properties in ["", "min.insync.replicas=2\n"] {
        let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 3, properties);
        cluster.create("t", 1, 3);
        cluster.restart_with(properties);
        for broker in 1..=3 {
            let mut request = registration(broker, 2);
            request.previous_broker_epoch = cluster.epoch(broker).0;
            cluster.request(request);
            let starting = BrokerHeartbeatRequest {
                want_fence: true,
                ..cluster.heartbeat_request(broker)
            };
            cluster.request(starting);
        }
        assert!(!cluster.heartbeat(2).is_fenced);
        assert_eq!(leader(&cluster), NodeId(2), "{:?}", cluster.partitions("t"));
    }
}

/// Tests a leaderless partition without a last known leader, which an Apache Kafka 4.3.1 controller can leave behind. A
/// sole replica can still be elected, whereas with several replicas the best candidate would be unknown.
#[test]
fn the_only_replica_is_elected_without_a_last_known_leader() {
    let mut cluster = leaderless_after_broker_1(MetadataVersion::V4_3_IV0, 1);
    cluster.write(&MetadataRecord::ClearElr(ClearElrRecord::default()));
    let partition = cluster.partitions("t").remove(0);
    assert!(
        partition.ends_with("leader -1 replicas 1 isr  elr  last "),
        "{partition}"
    );
    restart_uncleanly(&mut cluster);
    assert_eq!(leader(&cluster), NodeId(1));
}

/// Restarts broker 1 after a crash with a new disk, and reports its replica's new directory.
fn restart_with_a_new_disk(cluster: &mut Cluster) {
    let new = directory(10);
    let mut request = registration(1, 2);
    request.log_dirs = vec![new];
    cluster.request(request);
    assert!(!cluster.heartbeat(1).is_fenced);
    assign(cluster, 1, Uuid::LOST_DIRECTORY);
    assign(cluster, 1, new);
}

/// Reports the log directory of a broker's replica.
fn assign(cluster: &mut Cluster, broker: i32, directory: Uuid) {
    cluster.request(cluster.assign_request(broker, 0, directory));
}

/// Tests that a replica in a failed log directory is not elected. Otherwise the partition would appear to have a leader,
/// and the other replica would never be elected.
#[test]
fn a_replica_whose_directory_fails_as_its_broker_returns_is_not_elected() {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 1, "");
    let mut request = registration(2, 1);
    request.log_dirs.push(directory(20));
    cluster.request(request);
    assert!(!cluster.heartbeat(2).is_fenced);
    set_min_isr(&mut cluster, 4, "");
    cluster.create("t", 1, 2);
    assign(&mut cluster, 2, directory(20));
    cluster.fence_broker(1);
    cluster.fence_broker(2);
    let failed = BrokerHeartbeatRequest {
        offline_log_dirs: vec![directory(20)],
        ..cluster.heartbeat_request(2)
    };
    cluster.request(failed);
    assert!(!cluster.heartbeat(2).is_fenced);
    assert_eq!(leader(&cluster), NodeId::NONE);
    cluster.heartbeat(1);
    assert_eq!(leader(&cluster), NodeId(1));
}

/// Tests that an election waits for a last leader whose log directory is missing. A disk that is unreadable at one startup
/// may return at the next startup, with records that the other replica lacks.
#[test]
fn an_election_waits_for_a_last_leader_whose_directory_is_missing() {
    let start = |cluster: &mut Cluster, incarnation: u64, has_directory: bool| {
        let mut request = registration(1, incarnation);
        if has_directory {
            request.log_dirs.push(directory(20));
        }
        cluster.request(request);
        assert!(!cluster.heartbeat(1).is_fenced);
    };
    let mut cluster = Cluster::formatted(MetadataVersion::V4_3_IV0, "");
    start(&mut cluster, 1, true);
    cluster.start_broker(2);
    cluster.create("t", 1, 2);
    assign(&mut cluster, 1, directory(20));
    cluster.fence_broker(2);
    cluster.fence_broker(1);
    cluster.heartbeat(2);
    assert_eq!(leader(&cluster), NodeId::NONE);
    start(&mut cluster, 2, false);
    assert_eq!(leader(&cluster), NodeId::NONE, "broker 2 lacks records");
    cluster.fence_broker(1);
    start(&mut cluster, 3, true);
    assert_eq!(leader(&cluster), NodeId(1));
}

/// Tests that broker 1 leads again after its log was temporarily impossible to open. Broker 2 lacks records, so it must not
/// replace broker 1.
#[test]
fn a_replica_that_was_reported_as_lost_leads_again_once_it_is_open() {
    let mut cluster = leaderless_after_broker_1(MetadataVersion::V4_3_IV0, 2);
    cluster.request(registration(1, 2));
    assign(&mut cluster, 1, Uuid::LOST_DIRECTORY);
    assert!(!cluster.heartbeat(1).is_fenced);
    assert_eq!(leader(&cluster), NodeId::NONE);
    assign(&mut cluster, 1, directory(1));
    assert_eq!(leader(&cluster), NodeId(1));
}

#[test]
fn a_hung_disk_loses_its_leadership_unless_it_has_the_last_in_sync_replica() {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 2, "");
    cluster.create("t", 1, 2);
    assign(&mut cluster, 1, directory(1).offline_alias());
    assert_eq!(leader(&cluster), NodeId(2));
    assign(&mut cluster, 2, directory(2).offline_alias());
    assert_eq!(leader(&cluster), NodeId(2));
}

/// Tests that broker 1 leaves the ELR when it reports that its log is shorter than at its clean shutdown.
#[test]
fn a_replica_that_was_reported_as_lost_leaves_the_elr() {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 2, "");
    set_min_isr(&mut cluster, 4, "");
    cluster.create("t", 1, 2);
    cluster.fence_broker(2);
    cluster.fence_broker(1);
    assign(&mut cluster, 1, Uuid::LOST_DIRECTORY);
    assign(&mut cluster, 1, directory(1));
    assert!(!cluster.heartbeat(1).is_fenced);
    assert_eq!(leader(&cluster), NodeId::NONE);
    cluster.heartbeat(2);
    assert_eq!(leader(&cluster), NodeId(2));
}

/// Tests that of two lost replicas, the replica that starts first is elected. Kafka does the same, so electing the other
/// replica could lose records that Kafka keeps.
#[test]
fn the_first_of_two_lost_replicas_to_start_is_elected() {
    for (order, has_failover) in [([1, 2], false), ([2, 1], false), ([1, 2], true), ([2, 1], true)] {
        let mut cluster = with_two_eligible_replicas();
        for broker in order {
            if has_failover {
                cluster.restart();
            }
            assign(&mut cluster, broker, Uuid::LOST_DIRECTORY);
            assign(&mut cluster, broker, directory(broker));
            assert!(!cluster.heartbeat(broker).is_fenced);
        }
        // The heartbeat shows that the broker reports no logs.
        cluster.heartbeat(order[0]);
        crate::connections::advance(&mut cluster, 0);
        assert_eq!(leader(&cluster), NodeId(order[0]));
    }
}

/// A last leader that has only crashed probably has all records, whereas the lost replica is known to lack some.
#[test]
fn a_crashed_last_leader_is_preferred_to_a_lost_replica() {
    for is_elr_disabled in [false, true] {
        let mut cluster = with_two_eligible_replicas();
        assign(&mut cluster, 2, Uuid::LOST_DIRECTORY);
        assign(&mut cluster, 2, directory(2));
        cluster.restart();
        assert_eq!(cluster.controller.lost_replica_candidates_count(), 1);
        if is_elr_disabled {
            set_elr(&mut cluster, 0, 2);
        }
        cluster.heartbeat(2);
        restart_uncleanly(&mut cluster);
        assert_eq!(leader(&cluster), NodeId(1));
    }
}

#[test]
fn neither_of_two_crashed_replicas_replaces_a_last_leader_with_an_empty_disk() {
    for order in [[2, 3], [3, 2]] {
        let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 3, "min.insync.replicas=3");
        cluster.create("t", 1, 3);
        for broker in [3, 2, 1] {
            cluster.fence_broker(broker);
        }
        restart_with_a_new_disk(&mut cluster);
        for broker in order {
            cluster.request(registration(broker, 2));
            assert!(!cluster.heartbeat(broker).is_fenced);
        }
        assert_eq!(leader(&cluster), NodeId::NONE);
    }
}

/// Returns a cluster whose partition is leaderless, with brokers 1 and 2 fenced and in the ELR.
fn with_two_eligible_replicas() -> Cluster {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 2, "");
    set_min_isr(&mut cluster, 4, "");
    cluster.create("t", 1, 2);
    cluster.fence_broker(2);
    cluster.fence_broker(1);
    cluster
}

#[test]
fn a_lost_replica_candidate_is_removed_when_a_leader_is_elected_or_the_topic_is_deleted() {
    for is_deleted in [false, true] {
        let mut cluster = with_two_eligible_replicas();
        assign(&mut cluster, 2, Uuid::LOST_DIRECTORY);
        assign(&mut cluster, 2, directory(2));
        cluster.heartbeat(2);
        assert_eq!(leader(&cluster), NodeId::NONE);
        assert_eq!(cluster.controller.lost_replica_candidates_count(), 1);
        if is_deleted {
            cluster.request(DeleteTopicsRequest {
                topic_names: vec!["t".to_owned()],
                ..Default::default()
            });
        } else {
            cluster.heartbeat(1);
            assert_eq!(leader(&cluster), NodeId(1));
        }
        assert_eq!(
            cluster.controller.lost_replica_candidates_count(),
            0,
            "deleted: {is_deleted}"
        );
    }
}

#[test]
fn a_lost_replica_candidate_is_removed_when_its_records_are_rolled_back() {
    let mut cluster = with_two_eligible_replicas();
    let request = ControllerRequest::new(0, cluster.assign_request(2, 0, Uuid::LOST_DIRECTORY));
    let records = cluster.controller.decide(cluster.now, request).records;
    for (index, record) in (0_i64..).zip(&records) {
        cluster.controller.replay(cluster.next_offset + index, record);
    }
    assert_eq!(cluster.controller.lost_replica_candidates_count(), 1);
    cluster.controller.roll_back_to(cluster.next_offset);
    assert_eq!(cluster.controller.lost_replica_candidates_count(), 0);
}

/// Tests that the last leader leads again after its log was moved to a new disk. If the out-of-sync broker 2 were elected
/// instead, broker 1 would truncate its complete log.
#[test]
fn a_last_leader_whose_log_was_moved_to_a_new_disk_leads_again() {
    let mut cluster = leaderless_after_broker_1(MetadataVersion::V4_3_IV0, 2);
    let mut request = registration(1, 2);
    request.log_dirs = vec![directory(10)];
    cluster.request(request);
    assert!(!cluster.heartbeat(1).is_fenced);
    assign(&mut cluster, 1, directory(10));
    assert_eq!(leader(&cluster), NodeId(1));
}

#[test]
fn the_only_replica_leads_from_a_new_disk() {
    let mut cluster = leaderless_after_broker_1(MetadataVersion::V4_3_IV0, 1);
    restart_with_a_new_disk(&mut cluster);
    assert_eq!(leader(&cluster), NodeId(1));
}

/// Tests that a last leader with an empty disk is not elected, because the other replicas would follow it and truncate all
/// their records.
#[test]
fn a_last_leader_with_an_empty_disk_does_not_lead() {
    for is_fenced_before in [true, false] {
        let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 3, "");
        cluster.create("t", 1, 3);
        cluster.fence_broker(3);
        cluster.fence_broker(2);
        if is_fenced_before {
            cluster.fence_broker(1);
        } else {
            cluster.restart();
        }
        restart_with_a_new_disk(&mut cluster);
        cluster.heartbeat(2);
        cluster.heartbeat(3);
        let partition = cluster.partitions("t").remove(0);
        assert!(partition.contains("leader -1"), "{partition}");
        let last = partition.split("last ").nth(1).unwrap();
        assert!(["2,3", "3,2"].contains(&last), "{partition}");
    }
    let mut cluster = leaderless_after_broker_1(MetadataVersion::V4_3_IV0, 2);
    restart_with_a_new_disk(&mut cluster);
    assert_eq!(leader(&cluster), NodeId(2), "broker 2 has the remaining records");
}

/// Tests that the controller trims whitespace from `min.insync.replicas`, because brokers also trim the value and commit
/// records with two replicas in sync.
#[test]
fn whitespace_in_min_isr_does_not_make_an_incomplete_replica_eligible() {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 3, "");
    cluster.create("t", 1, 3);
    cluster.write(&metadata_records::config(2, "t", "min.insync.replicas", Some(" 2")));
    cluster.fence_broker(3);
    let state = cluster.partitions("t").swap_remove(0);
    assert!(state.ends_with(" isr 1,2 elr  last "), "{state}");
}
