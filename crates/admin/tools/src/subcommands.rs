//! Parses the command lines of tools that Kafka builds on argparse4j: storage, features, metadata-quorum, cluster,
//! transactions, producer-perf-test.
//!
//! Options before the subcommand belong to the tool, and those after it to the subcommand. Long options can be
//! abbreviated if they stay unambiguous. An error prints the usage and a message justified to 75 columns.

use klamm_metadata::KAFKA_VERSION;

use crate::failure::Failure;
use crate::justification::justify;
use crate::suggestion;
use crate::terminal::Terminal;

/// The command line definition of a tool, which may have subcommands.
#[derive(Debug)]
pub(crate) struct Program {
    pub name: &'static str,
    pub about: &'static str,
    /// The usage as argparse4j lays it out.
    pub usage: &'static str,
    pub args: &'static [Arg],
    pub groups: &'static [Group],
    pub commands: &'static [Command],
}

#[derive(Debug)]
pub(crate) struct Command {
    pub name: &'static str,
    pub about: &'static str,
    pub usage: &'static str,
    pub args: &'static [Arg],
    pub groups: &'static [Group],
}

/// One option. `long` includes its dashes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arg {
    pub long: &'static str,
    pub short: Option<&'static str>,
    pub value_count: ValueCount,
    /// The numeric type of the value, or `None` for any string.
    pub number: Option<Number>,
    /// The valid values, or empty for any value.
    pub choices: &'static [&'static str],
    pub is_required: bool,
    pub help: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueCount {
    Zero,
    One,
    OneOrMore,
}

/// Java's numeric types, which error messages name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Number {
    Short,
    Integer,
    Long,
    Double,
}

/// A group of mutually exclusive options. If the group is required, exactly one of its options must be given.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group {
    pub names: &'static [&'static str],
    pub is_required: bool,
}

/// The parsed command line.
#[derive(Debug, Default)]
pub(crate) struct ParsedArgs {
    pub command: Option<&'static str>,
    given: Vec<(&'static str, Vec<String>)>,
}

/// The reason that parsing stopped: an error, or a request for help or the version.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum EarlyExit {
    Help(String),
    /// `--version`, which takes effect as soon as it is parsed.
    Version,
    Error {
        usage: &'static str,
        text: String,
    },
}

pub(crate) const fn switch(long: &'static str, help: &'static str) -> Arg {
    Arg {
        long,
        short: None,
        value_count: ValueCount::Zero,
        number: None,
        choices: &[],
        is_required: false,
        help,
    }
}

pub(crate) const fn valued(long: &'static str, help: &'static str) -> Arg {
    Arg {
        value_count: ValueCount::One,
        ..switch(long, help)
    }
}

impl Arg {
    pub(crate) const fn short(self, short: &'static str) -> Self {
        Self {
            short: Some(short),
            ..self
        }
    }

    pub(crate) const fn required(self) -> Self {
        Self {
            is_required: true,
            ..self
        }
    }

    pub(crate) const fn many(self) -> Self {
        Self {
            value_count: ValueCount::OneOrMore,
            ..self
        }
    }

    pub(crate) const fn number(self, number: Number) -> Self {
        Self {
            number: Some(number),
            ..self
        }
    }

    pub(crate) const fn choices(self, choices: &'static [&'static str]) -> Self {
        Self { choices, ..self }
    }

    /// Checks a value against the option's type and choices.
    fn check(&self, value: &str) -> Result<(), String> {
        if !self.choices.is_empty() && !self.choices.contains(&value) {
            let choices = self.choices.join(",");
            return Err(format!("invalid choice: '{value}' (choose from {{{choices}}})"));
        }
        self.number.map_or(Ok(()), |number| number.check(value))
    }

    /// Returns the name that argparse4j uses in errors: `--bootstrap-server/-b`.
    fn display_name(&self) -> String {
        match self.short {
            Some(short) => format!("{}/{short}", self.long),
            None => self.long.to_owned(),
        }
    }
}

