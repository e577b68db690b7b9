//! Decommissioning of brokers and log directories, and the replacement of dead brokers.

use std::time::Duration;

use klamm_planner::{Note, Obstacle, Options, Reason};

use crate::cluster::{Cluster, GIB, LARGE_DISK, drain};

const HOUR: Duration = Duration::from_secs(3600);

fn obstacles(cluster: &Cluster) -> Vec<Obstacle> {
    let blocked = cluster.plan(&drain()).blocked;
    blocked.into_iter().map(|blocked| blocked.obstacle).collect()
}

#[test]
fn a_drain_does_not_rebalance_the_rest_of_the_cluster() {
    let mut cluster = Cluster::of(4);
    cluster.add_partitions(40, "skewed", &[1], GIB);
    cluster.add_partition("t", &[4], GIB);
    cluster.broker(4).is_leaving = true;
    let plan = cluster.execute(&drain());
    assert_eq!((plan.copies_count(), plan.moves[0].reason), (1, Reason::Decommission));
}

#[test]
fn a_dead_broker_is_replaced_only_after_the_timeout_or_on_request() {
    let mut cluster = Cluster::of(4);
    cluster.add_partitions(4, "t", &[1, 2, 3], GIB);
    cluster.fence(1, HOUR);
    for dead_after in [None, Some(2 * HOUR)] {
        let plan = cluster.plan(&Options {
            dead_after,
            ..Options::default()
        });
        assert_eq!(
            (plan.moves, plan.notes),
            (
                vec![],
                vec![Note::Deferred {
                    broker: 1,
                    state: "fenced"
                }]
            )
        );
    }
    let mut decommissioned = cluster.clone();
    decommissioned.broker(1).is_leaving = true;
    assert_eq!(decommissioned.execute(&drain()).bytes(), 4 * GIB);
    let plan = cluster.execute(&Options {
        dead_after: Some(HOUR),
        ..Options::default()
    });
    assert!(plan.moves.iter().all(|planned| planned.reason == Reason::DeadBroker));
    assert_eq!([cluster.replicas(), decommissioned.replicas()], [[0, 4, 4, 4]; 2]);
}

#[test]
fn a_partition_whose_only_replica_is_dead_blocks_no_other_partition() {
    let mut cluster = Cluster::of(3);
    cluster.add_partition("lost", &[1], GIB);
    cluster.add_partition("t", &[1, 2], GIB);
    cluster.fence(1, HOUR);
    cluster.broker(1).is_leaving = true;
    assert_eq!(obstacles(&cluster), [Obstacle::NoLeader]);
    assert_eq!(cluster.execute(&drain()).moves.len(), 1);
}

#[test]
fn too_few_brokers_are_reported() {
    let mut cluster = Cluster::of(3);
    cluster.add_partition("t", &[1, 2, 3], GIB);
    cluster.broker(3).is_leaving = true;
    assert_eq!(obstacles(&cluster), [Obstacle::TooFewBrokers { replicas: 3 }]);
}

#[test]
fn a_partition_that_is_already_moving_away_is_awaited() {
    let mut cluster = Cluster::of(3);
    cluster.add_partition("t", &[1, 2], GIB);
    cluster.start_reassignment(0, 3, 0);
    cluster.broker(2).is_leaving = true;
    assert_eq!(obstacles(&cluster), [Obstacle::AlreadyMoving]);
}

#[test]
fn a_partition_that_would_reject_writes_during_its_move_stays() {
    let mut cluster = Cluster::of(2);
    (0..4).for_each(|_| cluster.add_partition("t", &[1], GIB).min_isr = 2);
    let plan = cluster.plan(&Options::default());
    assert!(plan.moves.is_empty() && matches!(plan.notes[..], [Note::MinIsrAboveReplicas { count: 4, .. }]));
    cluster.broker(1).is_leaving = true;
    assert_eq!(
        obstacles(&cluster),
        vec![Obstacle::MinIsrAboveReplicas { replicas: 1 }; 4]
    );
}

#[test]
fn two_leaving_replicas_of_a_partition_move_in_one_reassignment() {
    let mut cluster = Cluster::of(5);
    cluster.add_partition("t", &[1, 4, 5], GIB);
    [4, 5].into_iter().for_each(|id| cluster.broker(id).is_leaving = true);
    assert_eq!(cluster.execute(&drain()).moves.len(), 1);
    assert_eq!(cluster.replicas(), [1, 1, 1, 0, 0]);
}

#[test]
fn cordoned_brokers_and_brokers_in_maintenance_receive_nothing() {
    let mut cluster = Cluster::of(4);
    cluster.add_partitions(6, "t", &[1], GIB);
    cluster.broker(1).is_leaving = true;
    cluster.broker(2).directories[0].is_cordoned = true;
    cluster.broker(3).is_in_maintenance = true;
    cluster.execute(&drain());
    assert_eq!(cluster.replicas(), [0, 0, 0, 6]);
}

#[test]
fn a_log_directory_drains_to_its_own_broker_first() {
    let mut cluster = Cluster::default();
    cluster.add_broker(None, &[LARGE_DISK, 40 * GIB]);
    cluster.add_broker(None, &[LARGE_DISK]);
    cluster.add_partitions(5, "t", &[1], 10 * GIB);
    cluster.broker(1).directories[0].is_leaving = true;
    cluster.execute(&Options {
        goals: Vec::new(),
        ..drain()
    });
    assert_eq!((cluster.used_gib(1), cluster.used_gib(2)), (vec![0, 30], vec![20]));
}
