//! The backup file: a JSON object with one entry per line, sorted so that two backups can be compared with `diff`.
//!
//! Later releases must keep reading version 1. People edit the file, so an unknown field or a repeated key is an error
//! rather than a setting that is silently lost. The whole file is validated before an import changes anything.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::marker::PhantomData;

use klamm_types::{Uuid, validate_topic_name};
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::fingerprints::Fingerprint;
use super::schemas::Snapshot;
use super::{acls, inventory};
use crate::client_quotas::{self, QuotaEntity};
use crate::text_file;

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Backup {
    pub(super) version: u32,
    #[serde(default)]
    pub(super) cluster_id: String,
    #[serde(default)]
    pub(super) exported_at: String,
    /// Descriptions of the settings that exist in the cluster but could not be exported, such as passwords.
    #[serde(default)]
    pub(super) not_exported: Vec<String>,
    #[serde(default)]
    pub(super) topics: Vec<TopicEntry>,
    #[serde(default)]
    pub(super) configs: Vec<ConfigEntry>,
    #[serde(default)]
    pub(super) acls: Vec<AclEntry>,
    #[serde(default)]
    pub(super) quotas: Vec<QuotaEntry>,
    #[serde(default)]
    pub(super) offsets: Vec<OffsetEntry>,
    /// The ID of each topic, which identifies the log that the offsets refer to. Files of Klamm 0.2 have none.
    #[serde(default, deserialize_with = "unique_keys")]
    pub(super) topic_ids: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) fingerprints: Vec<Fingerprint>,
    #[serde(default)]
    pub(super) schemas: Snapshot,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TopicEntry {
    pub(super) name: String,
    pub(super) partitions: i32,
    pub(super) replication_factor: i16,
    #[serde(
        default,
        deserialize_with = "config_values",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub(super) configs: BTreeMap<String, String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ConfigEntry {
    #[serde(rename = "type")]
    pub(super) kind: ConfigKind,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) name: String,
    #[serde(deserialize_with = "config_values")]
    pub(super) configs: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ConfigKind {
    BrokerDefaults,
    Broker,
    Group,
    ClientMetrics,
}

/// An ACL, with the names of Kafka's enum values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AclEntry {
    pub(super) resource_type: String,
    pub(super) resource_name: String,
    pub(super) pattern_type: String,
    pub(super) principal: String,
    pub(super) host: String,
    pub(super) operation: String,
    pub(super) permission: String,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QuotaEntry {
    #[serde(deserialize_with = "unique_keys")]
    pub(super) entity: QuotaEntity,
    #[serde(deserialize_with = "unique_keys")]
    pub(super) limits: BTreeMap<String, f64>,
}

/// The positions of one group in one topic.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OffsetEntry {
    pub(super) group: String,
    /// Whether the offsets are the start offsets of a share group rather than committed offsets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) share_group: bool,
    pub(super) topic: String,
    /// The offset of each partition.
    #[serde(deserialize_with = "unique_keys")]
    pub(super) partitions: BTreeMap<i32, i64>,
    /// The commit metadata of each partition that has any.
    #[serde(
        default,
        deserialize_with = "unique_keys",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub(super) metadata: BTreeMap<i32, String>,
}

