//! Tests upgrading `kraft.version` on a running quorum, which converts the statically configured voters into records in the
//! metadata log (KIP-853).

use std::time::Instant;

use super::cluster::{CombinedCluster, Voters, WAIT_TIMEOUT, failure_output, output};
use crate::assertions::AssertText;
use crate::process::{klamm, success_output};

#[test]
fn static_voters_become_dynamic() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = CombinedCluster::format(dir.path(), Voters::Static, 3, "");
    cluster.start(&[0, 1]);
    let change = |cluster: &CombinedCluster, operation: &str, level: &str| {
        let mut command = klamm();
        command.args(["features", "--bootstrap-server", &cluster.broker(0), operation]);
        command.args(["--feature", &format!("kraft.version={level}")]);
        command.output().unwrap()
    };

    // The upgrade fails until all voters have registered their support for the new version.
    let early = failure_output(&change(&cluster, "upgrade", "1"));
    early.assert_contains("controller 3 has not registered");
    let rejected = failure_output(&cluster.remove_voter(2, &cluster.directory_id(2)));
    rejected.assert_contains(
        "UnsupportedVersionException: Cluster doesn't support removing voter because the kraft.version feature is 0",
    );
    cluster.start(&[2]);
    cluster.create_topic("before");
    let upgraded = upgrade_with_retries(&cluster, &change);
    assert_eq!(upgraded, "kraft.version was upgraded to 1.\n");
    cluster.await_voters(&[0, 1, 2]);
    let listed = output(klamm().args(["features", "--bootstrap-controller", &cluster.controller(1), "describe"]));
    let line = listed.lines().find(|line| line.contains("kraft.version")).unwrap();
    line.assert_contains("FinalizedVersionLevel: 1");
    // A repeated upgrade is a no-op, and a downgrade is rejected.
    success_output(&change(&cluster, "upgrade", "1"));
    let back = failure_output(&change(&cluster, "downgrade", "0"));
    back.assert_contains("Can't downgrade the version of this feature.");

    // After the upgrade, the set of voters can change regardless of the voters that the configuration file lists.
    let leader = cluster.status().leader;
    let removed = (0..3).find(|index| *index != leader).unwrap();
    success_output(&cluster.remove_voter(removed, &cluster.directory_id(removed)));
    let rest: Vec<usize> = (0..3).filter(|index| *index != removed).collect();
    cluster.await_voters(&rest);
    for index in 0..3 {
        cluster.kill(index);
    }
    cluster.start(&[0, 1, 2]);
    cluster.await_voters(&rest);
    success_output(&cluster.add_voter(removed, leader));
    cluster.await_voters(&[0, 1, 2]);
    cluster.create_topic("later");
    for index in 0..3 {
        cluster.await_topics(index, &["before", "later"]);
    }
}

/// Retries the upgrade, because the leader learns of a newly started voter only after a moment.
fn upgrade_with_retries(
    cluster: &CombinedCluster,
    change: &impl Fn(&CombinedCluster, &str, &str) -> std::process::Output,
) -> String {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let output = change(cluster, "upgrade", "1");
        if output.status.success() {
            return success_output(&output);
        }
        let reason = failure_output(&output);
        let is_early = reason.contains("has not registered") || reason.contains("not all of the voters support it");
        assert!(is_early && Instant::now() < deadline, "{reason}");
    }
}

/// Tests that upgrading to a release version leaves a static quorum static. The conversion to a dynamic quorum cannot be
/// undone, so the user must name `kraft.version` explicitly (KAFKA-21426).
#[test]
fn a_release_version_leaves_a_static_quorum_static() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = CombinedCluster::format(dir.path(), Voters::Static, 1, "");
    cluster.start(&[0]);
    let features = |cluster: &CombinedCluster, args: &[&str]| {
        let mut command = klamm();
        command.args(["features", "--bootstrap-server", &cluster.broker(0)]);
        command.args(args).output().unwrap()
    };
    let release = klamm_metadata::MetadataVersion::LATEST_PRODUCTION.name();
    for operation in ["upgrade", "downgrade"] {
        let changed = features(&cluster, &[operation, "--release-version", release]);
        let printed = success_output(&changed);
        printed.assert_contains("metadata.version");
        printed.assert_lacks("kraft.version");
        let notice = String::from_utf8_lossy(&changed.stderr);
        notice.assert_contains("upgrade --feature kraft.version=1");
    }
    let listed = success_output(&features(&cluster, &["describe"]));
    let line = listed.lines().find(|line| line.contains("kraft.version")).unwrap();
    line.assert_contains("FinalizedVersionLevel: 0");

    upgrade_with_retries(&cluster, &|cluster, operation, level| {
        features(cluster, &[operation, "--feature", &format!("kraft.version={level}")])
    });
    let printed = success_output(&features(&cluster, &["upgrade", "--release-version", release]));
    printed.assert_contains("kraft.version was upgraded to 1.");
}
