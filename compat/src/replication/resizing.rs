//! Grows a cluster from three to five brokers and shrinks it again, with one command each, while a load generator writes
//! with acks=all. The report shows the 99th percentile of the produce latency for each step.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::cluster::{Partition, ReplicatedCluster};
use super::load::{Load, Workload};
use crate::case::CaseContext;
use crate::external_tools::klamm;
use crate::node::Implementation::{self, Kafka, Klamm};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
/// The test machine's disk may be fuller than the default limit.
const LIMITS: &str = "--throttle 20000000 --disk-limit 100";

pub(crate) fn klamm_only(context: &CaseContext<'_>) -> Result<()> {
    check([Klamm; 3], [Klamm; 2], context)
}

pub(crate) fn mixed(context: &CaseContext<'_>) -> Result<()> {
    check([Klamm, Kafka, Klamm], [Kafka, Klamm], context)
}

fn check(initial: [Implementation; 3], added: [Implementation; 2], context: &CaseContext<'_>) -> Result<()> {
    let (records, quiet_seconds) = context.short_or_full((10_000, 3), (200_000, 20));
    let mut cluster = ReplicatedCluster::combined(context.directory, initial)?;
    run(&cluster, "topics --create --topic stored --partitions 200")?;
    run(
        &cluster,
        &format!("producer-perf-test --topic stored --num-records {records} --record-size 1000 --throughput -1"),
    )?;
    let mut load = Load::start(&cluster, "load", Workload::LowRate, context.directory)?;
    for implementation in added {
        cluster.add_broker(implementation, context.directory)?;
    }
    load.begin_step("no moves")?;
    thread::sleep(Duration::from_secs(quiet_seconds));

    load.begin_step("grow")?;
    print!("{}", run(&cluster, &format!("balance apply {LIMITS}"))?);
    expect_balance(&cluster, 5)?;

    load.begin_step("shrink")?;
    print!("{}", run(&cluster, &format!("brokers decommission 4 5 {LIMITS}"))?);
    expect_balance(&cluster, 3)?;

    load.begin_step("unregister")?;
    for mut node in cluster.nodes.split_off(initial.len()) {
        node.stop()?;
    }
    run(&cluster, "brokers decommission 4 5 --wait-for-stop")?;
    let configs = run(&cluster, "configs --describe --entity-type topics")?;
    ensure!(!configs.contains("throttled"), "throttles remain: {configs}");
    load.finish()?.lines().for_each(|line| println!("  {line}"));
    cluster.kill_and_compare()
}

/// Runs a command of `klamm`, and returns its output.
fn run(cluster: &ReplicatedCluster, line: &str) -> Result<String> {
    let program = klamm::tool(&cluster.bootstrap().join(","), line);
    Ok(program.timeout(COMMAND_TIMEOUT).run_checked()?.stdout)
}

/// Checks that the first `brokers` brokers have all replicas and leaders, each within a tenth of the mean.
fn expect_balance(cluster: &ReplicatedCluster, brokers: i64) -> Result<()> {
    let partitions = cluster.partitions()?;
    let check = |name: &str, ids: fn(&Partition) -> Vec<i64>| {
        let ids: Vec<i64> = partitions.iter().flat_map(ids).collect();
        let counts: Vec<usize> = (1..=brokers)
            .map(|broker| ids.iter().filter(|id| **id == broker).count())
            .collect();
        let mean = ids.len() as f64 / brokers as f64;
        let is_even = counts.iter().all(|count| (*count as f64 - mean).abs() <= mean / 10.0);
        ensure!(
            is_even && counts.iter().sum::<usize>() == ids.len(),
            "{name} per broker: {counts:?} of {}",
            ids.len()
        );
        Ok(())
    };
    check("replicas", |partition| partition.replicas.clone())?;
    check("leaders", |partition| vec![partition.leader])
}
