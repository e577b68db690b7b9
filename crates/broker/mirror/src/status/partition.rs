//! The status of one mirror partition, and the conditions for its cutover.

use std::collections::BTreeMap;

use klamm_types::Uuid;

use super::finding::{HOLES, NO_HISTORY, RECOPY_REMEDY, UNKNOWN_HOLES, describe_gap};
use super::{Finding, FindingKind, Lag, Reports, age_ms};
use crate::{BrokerReport, PartitionReport, PartitionState, TopicEntry, TopicReport};

#[derive(Clone, Debug)]
pub struct PartitionStatus {
    pub partition: i32,
    pub leader: Option<i32>,
    /// The leader's current report, or the reason why there is none.
    pub report: Result<PartitionReport, Finding>,
    /// The time since the leader last saw the source's end offset.
    pub contact_age_ms: Option<u64>,
    pub lag: Lag,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    pub broker: i32,
    pub epoch: i32,
}

/// The end of a source partition, as a command has just read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceEnd {
    pub high_watermark: i64,
    pub last_stable_offset: i64,
    pub log_end_offset: i64,
}

pub(super) struct ReportIndex<'a> {
    reports: &'a Reports,
    /// The reports by broker, topic ID and partition.
    partitions: BTreeMap<(i32, Uuid, i32), (&'a TopicReport, &'a PartitionReport)>,
}

impl PartitionStatus {
    pub(super) fn problems(&self) -> Vec<Finding> {
        let report = match &self.report {
            Ok(report) => report,
            Err(reason) => return vec![reason.clone()],
        };
        let mut problems: Vec<Finding> = report.gaps.iter().map(Finding::from).collect();
        problems.extend(report.failure.iter().map(Finding::from));
        problems.extend(self.check_markers());
        let expects_lag = matches!(
            report.state,
            PartitionState::Validating | PartitionState::Mirroring | PartitionState::Unknown
        );
        if report.problem.is_some() || (expects_lag && self.lag.records.is_none()) {
            problems.push(unknown(
                report,
                "the lag is unknown, because the leader has no recent response from the source",
            ));
        } else if report.state == PartitionState::Paused && report.progress.is_none() && report.log_end_offset > 0 {
            problems.push(unknown(
                report,
                &format!("the copy may have a gap, because {NO_HISTORY}"),
            ));
        }
        problems
    }

    /// Reports a transaction that the source has ended, but that is still open in the copy. This is no failure, because a
    /// restarted source can report the end of a transaction before it serves the marker.
    pub(super) fn check_markers(&self) -> Option<Finding> {
        let report = self.report.as_ref().ok()?;
        report
            .has_missed_marker
            .then(|| describe_missed_marker(FindingKind::OpenTransaction))
    }

    /// Returns the reason why the partition cannot become writable yet, or `None` once its leader has stopped copying.
    pub fn check_stopped(&self) -> Option<Finding> {
        match &self.report {
            Ok(report) if report.state == PartitionState::Stopped => None,
            Ok(report) => Some(unknown(
                report,
                "the leader has not committed its log end yet; check the in-sync replicas",
            )),
            Err(reason) => Some(reason.clone()),
        }
    }

    /// Returns the reason why the copy is not proven to end exactly at the source's end, or `None` if it is.
    pub fn check_complete(&self, source: SourceEnd) -> Option<Finding> {
        let report = match &self.report {
            Ok(report) => report,
            Err(reason) => return Some(reason.clone()),
        };
        let end = source.high_watermark;
        let ends = || {
            format!(
                "the copy ends at offset {}, and the source at {end}",
                report.high_watermark
            )
        };
        let finding = if let Some(failure) = &report.failure {
            failure.into()
        } else if !matches!(report.state, PartitionState::Mirroring | PartitionState::Stopped) {
            unknown(report, "the leader has not validated its log against the source yet")
        } else if report.state == PartitionState::Stopped && report.high_watermark < end {
            let message = format!(
                "{}, because it was written during the promotion. Stop its producers, and promote again",
                ends()
            );
            Finding::new(FindingKind::SourceWritten, message)
        } else if report.log_end_offset > end {
            Finding::new(
                FindingKind::Difference,
                format!("{}; check whether the source was truncated", ends()),
            )
        } else if report.high_watermark < end {
            let remedy = report
                .problem
                .as_deref()
                .unwrap_or("stop the source's producers, and wait for the mirror");
            Finding::new(FindingKind::Lag, format!("{}; {remedy}", ends()))
        } else if source.log_end_offset > end {
            let message = format!(
                "the source has not replicated offsets {end} to {}, so the mirror cannot read them; stop its producers, \
                 and restore its in-sync replicas to min.insync.replicas",
                source.log_end_offset - 1
            );
            Finding::new(FindingKind::Lag, message)
        } else if report.open_transactions > 0 && report.has_holes && source.last_stable_offset == end {
            describe_missed_marker(FindingKind::Difference)
        } else if report.open_transactions > 0 || source.last_stable_offset < end {
            Finding::new(
                FindingKind::OpenTransaction,
                "a transaction is open; commit or abort it on the source",
            )
        } else {
            return None;
        };
        Some(finding)
    }

