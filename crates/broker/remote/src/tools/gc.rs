//! Finds the objects that can be deleted, each with a reason, and deletes them.
//!
//! Missing metadata is not a reason. A broker records each upload before it starts, so a finished upload without a record means
//! that the metadata topic has lost records, or that the upload is another cluster's. It may be the only copy of its records.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use klamm_client::Client;
use klamm_io::object_store::ObjectInfo;
use klamm_types::{Offset, Timestamp, TopicName, Uuid};

use super::CONCURRENT_REQUESTS;
use super::cluster_state::ClusterState;
use super::log_check::check_logs;
use super::verify::{Verdict, Verification, verify_topics};
use crate::error::{Result, TieringError};
use crate::heartbeat;
use crate::storage::{SegmentObjects, SegmentStorage};

/// The objects of one upload or restore record that can be deleted. Only this module creates one, after checking the evidence.
#[derive(Clone, Debug)]
pub struct Orphan {
    objects: Vec<ObjectInfo>,
    reason: DeletionReason,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeletionReason {
    DeletionRecorded {
        segment: Uuid,
    },
    UploadAbandoned {
        segment: Uuid,
        recorded_from: Offset,
    },
    CopyRepeated {
        start_offset: Offset,
    },
    RestoreTargetRemoved {
        target: Uuid,
        metadata_offset: i64,
    },
    Restored {
        copy: TopicName,
        copy_id: Uuid,
        metadata_offset: i64,
    },
    Discarded {
        topic: Uuid,
        metadata_offset: i64,
    },
}

#[derive(Clone, Debug, Default)]
pub struct OrphanFilter {
    /// The time since the last write before an upload counts as an orphan.
    pub age_min: Duration,
    /// The topics that the cluster does not have and whose objects are to be deleted after their restore.
    pub foreign_topics: BTreeSet<Uuid>,
    /// Whether to delete `foreign_topics` without a restored copy. For an existing topic, this selects the uploads without metadata.
    pub discards_records: bool,
    /// Whether the operator states that no other cluster still has `foreign_topics`. The bucket cannot prove that, because a
    /// stopped cluster writes nothing.
    pub is_original_destroyed: bool,
}

/// A listing of the bucket, and the state of the cluster after it.
struct Evidence<'a> {
    filter: &'a OrphanFilter,
    uploads: Vec<SegmentObjects>,
    /// The heartbeats of other clusters.
    heartbeats: Vec<ObjectInfo>,
    state: ClusterState,
    now: Timestamp,
}

/// Returns the objects that can be deleted. Fails if any of the filter's topics cannot be deleted as a whole.
pub async fn find_orphans(
    client: &Client,
    storage: &Arc<SegmentStorage>,
    filter: &OrphanFilter,
) -> Result<Vec<Orphan>> {
    let uploads = storage.list().await?;
    let mut state = ClusterState::default();
    let mut heartbeats = storage.list_side_objects(heartbeat::DIRECTORY).await?;
    state.refresh(client, storage).await?;
    heartbeats.retain(|(name, _)| name.parse().is_ok_and(|id| !state.has_topic(id)));
    let heartbeats = heartbeats.into_iter().map(|(_, object)| object).collect();
    let mut evidence = Evidence {
        filter,
        uploads,
        heartbeats,
        state,
        now: client.io().clock.wall(),
    };
    let mut orphans = evidence.leftovers(storage);
    for id in &filter.foreign_topics {
        let refusal = |cause| TieringError::Config(format!("Cannot delete the objects of the topic {id}. {cause}"));
        orphans.extend(evidence.whole_topic(*id).map_err(refusal)?);
    }
    // The uploads without metadata are the only copy of any offsets that an existing topic cannot serve.
    let mut logs = Verification::default();
    check_logs(
        client,
        storage,
        &mut evidence.state,
        &|id| filter.foreign_topics.contains(&id),
        &mut logs,
    )
    .await?;
    require_complete(&logs, "the topic may still need them")?;
    let copies: BTreeSet<Uuid> = orphans.iter().filter_map(Orphan::copy_id).collect();
    if !copies.is_empty() {
        let found = verify_topics(client, storage, false, &|id| copies.contains(&id)).await?;
        require_complete(&found, "the restored copy may be incomplete")?;
    }
    Ok(orphans)
}

pub async fn delete_orphans(storage: &SegmentStorage, orphans: &[Orphan]) -> Result<()> {
    let mut deletions = Vec::new();
    for orphan in orphans {
        deletions.push(orphan.delete(storage));
    }
    stream::iter(deletions)
        .buffered(CONCURRENT_REQUESTS)
        .try_collect()
        .await
}

