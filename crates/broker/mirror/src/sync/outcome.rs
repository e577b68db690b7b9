//! The problems and notes of a metadata sync.

use std::collections::{BTreeMap, BTreeSet};

use klamm_types::TopicPartition;

use super::{GroupKey, GroupOffsets, Retention};
use crate::status::Check;
use crate::{MirrorId, SyncProblem, SyncReport};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncOutcome {
    /// The topics that were added to the mirror, or that a check would add.
    pub topics: Vec<String>,
    pub problems: Vec<SyncFinding>,
    /// Deliberate differences from the source, which do not make the mirror unhealthy.
    pub notes: Vec<SyncFinding>,
    /// The differences that leave a promotion unproven. Only a command's sync has this field and the following ones.
    pub differences: Vec<(Check, SyncFinding)>,
    pub retentions: BTreeMap<String, Retention>,
    /// The lowest offset that a group of the source has committed in each partition.
    pub lowest_offsets: BTreeMap<TopicPartition, i64>,
    /// The source's offsets in the synced topics, for the groups without members.
    pub memberless_offsets: BTreeMap<GroupKey, GroupOffsets>,
}

/// A message, with the topic and the group that it names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncFinding {
    pub kind: SyncFindingKind,
    pub topic: Option<String>,
    pub group: Option<String>,
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncFindingKind {
    Setting,
    Permission,
    Source,
    /// A transient failure in this cluster.
    Broker,
    TopicExists,
    MissingTopic,
    Offsets,
}

impl SyncOutcome {
    pub fn append(&mut self, other: Self) {
        self.topics.extend(other.topics);
        self.problems.extend(other.problems);
        self.notes.extend(other.notes);
        self.differences.extend(other.differences);
    }

    /// Adds a difference for each group without members whose offsets at the source have changed since an `earlier` sync. Its
    /// consumers assign their partitions themselves, so only their commits show that they are running.
    pub fn report_new_commits(&mut self, earlier: &Self) {
        for (group, offsets) in &self.memberless_offsets {
            let Some(before) = earlier.memberless_offsets.get(group) else {
                continue;
            };
            let changed = offsets
                .iter()
                .filter(|(partition, now)| before.get(*partition).is_none_or(|before| before.offset != now.offset));
            let id = &group.id;
            let message =
                format!("group {id} still commits at the source, and later commits are not copied; stop its consumers");
            let finding = SyncFindingKind::Offsets.finding(message).with_group(id);
            for topic in BTreeSet::from_iter(changed.map(|(partition, _)| partition.topic.as_str())) {
                self.differences
                    .push((Check::GroupOffsets, finding.clone().with_topic(topic)));
            }
        }
    }

    pub fn has_problem(&self, kind: SyncFindingKind) -> bool {
        self.problems.iter().any(|problem| problem.kind == kind)
    }

    /// Returns whether a request to either cluster has failed, so that other findings may be missing.
    pub fn is_incomplete(&self) -> bool {
        self.has_problem(SyncFindingKind::Source) || self.has_problem(SyncFindingKind::Broker)
    }

    /// Saves the findings in `known`, or adds those as notes if the sync is incomplete. A failover needs them then.
    pub fn carry_over(&mut self, known: &mut Vec<SyncFinding>) {
        if !self.is_incomplete() {
            *known = self
                .problems
                .iter()
                .chain(&self.notes)
                .take(REPORTED_MAX)
                .cloned()
                .collect();
            return;
        }
        for finding in known.iter() {
            if !self.problems.contains(finding) && !self.notes.contains(finding) {
                self.notes.push(SyncFinding {
                    message: format!("at the last complete sync: {}", finding.message),
                    ..finding.clone()
                });
            }
        }
    }

    pub fn to_report(&self, mirror: MirrorId, synced_at_ms: Option<i64>) -> SyncReport {
        SyncReport {
            mirror,
            synced_at_ms,
            problems: abridge(&self.problems),
            notes: abridge(&self.notes),
        }
    }
}

impl SyncFindingKind {
    pub fn finding(self, message: impl Into<String>) -> SyncFinding {
        SyncFinding {
            kind: self,
            topic: None,
            group: None,
            message: message.into(),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Setting => "setting",
            Self::Permission => "permission",
            Self::Source => "source",
            Self::Broker => "broker",
            Self::TopicExists => "topic-exists",
            Self::MissingTopic => "missing-topic",
            Self::Offsets => "offsets",
        }
    }
}

impl SyncFinding {
    pub fn with_topic(self, topic: &str) -> Self {
        Self {
            topic: Some(topic.to_owned()),
            ..self
        }
    }

    pub fn with_group(self, group: &str) -> Self {
        Self {
            group: Some(group.to_owned()),
            ..self
        }
    }
}

/// Converts the first findings, and replaces the others with their count.
fn abridge(findings: &[SyncFinding]) -> Vec<SyncProblem> {
    let convert = |SyncFinding {
                       topic, group, message, ..
                   }| SyncProblem { topic, group, message };
    let mut listed: Vec<_> = findings.iter().take(REPORTED_MAX).cloned().map(convert).collect();
    if findings.len() > REPORTED_MAX {
        let message = format!("the metadata sync has {} more findings", findings.len() - REPORTED_MAX);
        listed.push(SyncProblem {
            topic: None,
            group: None,
            message,
        });
    }
    listed
}

const REPORTED_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_outlast_an_outage_of_the_source() {
        let exists = SyncFindingKind::TopicExists.finding("exists");
        let outage = SyncFindingKind::Source.finding("failed");
        let mut known = Vec::new();
        for (problems, note_count) in [
            (vec![exists.clone()], 0),
            (vec![outage.clone()], 1),
            (vec![outage.clone(), exists], 0),
            (vec![SyncFindingKind::Broker.finding("failed")], 1),
            (vec![outage.clone()], 1),
            (Vec::new(), 0),
            (vec![outage], 0),
        ] {
            let mut outcome = SyncOutcome {
                problems,
                ..Default::default()
            };
            outcome.carry_over(&mut known);
            assert_eq!(outcome.notes.len(), note_count, "{outcome:?}");
        }
    }

    #[test]
    fn a_report_counts_the_problems_that_it_omits() {
        let problems = vec![SyncFindingKind::Source.finding("failed"); 107];
        let report = SyncOutcome {
            problems,
            ..Default::default()
        }
        .to_report(MirrorId(1), None);
        assert_eq!(report.problems.len(), 101);
        assert!(report.problems[100].message.contains(" 7 more"));
    }
}
