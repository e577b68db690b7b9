//! Tests that a voter with corrupt metadata on disk does not vote based on its remaining data. The other voters keep the
//! quorum available, and the metadata log is replicated to the corrupt voter again.

use std::io::Write;

use super::cluster::{CombinedCluster, Voters};
use crate::assertions::AssertText;
use crate::process::klamm;

#[test]
fn a_voter_with_a_corrupt_log_rejoins_only_after_reformatting() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = CombinedCluster::format(dir.path(), Voters::Static, 3, "");
    cluster.start(&[0, 1, 2]);
    cluster.create_topic("a");
    let leader = cluster.status().leader;
    let victim = (0..3).find(|index| *index != leader).unwrap();
    let log = cluster.metadata_dir(victim).join("00000000000000000000.log");

    // A torn write after a crash is harmless.
    cluster.kill(victim);
    let mut file = std::fs::OpenOptions::new().append(true).open(&log).unwrap();
    file.write_all(&[0, 0, 0, 0, 0, 0, 9, 9, 0, 0, 1]).unwrap();
    drop(file);
    cluster.create_topic("b");
    cluster.start(&[victim]);
    cluster.await_topics(victim, &["a", "b"]);

    // A flipped bit in synced data is fatal.
    cluster.kill(victim);
    let mut bytes = std::fs::read(&log).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&log, &bytes).unwrap();
    let rejected = klamm().arg("server").arg(cluster.config(victim)).output().unwrap();
    let output = String::from_utf8_lossy(&rejected.stdout).into_owned() + &String::from_utf8_lossy(&rejected.stderr);
    assert!(!rejected.status.success(), "{output}");
    output.assert_contains("is corrupt (");
    output.assert_contains("was durable below offset");
    cluster.create_topic("c");

    // A corrupt `quorum-state` file is also fatal, because the node no longer knows which candidate it voted for.
    std::fs::write(cluster.metadata_dir(victim).join("quorum-state"), "{").unwrap();
    bytes[middle] ^= 1;
    std::fs::write(&log, &bytes).unwrap();
    let rejected = klamm().arg("server").arg(cluster.config(victim)).output().unwrap();
    let output = String::from_utf8_lossy(&rejected.stdout).into_owned() + &String::from_utf8_lossy(&rejected.stderr);
    assert!(
        !rejected.status.success() && output.contains("quorum-state file is not"),
        "{output}"
    );

    cluster.wipe(victim);
    cluster.start(&[victim]);
    cluster.await_topics(victim, &["a", "b", "c"]);
}
