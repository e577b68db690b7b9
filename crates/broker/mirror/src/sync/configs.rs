//! Decides which topic configs follow the source.
//!
//! The effective values of retention, compaction and timestamp settings become overrides, because a shorter default in this
//! cluster would delete records. The module `protection` has the rules for replication, flushing and tiering.

use klamm_config::kafka_3::{TIMESTAMP_DIFFERENCE, upgrade_configs};
use klamm_config::{ConfigSource, Overrides, Scope};
use klamm_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;

use super::protection::PROTECTION_KEYS;
use super::vendor_values;
use crate::TopicEntry;

/// The described configs of a topic. They always include its cleanup policy and its retention.
#[derive(Clone, Debug)]
pub struct TopicConfigs {
    pub(super) effective: Overrides,
    pub(super) overrides: Overrides,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigPlan {
    /// The overrides to set, or to delete if the value is `None`.
    pub changes: Vec<(&'static str, Option<String>)>,
    /// The source's settings, as `key=value`, that are not copied because they would delete records sooner.
    pub withheld: Vec<String>,
}

/// The retention of a source's topic. `None` means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    pub ms: Option<u64>,
    pub bytes: Option<u64>,
    /// Whether the copy is configured to retain more.
    pub is_longer_here: bool,
}

impl TopicConfigs {
    /// Fails with the name of a required config that is missing or invalid.
    pub fn from_described(entries: Vec<DescribeConfigsResourceResult>) -> Result<Self, &'static str> {
        let mut effective = Overrides::new();
        let mut overrides = Overrides::new();
        for entry in entries {
            let Some(value) = entry.value else { continue };
            let value = vendor_values::translate(&entry.name, value);
            if entry.config_source == ConfigSource::Topic.code() {
                overrides.insert(entry.name.clone(), value.clone());
            }
            effective.insert(entry.name, value);
        }
        effective
            .get(CLEANUP_POLICY)
            .filter(|policy| vendor_values::is_valid(CLEANUP_POLICY, policy))
            .ok_or(CLEANUP_POLICY)?;
        for key in RETENTION_KEYS {
            effective.get(key).and_then(|value| parse_limit(value)).ok_or(key)?;
        }
        Ok(Self { effective, overrides })
    }

    pub fn has_barrier(&self) -> bool {
        self.overrides
            .get(MAX_MESSAGE_BYTES)
            .is_some_and(|value| value == BARRIER)
    }

    /// Returns the size limit to restore at cutover, or `None` if it is unknown or hidden by a write barrier.
    pub fn max_message_bytes(&self) -> Option<i32> {
        self.effective
            .get(MAX_MESSAGE_BYTES)?
            .parse()
            .ok()
            .filter(|limit| *limit > 0)
    }

    /// Returns the overrides for a copy of this topic.
    pub(super) fn copied_values(&self) -> Overrides {
        let mut values = self.selected_values();
        values.retain(|key, value| vendor_values::is_valid(key, value));
        values
    }

    /// Returns the settings, as `key=value`, that are not copied because Kafka has no such value.
    pub fn invalid_settings(&self) -> Vec<String> {
        let values = self.selected_values().into_iter();
        values
            .filter(|(key, value)| !vendor_values::is_valid(key, value))
            .map(|(key, value)| format!("{key}={value}"))
            .collect()
    }

    /// Returns the retention of this source topic, whose copy follows `plan`.
    pub fn retention(&self, plan: &ConfigPlan) -> Retention {
        let read = |key: &str| {
            parse_limit(self.effective.get(key)?).filter(|limit| self.has_policy("delete") && *limit < u64::MAX)
        };
        let [ms, bytes] = RETENTION_KEYS.map(read);
        Retention {
            ms,
            bytes,
            is_longer_here: plan.withheld.iter().any(|setting| setting.starts_with("retention.")),
        }
    }

