//! `klamm mirror status`: prints the lag and the problems of mirrors, or waits until they have caught up.

use std::time::Duration;

use klamm_io::time;
use klamm_mirror::status::{FindingKind, Health, MirrorStatus, PartitionStatus, TopicStatus};
use klamm_mirror::{Definition, TopicState};
use klamm_mirror_runtime::operations::{OperationError, Operator};
use serde_json::{Value, json};

use super::args::{MirrorArgs, StatusArgs};
use super::output::{UNKNOWN, exit_with, list_findings, print_lines};
use super::session::Session;
use crate::balance::first_rows;
use crate::failure::{Failure, Outcome, bail};
use crate::json_output;
use crate::progress_bar::ProgressBar;
use crate::terminal::{Terminal, printable};

pub(super) async fn run(session: &Session<'_>, query: &StatusArgs, terminal: &mut Terminal<'_>) -> Outcome {
    let names = match &query.name {
        Some(name) => vec![name.clone()],
        None => match Operator::list(session.destination.clone()).await {
            Ok(names) => names,
            Err(error) => return report_error(error, terminal),
        },
    };
    let operators: Vec<Operator> = names.iter().map(|name| session.operator(name)).collect();
    if query.wait {
        return Box::pin(wait(session, &operators, query, terminal)).await;
    }
    match observe(query, &operators).await {
        Ok(mirrors) => print(&mirrors, session.args, terminal),
        Err(error) => report_error(error, terminal),
    }
}

async fn observe(query: &StatusArgs, operators: &[Operator]) -> Result<Vec<MirrorStatus>, OperationError> {
    let selection = query.topics.clone().unwrap_or_default();
    let mut mirrors = Vec::new();
    for operator in operators {
        mirrors.push(Box::pin(operator.status(&selection)).await?);
    }
    Ok(mirrors)
}

