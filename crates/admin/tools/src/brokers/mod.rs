//! `klamm brokers`: decommissions brokers and log directories, and puts brokers into maintenance.
//!
//! Kafka has no such tool. Every command records its intent in the cluster first, so it can be interrupted and repeated.

mod decommission;
mod maintenance;

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_balancer::Observation;
use klamm_io::time;

use crate::balance::{ExecutionArgs, LimitArgs, Session, SessionOptions, TIMED_OUT, WaitArgs};
use crate::connection::ConnectionArgs;
use crate::failure::{Failure, Outcome};
use crate::terminal::Terminal;

#[derive(clap::Args)]
pub(crate) struct BrokersArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand)]
enum Action {
    /// Move all replicas off brokers, and unregister them once they are stopped
    Decommission(DecommissionArgs),
    /// Move all leaders off brokers until the maintenance is ended
    Maintenance {
        /// End the maintenance, and give the broker its share of the leaders
        #[arg(long)]
        end: bool,
        #[command(flatten)]
        shared: SharedArgs,
    },
}

#[derive(clap::Args)]
struct DecommissionArgs {
    /// Decommission only this log directory of the broker
    #[arg(long, value_name = "PATH")]
    log_dir: Option<String>,
    /// Once the broker is empty, wait until it is stopped, and unregister it
    #[arg(long, conflicts_with_all = ["log_dir", "dry_run"])]
    wait_for_stop: bool,
    /// Show the plan of the decommissioning, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Stop the decommissioning, and let the broker or log directory receive replicas again
    #[arg(long, conflicts_with_all = ["wait_for_stop", "dry_run"])]
    cancel: bool,
    #[command(flatten)]
    limits: LimitArgs,
    #[command(flatten)]
    execution: ExecutionArgs,
    #[command(flatten)]
    shared: SharedArgs,
}

#[derive(clap::Args)]
struct SharedArgs {
    /// The IDs of the brokers, separated by spaces or commas
    #[arg(value_name = "ID", required = true, value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
    ids: Vec<i32>,
    #[command(flatten)]
    wait: WaitArgs,
    /// List all partitions instead of the first few
    #[arg(long)]
    verbose: bool,
}

pub(crate) async fn run(args: &BrokersArgs, connection: &ConnectionArgs, terminal: &mut Terminal<'_>) -> Outcome {
    let (Action::Decommission(DecommissionArgs { shared, .. }) | Action::Maintenance { shared, .. }) = &args.action;
    let mut options = SessionOptions {
        wait: shared.wait,
        is_verbose: shared.verbose,
        ..SessionOptions::default()
    };
    let mut directory = None;
    if let Action::Decommission(args) = &args.action {
        options.limits = args.limits;
        options.execution = args.execution;
        options.waits_for_stop = args.wait_for_stop;
        directory = args.log_dir.as_deref();
    }
    let target = connection.resolve(terminal)?;
    connection.name_cluster(&target, terminal)?;
    let session = &mut Session::open(&target, &options, terminal).await?;
    let brokers = &BTreeSet::from_iter(shared.ids.iter().copied());
    let targets = decommission::Targets { brokers, directory };
    match &args.action {
        Action::Maintenance { end: true, .. } => maintenance::end(session, brokers, terminal).await,
        Action::Maintenance { .. } => maintenance::start(session, brokers, terminal).await,
        Action::Decommission(args) if args.cancel => decommission::cancel(session, targets, terminal).await,
        Action::Decommission(args) if args.dry_run => decommission::dry_run(session, targets, terminal).await,
        Action::Decommission(args) => decommission::run(session, targets, args.wait_for_stop, terminal).await,
    }
}

/// Observes all partitions, without their traffic.
async fn observe(session: &mut Session) -> Result<Observation, Failure> {
    Ok(session.observer.observe_placement().await?)
}

/// Waits before the next poll, or fails if `--timeout` has expired while the command waited for `subject`.
async fn pause(session: &mut Session, subject: &str, terminal: &mut Terminal<'_>) -> Outcome {
    terminal.out.flush()?;
    if session
        .deadline
        .is_some_and(|deadline| terminal.io.clock.monotonic() >= deadline)
    {
        terminal.error_line(format!(
            "Timed out waiting for {subject}. Repeat the command to continue."
        ))?;
        return Err(Failure::Exit(TIMED_OUT));
    }
    let sleep = async {
        time::sleep(POLL_INTERVAL).await;
        Ok(())
    };
    Session::signals(&mut session.signals, terminal)?
        .run_until_signal(sleep)
        .await
}

const POLL_INTERVAL: Duration = Duration::from_secs(2);
