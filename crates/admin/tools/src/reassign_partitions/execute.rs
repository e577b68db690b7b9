//! `--execute` and `--cancel`: start and cancel reassignments.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_client::{Admin, ClientError};
use klamm_types::TopicPartition;

use super::assignment::{Assignment, ReassignmentFile, format_assignment};
use super::{moves, plural, print_failure, throttle};
use crate::failure::{Failure, Outcome, bail};
use crate::java;
use crate::lists::join;
use crate::options::Options;
use crate::terminal::Terminal;

pub(super) async fn execute(admin: &Admin, file: &[u8], options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let rate = options.number("throttle")?.unwrap_or(UNLIMITED);
    let directories_rate = options.number("replica-alter-log-dirs-throttle")?.unwrap_or(UNLIMITED);
    let timeout = parse_timeout(options)?;
    let requested = ReassignmentFile::parse(file)?;
    let proposed = requested.assignment()?;
    let in_progress = admin.reassignments(None).await?;
    if !in_progress.is_empty() && !options.has("additional") {
        return print_failure(EXISTING_REASSIGNMENT, terminal);
    }
    let current = print_current_assignment(admin, &proposed, terminal).await?;
    if rate >= 0 || directories_rate >= 0 {
        terminal.line(VERIFY_REMINDER)?;
    }
    if rate >= 0 {
        throttle::throttle_broker_moves(admin, &in_progress, &proposed, &current, rate, terminal).await?;
    }
    if directories_rate >= 0 {
        let brokers = requested.directories.keys().map(|replica| replica.broker).collect();
        throttle::throttle_directory_moves(admin, brokers, directories_rate, terminal).await?;
    }
    let count = proposed.len();
    let partitions = join(proposed.keys());
    let moves = proposed
        .into_iter()
        .map(|(partition, replicas)| (partition, Some(replicas)));
    let may_change_factor = !options.has("disallow-replication-factor-change");
    let errors = admin.alter_reassignments(&moves.collect(), may_change_factor).await?;
    if !errors.is_empty() {
        let text = format!("Error reassigning partition(s):\n{}", format_errors(&errors));
        return print_failure(text, terminal);
    }
    terminal.line(format!(
        "Successfully started partition reassignment{} for {partitions}",
        plural(count)
    ))?;
    if requested.directories.is_empty() {
        return Ok(());
    }
    moves::start(admin, requested.directories, timeout, terminal).await
}

/// Prints the current assignment as a reassignment file that can be used to roll back.
async fn print_current_assignment(
    admin: &Admin,
    proposed: &Assignment,
    terminal: &mut Terminal<'_>,
) -> Result<Assignment, Failure> {
    let cluster = admin.describe_cluster(false).await?.brokers;
    let exists = |id: &&i32| cluster.iter().any(|broker| broker.broker_id == **id);
    if let Some(unknown) = proposed.values().flatten().find(|id| !exists(id)) {
        bail!("Unknown broker id {unknown}");
    }
    let current = moves::current_assignment(admin, proposed).await?;
    let directories = moves::current_directories(admin, &current, &cluster).await?;
    terminal.line(format!(
        "Current partition replica assignment\n\n{}\n\nSave this to use as the --reassignment-json-file option during \
         rollback",
        format_assignment(&current, &directories)
    ))?;
    // Flush the rollback assignment before any move starts, so that the user has it even after interrupting the tool.
    terminal.out.flush()?;
    Ok(current)
}

pub(super) async fn cancel(admin: &Admin, file: &[u8], options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let timeout = parse_timeout(options)?;
    let requested = ReassignmentFile::parse(file)?;
    let partitions: BTreeSet<TopicPartition> = requested.partitions.iter().map(|(id, _)| id.clone()).collect();
    let mut in_progress = admin.reassignments(Some(&partitions)).await?;
    in_progress.retain(|_, reassignment| !reassignment.adding.is_empty() || !reassignment.removing.is_empty());
    if in_progress.is_empty() {
        terminal.line("None of the specified partition reassignments are active.")?;
    } else {
        let cancellations = in_progress.keys().map(|partition| (partition.clone(), None)).collect();
        let errors = admin.alter_reassignments(&cancellations, true).await?;
        if !errors.is_empty() {
            let text = format!(
                "Error cancelling partition reassignment{} for:\n{}",
                plural(errors.len()),
                format_errors(&errors)
            );
            return print_failure(text, terminal);
        }
        terminal.line(format!(
            "Successfully cancelled partition reassignment{} for: {}",
            plural(in_progress.len()),
            join(in_progress.keys())
        ))?;
    }
    let directories = admin.replica_directories(requested.directories.keys()).await?;
    let moving = directories
        .into_iter()
        .filter(|(_, directories)| directories.future.is_some());
    // Cancel each move by targeting the replica's current directory.
    let reverts = moving.filter_map(|(replica, directories)| Some((replica, directories.current?)));
    let reverts: BTreeMap<_, _> = reverts.collect();
    if reverts.is_empty() {
        // Kafka's tool prints this without a trailing newline.
        write!(terminal.out, "None of the specified partition moves are active.")?;
    } else {
        moves::start(admin, reverts, timeout, terminal).await?;
    }
    if options.has("preserve-throttles") {
        return Ok(());
    }
    throttle::clear(admin, &requested.partitions, terminal).await
}

fn parse_timeout(options: &Options) -> Result<Duration, Failure> {
    let ms: Option<i64> = options.number("timeout")?;
    Ok(ms.map_or(TIMEOUT, |ms| Duration::from_millis(ms.max(0).unsigned_abs())))
}

fn format_errors(errors: &BTreeMap<TopicPartition, ClientError>) -> String {
    let lines = errors
        .iter()
        .map(|(partition, error)| format!("{partition}: {}", java::error_message(error)));
    lines.collect::<Vec<_>>().join("\n")
}

const EXISTING_REASSIGNMENT: &str = "Cannot execute because there is an existing partition assignment.  Use --additional to override this and create a \
     new partition assignment in addition to the existing one. The --additional flag can also be used to change the \
     throttle by resubmitting the current reassignment.";
const VERIFY_REMINDER: &str = "Warning: You must run --verify periodically, until the reassignment completes, to ensure the \
                            throttle is removed.";
const UNLIMITED: i64 = -1;
/// The default time to wait for a broker to create a new replica. The replica can be moved to a log directory only after it
/// exists.
const TIMEOUT: Duration = Duration::from_secs(10);