impl Backup {
    /// Parses and validates a file. The error is a message for the user.
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Header {
            version: u32,
        }
        let text = klamm_config::decode_valid_text(bytes).ok_or(text_file::MALFORMED)?;
        let bytes = text.as_bytes();
        match bytes.trim_ascii().first() {
            None => return Err("the file is empty".to_owned()),
            Some(b'{') => {}
            Some(_) => return Err("the file is not a JSON object, as klamm export writes it".to_owned()),
        }
        // Read the version first, because the fields of a later version would cause misleading errors.
        let Header { version } = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        if version != VERSION {
            return Err(format!(
                "the file has version {version}, and this release reads version {VERSION}; use the release that exported it"
            ));
        }
        let backup: Self = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        backup.validate_topics()?;
        backup.validate_settings()?;
        backup.validate_offsets()?;
        backup.schemas.validate()?;
        Ok(backup)
    }

    pub(super) fn to_json(&self) -> Result<Vec<u8>, serde_json::Error> {
        let cluster_id = Value::from(&*self.cluster_id);
        let exported_at = Value::from(&*self.exported_at);
        let header = format!(
            "{{\n  \"version\": {},\n  \"cluster_id\": {cluster_id},\n  \"exported_at\": {exported_at}",
            self.version
        );
        let mut json = header.into_bytes();
        write_list(&mut json, "not_exported", &self.not_exported)?;
        write_list(&mut json, "topics", &self.topics)?;
        write_list(&mut json, "configs", &self.configs)?;
        write_list(&mut json, "acls", &self.acls)?;
        write_list(&mut json, "quotas", &self.quotas)?;
        write_list(&mut json, "offsets", &self.offsets)?;
        if !self.fingerprints.is_empty() {
            write_list(&mut json, "fingerprints", &self.fingerprints)?;
        }
        if !self.topic_ids.is_empty() {
            let ids = serde_json::to_string_pretty(&self.topic_ids)?.replace('\n', "\n  ");
            json.extend(format!(",\n  \"topic_ids\": {ids}").bytes());
        }
        if !self.schemas.is_empty() {
            json.extend(format!(",\n  \"schemas\": {}", self.schemas.to_json()?).bytes());
        }
        json.extend(b"\n}\n");
        Ok(json)
    }

    /// Returns the topics that have an entry or offsets.
    pub(super) fn topic_names(&self) -> BTreeSet<&str> {
        let with_offsets = self.offsets.iter().map(|entry| entry.topic.as_str());
        self.topics
            .iter()
            .map(|topic| topic.name.as_str())
            .chain(with_offsets)
            .collect()
    }

    pub(super) fn topic_id(&self, name: &str) -> Option<Uuid> {
        self.topic_ids.get(name)?.parse().ok()
    }

    /// Returns the start of the second after `exported_at` in milliseconds, or `None` for a file without that field.
    pub(super) fn first_timestamp_after_export(&self) -> Option<i64> {
        let exported_at: jiff::Timestamp = self.exported_at.parse().ok()?;
        Some((exported_at.as_second().max(0) + 1) * 1000)
    }

    fn validate_topics(&self) -> Result<(), String> {
        for TopicEntry {
            name,
            partitions,
            replication_factor,
            ..
        } in &self.topics
        {
            validate_topic_name(name).map_err(|error| error.to_string())?;
            if inventory::is_internal(name) {
                return Err(format!(
                    "topic {name} is internal, and only the brokers may create it; remove its entry"
                ));
            }
            if !(1..=PARTITIONS_MAX).contains(partitions) {
                return Err(format!(
                    "topic {name} must have 1 to {PARTITIONS_MAX} partitions, not {partitions}"
                ));
            }
            if *replication_factor < 1 {
                return Err(format!("topic {name} must have a replication factor of at least 1"));
            }
        }
        reject_duplicates("topic", self.topics.iter().map(|topic| &topic.name))
    }

    fn validate_settings(&self) -> Result<(), String> {
        for entry in &self.configs {
            let requirement = match entry.kind {
                ConfigKind::BrokerDefaults if !entry.name.is_empty() => "no name",
                ConfigKind::Broker if entry.name.parse::<i32>().is_err() => "a broker ID as its name",
                ConfigKind::Group | ConfigKind::ClientMetrics if entry.name.is_empty() => "a name",
                _ => continue,
            };
            return Err(format!(
                "the config entry for {} must have {requirement}",
                entry.subject()
            ));
        }
        reject_duplicates("the config entry for", self.configs.iter().map(ConfigEntry::subject))?;
        self.acls.iter().try_for_each(|acl| acls::to_creation(acl).map(drop))?;
        reject_duplicates("the quota for", self.quotas.iter().map(QuotaEntry::subject))
    }

    fn validate_offsets(&self) -> Result<(), String> {
        if let Some(name) = self.topic_ids.keys().find(|name| self.topic_id(name).is_none()) {
            return Err(format!("topic_ids has an invalid ID for topic {name}"));
        }
        if !self.exported_at.is_empty() && self.first_timestamp_after_export().is_none() {
            return Err(format!(
                "exported_at must be a time such as 2026-01-02T03:04:05Z, not '{}'",
                self.exported_at
            ));
        }
        let mut group_types = BTreeMap::new();
        for entry in &self.offsets {
            let OffsetEntry { group, topic, .. } = entry;
            validate_topic_name(topic).map_err(|error| format!("group {group}: {error}"))?;
            if entry
                .partitions
                .iter()
                .any(|(partition, offset)| *partition < 0 || *offset < 0)
            {
                return Err(format!(
                    "group {group} has a negative partition or offset in topic {topic}"
                ));
            }
            if *group_types.entry(group).or_insert(entry.share_group) != entry.share_group {
                return Err(format!("group {group} has share_group in only some of its entries"));
            }
        }
        let subjects = self
            .offsets
            .iter()
            .map(|entry| format!("{} and topic {}", entry.group, entry.topic));
        reject_duplicates("the entry for group", subjects)
    }
}