    fn selected_values(&self) -> Overrides {
        let mut values = self.effective.clone();
        values.retain(|key, _| {
            key == TIMESTAMP_DIFFERENCE
                || EFFECTIVE_KEYS.contains(&key.as_str())
                || (OVERRIDE_KEYS.contains(&key.as_str()) && self.overrides.contains_key(key))
        });
        upgrade_configs(&mut values, "");
        values
    }

    /// Returns the present `delete.retention.ms` of this compacted copy if `source` has a higher one.
    pub fn outdated_tombstone_retention_ms(&self, source: &Self) -> Option<u64> {
        let read = |configs: &Self| parse_limit(configs.effective.get(DELETE_RETENTION)?);
        read(self).filter(|present| self.has_policy("compact") && Some(*present) < read(source))
    }

    fn has_policy(&self, name: &str) -> bool {
        let policies = self.effective.get(CLEANUP_POLICY);
        policies.is_some_and(|policies| policies.split(',').any(|policy| policy.trim() == name))
    }
}

impl ConfigPlan {
    /// Compares a copy with its source. Operators purge a topic by shortening its retention, so retention only grows unless
    /// the mirror follows the source's log start offset. The cleanup policy always follows, because the leaders derive from it
    /// whether the source may have removed records. The compaction lag then protects the records that the copy retains.
    pub fn new(source: &TopicConfigs, local: &TopicConfigs, follows_log_start: bool) -> Self {
        let mut plan = Self::default();
        let mut copied = source.copied_values();
        for key in EFFECTIVE_KEYS.into_iter().chain(OVERRIDE_KEYS) {
            let mut wanted = copied.remove(key);
            if let Some(floor) = retention_floor(key, source, local).filter(|_| !follows_log_start)
                && wanted.as_deref().and_then(parse_limit) < parse_limit(floor)
                && (wanted.is_some() || key != MAX_COMPACTION_LAG)
            {
                plan.withheld.extend(wanted.map(|value| format!("{key}={value}")));
                wanted = Some(floor.to_owned());
            }
            if !is_same_value(key, wanted.as_ref(), local.overrides.get(key)) {
                plan.changes.push((key, wanted));
            }
        }
        plan
    }

    /// Leaves `delete.retention.ms` unchanged.
    pub fn keep_tombstone_retention(&mut self) {
        self.changes.retain(|(key, _)| *key != DELETE_RETENTION);
    }
}

/// Returns the change that gives a topic the write barrier exactly while it is mirrored. `current` is its override of
/// `max.message.bytes`. A stopped topic has the barrier if a delayed write has restored it.
pub fn barrier_change(entry: &TopicEntry, current: Option<&str>) -> Option<(&'static str, Option<String>)> {
    if current == Some(BARRIER) {
        let saved = entry.max_message_bytes.filter(|limit| *limit > 0);
        entry
            .state
            .is_stopped()
            .then(|| (MAX_MESSAGE_BYTES, saved.map(|limit| limit.to_string())))
    } else {
        entry
            .state
            .is_active()
            .then(|| (MAX_MESSAGE_BYTES, Some(BARRIER.to_owned())))
    }
}

/// Returns the keys to request for [`TopicConfigs`].
pub fn described_keys() -> Vec<&'static str> {
    [
        &EFFECTIVE_KEYS[..],
        &OVERRIDE_KEYS,
        &PROTECTION_KEYS,
        &[MAX_MESSAGE_BYTES, TIMESTAMP_DIFFERENCE],
    ]
    .concat()
}

/// Returns the value below which `key` would delete records that the copy retains now.
fn retention_floor<'a>(key: &str, source: &TopicConfigs, local: &'a TopicConfigs) -> Option<&'a str> {
    // The maximum compaction lag must not be below the minimum.
    if [MIN_COMPACTION_LAG, MAX_COMPACTION_LAG].contains(&key) {
        uncompacted_time(local).filter(|_| source.has_policy("compact"))
    } else if !RETENTION_KEYS.contains(&key) || !source.has_policy("delete") {
        None
    } else if local.has_policy("delete") {
        local.effective.get(key).map(String::as_str)
    } else {
        // Without the delete policy, the copy's retention has been unlimited.
        Some("-1")
    }
}