impl Number {
    /// Checks that `text` is a number of this type, with Java's error message.
    fn check(self, text: &str) -> Result<(), String> {
        let (name, is_valid) = match self {
            Self::Short => ("Short", text.parse::<i16>().is_ok()),
            Self::Integer => ("Integer", text.parse::<i32>().is_ok()),
            Self::Long => ("Long", text.parse::<i64>().is_ok()),
            Self::Double => ("Double", text.parse::<f64>().is_ok()),
        };
        let reason = match self {
            _ if is_valid => return Ok(()),
            Self::Short if text.parse::<i32>().is_ok() => format!("Value out of range. Value:\"{text}\" Radix:10"),
            _ => format!("For input string: \"{text}\""),
        };
        Err(format!("could not convert '{text}' to {name} ({reason})"))
    }
}

impl ParsedArgs {
    pub(crate) fn has(&self, long: &str) -> bool {
        self.given.iter().any(|(name, _)| *name == long)
    }

    /// Returns the last value given for an option.
    pub(crate) fn value(&self, long: &str) -> Option<&str> {
        self.values(long).last()
    }

    /// Returns an option's value as a number. The option must be declared with a numeric type that fits `T`.
    pub(crate) fn number<T: std::str::FromStr>(&self, long: &str) -> Option<T> {
        self.value(long)?.parse().ok()
    }

    pub(crate) fn values(&self, long: &str) -> impl Iterator<Item = &str> {
        self.given
            .iter()
            .filter(move |(name, _)| *name == long)
            .flat_map(|(_, values)| values.iter().map(String::as_str))
    }
}

impl EarlyExit {
    /// Prints the help to standard output. For an error, prints the usage followed by the message, as most of Kafka's
    /// argparse4j tools do.
    pub(crate) fn print(self, program: &Program, terminal: &mut Terminal<'_>, help_code: u8) -> Failure {
        let printed = match &self {
            Self::Help(text) => write!(terminal.out, "{text}"),
            Self::Version => writeln!(terminal.out, "{KAFKA_VERSION}"),
            Self::Error { usage, text } => write!(
                terminal.err,
                "{usage}\n{}\n",
                justify(&format!("{}: error: {text}", program.name))
            ),
        };
        match (printed, self) {
            (Err(error), _) => Failure::Io(error),
            (Ok(()), Self::Version) => Failure::Done,
            (Ok(()), Self::Help(_)) if help_code == 0 => Failure::Done,
            (Ok(()), _) => Failure::Reported,
        }
    }
}

impl Program {
    pub(crate) fn parse(&self, args: &[String]) -> Result<ParsedArgs, EarlyExit> {
        let mut parsed = ParsedArgs::default();
        let rest = self.parse_args(
            self.args,
            self.usage,
            args,
            &mut parsed,
            !self.commands.is_empty(),
            || self.help(),
        )?;
        if !self.commands.is_empty() {
            let Some((name, rest)) = rest.split_first() else {
                return Err(self.error("too few arguments"));
            };
            let Some(command) = self.commands.iter().find(|c| c.name == name) else {
                let choices: Vec<String> = self.commands.iter().map(|c| format!("'{}'", c.name)).collect();
                let choices = choices.join(", ");
                return Err(self.error(format!("invalid choice: '{name}' (choose from {choices})")));
            };
            parsed.command = Some(command.name);
            self.parse_args(command.args, command.usage, rest, &mut parsed, false, || command.help())?;
            check(command.args, command.groups, &parsed).map_err(|text| EarlyExit::Error {
                usage: command.usage,
                text,
            })?;
        }
        check(self.args, self.groups, &parsed).map_err(|text| self.error(text))?;
        Ok(parsed)
    }

    /// Parses `args`, and prints the reason if parsing stops. Without arguments, prints the help and exits with 0.
    pub(crate) fn parse_or_print_help(
        &self,
        args: &[String],
        terminal: &mut Terminal<'_>,
    ) -> Result<ParsedArgs, Failure> {
        if args.is_empty() {
            return Err(EarlyExit::Help(self.help()).print(self, terminal, 0));
        }
        self.parse(args).map_err(|exit| exit.print(self, terminal, 1))
    }