impl ConfigEntry {
    /// Names the resource in messages.
    pub(super) fn subject(&self) -> String {
        let name = &self.name;
        match self.kind {
            ConfigKind::BrokerDefaults => "the broker defaults".to_owned(),
            ConfigKind::Broker => format!("broker {name}"),
            ConfigKind::Group => format!("group {name}"),
            ConfigKind::ClientMetrics => format!("client metrics subscription {name}"),
        }
    }
}

impl QuotaEntry {
    /// Names the entity in messages.
    pub(super) fn subject(&self) -> String {
        client_quotas::describe(&self.entity)
    }
}

fn write_list<T: Serialize>(json: &mut Vec<u8>, name: &str, entries: &[T]) -> Result<(), serde_json::Error> {
    json.extend(format!(",\n  \"{name}\": [").bytes());
    for (index, entry) in entries.iter().enumerate() {
        json.extend(if index == 0 { "\n    " } else { ",\n    " }.bytes());
        serde_json::to_writer(&mut *json, entry)?;
    }
    json.extend(if entries.is_empty() { "]" } else { "\n  ]" }.bytes());
    Ok(())
}

pub(super) fn reject_duplicates<T: Ord + Display>(noun: &str, names: impl Iterator<Item = T>) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for name in names {
        if let Some(duplicate) = seen.replace(name) {
            return Err(format!("{noun} {duplicate} appears twice"));
        }
    }
    Ok(())
}

/// Reads config values. Numbers and booleans need no quotes.
fn config_values<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, String>, D::Error> {
    let to_text = |(key, value): (String, Value)| match value {
        Value::String(text) => Ok((key, text)),
        Value::Number(_) | Value::Bool(_) => Ok((key, value.to_string())),
        _ => Err(Error::custom(format!("the value of {key} must be a string"))),
    };
    unique_keys(deserializer)?.into_iter().map(to_text).collect()
}

/// Reads an object and rejects a repeated key, of which a plain map would keep only the last value.
pub(super) fn unique_keys<'de, D, K, V>(deserializer: D) -> Result<BTreeMap<K, V>, D::Error>
where
    D: Deserializer<'de>,
    K: Deserialize<'de> + Ord + Display,
    V: Deserialize<'de>,
{
    deserializer.deserialize_map(UniqueKeys(PhantomData))
}

struct UniqueKeys<K, V>(PhantomData<(K, V)>);

impl<'de, K: Deserialize<'de> + Ord + Display, V: Deserialize<'de>> Visitor<'de> for UniqueKeys<K, V> {
    type Value = BTreeMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut map = BTreeMap::new();
        while let Some((key, value)) = entries.next_entry::<K, V>()? {
            if map.contains_key(&key) {
                return Err(Error::custom(format!("the key {key} appears twice")));
            }
            map.insert(key, value);
        }
        Ok(map)
    }
}

