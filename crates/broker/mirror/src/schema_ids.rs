//! Finds the mirrors whose sources may have assigned schema IDs that this cluster's registry does not know.
//!
//! The records of a failover outlive their mirror, and the registry may be enabled only later. The deletion of such a mirror
//! therefore leaves the cluster-wide dynamic config `klamm.schema.registry.failover.MIRROR`.

use std::collections::BTreeSet;

use klamm_types::Uuid;

use crate::{Cutover, Mirror, MirrorId, StoredState, TopicLookup, TopicState};

/// Returns the IDs of these mirrors. `names` are the cluster-wide dynamic configs, and `registry_topic` is the local `_schemas`.
///
/// Only a promotion proves that the copy has all of the source's IDs, and only until the source assigns another one for a
/// topic that has not moved.
pub fn find_mirrors_with_unknown_ids<'a>(
    state: &StoredState,
    names: impl Iterator<Item = &'a str>,
    registry_topic: Option<Uuid>,
) -> BTreeSet<u64> {
    let promoted_source = match registry_topic.map(|id| state.topic(id)) {
        Some(TopicLookup::Mirrored(mirror, entry)) if entry.state == PROMOTED => {
            Some(&mirror.definition.source_cluster_id)
        }
        _ => None,
    };
    let is_complete = |mirror: &Mirror| {
        promoted_source == Some(&mirror.definition.source_cluster_id)
            && state.topics_of(mirror.id).all(|entry| entry.state == PROMOTED)
    };
    let existing = state.mirrors().filter(|mirror| !is_complete(mirror));
    let deleted = names.filter_map(|name| name.strip_prefix(FAILOVER_PREFIX)?.parse::<u64>().ok());
    existing.map(|mirror| mirror.id.0).chain(deleted).collect()
}

/// Returns the config name to store before a mirror is deleted, or `None` if none of its topics was failed over.
pub(crate) fn failover_name(state: &StoredState, mirror: MirrorId) -> Option<String> {
    let mut entries = state.topics_of(mirror);
    entries
        .any(|entry| entry.state == TopicState::Stopped(Cutover::Failover))
        .then(|| format!("{FAILOVER_PREFIX}{mirror}"))
}

const PROMOTED: TopicState = TopicState::Stopped(Cutover::Promotion);
const FAILOVER_PREFIX: &str = "klamm.schema.registry.failover.";
