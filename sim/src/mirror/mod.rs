//! The mirror run of a seed: an operator migrates topics between two clusters with `klamm mirror`, while both have faults.
//!
//! The run uses only the command line and the Kafka protocol. It never enters the liveness phase, so commands are killed and
//! repeated until its end. An error of any step is a violation.

mod application;
mod commands;
mod faults;
mod migration;
mod mirrored_topic;
mod plan;
#[cfg(test)]
mod scenarios;
mod site;
mod slow_swap;
mod snapshot;
mod topic_client;

use std::future::Future;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use klamm_io::watch;
use klamm_io::{sim, time};

use self::application::Application;
use self::commands::Commands;
use self::faults::Nodes;
use self::migration::Migration;
use self::site::Site;
use crate::durability::StopKind;
use crate::scenario::Report;
use crate::swarm::Swarm;

pub use plan::{Plan, Topic};

/// Runs one seed. A verbose run prints a trace to stderr.
///
/// # Errors
/// The simulator itself failed, so the run says nothing about the nodes.
pub fn run(seed: u64, verbose: bool) -> Result<Report> {
    let plan = Plan::draw(seed);
    let swarms = [plan.source.clone(), plan.destination.clone()];
    simulate(seed, swarms, verbose, async |sites, nodes| {
        run_phases(&plan, sites, nodes).await
    })
}

/// Starts a source and a destination, and runs `scenario` until its end or the first violation.
fn simulate(
    seed: u64,
    [source, destination]: [Swarm; 2],
    verbose: bool,
    scenario: impl AsyncFnOnce(&[Site; 2], &mut [Nodes<'_>; 2]) -> Result<()>,
) -> Result<Report> {
    sim::run(seed, |simulation| async move {
        let sites = Site::pair(&simulation, source, destination, verbose);
        let mut nodes = [Nodes::new(&sites[0])?, Nodes::new(&sites[1])?];
        let run = Box::pin(async {
            try_join_all(nodes.iter_mut().map(Nodes::start)).await?;
            Box::pin(scenario(&sites, &mut nodes)).await?;
            // Stopping a node checks it for panics.
            for nodes in &mut nodes {
                nodes.stop(StopKind::Kill).await;
            }
            anyhow::Ok(())
        });
        let verdict = &sites[0].world.verdict;
        tokio::select! {
            biased;
            () = verdict.violated() => {}
            () = time::sleep(RUN_LIMIT) => verdict.report("liveness", "the mirror run does not end"),
            result = run => result.unwrap_or_else(|error| verdict.report(CHECKER, format!("{error:#}"))),
        }
        Ok(Report::new(seed, &simulation, &sites[0].world))
    })
}

async fn run_phases(plan: &Plan, sites: &[Site; 2], [source, destination]: &mut [Nodes<'_>; 2]) -> Result<()> {
    sites[0].world.verdict.trace(|| format!("{plan:#?}"));
    let random = sites[0].simulation.random.fork("phases");
    let mut migrations = Vec::from_iter(
        plan.topics
            .iter()
            .map(|topic| Migration::new(sites, *topic, plan.follows_log_start)),
    );
    let existing = migrations.iter_mut().filter(|migration| migration.topic != Topic::Late);
    try_join_all(existing.map(Migration::prepare)).await?;

    if let Some(quota) = plan.quota {
        Commands::new(&sites[0], "administrator").set_quota(quota).await?;
    }
    if plan.has_unrelated_transaction {
        let mut unrelated = Application::new(&sites[0], Topic::Unrelated);
        eventually("open a transaction", async || unrelated.leave_commit_pending().await).await?;
    }
    let mut commands = Commands::new(&sites[1], "owner");
    let options = plan.create_options();
    with_fault(destination, random.one_in(4), commands.create(&sites[0], &options)).await?;

    let is_healed = watch::Sender::new(false);
    let inject_faults = Box::pin(async {
        faults::run(plan, source, destination).await?;
        anyhow::Ok(is_healed.send_replace(true))
    });
    let migrate = for_each_topic(&mut migrations, async |migration| {
        migration.run(plan, is_healed.subscribe()).await
    });
    tokio::try_join!(inject_faults, migrate)?;
    sites[0].check_metadata_unchanged(&[&plan.topics[..], &[Topic::Unrelated]].concat())?;

    if random.one_in(2) && migrations[0].is_reversible().await? {
        let reverse = Box::pin(migrations[0].reverse());
        with_fault(source, random.one_in(2), reverse)
            .await
            .context("reversal")?;
    }
    if random.one_in(2) {
        // The command fails if an interrupted attempt has already deleted the mirror.
        commands.run("delete", "").await;
    }
    destination.stop(StopKind::PowerLoss).await;
    destination.start().await?;
    // The delay permits a metadata sync, which must not change the topics.
    time::sleep(Duration::from_millis(1500)).await;
    for_each_topic(&mut migrations, async |migration| migration.check_destination().await).await
}

/// Runs `step` for all topics concurrently.
async fn for_each_topic<'a>(
    migrations: &mut [Migration<'a>],
    step: impl AsyncFn(&mut Migration<'a>) -> Result<()>,
) -> Result<()> {
    let step = &step;
    let steps = migrations.iter_mut().map(|migration| async move {
        Box::pin(step(migration))
            .await
            .with_context(|| format!("topic {}", migration.topic.name()))
    });
    try_join_all(steps).await.map(drop)
}

/// Runs `work`, and if `is_faulty` injects a fault shortly after its start.
async fn with_fault(nodes: &mut Nodes<'_>, is_faulty: bool, work: impl Future<Output = Result<()>>) -> Result<()> {
    if is_faulty {
        tokio::join!(nodes.inject(400), work).1
    } else {
        work.await
    }
}

/// Repeats `attempt` until it succeeds, or returns its last error after [`PROGRESS_LIMIT`]. Checks also use this function,
/// because a replaced coordinator or a concurrent compaction can make one read misleading.
async fn eventually<T>(goal: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let start = tokio::time::Instant::now();
    loop {
        let result = Box::pin(attempt()).await;
        if result.is_ok() || start.elapsed() > PROGRESS_LIMIT {
            return result.with_context(|| format!("cannot {goal}"));
        }
        time::sleep((start.elapsed() / 2).clamp(BACKOFF_MIN, BACKOFF_MAX)).await;
    }
}

const CHECKER: &str = "mirror";
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
const PROGRESS_LIMIT: Duration = Duration::from_mins(2);
const RUN_LIMIT: Duration = Duration::from_mins(10);
