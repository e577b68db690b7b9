//! Mirrors three brokers to three Klamm nodes under transactional load, with kills on both sides, and promotes the mirror.
//! Apache Kafka then takes over the destination's directories: one in a short run, and otherwise all.

mod clients;
mod failover;
mod topics;
mod waves;

use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::cluster::{ReplicatedCluster, combined};
use super::load::{Load, Workload};
use super::zookeeper_migration;
use crate::case::CaseContext;
use crate::external_tools::klamm;
use crate::node::Implementation::{self, Kafka, Klamm};
use clients::{Contents, Group};
pub(crate) use waves::in_waves;

/// The topic that the load generator writes in transactions.
const TOPIC: &str = "copies";
const DESTINATION_ID: &str = "q1Sh-9_ISia_zwGINzRvyQ";

pub(crate) fn from_kafka(context: &CaseContext<'_>) -> Result<()> {
    check(context, start_source(context.directory, Kafka)?, &[])
}

pub(crate) fn from_klamm(context: &CaseContext<'_>) -> Result<()> {
    check(context, start_source(context.directory, Klamm)?, &[])?;
    failover::check(context)
}

pub(crate) fn from_zookeeper_mode(context: &CaseContext<'_>) -> Result<()> {
    let (_zookeeper, source) = zookeeper_migration::start_in_zookeeper_mode(context.directory)?;
    // Only this source has an authorizer.
    check(context, source, &["access"])
}

fn start_source(directory: &Path, implementation: Implementation) -> Result<ReplicatedCluster> {
    // The load generator fails if a failover stalls its transactions for long.
    ReplicatedCluster::start(
        combined(directory, [implementation; 3])?,
        &[("broker.session.timeout.ms", "6000")],
    )
}

fn start_destination(directory: &Path) -> Result<ReplicatedCluster> {
    let nodes = combined(&directory.join("destination"), [Klamm; 3])?;
    let nodes = nodes.into_iter().map(|node| node.with_cluster_id(DESTINATION_ID));
    ReplicatedCluster::start(nodes.collect(), &[])
}

fn check(context: &CaseContext<'_>, mut source: ReplicatedCluster, unproven: &[&str]) -> Result<()> {
    let mut destination = start_destination(context.directory)?;
    topics::create(&mut source)?;
    topics::raise_leader_epochs(&mut source, context.short_or_full(10, 50))?;
    run_mirror(
        &destination,
        &format!("create main --source {}", source.bootstrap().join(",")),
    )?;

    // The load generator creates its input topic, which the mirror has to discover.
    let load = Load::start(&source, TOPIC, Workload::Copies, context.directory)?;
    for partition in 0..context.short_or_full(1, 6) {
        kill_leader(&mut destination, partition).context("the destination")?;
        kill_leader(&mut source, partition).context("the source")?;
    }
    load.finish()?;
    clients::abort_transaction(&source)?;
    let contents = Contents::read(&source)?;
    let groups = Group::consume_half(&source, &contents)?;
    run_mirror(&destination, "status main --wait")?;
    run_mirror(&destination, "verify main")?;
    promote(&destination, unproven)?;
    drop(source);

    contents.compare(&destination).context("after the promotion")?;
    for group in groups {
        group.consume_rest(&destination, &contents)?;
    }
    swap_to_kafka(&mut destination, context.short_or_full(1, 3))?;
    contents.compare(&destination).context("after the swap to Kafka")?;
    topics::check_next_offsets(&destination)?;
    clients::check_new_transaction(&destination, &contents)?;
    destination.kill_and_compare()
}

/// Promotes the mirror, and checks that exactly these rows of the checklist are unproven.
fn promote(destination: &ReplicatedCluster, unproven: &[&str]) -> Result<()> {
    let output = klamm::tool(&destination.bootstrap().join(","), "mirror promote main").run()?;
    let rows = output.stdout.lines().filter_map(|line| line.strip_suffix(" unproven"));
    let code = if unproven.is_empty() { 0 } else { 2 };
    ensure!(
        output.code == Some(code) && rows.map(str::trim).eq(unproven.iter().copied()),
        "promote exited with {:?}: {}{}",
        output.code,
        output.stdout,
        output.stderr
    );
    Ok(())
}

fn run_mirror(destination: &ReplicatedCluster, line: &str) -> Result<()> {
    klamm::tool(&destination.bootstrap().join(","), &format!("mirror {line}"))
        .run_checked()
        .map(drop)
}

/// Kills a partition's leader while it receives records, and restarts it once its successor does.
fn kill_leader(cluster: &mut ReplicatedCluster, partition: i64) -> Result<()> {
    wait_for_records(cluster, partition)?;
    let id = cluster.leader(TOPIC, partition)?.id;
    cluster.node_mut(id)?.kill()?;
    wait_for_records(cluster, partition)?;
    cluster.node_mut(id)?.start()?;
    cluster.wait_for_full_isr()
}

fn wait_for_records(cluster: &mut ReplicatedCluster, partition: i64) -> Result<()> {
    let before = cluster.high_watermark(TOPIC, partition)?;
    cluster.wait_for("new records", |cluster| {
        let mut leader = cluster.leader(TOPIC, partition)?.connect()?;
        Ok(crate::topic::list_offset(&mut leader, 6, TOPIC, partition, -1)? > before)
    })
}

fn swap_to_kafka(cluster: &mut ReplicatedCluster, count: i32) -> Result<()> {
    for id in 1..=count {
        let node = cluster.node_mut(id)?;
        node.stop()?;
        node.switch_implementation(Kafka);
        node.start()?;
        cluster.wait_for_full_isr()?;
    }
    cluster.elect_preferred()?;
    let partitions = cluster.partitions()?;
    for topic in topics::ALL {
        let is_led_by_kafka = partitions
            .iter()
            .any(|partition| partition.topic == topic && partition.leader == 1);
        ensure!(is_led_by_kafka, "Kafka leads no partition of {topic}");
    }
    Ok(())
}