    /// Prints the usage and an error for a command line that the parser accepted.
    pub(crate) fn usage_error(&self, text: impl Into<String>, terminal: &mut Terminal<'_>) -> Failure {
        self.error(text).print(self, terminal, 1)
    }

    fn error(&self, text: impl Into<String>) -> EarlyExit {
        EarlyExit::Error {
            usage: self.usage,
            text: text.into(),
        }
    }

    /// Parses options up to the first word that is not an option. If a subcommand is allowed, returns that word and the
    /// remaining arguments.
    fn parse_args<'a>(
        &self,
        table: &[Arg],
        usage: &'static str,
        args: &'a [String],
        parsed: &mut ParsedArgs,
        takes_command: bool,
        help: impl Fn() -> String,
    ) -> Result<&'a [String], EarlyExit> {
        let error = |text: String| EarlyExit::Error { usage, text };
        let mut rest = args;
        while let Some((word, after)) = rest.split_first() {
            if !word.starts_with('-') {
                if takes_command {
                    return Ok(rest);
                }
                return Err(error(format!("unrecognized arguments: '{}'", rest.join(" "))));
            }
            let (name, attached) = split_option(table, word, parsed);
            if name == "-h" || name == "--help" {
                return Err(EarlyExit::Help(help()));
            }
            let unrecognized = || format!("unrecognized arguments: '{word}'{}", self.hint(table, name));
            let arg = find_arg(table, name).map_err(|text| error(text.unwrap_or_else(unrecognized)))?;
            if arg.long == "--version" {
                return Err(EarlyExit::Version);
            }
            if let (ValueCount::Zero, Some(value)) = (arg.value_count, attached) {
                return Err(error(format!(
                    "argument {}: ignore implicit argument '{value}'",
                    arg.display_name()
                )));
            }
            rest = after;
            let mut values: Vec<String> = attached.map(str::to_owned).into_iter().collect();
            let is_value = |word: &String| !word.starts_with('-') || word.parse::<f64>().is_ok();
            while let Some((value, after)) = rest.split_first()
                && is_value(value)
                && (arg.value_count == ValueCount::OneOrMore
                    || (arg.value_count == ValueCount::One && values.is_empty()))
            {
                values.push(value.clone());
                rest = after;
            }
            if values.is_empty() && arg.value_count != ValueCount::Zero {
                return Err(error(format!(
                    "argument {}: expected {}",
                    arg.display_name(),
                    match arg.value_count {
                        ValueCount::OneOrMore => "at least one argument",
                        _ => "one argument",
                    }
                )));
            }
            let checked = values.iter().try_for_each(|value| arg.check(value));
            checked.map_err(|reason| error(format!("argument {}: {reason}", arg.display_name())))?;
            parsed.given.push((arg.long, values));
        }
        Ok(rest)
    }

    /// Returns advice on the option `name`, which is not in `table`, or an empty string if there is no advice.
    fn hint(&self, table: &[Arg], name: &str) -> String {
        let has_option = |args: &[Arg]| args.iter().any(|arg| arg.long == name);
        let is_before_command = table
            .iter()
            .map(|arg| arg.long)
            .eq(self.args.iter().map(|arg| arg.long));
        if has_option(self.args) {
            return " (put it before the subcommand)".to_owned();
        }
        if is_before_command && self.commands.iter().any(|command| has_option(command.args)) {
            return " (put it after the subcommand)".to_owned();
        }
        let closest = suggestion::closest(name, table.iter().map(|arg| arg.long).chain(["--help"]));
        closest
            .map(|long| format!(" (did you mean {long}?)"))
            .unwrap_or_default()
    }

    fn help(&self) -> String {
        let mut text = format!("{}\n\n{}\n", self.usage, self.about);
        if !self.commands.is_empty() {
            text.push_str("\npositional arguments:\n");
            for command in self.commands {
                text.push_str(&help_row(&format!("  {}", command.name), command.about));
            }
        }
        text + &help_rows(self.args)
    }
}

