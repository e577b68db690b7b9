//! Reads the metadata log and snapshots of a stopped node with Apache Kafka's tools. The output must be the same for
//! both implementations.

use std::time::Duration;

use anyhow::Result;
use klamm_testkit::wait_while;

use crate::case::CaseContext;
use crate::node::{Node, Properties};
use crate::partition_log::list_files;
use crate::scenario;

/// The number of metadata log bytes after which the node writes a new snapshot. Even an idle node appends this many bytes
/// within seconds.
const SNAPSHOT_BYTES: &str = "1000";
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let properties = Properties::default().with("metadata.log.max.record.bytes.between.snapshots", SNAPSHOT_BYTES);
    let mut node = Node::create_with(context.implementation, context.directory, &properties)?;
    scenario::run("metadata-files-written", &node, context.options.record)?;
    let directory = node.log_directory().join("__cluster_metadata-0");
    // The newest snapshot comes first, so that a list with a newer snapshot compares as greater.
    let snapshots = || list_files(&directory, &["checkpoint"]).map(|files| Vec::from_iter(files.into_iter().rev()));
    let changed = snapshots()?;
    wait_while(SNAPSHOT_TIMEOUT, Duration::from_millis(50), || {
        Ok((snapshots()? <= changed).then(|| format!("no snapshot after {changed:?}")))
    })?;
    node.stop()?;
    scenario::run("metadata-files", &node, context.options.record)
}
