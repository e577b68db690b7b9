//! Property files and `key=value` lists that configure a tool's client, formatter or reader.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use klamm_config::{Properties, decode_text};

use crate::failure::{Failure, failure};
use crate::options::Options;
use crate::terminal::Terminal;

/// Reads a `.properties` file. A file without a byte-order mark is ISO 8859-1, as in Java. Java would make a mark part of
/// the first key, which is often `security.protocol`.
pub(crate) fn load(path: &str, terminal: &Terminal<'_>) -> Result<Properties, Failure> {
    parse_client_file(&read(path, terminal)?)
}

fn parse_client_file(bytes: &[u8]) -> Result<Properties, Failure> {
    Properties::parse_client_file(bytes).map_err(|error| Failure::message(error.to_string()))
}

/// Like [`load`], but also reads kcat's configuration, which is UTF-8 and has no escapes.
pub(crate) fn load_java_or_kcat(path: &str, terminal: &Terminal<'_>) -> Result<Properties, Failure> {
    parse_java_or_kcat(&read(path, terminal)?)
}

fn parse_java_or_kcat(bytes: &[u8]) -> Result<Properties, Failure> {
    let text = decode_text(bytes);
    let has_kcat_key = |file: &Properties| KCAT_KEYS.iter().any(|key| file.contains(key));
    // Like kcat, this reading has no escapes and ignores the spaces at the end of a line.
    let lines = Vec::from_iter(text.lines().map(|line| line.trim_end().replace('\\', r"\\")));
    match Properties::parse_text(&lines.join("\n")) {
        Ok(literal) if has_kcat_key(&literal) && !literal.contains("sasl.jaas.config") => Ok(literal),
        _ => parse_client_file(bytes),
    }
}

const KCAT_KEYS: [&str; 4] = [
    "metadata.broker.list",
    "sasl.mechanisms",
    "sasl.password",
    "ssl.ca.location",
];

/// Reads a node's properties file exactly as the node does.
pub(crate) fn load_for_node(path: &str, terminal: &Terminal<'_>) -> Result<Properties, Failure> {
    parse(&read(path, terminal)?)
}

fn read(path: &str, terminal: &Terminal<'_>) -> Result<Vec<u8>, Failure> {
    terminal
        .io
        .disk
        .read(Path::new(path))
        .map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => failure!("{path} (No such file or directory)"),
            _ => failure!("{path} ({error})"),
        })
}

fn parse(bytes: &[u8]) -> Result<Properties, Failure> {
    Properties::parse(bytes).map_err(|error| Failure::message(error.to_string()))
}

/// Loads the properties file that an option names. Returns empty properties if the option is not given.
pub(crate) fn from_option(options: &Options, name: &str, terminal: &Terminal<'_>) -> Result<Properties, Failure> {
    load_optional(options.value(name)?, terminal)
}

/// Loads the file of `--command-config`, or of the deprecated option `old` if that is given.
pub(crate) fn from_command_config(
    options: &Options,
    old: &str,
    terminal: &Terminal<'_>,
) -> Result<Properties, Failure> {
    from_option(options, if options.has(old) { old } else { "command-config" }, terminal)
}

/// Like [`load`], but returns empty properties if there is no path.
pub(crate) fn load_optional(path: Option<&str>, terminal: &Terminal<'_>) -> Result<Properties, Failure> {
    match path {
        Some(path) => load(path, terminal),
        None => Ok(Properties::new()),
    }
}

/// Adds `key=value` texts; a text without `=` is a key with an empty value.
pub(crate) fn add_pairs<'a>(properties: &mut Properties, pairs: impl Iterator<Item = &'a str>) {
    for pair in pairs {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        properties.set(key, value);
    }
}

/// Sets a key unless the user has set it.
pub(crate) fn set_default(properties: &mut Properties, key: &str, value: &str) {
    if !properties.contains(key) {
        properties.set(key, value);
    }
}

/// Reads a boolean like Kafka's formatters and readers, for which every value other than `true` is false.
pub(crate) fn flag(properties: &Properties, key: &str, default: bool) -> bool {
    properties
        .get(key)
        .map_or(default, |value| value.trim().eq_ignore_ascii_case("true"))
}

/// Reads a boolean like Kafka's clients, which reject every value other than `true` and `false`.
pub(crate) fn boolean(properties: &Properties, key: &str) -> Result<Option<bool>, Failure> {
    let parse = |text: &str| {
        text.trim()
            .to_ascii_lowercase()
            .parse()
            .map_err(|_| invalid_value(key, text, "Expected value to be either true or false"))
    };
    properties.get(key).map(parse).transpose()
}

pub(crate) fn integer(properties: &Properties, key: &str, range: RangeInclusive<i32>) -> Result<Option<i32>, Failure> {
    let parse = |text: &str| match text.trim().parse::<i32>() {
        Ok(number) if number < *range.start() => Err(invalid_value(
            key,
            text,
            &format!("Value must be at least {}", range.start()),
        )),
        Ok(number) if number > *range.end() => Err(invalid_value(
            key,
            text,
            &format!("Value must be no more than {}", range.end()),
        )),
        parsed => parsed.map_err(|_| invalid_value(key, text, "Not a number of type INT")),
    };
    properties.get(key).map(parse).transpose()
}

pub(crate) fn invalid_value(key: &str, value: &str, reason: &str) -> Failure {
    failure!("org.apache.kafka.common.config.ConfigException: Invalid value {value} for configuration {key}: {reason}")
}

/// Parses the value of `key` as milliseconds.
pub(crate) fn duration(properties: &Properties, key: &str, default: Duration) -> Result<Duration, Failure> {
    let Some(text) = properties.get(key) else {
        return Ok(default);
    };
    let parsed = text.trim().parse().map(Duration::from_millis);
    parsed.map_err(|_| failure!("Invalid value for configuration {key}: Not a number of type INT"))
}

/// Returns the notice for an option that `--command-config` replaces.
pub(crate) fn deprecation_notice(option: &str) -> String {
    format!(
        "Option {option} has been deprecated and will be removed in a future version. Use --command-config instead."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_of_kcat_is_read_without_escapes() {
        for (key, written, expected) in [
            ("sasl.password", r"ä\user\", r"ä\user\"),
            ("sasl.password", r"a\=b\=  ", r"a\=b\="),
            ("sasl.mechanisms", "PLAIN \t", "PLAIN"),
            ("client.id", r"a\:b", "a:b"),
        ] {
            let properties = parse_java_or_kcat(format!("{key}={written}\r\nacks=1").as_bytes()).unwrap();
            assert_eq!(properties.get(key), Some(expected));
            assert_eq!(properties.get("acks"), Some("1"));
        }
    }

    #[test]
    fn a_byte_order_mark_does_not_hide_the_first_key() {
        let text = "\u{feff}security.protocol=SSL\r\n\r\nclient.id=a\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            let properties = parse_client_file(bytes).unwrap();
            assert_eq!(properties.get("security.protocol"), Some("SSL"));
            assert_eq!(properties.get("client.id"), Some("a"));
        }
    }
}
