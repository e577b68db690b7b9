//! Gives a copy at least the protection of its source, and names the protection that depends on the cluster.
//!
//! A setting is only ever tightened, so that a stricter default of this cluster stays in effect.

use super::TopicConfigs;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct ProtectionPlan {
    pub changes: Vec<(&'static str, Option<String>)>,
    /// The source's settings that the copy lacks, each with its remedy.
    pub missing: Vec<String>,
}

impl ProtectionPlan {
    /// Compares a copy, which is `None` before its creation, with its source. `replicas_max` is its replication factor if that
    /// is lower than the source's.
    pub fn new(source: &TopicConfigs, local: Option<&TopicConfigs>, replicas_max: Option<usize>) -> Self {
        let mut plan = Self::default();
        for key in PROTECTION_KEYS {
            let Some(value) = source.effective.get(key) else {
                continue;
            };
            let present = local.and_then(|local| local.effective.get(key));
            let is_enabled = |key: &str| {
                local
                    .and_then(|local| local.effective.get(key))
                    .is_some_and(|value| value == "true")
            };
            let number = value.parse::<u64>().ok();
            let numbers = number.zip(present.and_then(|value| value.parse::<u64>().ok()));
            let mut name = |remedy: &str| {
                plan.missing
                    .push(format!("the source's {key}={value} is not copied; {remedy}"))
            };
            let is_stricter = match key {
                MIN_ISR if replicas_max.is_some_and(|replicas| number > Some(replicas as u64)) => {
                    name("add replicas to the copy");
                    false
                }
                MIN_ISR => numbers.is_some_and(|(wanted, present)| wanted > present),
                "flush.messages" | "flush.ms" => numbers.is_some_and(|(wanted, present)| wanted < present),
                UNCLEAN_ELECTION => value == "false" && is_enabled(key),
                _ => {
                    let own_key = if key.ends_with(".validation") { key } else { TIERING };
                    if value == "true" && !is_enabled(own_key) {
                        name(&format!(
                            "enable the feature in this cluster, and set {own_key}=true on the copy"
                        ));
                    }
                    false
                }
            };
            if is_stricter && super::vendor_values::is_valid(key, value) {
                plan.changes.push((key, Some(value.clone())));
            }
        }
        plan
    }
}

const MIN_ISR: &str = "min.insync.replicas";
const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";
const TIERING: &str = "remote.storage.enable";
pub(super) const PROTECTION_KEYS: [&str; 9] = [
    MIN_ISR,
    "flush.messages",
    "flush.ms",
    UNCLEAN_ELECTION,
    TIERING,
    "confluent.tier.enable",
    "redpanda.remote.write",
    "confluent.key.schema.validation",
    "confluent.value.schema.validation",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::configs::tests::configs;

    #[test]
    fn protection_is_tightened_or_named() {
        for (source, local, replicas_max, changes, missing) in [
            ("min.insync.replicas=2", "min.insync.replicas=1", Some(2), 1, 0),
            ("min.insync.replicas=2", "min.insync.replicas=1", Some(1), 0, 1),
            ("min.insync.replicas=1", "min.insync.replicas=2", None, 0, 0),
            ("flush.messages=1 flush.ms=9", "flush.messages=5 flush.ms=5", None, 1, 0),
            (
                "unclean.leader.election.enable=false",
                "unclean.leader.election.enable=true",
                None,
                1,
                0,
            ),
            ("remote.storage.enable=true", "", None, 0, 1),
            ("redpanda.remote.write=true", "remote.storage.enable=true", None, 0, 0),
            (
                "confluent.value.schema.validation=true",
                "remote.storage.enable=true",
                None,
                0,
                1,
            ),
        ] {
            let plan = ProtectionPlan::new(&configs(source), Some(&configs(local)), replicas_max);
            assert_eq!((plan.changes.len(), plan.missing.len()), (changes, missing), "{source}");
        }
    }
}
