//! Combines a mirror's stored state with the reports of the brokers.
//!
//! Only the report of a partition's current leader, in its current epoch and for the stored state, counts. Without it, or
//! without recent contact with the source, the lag is unknown, and so is every total that includes it.

mod checklist;
mod finding;
mod losses;
mod partition;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::Serialize;

use self::partition::ReportIndex;
use crate::{BrokerReport, Cutover, Mirror, SyncProblem, TopicEntry, TopicState};

pub use checklist::{Check, Checklist};
pub use finding::{DELETION_REMEDY, Finding, FindingKind, RECOPY_REMEDY, describe_gap};
pub use losses::{ListedOffsets, find_losses};
pub use partition::{Leader, PartitionStatus, SourceEnd};

/// The response of each broker: its report, `None` from Apache Kafka or another release of Klamm, or the request's error.
pub type Reports = BTreeMap<i32, Result<Option<BrokerReport>, String>>;

/// A mirrored topic that exists in this cluster.
#[derive(Clone, Debug)]
pub struct LocalTopic {
    pub entry: TopicEntry,
    /// The leader of each partition by index, or `None` for an offline partition.
    pub leaders: Vec<Option<Leader>>,
}

#[derive(Clone, Debug)]
pub struct MirrorStatus {
    pub mirror: Mirror,
    /// The topics, sorted by name.
    pub topics: Vec<TopicStatus>,
    /// The time since the last completed metadata sync, or `None` if no broker reports one.
    pub sync_age_ms: Option<u64>,
    /// The problems, with the most severe first.
    pub problems: Vec<Finding>,
    /// The deliberate differences from the source, and the possible ones that only a comparison can rule out.
    pub notes: Vec<Finding>,
}

#[derive(Clone, Debug)]
pub struct TopicStatus {
    pub entry: TopicEntry,
    pub partitions: Vec<PartitionStatus>,
}

/// The distance between a copy and its source. `None` means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    pub records: Option<u64>,
    pub ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    Ok,
    /// The copy may be incomplete, for a cause that can pass.
    Unknown,
    /// A partition has failed or has a gap.
    Failed,
}

impl MirrorStatus {
    pub fn assess(mirror: &Mirror, topics: Vec<LocalTopic>, reports: &Reports) -> Self {
        let index = ReportIndex::new(reports);
        let assess = |LocalTopic { entry, leaders }: LocalTopic| TopicStatus {
            partitions: (0..)
                .zip(leaders)
                .map(|(partition, leader)| index.assess(&entry, partition, leader))
                .collect(),
            entry,
        };
        let mut topics: Vec<TopicStatus> = topics.into_iter().map(assess).collect();
        topics.sort_by(|a, b| a.entry.name.cmp(&b.entry.name));
        let problems = topics.iter().flat_map(TopicStatus::problems).collect();
        let mut status = Self {
            mirror: mirror.clone(),
            topics,
            sync_age_ms: None,
            problems,
            notes: Vec::new(),
        };
        status.notes = status
            .read_only_topics()
            .filter_map(TopicStatus::describe_holes)
            .collect();
        if !mirror.is_closed && !mirror.definition.is_paused {
            status.assess_sync(reports);
        }
        status.problems.sort_by_key(|problem| problem.kind);
        status
    }

    /// Adds the problems of the metadata sync.
    fn assess_sync(&mut self, reports: &Reports) {
        for report in reports.values() {
            let Ok(Some(report)) = report else { continue };
            for sync in report.syncs.iter().filter(|sync| sync.mirror == self.mirror.id) {
                let age = sync.synced_at_ms.map(|time| age_ms(report, time));
                self.sync_age_ms = self.sync_age_ms.into_iter().chain(age).min();
                let convert = |problem: &SyncProblem| Finding {
                    topic: problem.topic.clone(),
                    ..Finding::new(FindingKind::Sync, &problem.message)
                };
                self.problems.extend(sync.problems.iter().map(convert));
                self.notes.extend(sync.notes.iter().map(convert));
            }
        }
        if self.sync_age_ms.is_none_or(|age| age > SYNC_AGE_MS_MAX) {
            let message =
                "no broker reports a recent sync of topics and group offsets; check the brokers' logs if this persists";
            self.problems.push(Finding::new(FindingKind::Sync, message));
        }
    }

