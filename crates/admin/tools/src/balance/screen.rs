//! Prints plans, the status and the results of runs as text.

use std::collections::BTreeSet;

use klamm_balancer::{BalancerMode, Journal, Observation, OngoingMove, Report, RunHolder, RunStatus};
use klamm_planner::{BlockedPartition, BrokerLoad, BrokerSummary, ByteSize, DirectorySpace, Plan, TimeSpan};

use super::session::Session;
use crate::failure::{Failure, Outcome};
use crate::terminal::Terminal;

/// Prints the brokers and their disks before and after a plan, its totals, and its moves if `lists_moves` is set.
pub(crate) fn print_plan(plan: &Plan, session: &Session, lists_moves: bool, terminal: &mut Terminal<'_>) -> Outcome {
    let mut lines = broker_table(&plan.brokers);
    lines.push(String::new());
    lines.extend(disk_table(&plan.brokers));
    if lists_moves && !plan.moves.is_empty() {
        let rows = plan.moves.iter().map(|planned| {
            [
                planned.partition.to_string(),
                planned.to_string(),
                ByteSize(planned.bytes()).to_string(),
                planned.reason.name().to_owned(),
            ]
        });
        lines.push(String::new());
        lines.extend(first_rows(
            ["PARTITION", "MOVE", "SIZE", "REASON"],
            rows,
            session.is_verbose,
        ));
    }
    lines.extend(blocked_list(&plan.blocked, session.is_verbose));
    lines.push(String::new());
    lines.extend(plan.notes.iter().map(ToString::to_string));
    lines.push(describe_totals(plan, session.request.settings.throttle));
    print(&lines, terminal)
}

/// Reports the moves of an earlier run that the next run continues, and removes them from the plan's blocked partitions.
/// Returns whether there are any.
pub(crate) fn report_adopted_moves(
    observation: &Observation,
    plan: &mut Plan,
    terminal: &mut Terminal<'_>,
) -> Result<bool, Failure> {
    let partitions = observation.snapshot.partitions.iter();
    let adopted = partitions.filter(|partition| partition.is_moving() && observation.owns(partition));
    let adopted: BTreeSet<_> = adopted.map(|partition| &partition.name).collect();
    plan.blocked.retain(|blocked| !adopted.contains(&blocked.partition));
    if !adopted.is_empty() {
        terminal.line(format!(
            "Continuing {} of an earlier run.",
            counted(adopted.len(), "move")
        ))?;
    }
    Ok(!adopted.is_empty())
}

pub(super) fn print_status(report: &Report, session: &Session, terminal: &mut Terminal<'_>) -> Outcome {
    let settings = &session.request.settings;
    let state = match (report.state(), &report.pause, report.run.map(|run| run.holder)) {
        ("paused", Some(pause), _) => format!("paused while {pause}"),
        ("running", _, Some(RunHolder::Controller)) => "running on the active controller".to_owned(),
        ("running", ..) => "running in a klamm command".to_owned(),
        ("interrupted", ..) => "interrupted; run klamm balance apply to continue, or klamm balance cancel".to_owned(),
        (state, ..) => state.to_owned(),
    };
    let suspension = report.suspension.filter(|_| settings.mode == BalancerMode::Auto);
    let suspension = suspension.map(|left| format!(", suspended for {} by klamm balance cancel", TimeSpan(left)));
    let mut lines = vec![
        format!("State:           {state}"),
        format!(
            "Continuous mode: {}{}",
            settings.mode.name(),
            suspension.unwrap_or_default()
        ),
        format!("In progress:     {}", counted(report.moves.len(), "move")),
        format!("Left to copy:    {}", ByteSize(report.total_remaining_bytes())),
    ];
    lines.extend(describe_leaving(&report.journal).map(|leaving| format!("Decommissioning: {leaving}")));
    lines.extend(
        report
            .journal
            .in_maintenance()
            .map(|broker| format!("Maintenance:     broker {broker}")),
    );
    if !report.moves.is_empty() {
        let mut moves: Vec<&OngoingMove> = report.moves.iter().collect();
        moves.sort_by_key(|ongoing| ongoing.obstacle.is_none());
        lines.push(String::new());
        let head = ["PARTITION", "MOVE", "STARTED-BY", "SIZE", "LEFT", "PROBLEM"];
        lines.extend(first_rows(head, moves.into_iter().map(ongoing_row), session.is_verbose));
    }
    lines.extend(blocked_list(&report.blocked, session.is_verbose));
    lines.push(String::new());
    lines.extend(report.plan.notes.iter().map(ToString::to_string));
    if report.plan.moves.is_empty() && !(report.moves.is_empty() && report.blocked.is_empty()) {
        lines.push("No further moves are planned.".to_owned());
    } else {
        lines.push(describe_totals(&report.plan, settings.throttle));
    }
    print(&lines, terminal)
}

