//! Deletes a mirror's state, and keeps all topics.
//!
//! A topic without state would keep its barrier and its open transactions, so every topic must first be promoted, failed
//! over or deleted.

use klamm_mirror::status::{DELETION_REMEDY, Finding, FindingKind};
use klamm_mirror::{Entry, Record};

use super::destination::{Destination, Observation, names_of};
use super::{Outcome, Result, Selection, topic_configs};

pub(super) async fn delete(destination: &Destination) -> Result<Outcome> {
    let state = destination.read_state().await?;
    if state.mirror_named(&destination.name).is_none() && !state.plan_write(&[]).is_empty() {
        // An interrupted deletion has left entries that have no effect.
        destination.write(&state, &[]).await?;
    }
    let mut observation = destination.observe(&Selection::default()).await?;
    let mut problems = find_read_only_topics(destination, &observation).await?;
    let mirror = observation.status.mirror.id;
    if problems.is_empty() && !observation.status.mirror.is_closed {
        // The metadata sync can add a topic until the mirror is closed.
        destination.write(&observation.state, &[Entry::Closed(mirror)]).await?;
        observation = destination.observe(&Selection::default()).await?;
        problems = find_read_only_topics(destination, &observation).await?;
    }
    if !problems.is_empty() {
        return Ok(Outcome::rejected(problems));
    }
    let store = &destination.store;
    let topics = &observation.status.topics;
    topic_configs::remove_barriers(store.cluster(), topics.iter().map(|topic| &topic.entry).collect()).await?;
    Box::pin(store.apply(&observation.state.plan_mirror_deletion(mirror))).await?;
    let mut outcome = Outcome {
        topics: names_of(topics),
        ..Outcome::default()
    };
    let clear_history = async {
        let history = store.read_history().await?;
        let keys = history.keys().filter(|key| key.mirror() == mirror);
        let tombstones: Vec<Record> = keys.cloned().map(Record::tombstone).collect();
        store.append(&tombstones).await
    };
    if let Err(error) = Box::pin(clear_history).await {
        let message = format!("the mirror's records remain in __klamm_mirror, without effect: {error}");
        outcome.notes.push(Finding::new(FindingKind::State, message));
    }
    Ok(outcome)
}

async fn find_read_only_topics(destination: &Destination, observation: &Observation) -> Result<Vec<Finding>> {
    let finding = |topic: &str, message: &str| Finding::new(FindingKind::State, message).for_topic(topic);
    let message = &format!("the topic is still read-only; first run promote or failover, or {DELETION_REMEDY}");
    let mut problems: Vec<Finding> = observation
        .status
        .read_only_topics()
        .map(|topic| finding(&topic.entry.name, message))
        .collect();
    for entry in destination.find_unrecorded_topics(&observation.state).await? {
        problems.push(finding(&entry.name, message));
    }
    Ok(problems)
}
