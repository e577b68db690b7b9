//! Checks that a replaced leader has stored at most one of a connection's failed batches, unless it may work ahead (decision 5).
//!
//! The producer sends all these batches again. Each further stored one would be a duplicate without idempotence, and a Kafka
//! broker could reject its retry with idempotence.

use std::collections::BTreeSet;

use super::partition_history::PartitionHistory;
use crate::history::Observation;

pub fn check(history: &PartitionHistory<'_>) -> Option<String> {
    history.operations.iter().find_map(|operation| {
        let Observation::Deposed { values } = &operation.observation else {
            return None;
        };
        let in_log = history.facts.iter().map(|fact| fact.value);
        let stored: BTreeSet<_> = in_log.filter(|value| values.contains(value)).collect();
        (stored.len() > 1).then(|| format!("node {} stored the failed batches with {stored:?}", operation.node))
    })
}
