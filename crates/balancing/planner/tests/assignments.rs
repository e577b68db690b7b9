//! Plans for the assignment in a reassignment file.

use klamm_planner::{Assignment, Obstacle, Options, Plan, Target, plan_assignment};
use klamm_types::TopicPartition;

use crate::cluster::{Cluster, GIB, LARGE_DISK};

/// Returns a cluster with the partition `t-0` on brokers 1 and 2. Broker 5 has a small and a large disk.
fn cluster() -> Cluster {
    let mut cluster = Cluster::in_racks("abab");
    cluster.add_broker(Some('b'), &[GIB, LARGE_DISK]);
    cluster.add_partition("t", &[1, 2], 10 * GIB);
    cluster
}

fn plan(cluster: &Cluster, topic: &str, replicas: &[(i32, Option<&str>)]) -> Plan {
    let assignment = Assignment {
        partition: TopicPartition::new(topic, 0),
        replicas: Vec::from_iter(replicas.iter().map(|(broker, path)| (*broker, path.map(String::from)))),
    };
    plan_assignment(&cluster.snapshot, &Options::default(), &[assignment])
}

#[test]
fn an_assignment_is_planned_until_it_is_reached() {
    let mut cluster = cluster();
    let replicas = [(5, None), (1, None)];
    let first = plan(&cluster, "t", &replicas);
    assert_eq!(
        (&first.moves[0].to[..], &first.moves[0].copies[0].directory[..]),
        (&[5, 1][..], "/disk1")
    );
    cluster.apply(&first, &Options::default());
    assert_eq!(plan(&cluster, "t", &replicas).moves, []);
}

#[test]
fn an_assignment_that_breaks_a_hard_goal_is_blocked() {
    let mut cluster = cluster();
    cluster.broker(4).is_leaving = true;
    let obstacle = |topic: &str, replicas: &[(i32, Option<&str>)]| {
        let mut plan = plan(&cluster, topic, replicas);
        assert_eq!(plan.moves, []);
        plan.blocked.remove(0).obstacle
    };
    assert_eq!(obstacle("other", &[(1, None), (2, None)]), Obstacle::UnknownPartition);
    assert_eq!(obstacle("t", &[(1, None)]), Obstacle::InvalidReplicas { replicas: 2 });
    for (second, expected) in [
        (1, Obstacle::InvalidReplicas { replicas: 2 }),
        (3, Obstacle::TooFewRacks { racks: 2 }),
        (4, Obstacle::BrokerClosed { broker: 4 }),
        (9, Obstacle::BrokerClosed { broker: 9 }),
    ] {
        assert_eq!(obstacle("t", &[(1, None), (second, None)]), expected);
    }
    let no_space = Obstacle::NoSpace {
        bytes: 10 * GIB,
        limit_percent: 85,
    };
    assert_eq!(obstacle("t", &[(3, None), (5, Some("/disk0"))]), no_space);
    let unknown = Obstacle::DirectoryClosed {
        broker: 5,
        path: "/other".to_owned(),
    };
    assert_eq!(obstacle("t", &[(1, None), (5, Some("/other"))]), unknown);
}

#[test]
fn an_assignment_does_not_make_a_broker_in_maintenance_the_leader() {
    let mut cluster = cluster();
    cluster.broker(2).is_in_maintenance = true;
    let reordering = plan(&cluster, "t", &[(2, None), (1, None)]);
    assert_eq!(reordering.moves, []);
    assert_eq!(reordering.blocked[0].obstacle, Obstacle::BrokerClosed { broker: 2 });

    cluster.add_partition("follower", &[2, 1], GIB).leader = Some(1);
    assert_eq!(plan(&cluster, "follower", &[(2, None), (1, None)]).moves, []);
}

#[test]
fn a_new_replication_factor_spans_the_racks_and_moves_no_replica() {
    let mut cluster = Cluster::in_racks("aabbcc");
    cluster.add_partition("up", &[1], GIB);
    cluster.add_partition("down", &[1, 3, 2], GIB);
    let plan = |topic: &str, factor| {
        let topic = topic.to_owned();
        Target::ReplicationFactor { topic, factor }.plan(&cluster.snapshot, &Options::default())
    };
    let grown = plan("up", 3);
    assert_eq!((&grown.moves[0].to[..], grown.bytes()), (&[1, 4, 5][..], 2 * GIB));
    assert_eq!(plan("down", 2).moves[0].to, [1, 3]);
    assert_eq!(plan("down", 3).moves, []);
    let impossible = plan("up", 7);
    assert_eq!(impossible.moves, []);
    assert_eq!(impossible.blocked[0].obstacle, Obstacle::TooFewBrokers { replicas: 7 });
}
