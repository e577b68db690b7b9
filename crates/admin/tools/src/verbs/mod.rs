//! The short commands for daily work, such as `klamm topic list`.
//!
//! Unlike Kafka's tools, they take names as operands and never as patterns, print errors to standard error, and exit with 0
//! only after a success.

mod acl;
mod completion;
mod group;
mod internal_topics;
mod output;
mod profile;
mod profile_creation;
mod prompt;
mod retention;
mod schema;
mod seek;
mod session;
pub(crate) mod time;
mod topic;
mod user;

use clap::{Args, Parser, Subcommand};
use klamm_record_text::units;

pub(crate) use self::internal_topics::reject_internal;
pub(crate) use self::session::Session;
use crate::connection::{ConnectionArgs, is_kafka_script};
use crate::failure::{Failure, Outcome};
use crate::records::{consume, copy, produce};
use crate::terminal::Terminal;

#[derive(Parser)]
#[command(name = "klamm", disable_help_subcommand = true)]
enum Verb {
    /// Send each line of standard input to a topic
    #[command(after_help = produce::EXAMPLES)]
    Produce(WithConnection<produce::ProduceArgs>),
    /// Print the records of a topic
    #[command(after_help = consume::EXAMPLES)]
    Consume(WithConnection<consume::ConsumeArgs>),
    /// Copy records to another topic, in the same cluster or in another one
    #[command(after_help = copy::EXAMPLES)]
    Copy(WithConnection<copy::CopyArgs>),
    /// List, describe, create, alter and delete topics
    #[command(after_help = topic::EXAMPLES)]
    Topic(WithConnection<Actions<topic::Action>>),
    /// List, describe, seek and delete groups
    #[command(after_help = group::EXAMPLES)]
    Group(WithConnection<Actions<group::Action>>),
    /// Manage SCRAM users and their passwords
    #[command(after_help = user::EXAMPLES)]
    User(WithConnection<Actions<user::Action>>),
    /// List, grant and revoke permissions
    #[command(after_help = acl::EXAMPLES)]
    Acl(WithConnection<Actions<acl::Action>>),
    /// Register, check and delete schemas
    #[command(after_help = schema::EXAMPLES)]
    Schema(WithConnection<Actions<schema::Action>>),
    /// Save and select a cluster's address and credentials
    #[command(after_help = profile::EXAMPLES)]
    Profile(Actions<profile::Action>),
}

#[derive(Args)]
struct WithConnection<T: Args> {
    #[command(flatten)]
    args: T,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Args)]
struct Actions<T: Subcommand> {
    #[command(subcommand)]
    action: T,
    /// Print the result as one JSON object
    #[arg(long, global = true, display_order = 100)]
    json: bool,
}

/// Returns a command whose subcommands are the verbs, for help and completion.
pub fn verb_commands() -> clap::Command {
    <Verb as clap::CommandFactory>::command()
}

/// Returns whether `word` is the singular or the plural name of a verb, or the command that completion scripts call.
pub fn is_verb(word: &str) -> bool {
    word == COMPLETE || Verb::has_subcommand(singular(word))
}

/// Returns the name of the tool with Kafka's syntax that a command line is for, or `None` if it is for a verb.
pub(crate) fn select_tool<'a>(word: &'a str, args: &[String], terminal: &Terminal<'_>) -> Option<&'a str> {
    let (tool, has_action): (_, fn(&str) -> bool) = match singular(word) {
        "topic" => ("topics", topic::Action::has_subcommand),
        "group" => ("groups", group::Action::has_subcommand),
        "acl" => ("acls", acl::Action::has_subcommand),
        _ => return Some(word).filter(|word| !is_verb(word)),
    };
    let is_for_tool = match first_own_argument(args) {
        _ if is_kafka_script(&terminal.io) => true,
        Some(first) if has_action(first) => false,
        None | Some("--help" | "-h") => word == tool,
        Some(first) if first.starts_with('-') || first == "explain" => true,
        // Kafka's tools ignore a stray word before their options.
        Some(_) => word == tool && args.iter().any(|arg| arg.starts_with('-')),
    };
    is_for_tool.then_some(tool)
}

