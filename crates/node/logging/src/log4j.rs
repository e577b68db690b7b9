//! Reads the levels and appenders of a Log4j configuration: Log4j 2 in YAML, JSON or properties syntax, or Log4j 1 properties.
//!
//! Layouts and filters are ignored. `${…}` is resolved from the file's properties, system properties and
//! environment variables.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{bail, ensure};
use klamm_config::{Properties, ProviderSource, decode_text};
use klamm_server::ROOT_LOGGER;
use saphyr_parser::{Event, Parser};

/// The definitions of a file, before variables are resolved.
#[derive(Default)]
struct Definitions {
    /// The name and level of each logger, in file order.
    levels: Vec<(String, String)>,
    appenders: Vec<Appender>,
    properties: BTreeMap<String, String>,
}

/// A destination of log lines.
pub(super) struct Appender {
    pub(super) name: String,
    /// The plugin or class, in lower case.
    kind: String,
    pub(super) file: Option<String>,
}

/// A YAML mapping or sequence whose end has not been read yet.
#[derive(Default)]
struct Collection {
    /// The lowercase keys that lead to this collection, each preceded by `/`. A sequence and its items have the same path.
    path: String,
    is_sequence: bool,
    /// The lowercase key whose value comes next.
    key: Option<String>,
    /// The values of the keys `name`, `level`, `value`, `type` and `filename`.
    scalars: BTreeMap<String, String>,
}

/// Returns the name and level of each logger in the file at `path`. The levels are not validated.
pub(super) fn read_levels(path: &Path, source: &dyn ProviderSource) -> anyhow::Result<Vec<(String, String)>> {
    let definitions = read_definitions(path, source)?;
    ensure!(
        !definitions.levels.is_empty(),
        "the file defines no logger with a level"
    );
    let resolve = |text: &str| definitions.resolve(text, source);
    Ok(definitions
        .levels
        .iter()
        .map(|(logger, level)| (resolve(logger), resolve(level)))
        .collect())
}

/// Returns the appenders that write somewhere else than to the console. `directory` is the default of `kafka.logs.dir`.
pub(super) fn read_appenders(
    path: &Path,
    source: &dyn ProviderSource,
    directory: &Path,
) -> anyhow::Result<Vec<Appender>> {
    let mut definitions = read_definitions(path, source)?;
    definitions
        .properties
        .insert("kafka.logs.dir".to_owned(), directory.display().to_string());
    let mut appenders = std::mem::take(&mut definitions.appenders);
    appenders.retain(|appender| {
        !KINDS_WITHOUT_DESTINATION
            .iter()
            .any(|kind| appender.kind.contains(kind))
    });
    for file in appenders.iter_mut().filter_map(|appender| appender.file.as_mut()) {
        *file = definitions.resolve(file, source);
    }
    Ok(appenders)
}

fn read_definitions(path: &Path, source: &dyn ProviderSource) -> anyhow::Result<Definitions> {
    let Some(bytes) = source.file(path)? else {
        bail!("the file does not exist");
    };
    let text = decode_text(&bytes);
    let extension = path.extension().unwrap_or_default().to_string_lossy().to_lowercase();
    match extension.as_str() {
        "yaml" | "yml" | "json" | "jsn" => parse_yaml(&text),
        "properties" => parse_properties(&text),
        _ => bail!("only YAML, JSON and properties files are supported, so its levels and appenders have no effect"),
    }
}

