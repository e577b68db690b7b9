//! Tests repeated kills of Klamm nodes under load. The victims are a partition's leader, one of its followers, the active
//! controller, and all nodes together.
//!
//! One variant runs programs that copy a topic exactly once, so the kills also hit their coordinators. A second variant
//! runs a share group and also kills its coordinators and consumers. A third variant freezes nodes for 30 seconds and then
//! resumes them.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::cluster::ReplicatedCluster;
use super::load::{Load, Workload};
use crate::case::CaseContext;
use crate::node::Implementation::Klamm;

const KILLS: usize = 200;
const KILLS_DURING_COPIES: usize = 100;
const TOPIC: &str = "load";
const BETWEEN_KILLS: Duration = Duration::from_millis(500);
const DOWNTIME: Duration = Duration::from_secs(1);
const FREEZE_DURATION: Duration = Duration::from_secs(30);
const SHORT_FREEZE_DURATION: Duration = Duration::from_secs(5);
const CATCH_UP_MAX: Duration = Duration::from_secs(30);

const SHARE_GROUP_STATE: &str = "__share_group_state";

#[derive(Clone, Copy, Debug)]
enum Victim {
    Leader,
    Follower,
    Controller,
    GroupCoordinator,
    ShareCoordinator,
    /// The victim is a consumer. The load generator performs this kill.
    Consumer,
    All,
}

const REPLICATION_VICTIMS: [Victim; 3] = [Victim::Leader, Victim::Follower, Victim::Controller];
const SHARE_GROUP_VICTIMS: [Victim; 4] = [
    Victim::Consumer,
    Victim::Leader,
    Victim::ShareCoordinator,
    Victim::GroupCoordinator,
];

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    kill_under_load(context, Workload::HighRate, KILLS, &REPLICATION_VICTIMS)
}

pub(crate) fn copies(context: &CaseContext<'_>) -> Result<()> {
    kill_under_load(context, Workload::Copies, KILLS_DURING_COPIES, &REPLICATION_VICTIMS)
}

pub(crate) fn queue(context: &CaseContext<'_>) -> Result<()> {
    kill_under_load(context, Workload::Queue, KILLS, &SHARE_GROUP_VICTIMS)
}

/// Kills one kind of victim per round, in rotation. One round in ten kills all nodes.
fn kill_under_load(context: &CaseContext<'_>, workload: Workload, kills: usize, victims: &[Victim]) -> Result<()> {
    let mut cluster = ReplicatedCluster::combined(context.directory, [Klamm; 3])?;
    let mut load = Load::start(&cluster, TOPIC, workload, context.directory)?;
    let mut others = victims.iter().copied().cycle();
    // A short run kills each kind of victim once.
    let kills = context.short_or_full(victims.len() + 1, kills);
    for number in 0..kills {
        let next = if number % 10 == 3 { None } else { others.next() };
        let victim = next.unwrap_or(Victim::All);
        let step = format!("{number}: kill {victim:?}");
        thread::sleep(BETWEEN_KILLS);
        load.begin_step(&step)?;
        // In every second round, the victim restarts before the cluster detects its absence.
        let downtime = if number % 2 == 0 { Duration::ZERO } else { DOWNTIME };
        kill(&mut cluster, victim, downtime).context(step)?;
    }
    let report = load.finish()?;
    report.lines().for_each(|line| println!("  {line}"));
    cluster.kill_and_compare()
}

pub(crate) fn freezes(context: &CaseContext<'_>) -> Result<()> {
    let mut cluster = ReplicatedCluster::combined(context.directory, [Klamm; 3])?;
    let mut load = Load::start(&cluster, TOPIC, Workload::HighRate, context.directory)?;
    let freeze_duration = context.short_or_full(SHORT_FREEZE_DURATION, FREEZE_DURATION);
    for victim in [Victim::Leader, Victim::Follower, Victim::Controller] {
        load.begin_step(&format!("freeze {victim:?}"))?;
        let ids = victims(&cluster, victim)?;
        let frozen = || cluster.nodes.iter().filter(|node| ids.contains(&node.id));
        frozen().try_for_each(|node| node.freeze())?;
        thread::sleep(freeze_duration);
        frozen().try_for_each(|node| node.resume())?;
        load.begin_step(&format!("after {victim:?}"))?;
        let resumed_at = Instant::now();
        cluster.wait_for_full_isr()?;
        let catch_up_time = resumed_at.elapsed();
        ensure!(
            catch_up_time < CATCH_UP_MAX,
            "{victim:?}: in sync again only after {catch_up_time:?}"
        );
    }
    let report = load.finish()?;
    report.lines().for_each(|line| println!("  {line}"));
    cluster.kill_and_compare()
}

/// Returns the IDs of the nodes that `victim` currently refers to.
fn victims(cluster: &ReplicatedCluster, victim: Victim) -> Result<Vec<i32>> {
    let leader = cluster.leader(TOPIC, 0)?.id;
    Ok(match victim {
        Victim::Leader => vec![leader],
        Victim::Follower => vec![leader % 3 + 1],
        Victim::Controller => vec![cluster.controller()?],
        Victim::GroupCoordinator => vec![cluster.group_coordinator(TOPIC)?],
        Victim::ShareCoordinator => vec![cluster.leader(SHARE_GROUP_STATE, 0)?.id],
        Victim::Consumer => vec![],
        Victim::All => vec![1, 2, 3],
    })
}

/// Kills and restarts the victim, and waits until all replicas are in sync.
fn kill(cluster: &mut ReplicatedCluster, victim: Victim, downtime: Duration) -> Result<()> {
    let ids = victims(cluster, victim)?;
    let mut victims: Vec<_> = cluster.nodes.iter_mut().filter(|node| ids.contains(&node.id)).collect();
    victims.iter_mut().try_for_each(|node| node.kill())?;
    thread::sleep(downtime);
    victims.iter_mut().try_for_each(|node| node.launch())?;
    victims.iter_mut().try_for_each(|node| node.wait_until_ready())?;
    cluster.wait_for_full_isr()
}
