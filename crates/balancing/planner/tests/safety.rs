//! The rules for starting and cancelling moves in a cluster that has changed since the plan was made.

use std::time::Duration;

use klamm_planner::safety::{self, Pause, Reservations};
use klamm_planner::{BrokerState, Move, Obstacle, Reason, ReplicaCopy};
use klamm_types::TopicPartition;

use crate::cluster::{Cluster, GIB};

/// Returns a cluster with two partitions of 50 GiB on brokers 1 to 3, and a disk of 100 GiB on broker 4.
fn cluster() -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.add_broker(None, &[100 * GIB]);
    cluster.add_partitions(2, "t", &[1, 2, 3], 50 * GIB);
    cluster
}

fn move_to_broker_4(partition: i32, source: i32) -> Move {
    Move {
        partition: TopicPartition::new("t", partition),
        from: vec![1, 2, 3],
        to: Vec::from([1, 2, 3].map(|broker| if broker == source { 4 } else { broker })),
        copies: vec![ReplicaCopy {
            source,
            target: 4,
            directory: "/disk0".to_owned(),
            bytes: GIB,
        }],
        reason: Reason::Replicas,
    }
}

fn admit(cluster: &Cluster, planned: &Move) -> Result<(), Obstacle> {
    safety::admit(
        &cluster.snapshot,
        planned,
        &mut Reservations::of_ongoing_moves(&cluster.snapshot),
        85,
    )
}

fn disk_full(limit_percent: u8) -> Obstacle {
    Obstacle::DiskFull {
        broker: 4,
        path: "/disk0".to_owned(),
        limit_percent,
    }
}

#[test]
fn a_move_needs_space_for_the_current_size_and_for_the_other_moves() {
    let mut cluster = cluster();
    let mut reservations = Reservations::default();
    let mut admit_next = |partition| {
        safety::admit(
            &cluster.snapshot,
            &move_to_broker_4(partition, 3),
            &mut reservations,
            85,
        )
    };
    assert_eq!([admit_next(0), admit_next(1)], [Ok(()), Err(disk_full(85))]);
    cluster.start_reassignment(0, 4, 0);
    assert_eq!(admit(&cluster, &move_to_broker_4(0, 3)), Err(Obstacle::AlreadyMoving));
    assert_eq!(admit(&cluster, &move_to_broker_4(1, 3)), Err(disk_full(85)));
}

#[test]
fn a_move_does_not_start_after_its_partition_or_target_has_changed() {
    let check = |change: fn(&mut Cluster), expected: Obstacle| {
        let mut cluster = cluster();
        change(&mut cluster);
        assert_eq!(admit(&cluster, &move_to_broker_4(0, 3)), Err(expected));
    };
    check(
        |cluster| cluster.snapshot.partitions[0].replicas.reverse(),
        Obstacle::Outdated,
    );
    check(
        |cluster| cluster.snapshot.partitions.clear(),
        Obstacle::UnknownPartition,
    );
    check(
        |cluster| cluster.snapshot.partitions[0].leader = None,
        Obstacle::NoLeader,
    );
    check(
        |cluster| cluster.fence(4, Duration::ZERO),
        Obstacle::BrokerDown { broker: 4 },
    );
    check(
        |cluster| cluster.broker(1).state = BrokerState::Unreachable,
        Obstacle::BrokerDown { broker: 1 },
    );
    check(
        |cluster| cluster.broker(4).is_leaving = true,
        Obstacle::BrokerClosed { broker: 4 },
    );
    check(
        |cluster| cluster.broker(4).is_in_maintenance = true,
        Obstacle::BrokerClosed { broker: 4 },
    );
}

#[test]
fn below_min_isr_only_a_replica_that_is_out_of_sync_is_replaced() {
    let mut cluster = cluster();
    [1, 2]
        .into_iter()
        .for_each(|position| cluster.change_replica(0, position, |replica| replica.is_in_sync = false));
    assert_eq!(
        admit(&cluster, &move_to_broker_4(0, 1)),
        Err(Obstacle::MinIsr { in_sync: 1, min: 2 })
    );
    assert_eq!(admit(&cluster, &move_to_broker_4(0, 3)), Ok(()));
}

#[test]
fn a_move_is_not_cancelled_if_the_isr_needs_its_new_replica() {
    let mut cluster = cluster();
    cluster.start_reassignment(0, 4, 0);
    cluster.fence(2, Duration::ZERO);
    cluster.fence(3, Duration::ZERO);
    assert_eq!(safety::check_cancellation(&cluster.snapshot.partitions[0]), Ok(()));
    cluster.change_replica(0, 2, |replica| replica.is_in_sync = true);
    let outcome = safety::check_cancellation(&cluster.snapshot.partitions[0]);
    assert_eq!(outcome, Err(Obstacle::MinIsr { in_sync: 1, min: 2 }));
}

#[test]
fn a_stalled_move_names_its_cause() {
    let mut cluster = cluster();
    cluster.start_reassignment(0, 4, 0);
    let diagnose = |cluster: &Cluster| safety::diagnose(&cluster.snapshot, &cluster.snapshot.partitions[0], 95);
    assert_eq!(diagnose(&cluster), None);
    cluster.add_partition("unrelated", &[4], 96 * GIB);
    assert_eq!(diagnose(&cluster), Some(disk_full(95)));
    cluster.fence(4, Duration::ZERO);
    assert_eq!(diagnose(&cluster), Some(Obstacle::BrokerDown { broker: 4 }));
}

#[test]
fn an_outage_pauses_all_moves() {
    let mut cluster = cluster();
    cluster.fence(1, Duration::ZERO);
    cluster.fence(4, Duration::ZERO);
    assert_eq!(
        safety::check_brokers_down(&cluster.snapshot, 30),
        None,
        "broker 4 has no replicas"
    );
    cluster.fence(2, Duration::ZERO);
    let pause = Pause::BrokersDown {
        brokers: vec![1, 2],
        total: 3,
    };
    assert_eq!(safety::check_brokers_down(&cluster.snapshot, 30), Some(pause));
    assert_eq!(safety::check_offline_partitions(&cluster.snapshot), None);
    cluster.fence(3, Duration::ZERO);
    let pause = safety::check_offline_partitions(&cluster.snapshot).unwrap();
    assert_eq!(pause.to_string(), "2 partitions are offline, including t-0");
}
