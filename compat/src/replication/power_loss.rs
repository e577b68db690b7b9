//! Repeatedly simulates a simultaneous power loss on three machines under load. With `flush.messages=1`, acknowledged
//! records must be on disk.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::cluster::ReplicatedCluster;
use super::load::{Load, Workload};
use crate::case::CaseContext;

const LOSSES: usize = 20;
const SHORT_LOSSES: usize = 3;
/// The intervals between power losses. They are irregular, so that each power loss interrupts a different phase of the work
/// that runs once per second.
const BETWEEN_LOSSES: [Duration; 3] = [
    Duration::from_millis(709),
    Duration::from_millis(1511),
    Duration::from_millis(3203),
];
/// The setting that flushes every record to disk. It applies to the whole broker, because offset commits must be as durable
/// as the load generator's records.
const FLUSH_EVERY_RECORD: (&str, &str) = ("log.flush.interval.messages", "1");

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let mut cluster = ReplicatedCluster::on_machines(context.directory, context.implementation, FLUSH_EVERY_RECORD)?;
    let mut load = Load::start(&cluster, "load", Workload::LowRate, context.directory)?;
    let losses = context.short_or_full(SHORT_LOSSES, LOSSES);
    let mut lost_writes = 0;
    for (number, interval) in (1..=losses).zip(BETWEEN_LOSSES.into_iter().cycle()) {
        thread::sleep(interval);
        let step = format!("{number}: power loss on all nodes");
        load.begin_step(&step)?;
        lost_writes += lose_power(&mut cluster).context(step)?;
    }
    let lost = format!("{lost_writes} of {} disks lost their last write", 3 * losses);
    ensure!(lost_writes > losses, "only {lost}");
    println!("  {lost}");
    let report = load.finish()?;
    report.lines().for_each(|line| println!("  {line}"));
    cluster.kill_and_compare()
}

/// Cuts the power of all nodes and restarts them. Returns the number of disks that lost their last write.
fn lose_power(cluster: &mut ReplicatedCluster) -> Result<usize> {
    // Freeze all nodes first, so that no node observes the failure of another node or of its own disk.
    cluster.nodes.iter().try_for_each(|node| node.freeze())?;
    cluster.nodes.iter_mut().try_for_each(|node| node.lose_power())?;
    let restored = cluster.nodes.iter_mut().map(|node| node.restore_power());
    let lost_writes = restored.collect::<Result<Vec<bool>>>()?;
    cluster.nodes.iter_mut().try_for_each(|node| node.launch())?;
    cluster.nodes.iter_mut().try_for_each(|node| node.wait_until_ready())?;
    cluster.wait_for_full_isr()?;
    Ok(lost_writes.into_iter().filter(|lost_writes| *lost_writes).count())
}
