//! Promotes topics after proving that they lack no record of the source.
//!
//! Klamm cannot fence the source's producers, and stopping cannot be undone. The proof must therefore hold twice, with
//! unchanged source ends, before the topics stop. It is repeated once they have stopped, and the ends are read a last time
//! when they are writable.
//!
//! Equal ends do not show a tombstone or marker that was compacted before it was copied, and no config proves that there was
//! none. Such partitions are compared record by record before the topics stop.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join;
use klamm_client::{Client, EARLIEST_TIMESTAMP, IsolationLevel, LATEST_TIMESTAMP};
use klamm_io::time;
use klamm_mirror::status::{Finding, FindingKind, PartitionStatus, SourceEnd, TopicStatus};
use klamm_mirror::{Cutover, CutoverPoint, Entry, History, Record, TopicState};
use klamm_types::TopicPartition;

use super::destination::{Destination, Observation, names_of};
use super::doubt::{Doubt, describe_doubts};
use super::source_topics::{Offsets, SourceTopics, partitions_of};
use super::{CutoverRequest, OperationError, Outcome, Result, cutover, reversal, topic_configs, verification};
use crate::store::HistoryReader;
use crate::sync::MirrorSync;

struct Promotion<'a> {
    destination: &'a Destination,
    source: &'a Client,
    request: &'a CutoverRequest,
    history: HistoryReader,
    progress: &'a mut dyn FnMut(u64, u64),
    /// The partitions that this promotion or an earlier one has not proven to equal the source.
    uncompared: BTreeMap<TopicPartition, Doubt>,
}

/// One comparison of the selected topics with the source.
struct Proof {
    observation: Observation,
    /// The source's high watermarks of the read-only topics.
    ends: Offsets,
    problems: Vec<Finding>,
    /// The start time, the accepted gaps, and the topics that were failed over.
    exceptions: Vec<Finding>,
    /// The notes of the metadata sync that preceded the comparison.
    notes: Vec<Finding>,
}

