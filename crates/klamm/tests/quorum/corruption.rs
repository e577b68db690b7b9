//! Tests that a voter with corrupt metadata on disk does not vote based on its remaining data. The other voters keep the
//! quorum available, and the metadata log is replicated to the corrupt voter again.

use std::io::Write;

use klamm_testkit::failure_output;

use super::static_cluster;
use crate::assertions::AssertText;

#[test]
fn a_voter_with_a_corrupt_log_rejoins_only_after_reformatting() {
    let (_dir, mut cluster) = static_cluster(3, "");
    cluster.start_nodes(&[0, 1, 2]);
    cluster.create_topic("a");
    let leader = cluster.status().leader;
    let victim = (0..3).find(|index| *index != leader).unwrap();
    let metadata = cluster.nodes[victim].data.join("__cluster_metadata-0");
    let log = metadata.join("00000000000000000000.log");

    // A torn write after a crash is harmless.
    cluster.nodes[victim].kill();
    let mut file = std::fs::OpenOptions::new().append(true).open(&log).unwrap();
    file.write_all(&[0, 0, 0, 0, 0, 0, 9, 9, 0, 0, 1]).unwrap();
    drop(file);
    cluster.create_topic("b");
    cluster.start_nodes(&[victim]);
    cluster.await_topics(victim, &["a", "b"]);

    // A flipped bit in synced data is fatal.
    cluster.nodes[victim].kill();
    let mut bytes = std::fs::read(&log).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&log, &bytes).unwrap();
    let output = failure_output(&cluster.nodes[victim].server().output().unwrap());
    output.assert_contains("is corrupt (");
    output.assert_contains("was durable below offset");
    cluster.create_topic("c");

    // A corrupt `quorum-state` file is also fatal, because the node no longer knows which candidate it voted for.
    std::fs::write(metadata.join("quorum-state"), "{").unwrap();
    bytes[middle] ^= 1;
    std::fs::write(&log, &bytes).unwrap();
    let output = failure_output(&cluster.nodes[victim].server().output().unwrap());
    output.assert_contains("quorum-state file is not");

    cluster.nodes[victim].wipe(&[]);
    cluster.start_nodes(&[victim]);
    cluster.await_topics(victim, &["a", "b", "c"]);
}
