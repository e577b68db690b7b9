//! Checks that the source's schemas move with the records that refer to them by ID.

use std::collections::BTreeMap;

use klamm_client::{Client, IsolationLevel, LATEST_TIMESTAMP};
use klamm_mirror::status::Check;
use klamm_mirror::sync::{SyncFindingKind, TopicConfigs};
use klamm_mirror::{Filter, TopicEntry};
use klamm_types::TopicPartition;

use super::round::{Round, SyncResult, invalid, source_error};
use super::{configs, leaders};
use crate::store::HistoryReader;

/// Leaves the records unproven if the schemas are missing, because a registry here would assign their IDs to other schemas.
pub(super) async fn check_promotion(round: &mut Round<'_>, source: &Client, history: &mut HistoryReader) -> SyncResult {
    if are_missing(round)? {
        if Box::pin(is_original_here(round, source)).await? {
            return Ok(());
        }
        let message = format!(
            "the source's {SCHEMAS_TOPIC} has no copy, so a registry on this cluster can decode records with a wrong \
             schema; add it with update --topics, or with --exclude-topics if these clients do not need it here"
        );
        round.add_difference(Check::Records, SyncFindingKind::MissingTopic.finding(message));
    } else if round.follows(SCHEMAS_TOPIC) {
        let message = "a compatibility level in the properties of the source's registry is not copied; compare GET /config \
                       on both registries, and set klamm.schema.registry.compatibility.level if they differ";
        round
            .outcome
            .notes
            .push(SyncFindingKind::Setting.finding(message).with_topic(SCHEMAS_TOPIC));
    } else if are_needed(round)? && !Box::pin(is_copy_complete(round, source, history)).await? {
        let message = format!(
            "the copy of {SCHEMAS_TOPIC} may lack the source's newest schemas; let it catch up, or, after its cutover, \
             compare the IDs of both registries"
        );
        round.add_difference(Check::Records, SyncFindingKind::MissingTopic.finding(message));
    }
    Ok(())
}

/// Returns whether this is the failback of a wave from a cluster whose schema topic is still a read-only copy.
async fn is_original_here(round: &mut Round<'_>, source: &Client) -> SyncResult<bool> {
    let is_reversed = round.state.topics_of(round.mirror.id).any(|entry| entry.generation > 0);
    if !is_reversed || !round.local.topics.contains_key(SCHEMAS_TOPIC) {
        return Ok(false);
    }
    let topics = [SCHEMAS_TOPIC.to_owned()];
    let described = configs::describe(round, Some(source), &topics).await?;
    Ok(described.values().any(TopicConfigs::has_barrier))
}

/// Returns whether the copy has reached the source's end. Records that were written here after its cutover do not count.
async fn is_copy_complete(round: &Round<'_>, source: &Client, history: &mut HistoryReader) -> SyncResult<bool> {
    let local = round.local.topics.get(SCHEMAS_TOPIC);
    let Some(entry) = local.and_then(|topic| round.state.topic(topic.id).entry()) else {
        return Ok(false);
    };
    let partition = TopicPartition::new(SCHEMAS_TOPIC, 0);
    let times = BTreeMap::from([(partition.clone(), LATEST_TIMESTAMP)]);
    let ends = Box::pin(source.list_available_offsets(&times, IsolationLevel::ReadUncommitted)).await;
    let ends = ends.map_err(|error| source_error("list the offsets", "Describe on the topics", &error))?;
    let copied_end = if entry.state.is_stopped() {
        let stored = round.read_history(history).await?.partition(entry.partition_key(0));
        stored.map_err(invalid)?.cutover.map(|point| point.end_offset)
    } else {
        let reports = leaders::read_reports(round).await;
        reports
            .iter()
            .flat_map(|report| &report.topics)
            .filter(|report| report.is_current(entry))
            .flat_map(|report| &report.partitions)
            .find(|report| report.partition == 0)
            .map(|report| report.high_watermark)
    };
    Ok(matches!(ends.get(&partition), Some(Ok(end)) if end.offset <= copied_end.unwrap_or(0)))
}

/// Returns whether the source has a schema topic that is not explicitly excluded.
fn are_needed(round: &Round<'_>) -> SyncResult<bool> {
    let definition = &round.mirror.definition;
    let unexcluded = Filter {
        exclude: definition.topics.exclude.clone(),
        ..Filter::all()
    };
    let is_excluded = unexcluded.compile().map_err(invalid)?.matches(SCHEMAS_TOPIC) == Ok(false);
    Ok(round.source.topics.contains_key(SCHEMAS_TOPIC) && !is_excluded)
}

/// Returns whether the source's schemas are needed, and no mirror has copied them.
pub(super) fn are_missing(round: &Round<'_>) -> SyncResult<bool> {
    let definition = &round.mirror.definition;
    let local_id = round.local.topics.get(SCHEMAS_TOPIC).map(|topic| topic.id);
    let is_copy = |entry: &TopicEntry| Some(entry.topic_id) == local_id;
    let state = &round.state;
    let is_copied = state.mirrors().any(|mirror| {
        mirror.definition.source_cluster_id == definition.source_cluster_id
            && state
                .topics_of(mirror.id)
                .chain(state.former_topics_of(mirror.id))
                .any(is_copy)
    });
    Ok(are_needed(round)? && !is_copied)
}

pub(super) const SCHEMAS_TOPIC: &str = "_schemas";
