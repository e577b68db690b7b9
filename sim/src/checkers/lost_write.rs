//! Checks that every acknowledged or consumed record appears in later reads of the whole log, unless it was deleted or
//! its loss is permitted. Lost records must form a tail, or a hole left by a power loss.

use super::partition_history::{Fact, PartitionHistory};
use crate::durability::{Acks, Tick};
use crate::history::Observation;
use crate::value::ValueId;

/// One read of a log from start to end.
struct FullRead<'a> {
    start: i64,
    end: i64,
    records: &'a [(i64, ValueId)],
    since: Tick,
    until: Tick,
}

pub fn check(history: &PartitionHistory<'_>) -> Option<String> {
    full_reads(history).find_map(|read| compare(history, &read).err())
}

/// Counts the recoveries that lost a log tail.
pub fn count_lost(history: &PartitionHistory<'_>) -> usize {
    full_reads(history)
        .filter(|read| compare(history, read) == Ok(true))
        .count()
}

fn full_reads<'a>(history: &PartitionHistory<'a>) -> impl Iterator<Item = FullRead<'a>> {
    history
        .operations
        .iter()
        .filter_map(|operation| match &operation.observation {
            Observation::FullRead { start, end, records } => Some(FullRead {
                start: *start,
                end: *end,
                records,
                since: operation.call,
                until: operation.returned,
            }),
            _ => None,
        })
}

/// Returns whether a permitted loss occurred, or an error that describes a forbidden one.
fn compare(history: &PartitionHistory<'_>, read: &FullRead<'_>) -> Result<bool, String> {
    let is_cleaned = |offset: i64| history.partition.cleaned.contains(&offset);
    let observation = history.facts.iter().filter(|fact| fact.until < read.since);
    let observation = observation.filter(|fact| fact.offset >= read.start && !is_cleaned(fact.offset));
    // An acks=1 record is not visible until it is committed.
    let is_visible =
        |fact: &&Fact| fact.durability.acks == Acks::All || fact.offset < read.end || history.losses.is_unreplicated();
    let observation = observation.filter(is_visible);
    let (present, missing): (Vec<&Fact>, Vec<&Fact>) = observation.partition(|fact| read.has(fact));
    for fact in &missing {
        let lost_from = history.lost_from(fact.durability, fact.since..read.until);
        if fact.offset < lost_from {
            return Err(format!(
                "value {} is missing at offset {}; the log spans {} to {}, and may lose records only from {lost_from}",
                fact.value, fact.offset, read.start, read.end
            ));
        }
    }
    let Some(first) = missing
        .iter()
        .filter(|fact| !history.may_be_hole(fact.offset))
        .min_by_key(|fact| (fact.offset, std::cmp::Reverse(fact.since)))
    else {
        return Ok(false);
    };
    // Lost records must form the tail of the log. If the missing record `first` was certainly in the log when a later
    // record was appended, the later record must be missing too.
    let is_after_gap = |fact: &&&Fact| {
        let is_later = fact.is_acked && fact.offset > first.offset;
        // A record from before `first` can belong to another replica's tail, which returns if that replica is elected again.
        let is_in_same_log =
            || first.since <= fact.until || fact.offset < history.lost_from(fact.durability, fact.since..first.until);
        is_later
            && is_in_same_log()
            && first.offset < history.lost_from(first.durability, first.since..fact.until.max(first.since))
    };
    match present.iter().find(is_after_gap) {
        Some(survivor) => Err(format!(
            "value {} is missing at offset {}, but value {} survived at the later offset {}",
            first.value, first.offset, survivor.value, survivor.offset
        )),
        None => Ok(true),
    }
}

impl FullRead<'_> {
    fn has(&self, fact: &Fact) -> bool {
        let found = self.records.binary_search_by_key(&fact.offset, |(offset, _)| *offset);
        found.is_ok_and(|index| self.records[index].1 == fact.value)
    }
}
