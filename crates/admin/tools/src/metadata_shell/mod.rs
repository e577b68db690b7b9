//! `kafka-metadata-shell`: browses the cluster metadata as a tree.
//!
//! `--snapshot FILE` reads one snapshot or segment, as Kafka's tool does. `--directory DIRECTORY` is specific to Klamm:
//! it reads a log directory's latest snapshot and the log after it, even while a node is running. The tree is not
//! updated after it is read. If a command is given, the shell runs it and exits; otherwise it prompts for commands.

mod command;
mod glob;
mod listing;
mod metadata_node;
mod prompt;
mod registration;
mod source;

use crate::failure::{Failure, Outcome, failure};
use crate::justification::justify;
use crate::suggestion;
use crate::terminal::Terminal;

use command::Commands;
use prompt::Prompt;
use source::Source;

/// The metadata tree and the user's working directory in it.
pub(crate) struct Shell {
    metadata: source::Metadata,
    /// The working directory, as an absolute path.
    working_directory: String,
}

/// The parsed command line.
struct ParsedArgs {
    source: Source,
    /// A command and its arguments. Empty for interactive mode.
    command: Vec<String>,
}

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let parsed = parse(args).map_err(|exit| exit.print(terminal))?;
    let metadata = source::read(&parsed.source, terminal).map_err(|reason| failure!("Unexpected error: {reason}"))?;
    let mut shell = Shell {
        metadata,
        working_directory: "/".to_owned(),
    };
    if !parsed.command.is_empty() {
        let commands = Commands { is_interactive: false };
        commands.run(&parsed.command, &mut shell, &[], None, terminal.out)?;
        return Ok(());
    }
    terminal.line("Loading...\nStarting...\n[ Kafka Metadata Shell ]")?;
    terminal.out.flush()?;
    Prompt::open(terminal)?.run(shell, terminal)
}

enum EarlyExit {
    Help,
    Error(String),
}

impl EarlyExit {
    fn print(self, terminal: &mut Terminal<'_>) -> Failure {
        let printed = match self {
            Self::Help => write!(terminal.out, "{USAGE}\n\n{HELP}"),
            Self::Error(text) => writeln!(
                terminal.err,
                "{USAGE}\n{}",
                justify(&format!("kafka-metadata-shell: error: {text}"))
            ),
        };
        printed.err().map_or(Failure::Reported, Failure::Io)
    }
}

/// Parses arguments like argparse4j: options can appear anywhere, be abbreviated, and take their value after `=`.
fn parse(args: &[String]) -> Result<ParsedArgs, EarlyExit> {
    let mut source = None;
    let mut command = Vec::new();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        if arg == "--" {
            command.extend(args.by_ref().cloned());
            break;
        }
        if !arg.starts_with('-') || arg == "-" {
            command.push(arg.clone());
            continue;
        }
        let (name, inline) = match arg.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (arg.as_str(), None),
        };
        let is_long = |long: &str| name.len() > 2 && long.starts_with(name);
        let create_source: fn(String) -> Source = match name {
            "-h" => return Err(EarlyExit::Help),
            _ if is_long("--help") => return Err(EarlyExit::Help),
            "-s" => Source::File,
            _ if is_long("--snapshot") => Source::File,
            "-d" => Source::Directory,
            _ if is_long("--directory") => Source::Directory,
            _ => {
                let closest = suggestion::closest(name, ["--snapshot", "--directory", "--help"]);
                let hint = closest
                    .map(|long| format!(" (did you mean {long}?)"))
                    .unwrap_or_default();
                return Err(EarlyExit::Error(format!("unrecognized arguments: '{arg}'{hint}")));
            }
        };
        let option_name = if matches!(create_source(String::new()), Source::File(_)) {
            "--snapshot/-s"
        } else {
            "--directory/-d"
        };
        let value = inline
            .or_else(|| args.next().cloned())
            .ok_or_else(|| EarlyExit::Error(format!("argument {option_name}: expected one argument")))?;
        source = Some(create_source(value));
    }
    let source = source.ok_or_else(|| EarlyExit::Error("argument --snapshot/-s is required".to_owned()))?;
    Ok(ParsedArgs { source, command })
}

const USAGE: &str = "usage: kafka-metadata-shell [-h] (--snapshot SNAPSHOT | --directory DIRECTORY)
                            [command [command ...]]";
const HELP: &str = "The Apache Kafka metadata shell

positional arguments:
  command                The command to run.

optional arguments:
  -h, --help             show this help message and exit
  --snapshot SNAPSHOT, -s SNAPSHOT
                         The metadata snapshot file to read.
  --directory DIRECTORY, -d DIRECTORY
                         The log directory to read: the latest snapshot and the
                         log after it. The node may be running.
";
