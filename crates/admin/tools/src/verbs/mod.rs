//! The verbs: the commands that Kafka does not have, such as `klamm topic list` and `klamm status`. Clap parses them.
//!
//! Unlike Kafka's tools, they take names as operands and never as patterns, print errors to standard error, and exit with 0
//! only after a success. An invalid command line exits with 1 instead of clap's 2, which several verbs use for a verdict.

mod acl;
mod completion;
mod group;
mod internal_topics;
mod output;
mod profile;
mod profile_creation;
pub(crate) mod prompt;
mod quota;
pub(crate) mod retention;
mod schema;
mod seek;
mod session;
pub(crate) mod time;
mod top;
mod topic;
mod topic_usage;
mod user;

use clap::{Args, Parser, Subcommand};
use klamm_record_text::units;

pub(crate) use self::internal_topics::reject_internal;
pub(crate) use self::session::Session;
use crate::backup::{export, import};
use crate::connection::{ConnectionArgs, is_kafka_script};
use crate::failure::{Failure, Outcome, failure};
use crate::records::{consume, copy, produce};
use crate::terminal::Terminal;
use crate::{balance, brokers, lag, mirror, status};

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
    /// List, grant, revoke and explain permissions
    #[command(after_help = acl::EXAMPLES)]
    Acl(WithConnection<Actions<acl::Action>>),
    /// List, set and remove the quotas of users, client IDs and addresses
    #[command(after_help = quota::EXAMPLES)]
    Quota(WithConnection<Actions<quota::Action>>),
    /// Register, check and delete schemas
    #[command(after_help = schema::EXAMPLES)]
    Schema(WithConnection<Actions<schema::Action>>),
    /// Save and select a cluster's address and credentials
    #[command(after_help = profile::EXAMPLES)]
    Profile(Actions<profile::Action>),
    /// Show the health of the brokers, the quorum, the partitions and the disks, or wait for it
    #[command(after_help = status::NOTES)]
    Status(WithConnection<status::StatusArgs>),
    /// Show consumer lag in records and in seconds
    Lag(WithConnection<lag::LagArgs>),
    /// Show the busiest clients, users or topics of the cluster
    #[command(after_help = top::EXAMPLES)]
    Top(WithConnection<top::TopArgs>),
    /// Spread replicas and leaders evenly over the brokers and their disks
    #[command(after_help = balance::NOTES, mut_subcommands(|action| action.after_help(balance::NOTES)))]
    Balance(WithConnection<balance::BalanceArgs>),
    /// Decommission a broker or a log directory, or put a broker into maintenance
    #[command(after_help = balance::NOTES, mut_subcommands(|action| action.after_help(balance::NOTES)))]
    Brokers(WithConnection<brokers::BrokersArgs>),
    /// Copy the topics of another cluster with their offsets, and cut over to them
    #[command(after_help = mirror::NOTES, mut_subcommands(|action| action.after_help(mirror::NOTES)))]
    Mirror(WithConnection<mirror::MirrorArgs>),
    /// Back up the topics, schemas, configs, ACLs, quotas and group offsets of a cluster
    #[command(arg_required_else_help = true)]
    Export(WithConnection<export::ExportArgs>),
    /// Add the topics, schemas, configs, ACLs, quotas and group offsets of a backup to a cluster
    Import(WithConnection<import::ImportArgs>),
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
    word == COMPLETE || Verb::has_subcommand(verb_name(word))
}

/// Returns the name of the tool with Kafka's syntax that a command line is for, or `None` if it is for a verb.
pub(crate) fn select_tool<'a>(word: &'a str, args: &[String], terminal: &Terminal<'_>) -> Option<&'a str> {
    let (tool, has_action): (_, fn(&str) -> bool) = match verb_name(word) {
        "topic" => ("topics", topic::Action::has_subcommand),
        "group" => ("groups", group::Action::has_subcommand),
        "acl" => ("acls", acl::Action::has_subcommand),
        _ => return Some(word).filter(|word| !is_verb(word)),
    };
    let is_for_tool = match find_own_argument(args).map(|index| args[index].as_str()) {
        Some("explain") if tool == "acls" => false,
        _ if is_kafka_script(&terminal.io) => true,
        Some(first) if has_action(first) => false,
        None | Some("--help" | "-h") => word == tool,
        Some(first) if first.starts_with('-') => true,
        // Kafka's tools ignore a stray word before their options.
        Some(_) => word == tool && args.iter().any(|arg| arg.starts_with('-')),
    };
    is_for_tool.then_some(tool)
}