pub(super) async fn promote(
    destination: &Destination,
    source: &Client,
    request: &CutoverRequest,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Outcome> {
    let mut promotion = Promotion {
        destination,
        source,
        request,
        history: HistoryReader::default(),
        progress,
        uncompared: BTreeMap::new(),
    };
    let mut proof = Box::pin(promotion.wait_for_proof()).await?;
    if Box::pin(promotion.prove_records(&mut proof)).await? && proof.problems.is_empty() {
        // The comparison may have taken hours.
        let compared_ends = proof.ends;
        proof = Box::pin(promotion.wait_for_proof()).await?;
        proof.require_ends(&compared_ends);
    }
    let mut outcome = Outcome::rejected(proof.problems.clone());
    if outcome.problems.is_empty() && !request.is_dry_run {
        proof = Box::pin(promotion.stop(proof)).await?;
        outcome = Box::pin(promotion.finish(&proof)).await?;
    } else if outcome.problems.is_empty() {
        outcome.topics = proof.promoted_topics();
    }
    proof.exceptions.extend(describe_doubts(&promotion.uncompared));
    outcome.is_proven = outcome.problems.is_empty() && proof.exceptions.is_empty();
    outcome.notes.extend(proof.notes);
    outcome.notes.splice(..0, proof.exceptions);
    Ok(outcome)
}

impl Promotion<'_> {
    /// Waits until the copy is complete, the source is idle and the metadata sync works.
    async fn wait_for_proof(&mut self) -> Result<Proof> {
        let deadline = self.destination.start_wait();
        loop {
            let mut proof = Box::pin(self.prove()).await?;
            let names = names_of(proof.observation.status.read_only_topics());
            if proof.problems.is_empty() && !names.is_empty() {
                topic_configs::check_permission(self.destination.store.cluster(), &names).await?;
                let (synced, ()) = join(self.sync(&proof), time::sleep(IDLE_TIME_MIN)).await;
                let earlier_ends = proof.ends;
                proof = Box::pin(self.prove()).await?;
                proof.problems.extend(synced.problems);
                proof.notes = synced.notes;
                proof.require_ends(&earlier_ends);
            }
            let can_pass = proof
                .problems
                .iter()
                .all(|problem| PASSING_PROBLEMS.contains(&problem.kind));
            if proof.problems.is_empty() || !can_pass || !self.destination.sleep_before(deadline).await {
                return Ok(proof);
            }
        }
    }

    /// Adds the comparison of records to a proof without problems. Returns whether it has read any.
    async fn prove_records(&mut self, proof: &mut Proof) -> Result<bool> {
        let status = &proof.observation.status;
        if !proof.problems.is_empty() || status.read_only_topics().next().is_none() {
            return Ok(false);
        }
        let records =
            verification::prove_records(self.destination, self.source, status, self.request, &mut *self.progress)
                .await?;
        proof.problems = records.problems;
        self.uncompared.extend(records.uncompared);
        // A start time is already an exception.
        if proof.problems.is_empty() && status.mirror.definition.start_time_ms.is_none() {
            proof.problems = Box::pin(self.compare_starts(partitions_of(status.read_only_topics()))).await?;
        }
        Ok(records.has_read_records)
    }

    /// Collects the partitions whose copy has expired records that the source still has. Returns the failed lookups.
    async fn compare_starts(&mut self, partitions: Vec<TopicPartition>) -> Result<Vec<Finding>> {
        let list = |client| Offsets::list(client, &partitions, EARLIEST_TIMESTAMP, IsolationLevel::ReadUncommitted);
        let copies = list(&self.destination.client).await?;
        let sources = list(self.source).await.map_err(OperationError::Source)?;
        let mut problems = Vec::new();
        for partition in partitions {
            match (sources.get(&partition, "source"), copies.get(&partition, "destination")) {
                (Ok(start), Ok(end)) if start < end => {
                    self.uncompared
                        .entry(partition)
                        .or_insert(Doubt::ExpiredOnMirror { start, end });
                }
                (Ok(_), Ok(_)) => {}
                (Err(error), _) | (_, Err(error)) => {
                    problems.push(error.for_partition(&partition.topic, partition.partition.0));
                }
            }
        }
        Ok(problems)
    }

    /// Stops the copying, and proves the topics again.
    async fn stop(&mut self, before: Proof) -> Result<Proof> {
        let topics: Vec<&TopicStatus> = before.observation.status.read_only_topics().collect();
        if topics.is_empty() {
            return Ok(before);
        }
        self.destination
            .set_state(
                &before.observation.state,
                &topics,
                TopicState::Stopping(Cutover::Promotion),
            )
            .await?;
        let (observation, unstopped) = self
            .destination
            .wait_for(&self.request.selection, cutover::check_stopped)
            .await?;
        let mut proof = Box::pin(self.compare(observation)).await?;
        if !unstopped.is_empty() {
            proof.problems = unstopped;
        }
        // Equal ends prove nothing if a leader may have aborted a transaction, because its marker also takes an offset.
        let may_have_aborted = proof.ends != before.ends || topics.iter().any(|topic| !topic.entry.state.is_active());
        if proof.problems.is_empty() && may_have_aborted {
            proof.problems = Box::pin(verification::verify_ends(
                self.destination,
                self.source,
                &proof.observation.status,
            ))
            .await?;
        }
        if proof.ends != before.ends {
            Box::pin(self.prove_records(&mut proof)).await?;
        }
        Ok(proof)
    }

    /// Syncs the metadata a last time, and makes the topics writable if `proof` holds.
    async fn finish(&mut self, proof: &Proof) -> Result<Outcome> {
        if !proof.problems.is_empty() {
            return Ok(Outcome::rejected(proof.problems.clone()));
        }
        let mut outcome = Outcome::default();
        outcome.add_findings(self.sync(proof).await);
        if !outcome.problems.is_empty() {
            return Ok(outcome);
        }
        let records = proof.cutover_records(&self.uncompared, self.destination.store.cluster().wall_ms());
        Box::pin(self.destination.store.append(&records)).await?;
        let closed = self
            .request
            .selection
            .is_whole_mirror()
            .then_some(Entry::Closed(proof.observation.status.mirror.id));
        self.destination
            .write(&proof.observation.state, closed.as_slice())
            .await?;
        // The sync may have saved another max.message.bytes, so the entries are read again.
        let latest = self.destination.observe(&self.request.selection).await?;
        let was_proven = |topic: &&TopicStatus| {
            let earlier = proof.observation.state.topic(topic.entry.topic_id).entry();
            earlier.is_some_and(|earlier| earlier.state == topic.entry.state)
        };
        let topics: Vec<&TopicStatus> = latest.status.topics.iter().filter(was_proven).collect();
        cutover::make_writable(self.destination, &latest.state, &topics, Cutover::Promotion).await?;
        outcome.topics = names_of(
            topics
                .into_iter()
                .filter(|topic| topic.cutover() == Some(Cutover::Promotion)),
        );
        outcome.problems = Box::pin(self.check_afterwards(proof))
            .await
            .unwrap_or_else(|error| vec![error.into()]);
        Box::pin(cutover::wait_until_writable(
            self.destination,
            &self.request.selection,
            &mut outcome,
        ))
        .await;
        Ok(outcome)
    }

    /// Checks that the source is unchanged, and that no other command or new topic has interfered.
    async fn check_afterwards(&mut self, before: &Proof) -> Result<Vec<Finding>> {
        let mut after = self.prove().await?;
        if after.exceptions.len() > before.exceptions.len()
            || after.observation.status.read_only_topics().next().is_some()
        {
            after.problems.push(Finding::new(
                FindingKind::State,
                "the mirror changed during the promotion; check its status",
            ));
        }
        let history = self.history.history();
        let topics = after.observation.status.topics.iter();
        let promoted: Vec<&TopicStatus> = topics
            .filter(|topic| topic.entry.state == TopicState::Stopped(Cutover::Promotion))
            .collect();
        let ends = self
            .list_ends(
                &partitions_of(promoted.iter().copied()),
                IsolationLevel::ReadUncommitted,
            )
            .await?;
        let mut reversed = None;
        for topic in promoted {
            let problems = topic.check_partitions(|status| check_unwritten(topic, status, &ends, history).err());
            if !problems.is_empty() && reversed.is_none() {
                reversed = Some(Box::pin(reversal::find_reversed_topics(self.source)).await);
            }
            // The later records of a reversed topic were copied from this cluster.
            if !reversed.as_ref().is_some_and(|ids| ids.contains(&topic.entry.topic_id)) {
                after.problems.extend(problems);
            }
        }
        Ok(after.problems)
    }

    async fn prove(&mut self) -> Result<Proof> {
        let observation = self.destination.observe(&self.request.selection).await?;
        self.compare(observation).await
    }

    /// Compares an observation with the source. The source is read last, so that its ends are the newer ones.
    async fn compare(&mut self, mut observation: Observation) -> Result<Proof> {
        Box::pin(self.history.catch_up(&self.destination.store)).await?;
        for topic in &mut observation.status.topics {
            self.apply_history(topic);
        }
        let status = &observation.status;
        let history = self.history.history();
        let source_topics = SourceTopics::read(self.source, &status.mirror.definition, &self.request.selection).await?;
        let mut problems = source_topics.find_missing(&observation);
        self.request
            .selection
            .require_match(status.topics.len() + problems.len())?;
        let partitions = partitions_of(status.read_only_topics());
        let stable = self.list_ends(&partitions, IsolationLevel::ReadCommitted).await?;
        let ends = self.list_ends(&partitions, IsolationLevel::ReadUncommitted).await?;
        let has_only_failovers = status
            .topics
            .iter()
            .all(|topic| topic.cutover() == Some(Cutover::Failover));
        let mut exceptions = Vec::new();
        if status.mirror.definition.start_time_ms.is_some() {
            let message = "the mirror was created with --from, so earlier records may be missing";
            exceptions.push(Finding::new(FindingKind::NotCompared, message));
        }
        for topic in &status.topics {
            let is_stopped = topic.entry.state.is_stopped();
            if let Some(finding) = check_state(topic) {
                let findings = if is_stopped && !has_only_failovers {
                    &mut exceptions
                } else {
                    &mut problems
                };
                findings.push(finding);
                continue;
            }
            let findings = if is_stopped || self.request.accepts_gaps {
                &mut exceptions
            } else {
                &mut problems
            };
            findings.extend(topic.check_partitions(|status| find_gaps(topic, status, history)));
            if !is_stopped {
                problems.extend(source_topics.check_topic(topic));
                problems.extend(topic.check_partitions(|status| check_complete(topic, status, &ends, &stable).err()));
            }
        }
        Ok(Proof {
            observation,
            ends,
            problems,
            exceptions,
            notes: Vec::new(),
        })
    }

    /// Adds the stored holes to the reports, because a leader that has only stopped a partition may not have loaded them.
    /// Also collects the partitions that an earlier promotion did not compare.
    fn apply_history(&mut self, topic: &mut TopicStatus) {
        let entry = &topic.entry;
        for status in &mut topic.partitions {
            let stored = self.history.history().partition(entry.partition_key(status.partition));
            let stored = stored.unwrap_or_default();
            if let Ok(report) = &mut status.report {
                let is_history_lost = !entry.state.is_active() && stored.progress.is_none();
                report.has_holes |= stored.has_holes || is_history_lost;
                report.may_lack_marker |= stored.may_lack_marker || is_history_lost;
                report.progress = report.progress.or(stored.progress);
            }
            if entry.state.is_stopped() && stored.cutover.is_some_and(|point| point.is_uncompared) {
                self.uncompared
                    .entry(TopicPartition::new(&entry.name, status.partition))
                    .or_insert(Doubt::EarlierPromotion);
            }
        }
    }

    async fn sync(&self, proof: &Proof) -> Outcome {
        let status = &proof.observation.status;
        let topics = names_of(status.read_only_topics());
        if topics.is_empty() {
            return Outcome::default();
        }
        let sync = MirrorSync::new(self.source, &self.destination.store, &status.mirror);
        if self.request.is_dry_run {
            Box::pin(sync.check_groups(&topics)).await.into()
        } else {
            Box::pin(sync.sync_once(&topics)).await.into()
        }
    }

    async fn list_ends(&self, partitions: &[TopicPartition], isolation: IsolationLevel) -> Result<Offsets> {
        Offsets::list(self.source, partitions, LATEST_TIMESTAMP, isolation)
            .await
            .map_err(OperationError::Source)
    }
}

