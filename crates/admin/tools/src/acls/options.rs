//! The options of `kafka-acls` and their valid combinations.

use crate::failure::{Outcome, bail_usage};
use crate::json_output::JSON;
use crate::options::{Opt, Options, flag, optional_text, text};

pub(crate) const OPTIONS: &[Opt] = &[
    text("bootstrap-server", "server to connect to", "The brokers to connect to."),
    text(
        "bootstrap-controller",
        "controller to connect to",
        "The controllers to connect to, instead of brokers.",
    ),
    optional_text("command-config", "A properties file for the admin client."),
    text("topic", "topic", "A topic; '*' means all."),
    flag("cluster", "The cluster."),
    text("group", "group", "A group; '*' means all."),
    text(
        "transactional-id",
        "transactional-id",
        "A transactional id; '*' means all.",
    ),
    flag(
        "idempotent",
        "With --producer: allow idempotent writes. Access to a transactional ID implies this.",
    ),
    text(
        "delegation-token",
        "delegation-token",
        "A delegation token; '*' means all.",
    ),
    text(
        "user-principal",
        "user-principal",
        "A user for whom tokens may be created or described.",
    ),
    text(
        "resource-pattern-type",
        "ANY|MATCH|LITERAL|PREFIXED",
        "The resource pattern type (default: LITERAL). With --list or --remove, ANY selects patterns of every type with \
         exactly this name, and MATCH selects all patterns that apply to this name.",
    ),
    flag("add", "Add ACLs."),
    flag("remove", "Remove ACLs."),
    flag("list", "List the ACLs of the specified resources, or all ACLs."),
    text(
        "operation",
        "",
        "The operation to allow or deny (default: All): Read, Write, Create, Delete, Alter, Describe, ClusterAction, \
         DescribeConfigs, AlterConfigs, IdempotentWrite, CreateTokens, DescribeTokens, TwoPhaseCommit, All.",
    ),
    text(
        "allow-principal",
        "allow-principal",
        "The principal to allow, as User:name; User:'*' means all users.",
    ),
    text(
        "deny-principal",
        "deny-principal",
        "The principal to deny, as User:name. Deny takes precedence over allow.",
    ),
    text(
        "principal",
        "principal",
        "With --list: only the ACLs of this principal.",
    ),
    text(
        "allow-host",
        "allow-host",
        "Address or CIDR range from which --allow-principal has access (default: all).",
    ),
    text(
        "deny-host",
        "deny-host",
        "Address or CIDR range from which --deny-principal is denied (default: all).",
    ),
    flag(
        "producer",
        "Add or remove a producer's ACLs: Write, Describe and Create on the topic.",
    ),
    flag(
        "consumer",
        "Add or remove a consumer's ACLs: Read and Describe on the topic, Read on the group.",
    ),
    flag("force", "Do not prompt for confirmation."),
    JSON,
];

/// Validates the options, with the same messages in the same order as Kafka's tool.
pub(super) fn check(options: &Options) -> Outcome {
    let has = |name| options.has(name);
    if has("bootstrap-server") && has("bootstrap-controller") {
        bail_usage!("Only one of --bootstrap-server or --bootstrap-controller must be specified");
    }
    if !has("bootstrap-server") && !has("bootstrap-controller") {
        bail_usage!("One of --bootstrap-server or --bootstrap-controller must be specified");
    }
    if options.count(&["add", "remove", "list"]) != 1 {
        bail_usage!("Command must include exactly one action: --list, --add, --remove. ");
    }
    let inferred = ["operation", "deny-principal", "deny-host"];
    let entries = [
        "producer",
        "consumer",
        "allow-host",
        "allow-principal",
        "deny-host",
        "deny-principal",
    ];
    options.exclude("list", &entries)?;
    options.exclude("producer", &inferred)?;
    options.exclude("consumer", &inferred)?;
    if has("principal") && !has("list") {
        bail_usage!("The --principal option is only available if --list is set");
    }
    if has("producer") && !has("topic") {
        bail_usage!("With --producer you must specify a --topic");
    }
    if has("idempotent") && !has("producer") {
        bail_usage!("The --idempotent option is only available if --producer is set");
    }
    let has_other_resources = !has("producer") && (has("cluster") || has("transactional-id"));
    if has("consumer") && (!has("topic") || !has("group") || has_other_resources) {
        bail_usage!(
            "With --consumer you must specify a --topic and a --group and no --cluster or --transactional-id option should be \
         specified."
        );
    }
    Ok(())
}