/// Returns the reason why an upload of this cluster is certainly unused, if there is one.
pub(super) fn leftover_reason(
    state: &ClusterState,
    storage: &SegmentStorage,
    upload: &SegmentObjects,
) -> Option<DeletionReason> {
    let history = &state.history;
    let id = &upload.id;
    let start_offset = upload.start_offset;
    let topic_id = id.partition.topic_id;
    let segment = id.id;
    // Unlike a broker, a restore writes the objects before their metadata.
    if history.segment(id).is_some() || state.is_being_restored(topic_id) {
        return None;
    }
    if history.deleted.contains(&segment) {
        return Some(DeletionReason::DeletionRecorded { segment });
    }
    if state.is_removed(topic_id) && state.records.get(&topic_id).is_some_and(|record| !record.is_done) {
        return Some(DeletionReason::RestoreTargetRemoved {
            target: topic_id,
            metadata_offset: state.metadata_offset,
        });
    }
    let recorded_from = *history.first_offsets.get(&id.partition)?;
    if history.is_incomplete || start_offset < recorded_from {
        None
    } else if history.restored.contains(&(id.partition, start_offset)) {
        Some(DeletionReason::CopyRepeated { start_offset })
    } else {
        (!upload.is_finished(storage)).then_some(DeletionReason::UploadAbandoned { segment, recorded_from })
    }
}

impl Evidence<'_> {
    /// Returns the objects that this cluster has left behind.
    fn leftovers(&self, storage: &SegmentStorage) -> Vec<Orphan> {
        let state = &self.state;
        let named = &self.filter.foreign_topics;
        let mut orphans = Vec::new();
        let mut topics_with_uploads = BTreeSet::new();
        for upload in self
            .uploads
            .iter()
            .filter(|upload| !named.contains(&upload.id.partition.topic_id))
        {
            orphans.extend(leftover_reason(state, storage, upload).map(|reason| Orphan::new(upload, reason)));
            topics_with_uploads.insert(upload.id.partition.topic_id);
        }
        for (&target, record) in &state.records {
            if state.is_removed(target) && !topics_with_uploads.contains(&target) && !named.contains(&target) {
                let reason = DeletionReason::RestoreTargetRemoved {
                    target,
                    metadata_offset: state.metadata_offset,
                };
                orphans.push(Orphan {
                    objects: record.objects.clone(),
                    reason,
                });
            }
        }
        orphans.retain(|orphan| orphan.objects.iter().all(|object| self.is_old(object)));
        orphans
    }

    /// Returns the objects of a topic that the operator has named, or the cause that forbids their deletion.
    fn whole_topic(&self, topic: Uuid) -> std::result::Result<Vec<Orphan>, String> {
        let state = &self.state;
        let metadata_offset = self.state.metadata_offset;
        if state.has_topic(topic) && !self.filter.discards_records {
            return Err("It belongs to this cluster, whose brokers delete its segments.".to_owned());
        }
        self.check_restores(topic)?;
        let mut uploads: Vec<_> = self
            .uploads
            .iter()
            .filter(|upload| upload.id.partition.topic_id == topic)
            .collect();
        uploads.retain(|upload| !state.has_topic(topic) || state.history.segment(&upload.id).is_none());
        // An interrupted deletion must leave a log without gaps.
        uploads.sort_by_key(|upload| upload.start_offset);
        let discarded = DeletionReason::Discarded { topic, metadata_offset };
        let record = state
            .records
            .get(&topic)
            .filter(|_| self.filter.discards_records && !state.has_topic(topic));
        let record = record.map(|record| Orphan {
            objects: record.objects.clone(),
            reason: discarded.clone(),
        });
        if uploads.is_empty() && record.is_none() {
            return Ok(Vec::new());
        }
        let objects = uploads
            .iter()
            .flat_map(|upload| &upload.objects)
            .chain(record.iter().flat_map(|record| &record.objects));
        let heartbeats = self.heartbeats.iter().filter(|_| state.is_foreign(topic));
        if let Some(recent) = objects.chain(heartbeats).find(|object| !self.is_old(object)) {
            let key = &recent.key;
            return Err(if state.is_foreign(topic) {
                format!(
                    "Its cluster may still be running: {key} is newer than --min-age-hours. If that cluster is gone for good, \
                     run the command again later."
                )
            } else {
                format!("The object {key} is newer than --min-age-hours. Run the command again later.")
            });
        }
        if state.is_foreign(topic) && !self.filter.is_original_destroyed {
            return Err(MAY_BE_IN_USE.to_owned());
        }
        if self.filter.discards_records {
            return Ok(uploads
                .iter()
                .map(|upload| Orphan::new(upload, discarded.clone()))
                .chain(record)
                .collect());
        }
        self.check_inactive(topic)?;
        let restored = uploads.iter().map(|upload| match state.restore_of(&upload.id) {
            Some(attempt) => {
                let copy = attempt.intent.target_name.clone();
                let copy_id = attempt.target_id;
                Ok(Orphan::new(upload, DeletionReason::Restored { copy, copy_id, metadata_offset }))
            }
            None => Err(format!(
                "No finished restore has copied all of the segment at offset {} of {}-{}. Restore it first. --discard deletes \
                 the records without a copy, which cannot be undone.",
                upload.start_offset, upload.id.topic, upload.id.partition.partition
            )),
        });
        restored.collect()
    }

    /// Fails if an unfinished restore in any cluster on the prefix may need the topic.
    fn check_restores(&self, topic: Uuid) -> std::result::Result<(), String> {
        for copy in self.state.copies() {
            if !copy.is_finished && (copy.id == topic || copy.source.is_none_or(|source| source == topic)) {
                return Err(format!("The {copy} is unfinished. Run klamm remote restore again."));
            }
        }
        for (target, record) in &self.state.records {
            let is_source = record
                .attempt
                .as_ref()
                .is_some_and(|attempt| attempt.intent.source_id == topic);
            if is_source && !record.is_done && self.state.is_foreign(*target) {
                return Err(format!(
                    "Its restore into the topic with ID {target}, which this cluster does not have, is unfinished. If that topic \
                     no longer exists in any cluster, remove its objects with klamm remote gc --topic-id {target} --discard."
                ));
            }
        }
        Ok(())
    }

    /// Fails if another cluster has written under the prefix since the topic's last restore started.
    fn check_inactive(&self, topic: Uuid) -> std::result::Result<(), String> {
        let state = &self.state;
        let started = state.finished_restores(topic).map(|attempt| attempt.started).max();
        let Some(started) = started.filter(|_| state.is_foreign(topic)) else {
            return Ok(());
        };
        // The copies of a drill do not indicate that the original runs.
        let is_original = |id: Uuid| id == topic || (state.is_foreign(id) && !state.records.contains_key(&id));
        let uploads = self
            .uploads
            .iter()
            .filter(|upload| is_original(upload.id.partition.topic_id));
        // A segment that a restore has selected existed before it, so a later write is the repair of a corrupt object.
        let planned = state
            .topics
            .keys()
            .filter_map(|id| state.attempt(*id))
            .flat_map(|attempt| attempt.intent.partitions.values());
        let selected: BTreeSet<Uuid> = planned
            .flat_map(|planned| &planned.parts)
            .map(|part| part.segment)
            .collect();
        let uploads = uploads.filter(|upload| !selected.contains(&upload.id.id));
        let mut objects = uploads.flat_map(|upload| &upload.objects).chain(&self.heartbeats);
        objects.find(|object| object.modified > started).map_or(Ok(()), |object| {
            Err(format!("Its cluster may still be running: {} was written after the restore started. Never delete the source of a drill.", object.key))
        })
    }

    fn is_old(&self, object: &ObjectInfo) -> bool {
        let age_min_ms = i64::try_from(self.filter.age_min.as_millis()).unwrap_or(i64::MAX);
        age_min_ms == 0 || (object.modified.0 >= 0 && self.now.ms_since(object.modified) >= age_min_ms)
    }
}

