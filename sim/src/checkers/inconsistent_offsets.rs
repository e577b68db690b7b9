//! Checks that no offset holds two different values, unless the first value may legitimately have been lost before the
//! second value was written.

use std::collections::BTreeMap;

use super::partition_history::{Fact, PartitionHistory};

pub fn check(history: &PartitionHistory<'_>) -> Option<String> {
    let mut seen: BTreeMap<i64, &Fact> = BTreeMap::new();
    for fact in &history.facts {
        let Some(other) = seen.insert(fact.offset, fact).filter(|other| other.value != fact.value) else {
            continue;
        };
        let between = other.since..other.until.max(fact.until);
        let may_be_lost = |fact: &Fact| fact.offset >= history.lost_from(fact.durability, between.clone());
        // A retried write or a waiting fetch can take effect long after its first request, and so after one that started later.
        let may_be_reversed = fact.since < other.until;
        if !(may_be_lost(other) || (may_be_reversed && may_be_lost(fact))) {
            return Some(format!(
                "value {} is at {}, where value {} was",
                fact.value, fact.offset, other.value
            ));
        }
    }
    None
}
