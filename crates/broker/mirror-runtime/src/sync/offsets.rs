//! Commits the source's group offsets in this cluster, except in the partitions whose consumers have moved here.
//!
//! A commit is recorded in the ledger first, follows a last read of its group, and is never retried. The coordinator rejects
//! it if a member subscribes to its topic, or if a cutover has advanced.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{Client, ClientError, IsolationLevel, LATEST_TIMESTAMP, list_at_leader, list_coordinator_groups};
use klamm_mirror::History;
use klamm_mirror::status::Check;
use klamm_mirror::sync::{GroupKey, GroupOffsets, OffsetLedger, SyncFindingKind};
use klamm_types::{ErrorCode, TopicPartition};

use super::commit::{self, FENCED, OFFSETS_PER_REQUEST_MAX};
use super::groups::{self, GROUPS_PER_REQUEST_MAX, LocatedGroup};
use super::round::{Role, Round, SyncResult, invalid, local_error, omitted};
use super::{positions, source_groups};
use crate::store::HistoryReader;

/// The state of the offset sync between rounds.
#[derive(Default)]
pub(super) struct OffsetSync {
    /// The groups in the ledger that have no offsets at the source. Their local offsets are left to expire.
    deleted: BTreeSet<GroupKey>,
    /// Whether the next round also commits the unchanged offsets, so that they do not expire.
    pub(super) is_renewal_due: bool,
}

struct GroupUpdate {
    group: LocatedGroup,
    commits: GroupOffsets,
}

impl OffsetSync {
    /// Syncs the offsets. Without a source it only renews them, because they are needed most after the source is lost.
    pub(super) async fn sync(
        &mut self,
        round: &mut Round<'_>,
        source: Option<&Client>,
        history: &mut HistoryReader,
    ) -> SyncResult {
        let mut synced: BTreeSet<GroupKey> = load_ledger(round, history).await?.groups().cloned().collect();
        // Only an update can have excluded a group that was synced.
        if round.mirror.revision > 0 {
            let matcher = round.mirror.definition.groups.compile().map_err(invalid)?;
            synced.retain(|group| matcher.matches(&group.id) != Ok(false));
        }
        let mut originals = self.read_source(round, source, &synced).await;
        let mut keys: BTreeSet<GroupKey> = originals.keys().cloned().collect();
        if self.is_renewal_due {
            keys.extend(synced);
        }
        let located = groups::read_local(round, &Vec::from_iter(keys)).await?;
        if located.is_empty() {
            return Ok(());
        }
        // Another writer may have recorded and committed offsets since the first load.
        let ledger = load_ledger(round, history).await?;
        let mut records = Vec::new();
        let mut updates = Vec::new();
        for mut group in located {
            if self.deleted.contains(&group.key) {
                if group.offsets.is_empty() {
                    records.extend(ledger.record_removal(&group.key));
                }
                continue;
            }
            let mut commits = originals.remove(&group.key).unwrap_or_default();
            positions::exclude_moved(round, &ledger, &mut group, &mut commits);
            positions::report_deleted(round, &group, &commits);
            if group.key.is_share && matches!(round.role, Role::Command(_)) {
                let ends = Box::pin(read_high_watermarks(round, &commits.keys().cloned().collect())).await;
                positions::apply_share_lag(round, &group.key, &mut commits, &ends);
            }
            remove_unchanged(&mut commits, &group.offsets);
            updates.push(GroupUpdate { group, commits });
        }
        if round.is_dry_run {
            return Ok(());
        }
        clamp(round, history.history(), &mut updates).await;
        let writer = match round.role {
            Role::LeaseHolder(lease) => lease.node_id.to_string(),
            Role::Command(_) => "command".to_owned(),
        };
        for GroupUpdate { group, commits } in &mut updates {
            records.extend(ledger.record_commits(&writer, &group.key, &group.offsets, commits));
            if self.is_renewal_due && !group.key.is_share {
                for (partition, offset) in &group.offsets {
                    commits.entry(partition.clone()).or_insert_with(|| offset.clone());
                }
            }
        }
        updates.retain(|update| !update.commits.is_empty());
        round.append_history(&records).await?;
        commit_all(round, &updates).await
    }

