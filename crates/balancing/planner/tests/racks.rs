//! Rack diversity.

use std::time::Duration;

use klamm_planner::{Goal, Note, Obstacle, Options, Reason};

use crate::cluster::{Cluster, GIB, drain, only};

#[test]
fn replicas_in_one_rack_are_spread() {
    let mut cluster = Cluster::in_racks("aaabc");
    cluster.add_partition("t", &[1, 2, 3], GIB);
    let plan = cluster.execute(&Options::default());
    assert_eq!(
        (plan.moves[0].reason, plan.copies_count(), cluster.racks(0)),
        (Reason::Racks, 2, 3)
    );
}

#[test]
fn a_cluster_with_fewer_racks_than_replicas_is_balanced_and_drained() {
    let mut cluster = Cluster::in_racks("ababab");
    cluster.add_partitions(12, "t", &[1, 2, 3], GIB);
    assert_eq!(cluster.execute(&Options::default()).blocked, []);
    assert_eq!(cluster.replicas(), [6; 6]);
    cluster.broker(1).is_leaving = true;
    assert_eq!(cluster.execute(&drain()).blocked, []);
    assert!((0..12).all(|partition| cluster.racks(partition) == 2));
}

#[test]
fn the_extra_replica_of_an_ongoing_move_is_no_violation() {
    let mut cluster = Cluster::in_racks("abcc");
    cluster.add_partition("moving", &[1, 2, 3], GIB);
    cluster.start_reassignment(0, 4, 0);
    let plan = cluster.plan(&Options::default());
    assert_eq!((plan.moves, plan.blocked), (vec![], vec![]));
}

#[test]
fn the_last_broker_of_a_rack_leaves_only_on_explicit_request() {
    let mut cluster = Cluster::in_racks("abca");
    cluster.add_partition("t", &[1, 2, 3], GIB);
    cluster.broker(3).is_leaving = true;
    let plan = cluster.plan(&drain());
    assert_eq!(
        (plan.moves, &plan.blocked[0].obstacle),
        (vec![], &Obstacle::TooFewRacks { racks: 3 })
    );
    cluster.execute(&Options {
        allows_fewer_racks: true,
        ..drain()
    });
    assert_eq!(cluster.replicas(), [1, 1, 0, 1]);
}

#[test]
fn a_dead_replica_is_replaced_even_if_its_rack_has_no_other_broker() {
    let mut cluster = Cluster::in_racks("abca");
    cluster.add_partition("t", &[1, 2, 3], GIB);
    cluster.fence(3, Duration::ZERO);
    cluster.broker(3).is_leaving = true;
    cluster.execute(&drain());
    assert_eq!(cluster.replicas(), [1, 1, 0, 1]);
}

#[test]
fn racks_are_not_repaired_while_a_broker_has_none() {
    let mut cluster = Cluster::in_racks("aabb");
    cluster.broker(4).rack = None;
    cluster.add_partition("t", &[1, 2], GIB);
    let plan = cluster.plan(&only(Goal::Racks));
    assert_eq!(
        (plan.moves, plan.notes),
        (vec![], vec![Note::MissingRack { broker: 4 }])
    );
}

#[test]
fn a_replica_on_a_broker_that_is_down_does_not_cover_its_rack() {
    let mut cluster = Cluster::in_racks("aabb");
    cluster.broker(2).directories[0].space.as_mut().unwrap().total = 10 * GIB;
    cluster.add_partition("t", &[1, 2, 3], 9 * GIB);
    cluster.fence(1, Duration::ZERO);
    assert_eq!(cluster.plan(&Options::default()).moves, []);
}
