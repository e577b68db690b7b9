//! Separates the missing segments that another replica may have from the gaps that all replicas share.
//!
//! A shared gap is a past loss, or comes from a mirror's source. No operator can repair it, so it only causes a note.

use std::collections::BTreeMap;

use klamm_client::MissingSegment;
use klamm_types::TopicPartition;

use super::brokers::BrokerStatus;

/// The reports of each affected partition, by broker.
#[derive(Debug, Default)]
pub(super) struct ReportedGaps(BTreeMap<TopicPartition, BTreeMap<i32, MissingSegment>>);

/// The first sentences about missing segments.
#[derive(Debug, Default)]
pub(super) struct GapFindings {
    pub(super) problems: Vec<String>,
    pub(super) notes: Vec<String>,
}

impl ReportedGaps {
    pub(super) fn new(brokers: &[BrokerStatus]) -> Self {
        let mut gaps = Self::default();
        for broker in brokers {
            for missing in &broker.missing_segments {
                let reports = gaps
                    .0
                    .entry(TopicPartition::new(&missing.topic, missing.partition))
                    .or_default();
                reports.insert(broker.id, missing.clone());
            }
        }
        gaps
    }

    /// Adds the findings about one partition, and returns the replicas that lack records which another one may have.
    pub(super) fn evaluate(&self, topic: &str, index: i32, replicas: &[i32], findings: &mut GapFindings) -> Vec<i32> {
        let reports = (!self.0.is_empty()).then(|| self.0.get(&TopicPartition::new(topic, index)));
        let Some(reports) = reports.flatten() else {
            return Vec::new();
        };
        let is_shared =
            |gap: &&MissingSegment| !gap.is_file_lost && replicas.iter().all(|id| reports.get(id) == Some(gap));
        if let Some(gap) = reports.values().next().filter(is_shared) {
            findings.notes.push(format!(
                "No replica has the offsets {} to {} of {topic}-{index}, so consumers skip them",
                gap.first_offset, gap.last_offset
            ));
            findings.notes.truncate(FINDINGS_MAX);
            return Vec::new();
        }
        let describe = |(id, missing)| format!("Broker {id} {missing}. If another replica has them, replace this one");
        findings.problems.extend(reports.iter().map(describe));
        findings.problems.truncate(FINDINGS_MAX);
        reports.keys().copied().collect()
    }
}

const FINDINGS_MAX: usize = 10;
