//! `kafka-consumer-groups`: lists, describes and deletes consumer groups, and deletes or resets their offsets.
//!
//! An invalid command line exits with 1. Any later error is printed to standard output and exits with 0, because
//! scripts expect that from Kafka.

mod delete;
mod describe;
mod list;
mod reset;

use crate::common_options;
use crate::failure::{Failure, Outcome, bail_usage};
use crate::group_command::{check_describe, check_execution, connect, exclude, report_failure};
use crate::json_output::{self, JSON};
use crate::offset_reset::SCENARIOS;
use crate::options::{Opt, Options, flag, long, optional_text, text};
use crate::terminal::Terminal;

pub(crate) const OPTIONS: &[Opt] = &[
    text(
        "bootstrap-server",
        "server to connect to",
        "The brokers to connect to. REQUIRED except with --validate-regex.",
    ),
    text("group", "consumer group", "The consumer group."),
    text(
        "topic",
        "topic",
        "The topic whose offsets to delete or reset. Partitions can be specified as topic1:0,1,2.",
    ),
    flag("all-topics", "Reset the offsets of all topics of the group."),
    flag("list", "List all consumer groups."),
    flag("describe", "Describe groups, including their lag."),
    flag("all-groups", "Apply to all consumer groups."),
    flag("delete", "Delete groups, including their offsets and metadata."),
    long(
        "timeout",
        "timeout (ms)",
        "The maximum time to wait for the group to stabilize. (default: 30000)",
    ),
    common_options::ADMIN_CONFIG,
    flag(
        "reset-offsets",
        "Reset the offsets of inactive groups. Specify one of --to-datetime, --by-duration, --to-earliest, \
         --to-latest, --shift-by, --from-file, --to-current, --to-offset. Except with --from-file, also specify \
         --all-topics or --topic. --dry-run is the default.",
    ),
    flag("delete-offsets", "Delete a group's offsets for the specified topics."),
    flag("dry-run", "Show the new offsets without applying them."),
    flag("execute", "Execute the reset."),
    flag("export", "Print the new offsets as CSV."),
    common_options::TO_OFFSET,
    common_options::FROM_FILE,
    common_options::TO_DATETIME,
    common_options::BY_DURATION,
    common_options::TO_EARLIEST,
    common_options::TO_LATEST,
    common_options::TO_CURRENT,
    common_options::SHIFT_BY,
    flag("members", "Describe the members."),
    flag("verbose", "Describe in more detail."),
    flag("offsets", "Describe the offsets. This is the default."),
    optional_text(
        "state",
        "Describe the group state. With --list, show the state of each group and optionally filter by these states.",
    ),
    optional_text(
        "type",
        "With --list, show the type of each group and optionally filter by these types.",
    ),
    text(
        "validate-regex",
        "regex",
        "Check that a regular expression is valid in RE2 syntax.",
    ),
    JSON,
];

const ABOUT: &str = "This tool helps to list all consumer groups, describe a consumer group, delete consumer group info, \
                     or reset consumer group offsets.";
const ACTIONS: [&str; 6] = [
    "list",
    "describe",
    "delete",
    "reset-offsets",
    "delete-offsets",
    "validate-regex",
];

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse(OPTIONS, args)?;
    options.handle_help_and_version(ABOUT, terminal)?;
    check(&options, terminal)?;
    if json_output::is_requested(&options, &["list", "describe"])? {
        return execute(&options, terminal).await;
    }
    if let Some(pattern) = options.value("validate-regex")? {
        return validate_regex(pattern, terminal);
    }
    let outcome = execute(&options, terminal).await;
    report_failure("consumer", outcome, terminal).map(drop)
}

async fn execute(options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let admin = connect(options, terminal)?;
    if options.has("list") {
        list::list(&admin, options, terminal).await
    } else if options.has("describe") {
        describe::describe(&admin, options, terminal).await
    } else if options.has("delete") {
        delete::delete_groups(&admin, options, terminal).await
    } else if options.has("reset-offsets") {
        reset::reset(&admin, options, terminal).await
    } else {
        delete::delete_offsets(&admin, options, terminal).await
    }
}

fn validate_regex(pattern: &str, terminal: &mut Terminal<'_>) -> Outcome {
    // Validate the pattern with RE2/J syntax, which regex subscriptions use, rather than with Java's regex syntax.
    match klamm_coordinator::NameRegex::new(pattern) {
        Ok(_) => terminal.line(format!("The regular expression `{pattern}` is valid."))?,
        Err(reason) => terminal.line(format!("The regular expression `{pattern}` is invalid: {reason}."))?,
    }
    Ok(())
}

fn check(options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    if !options.has("validate-regex") {
        options.require(&["bootstrap-server"])?;
    }
    let has_scope = options.has("group") || options.has("all-groups");
    let scope_missing = |action: &str| {
        Failure::usage(format!(
            "Option [{action}] takes one of these options: [group], [all-groups]"
        ))
    };
    if options.has("describe") {
        if !has_scope {
            return Err(scope_missing("describe"));
        }
        check_describe(options, &["members", "offsets", "state"])?;
    }
    if options.has("delete") {
        if !has_scope {
            return Err(scope_missing("delete"));
        }
        if options.has("topic") {
            bail_usage!("The consumer does not support topic-specific offset deletion from a consumer group.");
        }
    }
    if options.has("delete-offsets") && !(options.has("group") && options.has("topic")) {
        bail_usage!("Option [delete-offsets] takes the following options: [group], [topic]");
    }
    if options.has("reset-offsets") {
        check_reset(options, terminal)?;
        if !has_scope {
            return Err(scope_missing("reset-offsets"));
        }
        SCENARIOS
            .iter()
            .try_for_each(|scenario| exclude(options, scenario, &SCENARIOS))?;
    }
    exclude(options, "group", &["all-groups", "list"])?;
    exclude(options, "topic", &["list", "describe"])?;
    if options.count(&ACTIONS) != 1 {
        bail_usage!(
            "Command must include exactly one action: --list, --describe, --delete, --reset-offsets, \
             --delete-offsets, --validate-regex"
        );
    }
    Ok(())
}

fn check_reset(options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    if options.has_any(&["dry-run", "execute"]) {
        return check_execution(options, "reset-offsets");
    }
    terminal.error_line(
        "WARN: No action will be performed as the --execute option is missing. In version 5.0, this command \
         will require either --dry-run or --execute to be specified. You should add the --dry-run option \
         explicitly if you are scripting this command and want to keep the current default behavior without \
         prompting.",
    )?;
    Ok(())
}
