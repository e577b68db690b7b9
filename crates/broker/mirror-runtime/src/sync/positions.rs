//! Decides per partition whether a group's position follows the source, and names the positions that can differ.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use klamm_client::{Admin, Client};
use klamm_mirror::status::Check;
use klamm_mirror::sync::{GroupKey, GroupOffsets, OffsetLedger, OffsetOwner, SyncFinding, SyncFindingKind};
use klamm_types::TopicPartition;

use super::groups::LocatedGroup;
use super::round::{Role, Round};
use super::source_groups::SourceGroups;

/// Removes the partitions in which a local client has committed from `group` and from the source's offsets, and reports them.
pub(super) fn exclude_moved(
    round: &mut Round<'_>,
    ledger: &OffsetLedger,
    group: &mut LocatedGroup,
    originals: &mut GroupOffsets,
) {
    let key = &group.key;
    let mut moved_topics = BTreeSet::new();
    group.offsets.retain(|partition, local| {
        let owner = ledger.owner(key, partition, local);
        if owner == OffsetOwner::Mirror {
            return true;
        }
        let Some(original) = originals.remove(partition) else {
            return false;
        };
        // A consumer that has continued here from the source's final position has missed and repeated no record.
        let has_continued = local.offset > original.offset && ledger.contains(key, partition, original.offset);
        if has_continued || local.offset == original.offset {
            moved_topics.insert(partition.topic.clone());
            return false;
        }
        let predicate = describe_conflict(key, partition, local.offset, original.offset);
        let finding = describe(key, &partition.topic, &predicate);
        if owner == OffsetOwner::Unknown && local.offset < original.offset {
            round.outcome.problems.push(finding);
        } else {
            round.add_difference(Check::GroupOffsets, finding);
        }
        false
    });
    for topic in moved_topics {
        round.outcome.notes.push(describe(
            key,
            &topic,
            "is not synced in the partitions that it has used in this cluster",
        ));
    }
}

/// Names the synced offsets that the source has deleted, where a consumer would apply its reset policy.
pub(super) fn report_deleted(round: &mut Round<'_>, group: &LocatedGroup, originals: &GroupOffsets) {
    if matches!(round.role, Role::LeaseHolder(_)) {
        return;
    }
    let deleted = group
        .offsets
        .keys()
        .filter(|partition| !originals.contains_key(partition) && round.follows(&partition.topic));
    for topic in deleted
        .map(|partition| partition.topic.as_str())
        .collect::<BTreeSet<_>>()
    {
        let predicate = format!(
            "has offsets here that the source has deleted; {}",
            deletion_remedy(&group.key, topic)
        );
        round.add_difference(Check::GroupOffsets, describe(&group.key, topic, &predicate));
    }
}

/// Accounts for the records that a share group has acknowledged after its start offset, which no request can copy. A group
/// without lag moves to the end of a stopped copy, because that end is older than the lag.
pub(super) fn apply_share_lag(
    round: &mut Round<'_>,
    group: &GroupKey,
    originals: &mut GroupOffsets,
    ends: &BTreeMap<TopicPartition, i64>,
) {
    for (partition, original) in originals {
        let Some((lag, &end)) = original.share_lag.zip(ends.get(partition)) else {
            continue;
        };
        let repeated = end.saturating_sub(original.offset).saturating_sub(lag);
        if lag == 0
            && round
                .entry(&partition.topic)
                .is_some_and(|entry| entry.state.is_promoting())
        {
            original.offset = end;
        } else if lag > 0 && repeated > 0 {
            let predicate = format!(
                "will receive up to {repeated} acknowledged records of partition {} again; let it finish at the source",
                partition.partition
            );
            round.add_difference(Check::GroupOffsets, describe(group, &partition.topic, &predicate));
        }
    }
}

/// Names the source's groups whose members read the followed topics. Without an assignment, a group's offsets show its topics.
pub(super) async fn report_active(round: &mut Round<'_>, source: &Client, groups: &SourceGroups) {
    let admin = Admin::new(source.clone());
    let active = Vec::from_iter(&groups.active);
    for batch in active.chunks(CONCURRENT_DESCRIPTIONS_MAX) {
        let mut requests = Vec::new();
        for group in batch {
            requests.push(Box::pin(read_assigned_topics(&admin, group)));
        }
        let assignments = join_all(requests).await;
        for (&group, assigned) in batch.iter().zip(assignments) {
            let partitions = groups.offsets.get(group).into_iter().flat_map(GroupOffsets::keys);
            let committed: BTreeSet<String> = partitions.map(|partition| partition.topic.to_string()).collect();
            for topic in assigned.unwrap_or(committed) {
                if round.follows(&topic) {
                    let predicate = "still has members at the source, whose later commits are not copied; stop them";
                    round.add_difference(Check::GroupOffsets, describe(group, &topic, predicate));
                }
            }
        }
    }
}

/// Saves the offsets of the source's groups without members, so that a later sync can detect new commits. Names the simple
/// groups, because a consumer that commits rarely shows no sign of running.
pub(super) fn record_memberless(round: &mut Round<'_>, groups: &SourceGroups) {
    for (group, offsets) in &groups.offsets {
        if group.is_share || groups.active.contains(group) {
            continue;
        }
        let mut offsets = offsets.clone();
        offsets.retain(|partition, _| round.follows(&partition.topic));
        if groups.simple.contains(group) && !offsets.is_empty() {
            let id = &group.id;
            let message =
                format!("group {id} commits without membership, so check yourself that its consumers have stopped");
            round
                .outcome
                .notes
                .push(SyncFindingKind::Offsets.finding(message).with_group(id));
        }
        round.outcome.memberless_offsets.insert(group.clone(), offsets);
    }
}

/// Returns the topics that a group's members read, or `None` if they are unknown, as during a rebalance.
async fn read_assigned_topics(admin: &Admin, group: &GroupKey) -> Option<BTreeSet<String>> {
    if group.is_share {
        let members = admin.describe_share_group(&group.id).await.ok()?.members;
        return Some(
            members
                .into_iter()
                .flat_map(|member| member.subscribed_topic_names)
                .collect(),
        );
    }
    let described = admin.describe_group(&group.id).await.ok()?;
    let partitions = described.members.iter().flat_map(|member| &member.assignment);
    let topics: BTreeSet<String> = partitions.map(|partition| partition.topic.to_string()).collect();
    (described.state == "Empty" || (described.state == "Stable" && !topics.is_empty())).then_some(topics)
}

pub(super) fn describe(group: &GroupKey, topic: &str, predicate: &str) -> SyncFinding {
    SyncFindingKind::Offsets
        .finding(format!("group {} {predicate}", group.id))
        .with_group(&group.id)
        .with_topic(topic)
}

fn describe_conflict(group: &GroupKey, partition: &TopicPartition, local: i64, original: i64) -> String {
    format!(
        "is at offset {local} of partition {} here and at {original} at the source, and is not synced, because the \
         mirror has no record of that commit; to sync it, {}",
        partition.partition,
        deletion_remedy(group, &partition.topic)
    )
}

fn deletion_remedy(group: &GroupKey, topic: &str) -> String {
    let tool = if group.is_share {
        "share-groups"
    } else {
        "consumer-groups"
    };
    format!(
        "run klamm {tool} --delete-offsets --group {} --topic {topic} here",
        group.id
    )
}

const CONCURRENT_DESCRIPTIONS_MAX: usize = 16;
