//! A mirror's definition: its source, and the topics, groups and ACLs that it copies.
//!
//! The definition is stored as JSON in the metadata log, so it has no field for credentials.

use std::collections::BTreeSet;
use std::fmt;

use klamm_pattern::Pattern;
use serde::{Deserialize, Serialize};

/// The random identity of a mirror. A new mirror with the name of a deleted one inherits none of its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MirrorId(pub u64);

/// The settings of a mirror. An unknown field makes them unreadable, because it could restrict the data to copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    pub source: SourceLocation,
    pub source_cluster_id: String,
    pub topics: Filter,
    pub groups: Filter,
    pub syncs_acls: bool,
    /// The timestamp at which the copy of an empty partition starts, or `None` for the source's log start offset.
    pub start_time_ms: Option<i64>,
    /// Whether the mirror deletes the records below the source's log start offset.
    pub follows_log_start: bool,
    /// The topics that follow the log start, or do not, regardless of `follows_log_start`.
    #[serde(default)]
    pub log_start_topics: Filter,
    /// The limit on the rate at which all brokers together fetch from the source.
    pub bytes_per_second_max: Option<u64>,
    /// The replication factor of new topics, or `None` to derive it from the source's.
    pub replication_factor: Option<i16>,
    /// Whether the metadata sync is paused. Copying depends only on the state of each topic.
    pub is_paused: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SourceLocation {
    /// Comma-separated bootstrap servers, which are contacted without TLS and without credentials.
    Address(String),
    /// The name of a file `NAME.properties` in each broker's `klamm.mirror.sources.dir`.
    File(String),
}

/// Java regular expressions that select names. A name must match one of `include` entirely, and none of `exclude`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Filter {
    pub include: Vec<String>,
    pub exclude: Vec<String>,
}

/// A compiled [`Filter`].
#[derive(Clone, Debug)]
pub struct Matcher {
    include: Vec<Pattern>,
    exclude: Vec<Pattern>,
}

/// Selects the topics whose copy deletes the records that the source deletes.
#[derive(Clone, Debug)]
pub struct LogStartRule {
    is_default: bool,
    exceptions: Option<Matcher>,
}

impl Definition {
    /// Creates a definition that copies all topics and groups, and no ACLs.
    pub fn new(source: SourceLocation, source_cluster_id: &str) -> Self {
        Self {
            source,
            source_cluster_id: source_cluster_id.to_owned(),
            topics: Filter::all(),
            groups: Filter::all(),
            syncs_acls: false,
            start_time_ms: None,
            follows_log_start: false,
            log_start_topics: Filter::default(),
            bytes_per_second_max: None,
            replication_factor: None,
            is_paused: false,
        }
    }

    /// Returns one message for each invalid setting.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::from_iter(self.source.validate().err());
        for filter in [&self.topics, &self.groups, &self.log_start_topics] {
            let patterns = filter.include.iter().chain(&filter.exclude);
            problems.extend(patterns.filter_map(|pattern| compile(pattern).err()));
        }
        if self.start_time_ms.is_some_and(|time| time < 0) {
            problems.push("the start time must not be before 1970".to_owned());
        }
        if self.bytes_per_second_max == Some(0) {
            problems.push("the rate limit must be positive; pause the mirror to stop copying".to_owned());
        }
        if self.replication_factor.is_some_and(|factor| factor < 1) {
            problems.push("the replication factor must be at least 1".to_owned());
        }
        if self.to_json().len() > JSON_BYTES_MAX {
            problems.push(format!(
                "the mirror's settings exceed {JSON_BYTES_MAX} bytes; use fewer patterns or several mirrors"
            ));
        }
        problems
    }

    pub fn log_start_rule(&self) -> LogStartRule {
        LogStartRule {
            is_default: self.follows_log_start,
            exceptions: self.log_start_topics.compile().ok(),
        }
    }

    pub(crate) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a definition has no map")
    }
}

impl LogStartRule {
    /// Returns whether `topic` follows the log start. A pattern that cannot be evaluated deletes no record.
    pub fn follows(&self, topic: &str) -> bool {
        let Some(Matcher { include, exclude }) = &self.exceptions else {
            return false;
        };
        let is_selected = self.is_default
            || REPARTITION_SUFFIXES.iter().any(|suffix| topic.ends_with(suffix))
            || include.iter().any(|pattern| matches!(pattern.matches(topic), Ok(true)));
        is_selected
            && exclude
                .iter()
                .all(|pattern| matches!(pattern.matches(topic), Ok(false)))
    }
}

