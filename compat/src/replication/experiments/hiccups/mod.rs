//! Short faults under the load of real clients: a hiccup may cost time, but no record that Apache Kafka keeps.
//!
//! Each cell of the [`matrix`] injects one fault while all [`producers`] write, reads the topics back, and checks the
//! [`outcome`]. Kafka's outcomes are [`recorded`], so a run against Klamm needs no JVM broker.
//!
//! Kafka's cells share a cluster per layout. Klamm's reaction to a fault depends on earlier faults, so each of its cells gets a
//! new cluster.

mod injection;
mod leader_moves;
mod matrix;
mod memory_limit;
mod outcome;
mod producers;
mod recorded;

use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use klamm_builders::batches;
use klamm_types::Timestamp;

use self::injection::Injection;
use self::matrix::{CELLS, Cell, Hiccup, Layout, SHORT_CELLS};
use self::outcome::{Copies, Location, Outcome};
use self::producers::{Delivery, FAST_LOAD, Producers, Record, STEADY_LOAD};
use super::injector::{Injector, NODES, preferred_replicas};
use super::{Experiment, bulk_load, partition_changes, spawn_with, value_name};
use crate::case::CaseContext;
use crate::external_tools::{Tool, previous_klamm};
use crate::node::Implementation::{self, Kafka, Klamm};
use crate::replication::cluster::ReplicatedCluster;
use crate::{Options, topic};

/// The time with steady load before and after the fault.
const LOAD_BEFORE: Duration = Duration::from_secs(2);
const LOAD_AFTER: Duration = Duration::from_secs(3);
/// The time after which a missing record counts as lost, if no other record has arrived in the meantime.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// Runs the selected cells, each group in its own sandbox.
pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let options = context.options;
    let implementation = context.implementation;
    ensure!(
        !options.record || implementation == Kafka,
        "record this case with --against kafka"
    );
    ensure!(!options.record || !options.short, "record this case without --short");
    let mut cells = select(
        context.short_or_full(&SHORT_CELLS[..], &CELLS),
        &options.experiments.cells,
    )?;
    cells.retain(|cell| implementation == Klamm || cell.reference() == *cell);
    for (layout, tool) in [
        (Layout::ZonesWithKafka, Tool::ApacheKafka),
        (Layout::ZonesWithPrevious, Tool::PreviousKlamm),
    ] {
        if cells.iter().any(|cell| cell.layout == layout) {
            tool.install()?;
        }
    }
    let mut failed = Vec::new();
    for group in cells.chunk_by(|first, second| implementation == Kafka && first.layout == second.layout) {
        let names: Vec<String> = group.iter().map(Cell::to_string).collect();
        let directory = context.directory.join(&names[0]);
        let arguments = vec![
            format!("--experiment-against={}", value_name(&implementation)),
            format!("--experiment-cells={}", names.join(",")),
        ];
        match spawn_with(Experiment::Hiccups, arguments, &directory) {
            Ok(()) if options.keep => {}
            Ok(()) => fs::remove_dir_all(&directory)?,
            Err(e) => failed.push(format!("{e:#}")),
        }
    }
    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}

/// Runs the named cells, which must have the same layout, on one cluster. The process must be in the sandbox.
pub(super) fn run_cells(
    directory: &Path,
    implementation: Implementation,
    names: &[String],
    options: &Options,
) -> Result<()> {
    let cells = select(&CELLS, names)?;
    let has_limit = implementation == Klamm && cells.iter().any(|cell| cell.hiccup == Hiccup::StalledProducers);
    let launcher: &[&str] = if has_limit { &memory_limit::LAUNCHER } else { &[] };
    let layout = cells[0].layout;
    let mut implementations = vec![implementation; layout.node_count()];
    if layout == Layout::ZonesWithKafka {
        implementations[2] = Kafka;
    }
    let mut properties = bulk_load::PROPERTIES.to_vec();
    if layout == Layout::OneNode {
        properties.push(("min.insync.replicas", "1"));
    }
    let mut injector = Injector::start_nodes(directory, &implementations, launcher, &properties)?;
    if layout == Layout::ZonesWithPrevious {
        let node = injector.cluster.node_mut(NODES)?;
        node.stop()?;
        node.klamm_binary = previous_klamm::binary();
        node.start()?;
    }
    if layout.has_zones() {
        injector.spread_across_zones()?;
    }
    let mut violations = Vec::new();
    for cell in cells {
        let start = Instant::now();
        let outcome = run_cell(&mut injector, cell, directory, options.short).with_context(|| cell.to_string())?;
        fs::write(directory.join(format!("{cell}.txt")), outcome.details())?;
        let summary = outcome.summary();
        println!(
            "  {cell} ({:.0?}, {} records, longest wait {:.1?}): {summary}",
            start.elapsed(),
            outcome.records.len(),
            outcome.wait_max()
        );
        if options.record {
            recorded::write(cell, &summary)?;
        }
        let broken = outcome.violations(&recorded::read(cell.reference())?);
        violations.extend(broken.iter().map(|violation| format!("    {cell}: {violation}")));
    }
    ensure!(violations.is_empty(), "{}", violations.join("\n"));
    Ok(())
}

