//! Parses the command lines of tools that Kafka builds on jopt-simple: topics, configs, the console tools, get-offsets, …
//!
//! Accepts `--name value`, `--name=value` and, as jopt does, `-name`. Abbreviations are not accepted, because Kafka
//! disables them. An option that takes a value consumes the next argument, whatever it looks like. Help is a two-column
//! table on standard error.

use std::fmt::Write as _;

use klamm_metadata::KAFKA_VERSION;

use crate::failure::{Failure, Outcome, bail, bail_usage, failure};
use crate::suggestion;
use crate::terminal::Terminal;

/// One option of a tool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Opt {
    pub name: &'static str,
    pub value_kind: ValueKind,
    pub help: &'static str,
}

/// The kind of value that an option takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueKind {
    None,
    /// A string, with its description for the help.
    Text(&'static str),
    /// An integer, with its description for the help.
    Integer(&'static str),
    Long(&'static str),
    /// An optional string.
    OptionalText,
    /// An optional number.
    OptionalLong,
}

pub(crate) const fn flag(name: &'static str, help: &'static str) -> Opt {
    option(name, ValueKind::None, help)
}

pub(crate) const fn text(name: &'static str, description: &'static str, help: &'static str) -> Opt {
    option(name, ValueKind::Text(description), help)
}

pub(crate) const fn integer(name: &'static str, description: &'static str, help: &'static str) -> Opt {
    option(name, ValueKind::Integer(description), help)
}

pub(crate) const fn long(name: &'static str, description: &'static str, help: &'static str) -> Opt {
    option(name, ValueKind::Long(description), help)
}

pub(crate) const fn optional_text(name: &'static str, help: &'static str) -> Opt {
    option(name, ValueKind::OptionalText, help)
}

pub(crate) const fn optional_long(name: &'static str, help: &'static str) -> Opt {
    option(name, ValueKind::OptionalLong, help)
}

const fn option(name: &'static str, value_kind: ValueKind, help: &'static str) -> Opt {
    Opt { name, value_kind, help }
}

/// The parsed options, in command line order.
#[derive(Debug)]
pub(crate) struct Options {
    table: &'static [Opt],
    given: Vec<(&'static str, Option<String>)>,
    is_empty: bool,
}

/// Options that older guides mention, with advice on what to use instead.
const REMOVED_OPTIONS: [(&str, &str); 4] = [
    (
        "zookeeper",
        "use --bootstrap-server HOST:9092 with the address of a broker.",
    ),
    ("broker-list", "use --bootstrap-server HOST:9092."),
    ("whitelist", "use --include."),
    ("new-consumer", "omit it."),
];
pub(crate) const HELP: Opt = flag("help", "Print this help.");
pub(crate) const VERSION: Opt = flag("version", "Print the Kafka version that this tool is compatible with.");

impl Options {
    /// Parses `args` according to `table`. Error messages match jopt's.
    pub(crate) fn parse(table: &'static [Opt], args: &[String]) -> Result<Self, Failure> {
        let mut options = Self {
            table,
            given: Vec::new(),
            is_empty: args.is_empty(),
        };
        let mut rest = args.iter().peekable();
        while let Some(arg) = rest.next() {
            if arg == "--" {
                break;
            }
            // Kafka's tools ignore a word that is neither an option nor its value.
            let Some(name) = option_text(arg) else {
                continue;
            };
            let (name, attached) = match name.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (name, None),
            };
            let option = options.find_option(arg, name)?;
            let value = match (option.value_kind, attached) {
                (ValueKind::None, _) => None,
                (_, Some(value)) => Some(value),
                (ValueKind::OptionalText, None) => rest.next_if(|next| option_text(next).is_none()).cloned(),
                (ValueKind::OptionalLong, None) => rest.next_if(|next| next.parse::<i64>().is_ok()).cloned(),
                (_, None) => match rest.next() {
                    Some(value) => Some(value.clone()),
                    None => bail!("Option {name} requires an argument"),
                },
            };
            options.given.push((option.name, value));
        }
        Ok(options)
    }

    /// Like [`Options::parse`], for tools that print their option table after an error.
    pub(crate) fn parse_with_usage_errors(table: &'static [Opt], args: &[String]) -> Result<Self, Failure> {
        Self::parse(table, args).map_err(|failure| match failure {
            Failure::Replaced(_) => failure,
            _ => Failure::usage(failure.to_string()),
        })
    }

    fn find_option(&self, arg: &str, name: &str) -> Result<Opt, Failure> {
        let known = self.table.iter().chain([&HELP, &VERSION]).find(|o| o.name == name);
        known.copied().ok_or_else(|| {
            if let Some((_, advice)) = REMOVED_OPTIONS.iter().find(|(old, _)| *old == name) {
                return Failure::Replaced(format!("--{name} is not supported since Kafka 4.0; {advice}"));
            }
            // jopt reads a single dash as the start of a cluster of one-letter options, and Kafka's tools have no such
            // options.
            let reported_name = if arg.starts_with("--") {
                name
            } else {
                &name[..name.chars().next().map_or(0, char::len_utf8)]
            };
            let names = self.table.iter().chain([&HELP, &VERSION]).map(|option| option.name);
            let similar = suggestion::closest(name, names);
            let hint = similar
                .map(|name| format!("\nDid you mean --{name}?"))
                .unwrap_or_default();
            failure!("{reported_name} is not a recognized option{hint}")
        })
    }

    /// Handles the options that every tool checks first: help for `--help` or no arguments (to standard error, exit
    /// code 1), then `--version`.
    pub(crate) fn handle_help_and_version(&self, about: &str, terminal: &mut Terminal<'_>) -> Outcome {
        if self.is_empty || self.has("help") {
            return Err(Failure::usage(about));
        }
        if self.has("version") {
            terminal.line(KAFKA_VERSION)?;
            return Err(Failure::Done);
        }
        Ok(())
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        debug_assert!(self.is_known(name), "option {name} is not in the table");
        self.given.iter().any(|(given, _)| *given == name)
    }

    /// Returns how many of the options in `names` are given.
    pub(crate) fn count(&self, names: &[&str]) -> usize {
        names.iter().filter(|name| self.has(name)).count()
    }

    pub(crate) fn has_any(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.has(name))
    }

    fn is_known(&self, name: &str) -> bool {
        self.table.iter().chain([&HELP, &VERSION]).any(|o| o.name == name)
    }

    /// Returns the value of an option that may be given only once.
    pub(crate) fn value(&self, name: &str) -> Result<Option<&str>, Failure> {
        let mut values = self.values(name);
        let first = values.next();
        match values.next() {
            None => Ok(first),
            Some(_) => Err(failure!(
                "Found multiple arguments for option {name}, but you asked for only one"
            )),
        }
    }

    pub(crate) fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        debug_assert!(self.is_known(name), "option {name} is not in the table");
        self.given
            .iter()
            .filter(move |(given, _)| *given == name)
            .filter_map(|(_, value)| value.as_deref())
    }

    /// Parses an option's value as a number, with jopt's error message.
    pub(crate) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, Failure> {
        let parse = |value: &str| {
            value
                .parse()
                .map_err(|_| failure!("Cannot parse argument '{value}' of option {name}"))
        };
        self.value(name)?.map(parse).transpose()
    }

    /// Returns the names of the given options in command line order. A repeated option appears once for each use.
    pub(crate) fn given_names(&self) -> impl Iterator<Item = &'static str> {
        self.given.iter().map(|(name, _)| *name)
    }

    pub(crate) fn require(&self, names: &[&str]) -> Outcome {
        match names.iter().find(|name| !self.has(name)) {
            None => Ok(()),
            Some(name) => Err(Failure::usage(format!("Missing required argument \"[{name}]\""))),
        }
    }

    pub(crate) fn require_exactly_one(&self, one: &str, other: &str) -> Outcome {
        if self.has(one) == self.has(other) {
            bail_usage!("Exactly one of the following arguments is required: [{one}], [{other}]");
        }
        Ok(())
    }

    /// Rejects a command line that has both the deprecated and the new name of an option.
    pub(crate) fn reject_both_names(&self, renamed: &[(&str, &str)]) -> Outcome {
        match renamed.iter().find(|(old, new)| self.has(old) && self.has(new)) {
            None => Ok(()),
            Some((old, new)) => Err(Failure::usage(format!(
                "Options --{old} and --{new} cannot be specified together."
            ))),
        }
    }

    /// Prints a warning for each option that is given by its deprecated name.
    pub(crate) fn warn_deprecated(&self, renamed: &[(&str, &str)], terminal: &mut Terminal<'_>) -> Outcome {
        for (old, new) in renamed.iter().filter(|(old, _)| self.has(old)) {
            terminal.line(format!(
                "Option --{old} is deprecated and will be removed in a future version. Use --{new} instead."
            ))?;
        }
        Ok(())
    }

    /// Rejects a command line that combines the option `used` with any of the options in `others`.
    pub(crate) fn exclude(&self, used: &str, others: &[&str]) -> Outcome {
        if !self.has(used) {
            return Ok(());
        }
        match others.iter().find(|other| self.has(other)) {
            None => Ok(()),
            Some(other) => Err(Failure::usage(format!(
                "Option \"[{used}]\" can't be used with option \"[{other}]\""
            ))),
        }
    }
}