impl SourceLocation {
    /// Rejects a name that could leave the directory, and an address that could contain credentials.
    pub fn validate(&self) -> Result<(), String> {
        let is_server = |server: &str| {
            let (host, port) = server.trim().rsplit_once(':').unwrap_or_default();
            let is_host = host.chars().all(|c| c.is_ascii_alphanumeric() || "-._:[]%".contains(c));
            is_host && !host.is_empty() && port.parse::<u16>().is_ok()
        };
        match self {
            Self::File(name) => validate_name(name),
            Self::Address(servers) if servers.split(',').all(is_server) => Ok(()),
            Self::Address(_) => {
                Err("the source address must be HOST:PORT, or a comma-separated list of them".to_owned())
            }
        }
    }
}

impl Filter {
    pub fn all() -> Self {
        Self {
            include: vec![".*".to_owned()],
            exclude: Vec::new(),
        }
    }

    /// Returns the selected names that the patterns spell out.
    pub fn literal_names(&self) -> Result<Vec<String>, String> {
        let matcher = self.compile()?;
        let alternatives = self.include.iter().flat_map(|pattern| pattern.split('|'));
        let mut names: Vec<String> = alternatives.map(|name| name.replace("\\.", ".")).collect();
        let is_legal = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        names.retain(|name| !name.is_empty() && name.chars().all(is_legal) && matcher.matches(name) == Ok(true));
        Ok(names)
    }

    /// Returns the literal names that match none of `known`. A dot in a name may be meant as a wildcard.
    pub fn find_unknown_names(&self, known: &BTreeSet<&str>) -> Result<Vec<String>, String> {
        let mut unknown = Vec::new();
        for name in self.literal_names()? {
            let pattern = compile(&name)?;
            if !known.contains(name.as_str()) && !known.iter().any(|&other| matches!(pattern.matches(other), Ok(true)))
            {
                unknown.push(name);
            }
        }
        Ok(unknown)
    }

    pub fn compile(&self) -> Result<Matcher, String> {
        let compile_all = |patterns: &[String]| patterns.iter().map(|text| compile(text)).collect::<Result<_, _>>();
        Ok(Matcher {
            include: compile_all(&self.include)?,
            exclude: compile_all(&self.exclude)?,
        })
    }
}

impl Matcher {
    /// Returns whether the filter selects `name`, or an error if a pattern cannot be evaluated for it.
    pub fn matches(&self, name: &str) -> Result<bool, String> {
        let matches_any = |patterns: &[Pattern]| {
            let mut outcomes = patterns.iter().map(|pattern| pattern.matches(name));
            let outcome = outcomes
                .find(|outcome| !matches!(outcome, Ok(false)))
                .unwrap_or(Ok(false));
            outcome.map_err(|error| format!("cannot match {name} against the mirror's patterns: {error}"))
        };
        Ok(matches_any(&self.include)? && !matches_any(&self.exclude)?)
    }

    /// Returns, for each of the filter's `include` patterns, whether it matches any of `names`.
    pub fn find_used_patterns(&self, names: &[&str]) -> Vec<bool> {
        let is_used = |pattern: &Pattern| names.iter().any(|name| matches!(pattern.matches(name), Ok(true)));
        self.include.iter().map(is_used).collect()
    }
}

impl fmt::Display for MirrorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(servers) => f.write_str(servers),
            Self::File(name) => write!(f, "{name}.properties"),
        }
    }
}

/// Checks the name of a mirror or of a source file.
pub fn validate_name(name: &str) -> Result<(), String> {
    let has_valid_characters = name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if has_valid_characters && name.starts_with(char::is_alphanumeric) && name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(format!(
        "the name {name:?} is invalid; use up to {NAME_BYTES_MAX} ASCII letters, digits, '.', '_' and '-', and start with a \
         letter or digit"
    ))
}

fn compile(pattern: &str) -> Result<Pattern, String> {
    Pattern::new(pattern).map_err(|error| format!("the pattern '{pattern}' is not a valid regular expression: {error}"))
}

/// Kafka Streams creates these topics with unlimited retention, and purges them with DeleteRecords.
const REPARTITION_SUFFIXES: [&str; 3] = [
    "-repartition",
    "-subscription-registration-topic",
    "-subscription-response-topic",
];
const NAME_BYTES_MAX: usize = 100;
/// A config name has at most 32,767 bytes. Base64 adds a third, and the other parts of the name less than 100 bytes.
const JSON_BYTES_MAX: usize = 24_000;
const _: () = assert!(JSON_BYTES_MAX.div_ceil(3) * 4 + 100 <= i16::MAX as usize);
