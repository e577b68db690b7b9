//! Leader counts, client traffic and maintenance.

use klamm_planner::{Obstacle, Options, Reason, Scope};

use crate::cluster::{Cluster, GIB};

fn leaders_only() -> Options {
    Options {
        scope: Scope::Leaders,
        ..Options::default()
    }
}

#[test]
fn leaders_are_balanced_without_copies() {
    let mut cluster = Cluster::of(3);
    cluster.add_partitions(9, "t", &[1, 2, 3], GIB);
    let plan = cluster.execute(&Options::default());
    assert_eq!((plan.moves.len(), plan.bytes(), cluster.leaders()), (6, 0, vec![3; 3]));
}

#[test]
fn leadership_passes_through_a_broker_that_is_already_at_the_mean() {
    let mut cluster = Cluster::of(3);
    cluster.add_partitions(4, "t", &[1, 2], 0);
    cluster.add_partitions(2, "t", &[2, 3], 0);
    cluster.execute(&leaders_only());
    assert_eq!(cluster.leaders(), [2; 3]);
}

#[test]
fn a_preferred_leader_is_elected_only_when_it_is_in_sync() {
    let mut cluster = Cluster::of(2);
    cluster.add_partition("t", &[1, 2], GIB).leader = Some(2);
    assert_eq!(
        cluster.plan(&Options::default()).moves[0].reason,
        Reason::PreferredLeader
    );
    cluster.change_replica(0, 0, |replica| replica.is_in_sync = false);
    assert_eq!(cluster.plan(&Options::default()).moves, []);
}

#[test]
fn busy_and_quiet_partitions_exchange_their_leaders() {
    let mut cluster = Cluster::of(2);
    (0..4).for_each(|_| cluster.add_partition("busy", &[1, 2], GIB).traffic = 10 << 20);
    cluster.add_partitions(4, "quiet", &[2, 1], GIB);
    let plan = cluster.execute(&Options::default());
    assert_eq!(
        (plan.bytes(), cluster.traffic(), cluster.leaders()),
        (0, vec![20 << 20; 2], vec![4; 2])
    );
}

#[test]
fn a_broker_in_maintenance_keeps_its_replicas_and_leads_nothing() {
    let mut cluster = Cluster::of(3);
    for replicas in [[1, 2, 3], [2, 3, 1], [3, 1, 2]].repeat(4) {
        cluster.add_partition("t", &replicas, GIB);
    }
    cluster.broker(1).is_in_maintenance = true;
    assert_eq!(cluster.execute(&Options::default()).bytes(), 0);
    assert_eq!(cluster.leaders(), [0, 6, 6]);
    assert_eq!(cluster.plan(&Options::default()).moves, []);
    cluster.broker(1).is_in_maintenance = false;
    cluster.execute(&leaders_only());
    assert_eq!(cluster.leaders(), [4; 3]);
}

#[test]
fn maintenance_reports_the_partitions_that_no_other_broker_can_lead() {
    let mut cluster = Cluster::of(2);
    cluster.add_partition("lagging", &[1, 2], GIB).replicas[1].is_in_sync = false;
    cluster.add_partition("single", &[1], GIB);
    cluster.broker(1).is_in_maintenance = true;
    let plan = cluster.plan(&leaders_only());
    let obstacles = Vec::from_iter(plan.blocked.into_iter().map(|blocked| blocked.obstacle));
    assert_eq!(
        (plan.moves, obstacles),
        (vec![], vec![Obstacle::NoInSyncLeader, Obstacle::NoOtherLeader])
    );
}

#[test]
fn a_saved_order_is_restored_once_its_leader_is_back_in_service() {
    let mut cluster = Cluster::of(4);
    let name = cluster.add_partition("t", &[4, 2, 1], GIB).name.clone();
    cluster.snapshot.saved_orders.insert(name, vec![1, 3, 2]);
    for (is_in_maintenance, is_in_sync, expected) in [
        (true, true, None),
        (false, false, None),
        (false, true, Some(vec![1, 2, 4])),
    ] {
        cluster.broker(1).is_in_maintenance = is_in_maintenance;
        cluster.change_replica(0, 2, |replica| replica.is_in_sync = is_in_sync);
        assert_eq!(
            cluster.execute(&leaders_only()).moves.pop().map(|planned| planned.to),
            expected
        );
    }
    assert_eq!(cluster.plan(&leaders_only()).moves, []);
}
