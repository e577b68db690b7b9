//! `kafka-share-groups`: lists, describes and deletes share groups, and deletes or resets their offsets.
//!
//! As with `consumer-groups`, an invalid command line exits with 1, and a later error is printed to standard output and
//! exits with 0. The exceptions, which exit with 1, are resetting a group that has members and failing to show or
//! replay dead-letter records.

mod dead_letters;
mod delete;
mod describe;
mod reset;

use crate::common_options;
use crate::failure::{Failure, Outcome, bail_usage};
use crate::group_command::{
    check_available, check_describe, check_execution, connect, exclude, format_bracketed, report_failure,
};
use crate::group_listing::GroupKind;
use crate::json_output::{self, JSON};
use crate::options::{Opt, Options, flag, long, optional_text, text};
use crate::terminal::Terminal;

pub(crate) const OPTIONS: &[Opt] = &[
    common_options::REQUIRED_BOOTSTRAP_SERVER,
    text("group", "group id", "The share group."),
    text(
        "topic",
        "topic",
        "The topic whose offsets to delete or reset, or whose dead-letter records to show or replay. For a reset, \
         partitions can be specified as topic:0,1,2.",
    ),
    flag("all-topics", "Reset the offsets of all topics of the group."),
    flag("list", "List all share groups."),
    flag("describe", "Describe groups, including their lag."),
    flag("all-groups", "Apply to all share groups."),
    flag("delete", "Delete groups, including their offsets and metadata."),
    long(
        "timeout",
        "timeout (ms)",
        "The maximum time to wait for a response. (default: 30000)",
    ),
    common_options::ADMIN_CONFIG,
    flag(
        "reset-offsets",
        "Reset the offsets of an inactive group. Specify --dry-run or --execute, and one of --to-datetime, \
         --to-earliest, --to-latest, --from-file, --to-current, --to-offset. Except with --from-file, also specify \
         --all-topics or --topic.",
    ),
    flag("delete-offsets", "Delete a group's offsets for the specified topics."),
    text("dead-letters", "show|replay", dead_letters::HELP),
    flag("dry-run", "Show the result of a reset or replay without executing it."),
    flag("execute", "Execute the reset or replay."),
    flag("export", "Print the new offsets as CSV."),
    common_options::TO_OFFSET,
    common_options::FROM_FILE,
    common_options::TO_DATETIME,
    common_options::TO_EARLIEST,
    common_options::TO_LATEST,
    common_options::TO_CURRENT,
    flag("members", "Describe the members."),
    flag("offsets", "Describe the offsets. This is the default."),
    optional_text(
        "state",
        "Describe the group state. With --list, show the state of each group and optionally filter by these \
         states: Empty, Stable, Dead.",
    ),
    flag("verbose", "Describe in more detail."),
    JSON,
];

const ABOUT: &str = "This tool helps to list, describe, delete and manage the offsets of share groups.";
const ACTIONS: [&str; 6] = [
    "list",
    "describe",
    "delete",
    "reset-offsets",
    "delete-offsets",
    "dead-letters",
];
const SCOPES: [&str; 3] = ["topic", "all-topics", "from-file"];
/// The options that select a reset scenario.
const SCENARIOS: [&str; 6] = [
    "to-offset",
    "to-datetime",
    "to-earliest",
    "to-latest",
    "to-current",
    "from-file",
];
const STATES: [&str; 3] = ["Empty", "Stable", "Dead"];

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse(OPTIONS, args)?;
    check_available(&options, &["members", "offsets", "verbose"], &["describe"])?;
    check_available(&options, &["state"], &["describe", "list"])?;
    options.handle_help_and_version(ABOUT, terminal)?;
    check(&options)?;
    if json_output::is_requested(&options, &["list", "describe"])? {
        return execute(&options, terminal).await;
    }
    let outcome = execute(&options, terminal).await;
    if report_failure("share", outcome, terminal)? && options.has("dead-letters") {
        Err(Failure::Reported)
    } else {
        Ok(())
    }
}

async fn execute(options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let admin = connect(options, terminal)?;
    if options.has("list") {
        GroupKind::Share.print_list(&admin, &STATES, options, terminal).await
    } else if options.has("describe") {
        describe::describe(&admin, options, terminal).await
    } else if options.has("delete") {
        delete::delete_groups(&admin, options, terminal).await
    } else if options.has("reset-offsets") {
        reset::reset(&admin, options, terminal).await
    } else if options.has("dead-letters") {
        dead_letters::run(&admin, options, terminal).await
    } else {
        delete::delete_offsets(&admin, options, terminal).await
    }
}

