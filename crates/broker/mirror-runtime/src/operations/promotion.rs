//! Promotes topics, and checks that a client that moves sees what it would have seen at the source (decision 42).
//!
//! Klamm cannot fence the source's producers. The ends must therefore match twice, unchanged, before the topics stop. They are
//! compared again once the topics have stopped, and a last time when they are writable. Until then, a failed check cancels the
//! promotion.
//!
//! Equal ends do not show a tombstone or marker that was compacted before it was copied, and no config proves that there was
//! none. Such partitions are compared record by record before the topics stop.

use std::time::Duration;

use futures_util::future::join;
use klamm_client::Client;
use klamm_io::time;
use klamm_mirror::status::{Check, Checklist, Finding, FindingKind, TopicStatus, is_reversing};
use klamm_mirror::sync::{SyncFinding, SyncFindingKind, SyncOutcome};
use klamm_mirror::{Cutover, CutoverPoint, Entry, Record, TopicEntry, TopicState};
use klamm_types::TopicPartition;

use super::destination::{Destination, Observation, names_of};
use super::log_starts::LogStarts;
use super::outcome::convert;
use super::proof::Proof;
use super::{CutoverRequest, Outcome, Result, Selection, cutover, new_topics, topic_configs, verification};
use crate::store::HistoryReader;
use crate::sync::{MirrorSync, PromotionStep};

struct Promotion<'a> {
    destination: &'a Destination,
    source: &'a Client,
    request: &'a CutoverRequest,
    history: HistoryReader,
    progress: &'a mut dyn FnMut(u64, u64),
    /// The result of the last metadata sync.
    synced: SyncOutcome,
    /// The differences that the comparison of records has not ruled out.
    record_differences: Vec<Finding>,
    /// Whether the request that stops the copying was sent, and is not known to have been applied.
    is_stop_in_flight: bool,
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
        synced: SyncOutcome::default(),
        record_differences: Vec::new(),
        is_stop_in_flight: false,
    };
    let checked = Box::pin(promotion.check()).await;
    let (proof, starts) = match checked {
        Ok(checked) => checked,
        Err(error) => return Ok(promotion.reject(Outcome::rejected(vec![error.into()])).await),
    };
    let checklist = promotion.build_checklist(&proof, &starts);
    let records = build_cutover_records(&proof, &starts, &checklist, destination.store.cluster().wall_ms());
    let mut outcome = Outcome {
        topics: Vec::new(),
        problems: proof.problems.clone(),
        notes: starts
            .notes
            .into_iter()
            .chain(promotion.synced.notes.drain(..).map(convert))
            .chain(describe_earlier_promotions(&proof))
            .collect(),
        checklist: Some(checklist),
    };
    if !outcome.problems.is_empty() {
        return Ok(promotion.reject(outcome).await);
    }
    if request.is_dry_run {
        outcome.topics = names_of(proof.promoted_topics());
        let late_writes = Box::pin(proof.find_late_writes(source, promotion.history.history())).await?;
        report_late_writes(&proof, late_writes, &mut outcome);
    } else {
        Box::pin(destination.store.append(&records)).await?;
        Box::pin(promotion.finish(&proof, &mut outcome)).await?;
    }
    Ok(outcome)
}

