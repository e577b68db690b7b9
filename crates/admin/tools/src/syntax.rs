//! Describes the options and subcommands of each tool independently of its parser, for shell completion.

use crate::catalog::{CommandLine, command_line_of};
use crate::options::{HELP, Opt, VERSION, ValueKind};
use crate::subcommands::{Arg, Program, ValueCount, switch, valued};

/// The options and subcommands of a tool or of one of its subcommands.
#[derive(Debug)]
pub struct Syntax {
    pub options: Vec<OptionSyntax>,
    /// The name, the description and the syntax of each subcommand.
    pub subcommands: Vec<(&'static str, &'static str, Syntax)>,
}

#[derive(Debug)]
pub struct OptionSyntax {
    /// The long name, without dashes.
    pub name: &'static str,
    pub takes_value: bool,
    /// The valid values, or empty for any value.
    pub choices: &'static [&'static str],
    pub help: &'static str,
}

impl Syntax {
    /// Returns the syntax of a tool, or `None` if Klamm does not include the tool.
    pub fn of_tool(name: &str) -> Option<Self> {
        Some(match command_line_of(name)? {
            CommandLine::MetadataShell => Self::from_args(&[
                valued("--snapshot", "The snapshot file to read."),
                valued("--directory", "The metadata log directory to read."),
            ]),
            CommandLine::Options(table) => Self::from_options(table),
            CommandLine::Program(program) => Self::from_program(program),
        })
    }

    /// Returns the name of the option for the brokers' address, if the command has one.
    pub fn address_option(&self) -> Option<&'static str> {
        let has_option = |name: &&str| self.options.iter().any(|option| option.name == *name);
        ["bootstrap-server", "broker-list"].into_iter().find(has_option)
    }

    fn from_options(table: &[Opt]) -> Self {
        let options = table.iter().chain([&HELP, &VERSION]).map(|option| OptionSyntax {
            name: option.name,
            takes_value: option.value_kind != ValueKind::None,
            choices: &[],
            help: option.help,
        });
        Self {
            options: options.collect(),
            subcommands: Vec::new(),
        }
    }

    fn from_program(program: &Program) -> Self {
        let commands = program.commands.iter();
        Self {
            subcommands: commands
                .map(|command| (command.name, command.about, Self::from_args(command.args)))
                .collect(),
            ..Self::from_args(program.args)
        }
    }

    fn from_args(args: &[Arg]) -> Self {
        let help = switch("--help", HELP.help);
        let options = args.iter().chain([&help]).map(|arg| OptionSyntax {
            name: arg.long.trim_start_matches('-'),
            takes_value: arg.value_count != ValueCount::Zero,
            choices: arg.choices,
            help: arg.help,
        });
        Self {
            options: options.collect(),
            subcommands: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TOOLS;

    #[test]
    fn every_included_tool_has_a_syntax() {
        for tool in TOOLS {
            assert_eq!(Syntax::of_tool(tool.name).is_some(), tool.is_included, "{}", tool.name);
        }
    }

    #[test]
    fn every_list_and_describe_command_has_json_output() {
        let is_query = |name: &str| name.starts_with("list") || name.starts_with("describe");
        let has_json = |syntax: &Syntax| syntax.options.iter().any(|option| option.name == "json");
        for tool in TOOLS {
            let Some(syntax) = Syntax::of_tool(tool.name) else {
                continue;
            };
            assert!(
                has_json(&syntax) || !syntax.options.iter().any(|option| is_query(option.name)),
                "{}",
                tool.name
            );
            for (name, _, syntax) in &syntax.subcommands {
                assert!(has_json(syntax) || !is_query(name), "{} {name}", tool.name);
            }
        }
    }
}
