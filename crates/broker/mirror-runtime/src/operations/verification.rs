//! Reads both clusters and compares the offsets that both still have. Every other offset is reported as not compared.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::{StreamExt, stream};
use klamm_client::{Client, ClientError, EARLIEST_TIMESTAMP, IsolationLevel, LATEST_TIMESTAMP, LeaderCache};
use klamm_mirror::PartitionState;
use klamm_mirror::batch::ProducerIdMapping;
use klamm_mirror::comparison::{Compaction, Comparison, ComparisonError};
use klamm_mirror::status::{
    Finding, FindingKind, ListedOffsets, MirrorStatus, PartitionStatus, RECOPY_REMEDY, TopicStatus, find_losses,
};
use klamm_types::{ErrorCode, TopicPartition};

use super::destination::{Destination, names_of};

use super::partition_reader::{FetchTurns, PartitionReader};
use super::source_topics::{Offsets, SourceTopics, partitions_of};
use super::{ComparisonScope, CutoverRequest, OperationError, Outcome, Result, Selection, new_topics, topic_configs};

#[derive(Clone, Debug, Default)]
pub struct Verification {
    /// The differences and errors as problems, and the offsets that were not compared as notes.
    pub outcome: Outcome,
    pub compared_records: u64,
}

/// The result of a promotion's comparison.
#[derive(Default)]
pub(super) struct RecordProof {
    pub(super) problems: Vec<Finding>,
    /// The partitions that are not proven to equal the source.
    pub(super) differences: Vec<Finding>,
    pub(super) has_read_records: bool,
}

struct Verifier<'a> {
    source: Side<'a>,
    mirror: Side<'a>,
    mapping: ProducerIdMapping,
    cleanup_policies: BTreeMap<String, String>,
    /// The source's offsets at the mirror's start time, if it has one.
    start_offsets: Option<Offsets>,
    /// The partitions that were already being copied when the offsets were listed.
    started: BTreeSet<TopicPartition>,
}

/// The logs of one cluster when the verification started.
struct Side<'a> {
    name: &'static str,
    client: &'a Client,
    turns: FetchTurns,
    leaders: LeaderCache,
    starts: Offsets,
    ends: Offsets,
}

/// The verification of one partition.
struct Job {
    partition: TopicPartition,
    comparison: Comparison,
    has_holes: bool,
    /// Whether the leader could not prove that the source continued the copy.
    is_discontinuous: bool,
    may_lack_marker: bool,
    findings: Vec<Finding>,
}

