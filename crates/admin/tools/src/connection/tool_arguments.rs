//! Supplies the cluster to a tool with Kafka's syntax, so that no tool's parser needs to know of profiles.
//!
//! A command line with an address stays unchanged. So does that of a `kafka-*.sh` script without `--profile`, because
//! automation relies on Kafka's error for a missing address.

use super::{ConnectionArgs, PROFILE_WITH_ADDRESS, SERVERS_KEY, is_kafka_script};
use crate::catalog::{CommandLine, command_line_of};
use crate::failure::{Failure, bail};
use crate::syntax::Syntax;
use crate::terminal::Terminal;

/// Returns the arguments with an address and without `--profile`, and sets the terminal's target.
pub(crate) fn supply_cluster(tool: &str, args: &[String], terminal: &mut Terminal<'_>) -> Result<Vec<String>, Failure> {
    terminal.target = None;
    let mut rest = args.to_vec();
    let profile = take_option(&mut rest, "--profile")?;
    let Some((position, option)) = find_address_option(tool, &rest) else {
        return Ok(args.to_vec());
    };
    if profile.is_none() && is_kafka_script(&terminal.io) {
        return Ok(rest);
    }
    let line = ToolLine {
        tool,
        args: &rest,
        has_abbreviations: matches!(command_line_of(tool), Some(CommandLine::Program(_))),
    };
    if line.has_address() && profile.is_some() {
        bail!("{PROFILE_WITH_ADDRESS}");
    }
    if line.has_address() || line.requests_help() {
        return Ok(rest);
    }
    let is_read_only = line.is_read_only();
    let connection = ConnectionArgs {
        profile,
        command_config: line.config_file().map(str::to_owned),
        bootstrap_server: take_option(&mut rest, "-b")?,
        command_property: Vec::new(),
    };
    let target = connection.resolve(terminal)?;
    if !is_read_only {
        connection.name_cluster(&target, terminal)?;
    }
    rest.insert(position, format!("--{option}={}", target.servers));
    terminal.target = Some(target);
    Ok(rest)
}

/// Removes `name VALUE` or `name=VALUE`, and returns the value.
pub(crate) fn take_option(args: &mut Vec<String>, name: &str) -> Result<Option<String>, Failure> {
    let find = |args: &[String]| {
        args.iter()
            .take_while(|arg| *arg != "--")
            .position(|arg| arg.split('=').next() == Some(name))
    };
    let Some(index) = find(args) else { return Ok(None) };
    let option = args.remove(index);
    let value = match option.split_once('=') {
        Some((_, value)) => value.to_owned(),
        None if index < args.len() => args.remove(index),
        None => bail!("{option} requires a value."),
    };
    if find(args).is_some() {
        bail!("{name} can be specified only once.");
    }
    Ok(Some(value))
}

/// Returns the position and the name of the option for the address, or `None` if the command connects to no cluster.
fn find_address_option(tool: &str, args: &[String]) -> Option<(usize, &'static str)> {
    let syntax = Syntax::of_tool(tool)?;
    let subcommand = syntax
        .subcommands
        .iter()
        .find(|(name, ..)| args.first().is_some_and(|first| first == name));
    let after_subcommand = subcommand.and_then(|(.., syntax)| Some((1, syntax.address_option()?)));
    after_subcommand.or_else(|| Some((0, syntax.address_option()?)))
}

struct ToolLine<'a> {
    tool: &'a str,
    args: &'a [String],
    has_abbreviations: bool,
}

impl ToolLine<'_> {
    /// Returns the attached value of the first of these options, or else the word after it.
    fn value(&self, names: &[&str]) -> Option<&str> {
        self.args.iter().enumerate().find_map(|(index, arg)| {
            let next = self.args.get(index + 1).map_or("", String::as_str);
            let (word, value) = arg.split_once('=').unwrap_or((arg, next));
            let given = word.strip_prefix('-')?.trim_start_matches('-');
            let may_be_prefix = self.has_abbreviations && word.starts_with("--") && !given.is_empty();
            let matches = |name: &&str| *name == given || (may_be_prefix && name.starts_with(given));
            names.iter().any(matches).then_some(value)
        })
    }

    fn has(&self, names: &[&str]) -> bool {
        self.value(names).is_some()
    }

    fn has_address(&self) -> bool {
        let has_own_form = match self.tool {
            "cluster" => self
                .args
                .iter()
                .any(|arg| arg.starts_with("-b") || arg.starts_with("-C")),
            "e2e-latency" => self.args.first().is_some_and(|first| !first.starts_with('-')),
            // Their --broker-list has broker IDs.
            "log-dirs" | "reassign-partitions" => false,
            _ => !self.has_abbreviations && self.has(&["broker-list"]),
        };
        let is_property = |arg: &String| arg.split('=').take(2).any(|part| part == SERVERS_KEY);
        has_own_form
            || self.has(&["bootstrap-server", "bootstrap-controller", "zookeeper"])
            || self.args.iter().any(is_property)
    }

    fn config_file(&self) -> Option<&str> {
        let deprecated = self.value(&["config", "c"]).filter(|_| self.tool == "cluster");
        self.value(&CONFIG_OPTIONS)
            .or(deprecated)
            .filter(|path| !path.is_empty())
    }

    fn requests_help(&self) -> bool {
        let needs_arguments = !matches!(self.tool, "get-offsets" | "broker-api-versions");
        (self.args.is_empty() && needs_arguments)
            || self
                .args
                .iter()
                .any(|arg| matches!(arg.as_str(), "--help" | "-h" | "--version"))
    }

    /// Returns `true` only for commands that are known to destroy nothing, so that a new command names its cluster.
    fn is_read_only(&self) -> bool {
        let first = self.args.first().map_or("", String::as_str);
        READ_ONLY_TOOLS.contains(&self.tool)
            || READ_ONLY_SUBCOMMANDS.iter().any(|prefix| first.starts_with(prefix))
            || self.has(&["list", "describe"])
    }
}

const CONFIG_OPTIONS: [&str; 6] = [
    "command-config",
    "admin.config",
    "config-file",
    "consumer-config",
    "consumer.config",
    "producer.config",
];
const READ_ONLY_TOOLS: [&str; 4] = [
    "broker-api-versions",
    "console-consumer",
    "get-offsets",
    "replica-verification",
];
const READ_ONLY_SUBCOMMANDS: [&str; 5] = ["api-versions", "cluster-id", "describe", "find-hanging", "list"];
