//! What the commands for groups of all types have in common: how they tell of errors, and how their tables look.

use std::io;

use klamm_client::ClientError;
use klamm_types::ErrorCode;

use crate::failure::{Failure, Outcome};
use crate::java;
use crate::options::Options;
use crate::terminal::Terminal;

/// What stands in a column without a value.
pub(crate) const MISSING: &str = "-";
pub(crate) const TIMEOUT_MS: i64 = 30_000;

pub(crate) fn or_missing(value: Option<impl ToString>) -> String {
    value.map_or_else(|| MISSING.to_owned(), |value| value.to_string())
}

/// Cells side by side, each as wide as told.
pub(crate) fn row(cells: &[(&str, usize)]) -> String {
    let cells = cells.iter().map(|(text, width)| format!("{text:<width$}"));
    cells.collect::<Vec<_>>().join(" ")
}

/// The longest of some texts, and at least 15.
pub(crate) fn width<'a>(texts: impl Iterator<Item = &'a str>) -> usize {
    texts.map(|text| text.chars().count()).max().unwrap_or(0).max(15)
}

pub(crate) fn print_error(terminal: &mut Terminal<'_>, message: &str) -> io::Result<()> {
    terminal.line(format!("\nError: {message}"))
}

/// Tells what went wrong once the command line was understood. True for a failure that is told now.
pub(crate) fn tell_failure(kind: &str, outcome: Outcome, terminal: &mut Terminal<'_>) -> Result<bool, Failure> {
    let hint = match &outcome {
        Err(Failure::Client(error)) => feature_hint(kind, error),
        _ => None,
    };
    let (message, trace) = match outcome {
        Ok(()) => return Ok(false),
        Err(Failure::Message(text)) => (text.clone(), text),
        Err(Failure::Client(error)) => {
            let text = java::exception(&error);
            let trace = format!("java.util.concurrent.ExecutionException: {text}");
            (text, trace)
        }
        Err(other) => return Err(other),
    };
    print_error(
        terminal,
        &format!("Executing {kind} group command failed due to {message}"),
    )?;
    terminal.error_line(trace)?;
    hint.iter().try_for_each(|hint| terminal.error_line(hint))?;
    Ok(true)
}

/// Brokers answer UNSUPPORTED_VERSION for groups of a kind whose feature is not switched on.
pub(crate) fn feature_hint(kind: &str, error: &ClientError) -> Option<String> {
    let is_off = ["share", "streams"].contains(&kind) && error.code() == Some(ErrorCode::UNSUPPORTED_VERSION);
    is_off.then(|| format!("The cluster may lack a feature: kafka-features.sh upgrade --feature {kind}.version=1"))
}

/// `used` excludes each of `others`.
pub(crate) fn exclude(options: &Options, used: &str, others: &[&str]) -> Outcome {
    let others: Vec<&str> = others.iter().copied().filter(|other| *other != used).collect();
    options.exclude(used, &others)
}

/// Some options make sense only beside one of others.
pub(crate) fn check_available(options: &Options, names: &[&str], beside: &[&str]) -> Outcome {
    if beside.iter().any(|other| options.has(other)) {
        return Ok(());
    }
    match names.iter().find(|name| options.has(name)) {
        None => Ok(()),
        Some(name) => Err(Failure::message(format!(
            "Option(s) [{name}] are unavailable given other options on the command line"
        ))),
    }
}

/// What `--describe` takes, whatever the type of the group.
pub(crate) fn check_describe(options: &Options, views: &[&str]) -> Outcome {
    if !options.has("group") && !options.has("all-groups") {
        return Err(Failure::usage(
            "Option [describe] takes one of these options: [all-groups], [group]",
        ));
    }
    if views.iter().filter(|view| options.has(view)).count() > 1 {
        return Err(Failure::usage(format!(
            "Option [describe] takes at most one of these options: {}",
            bracketed(views)
        )));
    }
    if options.value("state")?.is_some() {
        return Err(Failure::usage("Option [describe] does not take a value for [state]"));
    }
    Ok(())
}

/// `[a], [b]`, in order.
pub(crate) fn bracketed(names: &[&str]) -> String {
    let mut names: Vec<String> = names.iter().map(|name| format!("[{name}]")).collect();
    names.sort_unstable();
    names.join(", ")
}

/// Whether an action is only to be shown.
pub(crate) fn check_execution(options: &Options, action: &str) -> Outcome {
    match (options.has("dry-run"), options.has("execute")) {
        (true, true) => Err(Failure::usage(format!(
            "Option [{action}] only accepts one of [execute] and [dry-run]"
        ))),
        (false, false) => Err(Failure::usage(format!(
            "Option [{action}] takes the option: [execute] or [dry-run]"
        ))),
        _ => Ok(()),
    }
}

/// The states in a list, whatever their case, as Kafka writes them.
pub(crate) fn states(options: &Options, known: &[&str]) -> Result<Vec<String>, Failure> {
    let Some(list) = options.value("state")?.filter(|list| !list.is_empty()) else {
        return Ok(Vec::new());
    };
    let names = list.split(',').map(|name| {
        let found = known.iter().find(|known| known.eq_ignore_ascii_case(name.trim()));
        found.map(|name| (*name).to_owned())
    });
    let names: Option<Vec<String>> = names.collect();
    names.ok_or_else(|| {
        Failure::usage(format!(
            "Invalid state list '{list}'. Valid states are: {}",
            known.join(", ")
        ))
    })
}
