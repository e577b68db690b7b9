//! `klamm balance`: plans and executes the moves that spread replicas and leaders evenly, and reports or cancels them.
//!
//! Kafka has no such tool. It uses only Kafka's APIs, so it also works with Apache Kafka and mixed clusters.

mod args;
mod execution;
mod json;
mod screen;
mod session;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use klamm_balancer::{BalancerMode, Monitor, Observation};
use klamm_client::Replica;
use klamm_planner::{Assignment, ByteSize, Goal, Note, Plan, Scope, Target};

use self::args::Action;
use crate::connection::{ClusterTarget, ConnectionArgs};
use crate::failure::{Failure, Outcome, bail, failure};
use crate::reassign_partitions::assignment::{ReassignmentFile, format_assignment};
use crate::terminal::Terminal;
use crate::{json_file, json_output, text_file};

pub(crate) use args::{BalanceArgs, ExecutionArgs, LimitArgs, SessionOptions, WaitArgs};
pub(crate) use execution::{TIMED_OUT, execute, reject_impossible};
pub(crate) use screen::{
    counted, first_lines, first_rows, print_completion, print_plan, printable, report_adopted_moves,
};
pub(crate) use session::Session;

pub(crate) const NOTES: &str = "Exits with 0 on success, with 2 after --timeout, and with 1 otherwise.";

pub(crate) async fn run(args: &BalanceArgs, connection: &ConnectionArgs, terminal: &mut Terminal<'_>) -> Outcome {
    let target = connection.resolve(terminal)?;
    if !matches!(args.action, Action::Plan { .. } | Action::Status { .. }) {
        connection.name_cluster(&target, terminal)?;
    }
    let options = args.action.to_session_options();
    let file = options.goals.reassignment_json_file.as_deref();
    let assignments = file.map(|path| read_assignments(path, terminal)).transpose()?;
    let mut session = Session::open(&target, &options, terminal).await?;
    session.request.target = assignments.map(Target::Assignments);
    let settings = &mut session.request.settings;
    // Unlike a stopped broker, a failed disk does not return by itself, so a command does not wait for it.
    settings.options.failed_after = settings.options.has(Goal::Replicas).then_some(Duration::ZERO);
    if settings.mode == BalancerMode::Auto {
        // The command displaces the continuous balancer, so it must replace a dead broker's replicas instead of waiting.
        settings.options = settings.continuous_options();
    }
    match &args.action {
        Action::Plan { output, .. } => plan(session, output.as_deref(), terminal).await,
        Action::Apply { .. } => apply(session, terminal).await,
        Action::Status { .. } => status(session, terminal).await,
        Action::Cancel(_) => cancel(session, terminal).await,
    }
}

/// Adds or removes replicas until each partition of a topic has `factor` of them.
pub(crate) async fn change_replication_factor(
    cluster: &ClusterTarget,
    topic: &str,
    factor: usize,
    options: &SessionOptions,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let mut session = Session::open(cluster, options, terminal).await?;
    let topic = topic.to_owned();
    session.request.target = Some(Target::ReplicationFactor { topic, factor });
    // An offline partition of another topic is no reason to leave this one with too few replicas.
    session.request.ignores_offline = true;
    let (_, plan) = make_plan(&mut session).await?;
    reject_impossible(&plan, Scope::Cluster, &session, terminal)?;
    if plan.copies_count() > 0 {
        let [bytes, rate] = [plan.bytes(), session.request.settings.throttle].map(ByteSize);
        let replicas = counted(plan.copies_count(), "replica");
        terminal.error_line(format!("Adding {replicas} with {bytes}, at up to {rate}/s per broker."))?;
    }
    execute(&mut session, false, terminal).await.map(drop)
}

fn read_assignments(path: &str, terminal: &Terminal<'_>) -> Result<Vec<Assignment>, Failure> {
    let text = text_file::read(path, terminal).map_err(|error| failure!("Cannot read {path}: {error}"))?;
    let file = ReassignmentFile::parse(text.as_bytes())?;
    // The saved plan of a balanced cluster has an empty list.
    if file.partitions.is_empty() {
        if json_file::parse(text.as_bytes())?.get("partitions").is_none() {
            bail!("{path} has no \"partitions\" list. Create the file with klamm balance plan --output.");
        }
        return Ok(Vec::new());
    }
    let assignments = file.assignment()?.into_iter().map(|(partition, brokers)| {
        let directory = |broker: i32| {
            file.directories
                .get(&Replica {
                    broker,
                    partition: partition.clone(),
                })
                .cloned()
        };
        Assignment {
            replicas: brokers.into_iter().map(|broker| (broker, directory(broker))).collect(),
            partition,
        }
    });
    Ok(assignments.collect())
}

