//! Describes the options and subcommands of each tool independently of its parser, for shell completion.

use crate::acls;
use crate::balance::Action;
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
        Some(match name {
            "acls" => {
                let explain = Self::from_options(acls::options(&["explain".to_owned()]));
                Self {
                    subcommands: vec![("explain", "Show which ACL allows or denies an operation", explain)],
                    ..Self::from_options(acls::options(&[]))
                }
            }
            "metadata-shell" => Self::from_args(&[
                valued("--snapshot", "The snapshot file to read."),
                valued("--directory", "The metadata log directory to read."),
            ]),
            "balance" => Self::from_actions(crate::balance::OPTIONS, crate::balance::ACTIONS),
            "brokers" => Self::from_actions(crate::brokers::OPTIONS, crate::brokers::ACTIONS),
            "broker-api-versions" => Self::from_options(crate::broker_api_versions::OPTIONS),
            "client-metrics" => Self::from_options(crate::client_metrics::OPTIONS),
            "cluster" => Self::from_program(&crate::cluster::PROGRAM),
            "configs" => Self::from_options(crate::configs::OPTIONS),
            "console-consumer" => Self::from_options(crate::console_consumer::OPTIONS),
            "console-producer" => Self::from_options(crate::console_producer::OPTIONS),
            "console-share-consumer" => Self::from_options(crate::console_share_consumer::OPTIONS),
            "consumer-groups" => Self::from_options(crate::consumer_groups::OPTIONS),
            "consumer-perf-test" => Self::from_options(crate::consumer_perf_test::OPTIONS),
            "delegation-tokens" => Self::from_options(crate::delegation_tokens::OPTIONS),
            "delete-records" => Self::from_options(crate::delete_records::OPTIONS),
            "dump-log" => Self::from_options(crate::dump_log::OPTIONS),
            "e2e-latency" => Self::from_options(crate::e2e_latency::OPTIONS),
            "export" => Self::from_options(crate::backup::export::OPTIONS),
            "features" => Self::from_program(&crate::features::PROGRAM),
            "get-offsets" => Self::from_options(crate::get_offsets::OPTIONS),
            "groups" => Self::from_options(crate::groups::OPTIONS),
            "import" => Self::from_options(crate::backup::import::OPTIONS),
            "lag" => Self::from_options(crate::lag::OPTIONS),
            "leader-election" => Self::from_options(crate::leader_election::OPTIONS),
            "log-dirs" => Self::from_options(crate::log_dirs::OPTIONS),
            "metadata-quorum" => Self::from_program(&crate::metadata_quorum::PROGRAM),
            "producer-perf-test" => Self::from_program(&crate::producer_perf_test::PROGRAM),
            "reassign-partitions" => Self::from_options(crate::reassign_partitions::OPTIONS),
            "replica-verification" => Self::from_options(crate::replica_verification::OPTIONS),
            "share-consumer-perf-test" => Self::from_options(crate::share_consumer_perf_test::OPTIONS),
            "share-groups" => Self::from_options(crate::share_groups::OPTIONS),
            "status" => Self::from_options(crate::status::OPTIONS),
            "storage" => Self::from_program(&crate::storage::PROGRAM),
            "streams-application-reset" => Self::from_options(crate::streams_application_reset::OPTIONS),
            "streams-groups" => Self::from_options(crate::streams_groups::OPTIONS),
            "topics" => Self::from_options(crate::topics::OPTIONS),
            "transactions" => Self::from_program(&crate::transactions::PROGRAM),
            "verifiable-consumer" => Self::from_program(&crate::verifiable_consumer::PROGRAM),
            "verifiable-producer" => Self::from_program(&crate::verifiable_producer::PROGRAM),
            "verifiable-share-consumer" => Self::from_program(&crate::verifiable_share_consumer::PROGRAM),
            _ => return None,
        })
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

    fn from_actions(table: &[Opt], actions: &[Action]) -> Self {
        let subcommands = actions.iter().map(|action| {
            let options: Vec<Opt> = table
                .iter()
                .copied()
                .filter(|option| action.accepts(option.name))
                .collect();
            (action.name, action.about, Self::from_options(&options))
        });
        Self {
            subcommands: subcommands.collect(),
            ..Self::from_options(&[])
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
