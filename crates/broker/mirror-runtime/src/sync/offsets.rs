//! Commits the source's group offsets in this cluster, except for groups that have moved here.
//!
//! A commit is recorded in the ledger first, follows a last read of its group, and is never retried. The coordinator rejects
//! it if a member has joined since, or if a cutover has advanced.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{Client, ClientError, IsolationLevel, LATEST_TIMESTAMP, list_at_leader, list_coordinator_groups};
use klamm_mirror::History;
use klamm_mirror::sync::{GroupKey, GroupOffsets, OffsetLedger, SyncFindingKind};
use klamm_types::{ErrorCode, TopicPartition};

use super::commit::{self, FENCED, OFFSETS_PER_REQUEST_MAX};
use super::groups::{self, GROUPS_PER_REQUEST_MAX, LocatedGroup};
use super::round::{Role, Round, SyncResult, invalid, local_error, omitted};
use super::source_groups::{self, SourceGroups};
use crate::store::HistoryReader;

/// The state of the offset sync between rounds.
#[derive(Default)]
pub(super) struct OffsetSync {
    /// The groups in the ledger that have no offsets at the source. Their local offsets are left to expire.
    deleted: BTreeSet<GroupKey>,
    /// Whether the next round also commits the unchanged offsets, so that they do not expire.
    pub(super) is_renewal_due: bool,
    is_dry_run: bool,
}

struct GroupUpdate {
    group: LocatedGroup,
    commits: GroupOffsets,
}

impl OffsetSync {
    /// Creates a sync that reports its findings about the groups, and changes nothing.
    pub(super) fn dry_run() -> Self {
        Self {
            is_dry_run: true,
            ..Self::default()
        }
    }

    /// Syncs the offsets. Without a source it only renews them, because they are needed most after the source is lost.
    pub(super) async fn sync(
        &mut self,
        round: &mut Round<'_>,
        source: Option<&Client>,
        history: &mut HistoryReader,
    ) -> SyncResult {
        let synced: BTreeSet<GroupKey> = load_ledger(round, history).await?.groups().cloned().collect();
        let originals = self.read_source(round, source, &synced).await;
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
        for group in located {
            let id = &group.key.id;
            if self.deleted.contains(&group.key) {
                if group.local.offsets.is_empty() {
                    records.extend(ledger.record_removal(&group.key));
                }
            } else if ledger.has_moved(&group.key, &group.local, |topic| round.entry(topic).is_some()) {
                let original = originals.get(&group.key);
                let may_be_stale = original.is_some_and(|source| ledger.may_be_stale(&group.key, &group.local, source));
                report_unsynced(round, id, may_be_stale);
            } else {
                let mut commits = originals.get(&group.key).cloned().unwrap_or_default();
                remove_unchanged(&mut commits, &group.local.offsets);
                updates.push(GroupUpdate { group, commits });
            }
        }
        if self.is_dry_run {
            return Ok(());
        }
        clamp(round, history.history(), &mut updates).await;
        let writer = match round.role {
            Role::LeaseHolder(lease) => lease.node_id.to_string(),
            Role::Command(_) => "command".to_owned(),
        };
        for GroupUpdate { group, commits } in &mut updates {
            records.extend(ledger.record_commits(&writer, &group.key, &group.local.offsets, commits));
            if self.is_renewal_due && !group.key.is_share {
                for (partition, offset) in &group.local.offsets {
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
        if matches!(round.role, Role::Command(_)) {
            report_active(round, &groups);
        }
        let mut offsets = groups.offsets;
        let is_deleted = |group: &&GroupKey| {
            offsets
                .get(group)
                .map_or(self.deleted.contains(group), BTreeMap::is_empty)
        };
        self.deleted = synced.iter().filter(is_deleted).cloned().collect();
        offsets.retain(|_, offsets| {
            offsets.retain(|partition, _| topics.contains(partition.topic.as_str()));
            !offsets.is_empty()
        });
        offsets
    }
}

/// Names the source's groups whose members may be reading the followed topics. A group without offsets may read any topic.
fn report_active(round: &mut Round<'_>, groups: &SourceGroups) {
    for group in &groups.active {
        let offsets = groups.offsets.get(group).filter(|offsets| !offsets.is_empty());
        if offsets.is_none_or(|offsets| offsets.keys().any(|partition| round.follows(&partition.topic))) {
            add_note(
                round,
                &group.id,
                "still has members at the source, whose later commits are not copied",
            );
        }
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
            .local
            .offsets
            .retain(|partition, _| topics.contains(partition.topic.as_str()));
        records.extend(ledger.record_adoption(&group.key, &group.local.offsets));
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
        let clamped = commits
            .iter()
            .filter_map(|(partition, offset)| Some((partition.clone(), offset.clamped(*ends.get(partition)?))));
        *commits = clamped.collect();
        remove_unchanged(commits, &group.local.offsets);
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

/// Commits one group's offsets, unless the group or the state of their topics has changed since the update was planned.
async fn commit_group(round: &mut Round<'_>, GroupUpdate { group, commits }: &GroupUpdate) -> Result<(), ClientError> {
    let cluster = round.store.cluster();
    let mut fetched =
        groups::fetch_offsets(cluster, group.coordinator, std::slice::from_ref(&group.key), false).await?;
    if fetched.remove(&group.key).ok_or_else(omitted)?? != group.local.offsets {
        round.has_changes = true;
        return Ok(());
    }
    for commits in Vec::from_iter(commits).chunks(OFFSETS_PER_REQUEST_MAX) {
        let mut commits = commits.to_vec();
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
        if commits.is_empty() {
            continue;
        }
        let result = commit::send(round, group, &commits).await;
        match result.as_ref().err().and_then(ClientError::code) {
            // A member has joined, so the next round finds that the group has moved.
            Some(ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::NON_EMPTY_GROUP) => break,
            Some(FENCED) => {
                let id = &group.key.id;
                let message = format!("cannot commit the offsets of group {id} while the state of its topics changes");
                round
                    .outcome
                    .problems
                    .push(SyncFindingKind::Broker.finding(message).with_group(id));
                break;
            }
            _ => result?,
        }
    }
    round.has_changes = true;
    Ok(())
}

fn remove_unchanged(commits: &mut GroupOffsets, current: &GroupOffsets) {
    commits.retain(|partition, commit| {
        current
            .get(partition)
            .is_none_or(|offset| !offset.is_same_position(commit))
    });
}

fn report_unsynced(round: &mut Round<'_>, group: &str, may_be_stale: bool) {
    if may_be_stale {
        let message = format!(
            "group {group} lags behind the source and is not synced, because __klamm_mirror has no record of its offsets \
             here; delete the group here to sync it, or at the source to keep these offsets"
        );
        round
            .outcome
            .problems
            .push(SyncFindingKind::Offsets.finding(message).with_group(group));
    } else {
        add_note(
            round,
            group,
            "is not synced, because it has been used in this cluster; deleting it here resumes its sync",
        );
    }
}

fn add_note(round: &mut Round<'_>, group: &str, predicate: &str) {
    round.outcome.notes.push(
        SyncFindingKind::Offsets
            .finding(format!("group {group} {predicate}"))
            .with_group(group),
    );
}
