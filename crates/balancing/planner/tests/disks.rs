//! Disk capacity and disk usage, per broker and per log directory.

use klamm_planner::{Goal, Note, Obstacle, Options, Reason};

use crate::cluster::{Cluster, GIB, LARGE_DISK, drain, only};

fn with_disks(brokers: &[&[u64]]) -> Cluster {
    let mut cluster = Cluster::default();
    for disks in brokers {
        cluster.add_broker(None, &Vec::from_iter(disks.iter().map(|gib| gib * GIB)));
    }
    cluster
}

#[test]
fn a_drain_fills_no_log_directory_although_the_broker_has_space_in_total() {
    let mut cluster = with_disks(&[&[1000], &[30, 100]]);
    cluster.add_partitions(10, "t", &[1], 10 * GIB);
    cluster.broker(1).is_leaving = true;
    assert_eq!(cluster.execute(&drain()).blocked, []);
    assert_eq!(cluster.used_gib(2), [20, 80]);
}

#[test]
fn the_bytes_that_an_ongoing_move_will_copy_count_as_used() {
    let mut cluster = with_disks(&[&[1000], &[100], &[1000]]);
    cluster.add_partition("moving", &[3], 70 * GIB);
    cluster.start_reassignment(0, 2, GIB);
    cluster.add_partition("t", &[1, 3], 20 * GIB);
    cluster.broker(1).is_leaving = true;
    let plan = cluster.plan(&drain());
    assert_eq!(plan.moves, []);
    assert_eq!(
        plan.blocked[0].obstacle,
        Obstacle::NoSpace {
            bytes: 20 * GIB,
            limit_percent: 85
        }
    );
}

#[test]
fn a_compacted_partition_needs_the_space_of_its_leader() {
    let mut cluster = with_disks(&[&[1000], &[1000], &[50], &[1000]]);
    cluster.add_partition("compacted", &[2, 1], 60 * GIB);
    cluster.change_replica(0, 1, |replica| replica.bytes = GIB);
    cluster.add_partition("other", &[4], 500 * GIB);
    cluster.broker(1).is_leaving = true;
    let plan = cluster.execute(&drain());
    assert_eq!(
        (plan.moves[0].added_brokers().next(), plan.moves[0].bytes()),
        (Some(4), 60 * GIB)
    );
}

#[test]
fn each_compacted_replica_counts_with_its_own_size() {
    let mut cluster = Cluster::of(2);
    cluster.add_partition("compacted", &[1, 2], GIB);
    cluster.change_replica(0, 1, |replica| replica.bytes = 40 * GIB);
    let plan = cluster.plan(&Options::default());
    assert_eq!(
        Vec::from_iter(plan.brokers.iter().map(|broker| broker.after.bytes)),
        [GIB, 40 * GIB]
    );
}

#[test]
fn one_full_disk_is_relieved_without_balancing_the_cluster() {
    let mut cluster = with_disks(&[&[100], &[100], &[1000]]);
    for broker in [1, 2] {
        for gib in [40, 30, 12, 6, 4] {
            cluster.add_partition("t", &[broker], gib * GIB);
        }
    }
    let options = Options {
        goals: vec![Goal::Capacity],
        relieved_broker: Some(1),
        ..Options::default()
    };
    let plan = cluster.execute(&options);
    assert_eq!((plan.moves.len(), plan.moves[0].reason), (1, Reason::DiskFull));
    assert_eq!(cluster.bytes(), [80 * GIB, 92 * GIB, 12 * GIB]);
    assert_eq!(cluster.plan(&options).moves, []);
}

#[test]
fn a_disk_is_not_relieved_again_before_the_moved_replicas_are_deleted() {
    let mut cluster = with_disks(&[&[100], &[1000]]);
    cluster.add_partitions(8, "t", &[1], 10 * GIB);
    let options = only(Goal::Capacity);
    cluster.broker(1).directories[0].space.as_mut().unwrap().used += 10 * GIB;
    assert_eq!(cluster.plan(&options).moves.len(), 1);
    cluster.broker(1).directories[0].deleted_bytes = 10 * GIB;
    assert_eq!(cluster.plan(&options).moves, []);
}

#[test]
fn a_full_disk_is_relieved_within_its_broker_if_possible() {
    let mut cluster = with_disks(&[&[100, 100], &[1000]]);
    cluster.add_partitions(9, "t", &[1], 10 * GIB);
    cluster.execute(&only(Goal::Capacity));
    assert_eq!(cluster.used_gib(1), [80, 10]);
}

