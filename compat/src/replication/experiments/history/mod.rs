//! Records the operations of Apache Kafka's Java clients under random faults, and checks the history for anomalies.
//!
//! `clients/java/History.java` writes the history. [`events`], [`checker`] and [`replicas`] use no code of Klamm. The seed
//! determines the faults and the operations, but not their interleaving.

mod checker;
mod events;
mod replicas;
mod resources;

use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use self::checker::{Anomaly, Findings};
use self::events::History;
use self::resources::ResourceUsage;
use super::fault::{Fault, Target};
use super::injector::{Injector, NODES, TOPIC, next_node};
use crate::external_tools::JavaClient;
use crate::node::Implementation::{self, Klamm};

/// The Klamm node that is never restarted, so that its leaks accumulate. It suffers all other faults.
const SURVIVOR: i32 = 1;
const HISTORY_FILE: &str = "history.txt";
const FINISH_TIMEOUT: Duration = Duration::from_secs(900);
/// The duration of the isolation that loses writes with `acks=1`. It exceeds the broker session timeout.
const ISOLATION_TIME: Duration = Duration::from_secs(15);
const PROPERTIES: [(&str, &str); 4] = [
    // Network faults leave half-open connections. They must expire within a quarter of the run, or they look like a leak.
    ("connections.max.idle.ms", "120000"),
    // Each lost response counts as a delivery, and a record that reaches the limit would look skipped.
    ("group.share.delivery.count.limit", "10"),
    // Make the longer faults expire members.
    ("group.consumer.min.session.timeout.ms", "10000"),
    ("group.consumer.session.timeout.ms", "10000"),
];

pub(super) struct Schedule {
    pub(super) seed: u64,
    pub(super) duration: Duration,
    pub(super) faults: Vec<Fault>,
}

impl Schedule {
    /// Returns a number below `limit` that depends only on the seed, the round and the purpose.
    fn draw(&self, round: usize, purpose: &str, limit: u64) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one((self.seed, round, purpose)) % limit
    }

    /// Returns the fault of a round. Every fault occurs once, in random order, before any fault repeats.
    fn fault(&self, round: usize) -> Fault {
        let mut faults = self.faults.clone();
        faults.sort_by_key(|fault| self.draw(round / self.faults.len(), &fault.to_string(), u64::MAX));
        faults[round % faults.len()]
    }
}

/// Runs a history on two Klamm nodes and one node of `third`.
pub(super) fn check(directory: &Path, third: Implementation, schedule: &Schedule) -> Result<()> {
    let seed = schedule.seed;
    let seconds = schedule.duration.as_secs();
    println!("  to repeat this schedule, add --seed {seed} --duration {seconds}");
    let mut injector = Injector::start(directory, [Klamm, Klamm, third], &PROPERTIES)?;
    injector.spread_across_zones()?;
    let mut clients = start_clients(&injector, directory, "all", seed)?;
    let usage = run_faults(&mut injector, &mut clients, schedule)?;
    let findings = finish(injector, clients, directory)?;
    let flatness = usage.check_flat();
    ensure!(findings.is_empty(), "the history has anomalies:\n{findings}");
    flatness
}

/// Tests the test: with `acks=1`, an isolated leader loses acknowledged writes, and the checker must report them.
pub(super) fn check_loss_is_detected(directory: &Path, seed: u64) -> Result<()> {
    let mut injector = Injector::start(directory, [Klamm; 3], &PROPERTIES)?;
    let clients = start_clients(&injector, directory, "1", seed)?;
    injector.cluster.elect_preferred()?;
    let target = injector.default_target(Fault::Isolation)?;
    injector.run_fault(Fault::Isolation, target, |_, started| {
        Ok(started.elapsed() >= ISOLATION_TIME)
    })?;
    let findings = finish(injector, clients, directory)?;
    print!("{findings}");
    ensure!(
        findings.contains(Anomaly::LostWrite),
        "the checker found no lost write with acks=1"
    );
    Ok(())
}

/// Starts the clients and waits until every kind of operation has succeeded.
fn start_clients(injector: &Injector, directory: &Path, acks: &str, seed: u64) -> Result<JavaClient> {
    let bootstrap = injector.cluster.bootstrap().join(",");
    let path = directory.join(HISTORY_FILE).display().to_string();
    let mut clients = JavaClient::start(&["History", &bootstrap, TOPIC, &path, acks, &seed.to_string()])?;
    ensure!(
        clients.next_line()? == "running",
        "the clients did not start; see {path}"
    );
    Ok(clients)
}

fn run_faults(injector: &mut Injector, clients: &mut JavaClient, schedule: &Schedule) -> Result<ResourceUsage> {
    let mut usage = ResourceUsage::default();
    let start = Instant::now();
    for round in (0..).take_while(|_| start.elapsed() < schedule.duration) {
        let fault = schedule.fault(round);
        let mut victim = if fault.targets_controller() {
            injector.default_target(fault)?.victim
        } else {
            1 + schedule.draw(round, "victim", NODES as u64) as i32
        };
        if fault.kills_process() && victim == SURVIVOR {
            victim += 1 + schedule.draw(round, "substitute", 2) as i32;
        }
        let target = Target {
            victim,
            peer: next_node(victim),
        };
        let length = Duration::from_millis(500 + schedule.draw(round, "length", 15_000));
        println!("  {:.0?}: {fault} on node {victim} for {length:.1?}", start.elapsed());
        injector.run_fault(fault, target, |_, started| Ok(started.elapsed() >= length))?;
        // Half of the faults hit a cluster that is still recovering. A restarted node always recovers first, because two
        // replicas that both lose unsynced writes may lose acknowledged records.
        if fault.kills_process() || schedule.draw(round, "recovery", 2) == 0 {
            injector.wait_for_recovery().with_context(|| format!("after {fault}"))?;
            // The election only spreads the leaders for the next fault, so it may fail.
            let _ = injector.cluster.request_preferred_election();
        }
        thread::sleep(Duration::from_millis(1000 + schedule.draw(round, "interval", 5000)));
        clients.check_alive()?;
        usage.sample(injector.cluster.nodes[SURVIVOR as usize - 1].process()?)?;
    }
    Ok(usage)
}

/// Stops the clients and the cluster, and checks the history and the replicas' files.
fn finish(mut injector: Injector, clients: JavaClient, directory: &Path) -> Result<Findings> {
    injector.wait_for_recovery()?;
    print!("{}", clients.finish(FINISH_TIMEOUT)?);
    let partitions = injector.cluster.kill_when_in_sync()?;
    let text = fs::read_to_string(directory.join(HISTORY_FILE))?;
    let mut findings = checker::check(&History::parse(&text)?);
    for partition in partitions {
        let logs = partition
            .replicas
            .iter()
            .map(|(_, directory)| replicas::read_segments(directory));
        let logs = logs.collect::<Result<Vec<_>>>()?;
        if let Some(offset) = replicas::find_divergence(&logs, partition.high_watermark) {
            findings.add(
                Anomaly::DivergingReplicas,
                format!("{} at offset {offset}", partition.name),
            );
        }
    }
    Ok(findings)
}
