//! Prints the result of an operation, and chooses the exit code.

use std::collections::BTreeMap;

use klamm_mirror::status::{Check, Checklist, Finding, FindingKind};
use klamm_mirror_runtime::operations::{self, Verification};
use serde_json::json;

use super::MirrorArgs;
use crate::balance::{counted, first_lines};
use crate::failure::{Failure, Outcome};
use crate::json_output;
use crate::terminal::{Terminal, printable};

pub(super) fn print_change(
    name: &str,
    outcome: &operations::Outcome,
    args: &MirrorArgs,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let action = args.action.label();
    let is_dry_run = args.action.is_dry_run();
    if args.json {
        let mut document = json!({
            "mirror": name,
            "dryRun": is_dry_run,
            "topics": outcome.topics,
            "problems": outcome.problems,
            "notes": outcome.notes,
        });
        if matches!(action, "promote" | "failover") {
            document["proven"] = json!(outcome.is_proven());
        }
        if let Some(checklist) = &outcome.checklist {
            let differences = checklist.0.iter().map(|(_, finding)| finding);
            document["notes"] = json!(Vec::from_iter(differences.chain(&outcome.notes)));
            let item = |check| {
                let result = checklist.result(check, &outcome.problems);
                json!({"check": check, "result": result, "differences": checklist.differences(check)})
            };
            document["checklist"] = json!(Check::ALL.map(item));
        }
        json_output::print(&document, terminal)?;
    } else {
        let mut lines = vec![summarize(action, name, outcome, is_dry_run)];
        lines.extend(first_lines(
            outcome.topics.iter().map(|topic| format!("- {topic}")).collect(),
            args.verbose,
        ));
        if let Some(checklist) = &outcome.checklist {
            lines.extend(format_checklist(checklist, &outcome.problems, args));
        }
        print_text(lines, outcome, args, terminal)?;
    }
    exit_with(&outcome.problems)?;
    if action == "promote" && !outcome.is_proven() {
        return Err(Failure::Exit(UNKNOWN));
    }
    Ok(())
}

fn format_checklist(checklist: &Checklist, problems: &[Finding], args: &MirrorArgs) -> Vec<String> {
    let mut lines = vec![format!("{:15}RESULT", "CHECK")];
    lines.extend(Check::ALL.map(|check| format!("{:15}{}", check.title(), checklist.result(check, problems))));
    for check in Check::ALL {
        lines.extend(list_findings(
            &format!("Unproven {}", check.title()),
            &checklist.differences(check),
            args,
        ));
    }
    lines
}

fn summarize(action: &str, name: &str, outcome: &operations::Outcome, is_dry_run: bool) -> String {
    let topics = counted(outcome.topics.len(), "topic");
    let has_problems = !outcome.problems.is_empty();
    match action {
        _ if has_problems && is_dry_run => format!("Dry run: {action} would fail for mirror {name}."),
        _ if is_dry_run => format!("Dry run: {action} would apply to {topics} of mirror {name}."),
        _ if has_problems && outcome.topics.is_empty() => format!("Mirror {name}: {action} did not complete."),
        _ if has_problems => format!("Mirror {name}: {action} has errors, but took effect for {topics}."),
        "create" => format!("Mirror {name} copies {topics}. klamm mirror status shows the progress."),
        "pause" => format!("Paused {topics} of mirror {name}."),
        "resume" => format!("Resumed {topics} of mirror {name}."),
        "update" => format!("Updated mirror {name}, which copies {topics}."),
        "cancel" => format!("Cancelled the promotion of {topics} of mirror {name}."),
        "promote" if outcome.is_proven() => format!("Promoted {topics}; every check is proven. {RESTART_ADVICE}"),
        "promote" => format!("Promoted {topics}, but not every check is proven. {RESTART_ADVICE}"),
        "failover" => format!("The failover is complete for {topics}. {RESTART_ADVICE}"),
        _ => format!("Deleted mirror {name}, and kept {topics}."),
    }
}

pub(super) fn print_verification(
    name: &str,
    verification: &Verification,
    args: &MirrorArgs,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let Verification {
        outcome,
        compared_records,
    } = verification;
    let differences = [
        FindingKind::Difference,
        FindingKind::Gap,
        FindingKind::Failure,
        FindingKind::MissingTopic,
    ];
    let verdict = match &outcome.problems[..] {
        [] => "identical",
        problems if problems.iter().any(|problem| differences.contains(&problem.kind)) => "different",
        _ => "unknown",
    };
    if args.json {
        let document = json!({
            "mirror": name,
            "verdict": verdict,
            "comparedRecords": compared_records,
            "problems": outcome.problems,
            "notes": outcome.notes,
        });
        json_output::print(&document, terminal)?;
    } else {
        let scope = if outcome.notes.is_empty() || !outcome.problems.is_empty() {
            ""
        } else {
            " where it could be compared"
        };
        let topics = counted(outcome.topics.len(), "topic");
        let summary = format!("Mirror {name}: {verdict}{scope}. Equal records: {compared_records} in {topics}.");
        print_text(vec![summary], outcome, args, terminal)?;
    }
    exit_with(&outcome.problems)
}

/// Prints `lines` and the notes to standard output, and the problems to standard error.
fn print_text(
    mut lines: Vec<String>,
    outcome: &operations::Outcome,
    args: &MirrorArgs,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    lines.extend(list_findings("Note", &outcome.notes, args));
    print_lines(&lines, terminal)?;
    for line in list_findings("Error", &outcome.problems, args) {
        terminal.error_line(line)?;
    }
    Ok(())
}

pub(super) fn print_lines(lines: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    terminal.print_checked(lines.iter().map(|line| printable(line) + "\n").collect::<String>())
}

/// Lists the first findings of each kind, so that thousands of one kind do not hide another.
pub(super) fn list_findings(label: &str, findings: &[Finding], args: &MirrorArgs) -> Vec<String> {
    let mut by_kind: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for finding in findings {
        by_kind
            .entry((finding.topic.is_some(), finding.kind))
            .or_default()
            .push(format!("{label}: {finding}"));
    }
    by_kind
        .into_values()
        .flat_map(|lines| first_lines(lines, args.verbose))
        .collect()
}

pub(super) fn exit_with(problems: &[Finding]) -> Outcome {
    match problems {
        [] => Ok(()),
        _ if problems.iter().all(|problem| problem.kind == FindingKind::Unknown) => Err(Failure::Exit(UNKNOWN)),
        _ => Err(Failure::Reported),
    }
}

/// The exit code for a result that is unknown or unproven.
pub(super) const UNKNOWN: u8 = 2;
const RESTART_ADVICE: &str = "Restart the clients with this cluster's address.";
