//! `klamm brokers`: decommissions brokers and log directories, and puts brokers into maintenance.
//!
//! Kafka has no such tool. Every command records its intent in the cluster first, so it can be interrupted and repeated.

mod decommission;
mod maintenance;

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_balancer::Observation;
use klamm_io::time;

use crate::balance::{Action, Session, TIMED_OUT, shared_options};
use crate::failure::{Failure, Outcome, bail, failure};
use crate::options::{Opt, flag, text};
use crate::terminal::Terminal;

pub(crate) const OPTIONS: &[Opt] = &[
    shared_options::BOOTSTRAP_SERVER,
    shared_options::COMMAND_CONFIG,
    shared_options::THROTTLE,
    shared_options::MOVES_PER_BROKER,
    shared_options::DISK_LIMIT,
    shared_options::ALLOW_FEWER_RACKS,
    shared_options::IGNORE_OFFLINE,
    shared_options::TIMEOUT,
    shared_options::VERBOSE,
    text("log-dir", "path", "Decommission only this log directory of the broker."),
    flag(
        "wait-for-stop",
        "Once the broker is empty, wait until it is stopped, and unregister it.",
    ),
    flag("dry-run", "Show the plan of the decommissioning, and change nothing."),
    flag(
        "cancel",
        "Stop the decommissioning, and let the broker or log directory receive replicas again.",
    ),
    flag(
        "end",
        "End the maintenance, and give the broker its share of the leaders.",
    ),
];

pub(crate) const ACTIONS: &[Action] = &[
    Action {
        name: "decommission",
        about: "Move all replicas off brokers, and unregister them once they are stopped",
        options: "log-dir wait-for-stop dry-run cancel throttle moves-per-broker disk-limit allow-fewer-racks ignore-offline timeout verbose",
    },
    Action {
        name: "maintenance",
        about: "Move all leaders off brokers until the maintenance is ended",
        options: "end timeout verbose",
    },
];

const ABOUT: &str = "Takes brokers out of service.\n\
                     Exits with 0 on success, with 2 after --timeout, and with 1 otherwise.";

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let (action, options) = Action::parse(ABOUT, OPTIONS, ACTIONS, args, terminal)?;
    let brokers = parse_ids(action, &options.operands()[1..])?;
    options.exclude("cancel", &["wait-for-stop", "dry-run"])?;
    options.exclude("wait-for-stop", &["log-dir", "dry-run"])?;
    let directory = options.value("log-dir")?;
    let mut session = Session::open(&options, terminal).await?;
    let targets = decommission::Targets {
        brokers: &brokers,
        directory,
    };
    match action {
        "maintenance" if options.has("end") => maintenance::end(&mut session, &brokers, terminal).await,
        "maintenance" => maintenance::start(&mut session, &brokers, terminal).await,
        _ if options.has("cancel") => decommission::cancel(&mut session, targets, terminal).await,
        _ if options.has("dry-run") => decommission::dry_run(&mut session, targets, terminal).await,
        _ => decommission::run(&mut session, targets, options.has("wait-for-stop"), terminal).await,
    }
}

/// Parses broker IDs that are separated by spaces or commas.
fn parse_ids(action: &str, operands: &[String]) -> Result<BTreeSet<i32>, Failure> {
    let words = operands
        .iter()
        .flat_map(|operand| operand.split(','))
        .filter(|word| !word.is_empty());
    let parse = |word: &str| {
        word.parse()
            .ok()
            .filter(|id| *id >= 0)
            .ok_or_else(|| failure!("'{word}' is not a broker ID."))
    };
    let ids: BTreeSet<i32> = words.map(parse).collect::<Result<_, _>>()?;
    if ids.is_empty() {
        bail!("Specify the broker's ID, as in: klamm brokers {action} 3");
    }
    Ok(ids)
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
