//! Exports and imports the committed offsets of consumer and streams groups, and the start offsets of share groups.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use klamm_client::{Admin, ClientError};
use klamm_protocol::messages::list_groups_response::ListedGroup;
use klamm_types::{ErrorCode, TopicName, TopicPartition};

use super::file::{Backup, OffsetEntry};
use super::fingerprints;
use super::groups::list_groups;
use super::import::Importer;
use super::inventory::Topics;
use super::journal::{HAS_OTHER_VALUE, Journal};
use super::offset_translation::{OffsetTranslator, VERIFIED_END};
use super::section::Section::Offsets;
use super::topics::PartitionCounts;
use crate::failure::Outcome;
use crate::java;

/// The offset and the commit metadata of each partition.
type Positions = BTreeMap<TopicPartition, (i64, String)>;

/// The changes to one group, and the number of its offsets in the file that are handled specially.
#[derive(Debug, Default, PartialEq)]
struct GroupPlan {
    changes: Positions,
    /// The number of changes whose offset was lowered, by the description of the new position.
    lowered: BTreeMap<&'static str, usize>,
    /// The offsets that are not imported because the group has another offset.
    conflicting: usize,
    /// For each topic with offsets that cannot be imported, their number and the first reason.
    failures: BTreeMap<String, (usize, String)>,
}

pub(super) async fn export(admin: &Admin, existing: &Topics, backup: &mut Backup) -> Result<(), ClientError> {
    let groups: Vec<ListedGroup> = list_groups(admin).await?.into_values().collect();
    for groups in groups.chunks(CONCURRENT_GROUPS_MAX) {
        let results = join_all(groups.iter().map(|group| read_positions(admin, group))).await;
        for (group, positions) in groups.iter().zip(results) {
            let mut entries: BTreeMap<TopicName, OffsetEntry> = BTreeMap::new();
            for (TopicPartition { topic, partition }, (offset, metadata)) in positions? {
                // The partition was deleted, or was created after the export had started.
                if existing
                    .get(topic.as_str())
                    .is_none_or(|topic| partition.0 >= topic.partitions)
                {
                    continue;
                }
                let entry = entries.entry(topic.clone()).or_insert_with(|| OffsetEntry {
                    group: group.group_id.clone(),
                    share_group: is_share_group(group),
                    topic: topic.to_string(),
                    partitions: BTreeMap::new(),
                    metadata: BTreeMap::new(),
                });
                entry.partitions.insert(partition.0, offset);
                if !metadata.is_empty() {
                    entry.metadata.insert(partition.0, metadata);
                }
            }
            backup.offsets.extend(entries.into_values());
        }
    }
    fingerprints::export(admin, backup).await;
    Ok(())
}

async fn read_positions(admin: &Admin, group: &ListedGroup) -> Result<Positions, ClientError> {
    let id = &group.group_id;
    let positions = if is_share_group(group) {
        admin.share_group_offsets(id).await.map(|offsets| {
            let started = offsets
                .into_iter()
                .filter_map(|(partition, offset)| Some((partition, offset?.start)));
            started
                .map(|(partition, start)| (partition, (start, String::new())))
                .collect()
        })
    } else {
        admin.committed_with_metadata(id).await.map(|offsets| {
            let offsets = offsets.into_iter();
            offsets
                .map(|(partition, (committed, metadata))| (partition, (committed.offset, metadata)))
                .collect()
        })
    };
    match positions {
        // The group was deleted after it was listed.
        Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => Ok(Positions::new()),
        Err(ref error @ ClientError::Code { code, .. }) => {
            let reason = match code {
                ErrorCode::GROUP_AUTHORIZATION_FAILED => {
                    "this client is not authorized; grant it Describe on the group".to_owned()
                }
                _ => java::error_message(error),
            };
            let message = Some(format!("group {id}: {reason}"));
            Err(ClientError::Code { code, message })
        }
        positions => positions,
    }
}