impl Proof {
    fn require_ends(&mut self, earlier: &Offsets) {
        if self.ends != *earlier {
            let message = "the source is still being written; stop its producers";
            self.problems.push(Finding::new(FindingKind::Lag, message));
        }
    }

    fn promoted_topics(&self) -> Vec<String> {
        names_of(
            self.observation
                .status
                .topics
                .iter()
                .filter(|topic| topic.cutover() != Some(Cutover::Failover)),
        )
    }

    /// Returns the records of the promoted offsets, from which a reversal continues.
    fn cutover_records(&self, uncompared: &BTreeMap<TopicPartition, Doubt>, at_ms: i64) -> Vec<Record> {
        let mut records = Vec::new();
        for topic in self.observation.status.read_only_topics() {
            for report in topic.partitions.iter().flat_map(|status| &status.report) {
                let end_offset = report.high_watermark;
                let point = CutoverPoint {
                    end_offset,
                    source_end_offset: Some(end_offset),
                    is_uncompared: uncompared.contains_key(&TopicPartition::new(&topic.entry.name, report.partition)),
                    at_ms,
                };
                records.push(Record::cutover(topic.entry.partition_key(report.partition), &point));
            }
        }
        records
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

/// Returns the stored gaps, because a leader that has only stopped the partition may not have loaded them.
fn find_gaps(topic: &TopicStatus, status: &PartitionStatus, history: &History) -> Vec<Finding> {
    match (
        history.partition(topic.entry.partition_key(status.partition)),
        &status.report,
    ) {
        (Ok(stored), Ok(report)) if stored.gaps.is_empty() => report.gaps.iter().map(Finding::from).collect(),
        (Ok(stored), _) => stored.gaps.iter().map(Finding::from).collect(),
        (Err(message), _) => vec![Finding::new(FindingKind::Gap, message)],
    }
}

fn check_complete(
    topic: &TopicStatus,
    status: &PartitionStatus,
    ends: &Offsets,
    stable: &Offsets,
) -> Result<(), Finding> {
    let partition = TopicPartition::new(&topic.entry.name, status.partition);
    let end = SourceEnd {
        high_watermark: ends.get(&partition, "source")?,
        last_stable_offset: stable.get(&partition, "source")?,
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

/// The time for which the source's ends must not change.
const IDLE_TIME_MIN: Duration = Duration::from_secs(1);
/// The problems that waiting can resolve.
const PASSING_PROBLEMS: [FindingKind; 4] = [
    FindingKind::Lag,
    FindingKind::OpenTransaction,
    FindingKind::MissingTopic,
    FindingKind::Unknown,
];