/// Returns the text after the leading dashes, or `None` if `arg` does not look like an option.
fn option_text(arg: &str) -> Option<&str> {
    match arg.strip_prefix("--") {
        Some(name) => Some(name),
        None => arg.strip_prefix('-').filter(|name| !name.is_empty()),
    }
}

/// Formats the options as jopt does: sorted by name, in a table of 80 characters with two columns of at most 39 characters
/// each.
pub(crate) fn help_table(table: &[Opt]) -> String {
    let mut rows: Vec<(String, String)> = table
        .iter()
        .chain([&HELP, &VERSION])
        .map(|o| (option_cell(o), o.help.to_owned()))
        .collect();
    rows.sort();
    let width = |cell: fn(&(String, String)) -> usize| rows.iter().map(cell).max().unwrap_or(0).clamp(11, 39);
    let left = width(|r| r.0.len());
    let right = width(|r| r.1.len());
    let heading = [("Option", "Description"), ("------", "-----------")];
    let mut text = String::new();
    for (option, help) in heading
        .into_iter()
        .chain(rows.iter().map(|(o, h)| (o.as_str(), h.as_str())))
    {
        let options = wrap(option, left);
        let helps = wrap(help, right);
        for i in 0..options.len().max(helps.len()) {
            let cell = |lines: &[String]| lines.get(i).cloned().unwrap_or_default();
            let _ = writeln!(text, "{:left$}  {:right$}", cell(&options), cell(&helps));
        }
    }
    text
}