    /// Returns whether the leader reports offsets that the source may have compacted before they were copied.
    pub fn has_holes(&self) -> bool {
        self.report.as_ref().is_ok_and(|report| report.has_holes)
    }

    /// Explains the possible holes, if the leader reports any.
    pub(super) fn describe_holes(&self) -> Option<&'static str> {
        let report = self.report.as_ref().ok().filter(|report| report.has_holes)?;
        Some(if report.is_compacted { HOLES } else { UNKNOWN_HOLES })
    }

    /// Returns the known and possible losses of a failover.
    pub fn possible_losses(&self) -> Vec<Finding> {
        let Ok(report) = &self.report else {
            return vec![Finding::new(
                FindingKind::Unknown,
                "the last lag is unknown, so any record may be missing",
            )];
        };
        let mut losses = Vec::new();
        losses.extend(
            report
                .failure
                .iter()
                .map(|failure| Finding::new(FindingKind::Failure, &failure.message)),
        );
        losses.extend(
            report
                .gaps
                .iter()
                .chain(&report.acknowledged_gaps)
                .map(|gap| Finding::new(FindingKind::Gap, describe_gap(gap))),
        );
        losses.extend(
            self.describe_holes()
                .map(|holes| Finding::new(FindingKind::NotCompared, holes)),
        );
        let missing = format!("the records from offset {} on may be missing", report.high_watermark);
        match report.lag_records() {
            Some(0) if !matches!(report.state, PartitionState::Paused | PartitionState::Failed) => {}
            Some(0) | None => losses.push(Finding::new(
                FindingKind::Unknown,
                format!("{missing}; the lag is unknown"),
            )),
            Some(lag) => losses.push(Finding::new(
                FindingKind::Lag,
                format!("{missing}; the last known lag is {lag}"),
            )),
        }
        if report.open_transactions > 0 {
            let message = format!(
                "open transactions ({}) are aborted, even if the source committed them",
                report.open_transactions
            );
            losses.push(Finding::new(FindingKind::OpenTransaction, message));
        }
        losses
    }
}

impl<'a> ReportIndex<'a> {
    pub(super) fn new(reports: &'a Reports) -> Self {
        let mut partitions = BTreeMap::new();
        for (broker, report) in reports {
            let Ok(Some(report)) = report else { continue };
            for topic in &report.topics {
                for partition in &topic.partitions {
                    partitions.insert((*broker, topic.topic_id, partition.partition), (topic, partition));
                }
            }
        }
        Self { reports, partitions }
    }

    pub(super) fn assess(&self, entry: &TopicEntry, partition: i32, leader: Option<Leader>) -> PartitionStatus {
        let found = self.find(entry, partition, leader);
        let mut contact_age_ms = None;
        let mut lag = Lag::default();
        if let Ok((broker, report)) = &found {
            contact_age_ms = report.progress.map(|progress| age_ms(broker, progress.seen_at_ms));
            if report.state == PartitionState::Mirroring && contact_age_ms.is_some_and(|age| age <= CONTACT_AGE_MS_MAX)
            {
                lag = Lag {
                    records: report.lag_records(),
                    ms: report.lag_ms,
                };
            }
        }
        PartitionStatus {
            partition,
            leader: leader.map(|leader| leader.broker),
            report: found.map(|(_, report)| report.clone()),
            contact_age_ms,
            lag,
        }
    }

    fn find(
        &self,
        entry: &TopicEntry,
        partition: i32,
        leader: Option<Leader>,
    ) -> Result<(&'a BrokerReport, &'a PartitionReport), Finding> {
        let Some(Leader { broker, epoch }) = leader else {
            return Err(Finding::new(
                FindingKind::Unknown,
                "the partition has no leader; start a broker with a replica",
            ));
        };
        let message = match (
            self.reports.get(&broker),
            self.partitions.get(&(broker, entry.topic_id, partition)),
        ) {
            (Some(Ok(Some(whole))), Some(&(topic, report)))
                if topic.is_current(entry) && report.leader_epoch == epoch =>
            {
                return Ok((whole, report));
            }
            (Some(Ok(None)), _) => {
                let message = format!(
                    "the leader, broker {broker}, sent no mirror report. If it runs another release of Klamm, finish the \
                     rolling upgrade. Apache Kafka does not mirror; move its leadership with klamm brokers maintenance {broker}"
                );
                return Err(Finding::new(FindingKind::KafkaLeader, message));
            }
            (Some(Err(error)), _) => format!("the leader, broker {broker}, sent no report: {error}"),
            _ => format!("the leader, broker {broker}, has not reported the current state yet"),
        };
        Err(Finding::new(FindingKind::Unknown, message))
    }
}

fn describe_missed_marker(kind: FindingKind) -> Finding {
    let message = format!(
        "a transaction is open only in the copy, which lacks its marker, and blocks read_committed consumers. If this \
         persists, run failover with --topics to abort it, or {RECOPY_REMEDY}"
    );
    Finding::new(kind, message)
}

/// Returns the error that the leader is retrying, or else `default`.
fn unknown(report: &PartitionReport, default: &str) -> Finding {
    Finding::new(FindingKind::Unknown, report.problem.as_deref().unwrap_or(default))
}

/// The age at which the source's last known end no longer determines the lag.
const CONTACT_AGE_MS_MAX: u64 = 30_000;