impl Command {
    fn help(&self) -> String {
        format!("{}\n\n{}\n", self.usage, self.about) + &help_rows(self.args)
    }
}

/// Splits a word into the name of an option and its attached value, as in `--config=FILE`, `-c=FILE` and `-cFILE`. Short
/// options can be joined, as in `-gc FILE`: the switches before the last one are added to `parsed`.
fn split_option<'a>(table: &[Arg], word: &'a str, parsed: &mut ParsedArgs) -> (&'a str, Option<&'a str>) {
    let (name, attached) = match word.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (word, None),
    };
    if name.starts_with("--") || name.len() <= 2 {
        return (name, attached);
    }
    for (index, letter) in word.char_indices().skip(1) {
        let short = format!("-{letter}");
        let Some(arg) = table.iter().find(|arg| arg.short == Some(short.as_str())) else {
            break;
        };
        let rest = word.get(index + letter.len_utf8()..).filter(|rest| !rest.is_empty());
        if arg.value_count != ValueCount::Zero || rest.is_none() {
            return (arg.long, rest);
        }
        parsed.given.push((arg.long, Vec::new()));
    }
    (word, None)
}

fn find_arg<'a>(table: &'a [Arg], name: &str) -> Result<&'a Arg, Option<String>> {
    if let Some(arg) = table.iter().find(|a| a.long == name || a.short == Some(name)) {
        return Ok(arg);
    }
    let candidates: Vec<&Arg> = table
        .iter()
        .filter(|a| name.len() > 2 && a.long.starts_with(name))
        .collect();
    match candidates[..] {
        [] => Err(None),
        [arg] => Ok(arg),
        _ => {
            let mut names: Vec<&str> = candidates.iter().map(|a| a.long).collect();
            names.sort_unstable();
            Err(Some(format!(
                "ambiguous option: {name} could match {}",
                names.join(", ")
            )))
        }
    }
}

fn check(args: &[Arg], groups: &[Group], parsed: &ParsedArgs) -> Result<(), String> {
    let display_name = |name: &str| {
        args.iter()
            .find(|a| a.long == name)
            .map_or(name.to_owned(), Arg::display_name)
    };
    for group in groups {
        let given: Vec<&str> = parsed
            .given
            .iter()
            .map(|(n, _)| *n)
            .filter(|n| group.names.contains(n))
            .collect();
        if let Some(second) = given.iter().find(|n| **n != given[0]) {
            return Err(format!(
                "argument {}: not allowed with argument {}",
                display_name(second),
                display_name(given[0])
            ));
        }
        if given.is_empty() && group.is_required {
            let names: Vec<String> = group.names.iter().map(|n| display_name(n)).collect();
            return Err(format!("one of the arguments {} is required", names.join(" ")));
        }
    }
    // If several required arguments are missing, report the last one, as argparse4j does.
    match args.iter().rfind(|a| a.is_required && !parsed.has(a.long)) {
        Some(missing) => Err(format!("argument {} is required", missing.display_name())),
        None => Ok(()),
    }
}

fn help_rows(args: &[Arg]) -> String {
    let mut text = "\noptional arguments:\n".to_owned() + &help_row("-h, --help", "show this help and exit");
    for arg in args {
        let value = if arg.value_count == ValueCount::Zero {
            ""
        } else {
            " VALUE"
        };
        let short = arg.short.map(|s| format!(", {s}{value}")).unwrap_or_default();
        text.push_str(&help_row(&format!("{}{value}{short}", arg.long), arg.help));
    }
    text
}