pub(crate) fn print_completion(status: &RunStatus, terminal: &mut Terminal<'_>) -> Outcome {
    if status.completed_moves > 0 {
        terminal.line(format!(
            "Done: {}, {} copied.",
            counted(status.completed_moves, "move"),
            ByteSize(status.completed_bytes)
        ))?;
    }
    if status.skipped_moves > 0 {
        terminal.error_line(format!(
            "Warning: skipped {} after several attempts, because the load keeps changing or the cluster rejects them. \
             klamm balance plan lists them.",
            counted(status.skipped_moves, "optional move")
        ))?;
    }
    warn_about_throttles(status, terminal)
}

pub(super) fn print_cancellation(
    status: &RunStatus,
    journal: &Journal,
    foreign_count: usize,
    session: &Session,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let mut lines = vec![format!("Cancelled {}.", counted(status.cancelled.len(), "move"))];
    if !status.waiting.is_empty() {
        lines.push("These moves continue, because they cannot be cancelled safely:".to_owned());
        lines.extend(
            status
                .waiting
                .iter()
                .map(|(partition, obstacle)| format!("- {partition}: {obstacle}")),
        );
    }
    if foreign_count > 0 {
        lines.push(format!(
            "Left {} of other tools in progress, which klamm reassign-partitions --cancel cancels.",
            counted(foreign_count, "reassignment")
        ));
    }
    if session.request.settings.mode == BalancerMode::Auto {
        lines.push("The continuous balancer is suspended for one hour, or until klamm balance apply.".to_owned());
    }
    let advice = "The next run continues to empty it, unless you run klamm brokers decommission with --cancel.";
    lines.extend(
        describe_leaving(journal)
            .map(|leaving| format!("The decommissioning of {leaving} is still requested. {advice}")),
    );
    print(&lines, terminal)?;
    warn_about_throttles(status, terminal)
}

pub(super) fn warn_about_throttles(status: &RunStatus, terminal: &mut Terminal<'_>) -> Outcome {
    for broker in &status.throttled_brokers {
        terminal.error_line(format!(
            "Broker {broker} is down and keeps its throttle rate. The next run after its restart removes it."
        ))?;
    }
    Ok(())
}

fn describe_leaving(journal: &Journal) -> impl Iterator<Item = String> {
    journal.leaving().map(|(broker, directory)| match directory {
        Some(path) => format!("{path} of broker {broker}"),
        None => format!("broker {broker}"),
    })
}

fn describe_totals(plan: &Plan, throttle: u64) -> String {
    if plan.moves.is_empty() {
        return if plan.is_obstructed() {
            "No move can start."
        } else {
            "No moves are needed."
        }
        .to_owned();
    }
    let leaders = plan.moves.iter().filter(|planned| planned.copies.is_empty()).count();
    format!(
        "Plan: copy {} ({}) and change {}. That takes at least {} at {}/s per broker.",
        counted(plan.copies_count(), "replica"),
        ByteSize(plan.bytes()),
        counted(leaders, "leader"),
        TimeSpan(plan.duration_at(throttle)),
        ByteSize(throttle)
    )
}

