//! Waits for the metadata sync to copy the topics and partitions that the source has just created, so that a comparison does
//! not report them as missing.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_client::Client;
use klamm_mirror::status::{FindingKind, TopicStatus};
use klamm_mirror::{PartitionState, TopicState};

use super::destination::{Destination, Observation};
use super::source_topics::SourceTopics;
use super::{Result, Selection};

/// Waits a limited time until the source's current topics are being copied. Returns the last observation, and the names of
/// those topics. The caller reports any that are still missing.
pub(super) async fn wait_for_copies(
    destination: &Destination,
    source: &Client,
    selection: &Selection,
    timeout: Option<Duration>,
) -> Result<(Observation, BTreeSet<String>)> {
    let mut observation = destination.observe(selection).await?;
    let originals = SourceTopics::read(source, &observation.status.mirror.definition, selection).await?;
    let deadline = source
        .io()
        .clock
        .monotonic()
        .plus(timeout.unwrap_or(WAIT_MAX).min(WAIT_MAX));
    while is_sync_pending(&originals, &observation) && destination.sleep_before(deadline).await {
        observation = destination.observe(selection).await?;
    }
    Ok((observation, originals.matching))
}

fn is_sync_pending(originals: &SourceTopics, observation: &Observation) -> bool {
    let Observation { state, status, .. } = observation;
    let mirror = &status.mirror;
    if mirror.definition.is_paused {
        return false;
    }
    // Waiting does not help a topic that the sync has rejected, or that the source has re-created.
    let failures = status
        .problems
        .iter()
        .filter(|problem| matches!(problem.kind, FindingKind::Sync | FindingKind::Failure));
    let failed: BTreeSet<&str> = failures.filter_map(|problem| problem.topic.as_deref()).collect();
    let entries = state.topics_of(mirror.id).chain(state.former_topics_of(mirror.id));
    let mut settled: BTreeSet<&str> = entries.map(|entry| entry.name.as_str()).collect();
    settled.extend(&failed);
    let has_new_topic = originals.matching.iter().any(|name| !settled.contains(name.as_str()));
    let mut copying = status
        .topics
        .iter()
        .filter(|topic| topic.entry.state == TopicState::Mirroring && !failed.contains(topic.entry.name.as_str()));
    (has_new_topic && !mirror.is_closed)
        || copying.any(|topic| is_starting(topic) || !originals.find_added_partitions(topic).is_empty())
}

/// Returns whether a leader has not started to copy a partition, for no known reason.
fn is_starting(topic: &TopicStatus) -> bool {
    topic.partitions.iter().any(|partition| match &partition.report {
        Ok(report) => report.state == PartitionState::Validating && report.problem.is_none(),
        Err(reason) => reason.kind == FindingKind::Unknown && partition.leader.is_some(),
    })
}

/// Three default intervals of the metadata sync.
const WAIT_MAX: Duration = Duration::from_secs(15);
