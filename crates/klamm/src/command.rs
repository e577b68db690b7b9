//! Parses the command line and calls the crate that implements the command.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use klamm_check::CheckOptions;
use klamm_launcher::container::{self, ContainerStep};
use klamm_launcher::dev::{self, DevOptions};
use klamm_launcher::server;
use klamm_logging as logging;
use klamm_recovery::quorum_command::{self, QuorumCommand};
use klamm_recovery::remote_command::{self, RemoteCommand};
use klamm_tools::Tool;

use crate::completions::{self, Shell};
use crate::help;

#[derive(Parser)]
#[command(
    name = "klamm",
    version = VERSION,
    about = "An Apache Kafka cluster in one binary",
    override_help = help::OVERVIEW,
    disable_help_subcommand = true
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a development node, formatting its data directory if it is empty
    #[command(version = VERSION)]
    Dev(DevOptions),
    /// Run a node from a Kafka properties file or, without one, from the KAFKA_* and CLUSTER_ID environment variables
    Server {
        #[arg(value_name = "FILE.properties")]
        file: Option<PathBuf>,
        /// Override a property from the file
        #[arg(long = "override", value_name = "KEY=VALUE")]
        overrides: Vec<String>,
        /// Print the Kafka version that this server is compatible with
        #[arg(long)]
        version: bool,
    },
    /// List every obstacle to running Klamm with a node's configuration and data, without changing anything
    #[command(after_help = "With --bootstrap-server or --profile, the check includes the running cluster.")]
    Check(CheckOptions),
    /// Verify the bucket of tiered storage, delete its orphaned objects, or restore topics from it
    #[command(subcommand)]
    Remote(RemoteCommand),
    /// Recover a controller quorum after a majority of the controllers has lost its storage
    #[command(subcommand)]
    Quorum(QuorumCommand),
    /// Print a shell completion script for klamm and the kafka-*.sh scripts
    Completions { shell: Shell },
    /// List Kafka's tools
    Tools,
    /// Run a step of the container image's start scripts
    #[command(subcommand, hide = true)]
    Container(ContainerStep),
}

const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("KLAMM_BUILD_COMMIT"), ")");

/// Runs the command line and returns the process's exit code.
pub fn run(arguments: &[String]) -> ExitCode {
    if let Some((word, rest)) = arguments.split_first() {
        if word == "run-class" {
            return run_class(rest);
        }
        if let Some(tool) = Tool::find(word) {
            return klamm_tools::run(tool.name, rest);
        }
        if klamm_tools::is_verb(word) {
            return klamm_tools::run(word, rest);
        }
        if let Some(reordered) = move_cluster_after_command(arguments) {
            return run(&reordered);
        }
        if word == "help" {
            let subcommand = rest.iter().take(2).cloned();
            return run(&subcommand.chain(["--help".to_owned()]).collect::<Vec<_>>());
        }
    }
    if let Some(hint) = arguments.first().and_then(|word| command_hint(word)) {
        eprintln!("klamm has no command '{}': {hint}", arguments[0]);
        return ExitCode::FAILURE;
    }
    let outcome = match parse(arguments) {
        Ok(Command::Dev(options)) => dev::run(&options),
        Ok(Command::Container(step)) => container::run(&step),
        Ok(Command::Check(options)) => return klamm_check::run(&options),
        Ok(Command::Quorum(command)) => quorum_command::run(&command),
        Ok(Command::Remote(command)) => remote_command::run(&command),
        Ok(Command::Completions { shell }) => completions::print(shell, own_commands()).map_err(Into::into),
        Ok(Command::Tools) => std::io::stdout()
            .write_all(help::format_tools().as_bytes())
            .map_err(Into::into),
        Ok(Command::Server { version: true, .. }) => {
            println!("{}", klamm_metadata::KAFKA_VERSION);
            return ExitCode::SUCCESS;
        }
        Ok(Command::Server { file, overrides, .. }) => server::run(file.as_deref(), &overrides),
        Err(e) => {
            // Clap returns help and version output as errors, but the process must exit successfully after printing that
            // output.
            let _ = e.print();
            let is_mistaken_help = e.kind() == ErrorKind::DisplayHelp && !klamm_tools::requests_help(arguments);
            return if e.use_stderr() || is_mistaken_help {
                ExitCode::FAILURE
            } else {
                ExitCode::SUCCESS
            };
        }
    };
    match outcome {
        Ok(()) => {
            logging::flush();
            ExitCode::SUCCESS
        }
        Err(e) => {
            logging::print_fatal_error(&format_error_chain(&e));
            ExitCode::FAILURE
        }
    }
}