pub(crate) async fn run(word: &str, args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    if word == COMPLETE {
        return completion::run(args, terminal).await;
    }
    let words = ["klamm", verb_name(word)].into_iter().chain(move_action_first(args));
    match Verb::try_parse_from(words) {
        Ok(Verb::Produce(command)) => command.run(produce::run, terminal).await,
        Ok(Verb::Consume(command)) => command.run(consume::run, terminal).await,
        Ok(Verb::Copy(command)) => command.run(copy::run, terminal).await,
        Ok(Verb::Topic(command)) => command.run(topic::run, terminal).await,
        Ok(Verb::Group(command)) => command.run(group::run, terminal).await,
        Ok(Verb::User(command)) => command.run(user::run, terminal).await,
        Ok(Verb::Acl(command)) => {
            let session = acl::open_session(&command.args.action, &command.connection, terminal)?;
            command.run_in(&session, acl::run, terminal).await
        }
        Ok(Verb::Quota(command)) => command.run(quota::run, terminal).await,
        Ok(Verb::Top(command)) => command.run(top::run, terminal).await,
        Ok(Verb::Schema(command)) => command.run(schema::run, terminal).await,
        Ok(Verb::Profile(command)) => Box::pin(profile::run(&command, terminal)).await,
        Ok(Verb::Status(command)) => Box::pin(status::run(&command.args, &command.connection, terminal)).await,
        Ok(Verb::Lag(command)) => Box::pin(lag::run(&command.args, &command.connection, terminal)).await,
        Ok(Verb::Balance(command)) => Box::pin(balance::run(&command.args, &command.connection, terminal)).await,
        Ok(Verb::Brokers(command)) => Box::pin(brokers::run(&command.args, &command.connection, terminal)).await,
        Ok(Verb::Mirror(command)) => Box::pin(mirror::run(&command.args, &command.connection, terminal)).await,
        Ok(Verb::Export(command)) => Box::pin(export::run(&command.args, &command.connection, terminal)).await,
        Ok(Verb::Import(command)) => Box::pin(import::run(&command.args, &command.connection, terminal)).await,
        Err(error) if error.use_stderr() => {
            let hint = usage_hint(verb_name(word), args).unwrap_or_default();
            Err(Failure::message(format!("{error}{hint}").trim_end()))
        }
        Err(help) if requests_help(args) => terminal.print_checked(help),
        Err(help) => Err(failure!(
            "{help}\nerror: '-h' prints this help and takes no value, so the command did not run"
        )),
    }
}

impl<T: Args> WithConnection<T> {
    async fn run(
        &self,
        verb: impl AsyncFnOnce(&T, &Session, &mut Terminal<'_>) -> Outcome,
        terminal: &mut Terminal<'_>,
    ) -> Outcome {
        let session = Session::open(&self.connection, terminal)?;
        self.run_in(&session, verb, terminal).await
    }

    async fn run_in(
        &self,
        session: &Session,
        verb: impl AsyncFnOnce(&T, &Session, &mut Terminal<'_>) -> Outcome,
        terminal: &mut Terminal<'_>,
    ) -> Outcome {
        let outcome = Box::pin(verb(&self.args, session, terminal)).await;
        outcome.map_err(|failure| session.explain(failure))
    }
}

/// Returns whether the help is intended. Clap also prints it for `-h HOST` and `-healthy`, which must not exit with 0.
pub fn requests_help(args: &[String]) -> bool {
    let is_followed_by_value = |index: usize| args.get(index + 1).is_some_and(|next| !next.starts_with('-'));
    let mut words = args.iter().enumerate();
    words.any(|(index, word)| word == "--help" || (word == "-h" && !is_followed_by_value(index)))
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

/// Returns the name under which clap knows a verb, which the user may have written in the plural.
fn verb_name(word: &str) -> &str {
    if Verb::has_subcommand(word) {
        return word;
    }
    word.strip_suffix('s').unwrap_or(word)
}

/// Moves an action before the options that precede it. Clap would silently drop those that are repeated after it, such as `-X`.
fn move_action_first(args: &[String]) -> Vec<&str> {
    let mut words = Vec::from_iter(args.iter().map(String::as_str));
    if let Some(index) = find_own_argument(args).filter(|index| !args[*index].starts_with('-')) {
        words[..=index].rotate_right(1);
    }
    words
}

/// Returns the index of the first argument after the options that can precede an action.
fn find_own_argument(args: &[String]) -> Option<usize> {
    let mut words = args.iter().map(String::as_str).enumerate();
    while let Some((index, word)) = words.next() {
        let name = word.split('=').next()?;
        if CONNECTION_OPTIONS.contains(&word) {
            words.next();
        } else if word != "--json" && !word.starts_with("-X") && !CONNECTION_OPTIONS.contains(&name) {
            return Some(index);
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
