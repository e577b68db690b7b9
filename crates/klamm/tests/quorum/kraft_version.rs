//! Tests upgrading `kraft.version` on a running quorum, which converts the statically configured voters into records in the
//! metadata log (KIP-853).

use std::process::Output;

use klamm_testkit::{ClusterNode, ProcessCluster, WAIT_TIMEOUT, failure_output, output, retry};

use super::static_cluster;
use crate::assertions::AssertText;
use crate::process::success_output;

#[test]
fn static_voters_become_dynamic() {
    let (_dir, mut cluster) = static_cluster(3, "");
    cluster.start_nodes(&[0, 1]);

    // The upgrade fails until all voters have registered their support for the new version.
    let early = failure_output(&features(&cluster, "upgrade --feature kraft.version=1"));
    early.assert_contains("controller 3 has not registered");
    let rejected = failure_output(&cluster.remove_voter(2, &cluster.nodes[2].directory_id()));
    rejected.assert_contains(
        "UnsupportedVersionException: Cluster doesn't support removing voter because the kraft.version feature is 0",
    );
    cluster.start_nodes(&[2]);
    cluster.create_topic("before");
    let upgraded = upgrade_with_retries(&cluster);
    assert_eq!(upgraded, "kraft.version was upgraded to 1.\n");
    cluster.await_voters(&[0, 1, 2]);
    let listed = output(&mut cluster.nodes[1].controller_tool("features describe"));
    let line = listed.lines().find(|line| line.contains("kraft.version")).unwrap();
    line.assert_contains("FinalizedVersionLevel: 1");
    // A repeated upgrade is a no-op, and a downgrade is rejected.
    success_output(&features(&cluster, "upgrade --feature kraft.version=1"));
    let back = failure_output(&features(&cluster, "downgrade --feature kraft.version=0"));
    back.assert_contains("Can't downgrade the version of this feature.");

    // After the upgrade, the set of voters can change regardless of the voters that the configuration file lists.
    let leader = cluster.status().leader;
    let removed = (0..3).find(|index| *index != leader).unwrap();
    success_output(&cluster.remove_voter(removed, &cluster.nodes[removed].directory_id()));
    let rest: Vec<usize> = (0..3).filter(|index| *index != removed).collect();
    cluster.await_voters(&rest);
    cluster.nodes.iter_mut().for_each(ClusterNode::kill);
    cluster.start_nodes(&[0, 1, 2]);
    cluster.await_voters(&rest);
    success_output(&cluster.add_voter(removed, leader));
    cluster.await_voters(&[0, 1, 2]);
    cluster.create_topic("later");
    for index in 0..3 {
        cluster.await_topics(index, &["before", "later"]);
    }
}

fn features(cluster: &ProcessCluster, arguments: &str) -> Output {
    cluster.nodes[0]
        .tool(&format!("features {arguments}"))
        .output()
        .unwrap()
}

/// Retries the upgrade, because the leader learns of a newly started voter only after a moment.
fn upgrade_with_retries(cluster: &ProcessCluster) -> String {
    let upgrade = || {
        let output = features(cluster, "upgrade --feature kraft.version=1");
        if output.status.success() {
            return Ok(success_output(&output));
        }
        let reason = failure_output(&output);
        let is_early = reason.contains("has not registered") || reason.contains("not all of the voters support it");
        assert!(is_early, "{reason}");
        Err(reason)
    };
    retry(WAIT_TIMEOUT, upgrade).unwrap()
}

/// Tests that upgrading to a release version leaves a static quorum static. The conversion to a dynamic quorum cannot be
/// undone, so the user must name `kraft.version` explicitly (KAFKA-21426).
#[test]
fn a_release_version_leaves_a_static_quorum_static() {
    let (_dir, mut cluster) = static_cluster(1, "");
    cluster.start_nodes(&[0]);
    let release = klamm_metadata::MetadataVersion::LATEST_PRODUCTION.name();
    for operation in ["upgrade", "downgrade"] {
        let changed = features(&cluster, &format!("{operation} --release-version {release}"));
        let printed = success_output(&changed);
        printed.assert_contains("metadata.version");
        printed.assert_lacks("kraft.version");
        let notice = String::from_utf8_lossy(&changed.stderr);
        notice.assert_contains("upgrade --feature kraft.version=1");
    }
    let listed = success_output(&features(&cluster, "describe"));
    let line = listed.lines().find(|line| line.contains("kraft.version")).unwrap();
    line.assert_contains("FinalizedVersionLevel: 0");

    upgrade_with_retries(&cluster);
    let printed = success_output(&features(&cluster, &format!("upgrade --release-version {release}")));
    printed.assert_contains("kraft.version was upgraded to 1.");
}
