//! Compares the remote log metadata with the bucket and with the leaders' logs.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use klamm_client::Client;
use klamm_io::object_store::ObjectInfo;
use klamm_log::SegmentIndexes;
use klamm_remote_metadata::{RemoteSegment, SegmentId, SegmentState};
use klamm_types::{Offset, TopicPartition, Uuid};

use super::CONCURRENT_REQUESTS;
use super::cluster_state::{ClusterState, TopicCopy};
use super::gc::{Orphan, leftover_reason};
use super::journal::Attempt;
use super::log_check::check_logs;
use crate::error::{Result, TieringError};
use crate::storage::{BlockReader, IndexKind, SegmentObjects, SegmentStorage, StoredSegment};

#[derive(Debug, Default)]
pub struct Verification {
    /// The number and the size of the finished segments that were checked.
    pub segments: u64,
    pub bytes: u64,
    pub problems: Vec<Problem>,
    /// The uploaded records that a leader's log has lost, in an unclean election or with its disk, and that are not restored.
    pub discarded: Vec<Problem>,
    pub unfinished_restores: Vec<TopicCopy>,
    /// The partitions for which the check is inconclusive, each with the cause.
    pub unknowns: BTreeMap<TopicPartition, String>,
    /// The number of objects of uploads that started and did not finish. The leader deletes them once other segments have the
    /// same records. If an unclean election has discarded those records, the objects remain until retention reaches them.
    pub unfinished_objects: u64,
    /// The uploads that are certainly unused, of any age.
    pub orphans: Vec<Orphan>,
    /// The topics, with their names, that have uploads which the cluster does not use: it lacks their topic or their metadata.
    pub unknown_topics: BTreeMap<Uuid, String>,
    /// The number of finished segments that no restore has copied, for each unknown topic of another cluster that has any.
    pub unrestored_segments: BTreeMap<Uuid, usize>,
    /// Whether the cluster has a topic that a restore has created.
    pub has_restored_topics: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Complete,
    Incomplete,
    Unknown,
}

/// Records that consumers cannot read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub partition: TopicPartition,
    pub first_offset: Offset,
    pub last_offset: Offset,
    pub description: String,
}

impl Verification {
    pub fn problem_count(&self) -> usize {
        self.problems.len() + self.discarded.len() + self.unfinished_restores.len()
    }

    pub fn verdict(&self) -> Verdict {
        if self.problem_count() > 0 {
            Verdict::Incomplete
        } else if self.unknowns.is_empty() && self.unrestored_segments.is_empty() {
            Verdict::Complete
        } else {
            Verdict::Unknown
        }
    }

    /// Sorts the uploads that no finished segment of an existing topic refers to.
    fn add_unused(
        &mut self,
        state: &ClusterState,
        storage: &SegmentStorage,
        upload: &SegmentObjects,
        log_starts: &BTreeMap<TopicPartition, Offset>,
    ) {
        let topic_id = upload.id.partition.topic_id;
        let recorded = state.history.segment(&upload.id);
        if let Some(reason) = leftover_reason(state, storage, upload) {
            self.orphans.push(Orphan::new(upload, reason));
        } else if let Some(segment) = recorded.filter(|_| state.has_topic(topic_id)) {
            if segment.state == SegmentState::CopyStarted {
                self.unfinished_objects += upload.objects.len() as u64;
            }
        } else if !state.is_being_restored(topic_id) {
            self.unknown_topics.insert(topic_id, upload.id.topic.to_string());
            if state.has_topic(topic_id) && upload.is_finished(storage) && state.restore_of(&upload.id).is_none() {
                self.add_unrecorded(upload, log_starts.get(&name_of(&upload.id)).copied());
            }
        }
    }

    /// Counts the segments of other clusters whose records this cluster lacks, as after a restore that failed or never ran.
    fn add_unrestored(&mut self, state: &ClusterState, storage: &SegmentStorage, uploads: &[SegmentObjects]) {
        let mut by_source: BTreeMap<Uuid, Vec<&Attempt>> = BTreeMap::new();
        for attempt in state.ancestor_restores() {
            by_source.entry(attempt.intent.source_id).or_default().push(attempt);
        }
        for upload in uploads {
            let topic_id = upload.id.partition.topic_id;
            let mut restores = by_source.get(&topic_id).into_iter().flatten();
            if state.is_foreign(topic_id)
                && upload.is_finished(storage)
                && !state.is_redundant_copy(topic_id)
                && !restores.any(|attempt| attempt.covers(upload.id.partition.partition, upload.id.id))
            {
                *self.unrestored_segments.entry(topic_id).or_default() += 1;
            }
        }
    }

    /// Reports an upload of an existing topic whose metadata is lost. The uploads of a partition must be added consecutively.
    fn add_unrecorded(&mut self, upload: &SegmentObjects, log_start_offset: Option<Offset>) {
        let partition = name_of(&upload.id);
        let id = upload.id.partition.topic_id;
        let description = format!(
            "the bucket has segments without metadata, so __remote_log_metadata has lost records or was rolled back. Copy them \
             with klamm remote restore --topic-id {id} --rename NAME"
        );
        let Some(start) = log_start_offset.filter(|start| upload.start_offset < *start) else {
            self.unknowns.entry(partition).or_insert(description);
            return;
        };
        let is_same = |last: &mut Problem| last.partition == partition && last.description == description;
        let first_offset = self
            .problems
            .pop_if(is_same)
            .map_or(start, |last| last.first_offset)
            .min(upload.start_offset);
        self.problems.push(Problem {
            partition,
            first_offset,
            last_offset: start - 1,
            description,
        });
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.first_offset;
        let last = self.last_offset;
        write!(f, "{}, offsets {first} to {last}: {}", self.partition, self.description)
    }
}

