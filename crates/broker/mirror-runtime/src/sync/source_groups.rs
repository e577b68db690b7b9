//! Reads the offsets of the source's groups.
//!
//! ListGroups silently omits the groups that ACLs hide and those whose coordinator is down. A synced group therefore counts
//! as deleted only after its coordinator has returned no offsets for it.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use klamm_client::{Client, ClientError, CoordinatorKey, list_coordinator_groups};
use klamm_mirror::Matcher;
use klamm_mirror::sync::{GroupKey, GroupOffsets, SyncFinding, SyncFindingKind};
use klamm_protocol::messages::offset_fetch_request::OffsetFetchRequestTopics;
use klamm_types::TopicPartition;

use super::groups::{check_stable, fetch_offsets, key_of, may_have_members};
use super::round::{PROBE_NAME, Role, Round, SyncResult, invalid, is_denied, source_error};

#[derive(Default)]
pub(super) struct SourceGroups {
    /// The offsets of the readable groups.
    pub(super) offsets: BTreeMap<GroupKey, GroupOffsets>,
    /// The groups that may have members.
    pub(super) active: BTreeSet<GroupKey>,
    /// The groups that have never had members, because their consumers assign partitions themselves.
    pub(super) simple: BTreeSet<GroupKey>,
}

/// Reads the groups that match the mirror's patterns. The `expected` groups are queried even if no broker lists them.
pub(super) async fn read(
    round: &mut Round<'_>,
    source: &Client,
    mut expected: BTreeSet<GroupKey>,
) -> SyncResult<SourceGroups> {
    let mut groups = SourceGroups::default();
    let filter = &round.mirror.definition.groups;
    if filter.include.iter().all(String::is_empty) || filter.exclude.iter().any(|pattern| pattern == ".*") {
        return Ok(groups);
    }
    let mut by_coordinator = list(round, source, &mut groups).await?;
    for group in by_coordinator.values().flatten() {
        expected.remove(group);
    }
    remove_ambiguous(round, &mut by_coordinator);
    for group in expected {
        match Box::pin(source.coordinator(CoordinatorKey::Group(&group.id))).await {
            Ok(coordinator) => by_coordinator.entry(coordinator.id).or_default().push(group),
            Err(error) => {
                round.outcome.problems.push(group_error(&group, &error));
                // Each further lookup could take the whole timeout.
                if !is_denied(&error) {
                    break;
                }
            }
        }
    }
    let stable_topics = match round.role {
        Role::Command(topics) => topics,
        Role::LeaseHolder(_) => &BTreeSet::new(),
    };
    let mut requests = Vec::new();
    for (coordinator, keys) in &by_coordinator {
        requests.push(fetch_offsets(source, *coordinator, keys, stable_topics));
    }
    for (fetched, broker) in join_all(requests).await.into_iter().zip(by_coordinator.keys()) {
        for (group, offsets) in round
            .report(fetched.map_err(|error| broker_error(*broker, &error)))
            .into_iter()
            .flatten()
        {
            let offsets = round.report(offsets.map_err(|error| group_error(&group, &error)));
            groups.offsets.extend(offsets.map(|offsets| (group, offsets)));
        }
    }
    if !stable_topics.is_empty() {
        Box::pin(check_first_commits(round, source, &by_coordinator, &groups)).await;
    }
    Ok(groups)
}

/// Reports the pending transactional commits in partitions without an offset, which a request for all offsets omits.
async fn check_first_commits(
    round: &mut Round<'_>,
    source: &Client,
    by_coordinator: &BTreeMap<i32, Vec<GroupKey>>,
    groups: &SourceGroups,
) {
    let followed = round.followed_topics();
    for (coordinator, keys) in by_coordinator {
        for group in keys {
            // A promotion reports a group with members by their assignments.
            if group.is_share || groups.active.contains(group) {
                continue;
            }
            let Some(offsets) = groups.offsets.get(group) else {
                continue;
            };
            let topics = list_uncommitted(round, &followed, offsets, groups.simple.contains(group));
            if !topics.is_empty()
                && let Err(error) = check_stable(source, *coordinator, &group.id, topics).await
            {
                round.outcome.problems.push(group_error(group, &error));
                // Each further request could take the whole timeout.
                break;
            }
        }
    }
}

/// Lists the partitions without an offset in the topics that a group reads. Those are all `followed` ones if it has no offset,
/// or if it `is_simple`, because then no member shows a new topic.
fn list_uncommitted(
    round: &Round<'_>,
    followed: &BTreeSet<String>,
    offsets: &GroupOffsets,
    is_simple: bool,
) -> Vec<OffsetFetchRequestTopics> {
    let committed: BTreeSet<String> = offsets.keys().map(|partition| partition.topic.to_string()).collect();
    let candidates = if is_simple || committed.is_empty() {
        followed
    } else {
        &committed
    };
    let mut topics = Vec::new();
    for name in candidates.intersection(followed) {
        let Some(topic) = round.source.topics.get(name) else {
            continue;
        };
        let mut partition_indexes: Vec<i32> = topic.leaders.keys().copied().collect();
        partition_indexes.retain(|index| !offsets.contains_key(&TopicPartition::new(name, *index)));
        if !partition_indexes.is_empty() {
            topics.push(OffsetFetchRequestTopics {
                name: name.clone(),
                partition_indexes,
                ..Default::default()
            });
        }
    }
    topics
}