async fn make_plan(session: &mut Session) -> Result<(Observation, Plan), Failure> {
    let options = &session.request.settings.options;
    if options.has(Goal::Traffic) && session.request.target.is_none() {
        session.observer.prepare_traffic().await?;
    }
    let observation = session.observer.observe_all(options).await?;
    if let Some(broker) = options
        .relieved_broker
        .filter(|broker| observation.snapshot.broker(*broker).is_none())
    {
        bail!("Broker {broker} is not registered.");
    }
    let plan = match &session.request.target {
        Some(target) => target.plan(&observation.snapshot, options),
        None => observation.plan(&session.cluster, options).await,
    };
    Ok((observation, plan))
}

async fn plan(mut session: Session, output: Option<&str>, terminal: &mut Terminal<'_>) -> Outcome {
    let (observation, plan) = make_plan(&mut session).await?;
    if session.prints_json {
        json_output::print(&json::plan(&plan, session.request.settings.throttle), terminal)?;
    } else {
        print_plan(&plan, &session, true, terminal)?;
    }
    reject_impossible(&plan, Scope::Cluster, &session, terminal)?;
    if let Some(path) = output {
        let text = format_plan(&observation, &plan) + "\n";
        let written = terminal
            .io
            .disk
            .replace(&terminal.io.disk.absolute(Path::new(path)), text.as_bytes());
        written.map_err(|error| failure!("Cannot write {path}: {error}"))?;
    }
    Ok(())
}

/// Formats a plan as a reassignment file. It names a log directory only where the broker has a choice.
fn format_plan(observation: &Observation, plan: &Plan) -> String {
    let mut assignment = BTreeMap::new();
    let mut directories = BTreeMap::new();
    for planned in plan
        .moves
        .iter()
        .filter(|planned| planned.from != planned.to || !planned.copies.is_empty())
    {
        assignment.insert(planned.partition.clone(), planned.to.clone());
        for copy in &planned.copies {
            if observation
                .snapshot
                .broker(copy.target)
                .is_some_and(|broker| broker.directories.len() > 1)
            {
                let replica = Replica {
                    broker: copy.target,
                    partition: planned.partition.clone(),
                };
                directories.insert(replica, copy.directory.clone());
            }
        }
    }
    format_assignment(&assignment, &directories)
}

async fn apply(mut session: Session, terminal: &mut Terminal<'_>) -> Outcome {
    let (observation, mut plan) = make_plan(&mut session).await?;
    reject_impossible(&plan, Scope::Cluster, &session, terminal)?;
    let has_adopted_moves = report_adopted_moves(&observation, &mut plan, terminal)?;
    drop(observation);
    if !has_adopted_moves || !plan.moves.is_empty() || !plan.blocked.is_empty() {
        print_plan(&plan, &session, session.is_verbose, terminal)?;
    }
    if let Some(broker) = session.request.settings.options.relieved_broker
        && plan.moves.is_empty()
        && plan.lacks_space()
    {
        terminal.out.flush()?;
        bail!(
            "The disks of broker {broker} cannot be relieved. Add disk space, shorten the retention, or raise --disk-limit."
        );
    }
    drop(plan);
    let status = execute(&mut session, false, terminal).await?;
    print_completion(&status, terminal)?;
    let shortages = status.notes.iter().filter(|note| matches!(note, Note::NoSpace { .. }));
    let lines: Vec<String> = shortages.map(|note| format!("- {note}")).collect();
    if lines.is_empty() {
        return Ok(());
    }
    terminal.out.flush()?;
    Err(failure!(
        "The cluster cannot be balanced, because disk space is missing:\n{}",
        lines.join("\n")
    ))
}

async fn status(session: Session, terminal: &mut Terminal<'_>) -> Outcome {
    let settings = &session.request.settings;
    let report = Monitor::new(session.cluster.clone())
        .report_once(settings, STATUS_WINDOW)
        .await?;
    if session.prints_json {
        return json_output::print(&json::status(&report, settings), terminal);
    }
    screen::print_status(&report, &session, terminal)
}

async fn cancel(mut session: Session, terminal: &mut Terminal<'_>) -> Outcome {
    let status = execute(&mut session, true, terminal).await?;
    let journal = klamm_balancer::Journal::read(&session.cluster).await?;
    let mut foreign = session.admin.reassignments(None).await?;
    foreign.retain(|partition, _| !status.waiting.contains_key(partition) && !status.cancelled.contains(partition));
    screen::print_cancellation(&status, &journal, foreign.len(), &session, terminal)
}

/// The time for which `status` watches the moves. It is longer than the window over which a broker averages its throttle,
/// so that a throttled move does not look stalled.
const STATUS_WINDOW: Duration = Duration::from_secs(12);
