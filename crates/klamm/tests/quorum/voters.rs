//! Tests adding and removing voters while the quorum is running (KIP-853).

use klamm_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use klamm_testkit::{ClusterNode, ConnectionOptions, failure_output, output};

use super::dynamic_cluster;
use crate::assertions::AssertText;
use crate::process::{klamm, success_output, words};

#[test]
fn voters_are_added_removed_and_replaced() {
    let (_dir, mut cluster) = dynamic_cluster(3, "");
    cluster.start_nodes(&[0]);
    cluster.create_topic("a");
    cluster.start_nodes(&[1, 2]);
    let ids: Vec<String> = (0..3).map(|index| cluster.nodes[index].directory_id()).collect();
    cluster.await_voters(&[0]);

    // Add one voter through the leader, and one through a controller that is not a voter.
    let expected = format!(
        "Added controller 2 with directory id {} and endpoints: CONTROLLER://{}\n",
        ids[1],
        cluster.nodes[1].controller()
    );
    assert_eq!(success_output(&cluster.add_voter(1, 0)), expected);
    cluster.await_voters(&[0, 1]);
    success_output(&cluster.add_voter(2, 2));
    cluster.await_voters(&[0, 1, 2]);
    let again = failure_output(&cluster.add_voter(2, 0));
    assert!(
        again.starts_with("org.apache.kafka.common.errors.DuplicateVoterException: The voter id for ReplicaKey(id=3,"),
        "{again}"
    );

    // Remove the leader from the voters. The remaining voters must elect a new leader.
    let previous = cluster.status();
    let removed = success_output(&cluster.remove_voter(previous.leader, &ids[previous.leader]));
    let id = previous.leader + 1;
    let directory = &ids[previous.leader];
    let expected = format!("Removed KRaft controller {id} with directory id {directory}\n");
    assert_eq!(removed, expected);
    assert_reports_an_active_controller(&cluster.nodes[previous.leader].controller());
    let rest: Vec<usize> = (0..3).filter(|index| *index != previous.leader).collect();
    let next = cluster.await_voters(&rest);
    assert!(
        next.leader != previous.leader && next.epoch > previous.epoch,
        "{next:?}"
    );
    cluster.create_topic("b");
    let unknown = failure_output(&cluster.remove_voter(previous.leader, &ids[previous.leader]));
    unknown.assert_contains("VoterNotFoundException: Cannot remove voter ReplicaKey(");
    success_output(&cluster.add_voter(previous.leader, next.leader));
    let status = cluster.await_voters(&[0, 1, 2]);

    // Wipe a voter's disk. The restarted node has the same node ID but a new directory ID, so the quorum treats it as a
    // different replica.
    let lost = (0..3).find(|index| *index != status.leader).unwrap();
    cluster.nodes[lost].kill();
    cluster.nodes[lost].wipe(&["--no-initial-controllers"]);
    cluster.start_nodes(&[lost]);
    assert_ne!(cluster.nodes[lost].directory_id(), ids[lost]);
    let duplicate = failure_output(&cluster.add_voter(lost, status.leader));
    duplicate.assert_contains("DuplicateVoterException");
    success_output(&cluster.remove_voter(lost, &ids[lost]));
    success_output(&cluster.add_voter(lost, status.leader));
    let status = cluster.await_voters(&[0, 1, 2]);

    // The node with the new disk is a voter now, so it forms a majority with the leader while the third voter is down.
    let other = (0..3).find(|index| *index != lost && *index != status.leader).unwrap();
    cluster.nodes[other].kill();
    cluster.create_topic("c");
    cluster.start_nodes(&[other]);
    for index in 0..3 {
        cluster.await_topics(index, &["a", "b", "c"]);
    }
}

#[test]
fn a_change_of_the_voter_set_is_logged() {
    let (_dir, mut cluster) = dynamic_cluster(2, "");
    cluster.start_nodes(&[0]);
    cluster.start_nodes(&[1]);
    success_output(&cluster.add_voter(1, 0));
    cluster.await_voters(&[0, 1]);
    let log = cluster.nodes[1].stop();
    log.assert_contains("the voter set of the quorum has changed voters=\"1,2\"");
}

