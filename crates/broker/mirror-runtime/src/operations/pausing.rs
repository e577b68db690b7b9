//! Pauses and resumes topics. Pausing the whole mirror also pauses the metadata sync.
//!
//! Both commands store a new revision even if the state is already the requested one. That overtakes the delayed request of an
//! interrupted command, and retries the failed partitions.

use klamm_mirror::status::{Finding, FindingKind, TopicStatus, is_reversing};
use klamm_mirror::{Definition, TopicState};

use super::destination::{Destination, Observation};
use super::{OperationError, Outcome, Result, Selection};

pub(super) async fn set_paused(destination: &Destination, selection: &Selection, is_paused: bool) -> Result<Outcome> {
    let mut observation = destination.observe(selection).await?;
    let mirror = observation.status.mirror.clone();
    if mirror.is_closed {
        return Err(OperationError::Rejected(
            "the mirror was promoted or failed over, which cannot be undone".to_owned(),
        ));
    }
    let mut outcome = Outcome::default();
    if selection.is_whole_mirror() {
        let entry = mirror.with_definition(Definition {
            is_paused,
            ..mirror.definition.clone()
        });
        destination.write(&observation.state, &[entry]).await?;
        observation = destination.observe(selection).await?;
    } else if !is_paused {
        outcome.topics = copy_again(destination, &observation).await?;
        if mirror.definition.is_paused {
            let message = "new topics and group offsets are not synced until you run resume without --topics";
            outcome.notes.push(Finding::new(FindingKind::State, message));
        }
    }
    let topics = &observation.status.topics;
    selection.require_match(topics.len() + outcome.topics.len())?;
    let target = if is_paused {
        TopicState::Paused
    } else {
        TopicState::Mirroring
    };
    let changed: Vec<&TopicStatus> = topics.iter().filter(|topic| can_change(topic)).collect();
    let state = destination.set_state(&observation.state, &changed, target).await?;
    destination.wait_for_brokers().await;
    (_, outcome.problems) = Box::pin(destination.wait_for(selection, check_paused)).await?;
    let mut skipped = Vec::new();
    for entry in topics
        .iter()
        .filter_map(|topic| state.topic(topic.entry.topic_id).entry())
    {
        let finding = |message: &str| Finding::new(FindingKind::State, message).for_topic(&entry.name);
        if entry.state == target {
            outcome.topics.push(entry.name.to_string());
        } else if is_reversing(entry) {
            outcome
                .problems
                .push(finding("the reversal has not finished; repeat create --reverse"));
        } else if entry.state.is_promoting() {
            skipped.push(finding(
                "the promotion has not finished; repeat it, or run promote --cancel",
            ));
        } else if entry.state.is_active() {
            outcome.problems.push(finding(
                "another command changed the topic concurrently; repeat this one",
            ));
        } else {
            skipped.push(finding(&format!(
                "the topic is {}, which cannot be undone",
                entry.state.name()
            )));
        }
    }
    if outcome.topics.is_empty() && !selection.is_whole_mirror() {
        outcome.problems.extend(skipped);
    } else {
        outcome.notes.extend(skipped);
    }
    Ok(outcome)
}

fn can_change(topic: &TopicStatus) -> bool {
    topic.entry.state.is_active() && !is_reversing(&topic.entry)
}

/// Removes the entries of deleted copies, so that the metadata sync creates the topics again. Returns their names.
async fn copy_again(destination: &Destination, observation: &Observation) -> Result<Vec<String>> {
    let entries = observation.deleted.iter();
    let (ids, names): (Vec<_>, Vec<_>) = entries.map(|entry| (entry.topic_id, entry.name.to_string())).unzip();
    if !ids.is_empty() {
        Box::pin(destination.store.apply(&observation.state.plan_topic_removal(&ids))).await?;
    }
    Ok(names)
}

/// Reports the leaders that may still copy a paused topic. Neither a Kafka leader nor a future leader copies it.
fn check_paused(topic: &TopicStatus) -> Vec<Finding> {
    topic.check_partitions(|partition| {
        let finding = partition.report.as_ref().err()?;
        let may_copy = partition.leader.is_some() && finding.kind == FindingKind::Unknown;
        (topic.entry.state == TopicState::Paused && may_copy).then(|| finding.clone())
    })
}
