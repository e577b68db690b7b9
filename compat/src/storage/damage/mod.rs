//! Damaged files on one of two replicas: Klamm must keep at least the records that Apache Kafka keeps.
//!
//! Every combination of [`matrix`] writes 100 records with acks=all and `min.insync.replicas=2`, stops both brokers, damages
//! their files, restarts them one after the other, and reads. Kafka's outcomes are recorded in `scenarios/damage.txt`, so a
//! run against Klamm needs no JVM.
//!
//! Kafka handles a damaged partition independently of the others, so combinations share a Kafka cluster where they can. Klamm
//! may react to one damaged partition for the whole broker, which would hide faults, so each combination gets its own cluster.
//!
//! The environment variable `DAMAGE_FILTER` selects the combinations whose name contains one of its `|`-separated parts.
//! Recording keeps the outcomes of all other combinations.

mod cluster;
mod cycle;
mod files;
mod matrix;
mod results;
mod topic;

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use anyhow::{Context, Result, anyhow, ensure};

use self::matrix::Combination;
use self::results::{Outcome, Outcomes};
use crate::case::CaseContext;
use crate::external_tools::apache_kafka;
use crate::layout;
use crate::node::{Implementation, free_ports};

/// The number of Klamm clusters that run in parallel. They mostly wait for timeouts and checkpoints.
const KLAMM_CLUSTERS: usize = 6;
const KAFKA_CLUSTERS: usize = 2;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let is_recording = context.options.record;
    ensure!(
        !is_recording || (context.implementation == Implementation::Kafka && apache_kafka::is_newest()),
        "record this case with --against kafka --kafka {}",
        apache_kafka::NEWEST
    );
    let file = layout::sources("scenarios").join("damage.txt");
    let mut recorded = results::read(&file)?;
    let combinations = select(context)?;
    let mut groups = group(context.implementation, &combinations);
    if context.options.short && context.implementation == Implementation::Kafka {
        groups.truncate(1);
    }
    let (outcomes, mut failures) = run_groups(context, &groups, &recorded)?;
    results::write(&context.directory.join("outcomes.txt"), "this run", &outcomes)?;
    if is_recording {
        recorded.extend(outcomes);
        results::write(&file, &format!("Apache Kafka {}", apache_kafka::NEWEST), &recorded)?;
    } else {
        let keeps_more = |(name, outcome): &(&String, &Outcome)| {
            let kafka = recorded.get(*name);
            kafka.is_some_and(|kafka| outcome.records.is_superset(&kafka.records) && outcome.records != kafka.records)
        };
        let better = outcomes.iter().filter(keeps_more).count();
        println!(
            "  {} combinations; {better} keep more records than Kafka did",
            outcomes.len()
        );
    }
    failures.sort();
    ensure!(
        failures.is_empty(),
        "{} failed:\n{}",
        failures.len(),
        failures.join("\n")
    );
    Ok(())
}

fn select(context: &CaseContext<'_>) -> Result<Vec<Combination>> {
    let mut combinations = context.short_or_full(matrix::short(), matrix::all());
    if let Ok(filter) = std::env::var("DAMAGE_FILTER") {
        combinations.retain(|combination| filter.split('|').any(|part| combination.to_string().contains(part)));
        ensure!(
            !combinations.is_empty(),
            "no combination matches DAMAGE_FILTER={filter}"
        );
    }
    if !(rustix::process::getuid().is_root() && Path::new("/dev/loop-control").exists()) {
        for combination in combinations.extract_if(.., |combination| combination.needs_loop_device()) {
            klamm_testkit::skip_fault(&format!("{combination}, because it needs root and loop devices"))?;
            println!("  not run, because it needs root and loop devices: {combination}");
        }
    }
    Ok(combinations)
}

/// Divides the combinations into groups. Each group runs on one cluster.
fn group(implementation: Implementation, combinations: &[Combination]) -> Vec<Vec<&Combination>> {
    let mut groups: Vec<Vec<&Combination>> = Vec::new();
    for combination in combinations {
        let shared = groups
            .iter_mut()
            .find(|group| implementation == Implementation::Kafka && group[0].can_share_cluster_with(combination));
        match shared {
            Some(group) => group.push(combination),
            None => groups.push(vec![combination]),
        }
    }
    groups
}

/// Runs all groups of combinations, continuing even if a group fails. Returns the outcomes and a message for each failure.
fn run_groups(
    context: &CaseContext<'_>,
    groups: &[Vec<&Combination>],
    recorded: &Outcomes,
) -> Result<(Outcomes, Vec<String>)> {
    let parallel = match context.implementation {
        Implementation::Kafka => KAFKA_CLUSTERS,
        Implementation::Klamm => KLAMM_CLUSTERS,
    };
    let ports = free_ports::<{ KLAMM_CLUSTERS * cluster::PORTS }>()?;
    let next = AtomicUsize::new(0);
    let work = |ports: [u16; cluster::PORTS]| {
        let mut outcomes = Outcomes::new();
        let mut failures = Vec::new();
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let Some(group) = groups.get(number) else {
                return (outcomes, failures);
            };
            let directory = context.directory.join(number.to_string());
            let failures_before = failures.len();
            let mut fail = |name: &str, error| failures.push(format!("{name}: {error:#} ({})", directory.display()));
            match cycle::run(context.implementation, group, &directory, ports) {
                Ok(found) => {
                    for (name, outcome) in group.iter().map(ToString::to_string).zip(found) {
                        if !context.options.record
                            && let Err(error) = compare(&outcome, recorded.get(&name))
                        {
                            fail(&name, error);
                        }
                        outcomes.insert(name, outcome);
                    }
                }
                Err(error) => fail(&group[0].to_string(), error),
            }
            if failures.len() == failures_before && !context.options.keep {
                // Ignore errors: this removal only limits the disk space in use, and the runner removes the parent
                // directory later.
                let _ = fs::remove_dir_all(&directory);
            }
        }
    };
    thread::scope(|scope| {
        let (ports, _) = ports.as_chunks();
        let workers = ports.iter().take(parallel).map(|ports| scope.spawn(|| work(*ports)));
        let mut outcomes = Outcomes::new();
        let mut failures = Vec::new();
        for worker in workers.collect::<Vec<_>>() {
            let (own_outcomes, own_failures) = worker.join().map_err(|_| anyhow!("a thread panicked"))?;
            outcomes.extend(own_outcomes);
            failures.extend(own_failures);
        }
        Ok((outcomes, failures))
    })
}

fn compare(outcome: &Outcome, kafka: Option<&Outcome>) -> Result<()> {
    let kafka = kafka.context("not recorded yet; run with --against kafka --record")?;
    ensure!(
        outcome.records.is_superset(&kafka.records),
        "readable records: {outcome}, but Kafka keeps {kafka}"
    );
    Ok(())
}