#[test]
fn controllers_join_automatically() {
    let (_dir, mut cluster) = dynamic_cluster(3, "controller.quorum.auto.join.enable=true\n");
    cluster.start_nodes(&[0, 1, 2]);
    let status = cluster.await_voters(&[0, 1, 2]);
    cluster.create_topic("a");
    // When a voter returns with an empty disk, its old voter entry is removed and it joins the quorum again.
    let lost = (0..3).find(|index| *index != status.leader).unwrap();
    cluster.nodes[lost].kill();
    cluster.nodes[lost].wipe(&["--no-initial-controllers"]);
    cluster.start_nodes(&[lost]);
    cluster.await_voters(&[0, 1, 2]);
    cluster.await_topics(lost, &["a"]);
}

#[test]
fn an_unregistered_controller_does_not_block_feature_updates() {
    let extra = "controller.quorum.auto.join.enable=true\n";
    let (_dir, mut cluster) = dynamic_cluster(3, extra);
    cluster.start_nodes(&[0, 1, 2]);
    cluster.await_voters(&[0, 1, 2]);
    // Restart all nodes, so that each controller knows all three voters from the moment it starts.
    cluster.nodes.iter_mut().for_each(ClusterNode::kill);
    cluster.start_nodes(&[0, 1, 2]);
    let leader = cluster.status().leader;
    let removed = (0..3).find(|index| *index != leader).unwrap();
    cluster.nodes[removed].kill();
    success_output(&cluster.remove_voter(removed, &cluster.nodes[removed].directory_id()));
    cluster.nodes[leader].run_tool(&format!("cluster unregister-controller --id {}", removed + 1));
    let changed = cluster.nodes[leader].run_tool("features downgrade --feature share.version=0");
    changed.assert_contains("share.version");
}

#[test]
fn a_removed_voter_is_unregistered_on_request() {
    let (_dir, mut cluster) = dynamic_cluster(3, "");
    cluster.start_nodes(&[0]);
    cluster.create_topic("a");
    cluster.start_nodes(&[1, 2]);
    for index in [1, 2] {
        success_output(&cluster.add_voter(index, 0));
        cluster.await_voters(&[0, 1, 2][..=index]);
    }
    let controller = cluster.nodes[0].controller();
    // A controller registers in the background, and is listed only after its registration.
    cluster.status_when(|_| {
        let listed = output(klamm().args(["cluster", "api-versions", "--bootstrap-controller", &controller]));
        listed.contains("(id: 3 rack: null isFenced: false) -> (") && listed.contains("\tVote(52): 0 to ")
    });
    cluster.nodes[2].kill();
    let directory = cluster.nodes[2].directory_id();
    let remove = |extra: &[&str]| {
        let command = ["remove-controller", "-i", "3", "-d", &directory, "--unregister"];
        cluster.quorum(&[&command[..], extra].concat())
    };
    let voter = format!("KRaft controller 3 with directory id {directory}");
    assert_eq!(
        success_output(&remove(&["--dry-run"])),
        format!("DRY RUN of removing {voter}\nDRY RUN of unregistering KRaft controller 3\n")
    );
    assert_eq!(
        success_output(&remove(&[])),
        format!("Removed {voter}\nUnregistered KRaft controller 3\n")
    );
    cluster.await_voters(&[0, 1]);
    let unregister = format!("cluster unregister-controller --id 3 --bootstrap-controller {controller}");
    let absent = failure_output(&klamm().args(words(&unregister)).output().unwrap());
    absent.assert_contains("Controller ID 3 is not currently registered.");
    let again = failure_output(&remove(&[]));
    assert!(
        again.starts_with("Failed to remove KRaft voter 3: Cannot remove voter ")
            && again
                .trim_end()
                .ends_with("run `kafka-cluster.sh unregister-controller --id 3`."),
        "{again}"
    );
}

/// The Java admin client hangs if a resigned leader reports no active controller.
fn assert_reports_an_active_controller(address: &str) {
    let options = ConnectionOptions::new("voters");
    let port = address.rsplit(':').next().unwrap().parse().unwrap();
    let request = DescribeClusterRequest {
        endpoint_type: 2,
        ..DescribeClusterRequest::default()
    };
    let response = options.connect(port).unwrap().call(1, &request).unwrap();
    assert_ne!(response.controller_id, -1);
}