fn option_cell(option: &Opt) -> String {
    let (kind, description) = match option.value_kind {
        ValueKind::None => return format!("--{}", option.name),
        ValueKind::OptionalText => return format!("--{} [String]", option.name),
        ValueKind::OptionalLong => return format!("--{} [Long]", option.name),
        ValueKind::Text(description) => ("String", description),
        ValueKind::Integer(description) => ("Integer", description),
        ValueKind::Long(description) => ("Long", description),
    };
    if description.is_empty() {
        format!("--{} <{kind}>", option.name)
    } else {
        format!("--{} <{kind}: {description}>", option.name)
    }
}

/// Wraps text at spaces, indenting every line but the first by two spaces.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let Some(line) = lines.last_mut() else { break };
        let is_start = line.is_empty() || line == "  ";
        if !is_start && line.len() + 1 + word.len() > width {
            lines.push(format!("  {word}"));
        } else {
            if !is_start {
                line.push(' ');
            }
            line.push_str(word);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[Opt] = &[
        flag("list", "List."),
        text("topic", "topic", "The topic."),
        integer(
            "partitions",
            "# of partitions",
            "How many partitions the topic is to have, all in all, in the end.",
        ),
        optional_text("decoder", "Decoder."),
    ];

    fn parse(line: &str) -> Result<Options, Failure> {
        let args: Vec<String> = line.split(' ').filter(|a| !a.is_empty()).map(str::to_owned).collect();
        Options::parse(TABLE, &args)
    }

    #[test]
    fn error_messages_match_jopt() {
        let check = |line: &str, expected: &str| {
            let failure = parse(line).and_then(|o| o.number::<i32>("partitions").and(o.value("topic").map(|_| ())));
            assert_eq!(failure.map_err(|f| f.to_string()), Err(expected.to_owned()), "{line}");
        };
        check("--bogus", "bogus is not a recognized option");
        check("-bogus", "b is not a recognized option");
        check("--lis", "lis is not a recognized option\nDid you mean --list?");
        check("-tpoic t", "t is not a recognized option\nDid you mean --topic?");
        check(
            "--zookeeper=localhost:2181",
            "--zookeeper is not supported since Kafka 4.0; use --bootstrap-server HOST:9092 with the address of a broker.",
        );
        check("--topic", "Option topic requires an argument");
        check("--partitions x", "Cannot parse argument 'x' of option partitions");
        check(
            "--topic a --topic b",
            "Found multiple arguments for option topic, but you asked for only one",
        );
    }

    #[test]
    fn values_are_kept_verbatim_and_in_order() {
        let options = parse("--topic=a=b -list --partitions -3 --decoder --list stray").unwrap();
        assert_eq!(options.value("topic").unwrap(), Some("a=b"));
        assert_eq!(options.number("partitions").unwrap(), Some(-3));
        assert!(options.has("decoder") && options.value("decoder").unwrap().is_none());
        assert_eq!(
            options.given_names().collect::<Vec<_>>(),
            ["topic", "list", "partitions", "decoder", "list"]
        );
        assert_eq!(parse("--decoder x").unwrap().value("decoder").unwrap(), Some("x"));
    }

    #[test]
    fn help_has_two_columns() {
        let expected = "\
Option                                   Description
------                                   -----------
--decoder [String]                       Decoder.
--help                                   Print this help.
--list                                   List.
--partitions <Integer: # of partitions>  How many partitions the topic is to
                                           have, all in all, in the end.
--topic <String: topic>                  The topic.
--version                                Print the Kafka version that this tool
                                           is compatible with.
";
        let text: String = help_table(TABLE)
            .lines()
            .map(|l| format!("{}\n", l.trim_end()))
            .collect();
        assert_eq!(text, expected);
        assert!(help_table(TABLE).lines().all(|l| l.len() <= 80));
    }
}
