//! Tests unregistering a broker that is an eligible leader replica (ELR).

use klamm_metadata::MetadataVersion;
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::{
    ElectLeadersRequest, UnregisterBrokerRecord, UnregisterBrokerRequest, UnregisterBrokerResponse,
};

use crate::cluster::{Cluster, registration};

/// Returns a cluster with a leaderless partition on brokers 1 and 2. Both replicas are eligible, and broker 1 is the last
/// known leader.
fn leaderless() -> Cluster {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 2, "min.insync.replicas=2\n");
    cluster.create("t", 1, 2);
    cluster.fence_broker(2);
    cluster.fence_broker(1);
    assert_eq!(state(&cluster), "leader -1 elr 1,2 last 1");
    cluster
}

fn state(cluster: &Cluster) -> String {
    let line = &cluster.partitions("t")[0];
    let leader = line.split(' ').nth(2).unwrap();
    format!("leader {leader} elr {}", line.split_once(" elr ").unwrap().1)
}

fn unregister(cluster: &mut Cluster, broker_id: i32) {
    let response: UnregisterBrokerResponse = cluster.request_response(UnregisterBrokerRequest {
        broker_id,
        ..Default::default()
    });
    assert_eq!(response.error_code, 0);
}

fn restart_uncleanly(cluster: &mut Cluster, broker: i32) {
    cluster.request(registration(broker, 2));
    assert!(!cluster.heartbeat(broker).is_fenced);
}

#[test]
fn the_last_known_leader_is_elected_when_the_only_eligible_replica_is_unregistered() {
    let mut cluster = leaderless();
    restart_uncleanly(&mut cluster, 1);
    assert_eq!(state(&cluster), "leader -1 elr 2 last 1");
    unregister(&mut cluster, 2);
    assert_eq!(state(&cluster), "leader 1 elr  last ");
}

#[test]
fn the_last_known_leader_does_not_wait_for_a_broker_that_was_unregistered_earlier() {
    let mut cluster = leaderless();
    unregister(&mut cluster, 2);
    assert_eq!(state(&cluster), "leader -1 elr 1 last 1");
    restart_uncleanly(&mut cluster, 1);
    assert_eq!(state(&cluster), "leader 1 elr  last ");
}

/// Tests that an unregistered broker is removed from an ELR in which an Apache Kafka controller has left it.
#[test]
fn an_unregistered_broker_that_another_controller_left_eligible_is_removed() {
    let mut cluster = leaderless();
    cluster.write(&MetadataRecord::UnregisterBroker(UnregisterBrokerRecord {
        broker_id: 2,
        broker_epoch: cluster.epoch(2).0,
        ..Default::default()
    }));
    restart_uncleanly(&mut cluster, 1);
    assert_eq!(state(&cluster), "leader 1 elr  last ");
}

#[test]
fn an_unregistered_follower_does_not_become_eligible() {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 2, "min.insync.replicas=2\n");
    cluster.create("t", 1, 2);
    unregister(&mut cluster, 2);
    assert_eq!(state(&cluster), "leader 1 elr  last ");
}

/// Tests that no replica automatically replaces an unregistered last known leader, because Apache Kafka elects that broker
/// if it registers again.
#[test]
fn only_an_operator_replaces_an_unregistered_last_known_leader() {
    for is_forced in [false, true] {
        let mut cluster = leaderless();
        restart_uncleanly(&mut cluster, 2);
        unregister(&mut cluster, 1);
        assert_eq!(state(&cluster), "leader -1 elr  last 1");
        if is_forced {
            cluster.request(ElectLeadersRequest {
                election_type: 1,
                topic_partitions: None,
                ..Default::default()
            });
            assert_eq!(state(&cluster), "leader 2 elr  last ");
        } else {
            restart_uncleanly(&mut cluster, 1);
            assert_eq!(state(&cluster), "leader 1 elr  last ");
        }
    }
}