pub(crate) async fn run(word: &str, args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    if word == COMPLETE {
        return completion::run(args, terminal).await;
    }
    let words = ["klamm", singular(word)]
        .into_iter()
        .chain(args.iter().map(String::as_str));
    match Verb::try_parse_from(words) {
        Ok(Verb::Produce(command)) => command.run(produce::run, terminal).await,
        Ok(Verb::Consume(command)) => command.run(consume::run, terminal).await,
        Ok(Verb::Copy(command)) => command.run(copy::run, terminal).await,
        Ok(Verb::Topic(command)) => command.run(topic::run, terminal).await,
        Ok(Verb::Group(command)) => command.run(group::run, terminal).await,
        Ok(Verb::User(command)) => command.run(user::run, terminal).await,
        Ok(Verb::Acl(command)) => command.run(acl::run, terminal).await,
        Ok(Verb::Schema(command)) => command.run(schema::run, terminal).await,
        Ok(Verb::Profile(command)) => Box::pin(profile::run(&command, terminal)).await,
        Err(error) if error.use_stderr() => {
            let hint = usage_hint(singular(word), args).unwrap_or_default();
            Err(Failure::message(format!("{error}{hint}").trim_end()))
        }
        Err(help) => terminal.print_checked(help),
    }
}

impl<T: Args> WithConnection<T> {
    async fn run(
        &self,
        verb: impl AsyncFnOnce(&T, &Session, &mut Terminal<'_>) -> Outcome,
        terminal: &mut Terminal<'_>,
    ) -> Outcome {
        let session = Session::open(&self.connection, terminal)?;
        let outcome = Box::pin(verb(&self.args, &session, terminal)).await;
        outcome.map_err(|failure| session.explain(failure))
    }
}

/// Returns the equivalent of an invalid command line that is valid in rpk or kcat.
fn usage_hint(verb: &str, args: &[String]) -> Option<&'static str> {
    args.iter().find_map(|arg| match (verb, arg.split('=').next()?) {
        ("topic", "produce" | "consume") => Some("Use `klamm produce TOPIC` or `klamm consume TOPIC`."),
        ("topic", "add-partitions" | "alter-config") => Some("Use `klamm topic alter TOPIC`."),
        ("user" | "profile", "--password" | "-p") => Some("The password comes from a prompt or from standard input."),
        ("acl", "--allow-principal" | "--operation") => {
            Some("Example: klamm acl create alice --topic orders --allow read")
        }
        ("consume", "-o") => Some("Select the start with --tail, --since or --offset."),
        ("produce", "-Z") => Some("Send a tombstone with --key KEY --tombstone."),
        ("consume", "--format") => Some("Use --template, such as --template '{key} {value}'."),
        (_, "--brokers") => Some("Specify the brokers with -b HOST:PORT."),
        _ => None,
    })
}

fn singular(word: &str) -> &str {
    word.strip_suffix('s').unwrap_or(word)
}

/// Skips the options that can precede an action.
fn first_own_argument(args: &[String]) -> Option<&str> {
    let mut words = args.iter().map(String::as_str);
    while let Some(word) = words.next() {
        if CONNECTION_OPTIONS.contains(&word) {
            words.next();
        } else if word != "--json" && !CONNECTION_OPTIONS.contains(&word.split('=').next()?) {
            return Some(word);
        }
    }
    None
}

const COMPLETE: &str = "complete-name";
const CONNECTION_OPTIONS: [&str; 6] = [
    "--profile",
    "--bootstrap-server",
    "-b",
    "--command-config",
    "--command-property",
    "-X",
];

#[cfg(test)]
mod tests {
    #[test]
    fn the_definitions_of_the_verbs_are_consistent() {
        super::verb_commands().debug_assert();
    }
}