    /// Returns the source's offsets in the followed topics.
    async fn read_source(
        &mut self,
        round: &mut Round<'_>,
        source: Option<&Client>,
        synced: &BTreeSet<GroupKey>,
    ) -> BTreeMap<GroupKey, GroupOffsets> {
        let topics = round.followed_topics();
        let Some(source) = source.filter(|_| !topics.is_empty()) else {
            return BTreeMap::new();
        };
        let result = Box::pin(source_groups::read(round, source, synced - &self.deleted)).await;
        let groups = round.report(result).unwrap_or_default();
        let is_command = matches!(round.role, Role::Command(_));
        if is_command {
            positions::report_active(round, source, &groups).await;
            positions::record_memberless(round, &groups);
            for (partition, committed) in groups.offsets.values().flatten() {
                let lowest = round
                    .outcome
                    .lowest_offsets
                    .entry(partition.clone())
                    .or_insert(i64::MAX);
                *lowest = committed.offset.min(*lowest);
            }
        } else {
            let is_deleted = |group: &&GroupKey| {
                groups
                    .offsets
                    .get(group)
                    .map_or(self.deleted.contains(group), BTreeMap::is_empty)
            };
            self.deleted = synced.iter().filter(is_deleted).cloned().collect();
        }
        let mut offsets = groups.offsets;
        offsets.retain(|group, offsets| {
            offsets.retain(|partition, _| topics.contains(partition.topic.as_str()));
            !offsets.is_empty() || (is_command && synced.contains(group))
        });
        offsets
    }
}

/// Takes over the local groups of `topics`, whose consumers have moved to the source before a reversal.
pub(super) async fn adopt(round: &mut Round<'_>, topics: &BTreeSet<String>, history: &mut HistoryReader) -> SyncResult {
    let mut keys = Vec::new();
    for broker in &round.local.brokers {
        let listed = list_coordinator_groups(round.store.cluster(), *broker).await;
        keys.extend(
            listed
                .map_err(|error| local_error("list the groups", &error))?
                .iter()
                .map(groups::key_of),
        );
    }
    let matcher = round.mirror.definition.groups.compile().map_err(invalid)?;
    keys.retain(|group| matcher.matches(&group.id) == Ok(true));
    let ledger = load_ledger(round, history).await?;
    let mut records = Vec::new();
    for mut group in groups::read_local(round, &keys).await? {
        group
            .offsets
            .retain(|partition, _| topics.contains(partition.topic.as_str()));
        records.extend(ledger.record_adoption(&group.key, &group.offsets));
    }
    round.append_history(&records).await
}

async fn load_ledger(round: &Round<'_>, history: &mut HistoryReader) -> SyncResult<OffsetLedger> {
    OffsetLedger::load(round.read_history(history).await?, round.mirror.id).map_err(invalid)
}

/// Limits the commits to the local high watermarks, and removes those for which none is known.
async fn clamp(round: &mut Round<'_>, history: &History, updates: &mut [GroupUpdate]) {
    let mut partitions: BTreeSet<TopicPartition> = updates
        .iter()
        .flat_map(|update| update.commits.keys())
        .cloned()
        .collect();
    // After a truncation or a re-creation, the source's offsets refer to other records. The leader reports the failure.
    partitions.retain(|partition| {
        round.entry(&partition.topic).is_some_and(|entry| {
            let stored = history.partition(entry.partition_key(partition.partition.0));
            stored.is_ok_and(|stored| !stored.failures.contains_key(&entry.revision))
        })
    });
    let ends = read_high_watermarks(round, &partitions).await;
    for GroupUpdate { group, commits } in updates {
        for (partition, commit) in commits.iter() {
            if matches!(round.role, Role::Command(_)) && ends.get(partition).is_some_and(|end| commit.offset > *end) {
                let predicate = format!(
                    "is past the end of the copy of partition {}, and repeats records if it moves before the copy catches up",
                    partition.partition
                );
                round
                    .outcome
                    .notes
                    .push(positions::describe(&group.key, &partition.topic, &predicate));
            }
        }
        let clamped = commits
            .iter()
            .filter_map(|(partition, offset)| Some((partition.clone(), offset.clamped(*ends.get(partition)?))));
        *commits = clamped.collect();
        remove_unchanged(commits, &group.offsets);
    }
}