pub(super) async fn verify(
    destination: &Destination,
    source: &Client,
    selection: &Selection,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Verification> {
    let (earlier, expected) = Box::pin(new_topics::wait_for_copies(destination, source, selection, None)).await?;
    let verifier = Box::pin(Verifier::new(destination, source, &earlier.status, selection)).await?;
    // Only the reports that are read after the offsets have all gaps and holes up to those offsets.
    let mut observation = destination.observe(selection).await?;
    let mut source_topics = SourceTopics::read(source, &observation.status.mirror.definition, selection).await?;
    // Like later records, the topics that are newer than the offsets are not compared.
    let listed = BTreeSet::from_iter(names_of(&earlier.status.topics));
    let mut newer = std::mem::take(&mut source_topics.matching);
    newer.extend(names_of(&observation.status.topics));
    newer.retain(|name| !expected.contains(name) && !listed.contains(name));
    source_topics.matching = expected;
    observation
        .status
        .topics
        .retain(|topic| listed.contains(topic.entry.name.as_str()));
    let status = &observation.status;
    let mut problems = source_topics.find_missing(&observation);
    selection.require_match(status.topics.len() + problems.len())?;
    for topic in &status.topics {
        problems.extend(source_topics.check_topic(topic));
        problems.extend(topic.check_partitions(|partition| {
            find_losses(&topic.entry, partition, verifier.listed_offsets(topic, partition))
        }));
    }
    let (mut verification, doubts) = verifier.run(verifier.plan(&status.topics), progress).await;
    verification.outcome.problems.extend(reject_doubts(&doubts));
    verification.outcome.problems.extend(problems);
    let note = Finding::new(
        FindingKind::NotCompared,
        "the topic was created after the comparison started",
    );
    verification
        .outcome
        .notes
        .extend(newer.iter().map(|name| note.clone().for_topic(name)));
    verification.outcome.topics = names_of(&status.topics);
    Ok(verification)
}

/// Compares the read-only partitions in the request's scope with their idle source.
pub(super) async fn prove_records(
    destination: &Destination,
    source: &Client,
    status: &MirrorStatus,
    request: &CutoverRequest,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<RecordProof> {
    let scope = request.comparison;
    let verifier = Box::pin(Verifier::new(destination, source, status, &Selection::default())).await?;

    let mut jobs = verifier.plan(status.read_only_topics());
    let mut proof = RecordProof::default();
    jobs.retain(|job| {
        scope == ComparisonScope::All || job.is_discontinuous || job.comparison.compaction != Compaction::Never
    });
    if scope == ComparisonScope::None {
        let message = "the copy may show deleted keys or aborted records, because the comparison was skipped";
        proof
            .differences
            .extend(jobs.iter().map(|job| job.describe_doubt(message)));
        return Ok(proof);
    }
    proof.has_read_records = !jobs.is_empty();
    let (verification, doubts) = verifier.run(jobs, progress).await;
    proof.problems = verification.outcome.problems;
    if request.accepts_gaps {
        proof.differences = doubts;
    } else {
        proof.problems.extend(reject_doubts(&doubts));
    }
    Ok(proof)
}

fn reject_doubts(doubts: &[Finding]) -> impl Iterator<Item = Finding> {
    doubts.iter().map(|doubt| Finding {
        kind: FindingKind::Unknown,
        message: format!("{}. Promote with --accept-gaps, or {RECOPY_REMEDY}", doubt.message),
        ..doubt.clone()
    })
}

/// Compares the last offset of each read-only partition, and returns the problems.
pub(super) async fn verify_ends(
    destination: &Destination,
    source: &Client,
    status: &MirrorStatus,
) -> Result<Vec<Finding>> {
    let verifier = Box::pin(Verifier::new(destination, source, status, &Selection::default())).await?;
    let mut jobs = verifier.plan(status.read_only_topics());
    for job in &mut jobs {
        let Range { start, end } = job.comparison.remaining();
        job.comparison.select(start.max(end.saturating_sub(1))..end);
    }
    let (verification, _) = verifier.run(jobs, &mut |_, _| {}).await;
    Ok(verification.outcome.problems)
}

impl<'a> Verifier<'a> {
    async fn new(
        destination: &'a Destination,
        source: &'a Client,
        status: &MirrorStatus,
        selection: &Selection,
    ) -> Result<Self> {
        let definition = &status.mirror.definition;
        let source_leaders = SourceTopics::read(source, definition, selection).await?.leaders;
        let names: Vec<&str> = status.topics.iter().map(|topic| topic.entry.name.as_str()).collect();
        let cleanup_policies = topic_configs::describe(destination.store.cluster(), &names, "cleanup.policy").await?;
        let local = destination.describe(names).await?;
        let mapping = ProducerIdMapping::new(&definition.source_cluster_id, &local.cluster_id);
        let mapping = mapping
            .ok_or_else(|| OperationError::Rejected("both clusters have the same producer ID tag".to_owned()))?;
        let partitions = partitions_of(&status.topics);
        // The mirror is read first, so that it can end after the source only if the source has lost records.
        let mirror = Side::read("destination", &destination.client, local.topics, &partitions).await?;
        let source = Side::read("source", source, source_leaders, &partitions)
            .await
            .map_err(OperationError::Source)?;
        let mut start_offsets = None;
        if let Some(time) = definition.start_time_ms {
            start_offsets = Some(
                list(source.client, &partitions, time)
                    .await
                    .map_err(OperationError::Source)?,
            );
        }
        Ok(Self {
            source,
            mirror,
            mapping,
            cleanup_policies,
            start_offsets,
            started: find_started(&status.topics),
        })
    }

    fn plan<'t>(&self, topics: impl IntoIterator<Item = &'t TopicStatus>) -> Vec<Job> {
        let mut jobs = Vec::new();
        for topic in topics {
            let policy = self.cleanup_policies.get(topic.entry.name.as_str());
            let is_compacted = policy.is_some_and(|policy| policy.contains("compact"));
            for status in &topic.partitions {
                let compaction = if is_compacted {
                    Compaction::Enabled
                } else if status.has_holes() {
                    Compaction::Earlier
                } else {
                    Compaction::Never
                };
                // A leader that reports no progress has not loaded its history, or has lost it.
                let report = status.report.as_ref().ok().filter(|report| report.progress.is_some());
                let mut job = Job {
                    partition: TopicPartition::new(&topic.entry.name, status.partition),
                    comparison: Comparison::new(self.mapping, compaction),
                    has_holes: status.has_holes(),
                    is_discontinuous: status
                        .report
                        .iter()
                        .flat_map(|report| &report.gaps)
                        .any(|gap| gap.start_offset == gap.end_offset),
                    may_lack_marker: report.is_none_or(|report| report.may_lack_marker),
                    findings: Vec::new(),
                };
                let result = self.choose_offsets(&mut job, topic.entry.state.is_active());
                job.findings.extend(result.err());
                jobs.push(job);
            }
        }
        jobs
    }

    /// Returns `None` after an error, which `choose_offsets` reports.
    fn listed_offsets(&self, topic: &TopicStatus, status: &PartitionStatus) -> Option<ListedOffsets> {
        let partition = TopicPartition::new(&topic.entry.name, status.partition);
        Some(ListedOffsets {
            copy_end: self.mirror.offsets(&partition).ok()?.end,
            source_start: self.source.offsets(&partition).ok()?.start,
        })
    }

    /// Selects the offsets that both logs have. `is_active` is whether the topic's cutover has not started.
    fn choose_offsets(&self, job: &mut Job, is_active: bool) -> Result<(), Finding> {
        let source = self.source.offsets(&job.partition)?;
        let mirror = self.mirror.offsets(&job.partition)?;
        let end = source.end.min(mirror.end);
        let mut start = source.start;
        job.skip(mirror.start..start.min(end), "the source no longer has them");
        if job.has_holes && mirror.start < start {
            job.findings.push(Finding::new(
                FindingKind::NotCompared,
                "the offsets that only the copy has may show deleted keys or aborted records",
            ));
        }
        let policy = self.cleanup_policies.get(job.partition.topic.as_str());
        let is_compact_only = policy.is_some_and(|policy| policy.contains("compact") && !policy.contains("delete"));
        if let Some(offsets) = self.start_offsets.as_ref().filter(|_| !is_compact_only)
            && !offsets.has_error(&job.partition, ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT)
        {
            let mut first = Some(offsets.get(&job.partition, "source")?)
                .filter(|offset| *offset >= 0)
                .unwrap_or(end);
            // The copy starts earlier for records without timestamps. Its log start shows that once the leader has set it.
            if self.started.contains(&job.partition) {
                first = first.min(mirror.start);
            }
            job.skip(start..first, "they precede the mirror's start time");
            start = start.max(first);
        }
        job.skip(start..mirror.start.min(end), "the mirror no longer has them");
        job.comparison.select(start.max(mirror.start)..end);
        if is_active && mirror.end <= source.end {
            job.skip(end.max(source.start)..source.end, "they are not copied yet");
        } else if !is_active && source.end <= mirror.end {
            job.skip(end..mirror.end, "they were written after the cutover");
        } else {
            let message = format!(
                "the copy ends at offset {}, and the source at {}",
                mirror.end, source.end
            );
            return Err(Finding::new(FindingKind::Difference, message));
        }
        Ok(())
    }

    /// Returns the result, and the transactions whose outcome is in doubt.
    async fn run(&self, jobs: Vec<Job>, progress: &mut dyn FnMut(u64, u64)) -> (Verification, Vec<Finding>) {
        let total = jobs.iter().map(Job::remaining_count).fold(0, u64::saturating_add);
        let progress = RefCell::new(progress);
        let advance = &|offsets| (progress.borrow_mut())(offsets, total);
        let comparisons = stream::iter(jobs).map(|mut job| async move {
            let result = Box::pin(self.compare(&mut job, advance)).await;
            job.findings.extend(result.err());
            job
        });
        let mut verification = Verification::default();
        let mut doubts = Vec::new();
        let mut finished = comparisons.buffered(CONCURRENT_PARTITIONS_MAX);
        while let Some(job) = finished.next().await {
            verification.compared_records += job.comparison.equal_records;
            if let Some(offset) = job.find_unproven_commit() {
                doubts.push(job.describe_doubt(&format!(
                    "the transaction at offset {offset} may have another outcome than on the source, which may have \
                     compacted its marker before it was copied, so read_committed consumers may receive aborted records"
                )));
            }
            for finding in job.findings {
                let outcome = &mut verification.outcome;
                let findings = if finding.kind == FindingKind::NotCompared {
                    &mut outcome.notes
                } else {
                    &mut outcome.problems
                };
                findings.push(finding.for_partition(&job.partition.topic, job.partition.partition.0));
            }
        }
        (verification, doubts)
    }

    /// Compares a partition up to its first difference.
    async fn compare(&self, job: &mut Job, advance: &dyn Fn(u64)) -> Result<(), Finding> {
        loop {
            self.compare_once(job, advance).await?;
            if !job.comparison.start_next_pass() {
                return self.check_unmatched(job).await;
            }
        }
    }

    async fn compare_once(&self, job: &mut Job, advance: &dyn Fn(u64)) -> Result<(), Finding> {
        let partition = job.partition.clone();
        let mut source = PartitionReader::new(self.source.client, &self.source.turns, &self.source.leaders, &partition);
        let mut mirror = PartitionReader::new(self.mirror.client, &self.mirror.turns, &self.mirror.leaders, &partition);
        while !job.comparison.remaining().is_empty() {
            let before = job.remaining_count();
            self.source.refill(&mut source, job).await?;
            self.mirror.refill(&mut mirror, job).await?;
            job.comparison
                .advance(source.batches(), mirror.batches())
                .map_err(|error| match error {
                    ComparisonError::Unreadable { .. } => Finding::new(FindingKind::Unknown, error.to_string()),
                    _ => Finding::new(FindingKind::Difference, error.to_string()),
                })?;
            advance(before - job.remaining_count());
        }
        Ok(())
    }

    /// Reports the records of a compacted topic that only one side has.
    async fn check_unmatched(&self, job: &Job) -> Result<(), Finding> {
        let unmatched = job.comparison.unmatched_records;
        let (kind, reason) = match job.comparison.find_unexplained() {
            None if unmatched == 0 => return Ok(()),
            None => (FindingKind::NotCompared, "compaction has removed them from one side"),
            Some(error) if self.has_reached_both_ends(job).await? => {
                let message = format!(
                    "{error}, so its key has another value in the mirror, which has missed a record, a tombstone or a \
                     transaction marker; if a second run confirms this, {RECOPY_REMEDY}"
                );
                return Err(Finding::new(FindingKind::Difference, message));
            }
            Some(_) => (
                FindingKind::Unknown,
                "only one side of the compacted topic has them; to check for missed tombstones, repeat the command while \
                 the source is idle",
            ),
        };
        Err(Finding::new(
            kind,
            format!("{unmatched} records were not compared, because {reason}"),
        ))
    }

    async fn has_reached_both_ends(&self, job: &Job) -> Result<bool, Finding> {
        for side in [&self.source, &self.mirror] {
            let ends = list(side.client, std::slice::from_ref(&job.partition), LATEST_TIMESTAMP).await;
            let ends = ends.map_err(|error| {
                Finding::new(
                    FindingKind::Unknown,
                    format!("cannot list the offsets on the {}: {error}", side.name),
                )
            })?;
            if ends.get(&job.partition, side.name)? != job.comparison.remaining().end {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl<'a> Side<'a> {
    async fn read(
        name: &'static str,
        client: &'a Client,
        leaders: LeaderCache,
        partitions: &[TopicPartition],
    ) -> Result<Self, ClientError> {
        let starts = list(client, partitions, EARLIEST_TIMESTAMP).await?;
        let ends = list(client, partitions, LATEST_TIMESTAMP).await?;
        Ok(Self {
            name,
            client,
            leaders,
            turns: FetchTurns::default(),
            starts,
            ends,
        })
    }

    fn offsets(&self, partition: &TopicPartition) -> Result<Range<i64>, Finding> {
        Ok(self.starts.get(partition, self.name)?..self.ends.get(partition, self.name)?)
    }

    /// Fetches until `reader` has the job's next offset, or skips the offsets that this side has removed.
    async fn refill(&self, reader: &mut PartitionReader<'_>, job: &mut Job) -> Result<(), Finding> {
        let Range { start, end } = job.comparison.remaining();
        let unreadable = |reason: &dyn std::fmt::Display| {
            Finding::new(
                FindingKind::Unknown,
                format!("cannot read offset {start} on the {}: {reason}", self.name),
            )
        };
        let mut backoff = self.client.backoff();
        let mut fetches = 0;
        while start < end && job.comparison.has_consumed(reader.batches()) {
            if fetches == EMPTY_FETCHES_MAX && job.comparison.compaction == Compaction::Enabled {
                let message = format!(
                    "offsets {start} to {} were not compared, because the {} returns no records for them",
                    end - 1,
                    self.name
                );
                return Err(Finding::new(FindingKind::Unknown, message));
            } else if fetches == EMPTY_FETCHES_MAX {
                return Err(unreadable(&"the leader returns no records"));
            } else if fetches > 0 {
                backoff.wait().await;
            }
            fetches += 1;
            let Err(error) = reader.fetch(start).await else {
                continue;
            };
            if error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE)
                && let Ok(starts) = list(self.client, std::slice::from_ref(&job.partition), EARLIEST_TIMESTAMP).await
                && let Ok(log_start) = starts.get(&job.partition, self.name)
                && log_start > start
            {
                job.skip(start..log_start.min(end), "they expired during the comparison");
                job.comparison.select(log_start..end);
                break;
            }
            return Err(unreadable(&error));
        }
        Ok(())
    }
}

impl Job {
    fn describe_doubt(&self, message: &str) -> Finding {
        Finding::new(FindingKind::NotCompared, message).for_partition(&self.partition.topic, self.partition.partition.0)
    }

    fn skip(&mut self, offsets: Range<i64>, reason: &str) {
        if !offsets.is_empty() {
            let message = format!(
                "offsets {} to {} were not compared, because {reason}",
                offsets.start,
                offsets.end - 1
            );
            self.findings.push(Finding::new(FindingKind::NotCompared, message));
        }
    }

    /// Returns `None` if the comparison has found another problem. Compaction after the copying leaves the same logs
    /// as a missed marker, so only the leader's check distinguishes them.
    fn find_unproven_commit(&self) -> Option<i64> {
        let has_only_notes = self
            .findings
            .iter()
            .all(|finding| finding.kind == FindingKind::NotCompared);
        self.comparison
            .find_unproven_commit()
            .filter(|_| self.may_lack_marker && has_only_notes)
    }

    fn remaining_count(&self) -> u64 {
        let offsets = self.comparison.remaining();
        offsets.end.saturating_sub(offsets.start).max(0).unsigned_abs()
    }
}

fn find_started(topics: &[TopicStatus]) -> BTreeSet<TopicPartition> {
    let mut started = BTreeSet::new();
    for topic in topics {
        let reports = topic.partitions.iter().flat_map(|status| &status.report);
        let mirroring = reports.filter(|report| report.state == PartitionState::Mirroring);
        started.extend(mirroring.map(|report| TopicPartition::new(&topic.entry.name, report.partition)));
    }
    started
}

async fn list(client: &Client, partitions: &[TopicPartition], timestamp: i64) -> Result<Offsets, ClientError> {
    Offsets::list(client, partitions, timestamp, IsolationLevel::ReadUncommitted).await
}

const CONCURRENT_PARTITIONS_MAX: usize = 8;
/// A fetch is empty after the last record of a compacted log, and while remote storage is slow.
const EMPTY_FETCHES_MAX: u32 = 6;
