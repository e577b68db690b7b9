//! The reasons why a copy without a known gap or difference is not proven to equal its source.

use std::collections::BTreeMap;

use klamm_mirror::status::{Finding, FindingKind, RECOPY_REMEDY};
use klamm_types::TopicPartition;

#[derive(Clone, Copy)]
pub(super) enum Doubt {
    Skipped,
    ExpiredOnSource,
    ExpiredOnMirror { start: i64, end: i64 },
    UnprovenCommit { offset: i64 },
    EarlierPromotion,
}

pub(super) fn describe_doubts(doubts: &BTreeMap<TopicPartition, Doubt>) -> Vec<Finding> {
    let notes = doubts.iter().map(|(partition, doubt)| {
        Finding::new(FindingKind::NotCompared, doubt.describe()).for_partition(&partition.topic, partition.partition.0)
    });
    notes.collect()
}

pub(super) fn reject_doubts(doubts: &BTreeMap<TopicPartition, Doubt>) -> Vec<Finding> {
    let problems = doubts.iter().map(|(partition, doubt)| {
        let message = format!("{}. Promote with --accept-gaps, or {RECOPY_REMEDY}", doubt.describe());
        Finding::new(FindingKind::Unknown, message).for_partition(&partition.topic, partition.partition.0)
    });
    problems.collect()
}

impl Doubt {
    pub(super) fn describe(self) -> String {
        let reason = match self {
            Self::Skipped => "the comparison was skipped",
            Self::ExpiredOnSource => "it may lack compacted records, and the source no longer has its first offsets",
            Self::ExpiredOnMirror { start, end } => {
                return format!(
                    "the copy no longer has offsets {start} to {}, which the source still has; compare the \
                     retention of both topics",
                    end - 1
                );
            }
            Self::EarlierPromotion => {
                return "its promotion did not rule out that the copy lacks old records, or shows deleted keys \
                        or aborted records"
                    .to_owned();
            }
            Self::UnprovenCommit { offset } => {
                return format!(
                    "the transaction at offset {offset} may have another outcome than on the source, which may have \
                     compacted its marker before it was copied, so read_committed consumers may receive aborted records"
                );
            }
        };
        format!("the copy may show deleted keys or aborted records, because {reason}")
    }
}
