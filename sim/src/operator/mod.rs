//! The operator run of a seed: a cluster of its own with a light workload, in which an operator changes settings and runs
//! commands during the faults.
//!
//! It is separate from the client run, whose checkers assume fixed settings. Its faults never excuse a lost record, so only
//! the operator's settings decide which records may be gone.

mod commands;
mod context;
mod faults;
mod group_offsets;
mod model;
mod plan;
mod records;
mod remote_commands;
mod setting_values;
mod settings;
mod shell;
mod timeline;
mod writers;

use std::time::Duration;

use klamm_io::sim::{self, NetBehavior, Simulation};
use klamm_io::time;

use self::context::{Context, TOPICS};
use self::shell::Shell;
use crate::checkers::balancer;
use crate::link::Link;
use crate::scenario::{Report, Scenario};
use crate::tiering::BUCKET;
use crate::world::World;

pub(crate) use context::{choose, sleep_between};
pub use plan::{Feature, Plan};
pub use timeline::Timeline;

/// Runs a plan. A verbose run prints a trace to stderr.
///
/// # Errors
/// The simulator itself failed, so the run says nothing about the nodes.
pub fn run(seed: u64, plan: &Plan, verbose: bool) -> anyhow::Result<Report> {
    sim::run(seed, |simulation| async move {
        let timeline = Timeline::default();
        let world = World {
            timeline: Some(timeline.clone()),
            ..World::new(&simulation, plan.swarm.clone(), verbose)
        };
        world.verdict.trace(|| format!("{plan:#?}"));
        let mut scenario = Scenario::new(&simulation, world.clone())?;
        let context = Context::new(plan.clone(), world.clone(), timeline, simulation.net.bucket(BUCKET));
        tokio::select! {
            biased;
            () = world.verdict.violated() => {}
            () = time::sleep(RUN_LIMIT) => world.verdict.report("liveness", "the operator run does not end"),
            _ = Box::pin(run_phases(&context, &mut scenario, &simulation)) => {}
        }
        for node in &scenario.cluster.nodes {
            world.verdict.trace(|| node.listing());
        }
        Ok(Report::new(seed, &simulation, &world))
    })
}

/// Returns `None` after a violation.
async fn run_phases(context: &Context, scenario: &mut Scenario, simulation: &Simulation) -> Option<()> {
    let world = &context.world;
    scenario.start(&Vec::from_iter(0..world.swarm.members.len())).await;
    if world.verdict.is_violated() {
        return None;
    }
    let [mut link, settings, keys, transactions, groups] = ["operator", "settings", "keys", "transactions", "groups"]
        .map(|name| {
            let host = simulation.host(name);
            let link = Link::new(&world.swarm, host.io(), name);
            scenario.clients.push(host);
            link
        });
    let [mut shell, first, second] =
        ["shell-0", "shell-1", "shell-2"].map(|name| Shell::new(context, simulation, name));
    for (name, partitions) in TOPICS {
        context
            .require("liveness", async || {
                writers::create_topic(context, &mut link, name, partitions).await
            })
            .await?;
    }
    simulation.net.set_behavior(world.swarm.net.behaviour());
    let inject_faults = async {
        faults::run(scenario, simulation, &mut shell, &mut link).await;
        world.verdict.trace(|| "the faults stop".to_owned());
        world.phase.start_liveness();
        simulation.net.set_behavior(NetBehavior::default());
        scenario.heal_bucket();
    };
    tokio::join!(
        Box::pin(inject_faults),
        Box::pin(settings::run(context, settings)),
        Box::pin(writers::write_keys(context, keys)),
        Box::pin(writers::write_transactions(context, transactions)),
        Box::pin(group_offsets::run(context, groups)),
        Box::pin(commands::run(first, &[Feature::Status, Feature::Backup])),
        Box::pin(commands::run(second, &[Feature::Decommission, Feature::RemoteCommands])),
    );
    Box::pin(check(scenario, &mut shell, &mut link)).await
}

/// Checks the data before and after a restart of all nodes, and requires every command to succeed.
async fn check(scenario: &mut Scenario, shell: &mut Shell<'_>, link: &mut Link) -> Option<()> {
    let context = shell.context;
    check_data(context, scenario, link).await?;
    if context.plan.has(Feature::RemoteCommands) {
        remote_commands::check_restore(shell, link).await?;
    }
    if context.plan.has(Feature::Backup) {
        context
            .require("verdicts", async || commands::export_and_import(shell).await)
            .await?;
    }
    if context.world.swarm.operations.balancer {
        balancer::check_convergence(&context.world, &scenario.cluster, link.io().clone()).await;
    }
    // State that was deleted from an internal topic remains in memory until a restart.
    scenario.crash_several(true, false, Duration::ZERO).await;
    scenario.run_for(MAINTENANCE_INTERVAL_MAX).await;
    check_data(context, scenario, link).await?;
    if context.plan.has(Feature::Status) {
        context
            .require("verdicts", async || shell.run("status").await.to_result())
            .await?;
    }
    if context.plan.has(Feature::RemoteCommands) {
        remote_commands::check_verify(shell).await?;
    }
    Some(())
}

async fn check_data(context: &Context, scenario: &mut Scenario, link: &mut Link) -> Option<()> {
    faults::settle(context, scenario, link).await?;
    if context.plan.has(Feature::LongAbsences) {
        context
            .require("liveness", async || writers::init_producer(link).await)
            .await?;
    }
    for partition in &context.partitions {
        records::check(context, link, partition).await?;
    }
    group_offsets::check(context, link).await
}

/// The prefix of the names of all topics of an operator run.
pub(crate) const TOPIC_PREFIX: &str = "operator-";
const RUN_LIMIT: Duration = Duration::from_mins(30);
/// The longest `remote.log.manager.task.interval.ms` of a run.
const MAINTENANCE_INTERVAL_MAX: Duration = Duration::from_secs(2);
