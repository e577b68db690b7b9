//! `klamm mirror`: copies the topics of another cluster with their offsets, and cuts over to the copies.
//!
//! Kafka has no such tool. This module parses and prints, and [`klamm_mirror_runtime::operations`] does the work.

mod output;
mod session;
mod settings;
mod status;

use crate::balance::{Action, shared_options};
use crate::failure::{Outcome, bail, bail_usage};
use crate::options::{Opt, flag, integer, long, text};
use crate::terminal::Terminal;

use self::session::Session;

pub(crate) const OPTIONS: &[Opt] = &[
    shared_options::BOOTSTRAP_SERVER,
    shared_options::COMMAND_CONFIG,
    text(
        "source",
        "HOST1:PORT1,...",
        "The cluster to copy, if it needs neither TLS nor credentials.",
    ),
    text(
        "source-config",
        "file",
        "The source's client properties, with bootstrap.servers. Each broker needs them as NAME.properties in \
         klamm.mirror.sources.dir.",
    ),
    text(
        "topics",
        "Java regex",
        "The topics to copy or to act on. (default: all)",
    ),
    text("exclude-topics", "Java regex", "The topics not to copy."),
    text(
        "groups",
        "Java regex",
        "The groups whose offsets are synced. (default: all)",
    ),
    text(
        "exclude-groups",
        "Java regex",
        "The groups whose offsets are not synced.",
    ),
    flag("acls", "Sync ACLs too."),
    flag("no-acls", "Stop syncing ACLs."),
    flag("follow-log-start", "Delete the records that the source deletes."),
    flag("no-follow-log-start", "Undo --follow-log-start."),
    text(
        "follow-log-start-topics",
        "Java regex",
        "Follow the log start in these topics, in addition to the repartition topics of Kafka Streams.",
    ),
    text(
        "ignore-log-start-topics",
        "Java regex",
        "Never follow the log start in these topics.",
    ),
    flag("acknowledge-gaps", "Stop reporting the current gaps as problems."),
    text(
        "from",
        "time",
        "Copy only the records since this time, such as 2026-01-31T12:00:00Z, or of this age, such as 2h.",
    ),
    long(
        "throttle",
        "bytes per second",
        "The maximum rate at which the brokers read the source. In update, 0 removes the limit.",
    ),
    integer(
        "replication-factor",
        "count",
        "The replication factor of the copies. (default: the source's, up to the number of brokers)",
    ),
    flag(
        "reverse",
        "Continue on the existing topics that the source has promoted from this cluster.",
    ),
    flag("wait", "Wait until the mirror has caught up."),
    long(
        "max-lag",
        "records",
        "The lag per partition that --wait accepts. (default: 0)",
    ),
    flag(
        "accept-gaps",
        "Promote although the copy lacks records of the source, or the outcome of a transaction is unproven.",
    ),
    flag(
        "keep-deleted-records",
        "Keep the copied records that the source has deleted, even if they have expired.",
    ),
    text(
        "undo-revocations",
        "principal",
        "Restore the write access that the source has revoked from this principal, such as 'User:*'. Can be repeated.",
    ),
    flag(
        "keep-revocations",
        "Keep the source's other revocations of write access in this cluster.",
    ),
    flag("cancel", "Cancel an unfinished promotion, and continue copying."),
    text(
        "compare",
        "all|compacted|none",
        "The partitions whose records promote compares, without a time limit. (default: compacted)",
    ),
    flag("dry-run", "Run the checks, and change nothing."),
    integer(
        "timeout",
        "seconds",
        "The limit on each wait. (default: 60; 1 for --dry-run; none for --wait and verify)",
    ),
    flag("json", "Print the result as JSON."),
    flag("verbose", "List all topics and problems instead of the first few."),
];

pub(crate) const ACTIONS: &[Action] = &[
    Action {
        name: "create",
        about: "Start copying topics, their configs and group offsets",
        options: "source source-config topics exclude-topics groups exclude-groups acls follow-log-start from throttle \
                  follow-log-start-topics ignore-log-start-topics replication-factor reverse dry-run timeout json verbose",
    },
    Action {
        name: "update",
        about: "Change the given settings, and reconnect to the source",
        options: "source source-config topics exclude-topics groups exclude-groups acls no-acls follow-log-start \
                  no-follow-log-start follow-log-start-topics ignore-log-start-topics throttle replication-factor \
                  acknowledge-gaps dry-run timeout json verbose",
    },
    Action {
        name: "status",
        about: "Show the lag and the problems of one mirror or of all",
        options: "topics wait max-lag timeout json verbose",
    },
    Action {
        name: "verify",
        about: "Compare both clusters record by record",
        options: "topics source-config timeout json verbose",
    },
    Action {
        name: "pause",
        about: "Stop copying, and keep the topics read-only",
        options: "topics timeout json verbose",
    },
    Action {
        name: "resume",
        about: "Continue copying, and retry failed partitions",
        options: "topics timeout json verbose",
    },
    Action {
        name: "promote",
        about: "Prove that clients see the same as at the source, and make the topics writable",
        options: "topics source-config accept-gaps keep-deleted-records keep-revocations cancel compare \
                  undo-revocations follow-log-start dry-run timeout json verbose",
    },
    Action {
        name: "failover",
        about: "Make the topics writable without the source, and show the possible loss",
        options: "topics dry-run timeout json verbose",
    },
    Action {
        name: "delete",
        about: "Remove a mirror after its cutover, and keep the topics",
        options: "timeout json verbose",
    },
];

const ABOUT: &str = "Copies the topics of another Kafka cluster with their offsets. --bootstrap-server is the destination.\n\
                     Exits with 0 on success, with 2 if the result is unknown or unproven, and with 1 otherwise.";

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let (action, options) = Action::parse(ABOUT, OPTIONS, ACTIONS, args, terminal)?;
    if let Some(operand) = options.operands().get(2) {
        bail_usage!("Unexpected argument '{operand}'");
    }
    if options.has("max-lag") && !options.has("wait") {
        bail!("--max-lag requires --wait.");
    }
    options.exclude(
        "cancel",
        &[
            "dry-run",
            "accept-gaps",
            "keep-deleted-records",
            "keep-revocations",
            "undo-revocations",
            "follow-log-start",
            "compare",
        ],
    )?;
    options.exclude("keep-deleted-records", &["follow-log-start"])?;
    let name = options.operands().get(1);
    if name.is_none() && (action != "status" || options.has("topics")) {
        bail!("Specify the mirror's name, as in: klamm mirror {action} production");
    }
    let session = Session::open(action, &options, terminal)?;
    match name {
        Some(name) if action == "verify" => {
            let verification = Box::pin(session.verify(name, terminal)).await;
            output::print_verification(name, &verification, &options, terminal)
        }
        Some(name) if action != "status" => {
            let action = if options.has("cancel") { "cancel" } else { action };
            let outcome = Box::pin(session.change(action, name, terminal)).await?;
            output::print_change(action, name, &outcome, &options, terminal)
        }
        _ => Box::pin(status::run(&session, name, terminal)).await,
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::check_failure;

    #[test]
    fn mistakes_are_reported_before_connecting() {
        let check = |line: &str, expected: &str| check_failure("mirror", line, expected);
        check(
            "promote",
            "Specify the mirror's name, as in: klamm mirror promote production",
        );
        check("delete m --topics t", "--topics cannot be used with delete.");
        check("status m --max-lag 5", "--max-lag requires --wait.");
        check("promote m --compare some", "--compare must be all, compacted or none.");
        check("create m", "Specify either --source HOST:PORT or --source-config FILE.");
    }
}