fn is_share_group(group: &ListedGroup) -> bool {
    group.group_type.eq_ignore_ascii_case("share")
}

/// Groups the entries of the file by their group ID.
pub(super) fn by_group(entries: &[OffsetEntry]) -> Vec<(&str, Vec<&OffsetEntry>)> {
    let mut groups: BTreeMap<&str, Vec<&OffsetEntry>> = BTreeMap::new();
    for entry in entries {
        groups.entry(&entry.group).or_default().push(entry);
    }
    groups.into_iter().collect()
}

/// Imports the offsets. `planned` includes the partitions that this import has created, which brokers may not report yet.
pub(super) async fn import(
    importer: &Importer,
    backup: &Backup,
    planned: &PartitionCounts,
    journal: &mut Journal<'_, '_>,
) -> Outcome {
    if backup.offsets.is_empty() {
        return Ok(());
    }
    let translator = OffsetTranslator::read(importer, backup, planned).await?;
    let existing = list_groups(&importer.admin).await?;
    for groups in by_group(&backup.offsets).chunks(CONCURRENT_GROUPS_MAX) {
        let imports = groups
            .iter()
            .map(|(id, entries)| import_group(importer, id, entries, existing.get(*id), &translator));
        let mut outage = None;
        // Record every result before stopping, because the other groups of this batch may have been changed.
        for ((id, _), (plan, result)) in groups.iter().zip(join_all(imports).await) {
            if matches!(
                result,
                Err(ClientError::Timeout(_) | ClientError::Authentication { .. })
            ) {
                outage = result.clone().err();
            }
            plan.record(id, result, journal)?;
        }
        outage.map_or(Ok(()), Err)?;
    }
    Ok(())
}

/// Plans and applies the changes to one group. `listed` is `None` if the cluster has no such group.
async fn import_group(
    importer: &Importer,
    id: &str,
    entries: &[&OffsetEntry],
    listed: Option<&ListedGroup>,
    translator: &OffsetTranslator<'_>,
) -> (GroupPlan, Result<(), ClientError>) {
    let reject = |code: ErrorCode, message: &str| ClientError::check(code.0, Some(message));
    let is_share = entries.iter().any(|entry| entry.share_group);
    let mut plan = GroupPlan::default();
    let result = async {
        let mut current = Positions::new();
        if let Some(group) = listed {
            if is_share_group(group) != is_share {
                return reject(
                    ErrorCode::GROUP_ID_NOT_FOUND,
                    "the cluster has a group of another type with this ID",
                );
            }
            current = read_positions(&importer.admin, group).await?;
        } else if !is_share && !importer.options.is_dry_run {
            // The group may have committed since the listing.
            let group = ListedGroup {
                group_id: id.to_owned(),
                ..ListedGroup::default()
            };
            current = read_positions(&importer.admin, &group).await?;
        }
        for entry in entries {
            plan.add(importer, entry, &current, translator);
        }
        let is_active = listed.is_some_and(|group| !INACTIVE_STATES.contains(&group.group_state.as_str()));
        if is_active && !plan.changes.is_empty() {
            return reject(ErrorCode::NON_EMPTY_GROUP, "the group has members; stop them first");
        }
        if importer.options.is_dry_run {
            return Ok(());
        }
        commit(&importer.admin, id, is_share, &plan.changes).await
    }
    .await;
    (plan, result)
}

/// Commits offsets in batches that fit one record batch of the coordinator's log.
async fn commit(admin: &Admin, group: &str, is_share: bool, changes: &Positions) -> Result<(), ClientError> {
    let record_bytes = changes
        .iter()
        .map(|(partition, (_, metadata))| partition.topic.len() + metadata.len());
    let record_bytes = record_bytes.max().unwrap_or(0) + group.len() + RECORD_OVERHEAD_BYTES;
    for batch in Vec::from_iter(changes).chunks((COMMIT_BYTES_MAX / record_bytes).max(1)) {
        let mut retry = admin.client.retry();
        loop {
            let offsets = batch
                .iter()
                .map(|(partition, (offset, metadata))| (*partition, *offset, metadata.clone()));
            let result = if is_share {
                let offsets = offsets
                    .map(|(partition, offset, _)| (partition.clone(), offset))
                    .collect();
                admin.alter_share_group_offsets(group, &offsets).await
            } else {
                admin.commit_offsets(group, offsets.collect(), None).await
            };
            match result {
                Ok(()) => break,
                // The coordinator may not have received the metadata of a new topic yet.
                Err(error) => retry.backoff_after(error).await?,
            }
        }
    }
    Ok(())
}