/// Reads YAML or JSON as a stream of events, which tolerates repeated keys and never expands an alias to a collection.
fn parse_yaml(text: &str) -> anyhow::Result<Definitions> {
    let mut definitions = Definitions::default();
    let mut open: Vec<Collection> = Vec::new();
    let mut anchors = BTreeMap::new();
    for event in Parser::new_from_str(text) {
        let scalar = match event?.0 {
            event @ (Event::MappingStart(..) | Event::SequenceStart(..)) => {
                ensure!(
                    open.len() < DEPTH_MAX,
                    "the file is nested more than {DEPTH_MAX} levels deep"
                );
                let path = open.last_mut().map(Collection::child_path).unwrap_or_default();
                let is_sequence = matches!(event, Event::SequenceStart(..));
                open.push(Collection {
                    path,
                    is_sequence,
                    ..Collection::default()
                });
                continue;
            }
            Event::MappingEnd | Event::SequenceEnd => {
                definitions.add_element(open.pop().unwrap_or_default());
                continue;
            }
            Event::Scalar(value, _, anchor, _) => {
                let value = value[..value.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
                anchors.insert(anchor, value.clone());
                value
            }
            Event::Alias(anchor) => anchors.get(&anchor).cloned().unwrap_or_default(),
            _ => continue,
        };
        if let Some(collection) = open.last_mut() {
            collection.add_scalar(scalar);
        }
    }
    Ok(definitions)
}

fn parse_properties(text: &str) -> anyhow::Result<Definitions> {
    let properties = Properties::parse_text(text)?;
    let mut definitions = Definitions::default();
    for property in properties.iter() {
        let key = property.key.as_str();
        let value = property.value.trim();
        let logger_name = |id: &str| properties.get(&format!("logger.{id}.name")).map(str::trim);
        let logger = match key.split('.').collect::<Vec<_>>()[..] {
            ["rootLogger"] | ["rootLogger", "level"] | ["log4j", "rootLogger" | "rootCategory"] => Some(ROOT_LOGGER),
            ["logger", id] | ["logger", id, "level"] => logger_name(id),
            ["log4j", "logger" | "category", _, ..] => key.splitn(3, '.').last(),
            ["appender", id, "type"] | ["log4j", "appender", id] => {
                let prefix = key.strip_suffix(".type").unwrap_or(key);
                let attribute = |name: &str| {
                    properties
                        .get(&format!("{prefix}.{name}"))
                        .map(|text| text.trim().to_owned())
                };
                definitions.appenders.push(Appender {
                    name: attribute("name").unwrap_or_else(|| id.to_owned()),
                    kind: value.to_lowercase(),
                    file: ["fileName", "filename", "File", "file"].into_iter().find_map(attribute),
                });
                None
            }
            _ => {
                // In Log4j 1, every key is also a variable.
                let name = key.strip_prefix("property.").unwrap_or(key);
                definitions.properties.insert(name.to_owned(), value.to_owned());
                None
            }
        };
        // The names of appenders may follow the level.
        let level = value.split(',').next().unwrap_or_default().trim();
        if let Some(logger) = logger.filter(|_| !level.is_empty()) {
            definitions.levels.push((logger.to_owned(), level.to_owned()));
        }
    }
    Ok(definitions)
}

impl Definitions {
    /// Records a completed mapping if it defines a logger, an appender or a property.
    fn add_element(&mut self, mut element: Collection) {
        let mut take = |key: &str| element.scalars.remove(key);
        let name = take("name");
        let level = take("level");
        let value = take("value");
        let file = take("filename");
        let declared_kind = take("type");
        match element.path.split('/').collect::<Vec<_>>()[..] {
            ["", "configuration", "loggers", "root" | "asyncroot"] => {
                self.levels.extend(level.map(|level| (ROOT_LOGGER.to_owned(), level)));
            }
            ["", "configuration", "loggers", _] => self.levels.extend(name.zip(level)),
            ["", "configuration", "appenders", kind] => {
                let kind = declared_kind.as_deref().unwrap_or(kind).to_lowercase();
                self.appenders.extend(name.map(|name| Appender { name, kind, file }));
            }
            ["", "configuration", "properties", "property"] => self.properties.extend(name.zip(value)),
            _ => {}
        }
    }

    /// Replaces the variables in `text`, innermost first. An undefined variable stays in the text.
    fn resolve(&self, text: &str, source: &dyn ProviderSource) -> String {
        let mut text = text.to_owned();
        // The limit also ends a cycle of properties.
        for _ in 0..SUBSTITUTIONS_MAX {
            let Some((before, rest)) = text.rsplit_once("${") else {
                break;
            };
            let Some((variable, after)) = rest.split_once('}') else {
                break;
            };
            let (name, default) = variable
                .split_once(":-")
                .map_or((variable, None), |(name, default)| (name, Some(default)));
            let property = |name: &str| self.properties.get(name).cloned();
            let system_property = |name: &str| source.system_property(name).map(str::to_owned);
            let value = match name.split_once(':') {
                Some(("env", name)) => source.variable(name).or_else(|| property(name)),
                Some(("sys", name)) => system_property(name).or_else(|| property(name)),
                _ => property(name).or_else(|| system_property(name)),
            };
            let Some(value) = value
                .as_deref()
                .or(default)
                .filter(|value| value.len() <= TEXT_BYTES_MAX)
            else {
                break;
            };
            text = format!("{before}{value}{after}");
        }
        text
    }
}

impl Collection {
    /// Returns the path of a collection that starts inside this one, and consumes the key that leads to it.
    fn child_path(&mut self) -> String {
        match self.key.take() {
            Some(key) => format!("{}/{key}", self.path),
            None => self.path.clone(),
        }
    }

    fn add_scalar(&mut self, scalar: String) {
        match self.key.take() {
            Some(key) if matches!(key.as_str(), "name" | "level" | "value" | "type" | "filename") => {
                drop(self.scalars.insert(key, scalar))
            }
            None if !self.is_sequence => self.key = Some(scalar.to_lowercase()),
            _ => {}
        }
    }
}

/// The appenders that write to the console, to other appenders or nowhere.
const KINDS_WITHOUT_DESTINATION: [&str; 5] = ["console", "async", "failover", "rewrite", "null"];
const DEPTH_MAX: usize = 32;
const SUBSTITUTIONS_MAX: usize = 16;
/// The maximum length of a YAML scalar or of a variable's value.
const TEXT_BYTES_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use klamm_config::config_providers::MemorySource;

    use super::*;

    fn read(name: &str, content: impl Into<Vec<u8>>) -> String {
        let source = MemorySource::default()
            .with_file(name, content)
            .with_system_property("site.level", "TRACE");
        match read_levels(Path::new(name), &source) {
            Ok(levels) => levels
                .iter()
                .map(|(logger, level)| format!("{logger}={level} "))
                .collect(),
            Err(error) => format!("error: {error}"),
        }
    }

    const YAML: &str = r#"# A comment
Configuration:
  Properties:
    Property:
      - name: "base"
        value: "${sys:unset:-WARN}"
  Appenders:
    Console:
      name: STDOUT
      ThresholdFilter: {name: filter, level: FATAL}

  Loggers:
    Root:
      level: ${base}
      AppenderRef:
        - ref: STDOUT
          level: ERROR
    Logger:
      - name: kafka.request.logger
        AppenderRef:
          ref: STDOUT
        level: &quiet OFF
#      - name: kafka.server.KafkaApis
#        level: TRACE
      - name: inherits
      - {level: "${sys:site.level}", name: state.change.logger}
    AsyncLogger:
      name: kafka.network.RequestChannel$
      level: *quiet
"#;
    const PROPERTIES: &str = "rootLogger.level = ${base}\nproperty.base = ${env:UNSET:-WARN}\n\n\
        rootLogger.appenderRef.a.level = ERROR\nlogger.request.level = OFF \nlogger.request.name = kafka.request.logger\n\
        logger.inherits.name = inherits\nlogger.state = ${sys:site.level}, STDOUT\nlogger.state.name = state.change.logger\n\
        logger.channel.name = kafka.network.RequestChannel$\nlogger.channel.level = OFF\n";
    const LOG4J_1: &str = "log4j.rootLogger=${base}, stdout\nbase=WARN\nlog4j.logger.kafka.request.logger=OFF, file\n\
        log4j.logger.inherits=, file\nlog4j.additivity.inherits=false\nlog4j.logger.state.change.logger=${site.level}\n\
        log4j.logger.kafka.network.RequestChannel$=OFF\n";
    const JSON: &str = r#"{"configuration": {"loggers": {"root": {"level": "WARN"}, "logger": [
  {"name": "kafka.request.logger", "level": "OFF"}, {"name": "state.change.logger", "level": "TRACE"},
  {"name": "kafka.network.RequestChannel$", "level": "OFF"}]}}}"#;

    #[test]
    fn every_syntax_gives_the_same_levels_however_the_file_is_saved() {
        let expected =
            "root=WARN kafka.request.logger=OFF state.change.logger=TRACE kafka.network.RequestChannel$=OFF ";
        for (name, text) in [
            ("log4j2.yaml", YAML),
            ("log4j2.properties", PROPERTIES),
            ("log4j.properties", LOG4J_1),
            ("log4j2.json", JSON),
        ] {
            let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let utf_16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for content in [text.as_bytes(), windows.as_bytes(), &utf_16] {
                assert_eq!(read(name, content), expected, "{name}");
            }
        }
    }

    #[test]
    fn an_unusable_file_is_reported_with_the_reason() {
        for (name, text, expected) in [
            (
                "log4j2.xml",
                "<Configuration/>",
                "only YAML, JSON and properties files are supported",
            ),
            ("log4j2.yaml", "", "the file defines no logger with a level"),
            ("log4j2.yaml", "Configuration:\n  Loggers: [}\n", "line 2"),
            ("log4j2.yaml", &"[".repeat(100), "nested more than 32 levels deep"),
            ("log4j2.properties", "a=\\u12", "line 1"),
        ] {
            let result = read(name, text);
            assert!(result.starts_with("error: ") && result.contains(expected), "{result}");
        }
    }

    #[test]
    fn an_undefined_or_cyclic_variable_stays_in_the_level() {
        assert_eq!(read("a.properties", "rootLogger.level=${unset}"), "root=${unset} ");
        assert_eq!(
            read("a.properties", "rootLogger.level=${a}\nproperty.a=${a}"),
            "root=${a} "
        );
    }
}
