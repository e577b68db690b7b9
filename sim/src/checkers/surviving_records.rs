//! Checks that a power cut loses no committed record that any replica still has.
//!
//! The first read of the whole log after the cut must have each such record. The rule does not apply with unclean elections, which
//! wait for no stopped broker.

use super::partition_history::{Fact, PartitionHistory};
use crate::durability::{Acks, StopKind};
use crate::history::Observation;
use crate::power_cut::{PowerCut, SurvivingLog};

pub fn check(history: &PartitionHistory<'_>) -> Option<String> {
    history
        .partition
        .power_cuts
        .iter()
        .find_map(|cut| compare(history, cut)?.err())
}

/// Counts the checked records that only some of the replicas had.
pub fn count_rescued(history: &PartitionHistory<'_>) -> u64 {
    history
        .partition
        .power_cuts
        .iter()
        .filter_map(|cut| compare(history, cut)?.ok())
        .sum()
}

/// Returns the count for [`count_rescued`] or a violation, or `None` if the rule does not apply.
fn compare(history: &PartitionHistory<'_>, cut: &PowerCut) -> Option<Result<u64, String>> {
    let mut later = history
        .operations
        .iter()
        .filter(|operation| operation.call > cut.during.end);
    let (read_at, start, records) = later.find_map(|operation| match &operation.observation {
        Observation::FullRead { start, records, .. } => Some((operation.returned, *start, records)),
        _ => None,
    })?;
    let registrations = history.state.registered.get(&history.key)?;
    let count_before = |tick| registrations.partition_point(|entry| entry.at < tick);
    let registrations = &registrations[count_before(cut.during.start).checked_sub(1)?..count_before(read_at)];
    let stops = history
        .state
        .stops
        .iter()
        .filter(|stop| stop.stop_kind >= StopKind::PowerLoss);
    let other_loss_at = stops
        .map(|stop| stop.at)
        .rfind(|at| *at < read_at && !cut.during.contains(at));
    if history.partition.durability_config.allows_unclean_elections {
        return None;
    }
    let mut logs = Vec::from_iter(&cut.logs);
    logs.retain(|(node, _)| registrations.iter().all(|entry| entry.replicas.contains(**node)));
    let is_expected = |fact: &&Fact| {
        let is_deleted = fact.offset < start || history.partition.cleaned.contains(&fact.offset);
        fact.durability.acks == Acks::All
            && Some(fact.since) > other_loss_at
            && fact.until < cut.during.end
            && !is_deleted
    };
    let mut rescued = 0;
    for Fact { offset, value, .. } in history.facts.iter().filter(is_expected) {
        let has_record = |log: &SurvivingLog| log.records.get(offset) == Some(value);
        let Some((node, _)) = logs.iter().find(|(_, log)| has_record(log)) else {
            continue;
        };
        if records.binary_search(&(*offset, *value)).is_err() {
            return Some(Err(format!(
                "value {value} is missing at offset {offset}, although node {node} had it after the power cut"
            )));
        }
        rescued += u64::from(!logs.iter().all(|(_, log)| has_record(log)));
    }
    Some(Ok(rescued))
}
