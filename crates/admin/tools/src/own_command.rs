//! Gives the commands that Kafka does not have, such as `klamm status`, the same help and errors as the verbs.
//!
//! Their parser is [`Options`], because scripts rely on its syntax. Clap only formats the help and the usage.

use clap::{Arg, ArgAction, Args, Command};

use crate::acls;
use crate::balance::Action;
use crate::catalog::{CommandLine, Tool, command_line_of};
use crate::connection::ConnectionArgs;
use crate::failure::{Failure, Outcome};
use crate::options::{Opt, Options, VERSION, ValueKind};
use crate::terminal::Terminal;

pub(crate) struct OwnCommand {
    /// The words after `klamm`.
    name: &'static str,
    table: &'static [Opt],
    actions: &'static [Action],
}

impl OwnCommand {
    /// Returns `None` if the command line is for one of Kafka's tools.
    pub(crate) fn find(tool: &str, args: &[String]) -> Option<Self> {
        let tool = Tool::find(tool)?;
        let (name, table, actions) = match command_line_of(tool.name)? {
            CommandLine::Acls if acls::is_explanation(args) => (EXPLAIN, acls::options(args), &[][..]),
            _ if tool.script_name().is_some() => return None,
            CommandLine::Options(table) => (tool.name, table, &[][..]),
            CommandLine::Actions(table, actions) => (tool.name, table, actions),
            _ => return None,
        };
        Some(Self { name, table, actions })
    }

    /// Returns whether an option makes the command wait, which includes the wait for a cluster that is starting.
    pub(crate) fn waits(&self, args: &[String]) -> bool {
        let options = Options::parse_own(self.table, args);
        options.is_ok_and(|options| options.given_names().any(|name| WAITING_OPTIONS.contains(&name)))
    }

    /// Prints a requested help, and adds the usage to an error in the command line. Other failures stay unchanged.
    pub(crate) fn present(&self, failure: Failure, args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
        let action = args
            .iter()
            .find_map(|arg| self.actions.iter().find(|action| action.name == arg));
        match failure {
            Failure::Help(about) => {
                let help = self.build(action, &about).render_help().to_string();
                let is_requested = Options::parse_own(self.table, args).is_ok_and(|options| options.has("help"));
                // `explain` is a part of Kafka's tool, whose help exits with 1.
                if is_requested && self.name != EXPLAIN {
                    return terminal.print_checked(help);
                }
                Err(Failure::message(help.trim_end()))
            }
            Failure::Usage(text) => {
                let mut letters = text.trim_end_matches('.').chars();
                let first = letters.next().unwrap_or_default().to_ascii_lowercase();
                let usage = self.build(action, "").render_usage();
                Err(Failure::Message(format!(
                    "error: {first}{}\n\n{usage}\n\nFor more information, try '--help'.",
                    letters.as_str()
                )))
            }
            failure => Err(failure),
        }
    }

    fn build(&self, action: Option<&Action>, about: &str) -> Command {
        let mut words = format!("klamm {}", self.name);
        let mut operands = OPERANDS
            .iter()
            .find(|(name, _)| *name == self.name)
            .map_or("", |(_, text)| *text);
        let mut command = Command::new(self.name)
            .about(about.to_owned())
            .disable_help_subcommand(true);
        if let Some(action) = action {
            words = format!("{words} {}", action.name);
            command = command.about(action.about).after_help(about.to_owned());
            if words == "klamm mirror status" {
                operands = " [NAME]";
            }
        } else if !self.actions.is_empty() {
            operands = " <COMMAND>";
            let actions = self.actions.iter();
            command = command.subcommands(actions.map(|action| Command::new(action.name).about(action.about)));
        }
        let applies = |option: &&Opt| {
            let is_shared = ["bootstrap-server", "command-config"].contains(&option.name);
            !is_shared && action.map_or(self.actions.is_empty(), |action| action.accepts(option.name))
        };
        let options = self.table.iter().filter(applies).chain([&VERSION]);
        ConnectionArgs::augment_args(command.args(options.map(to_arg)))
            .override_usage(format!("{words} [OPTIONS]{operands}"))
    }
}

fn to_arg(option: &Opt) -> Arg {
    let help = match option.help.split_once(". (default: ") {
        Some((text, default)) => format!("{text} [default: {}]", default.trim_end_matches(')')),
        None => option.help.trim_end_matches('.').to_owned(),
    };
    let arg = Arg::new(option.name).long(option.name).help(help);
    match option.value_kind {
        ValueKind::None => arg.action(ArgAction::SetTrue),
        // Clap takes only static names, and the process exits after it has printed them.
        ValueKind::Text(name) | ValueKind::Integer(name) | ValueKind::Long(name) => {
            arg.value_name(&*to_value_name(name).leak())
        }
        ValueKind::OptionalText | ValueKind::OptionalLong => arg.num_args(0..=1),
    }
}

/// Converts a description to uppercase, but not a list of choices.
fn to_value_name(description: &str) -> String {
    if description.contains('|') {
        return description.to_owned();
    }
    description.to_uppercase().replace(' ', "_")
}

const EXPLAIN: &str = "acl explain";
const OPERANDS: [(&str, &str); 5] = [
    ("brokers", " <ID>..."),
    ("export", " [FILE]"),
    ("import", " <FILE>"),
    ("lag", " [GROUP]..."),
    ("mirror", " <NAME>"),
];
const WAITING_OPTIONS: [&str; 5] = ["timeout", "wait", "wait-for-stop", "wait-healthy", "watch"];
