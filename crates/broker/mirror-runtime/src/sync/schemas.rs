//! Checks that the source's schemas move with the records that refer to them by ID.

use klamm_mirror::status::Check;
use klamm_mirror::sync::SyncFindingKind;
use klamm_mirror::{Filter, TopicEntry};

use super::round::{Round, SyncResult, invalid};

/// Leaves the records unproven if the schemas are missing, because a registry here would assign their IDs to other schemas.
pub(super) fn check_promotion(round: &mut Round<'_>) -> SyncResult {
    if are_missing(round)? {
        let message = format!(
            "the source's {SCHEMAS_TOPIC} has no copy, so a registry on this cluster can decode records with a wrong \
             schema; add it with update --topics, or with --exclude-topics if these clients do not need it here"
        );
        round.add_difference(Check::Records, SyncFindingKind::MissingTopic.finding(message));
    }
    if round.follows(SCHEMAS_TOPIC) {
        let message = "a compatibility level in the properties of the source's registry is not copied; compare GET /config \
                       on both registries, and set klamm.schema.registry.compatibility.level if they differ";
        round
            .outcome
            .notes
            .push(SyncFindingKind::Setting.finding(message).with_topic(SCHEMAS_TOPIC));
    }
    Ok(())
}

/// Returns whether the source has a schema topic that is not explicitly excluded, and that no mirror has copied from it.
pub(super) fn are_missing(round: &Round<'_>) -> SyncResult<bool> {
    let definition = &round.mirror.definition;
    let unexcluded = Filter {
        exclude: definition.topics.exclude.clone(),
        ..Filter::all()
    };
    let is_excluded = unexcluded.compile().map_err(invalid)?.matches(SCHEMAS_TOPIC) == Ok(false);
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
    Ok(round.source.topics.contains_key(SCHEMAS_TOPIC) && !is_excluded && !is_copied)
}

pub(super) const SCHEMAS_TOPIC: &str = "_schemas";