impl Orphan {
    pub(super) fn new(upload: &SegmentObjects, reason: DeletionReason) -> Self {
        let mut objects = upload.objects.clone();
        // This order deletes the manifest first, so that an interrupted deletion leaves no upload that looks finished.
        objects.sort_by(|a, b| b.key.cmp(&a.key));
        Self { objects, reason }
    }

    pub fn objects(&self) -> &[ObjectInfo] {
        &self.objects
    }

    pub fn reason(&self) -> &DeletionReason {
        &self.reason
    }

    fn copy_id(&self) -> Option<Uuid> {
        match self.reason {
            DeletionReason::Restored { copy_id, .. } => Some(copy_id),
            _ => None,
        }
    }

    async fn delete(&self, storage: &SegmentStorage) -> Result<()> {
        for object in &self.objects {
            tracing::info!(key = %object.key, reason = %self.reason, "deleting an object from remote storage");
            storage.delete_object(&object.key).await?;
        }
        Ok(())
    }
}

impl fmt::Display for DeletionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DeletionRecorded { segment } => {
                write!(f, "a broker has recorded the deletion of the segment {segment}")
            }
            Self::UploadAbandoned { segment, recorded_from } => write!(
                f,
                "the upload {segment} never finished, and the metadata, which is complete from offset {recorded_from}, omits it"
            ),
            Self::CopyRepeated { start_offset } => write!(
                f,
                "a finished restore has recorded another copy of offset {start_offset}"
            ),
            Self::RestoreTargetRemoved {
                target,
                metadata_offset,
            } => write!(
                f,
                "the topic {target}, which a restore created in this cluster, is absent at metadata offset {metadata_offset}"
            ),
            Self::Restored {
                copy,
                copy_id,
                metadata_offset,
            } => write!(
                f,
                "the topic is absent at metadata offset {metadata_offset}, and was restored as {copy} with ID {copy_id}"
            ),
            Self::Discarded { topic, metadata_offset } => write!(
                f,
                "--discard names the topic {topic}, and the cluster does not use them at metadata offset {metadata_offset}"
            ),
        }
    }
}

fn require_complete(found: &Verification, risk: &str) -> Result<()> {
    if found.verdict() == Verdict::Complete {
        return Ok(());
    }
    Err(TieringError::Config(format!(
        "Cannot delete the objects, because {risk}. klamm remote verify shows the details."
    )))
}

const MAY_BE_IN_USE: &str = "Another cluster may still need them: a stopped or idle cluster looks like a lost one. Never delete the \
    source of a drill. Add --original-destroyed only if the cluster that wrote them can never start again, or has deleted the topic.";
