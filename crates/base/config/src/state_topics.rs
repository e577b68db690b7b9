//! Protects the internal topics that hold the cluster's state from retention and from the wrong cleanup policy.
//!
//! Only a topic's own overrides are checked. A topic may be created without them, because Klamm's replicas never apply a
//! broker default that would expire the state. Kafka's replicas do, so a protective override cannot be deleted.

use crate::error::ConfigError;
use crate::keys::topic::{CLEANUP_POLICY, RETENTION_BYTES, RETENTION_MS};
use crate::topic::Overrides;
use crate::value::{java_trim, split_list};

/// An internal topic whose records are the only copy of some state.
#[derive(Clone, Copy, Debug)]
pub struct StateTopic {
    name: &'static str,
    contents: &'static str,
    /// Whether each record replaces the earlier records with its key. In the other topics, compaction loses state.
    is_compacted: bool,
}

impl StateTopic {
    pub fn find(name: &str) -> Option<Self> {
        let &(name, contents, is_compacted) = STATE_TOPICS.iter().find(|(known, ..)| *known == name)?;
        Some(Self {
            name,
            contents,
            is_compacted,
        })
    }

    pub fn is_compacted(self) -> bool {
        self.is_compacted
    }

    /// Rejects a new value that would expire the state, and a deletion that would leave it to a broker default.
    pub fn validate(self, requested: &Overrides, existing: &Overrides) -> Result<(), ConfigError> {
        for (key, safe_value) in self.protective_overrides(requested) {
            let new = requested.get(key);
            let old = existing.get(key);
            let change = match new {
                _ if new == old => continue,
                Some(value) if self.is_safe(key, value) => continue,
                Some(value) => format!("set {key}={value}"),
                None => format!("delete {key}"),
            };
            let Self { name, contents, .. } = self;
            return Err(ConfigError::new(format!(
                "Cannot {change} for the internal topic {name}, because the cluster could then lose {contents}. Use \
                 {key}={safe_value}."
            )));
        }
        Ok(())
    }

    /// Returns the key and a safe value for each stored override that would expire the state.
    pub fn unsafe_overrides(self, stored: &Overrides) -> Vec<(&'static str, &'static str)> {
        let mut overrides = self.protective_overrides(stored);
        overrides.retain(|(key, _)| stored.get(*key).is_some_and(|value| !self.is_safe(key, value)));
        overrides
    }

    /// Returns the keys that can expire the state of a topic with `overrides`, each with a safe value.
    fn protective_overrides(self, overrides: &Overrides) -> Vec<(&'static str, &'static str)> {
        let policy = CLEANUP_POLICY.name();
        let mut protective = vec![(policy, if self.is_compacted { "compact" } else { "delete" })];
        // Retention has no effect on a topic that is only compacted.
        let ignores_retention =
            self.is_compacted && overrides.get(policy).is_some_and(|value| self.is_safe(policy, value));
        if !ignores_retention {
            protective.extend([(RETENTION_MS.name(), "-1"), (RETENTION_BYTES.name(), "-1")]);
        }
        protective
    }

    fn is_safe(self, key: &str, value: &str) -> bool {
        if key == CLEANUP_POLICY.name() {
            let forbidden = if self.is_compacted { "delete" } else { "compact" };
            split_list(java_trim(value)).iter().all(|policy| policy != forbidden)
        } else {
            java_trim(value)
                .parse::<i64>()
                .is_ok_and(|limit| limit < 0 || limit == i64::MAX)
        }
    }
}

const STATE_TOPICS: [(&str, &str, bool); 5] = [
    ("__consumer_offsets", "groups and their committed offsets", true),
    ("__transaction_state", "the state of transactions", true),
    ("__share_group_state", "the progress of share groups", false),
    ("__remote_log_metadata", "the metadata of its remote segments", false),
    ("__klamm_mirror", "the failures and gaps of its mirrors", true),
];
