//! Tests assignments to and from the offline alias of a hung disk.

use super::*;

#[test]
fn followers_on_hung_disks_do_not_take_the_isr_below_its_minimum() {
    let mut cluster = Cluster::with_brokers(3, "min.insync.replicas=2");
    cluster.create("t", 1, 3);
    let first_leader = leader(&cluster).0;
    for follower in (1..=3).filter(|broker| *broker != first_leader) {
        assign(&mut cluster, follower, directory(follower).offline_alias());
    }
    let topic = cluster.image().topics.get_by_name("t").unwrap();
    assert!(topic.partitions.values().all(|partition| partition.isr.len() == 2));
}

#[test]
fn the_failover_of_a_hung_disk_is_a_self_healing_event() {
    let mut cluster = Cluster::with_brokers(2, "");
    cluster.create("t", 1, 2);
    let request = ControllerRequest::new(0, cluster.assign_request(1, 0, directory(1).offline_alias()));
    let events = cluster.controller.decide(cluster.now, request).events;
    assert!(events[0].to_string().contains("broker 1 because a disk hangs"));
}

#[test]
fn a_hung_disk_keeps_its_leadership_while_the_successor_may_have_crashed() {
    let mut cluster = Cluster::with_brokers(2, "");
    cluster.create("t", 1, 2);
    let hung = leader(&cluster).0;
    cluster.restart();
    assign(&mut cluster, hung, directory(hung).offline_alias());
    assert_eq!(leader(&cluster).0, hung);
    cluster.heartbeat(3 - hung);
    assign(&mut cluster, hung, directory(hung).offline_alias());
    assert_eq!(leader(&cluster).0, 3 - hung);
}

#[test]
fn leadership_returns_later_after_each_hang() {
    let mut cluster = Cluster::with_brokers(2, "leader.imbalance.check.interval.seconds=1");
    cluster.create("t", 1, 2);
    let preferred = leader(&cluster).0;
    let rejoin = MetadataRecord::PartitionChange(PartitionChangeRecord {
        topic_id: cluster.image().topics.id("t").unwrap(),
        partition_id: 0,
        isr: Some(vec![1, 2]),
        ..Default::default()
    });
    for probation_seconds in [60, 120] {
        assign(&mut cluster, preferred, directory(preferred).offline_alias());
        assign(&mut cluster, preferred, directory(preferred));
        cluster.write(&rejoin);
        for (seconds, has_returned) in [(probation_seconds - 1, false), (3, true)] {
            for _ in 0..seconds {
                crate::connections::advance(&mut cluster, 1_000);
                cluster.heartbeat(1);
                cluster.heartbeat(2);
            }
            assert_eq!(leader(&cluster).0 == preferred, has_returned);
        }
    }
}

/// A Kafka controller can leave a replica under an offline alias in the ISR.
#[test]
fn a_hung_disk_keeps_its_leadership_if_the_other_in_sync_replica_is_offline() {
    let mut cluster = Cluster::started(MetadataVersion::V4_3_IV0, 2, "");
    cluster.create("t", 1, 2);
    let change = PartitionChangeRecord {
        topic_id: cluster.image().topics.id("t").unwrap(),
        partition_id: 0,
        leader: 1,
        replicas: Some(vec![1, 2]),
        directories: Some(vec![directory(1), directory(2).offline_alias()]),
        ..Default::default()
    };
    cluster.write(&MetadataRecord::PartitionChange(change));
    assign(&mut cluster, 1, directory(1).offline_alias());
    assert_eq!(leader(&cluster), NodeId(1));
}

#[test]
fn one_record_assigns_the_alias_shrinks_the_isr_and_starts_a_leader_epoch() {
    for broker in [1, 2] {
        let mut cluster = Cluster::with_brokers(2, "");
        cluster.create("t", 1, 2);
        let registration = |cluster: &Cluster| {
            let topic = cluster.image().topics.get_by_name("t").unwrap();
            klamm_metadata::PartitionRegistration::clone(topic.partitions.values().next().unwrap())
        };
        let before = registration(&cluster);
        let alias = directory(broker).offline_alias();
        // The repeated request changes nothing.
        for _ in 0..2 {
            assign(&mut cluster, broker, alias);
            let after = registration(&cluster);
            assert_eq!(after.partition_epoch.0, before.partition_epoch.0 + 1);
            assert_eq!(after.leader_epoch.0, before.leader_epoch.0 + 1);
            assert_eq!(after.directory(NodeId(broker)), Some(alias));
            assert_eq!((after.leader, after.isr.len()), (NodeId(3 - broker), 1));
        }
    }
}
