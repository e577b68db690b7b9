//! DeleteGroups: deletes empty groups and their committed offsets.

use std::collections::BTreeSet;

use klamm_protocol::messages::GroupMetadataKey;
use klamm_protocol::messages::delete_groups_response::DeletableGroupResult;
use klamm_types::ErrorCode;

use crate::decision::DecisionContext;
use crate::group::Group;
use crate::group::classic::ClassicGroups;
use crate::group::modern::ModernGroup;
use crate::group::share::ShareGroups;
use crate::offsets::OffsetStore;
use crate::store::GroupStore;
use crate::{GroupEvent, GroupEventKind, GroupRecord, GroupResponse, RequestContext};

/// Handles DeleteGroups. The request is parked if the state of a share group must be deleted first.
pub(crate) fn delete_groups(
    context: &RequestContext,
    ids: &[String],
    classic: &ClassicGroups,
    share: &mut ShareGroups,
    decision: &mut DecisionContext<'_>,
) -> GroupResponse {
    let store = decision.store;
    let mut deleted = BTreeSet::new();
    let mut names = Vec::new();
    let mut results = Vec::with_capacity(ids.len());
    let mut offsets = 0;
    let mut pending_groups = 0;
    for id in ids {
        let result = check_delete(id, store, classic);
        if result.is_ok() && deleted.insert(id.as_str()) {
            let is_share_group = matches!(store.get(id), Some(Group::Share(_)));
            if is_share_group && share.start_state_deletion(id, context.token, decision) {
                pending_groups += 1;
            } else {
                names.push(id.as_str());
                let records = &mut decision.effects.records;
                let before = records.len();
                delete_group_offsets(id, store.offsets(), records);
                offsets += records.len() - before;
                delete_group(id, store, records);
            }
        }
        results.push(DeletableGroupResult {
            group_id: id.clone(),
            error_code: result.err().unwrap_or_default().0,
            ..Default::default()
        });
    }
    if !names.is_empty() {
        let all = names.join(", ").into();
        let event = GroupEvent::new(&all, GroupEventKind::Deleted { offsets });
        decision.effects.events.push(event);
    }
    if pending_groups > 0 {
        share.await_deletions(context.token, results, pending_groups);
        return GroupResponse::Parked;
    }
    GroupResponse::DeleteGroups(results)
}

fn check_delete(id: &str, store: &GroupStore, classic: &ClassicGroups) -> Result<(), ErrorCode> {
    let is_empty = match store.get(id) {
        None => return Err(ErrorCode::GROUP_ID_NOT_FOUND),
        Some(Group::Classic(_)) => classic.get(id).is_none_or(|group| group.is_empty()),
        Some(Group::Consumer(group)) => group.is_empty(),
        Some(Group::Share(group)) => group.is_empty(),
        Some(Group::Streams(group)) => group.is_empty(),
    };
    is_empty.then_some(()).ok_or(ErrorCode::NON_EMPTY_GROUP)
}

/// Appends the tombstones that delete an empty group. Its soft state is dropped when they are replayed.
pub(crate) fn delete_group(id: &str, store: &GroupStore, records: &mut Vec<GroupRecord>) {
    match store.get(id) {
        Some(Group::Classic(_)) => records.push(GroupRecord::GroupMetadata {
            key: GroupMetadataKey { group: id.to_owned() },
            value: None,
        }),
        Some(Group::Consumer(group)) => group.tombstones(id, records),
        Some(Group::Share(group)) => group.tombstones(id, records),
        Some(Group::Streams(group)) => group.tombstones(id, records),
        None => {}
    }
}

fn delete_group_offsets(id: &str, offsets: &OffsetStore, records: &mut Vec<GroupRecord>) {
    let committed = offsets.group(id).into_iter().flatten();
    for (topic, partitions) in committed {
        records.extend(
            partitions
                .keys()
                .map(|partition| offset_tombstone(id, topic, *partition)),
        );
    }
    for (topic, partition) in offsets.pending_partitions(id) {
        if offsets.get(id, topic, partition).is_none() {
            records.push(offset_tombstone(id, topic, partition));
        }
    }
}

/// Returns the tombstone that removes a committed offset.
pub(crate) fn offset_tombstone(group: &str, topic: &str, partition: i32) -> GroupRecord {
    GroupRecord::offset_commit(group, topic, partition, None)
}
