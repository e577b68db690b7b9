//! Checks that a cluster that is only slow moves no partition leader and elects no new controller.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::fault::Fault;
use super::injector::Injector;
use super::probe::Probe;
use crate::node::Implementation::Klamm;
use crate::replication::cluster::ReplicatedCluster;

const WARM_UP: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The leader and its epoch by partition. The epoch reveals a leadership that moved and returned between two polls.
type Leaders = BTreeMap<String, (i64, i64)>;

pub(super) fn check(directory: &Path, fault: Fault, duration: Duration) -> Result<()> {
    let mut injector = Injector::start(directory, [Klamm; 3], &[])?;
    let mut probe = Probe::start(WARM_UP)?;
    let target = injector.default_target(fault)?;
    let before = leaders(&injector.cluster)?;
    let start = Instant::now();
    let compare = |now: Leaders| {
        let elapsed = start.elapsed();
        ensure!(
            now == before,
            "{fault} changed the leaders and epochs from {before:?} to {now:?} after {elapsed:.0?}"
        );
        Ok(())
    };
    injector.run_fault(fault, target, |cluster, started| {
        thread::sleep(POLL_INTERVAL);
        // A poll that fails on a slow node hides no change, because the last comparison is mandatory.
        leaders(cluster).map_or(Ok(()), compare)?;
        Ok(started.elapsed() >= duration)
    })?;
    let outage = probe.outage_since(start);
    injector.wait_for_recovery()?;
    compare(leaders(&injector.cluster)?)?;
    let writes = probe.verify(&mut injector.cluster)?;
    println!("  {fault}: no leader moved in {duration:?}; {writes} writes, {outage:.1?} without writes");
    injector.cluster.kill_and_compare()
}

fn leaders(cluster: &ReplicatedCluster) -> Result<Leaders> {
    let quorum = cluster.quorum()?;
    ensure!(quorum["errorCode"] == 0, "DescribeQuorum: {quorum}");
    let controller = quorum["leaderId"].as_i64().zip(quorum["leaderEpoch"].as_i64());
    let mut leaders = Leaders::from([("controller".to_owned(), controller.context("no quorum leader")?)]);
    for partition in cluster.partitions()? {
        let name = format!("{}-{}", partition.topic, partition.number);
        leaders.insert(name, (partition.leader, partition.leader_epoch));
    }
    Ok(leaders)
}