#[test]
fn a_disk_that_cannot_be_relieved_is_reported() {
    let mut cluster = with_disks(&[&[100], &[100]]);
    cluster.add_partition("t", &[1], 90 * GIB);
    let plan = cluster.plan(&Options::default());
    assert_eq!(plan.moves, []);
    assert_eq!(
        plan.notes,
        [Note::DiskStaysFull {
            broker: 1,
            path: "/disk0".to_owned(),
            limit_percent: 85
        }]
    );
}

#[test]
fn a_broker_that_stays_empty_because_of_its_disk_is_reported() {
    let mut cluster = with_disks(&[&[100], &[100]]);
    cluster.add_partitions(6, "t", &[1], GIB);
    cluster.broker(2).directories[0].space.as_mut().unwrap().used = 82 * GIB;
    let plan = cluster.plan(&Options::default());
    let note = Note::NoSpace {
        broker: 2,
        target_percent: 80,
        other_bytes: 82 * GIB,
    };
    assert!(plan.moves.is_empty() && plan.lacks_space());
    assert_eq!(plan.notes, [note]);
}

#[test]
fn a_disk_below_the_target_that_fits_no_further_replica_is_reported() {
    let mut cluster = with_disks(&[&[200], &[200], &[200]]);
    cluster.add_partitions(12, "t", &[1, 2], 12 * GIB);
    cluster.broker(3).directories[0].space.as_mut().unwrap().used = 96 * GIB;
    let note = Note::NoSpace {
        broker: 3,
        target_percent: 80,
        other_bytes: 96 * GIB,
    };
    assert_eq!(
        (cluster.converge(&Options::default()).notes, cluster.replicas()[2]),
        (vec![note], 5)
    );
}

#[test]
fn nearly_full_disks_do_not_obstruct_a_balanced_cluster() {
    let mut cluster = with_disks(&[&[100], &[100]]);
    [1, 2]
        .into_iter()
        .for_each(|id| _ = cluster.add_partition("t", &[id], 79 * GIB));
    assert!(!cluster.plan(&Options::default()).is_obstructed());
}

#[test]
fn a_new_log_directory_receives_its_share() {
    let mut cluster = with_disks(&[&[1000, 2000]]);
    cluster.add_partitions(30, "t", &[1], 10 * GIB);
    cluster.execute(&Options::default());
    assert_eq!(cluster.used_gib(1), [100, 200]);
}

#[test]
fn large_and_small_replicas_are_swapped_when_the_counts_are_already_equal() {
    let mut cluster = Cluster::of(2);
    for (broker, gib) in [(1, 100), (2, 1)] {
        cluster.add_partitions(4, "t", &[broker], gib * GIB);
    }
    cluster.execute(&Options::default());
    assert_eq!((cluster.bytes(), cluster.replicas()), (vec![202 * GIB; 2], vec![4; 2]));
}

#[test]
fn a_small_difference_in_size_is_not_worth_a_move() {
    let mut cluster = Cluster::of(2);
    for (broker, bytes) in [(1, GIB / 8), (2, 0)] {
        cluster.add_partitions(4, "t", &[broker], bytes);
    }
    assert_eq!(cluster.plan(&Options::default()).moves, []);
}

#[test]
fn an_idle_broker_without_any_figures_receives_its_share() {
    let mut cluster = Cluster::of(3);
    cluster.add_partitions(12, "idle", &[1, 2, 3], 0);
    cluster.add_broker(None, &[LARGE_DISK]);
    cluster.broker(4).directories[0].space = None;
    cluster.execute(&Options::default());
    assert_eq!((cluster.replicas(), cluster.leaders()), (vec![9; 4], vec![3; 4]));
}

#[test]
fn excluded_topics_stay_unless_their_broker_leaves() {
    let mut cluster = Cluster::of(2);
    for topic in ["audit-a", "audit-b", "orders"] {
        cluster.add_partitions(4, topic, &[1], GIB);
    }
    let excluded_topics = vec!["audit-*".to_owned()];
    let plan = cluster.execute(&Options {
        excluded_topics: excluded_topics.clone(),
        ..Options::default()
    });
    assert!(!plan.moves.is_empty());
    assert!(
        plan.moves
            .iter()
            .all(|planned| planned.partition.topic.as_str() == "orders")
    );
    cluster.broker(1).is_leaving = true;
    cluster.execute(&Options {
        excluded_topics,
        ..drain()
    });
    assert_eq!(cluster.replicas(), [0, 12]);
}