/// Resumes the selected topics whose promotion is unfinished. It needs no source.
///
/// If the request that starts a promotion `may_be_in_flight`, the topics that still copy get a new revision, which overtakes it.
pub(super) async fn cancel(
    destination: &Destination,
    selection: &Selection,
    may_be_in_flight: bool,
) -> Result<Outcome> {
    let Observation { mut state, status, .. } = destination.observe(selection).await?;
    selection.require_match(status.topics.len())?;
    let renew = |entry: &TopicEntry| {
        let is_renewed = may_be_in_flight && entry.state.is_active() && !is_reversing(entry);
        entry.with_state(entry.state).filter(|_| is_renewed)
    };
    let entries: Vec<Entry> = status
        .topics
        .iter()
        .filter_map(|topic| topic.entry.cancel_promotion().or_else(|| renew(&topic.entry)))
        .map(Entry::Topic)
        .collect();
    if !entries.is_empty() {
        state = destination.write(&state, &entries).await?;
        destination.wait_for_brokers().await;
    }
    let had_promotion = status.topics.iter().any(|topic| topic.entry.state.is_promoting());
    let mut outcome = Outcome::default();
    for topic in &status.topics {
        let was_promoting = topic.entry.state.is_promoting();
        let entry = state.topic(topic.entry.topic_id).entry().unwrap_or(&topic.entry);
        let finding = |kind, message: &str| Finding::new(kind, message).for_topic(&entry.name);
        if entry.state.is_promoting() {
            let message = "another command changed the topic concurrently; repeat this one";
            outcome.problems.push(finding(FindingKind::Unknown, message));
        } else if !entry.state.is_active() {
            let message = format!("the topic is {}, which cannot be cancelled", entry.state.name());
            let findings = if entry.state != topic.entry.state || !had_promotion {
                &mut outcome.problems
            } else {
                &mut outcome.notes
            };
            findings.push(finding(FindingKind::State, &message));
        } else if was_promoting {
            outcome.topics.push(entry.name.to_string());
        }
    }
    Ok(outcome)
}

