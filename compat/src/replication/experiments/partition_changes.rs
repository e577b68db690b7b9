//! Reads leader and ISR changes from the metadata log, which also has the changes that polling would miss.

use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result};
use klamm_protocol::MetadataRecord;

use crate::partition_log;
use crate::replication::cluster::ReplicatedCluster;

/// The leader in a PartitionChangeRecord that keeps the current leader.
const NO_LEADER_CHANGE: i32 = -2;

/// A leader change, an ISR that lacks replicas, or both. All topics have the same assignment, so the topic is omitted.
#[derive(Clone, Debug)]
pub(super) struct PartitionChange {
    pub(super) time: Instant,
    pub(super) partition: i32,
    pub(super) is_leader_change: bool,
    /// The nodes that the new ISR lacks.
    pub(super) out_of_sync: Vec<i32>,
}

/// Returns the high watermark of the metadata log.
pub(super) fn end_offset(cluster: &mut ReplicatedCluster) -> Result<i64> {
    let mut end = 0;
    cluster.wait_for("the high watermark of the metadata log", |cluster| {
        end = cluster.quorum()?["highWatermark"].as_i64().unwrap_or_default();
        Ok(end > 0)
    })?;
    Ok(end)
}

/// Returns the committed changes from offset `start`.
pub(super) fn read(cluster: &mut ReplicatedCluster, start: i64) -> Result<Vec<PartitionChange>> {
    let end = end_offset(cluster)?;
    let controller = cluster.wait_for_controller()?;
    let directory = cluster.node_mut(controller)?.metadata_directory();
    let directory = directory.context("the controller has no metadata disk")?;
    let mut changes = Vec::new();
    let log = partition_log::read(&directory.join("__cluster_metadata-0"), 0..end)?;
    for (timestamp_ms, record) in partition_log::metadata_records(log.range(start..).map(|(_, bytes)| bytes))? {
        if let MetadataRecord::PartitionChange(change) = record {
            let age = UNIX_EPOCH
                .elapsed()?
                .saturating_sub(Duration::from_millis(timestamp_ms.try_into()?));
            let is_missing = |id: &i32| change.isr.as_ref().is_some_and(|isr| !isr.contains(id));
            changes.push(PartitionChange {
                time: Instant::now() - age,
                partition: change.partition_id,
                is_leader_change: change.leader != NO_LEADER_CHANGE,
                out_of_sync: cluster.nodes.iter().map(|node| node.id).filter(is_missing).collect(),
            });
        }
    }
    Ok(changes)
}