impl GroupPlan {
    fn add(
        &mut self,
        importer: &Importer,
        entry: &OffsetEntry,
        current: &Positions,
        translator: &OffsetTranslator<'_>,
    ) {
        for (&index, &offset) in &entry.partitions {
            let partition = TopicPartition::new(&entry.topic, index);
            let translation = translator.translate(&partition, offset).and_then(|translation| {
                // An offset that the import does not change needs no proof.
                let is_kept = current
                    .get(&partition)
                    .is_some_and(|(existing, _)| *existing == offset || !importer.options.overwrites);
                translation
                    .filter(|(_, position)| !is_kept || *position != Some(VERIFIED_END))
                    .or(is_kept.then_some((offset, None)))
                    .ok_or_else(|| format!("cannot verify that {partition} {UNVERIFIED_RECORDS}"))
            });
            let (target, position) = match translation {
                Ok(translation) => translation,
                Err(reason) => {
                    self.failures.entry(entry.topic.clone()).or_insert((0, reason)).0 += 1;
                    continue;
                }
            };
            match current.get(&partition) {
                Some((existing, _)) if *existing == target => {}
                Some((existing, _)) if !importer.options.overwrites => {
                    self.conflicting += usize::from(*existing != offset)
                }
                Some(_) | None => {
                    if let Some(position) = position.filter(|_| target < offset) {
                        *self.lowered.entry(position).or_default() += 1;
                    }
                    // Metadata describes the state at its offset, so it is not valid for a lowered offset.
                    let metadata = entry.metadata.get(&index).filter(|_| target == offset);
                    self.changes
                        .insert(partition, (target, metadata.cloned().unwrap_or_default()));
                }
            }
        }
    }

    fn record(&self, group: &str, result: Result<(), ClientError>, journal: &mut Journal<'_, '_>) -> Outcome {
        let subject = |count: usize| format!("the offsets of group {group} in {count} of its partitions");
        if self.conflicting > 0 {
            journal.skipped(Offsets, &subject(self.conflicting), HAS_OTHER_VALUE)?;
        }
        for (count, reason) in self.failures.values() {
            journal.failed(Offsets, &format!("set {}", subject(*count)), reason)?;
        }
        if result.is_err() {
            journal.record(Offsets, &format!("set the offsets of group {group}"), result)?;
        } else if !self.changes.is_empty() {
            let mut change = format!("set {}", subject(self.changes.len()));
            for (position, count) in &self.lowered {
                change += &format!(" ({count} lowered to {position})");
            }
            journal.record(Offsets, &change, result)?;
        } else if *self == Self::default() {
            journal.unchanged(Offsets);
        }
        Ok(())
    }
}

const UNVERIFIED_RECORDS: &str = "has the records that the group has read; reset the group with kafka-consumer-groups.sh, or add \
    --assume-same-records if no other records have taken their offsets";
/// The states in which a group has no members.
const INACTIVE_STATES: [&str; 2] = ["Empty", "Dead"];
const CONCURRENT_GROUPS_MAX: usize = 32;
/// A quarter of the default `message.max.bytes`, which limits a batch in the coordinator's log.
const COMMIT_BYTES_MAX: usize = 256 << 10;
/// An upper bound on the size of an offset commit record, excluding its group ID, topic name and metadata.
const RECORD_OVERHEAD_BYTES: usize = 100;