/// Waits until the mirrors have caught up, or cannot do so without the operator.
async fn wait(
    session: &Session<'_>,
    operators: &[Operator],
    query: &StatusArgs,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    if operators.is_empty() {
        bail!("The cluster has no mirror to wait for.");
    }
    let start = terminal.io.clock.monotonic();
    // The bar, and the lowest lag that it has shown.
    let mut progress: Option<(ProgressBar, u64)> = None;
    let mut caught_up_since = None;
    let mut was_synced = false;
    loop {
        let waited = terminal.io.clock.monotonic().since(start);
        let is_late = session.args.timeout.is_some_and(|timeout| waited >= timeout);
        let mirrors = match observe(query, operators).await {
            Ok(mirrors) => mirrors,
            Err(error) if is_late || !error.is_transient() => return report_error(error, terminal),
            Err(_) => {
                time::sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        let topics = mirrors.iter().flat_map(MirrorStatus::read_only_topics);
        let topics: Vec<&TopicStatus> = topics.collect();
        let is_caught_up = topics.iter().all(|topic| has_caught_up(topic, query.max_lag, waited));
        let is_halted = topics.iter().any(|topic| topic.entry.state != TopicState::Mirroring);
        let health = worst_health(&mirrors);
        // Copying continues after a gap, so a gap affects only the exit code.
        let problems = || mirrors.iter().flat_map(|status| &status.problems);
        let has_only_gaps = problems().all(|problem| problem.kind == FindingKind::Gap);
        let has_failure = problems().any(|problem| problem.kind == FindingKind::Failure);
        // The topics are read before the sync's report, so they are complete only in the next observation.
        let has_all_topics = was_synced || mirrors.iter().all(is_sync_stopped);
        was_synced = mirrors.iter().all(|status| has_synced(status, waited));
        let awaits_sync = is_caught_up && has_only_gaps && !has_all_topics;
        let is_caught_up = is_caught_up && !awaits_sync;
        let is_settled =
            is_caught_up && (has_only_gaps || waited >= *caught_up_since.get_or_insert(waited) + SYNC_WAIT_MAX);
        if is_settled || is_halted || is_late || has_failure {
            drop(progress);
            let outcome = print(&mirrors, session.args, terminal);
            if is_caught_up || health == Health::Failed {
                return outcome;
            }
            if is_halted {
                bail!("The mirror cannot catch up, because a topic is paused or stopping.");
            }
            terminal.error_line(if awaits_sync {
                "The known topics have caught up, but the next sync may find new ones. Allow a longer --timeout."
            } else {
                "Timed out waiting for the mirror to catch up."
            })?;
            return Err(Failure::Exit(UNKNOWN));
        }
        if let Some(lag) = topics
            .iter()
            .try_fold(0, |sum: u64, topic| Some(sum.saturating_add(topic.lag().records?)))
        {
            let (bar, lowest) =
                progress.get_or_insert_with(|| (ProgressBar::new("records of lag copied", lag, terminal), lag));
            bar.advance(lowest.saturating_sub(lag), terminal)?;
            *lowest = lag.min(*lowest);
        }
        time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether the lag is low enough. Zero lag counts only if the source's end was read after the wait started.
fn has_caught_up(topic: &TopicStatus, lag_max: u64, waited: Duration) -> bool {
    topic.partitions.iter().all(|partition| {
        let is_fresh = partition
            .contact_age_ms
            .is_some_and(|age| Duration::from_millis(age) < waited);
        partition.lag.records.is_some_and(|lag| lag <= lag_max) && (is_fresh || lag_max > 0)
    })
}

/// Returns whether a mirror has looked for new topics since the wait started.
fn has_synced(status: &MirrorStatus, waited: Duration) -> bool {
    is_sync_stopped(status)
        || status
            .sync_age_ms
            .is_some_and(|age| Duration::from_millis(age) < waited)
}

fn is_sync_stopped(status: &MirrorStatus) -> bool {
    status.mirror.is_closed || status.mirror.definition.is_paused
}

fn worst_health(mirrors: &[MirrorStatus]) -> Health {
    mirrors.iter().map(MirrorStatus::health).max().unwrap_or(Health::Ok)
}

fn report_error(error: OperationError, terminal: &mut Terminal<'_>) -> Outcome {
    terminal.error_line(format!("Error: {}", printable(&error.to_string())))?;
    exit_with(&[error.into()])
}

/// Prints the mirrors, and returns the exit code of their health.
fn print(mirrors: &[MirrorStatus], args: &MirrorArgs, terminal: &mut Terminal<'_>) -> Outcome {
    if args.json {
        json_output::print_list("mirrors", mirrors.iter().map(mirror_json), terminal)?;
    } else if mirrors.is_empty() {
        terminal.print_checked("The cluster has no mirror.\n")?;
    } else {
        let screens: Vec<Vec<String>> = mirrors.iter().map(|status| format_mirror(status, args)).collect();
        print_lines(&screens.join(&String::new()), terminal)?;
    }
    match worst_health(mirrors) {
        Health::Ok => Ok(()),
        Health::Unknown => Err(Failure::Exit(UNKNOWN)),
        Health::Failed => Err(Failure::Reported),
    }
}

fn format_mirror(status: &MirrorStatus, args: &MirrorArgs) -> Vec<String> {
    let definition = &status.mirror.definition;
    let health = match status.health() {
        Health::Ok if status.mirror.is_closed && status.read_only_topics().next().is_none() => "stopped",
        Health::Ok if definition.is_paused => "paused",
        Health::Ok => "ok",
        Health::Unknown => "unknown",
        Health::Failed => "failed",
    };
    let mut lines = vec![format!(
        "Mirror {} of {} (cluster {}): {health}",
        status.mirror.name, definition.source, definition.source_cluster_id
    )];
    // The list can be abridged, so unknown and high lags come first.
    let mut topics: Vec<&TopicStatus> = status.topics.iter().collect();
    topics.sort_by_cached_key(|topic| {
        (
            topic.entry.state.is_stopped(),
            topic.lag().records.map(std::cmp::Reverse),
        )
    });
    let is_verbose = args.verbose;
    let head = ["TOPIC", "STATE", "PARTITIONS", "LAG", "LAG-SECONDS"];
    lines.extend(first_rows(head, topics.into_iter().map(format_topic), is_verbose));
    lines.extend(list_findings("Problem", &status.problems, args));
    lines.extend(list_findings("Note", &status.notes, args));
    lines
}

fn format_topic(topic: &TopicStatus) -> [String; 5] {
    let state = topic.entry.state;
    let lag = topic.lag();
    let absent = || if state.is_stopped() { "-" } else { "unknown" }.to_owned();
    [
        topic.entry.name.to_string(),
        if state.is_active() {
            topic.state_name()
        } else {
            state.name()
        }
        .to_owned(),
        topic.partitions.len().to_string(),
        lag.records.map_or_else(absent, |records| records.to_string()),
        lag.seconds().map_or_else(absent, |seconds| format!("{seconds:.1}")),
    ]
}

fn mirror_json(status: &MirrorStatus) -> Value {
    json!({
        "name": status.mirror.name,
        "sourceClusterId": status.mirror.definition.source_cluster_id,
        "settings": settings_json(&status.mirror.definition),
        "health": status.health(),
        "lagRecords": status.lag().records,
        "lagSeconds": status.lag().seconds(),
        "problems": status.problems,
        "notes": status.notes,
        "topics": Value::from_iter(status.topics.iter().map(topic_json)),
    })
}

fn settings_json(definition: &Definition) -> Value {
    json!({
        "source": definition.source.to_string(),
        "topics": definition.topics,
        "groups": definition.groups,
        "acls": definition.syncs_acls,
        "followLogStart": definition.follows_log_start,
        "logStartTopics": definition.log_start_topics,
        "throttle": definition.bytes_per_second_max,
        "replicationFactor": definition.replication_factor,
    })
}

fn topic_json(topic: &TopicStatus) -> Value {
    json!({
        "topic": topic.entry.name.as_str(),
        "state": topic.state_name(),
        "cutover": topic.cutover(),
        "lagRecords": topic.lag().records,
        "lagSeconds": topic.lag().seconds(),
        "partitions": Value::from_iter(topic.partitions.iter().map(partition_json)),
    })
}

fn partition_json(status: &PartitionStatus) -> Value {
    let report = status.report.as_ref().ok();
    json!({
        "partition": status.partition,
        "leader": status.leader,
        "endOffset": report.map(|report| report.high_watermark),
        "sourceEndOffset": report.and_then(|report| report.progress).map(|progress| progress.source_end_offset),
        "lagRecords": status.lag.records,
        "lagSeconds": status.lag.seconds(),
    })
}

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time that the metadata sync is given to become healthy after the records have caught up.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(15);
