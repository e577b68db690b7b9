//! Tests that the cluster stays available and loses no metadata when its nodes are killed or stopped one at a time.

use super::static_cluster;

#[test]
fn metadata_changes_continue_after_the_active_controller_is_killed() {
    let (_dir, mut cluster) = static_cluster(3, "");
    cluster.start_nodes(&[0, 1, 2]);
    cluster.create_topic("before");
    let mut expected = vec!["before"];
    for topic in ["after-0", "after-1"] {
        let previous = cluster.status();
        cluster.nodes[previous.leader].kill();
        cluster.create_topic(topic);
        expected.push(topic);
        expected.sort_unstable();
        let next = cluster.status();
        assert!(
            next.leader != previous.leader && next.epoch > previous.epoch,
            "{previous:?}, then {next:?}"
        );
        cluster.start_nodes(&[previous.leader]);
        cluster.await_topics(previous.leader, &expected);
    }
    for index in 0..3 {
        cluster.await_topics(index, &expected);
    }
}

#[test]
fn partitions_of_a_killed_broker_fail_over_before_its_session_expires() {
    let long_session = "broker.session.timeout.ms=600000\ndefault.replication.factor=3\nnum.partitions=6\n";
    let (_dir, mut cluster) = static_cluster(3, long_session);
    cluster.start_nodes(&[0, 1, 2]);
    cluster.create_topic("t");
    let active = cluster.status().leader;
    let follower = (active + 1) % 3;
    cluster.nodes[follower].kill();
    cluster.await_other_leaders("t", follower);
    // The broker registers although its previous process never shut down cleanly.
    cluster.start_nodes(&[follower]);
    // Kill the active controller's node. The controller that takes over has never had a connection from that node's broker,
    // but must still move its partition leaderships.
    cluster.nodes[active].kill();
    cluster.await_other_leaders("t", active);
}

#[test]
fn a_stopping_active_controller_learns_of_its_successor() {
    let (_dir, mut cluster) = static_cluster(3, "");
    cluster.start_nodes(&[0, 1, 2]);
    let previous = cluster.status();
    let log = cluster.nodes[previous.leader].stop();
    // The stopping node must learn of the new leader, or it would wait for its full timeout.
    let successors: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("the leader of the quorum has changed") && !line.contains("leader=-1"))
        .collect();
    assert_eq!(successors.len(), 1, "{log}");
    let next = cluster.status();
    assert!(
        next.leader != previous.leader && next.epoch > previous.epoch,
        "{next:?}"
    );
}