/// Converts `--profile NAME COMMAND …`, which suits a shell alias, to `COMMAND --profile NAME …`, and likewise an address.
fn move_cluster_after_command(arguments: &[String]) -> Option<Vec<String>> {
    let first = arguments.first()?;
    let options = ["--profile", "--bootstrap-server", "-b"];
    let count = match options.into_iter().find_map(|option| first.strip_prefix(option))? {
        "" => 2,
        _ => 1,
    };
    arguments.get(count).filter(|command| !command.starts_with('-'))?;
    let mut reordered = arguments.to_vec();
    reordered[..=count].rotate_right(1);
    Some(reordered)
}

/// Returns a hint for a nonexistent command that users often try, if suggesting the most similar real command would mislead
/// them.
fn command_hint(word: &str) -> Option<&'static str> {
    Some(match word {
        "start" | "run" | "serve" | "broker" | "controller" | "node" | "kafka" => {
            "use klamm dev to start a development node, or klamm server to start a node from a properties file."
        }
        "registry" => "use klamm schema to list, register and check schemas.",
        "stop" => "press Ctrl-C or send SIGTERM to stop a node.",
        "consumer" => "use klamm consume to print the records of a topic.",
        "producer" => "use klamm produce to send lines as records to a topic.",
        _ => return None,
    })
}

/// Runs a tool by its Java class name, as in `kafka-run-class.sh CLASS …`.
fn run_class(arguments: &[String]) -> ExitCode {
    let Some((class, rest)) = arguments.split_first() else {
        eprintln!("USAGE: kafka-run-class.sh classname [opts]");
        return ExitCode::FAILURE;
    };
    if class == "kafka.docker.KafkaDockerWrapper" && rest.first().is_some_and(|step| step == "setup") {
        return run(&[&["container".to_owned()][..], rest].concat());
    }
    match Tool::find(class) {
        Some(tool) => klamm_tools::run(tool.name, rest),
        None => {
            eprintln!("{class} is not part of Klamm, which has no Java classes; klamm --help lists its tools.");
            ExitCode::FAILURE
        }
    }
}

/// Parses the commands that run a node. Tool commands are dispatched before this function is called; they are registered
/// with clap only for spelling suggestions.
fn parse(arguments: &[String]) -> Result<Command, clap::Error> {
    let implemented = klamm_tools::TOOLS.iter().filter(|tool| tool.is_included);
    let tools = implemented.map(|tool| clap::Command::new(tool.name).about(tool.about));
    let mut command = own_commands().subcommands(tools);
    let words = std::iter::once("klamm".to_owned()).chain(arguments.iter().cloned());
    let mut matches = command.try_get_matches_from_mut(words)?;
    let arguments = Arguments::from_arg_matches_mut(&mut matches).map_err(|e| e.format(&mut command))?;
    Ok(arguments.command)
}

/// Returns the commands that do not have Kafka's syntax.
fn own_commands() -> clap::Command {
    Arguments::command().subcommands(klamm_tools::verb_commands().get_subcommands().cloned())
}

/// Formats an error with its causes, omitting each cause whose text is already part of the message.
fn format_error_chain(error: &anyhow::Error) -> String {
    let mut message = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if message.is_empty() {
            message = cause;
        } else if !message.contains(&cause) {
            message = format!("{}: {cause}", message.trim_end_matches('.'));
        }
    }
    message
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn an_error_chain_omits_repeated_causes() {
        let check = |error: anyhow::Error, expected: &str| assert_eq!(format_error_chain(&error), expected);
        check(anyhow!("in use"), "in use");
        check(anyhow!("in use").context("cannot bind"), "cannot bind: in use");
        check(
            anyhow!("in use").context("cannot bind: in use."),
            "cannot bind: in use.",
        );
        check(
            anyhow!("in use")
                .context("cannot bind: in use")
                .context("cannot start."),
            "cannot start: cannot bind: in use",
        );
    }

    #[test]
    fn a_misspelled_command_gets_a_suggestion() {
        let error = |word: &str| {
            parse(&[word.to_owned()])
                .err()
                .map(|e| e.to_string())
                .unwrap_or_default()
        };
        assert!(error("topci").contains("'topic'"), "{}", error("topci"));
        assert!(error("sever").contains("'server'"), "{}", error("sever"));
    }

    #[test]
    fn the_help_names_every_command_on_one_screen() {
        assert!(help::OVERVIEW.lines().count() < 24 && help::OVERVIEW.lines().all(|line| line.len() < 80));
        let text = help::format_tools() + help::OVERVIEW;
        let own = own_commands();
        let own = own
            .get_subcommands()
            .filter(|command| !command.is_hide_set())
            .map(clap::Command::get_name);
        let tools = klamm_tools::TOOLS
            .iter()
            .filter(|tool| tool.is_included)
            .map(|tool| tool.name);
        for name in own.chain(tools) {
            assert!(
                text.contains(&format!(" {name}  ")) || text.contains(&format!(" {name},")),
                "{name}"
            );
        }
    }
}