/// Checks that each finished segment has its objects, and that the segments have all offsets that no broker has on disk. With
/// `is_deep`, also downloads the segments and verifies their batches and indexes. An error means that the verdict is unknown.
pub async fn verify(client: &Client, storage: &Arc<SegmentStorage>, is_deep: bool) -> Result<Verification> {
    verify_topics(client, storage, is_deep, &|_| true).await
}

/// Verifies the topics whose IDs `is_selected` accepts.
pub(super) async fn verify_topics(
    client: &Client,
    storage: &Arc<SegmentStorage>,
    is_deep: bool,
    is_selected: &(dyn Fn(Uuid) -> bool + Sync),
) -> Result<Verification> {
    // Only the segments that were finished before the listing must be in it.
    let mut state = ClusterState::default();
    state.history.catch_up(client).await?;
    let mut finished: Vec<Arc<RemoteSegment>> = Vec::new();
    for (_, segments) in state.history.catalog.partitions() {
        finished.extend(segments.iter().filter(|segment| segment.is_finished()).cloned());
    }
    let mut listed = storage.list().await?;
    state.refresh(client, storage).await?;
    listed.retain(|upload| is_selected(upload.id.partition.topic_id));
    finished
        .retain(|segment| is_selected(segment.id.partition.topic_id) && state.has_topic(segment.id.partition.topic_id));
    let mut verification = Verification {
        unfinished_restores: state.copies(),
        has_restored_topics: state.copies().iter().any(|copy| copy.is_finished),
        ..Verification::default()
    };
    verification
        .unfinished_restores
        .retain(|copy| !copy.is_finished && is_selected(copy.id));
    let log_starts = check_logs(client, storage, &mut state, is_selected, &mut verification).await?;
    let recorded = storage.list_recorded_locations(&finished).await?;
    let by_key = index_objects(&listed, &recorded);
    let mut checks = Vec::new();
    for segment in &finished {
        checks.push(check_segment(storage, segment, &by_key, is_deep));
    }
    let outcomes: Vec<Result<()>> = stream::iter(checks).buffered(CONCURRENT_REQUESTS).collect().await;
    state.history.catch_up(client).await?;
    for (segment, outcome) in finished.iter().zip(outcomes) {
        match outcome {
            _ if !state
                .history
                .segment(&segment.id)
                .is_some_and(RemoteSegment::is_finished) =>
            {
                continue;
            }
            Ok(()) => {}
            Err(error) if error.is_permanent() => verification.problems.push(Problem {
                partition: name_of(&segment.id),
                first_offset: segment.start_offset,
                last_offset: segment.end_offset,
                description: error.to_string(),
            }),
            Err(error) => return Err(error),
        }
        verification.segments += 1;
        verification.bytes += u64::from(segment.size_bytes);
    }
    for upload in &listed {
        verification.add_unused(&state, storage, upload, &log_starts);
    }
    verification.add_unrestored(&state, storage, &listed);
    Ok(verification)
}

fn index_objects<'a>(uploads: &'a [SegmentObjects], others: &'a [ObjectInfo]) -> BTreeMap<&'a str, &'a ObjectInfo> {
    let objects = uploads.iter().flat_map(|upload| &upload.objects).chain(others);
    objects.map(|object| (object.key.as_str(), object)).collect()
}

async fn check_segment(
    storage: &Arc<SegmentStorage>,
    segment: &Arc<RemoteSegment>,
    listed: &BTreeMap<&str, &ObjectInfo>,
    is_deep: bool,
) -> Result<()> {
    let found = storage.find_objects(segment, listed)?;
    let stored = StoredSegment::open(storage, segment.clone()).await?;
    found.check_sizes(&stored.expected_sizes())?;
    if is_deep {
        check_indexes(&stored).await?;
        let reader = BlockReader::open(storage, segment.clone()).await?;
        let mut offset = segment.start_offset;
        while let Some(block) = reader.load_from(offset).await? {
            offset = block.next_offset();
        }
    }
    Ok(())
}

/// Checks the indexes that new followers and read_committed consumers need. Reads do not depend on the others.
async fn check_indexes(stored: &StoredSegment) -> Result<()> {
    let epochs = stored.index(IndexKind::Epochs).await?;
    let producers = stored.index(IndexKind::Producers).await?;
    let transactions = stored.index(IndexKind::Transactions).await?;
    let invalid = if SegmentIndexes::parse_epochs(&epochs).is_none() {
        "leader epoch checkpoint"
    } else if SegmentIndexes::has_open_transaction(&producers).is_none() {
        "producer snapshot"
    } else if SegmentIndexes::parse_transactions(stored.segment.start_offset, &transactions).is_none() {
        "transaction index"
    } else {
        return Ok(());
    };
    Err(TieringError::corrupt(
        &stored.key(),
        format!("its {invalid} is invalid"),
    ))
}

fn name_of(id: &SegmentId) -> TopicPartition {
    TopicPartition::new(&id.topic, id.partition.partition.0)
}
