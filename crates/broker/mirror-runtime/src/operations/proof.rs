//! Compares the offsets of a mirror's partitions with those of the source, before and after their promotion.

use klamm_client::IsolationLevel::{ReadCommitted, ReadUncommitted};
use klamm_client::{Client, EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use klamm_mirror::status::{
    Check, Checklist, Finding, FindingKind, PartitionStatus, RECOPY_REMEDY, SourceEnd, TopicStatus,
};
use klamm_mirror::{Cutover, History, TopicState};
use klamm_types::TopicPartition;

use super::destination::Observation;
use super::source_topics::{Offsets, SourceTopics, partitions_of};
use super::{CutoverRequest, OperationError, Result, reversal};

/// One comparison of the selected topics with the source.
pub(super) struct Proof {
    pub(super) observation: Observation,
    /// The source's log start offsets of the read-only topics.
    pub(super) starts: Offsets,
    /// The source's high watermarks of the read-only topics.
    pub(super) ends: Offsets,
    pub(super) problems: Vec<Finding>,
    /// The accepted gaps, and the differences of earlier cutovers.
    pub(super) checklist: Checklist,
    source_topics: SourceTopics,
}

impl Proof {
    /// Compares an observation with the source. The source is read last, so that its ends are the newer ones.
    pub(super) async fn new(
        source: &Client,
        request: &CutoverRequest,
        mut observation: Observation,
        history: &History,
    ) -> Result<Self> {
        for topic in &mut observation.status.topics {
            apply_history(topic, history);
        }
        let status = &observation.status;
        let source_topics = SourceTopics::read(source, &status.mirror.definition, &request.selection).await?;
        let mut problems = source_topics.find_missing(&observation);
        request.selection.require_match(status.topics.len() + problems.len())?;
        let expected = &source_topics.matching;
        problems.extend(request.selection.find_unknown_names(&observation, expected)?);
        let partitions = partitions_of(status.read_only_topics());
        let list = |timestamp, isolation| Offsets::list(source, &partitions, timestamp, isolation);
        let starts = list(EARLIEST_TIMESTAMP, ReadUncommitted)
            .await
            .map_err(OperationError::Source)?;
        let stable = list(LATEST_TIMESTAMP, ReadCommitted)
            .await
            .map_err(OperationError::Source)?;
        let ends = list(LATEST_TIMESTAMP, ReadUncommitted)
            .await
            .map_err(OperationError::Source)?;
        let log_ends = Offsets::list_log_ends(source, &partitions).await?;
        let has_only_failovers = status
            .topics
            .iter()
            .all(|topic| topic.cutover() == Some(Cutover::Failover));
        let mut checklist = Checklist::default();
        for topic in &status.topics {
            let is_stopped = topic.entry.state.is_stopped();
            match check_state(topic) {
                Some(finding) if is_stopped && !has_only_failovers => checklist.add(Check::Records, [finding]),
                Some(finding) => problems.push(finding),
                None if is_stopped => add_earlier_differences(&mut checklist, topic, history),
                None => {
                    problems.extend(source_topics.check_topic(topic));
                    problems.extend(topic.check_partitions(|status| {
                        check_complete(topic, status, [&starts, &stable, &ends, &log_ends]).err()
                    }));
                    let gaps = topic.check_partitions(|status| find_gap(topic, status, &starts, history));
                    if request.accepts_gaps {
                        checklist.add(Check::Records, gaps);
                    } else {
                        problems.extend(gaps);
                    }
                }
            }
        }
        Ok(Self {
            observation,
            starts,
            ends,
            problems,
            checklist,
            source_topics,
        })
    }

    /// Returns whether the proof holds, and has topics that are still to be promoted.
    pub(super) fn is_pending(&self) -> bool {
        self.problems.is_empty() && self.observation.status.read_only_topics().next().is_some()
    }

    pub(super) fn require_ends(&mut self, earlier: &Offsets) {
        if self.ends != *earlier {
            let message = "the source is still being written; stop its producers";
            self.problems.push(Finding::new(FindingKind::Lag, message));
        }
    }

    /// Returns the selected topics that were not failed over.
    pub(super) fn promoted_topics(&self) -> impl Iterator<Item = &TopicStatus> {
        self.observation
            .status
            .topics
            .iter()
            .filter(|topic| topic.cutover() != Some(Cutover::Failover))
    }

    /// Reports the promoted partitions whose source has received records since.
    pub(super) async fn find_late_writes(&self, source: &Client, history: &History) -> Result<Vec<Finding>> {
        let promoted = || self.promoted_topics().filter(|topic| topic.entry.state.is_stopped());
        let mut partitions = partitions_of(promoted());
        for topic in promoted() {
            partitions.extend(self.source_topics.find_added_partitions(topic));
        }
        let ends = Offsets::list_log_ends(source, &partitions).await?;
        let mut late_writes = Vec::new();
        let mut reversed = None;
        for topic in promoted() {
            let mut problems = topic.check_partitions(|status| check_unwritten(topic, status, &ends, history).err());
            for partition in self.source_topics.find_added_partitions(topic) {
                problems.extend(check_empty(&partition, &ends));
            }
            if !problems.is_empty() && reversed.is_none() {
                reversed = Some(Box::pin(reversal::find_reversed_topics(source)).await);
            }
            // The later records of a reversed topic were copied from this cluster.
            if !reversed.as_ref().is_some_and(|ids| ids.contains(&topic.entry.topic_id)) {
                late_writes.extend(problems);
            }
        }
        Ok(late_writes)
    }
}

/// Adds the stored holes and gaps to the reports, because a leader that has only stopped a partition may not have loaded them.
/// An acknowledgement proves nothing, so those gaps count too.
fn apply_history(topic: &mut TopicStatus, history: &History) {
    let entry = &topic.entry;
    for status in &mut topic.partitions {
        let stored = history
            .partition(entry.partition_key(status.partition))
            .unwrap_or_default();
        if let Ok(report) = &mut status.report {
            let is_history_lost = !entry.state.is_active() && stored.progress.is_none();
            report.has_holes |= stored.has_holes || is_history_lost;
            report.may_lack_marker |= stored.may_lack_marker || is_history_lost;
            report.progress = report.progress.or(stored.progress);
            report
                .gaps
                .extend(report.acknowledged_gaps.drain(..).chain(stored.gaps));
            report.gaps.retain(|gap| gap.end_offset > report.log_start_offset);
            report.gaps.sort_by_key(|gap| gap.start_offset);
            report.gaps.dedup();
        }
    }
}

/// Adds the checks that a topic's promotion has left unproven. Each of its partitions stores the same list.
fn add_earlier_differences(checklist: &mut Checklist, topic: &TopicStatus, history: &History) {
    let stored = history.partition(topic.entry.partition_key(0)).unwrap_or_default();
    for check in stored
        .cutover
        .and_then(|point| point.unproven)
        .unwrap_or(Check::ALL.to_vec())
    {
        let message = format!(
            "the topic was promoted earlier, without a proof of its {}",
            check.title()
        );
        checklist.add(
            check,
            [Finding::new(FindingKind::NotCompared, message).for_topic(&topic.entry.name)],
        );
    }
}

fn check_state(topic: &TopicStatus) -> Option<Finding> {
    let message = match topic.entry.state {
        TopicState::Paused => "the topic is paused; resume it first",
        TopicState::Stopping(Cutover::Failover) => {
            "a failover has started, so records may be missing; repeat failover to finish it"
        }
        TopicState::Stopped(Cutover::Failover) => "the topic was failed over, so records may be missing",
        _ => return None,
    };
    Some(Finding::new(FindingKind::State, message).for_topic(&topic.entry.name))
}

/// Returns a gap whose records the source has, because a new leader had not deleted them. No client of the source can read
/// the records of any other gap.
fn find_gap(topic: &TopicStatus, status: &PartitionStatus, starts: &Offsets, history: &History) -> Option<Finding> {
    if let Err(message) = history.partition(topic.entry.partition_key(status.partition)) {
        return Some(Finding::new(FindingKind::Gap, message));
    }
    let start = starts
        .get(&TopicPartition::new(&topic.entry.name, status.partition), "source")
        .ok()?;
    let gap = status
        .report
        .as_ref()
        .ok()?
        .gaps
        .iter()
        .find(|gap| gap.end_offset > gap.start_offset.max(start))?;
    let message = format!(
        "the copy lacks offsets {} to {}, which the source has. Promote with --accept-gaps, or {RECOPY_REMEDY}",
        gap.start_offset.max(start),
        gap.end_offset - 1
    );
    Some(Finding::new(FindingKind::Gap, message))
}

fn check_complete(topic: &TopicStatus, status: &PartitionStatus, offsets: [&Offsets; 4]) -> Result<(), Finding> {
    let partition = TopicPartition::new(&topic.entry.name, status.partition);
    let [start, stable, end, log_end] = offsets.map(|offsets| offsets.get(&partition, "source"));
    start?;
    let end = SourceEnd {
        high_watermark: end?,
        last_stable_offset: stable?,
        log_end_offset: log_end?,
    };
    status.check_complete(end).map_or(Ok(()), Err)
}

/// Checks that the source still ends at the promoted offset, unless it no longer has the partition.
fn check_unwritten(
    topic: &TopicStatus,
    status: &PartitionStatus,
    ends: &Offsets,
    history: &History,
) -> Result<(), Finding> {
    let partition = TopicPartition::new(&topic.entry.name, status.partition);
    if ends.is_absent(&partition) {
        return Ok(());
    }
    let stored = history.partition(topic.entry.partition_key(status.partition));
    let point = stored
        .map_err(|message| Finding::new(FindingKind::Unknown, message))?
        .cutover;
    let promoted = point
        .ok_or_else(|| Finding::new(FindingKind::Unknown, "the promoted offset is not recorded"))?
        .end_offset;
    let end = ends.get(&partition, "source")?;
    if end == promoted {
        return Ok(());
    }
    let message = format!(
        "the partition was promoted at offset {promoted}, but the source now ends at {end}; stop its producers, and produce \
         the later records again, unless a reverse mirror has copied them from this cluster"
    );
    Err(Finding::new(FindingKind::SourceWritten, message))
}

/// Checks that a partition that the source has added since the promotion has received no record.
fn check_empty(partition: &TopicPartition, ends: &Offsets) -> Option<Finding> {
    let finding = match ends.get(partition, "source") {
        Ok(0) => return None,
        Ok(end) => {
            let message = format!(
                "the source added the partition after the promotion, and it now ends at {end}; stop its producers, and \
                 produce its records again"
            );
            Finding::new(FindingKind::SourceWritten, message)
        }
        Err(finding) => finding,
    };
    Some(finding.for_partition(&partition.topic, partition.partition.0))
}
