//! Reads the metadata log and snapshots of a stopped node with Apache Kafka's tools. The output must be the same for
//! both implementations.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::case::CaseContext;
use crate::node::{Node, Properties};
use crate::scenario;

/// The number of metadata log bytes after which the node writes a new snapshot. Even an idle node appends this many bytes
/// within seconds.
const SNAPSHOT_BYTES: &str = "1000";
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let properties = Properties::default().with("metadata.log.max.record.bytes.between.snapshots", SNAPSHOT_BYTES);
    let mut node = Node::create_with(context.implementation, context.directory, &properties)?;
    scenario::run("metadata-files-written", &node, context.options.record)?;
    let changed = snapshots(&node)?;
    let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
    while snapshots(&node)? <= changed {
        ensure!(Instant::now() < deadline, "no snapshot after {changed:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
    node.stop()?;
    scenario::run("metadata-files", &node, context.options.record)
}

/// Returns the snapshot file names, newest first, so that a list with a newer snapshot compares as greater.
fn snapshots(node: &Node) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(node.log_directory().join("__cluster_metadata-0"))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.ends_with(".checkpoint") && name != "leader-epoch-checkpoint" {
            names.push(name);
        }
    }
    names.sort();
    Ok(names.into_iter().rev().collect())
}