pub(super) const VERSION: u32 = 1;
/// The limit keeps a mistyped number from creating partitions until the cluster fails.
const PARTITIONS_MAX: i32 = 2_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    /// A file of version 1, which every later release must read.
    const FILE: &str = r#"{
  "version": 1,
  "cluster_id": "c",
  "exported_at": "2026-01-02T03:04:05Z",
  "not_exported": [],
  "topics": [
    {"name":"a","partitions":3,"replication_factor":2,"configs":{"retention.ms":"1000"}},
    {"name":"b","partitions":1,"replication_factor":1}
  ],
  "configs": [
    {"type":"broker-defaults","configs":{"log.retention.ms":"5"}},
    {"type":"broker","name":"1","configs":{}}
  ],
  "acls": [
    {"resource_type":"TOPIC","resource_name":"a","pattern_type":"LITERAL","principal":"User:é","host":"*","operation":"READ","permission":"DENY"}
  ],
  "quotas": [
    {"entity":{"client-id":null,"user":"u"},"limits":{"producer_byte_rate":1024.0}}
  ],
  "offsets": [
    {"group":"g\n","topic":"a","partitions":{"0":7,"2":9},"metadata":{"2":"m"}},
    {"group":"s","share_group":true,"topic":"a","partitions":{"1":4}}
  ]
}
"#;

    #[test]
    fn a_file_is_written_as_it_was_read() {
        let json = Backup::parse(FILE.as_bytes()).unwrap().to_json().unwrap();
        assert_eq!(String::from_utf8(json).unwrap(), FILE);
    }

    #[test]
    fn a_file_that_an_editor_saved_reads_like_the_original() {
        let variants = [
            format!("\u{feff}{FILE}"),
            FILE.replace('\n', "\r\n"),
            format!("\n\n{FILE}\n\n"),
            FILE.replace("\"1000\"", "1000"),
        ];
        for variant in variants {
            assert_eq!(
                Backup::parse(variant.as_bytes()),
                Backup::parse(FILE.as_bytes()),
                "{variant}"
            );
        }
        let utf16: Vec<u8> = format!("\u{feff}{FILE}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        assert_eq!(Backup::parse(&utf16), Backup::parse(FILE.as_bytes()));
    }

    #[test]
    fn an_invalid_file_is_rejected_with_the_cause() {
        let check = |from: &str, to: &str, expected: &str| {
            assert!(FILE.contains(from), "{from}");
            let error = Backup::parse(FILE.replacen(from, to, 1).as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{error}");
        };
        check(FILE, " \n", "the file is empty");
        check(FILE, "[1]", "not a JSON object");
        check("  ]\n}", "", "EOF while parsing a list at line");
        check(
            "\"version\": 1,",
            "\"version\": 2, \"new\": 1,",
            "the file has version 2",
        );
        check("\"version\": 1,", "", "missing field `version`");
        check(":1}\n", ":1},\n", "at line 9 column 3");
        check("\"partitions\":3", "\"partition\":3", "unknown field `partition`");
        check(
            "\"partitions\":3",
            "\"partitions\":2000000000",
            "topic a must have 1 to 2000000",
        );
        check("\"replication_factor\":2", "\"replication_factor\":0", "at least 1");
        check("\"name\":\"b\"", "\"name\":\"a\"", "topic a appears twice");
        check("\"name\":\"b\"", "\"name\":\"b c\"", "b c");
        check("\"1000\"", "null", "the value of retention.ms must be a string");
        check("\"name\":\"1\"", "\"name\":\"one\"", "must have a broker ID");
        check("\"READ\"", "\"ANY\"", "operation 'ANY'");
        check("\"0\":7", "\"0\":-7", "negative partition or offset");
        check("\"group\":\"s\"", "\"group\":\"g\\n\"", "share_group in only some");
        for entry in [
            r#""retention.ms":"1000""#,
            r#""user":"u""#,
            r#""producer_byte_rate":1024.0"#,
            r#""0":7"#,
            r#""2":"m""#,
        ] {
            check(entry, &format!("{entry},{entry}"), "appears twice at line");
        }
        check(
            "\"b\"",
            "\"__consumer_offsets\"",
            "topic __consumer_offsets is internal",
        );
        check("\"b\"", "\"__remote_log_metadata\"", "is internal");
        check("T03:04:05Z", "", "exported_at must be a time");
        check(
            "\"not_exported\": []",
            r#""topic_ids": {"a":"1"}"#,
            "invalid ID for topic a",
        );
        let nested = format!(
            "{{\"version\":1,\"topics\":[{{\"configs\":{{\"a\":{}",
            "[".repeat(100_000)
        );
        assert!(Backup::parse(nested.as_bytes()).is_err());
    }
}