/// Lists the matching groups by their coordinator, and reports each sign that the listing is incomplete.
async fn list(
    round: &mut Round<'_>,
    source: &Client,
    groups: &mut SourceGroups,
) -> SyncResult<BTreeMap<i32, Vec<GroupKey>>> {
    let matcher = round.mirror.definition.groups.compile().map_err(invalid)?;
    let offsets_topic = round.source.topics.get("__consumer_offsets");
    if offsets_topic.is_some_and(|topic| {
        topic
            .leaders
            .values()
            .any(|leader| !round.source.brokers.contains(leader))
    }) {
        let message =
            "some groups are not synced, because a partition of the source's __consumer_offsets has no leader";
        round.outcome.problems.push(SyncFindingKind::Source.finding(message));
    }
    let brokers = round.source.brokers.clone();
    let mut requests = Vec::new();
    for broker in &brokers {
        requests.push(list_coordinator_groups(source, *broker));
    }
    let mut by_coordinator: BTreeMap<i32, Vec<GroupKey>> = BTreeMap::new();
    let mut responsive = None;
    for (listed, broker) in join_all(requests).await.into_iter().zip(brokers) {
        let Some(listed) = round.report(listed.map_err(|error| broker_error(broker, &error))) else {
            continue;
        };
        responsive = Some(broker);
        for group in listed {
            let is_match = matcher
                .matches(&group.group_id)
                .map_err(|message| invalid(message).with_group(&group.group_id));
            if round.report(is_match) == Some(true) {
                groups.active.extend(may_have_members(&group).then(|| key_of(&group)));
                groups
                    .simple
                    .extend(group.protocol_type.is_empty().then(|| key_of(&group)));
                by_coordinator.entry(broker).or_default().push(key_of(&group));
            }
        }
    }
    if !round.outcome.has_problem(SyncFindingKind::Source) {
        report_unused_patterns(round, &matcher, &by_coordinator);
    }
    // The probe appears in the source's authorizer log, so the lease holder sends it only for an empty listing.
    if let Some(broker) = responsive
        && (by_coordinator.is_empty() || matches!(round.role, Role::Command(_)))
        && may_hide_groups(source, broker).await?
    {
        let message = "the source's ACLs may hide groups; grant Describe on the groups to the mirror's principal, or sync none with --exclude-groups '.*'";
        let findings = if by_coordinator.is_empty() {
            &mut round.outcome.problems
        } else {
            &mut round.outcome.notes
        };
        findings.push(SyncFindingKind::Permission.finding(message));
    }
    Ok(by_coordinator)
}

/// Notes each pattern of `--groups` that selects no group. This is no problem, because the group may be created later.
fn report_unused_patterns(round: &mut Round<'_>, matcher: &Matcher, by_coordinator: &BTreeMap<i32, Vec<GroupKey>>) {
    let ids: Vec<&str> = by_coordinator
        .values()
        .flatten()
        .map(|group| group.id.as_str())
        .collect();
    let patterns = &round.mirror.definition.groups.include;
    for (pattern, is_used) in patterns.iter().zip(matcher.find_used_patterns(&ids)) {
        if !is_used && pattern != ".*" {
            let message = format!("--groups '{pattern}' selects no group of the source; it must match a whole name");
            round.outcome.notes.push(SyncFindingKind::Setting.finding(message));
        }
    }
}

/// Reports and removes the groups that several brokers list. One of them is a deposed coordinator with outdated offsets.
fn remove_ambiguous(round: &mut Round<'_>, by_coordinator: &mut BTreeMap<i32, Vec<GroupKey>>) {
    let mut seen = BTreeSet::new();
    let ambiguous: BTreeSet<GroupKey> = by_coordinator
        .values()
        .flatten()
        .filter(|group| !seen.insert(*group))
        .cloned()
        .collect();
    for groups in by_coordinator.values_mut() {
        groups.retain(|group| !ambiguous.contains(group));
    }
    for GroupKey { id, .. } in ambiguous {
        let message = format!("group {id} is not synced, because several source brokers act as its coordinator");
        round
            .outcome
            .problems
            .push(SyncFindingKind::Source.finding(message).with_group(&id));
    }
}

/// Probes any broker, which checks access before it checks that it is the coordinator. FindCoordinator is unsuitable, because
/// it can create the source's offsets topic.
async fn may_hide_groups(source: &Client, broker: i32) -> SyncResult<bool> {
    let probe = [GroupKey {
        is_share: false,
        id: PROBE_NAME.to_owned(),
    }];
    let fetched = fetch_offsets(source, broker, &probe, &BTreeSet::new())
        .await
        .map_err(|error| broker_error(broker, &error))?;
    Ok(fetched.values().any(|result| result.as_ref().is_err_and(is_denied)))
}

fn broker_error(broker: i32, error: &ClientError) -> SyncFinding {
    source_error(
        format!("read the groups of broker {broker}"),
        "Describe on the cluster",
        error,
    )
}

fn group_error(group: &GroupKey, error: &ClientError) -> SyncFinding {
    source_error(
        format!("read the offsets of group {}", group.id),
        "Describe on the group",
        error,
    )
    .with_group(&group.id)
}