fn broker_table(brokers: &[BrokerSummary]) -> Vec<String> {
    let has_traffic = brokers.iter().any(|broker| broker.before.traffic > 0);
    let rows = brokers.iter().map(|broker| {
        let cell = |show: fn(&BrokerLoad) -> String| change(show(&broker.before), show(&broker.after));
        [
            broker.id.to_string(),
            broker.rack.clone().unwrap_or_else(|| "-".to_owned()),
            broker.state.to_owned(),
            cell(|load| load.replicas.to_string()),
            cell(|load| load.leaders.to_string()),
            cell(|load| ByteSize(load.bytes).to_string()),
            if has_traffic {
                cell(|load| format!("{}/s", ByteSize(load.traffic)))
            } else {
                "-".to_owned()
            },
        ]
    });
    table(
        ["BROKER", "RACK", "STATE", "REPLICAS", "LEADERS", "SIZE", "TRAFFIC"],
        rows,
    )
}

fn disk_table(brokers: &[BrokerSummary]) -> Vec<String> {
    let show = |space: Option<DirectorySpace>, show: fn(DirectorySpace) -> String| space.map_or("-".to_owned(), show);
    let rows = brokers.iter().flat_map(|broker| {
        broker.directories.iter().map(move |directory| {
            let cell = |format: fn(DirectorySpace) -> String| {
                change(show(directory.before, format), show(directory.after, format))
            };
            [
                broker.id.to_string(),
                directory.path.clone(),
                cell(|space| ByteSize(space.total).to_string()),
                cell(|space| ByteSize(space.used).to_string()),
                cell(|space| format!("{}%", space.used_percent())),
            ]
        })
    });
    table(["BROKER", "LOG-DIR", "CAPACITY", "USED", "USAGE"], rows)
}

fn ongoing_row(ongoing: &OngoingMove) -> [String; 6] {
    [
        ongoing.partition.to_string(),
        ongoing.description.clone(),
        if ongoing.is_own { "balancer" } else { "other" }.to_owned(),
        ByteSize(ongoing.total_bytes).to_string(),
        ByteSize(ongoing.remaining_bytes).to_string(),
        ongoing.obstacle.as_ref().map_or("-".to_owned(), ToString::to_string),
    ]
}

fn blocked_list(blocked: &[BlockedPartition], is_verbose: bool) -> Vec<String> {
    if blocked.is_empty() {
        return Vec::new();
    }
    let lines = blocked.iter().map(|blocked| {
        format!(
            "- {} ({}): {}",
            blocked.partition,
            blocked.reason.name(),
            blocked.obstacle
        )
    });
    let heading = format!("{} cannot move now:", counted(blocked.len(), "partition"));
    [vec![String::new(), heading], first_lines(lines.collect(), is_verbose)].concat()
}

fn change(before: String, after: String) -> String {
    if before == after {
        before
    } else {
        format!("{before} -> {after}")
    }
}

fn table<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> Vec<String> {
    let rows: Vec<[String; N]> = std::iter::once(head.map(str::to_owned)).chain(rows).collect();
    let widths: [usize; N] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0));
    let line = |row: &[String; N]| {
        row.iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect::<Vec<_>>()
            .join("  ")
    };
    rows.iter().map(|row| line(row).trim_end().to_owned()).collect()
}

/// Formats a table of which only the first rows are shown, unless `is_verbose` is set.
pub(crate) fn first_rows<const N: usize>(
    head: [&str; N],
    rows: impl ExactSizeIterator<Item = [String; N]>,
    is_verbose: bool,
) -> Vec<String> {
    let total = rows.len();
    let shown = if is_verbose { usize::MAX } else { LINES_MAX };
    let mut lines = table(head, rows.take(shown));
    lines.extend((total > shown).then(|| describe_omitted(total - shown)));
    lines
}

/// Returns the first few lines with a count of the others, or all lines if `is_verbose` is set.
pub(crate) fn first_lines(mut lines: Vec<String>, is_verbose: bool) -> Vec<String> {
    if !is_verbose && lines.len() > LINES_MAX {
        let omitted = lines.split_off(LINES_MAX).len();
        lines.push(describe_omitted(omitted));
    }
    lines.iter().map(|line| printable(line)).collect()
}

fn describe_omitted(count: usize) -> String {
    format!("... and {count} more; --verbose lists all.")
}

fn print(lines: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    Ok(lines.iter().try_for_each(|line| terminal.line(printable(line)))?)
}

/// Formats a count with its noun: `1 move`, `2 moves`.
pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Replaces control characters, because a terminal would interpret them in names that the cluster supplies.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

const LINES_MAX: usize = 50;