/// Returns the cells whose name contains one of the filters, or all of them if there is no filter.
fn select(cells: &[Cell], filters: &[String]) -> Result<Vec<Cell>> {
    let names: Vec<String> = cells.iter().map(Cell::to_string).collect();
    for filter in filters {
        let is_known = names.iter().any(|name| name.contains(filter));
        ensure!(
            is_known,
            "no cell matches `{filter}`; the cells are {}",
            names.join(", ")
        );
    }
    let is_selected =
        |cell: &Cell| filters.is_empty() || filters.iter().any(|filter| cell.to_string().contains(filter));
    Ok(cells.iter().copied().filter(is_selected).collect())
}

fn run_cell(injector: &mut Injector, cell: Cell, directory: &Path, is_short: bool) -> Result<Outcome> {
    let partitions = create_topics(&injector.cluster, cell)?;
    let injection = Injection::prepare(injector, cell.hiccup, &partitions)?;
    let victim = injection.victim;
    injector.cluster.wait_for_full_isr()?;
    injector.cluster.elect_preferred()?;
    for (name, partition) in &partitions {
        // A client with `acks=0` cannot report that a leader is not serving yet.
        injector.cluster.high_watermark(name, (*partition).into())?;
    }
    let metadata_start = partition_changes::end_offset(&mut injector.cluster)?;
    let load = if cell.hiccup.is_series() {
        FAST_LOAD
    } else {
        STEADY_LOAD
    };
    let mut producers = Producers::start(directory, &injector.cluster.bootstrap().join(","), &partitions, load)?;
    thread::sleep(LOAD_BEFORE);
    let incident = injection.run(injector, is_short)?;
    thread::sleep(LOAD_AFTER);
    let records = producers.finish()?;
    let copies = find_settled_copies(&mut injector.cluster, &partitions, &records)?;
    Ok(Outcome {
        cell,
        victim,
        incident,
        changes: partition_changes::read(&mut injector.cluster, metadata_start)?,
        records,
        copies,
    })
}

/// Creates a topic `CELL.min-isr-N` for each minimum of the layout, and returns their partitions.
fn create_topics(cluster: &ReplicatedCluster, cell: Cell) -> Result<Vec<(String, i32)>> {
    let mut replicas = preferred_replicas(cluster);
    if matches!(cell.hiccup, Hiccup::Elections | Hiccup::Reassignments) {
        // With few partitions, a Java producer's five requests in flight contain several batches of each.
        replicas.truncate(2);
    }
    let mut partitions = Vec::new();
    for minimum in cell.layout.min_insync_replicas() {
        let topic = format!("{cell}.min-isr-{minimum}");
        cluster.create_configured_topic(&topic, &replicas, &[("min.insync.replicas", &minimum.to_string())])?;
        partitions.extend((0..).take(replicas.len()).map(|partition| (topic.clone(), partition)));
    }
    Ok(partitions)
}

/// Reads the topics again while missing records still arrive, because `acks=0` requests can wait in a broker's sockets.
fn find_settled_copies(
    cluster: &mut ReplicatedCluster,
    partitions: &[(String, i32)],
    records: &[Record],
) -> Result<Copies> {
    let mut previous = None;
    loop {
        let copies = find_copies(cluster, partitions)?;
        let is_missing = |record: &&Record| {
            matches!(record.delivery, Delivery::Acknowledged(_)) && !copies.contains_key(&record.key)
        };
        let missing = records.iter().filter(is_missing).count();
        if missing == 0 || previous == Some(missing) {
            return Ok(copies);
        }
        previous = Some(missing);
        thread::sleep(SETTLE_TIME);
    }
}

fn find_copies(cluster: &mut ReplicatedCluster, partitions: &[(String, i32)]) -> Result<Copies> {
    let mut copies = Copies::new();
    for (name, partition) in partitions {
        let mut stored = Vec::new();
        let end = wait_for_replication(cluster, name, *partition)?;
        cluster.wait_for(&format!("the records of {name}-{partition}"), |cluster| {
            let mut leader = cluster.leader(name, (*partition).into())?.connect()?;
            stored = topic::read_batches(&mut leader, name, *partition, end)?;
            Ok(true)
        })?;
        for (batch_index, batch) in stored.into_iter().enumerate() {
            let location = Location {
                leader_epoch: batch.leader_epoch,
                batch_index,
            };
            for key in batch.keys.into_values() {
                copies.entry(String::from_utf8(key)?).or_default().push(location);
            }
        }
    }
    Ok(copies)
}

/// Writes a record with `acks=all` and returns its offset. All earlier records are then below the high watermark.
fn wait_for_replication(cluster: &mut ReplicatedCluster, name: &str, partition: i32) -> Result<i64> {
    let mut end = 0;
    cluster.wait_for(&format!("a write to {name}-{partition}"), |cluster| {
        let mut leader = cluster.leader(name, partition.into())?.connect()?;
        let last = batches::keyless(Timestamp(UNIX_EPOCH.elapsed()?.as_millis().try_into()?), b"end");
        (end, _) = topic::produce(&mut leader, name, partition, last)?;
        Ok(true)
    })?;
    Ok(end)
}