impl Promotion<'_> {
    /// Runs all checks. Except in a dry run, the topics of a proof without problems have stopped copying.
    async fn check(&mut self) -> Result<(Proof, LogStarts)> {
        let selection = &self.request.selection;
        let copies =
            new_topics::wait_for_copies(self.destination, self.source, selection, self.request.new_topic_timeout);
        Box::pin(copies).await?;
        let mut proof = Box::pin(self.wait_for_proof()).await?;
        if Box::pin(self.prove_records(&mut proof)).await? && proof.problems.is_empty() {
            // The comparison may have taken hours.
            let compared_ends = proof.ends;
            proof = Box::pin(self.wait_for_proof()).await?;
            proof.require_ends(&compared_ends);
        }
        if proof.is_pending() && self.request.is_dry_run {
            // As in a promotion, a second sync detects the groups that still commit.
            proof.problems = Box::pin(self.sync(&proof, PromotionStep::DryRun)).await;
        } else if proof.is_pending() {
            proof = Box::pin(self.stop(proof)).await?;
        }
        let mut starts = LogStarts::default();
        if proof.is_pending() {
            let local = &self.destination.client;
            starts = Box::pin(LogStarts::compare(
                self.source,
                local,
                self.request,
                &proof,
                &self.synced,
            ))
            .await?;
        }
        Ok((proof, starts))
    }

    /// Waits until the copy is complete, the source is idle and the metadata sync works.
    async fn wait_for_proof(&mut self) -> Result<Proof> {
        let deadline = self.destination.start_wait();
        let step = if self.request.is_dry_run {
            PromotionStep::DryRun
        } else {
            PromotionStep::Copying
        };
        loop {
            let mut proof = Box::pin(self.prove()).await?;
            if proof.is_pending() {
                let names = names_of(proof.observation.status.read_only_topics());
                topic_configs::check_permission(self.destination.store.cluster(), &names).await?;
                let (problems, ()) = join(self.sync(&proof, step), time::sleep(IDLE_TIME_MIN)).await;
                let earlier_ends = proof.ends;
                proof = Box::pin(self.prove()).await?;
                proof.problems.extend(problems);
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
        if !proof.is_pending() {
            return Ok(false);
        }
        let status = &proof.observation.status;
        let records =
            verification::prove_records(self.destination, self.source, status, self.request, &mut *self.progress)
                .await?;
        proof.problems = records.problems;
        self.record_differences = records.differences;
        Ok(records.has_read_records)
    }

    /// Stops the copying, proves the topics again, and syncs their metadata a last time.
    async fn stop(&mut self, before: Proof) -> Result<Proof> {
        let refreshed = Box::pin(self.refresh_other_offsets(&before)).await;
        let topics: Vec<&TopicStatus> = before.observation.status.read_only_topics().collect();
        self.is_stop_in_flight = true;
        self.destination
            .set_state(
                &before.observation.state,
                &topics,
                TopicState::Stopping(Cutover::Promotion),
            )
            .await?;
        self.is_stop_in_flight = false;
        let (observation, unstopped) = self
            .destination
            .wait_for(&self.request.selection, cutover::check_stopped)
            .await?;
        let mut proof = Box::pin(self.compare(observation)).await?;
        if unstopped.is_empty() {
            proof.require_ends(&before.ends);
        } else {
            proof.problems = unstopped;
        }
        // No leader has validated the log of an interrupted promotion since it stopped.
        if proof.is_pending() && topics.iter().any(|topic| topic.entry.state.is_promoting()) {
            proof.problems = Box::pin(verification::verify_ends(
                self.destination,
                self.source,
                &proof.observation.status,
            ))
            .await?;
        }
        if proof.is_pending() {
            proof.problems = self.sync(&proof, PromotionStep::Stopped).await;
        }
        self.synced.notes.extend(refreshed);
        Ok(proof)
    }

    /// Syncs the offsets in the topics of later waves, because an application that moves with its output topics reads its input
    /// from their copies. A failure is only a note, because other applications still commit there.
    async fn refresh_other_offsets(&self, proof: &Proof) -> Vec<SyncFinding> {
        let Observation { state, status, .. } = &proof.observation;
        let mut topics = Vec::new();
        let mut notes = Vec::new();
        for entry in state.topics_of(status.mirror.id) {
            if !entry.state.is_active() || !matches!(self.request.selection.contains(&entry.name), Ok(false)) {
                continue;
            }
            if entry.state == TopicState::Mirroring && !status.mirror.definition.is_paused {
                topics.push(entry.name.to_string());
            } else {
                let message = "group offsets are not synced during a pause; resume the topic before its consumers move";
                notes.push(SyncFindingKind::Offsets.finding(message).with_topic(&entry.name));
            }
        }
        if !topics.is_empty() {
            let sync = MirrorSync::new(self.source, &self.destination.store, &status.mirror);
            let mut outcome = sync.refresh_offsets(&topics).await;
            outcome
                .notes
                .retain(|note| note.kind == SyncFindingKind::Offsets && note.topic.is_some());
            notes.extend(outcome.problems.into_iter().chain(outcome.notes));
        }
        notes
    }

    /// Cancels a promotion that has failed, so that no topic stays without new records. Otherwise, `status` reports the topic.
    async fn reject(&self, mut outcome: Outcome) -> Outcome {
        if !self.request.is_dry_run
            && let Ok(cancelled) = Box::pin(cancel(
                self.destination,
                &self.request.selection,
                self.is_stop_in_flight,
            ))
            .await
        {
            let note = Finding::new(
                FindingKind::State,
                "the promotion is cancelled, and the copying continues",
            );
            outcome
                .notes
                .extend(cancelled.topics.iter().map(|topic| note.clone().for_topic(topic)));
        }
        outcome
    }

    fn build_checklist(&mut self, proof: &Proof, starts: &LogStarts) -> Checklist {
        let mut checklist = proof.checklist.clone();
        checklist.add(Check::Records, self.record_differences.drain(..));
        checklist.add(Check::LogStarts, starts.differences.clone());
        for (check, finding) in self.synced.differences.drain(..) {
            checklist.add(check, [convert(finding)]);
        }
        checklist
    }

    /// Makes the topics of `proof` writable.
    async fn finish(&mut self, proof: &Proof, outcome: &mut Outcome) -> Result<()> {
        let selection = &self.request.selection;
        // The sync may have saved another max.message.bytes, so the entries are read again.
        let latest = self.destination.observe(selection).await?;
        let was_proven = |topic: &&TopicStatus| {
            let earlier = proof.observation.state.topic(topic.entry.topic_id).entry();
            earlier.is_some_and(|earlier| earlier.cutover_stage() == topic.entry.cutover_stage())
        };
        let topics: Vec<&TopicStatus> = latest.status.topics.iter().filter(was_proven).collect();
        cutover::make_writable(self.destination, &latest.state, &topics, Cutover::Promotion).await?;
        if selection.is_whole_mirror() && topics.len() == latest.status.topics.len() {
            self.destination
                .write(&latest.state, &[Entry::Closed(latest.status.mirror.id)])
                .await?;
        }
        outcome.topics = names_of(
            topics
                .into_iter()
                .filter(|topic| topic.cutover() == Some(Cutover::Promotion)),
        );
        let checked = Box::pin(self.check_afterwards(proof, outcome)).await;
        outcome.problems.extend(checked.err().map(Finding::from));
        Box::pin(cutover::wait_until_writable(
            self.destination,
            selection,
            self.history.history(),
            outcome,
        ))
        .await;
        Ok(())
    }

    /// Checks that the source is unchanged, and that no other command or new topic has interfered.
    async fn check_afterwards(&mut self, before: &Proof, outcome: &mut Outcome) -> Result<()> {
        let after = self.prove().await?;
        let late_writes = after.find_late_writes(self.source, self.history.history()).await?;
        report_late_writes(before, late_writes, outcome);
        if after.promoted_topics().count() < before.promoted_topics().count()
            || after.observation.status.read_only_topics().next().is_some()
        {
            outcome.problems.push(Finding::new(
                FindingKind::State,
                "the mirror changed during the promotion; check its status",
            ));
        }
        outcome.problems.extend(after.problems);
        Ok(())
    }

    async fn prove(&mut self) -> Result<Proof> {
        let observation = self.destination.observe(&self.request.selection).await?;
        self.compare(observation).await
    }

    async fn compare(&mut self, observation: Observation) -> Result<Proof> {
        let history = Box::pin(self.history.catch_up(&self.destination.store)).await?;
        Box::pin(Proof::new(self.source, self.request, observation, history)).await
    }

    /// Syncs the metadata of the read-only topics, and returns the problems.
    async fn sync(&mut self, proof: &Proof, step: PromotionStep) -> Vec<Finding> {
        let status = &proof.observation.status;
        let topics = names_of(status.read_only_topics());
        let sync = MirrorSync::new(self.source, &self.destination.store, &status.mirror);
        let synced = Box::pin(sync.sync_for_promotion(&topics, step, &self.request.revocations)).await;
        let earlier = std::mem::replace(&mut self.synced, synced);
        self.synced.report_new_commits(&earlier);
        self.synced.problems.drain(..).map(convert).collect()
    }
}

fn describe_earlier_promotions(proof: &Proof) -> Vec<Finding> {
    let message = "the results date from the topic's promotion, and only new records at the source are checked again; \
                   later changes of its group offsets, settings and ACLs are neither copied nor checked";
    let earlier = proof.promoted_topics().filter(|topic| topic.entry.state.is_stopped());
    earlier
        .map(|topic| Finding::new(FindingKind::State, message).for_topic(&topic.entry.name))
        .collect()
}

/// Adds late writes as problems. While a new wave is promoted, those of earlier waves only leave the records unproven, because
/// the source keeps them even after the operator has produced them again.
fn report_late_writes(before: &Proof, late_writes: Vec<Finding>, outcome: &mut Outcome) {
    let wave = names_of(before.observation.status.read_only_topics());
    for finding in late_writes {
        if wave.is_empty() || finding.topic.as_ref().is_none_or(|topic| wave.contains(topic)) {
            outcome.problems.push(finding);
        } else {
            outcome.checklist.get_or_insert_default().add(Check::Records, [finding]);
        }
    }
}

/// Returns the records of the promoted offsets, which the leaders, a repeated promotion and a reversal read.
fn build_cutover_records(proof: &Proof, starts: &LogStarts, checklist: &Checklist, at_ms: i64) -> Vec<Record> {
    let mut records = Vec::new();
    for topic in proof.observation.status.read_only_topics() {
        let unproven = checklist.unproven_checks(&topic.entry.name);
        for report in topic.partitions.iter().flat_map(|status| &status.report) {
            let point = CutoverPoint {
                start_offset: starts
                    .targets
                    .get(&TopicPartition::new(&topic.entry.name, report.partition))
                    .copied(),
                unproven: Some(unproven.clone()),
                end_offset: report.high_watermark,
                at_ms,
                revision: Some(topic.entry.revision),
            };
            let key = topic.entry.partition_key(report.partition);
            records.push(Record::promotion_attempt(key, topic.entry.revision, &point));
            records.push(Record::cutover(key, &point));
        }
    }
    records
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
