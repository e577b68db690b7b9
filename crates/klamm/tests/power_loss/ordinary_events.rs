//! Tests that kills and restarts leave nothing for an operator to clean up.

use klamm_io::sim;

use super::{files, output, restart, start};
use crate::tiered_storage::simulated_cluster::{Cluster, sleep_seconds};

const COMPACTED: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0"),
    ("segment.ms", "1000"),
];

async fn expect_nothing_left(cluster: &Cluster) {
    sleep_seconds(15).await;
    let status = output(cluster, "status", "").await;
    assert!(status.contains("The cluster is healthy"), "{status}");
    for broker in 1..=3 {
        let left = [files(cluster, broker, "", "-stray"), files(cluster, broker, "", ".log")].concat();
        assert!(left.is_empty(), "{left:?}");
    }
}

#[test]
fn a_log_that_is_reassigned_after_a_kill_of_all_nodes_is_deleted() {
    sim::run(1, |simulation| async move {
        let (mut cluster, _) = start(&simulation, "", 20).await;
        cluster.alter("t", &COMPACTED).await;
        restart(&mut cluster, &[0, 2, 3, 1], |_| ()).await;
        sleep_seconds(5).await;
        cluster.reassign(&[1, 3]).await;
        sleep_seconds(1).await;
        assert!(files(&cluster, 2, "", "-stray").is_empty());
        expect_nothing_left(&cluster).await;
    });
}