fn check(options: &Options) -> Outcome {
    options.require(&["bootstrap-server"])?;
    if options.has("describe") {
        check_describe(options, &["members", "offsets", "state"])?;
    }
    if options.has("delete") {
        let message = match (options.has("group"), options.has("all-groups")) {
            (false, false) => "Option [delete] takes the options [group] or [all-groups].",
            (true, true) => "Option [delete] takes either [group] or [all-groups], not both.",
            _ if options.has("topic") || options.has("all-topics") => {
                "Option [delete] does not take the options [topic] or [all-topics]."
            }
            _ => "",
        };
        if !message.is_empty() {
            return Err(Failure::usage(message));
        }
    }
    if options.has("delete-offsets") && !(options.has("group") && options.has("topic")) {
        bail_usage!("Option [delete-offsets] takes the following options: [group], [topic]");
    }
    if options.has("reset-offsets") {
        check_reset(options)?;
    }
    if options.has("dead-letters") {
        dead_letters::check(options)?;
        exclude(options, "dead-letters", &SCENARIOS)?;
        exclude(options, "dead-letters", &["all-topics", "export"])?;
    }
    // Reject --dry-run with actions that do not support it. Kafka's tool accepts --dry-run with --delete and then really
    // deletes the group.
    if options.has("dry-run") && !options.has("reset-offsets") && !options.has("dead-letters") {
        bail_usage!("Only the options [reset-offsets] and [dead-letters] accept [dry-run]");
    }
    exclude(options, "group", &["all-groups", "list"])?;
    exclude(options, "topic", &["list", "describe", "delete"])?;
    if options.count(&ACTIONS) != 1 {
        bail_usage!(
            "Command must include exactly one action: --list, --describe, --delete, --reset-offsets, --delete-offsets, \
             --dead-letters."
        );
    }
    Ok(())
}

fn check_reset(options: &Options) -> Outcome {
    check_execution(options, "reset-offsets")?;
    if !options.has("group") {
        bail_usage!("Option [reset-offsets] takes the option: [group]");
    }
    for choice in [&SCOPES[..], &SCENARIOS[..]] {
        if !choice.iter().any(|name| options.has(name)) {
            bail_usage!(
                "Option [reset-offsets] takes one of these options: {}",
                format_bracketed(choice)
            );
        }
        choice.iter().try_for_each(|name| exclude(options, name, choice))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use crate::testing::check_failure;

    fn check(line: &str, expected: &str) {
        check_failure("share-groups", line, expected);
    }

    #[test]
    fn invalid_command_lines_fail_with_kafkas_messages() {
        check("--list", "Missing required argument \"[bootstrap-server]\"");
        check(
            "--bootstrap-server b:1 --list --members",
            "Option(s) [members] are unavailable given other options on the command line",
        );
        check(
            "--bootstrap-server b:1 --describe",
            "Option [describe] takes one of these options: [all-groups], [group]",
        );
        check(
            "--bootstrap-server b:1 --describe --group g --state --members",
            "Option [describe] takes at most one of these options: [members], [offsets], [state]",
        );
        check(
            "--bootstrap-server b:1 --delete --group g --topic t",
            "Option [delete] does not take the options [topic] or [all-topics].",
        );
        check(
            "--bootstrap-server b:1 --reset-offsets --group g --topic t --to-earliest",
            "Option [reset-offsets] takes the option: [execute] or [dry-run]",
        );
        check(
            "--bootstrap-server b:1 --reset-offsets --group g --topic t --dry-run",
            "Option [reset-offsets] takes one of these options: [from-file], [to-current], [to-datetime], \
             [to-earliest], [to-latest], [to-offset]",
        );
        check(
            "--bootstrap-server b:1 --reset-offsets --group g --topic t --dry-run --to-latest --to-offset 1",
            "Option \"[to-offset]\" can't be used with option \"[to-latest]\"",
        );
        check(
            "--bootstrap-server b:1 --dead-letters resend --group g",
            "Option [dead-letters] takes one of these values: show, replay",
        );
        check(
            "--bootstrap-server b:1 --dead-letters show --all-groups",
            "Option [dead-letters] takes the option: [group]",
        );
        check(
            "--bootstrap-server b:1 --dead-letters replay --group g",
            "Option [dead-letters] takes the option: [execute] or [dry-run]",
        );
        check(
            "--bootstrap-server b:1 --list --delete --all-groups",
            "Command must include exactly one action: --list, --describe, --delete, --reset-offsets, --delete-offsets, \
             --dead-letters.",
        );
    }

    #[test]
    fn options_that_would_be_ignored_are_rejected() {
        for action in ["--delete", "--delete-offsets --topic t"] {
            check(
                &format!("--bootstrap-server b:1 --group g {action} --dry-run"),
                "Only the options [reset-offsets] and [dead-letters] accept [dry-run]",
            );
        }
        check(
            "--bootstrap-server b:1 --dead-letters replay --group g --execute --to-offset 3",
            "Option \"[dead-letters]\" can't be used with option \"[to-offset]\"",
        );
        check(
            "--bootstrap-server b:1 --dead-letters show --group g --topic t:1",
            "Option [dead-letters] takes whole topics, without partitions",
        );
    }
}