    pub fn health(&self) -> Health {
        let health = |problem: &Finding| match problem.kind {
            FindingKind::Failure | FindingKind::Gap => Health::Failed,
            _ => Health::Unknown,
        };
        self.problems.iter().map(health).max().unwrap_or(Health::Ok)
    }

    /// Returns the topics whose cutover is not complete.
    pub fn read_only_topics(&self) -> impl Iterator<Item = &TopicStatus> {
        self.topics.iter().filter(|topic| !topic.entry.state.is_stopped())
    }

    pub fn lag(&self) -> Lag {
        Lag::total(self.read_only_topics().map(TopicStatus::lag))
    }
}

impl TopicStatus {
    pub fn lag(&self) -> Lag {
        Lag::total(self.partitions.iter().map(|partition| partition.lag))
    }

    /// Returns `mirroring`, `paused`, `failed`, `stopping` or `stopped`.
    pub fn state_name(&self) -> &'static str {
        let mut reports = self.partitions.iter().flat_map(|partition| &partition.report);
        let has_failed = reports.any(|report| report.failure.is_some());
        match self.entry.state {
            TopicState::Stopping(_) => "stopping",
            TopicState::Stopped(_) => "stopped",
            _ if has_failed => "failed",
            state => state.name(),
        }
    }

    pub fn cutover(&self) -> Option<Cutover> {
        match self.entry.state {
            TopicState::Stopping(cutover) | TopicState::Stopped(cutover) => Some(cutover),
            TopicState::Mirroring | TopicState::Paused => None,
        }
    }

    /// Collects the findings of `check` for all partitions, and adds the partition to each.
    pub fn check_partitions<F: IntoIterator<Item = Finding>>(
        &self,
        check: impl Fn(&PartitionStatus) -> F,
    ) -> Vec<Finding> {
        let mut findings = Vec::new();
        for partition in &self.partitions {
            let found = check(partition).into_iter();
            findings.extend(found.map(|finding| finding.for_partition(&self.entry.name, partition.partition)));
        }
        findings
    }

    fn describe_holes(&self) -> Option<Finding> {
        let holes = self.partitions.iter().find_map(PartitionStatus::describe_holes)?;
        let message = format!("{holes}; verify and promote check this");
        Some(Finding::new(FindingKind::NotCompared, message).for_topic(&self.entry.name))
    }

    fn problems(&self) -> Vec<Finding> {
        let command = match self.entry.state {
            TopicState::Stopped(_) => return Vec::new(),
            TopicState::Stopping(Cutover::Promotion) => Some("promote"),
            TopicState::Stopping(Cutover::Failover) => Some("failover"),
            _ => is_reversing(&self.entry).then_some("create --reverse"),
        };
        let mut problems = self.check_partitions(PartitionStatus::problems);
        if let Some(command) = command {
            let alternative = if self.entry.state.is_promoting() {
                ", or run promote --cancel"
            } else {
                ""
            };
            let message = format!("{command} has not finished; repeat it if it is no longer running{alternative}");
            problems.push(Finding::new(FindingKind::State, message).for_topic(&self.entry.name));
        }
        problems
    }
}

impl Lag {
    /// Returns the sum of the records and the maximum of the times.
    fn total(lags: impl Iterator<Item = Self>) -> Self {
        let zero = Self {
            records: Some(0),
            ms: Some(0),
        };
        lags.fold(zero, |total, lag| Self {
            records: total.records.zip(lag.records).map(|(a, b)| a.saturating_add(b)),
            ms: total.ms.zip(lag.ms).map(|(a, b)| a.max(b)),
        })
    }

    pub fn seconds(self) -> Option<f64> {
        self.ms.map(|ms| ms as f64 / 1000.0)
    }
}

/// Returns whether a reversal has made the topic read-only, but has not yet proven where its logs end.
pub fn is_reversing(entry: &TopicEntry) -> bool {
    entry.generation > 0 && entry.revision == 0 && entry.state == TopicState::Paused
}

/// Returns the age of a time in a report. Both times are from the broker's clock, so clock skew has no effect.
fn age_ms(report: &BrokerReport, time_ms: i64) -> u64 {
    report.now_ms.saturating_sub(time_ms).max(0).unsigned_abs()
}

const SYNC_AGE_MS_MAX: u64 = 600_000;