fn help_row(left: &str, right: &str) -> String {
    if left.len() <= 21 {
        format!("  {left:<21}  {right}\n")
    } else {
        format!("  {left}\n{:25}{right}\n", "")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROGRAM: Program = Program {
        name: "kafka-cluster",
        about: "About.",
        usage: "usage: …",
        args: &[switch("--verbose", "")],
        groups: &[],
        commands: &[Command {
            name: "cluster-id",
            about: "",
            usage: "usage: cluster-id …",
            args: &[
                valued("--bootstrap-server", "").short("-b"),
                valued("--bootstrap-controller", "").short("-C"),
                valued("--feature", "").many(),
                valued("--level", "").number(Number::Short),
                valued("--id", "").short("-i").required(),
                switch("--ignore", "").short("-g"),
            ],
            groups: &[Group {
                names: &["--bootstrap-server", "--bootstrap-controller"],
                is_required: true,
            }],
        }],
    };

    #[test]
    fn error_messages_match_argparse4j() {
        let check = |line: &str, expected: &str| {
            let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let result = PROGRAM.parse(&args).map(|_| ());
            let Err(EarlyExit::Error { text, .. }) = result else {
                panic!("{line}: {result:?}")
            };
            assert_eq!(text, expected, "{line}");
        };
        check("", "too few arguments");
        check("--bogus", "unrecognized arguments: '--bogus'");
        check(
            "cluster-id --levle 1",
            "unrecognized arguments: '--levle' (did you mean --level?)",
        );
        check(
            "cluster-id --verbose",
            "unrecognized arguments: '--verbose' (put it before the subcommand)",
        );
        check(
            "--id 1 cluster-id",
            "unrecognized arguments: '--id' (put it after the subcommand)",
        );
        check(
            "--verbose=false cluster-id -b a -i 1",
            "argument --verbose: ignore implicit argument 'false'",
        );
        check("bogus", "invalid choice: 'bogus' (choose from 'cluster-id')");
        check(
            "cluster-id --level 70000",
            "argument --level: could not convert '70000' to Short (Value out of range. Value:\"70000\" Radix:10)",
        );
        check(
            "cluster-id --level 7x",
            "argument --level: could not convert '7x' to Short (For input string: \"7x\")",
        );
        check("cluster-id x -b a", "unrecognized arguments: 'x -b a'");
        check(
            "cluster-id",
            "one of the arguments --bootstrap-server/-b --bootstrap-controller/-C is required",
        );
        check(
            "cluster-id -b a -C b",
            "argument --bootstrap-controller/-C: not allowed with argument --bootstrap-server/-b",
        );
        check("cluster-id -b", "argument --bootstrap-server/-b: expected one argument");
        check("cluster-id -b a", "argument --id/-i is required");
        check("cluster-id -g=1", "argument --ignore/-g: ignore implicit argument '1'");
        check("cluster-id -x=1", "unrecognized arguments: '-x=1'");
        check(
            "cluster-id --boot a",
            "ambiguous option: --boot could match --bootstrap-controller, --bootstrap-server",
        );
    }

    #[test]
    fn short_options_can_be_joined_with_their_values_and_with_switches() {
        let check = |line: &str, id: &str, has_switch: bool| {
            let words = ["cluster-id", "-b", "a"].into_iter().chain(line.split(' '));
            let parsed = PROGRAM.parse(&words.map(str::to_owned).collect::<Vec<_>>()).unwrap();
            assert_eq!(
                (parsed.value("--id"), parsed.has("--ignore")),
                (Some(id), has_switch),
                "{line}"
            );
        };
        check("-i=-a=b -g", "-a=b", true);
        check("-ia=b", "a=b", false);
        check("-gi a", "a", true);
        check("-gig", "g", true);
    }

    #[test]
    fn abbreviated_and_repeated_options_are_parsed() {
        let line = "--verb cluster-id --bootstrap-s=a -i -1 --feature x y --feature z";
        let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let parsed = PROGRAM.parse(&args).unwrap();
        assert!(parsed.has("--verbose") && parsed.command == Some("cluster-id"));
        assert_eq!(
            (parsed.value("--bootstrap-server"), parsed.value("--id")),
            (Some("a"), Some("-1"))
        );
        assert_eq!(parsed.values("--feature").collect::<Vec<_>>(), ["x", "y", "z"]);
    }
}