async fn read_high_watermarks(
    round: &mut Round<'_>,
    partitions: &BTreeSet<TopicPartition>,
) -> BTreeMap<TopicPartition, i64> {
    let mut by_leader: BTreeMap<i32, BTreeSet<&TopicPartition>> = BTreeMap::new();
    for partition in partitions {
        let topic = round.local.topics.get(partition.topic.as_str());
        let leader = topic.and_then(|topic| topic.leaders.get(&partition.partition.0));
        by_leader
            .entry(leader.copied().unwrap_or(-1))
            .or_default()
            .insert(partition);
    }
    let mut ends = BTreeMap::new();
    for (leader, partitions) in by_leader {
        let listed = if leader < 0 {
            Err(ClientError::from_code(ErrorCode::LEADER_NOT_AVAILABLE))
        } else {
            list_at_leader(
                round.store.cluster(),
                leader,
                &partitions,
                LATEST_TIMESTAMP,
                IsolationLevel::ReadUncommitted,
            )
            .await
        };
        for partition in partitions {
            let end = listed.as_ref().map_err(ClientError::clone).and_then(|listed| {
                listed
                    .get(partition)
                    .ok_or_else(omitted)?
                    .map_err(ClientError::from_code)
            });
            let end = end.map_err(|error| {
                local_error(format!("sync group offsets of {partition}"), &error).with_topic(&partition.topic)
            });
            ends.extend(round.report(end).map(|end| (partition.clone(), end)));
        }
    }
    ends
}

async fn commit_all(round: &mut Round<'_>, updates: &[GroupUpdate]) -> SyncResult {
    let batches: Vec<&[GroupUpdate]> = updates
        .chunk_by(|first, second| first.group.coordinator == second.group.coordinator)
        .flat_map(|updates| updates.chunks(GROUPS_PER_REQUEST_MAX))
        .collect();
    for batch in batches {
        round.reload_state().await?;
        for update in batch {
            if let Err(error) = Box::pin(commit_group(round, update)).await {
                let id = &update.group.key.id;
                round
                    .outcome
                    .problems
                    .push(local_error(format!("commit the offsets of group {id}"), &error).with_group(id));
                // The other groups of an unresponsive coordinator would each take the whole timeout.
                if error.code().is_none() {
                    break;
                }
            }
        }
    }
    Ok(())
}

/// Commits one group's offsets, except those that have changed, or whose topic's state has, since the update was planned.
async fn commit_group(round: &mut Round<'_>, GroupUpdate { group, commits }: &GroupUpdate) -> Result<(), ClientError> {
    let keys = std::slice::from_ref(&group.key);
    let mut fetched = groups::fetch_offsets(round.store.cluster(), group.coordinator, keys, &BTreeSet::new()).await?;
    let current = fetched.remove(&group.key).ok_or_else(omitted)??;
    let mut unchanged = Vec::from_iter(commits);
    unchanged.retain(|(partition, _)| current.get(partition) == group.offsets.get(partition));
    round.has_changes |= unchanged.len() < commits.len();
    let mut requests = Vec::from_iter(unchanged.chunks(OFFSETS_PER_REQUEST_MAX).map(<[_]>::to_vec));
    while let Some(mut commits) = requests.pop() {
        if let Role::LeaseHolder(lease) = round.role {
            let Some(state) = lease.state_if_held() else { break };
            round.state = state;
        }
        commits.retain(|(partition, _)| {
            round.follows(&partition.topic)
                || round
                    .entry(&partition.topic)
                    .is_some_and(|entry| entry.state.is_active())
        });
        let Some(topic) = commits.first().map(|(partition, _)| &partition.topic) else {
            continue;
        };
        let result = commit::send(round, group, &commits).await;
        match result.as_ref().err().and_then(ClientError::code) {
            Some(ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::NON_EMPTY_GROUP) => {
                if commits.iter().all(|(partition, _)| partition.topic == *topic) {
                    let predicate = "is not synced, because it has members in this cluster; stop them";
                    round.add_difference(Check::GroupOffsets, positions::describe(&group.key, topic, predicate));
                } else {
                    // The members may subscribe to only some of the topics.
                    requests.extend(commits.chunk_by(|a, b| a.0.topic == b.0.topic).map(<[_]>::to_vec));
                }
            }
            // A concurrent sync has altered the share group, so the next round compares it again.
            Some(ErrorCode::FENCED_STATE_EPOCH) => round.has_changes = true,
            Some(FENCED) => {
                let id = &group.key.id;
                let message = format!("cannot commit the offsets of group {id} while the state of its topics changes");
                round
                    .outcome
                    .problems
                    .push(SyncFindingKind::Broker.finding(message).with_group(id));
                break;
            }
            _ => {
                result?;
                round.has_changes = true;
            }
        }
    }
    Ok(())
}

fn remove_unchanged(commits: &mut GroupOffsets, current: &GroupOffsets) {
    commits.retain(|partition, commit| {
        current
            .get(partition)
            .is_none_or(|offset| !offset.is_same_position(commit))
    });
}