/// Returns the milliseconds for which a topic keeps a record that a later one has replaced.
fn uncompacted_time(topic: &TopicConfigs) -> Option<&str> {
    if topic.has_policy("compact") {
        return topic.effective.get(MIN_COMPACTION_LAG).map(String::as_str);
    }
    let retention = topic.effective.get("retention.ms")?;
    let is_limited = topic.has_policy("delete") && parse_limit(retention)? < u64::MAX;
    Some(if is_limited { retention.as_str() } else { UNLIMITED_LAG })
}

/// Parses a limit for which a negative value means unlimited.
fn parse_limit(value: &str) -> Option<u64> {
    Some(u64::try_from(value.trim().parse::<i64>().ok()?).unwrap_or(u64::MAX))
}

/// Compares parsed values, because two clusters may format one value differently.
fn is_same_value(key: &str, first: Option<&String>, second: Option<&String>) -> bool {
    let parse = |text: Option<&String>| Scope::Topic.find(key)?.config_type.parse(key, text?).ok();
    first == second || parse(first).is_some_and(|value| Some(value) == parse(second))
}

/// The value of `max.message.bytes` with which Apache Kafka also rejects every write.
pub const BARRIER: &str = "0";
pub(super) const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
const CLEANUP_POLICY: &str = "cleanup.policy";
const DELETE_RETENTION: &str = "delete.retention.ms";
const MIN_COMPACTION_LAG: &str = "min.compaction.lag.ms";
const MAX_COMPACTION_LAG: &str = "max.compaction.lag.ms";
const UNLIMITED_LAG: &str = "9223372036854775807";
const RETENTION_KEYS: [&str; 2] = ["retention.ms", "retention.bytes"];
/// The keys that are copied even if the source's topic inherits them.
const EFFECTIVE_KEYS: [&str; 9] = [
    CLEANUP_POLICY,
    "retention.ms",
    "retention.bytes",
    DELETE_RETENTION,
    MIN_COMPACTION_LAG,
    MAX_COMPACTION_LAG,
    "message.timestamp.type",
    "message.timestamp.before.max.ms",
    "message.timestamp.after.max.ms",
];
/// The keys that are copied only if the source's topic overrides them.
const OVERRIDE_KEYS: [&str; 8] = [
    "compression.type",
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.zstd.level",
    "min.cleanable.dirty.ratio",
    "segment.bytes",
    "segment.jitter.ms",
    "segment.ms",
];

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::{MirrorId, TopicState};

    pub(in crate::sync) fn configs(settings: &str) -> TopicConfigs {
        let text = format!("cleanup.policy=delete retention.ms=1000 retention.bytes=-1 {settings}");
        TopicConfigs::from_described(describe(&text, ConfigSource::Topic)).unwrap()
    }

    fn describe(settings: &str, source: ConfigSource) -> Vec<DescribeConfigsResourceResult> {
        let pairs = settings
            .split_whitespace()
            .map(|setting| setting.split_once('=').unwrap());
        let entries = pairs.map(|(name, value)| DescribeConfigsResourceResult {
            name: name.to_owned(),
            value: Some(value.to_owned()),
            config_source: source.code(),
            ..Default::default()
        });
        entries.collect()
    }

    #[test]
    fn only_differences_are_written_and_a_purge_needs_consent() {
        for (source, local, follows_log_start, expected) in [
            ("", "max.message.bytes=0", false, ""),
            (
                "min.insync.replicas=2 remote.storage.enable=true confluent.tier.enable=true",
                "",
                false,
                "",
            ),
            (
                "min.cleanable.dirty.ratio=0.50",
                "min.cleanable.dirty.ratio=0.5",
                false,
                "",
            ),
            ("segment.bytes=100", "segment.bytes=1048576", false, ""),
            ("", "segment.ms=1", false, "segment.ms=deleted"),
            ("retention.ms=-1", "", false, "retention.ms=-1"),
            ("delete.retention.ms=-1", "", false, "delete.retention.ms=3153600000000"),
            ("min.cleanable.dirty.ratio=-1", "", false, ""),
            ("retention.ms=1 retention.bytes=0", "", false, ""),
            ("retention.ms=1", "", true, "retention.ms=1"),
            (
                "",
                "cleanup.policy=compact",
                false,
                "cleanup.policy=delete retention.ms=-1",
            ),
            ("", "cleanup.policy=compact", true, "cleanup.policy=delete"),
            (
                "cleanup.policy=compact",
                "retention.ms=-1",
                false,
                "cleanup.policy=compact retention.ms=1000 min.compaction.lag.ms=9223372036854775807",
            ),
            (
                "message.timestamp.difference.max.ms=5",
                "message.timestamp.after.max.ms=5",
                false,
                "message.timestamp.before.max.ms=5",
            ),
        ] {
            let plan = ConfigPlan::new(&configs(source), &configs(local), follows_log_start);
            let changes = plan
                .changes
                .iter()
                .map(|(key, value)| format!("{key}={}", value.as_deref().unwrap_or("deleted")));
            assert_eq!(changes.collect::<Vec<_>>().join(" "), expected, "{source} onto {local}");
        }
        assert_eq!(
            ConfigPlan::new(&configs("retention.ms=1"), &configs(""), false).withheld,
            ["retention.ms=1"]
        );
    }

    #[test]
    fn a_source_that_becomes_compacted_removes_no_record_sooner() {
        let source = configs("cleanup.policy=compact min.compaction.lag.ms=0 max.compaction.lag.ms=5");
        let plan = ConfigPlan::new(&source, &configs(""), false);
        assert_eq!(plan.withheld, ["min.compaction.lag.ms=0", "max.compaction.lag.ms=5"]);
        let delayed = configs("cleanup.policy=compact min.compaction.lag.ms=1000 max.compaction.lag.ms=1000");
        assert_eq!(plan.changes, ConfigPlan::new(&delayed, &configs(""), true).changes);
        assert!(ConfigPlan::new(&source, &delayed, false).changes.is_empty());
        assert_eq!(ConfigPlan::new(&source, &source, false), ConfigPlan::default());
        assert!(ConfigPlan::new(&source, &configs(""), true).withheld.is_empty());
    }

    #[test]
    fn only_a_higher_tombstone_retention_can_wait() {
        let low = configs("cleanup.policy=compact delete.retention.ms=5");
        let high = configs("cleanup.policy=compact delete.retention.ms=9");
        assert_eq!(low.outdated_tombstone_retention_ms(&high), Some(5));
        assert_eq!(high.outdated_tombstone_retention_ms(&low), None);
        let mut plan = ConfigPlan::new(&high, &low, false);
        plan.keep_tombstone_retention();
        assert!(plan.changes.is_empty());
    }

    #[test]
    fn inherited_retention_is_copied_and_missing_retention_is_an_error() {
        let inherit = |settings| TopicConfigs::from_described(describe(settings, ConfigSource::DynamicDefaultBroker));
        let source = inherit("cleanup.policy=delete retention.ms=1000 retention.bytes=-1 segment.ms=1").unwrap();
        assert_eq!(source.copied_values(), configs("").overrides);
        assert_eq!(inherit("").unwrap_err(), "cleanup.policy");
        assert_eq!(
            inherit("cleanup.policy=delete retention.ms=long").unwrap_err(),
            "retention.ms"
        );
    }

    #[test]
    fn the_barrier_follows_the_state() {
        for state in TopicState::ALL {
            let entry = TopicEntry {
                state,
                ..TopicEntry::new(MirrorId(1), "t", Default::default(), None, Some(9))
            };
            let value = |current| barrier_change(&entry, current).and_then(|(_, value)| value);
            assert_eq!(value(None).as_deref(), state.is_active().then_some("0"));
            assert_eq!(value(Some("0")).as_deref(), state.is_stopped().then_some("9"));
        }
    }
}
