//! Deletes remote segments. No other code of a broker does.
//!
//! [`start_deletion`] checks a reason and writes the record that starts the deletion. [`finish_deletion`] removes objects only
//! after that record.

use std::sync::Arc;

use futures_util::future::join_all;
use klamm_config::keys;
use klamm_remote_metadata::{DeletionReason, PartitionSegments, RemoteSegment, SegmentState};

use super::current_metadata::CurrentMetadata;
use super::plan::leader_log;
use crate::context::Context;
use crate::error::{Result, TieringError};
use crate::limits::Slots;
use crate::metrics::Event;

pub(super) type Deletion = (Arc<RemoteSegment>, DeletionReason);

/// Runs the first of `deletions` concurrently. Returns whether any of them was still justified.
pub(super) async fn delete_some(context: &Context, slots: &Slots, deletions: &[Deletion]) -> Result<bool> {
    let mut running = Vec::new();
    for (segment, reason) in deletions.iter().take(DELETIONS_PER_STEP) {
        running.push(delete(context, slots, segment, *reason));
    }
    let outcomes: Result<Vec<bool>> = join_all(running).await.into_iter().collect();
    Ok(outcomes?.contains(&true))
}

async fn delete(context: &Context, slots: &Slots, segment: &RemoteSegment, reason: DeletionReason) -> Result<bool> {
    let concurrency = context
        .replicas
        .config()
        .get(keys::REMOTE_LOG_MANAGER_EXPIRATION_THREAD_POOL_SIZE);
    let _slot = slots.acquire(1, concurrency).await;
    // A deletion in an unmounted directory would succeed and leave the objects behind.
    context.mount_check().verify().await?;
    if !start_deletion(context, segment, reason).await? {
        return Ok(false);
    }
    if reason == DeletionReason::ObjectsRemoved {
        // If the listing was wrong, the objects must survive.
        return context
            .log
            .update(segment, SegmentState::DeleteFinished)
            .await
            .map(|()| true);
    }
    finish_deletion(context, segment).await.map(|()| true)
}

/// Marks a segment for deletion, and logs and counts the reason. Returns `false` if the evidence does not hold, which can change
/// while a deletion waits for its slot.
pub(super) async fn start_deletion(context: &Context, segment: &RemoteSegment, reason: DeletionReason) -> Result<bool> {
    if context.log.state_of(segment) == Some(SegmentState::DeleteStarted) {
        return Ok(true);
    }
    if !is_justified(context, segment, reason).await? {
        return Ok(false);
    }
    // The record may be appended even if the write fails, so the message comes first.
    tracing::info!(
        partition = %format_args!("{}-{}", segment.id.topic, segment.id.partition.partition),
        first_offset = %segment.start_offset, last_offset = %segment.end_offset, segment = %segment.id.id, ?reason,
        "deleting a remote segment"
    );
    context.metrics.count_deletion(reason);
    context.log.update(segment, SegmentState::DeleteStarted).await?;
    Ok(true)
}

/// Removes the objects of a segment that this broker has seen in the metadata, and whose deletion any broker has started.
pub(super) async fn finish_deletion(context: &Context, segment: &RemoteSegment) -> Result<()> {
    let Context {
        storage, log, metrics, ..
    } = context;
    // A known segment leaves the metadata only through the record that finishes its deletion.
    if log
        .state_of(segment)
        .is_some_and(|state| state < SegmentState::DeleteStarted)
    {
        return Err(TieringError::replaying());
    }
    let deleted = storage.delete(segment).await;
    metrics.count(&segment.id.topic, Event::DeleteRequest, 1);
    metrics.count(&segment.id.topic, Event::DeleteError, deleted.is_err().into());
    deleted?;
    if log.state_of(segment).is_some() {
        log.update(segment, SegmentState::DeleteFinished).await?;
    }
    Ok(())
}

async fn is_justified(context: &Context, segment: &RemoteSegment, reason: DeletionReason) -> Result<bool> {
    let topic_id = segment.id.partition.topic_id;
    let is_topic_absent = || context.metadata.load().image.topics.get(topic_id).is_none();
    Ok(match reason {
        DeletionReason::Resumed => context.log.state_of(segment) == Some(SegmentState::DeleteStarted),
        DeletionReason::UploadFailed => {
            segment.broker_id == context.replicas.node_id()
                && context.log.state_of(segment) != Some(SegmentState::CopyFinished)
        }
        DeletionReason::UploadReplaced { .. } => is_found_by_leader(context, segment, reason),
        DeletionReason::BelowLogStart { .. }
        | DeletionReason::DiscardedAndExpired { .. }
        | DeletionReason::TieringDisabled { .. } => {
            CurrentMetadata::confirm(context).await?;
            is_found_by_leader(context, segment, reason)
        }
        DeletionReason::TopicDeleted { metadata_offset } => {
            CurrentMetadata::confirm(context).await?;
            is_topic_absent() && context.log.topic_deleted_at(topic_id) == Some(metadata_offset)
        }
        DeletionReason::ObjectsRemoved => {
            CurrentMetadata::confirm(context).await?;
            is_topic_absent()
        }
    })
}

/// Returns whether this broker leads the segment's partition, and its log still gives the same kind of reason.
fn is_found_by_leader(context: &Context, segment: &RemoteSegment, reason: DeletionReason) -> bool {
    let partition = segment.id.partition;
    let view = context.replica(partition).and_then(|replica| replica.view());
    let Some(log) = view.and_then(|view| leader_log(context, &segment.id.topic, &view)) else {
        return false;
    };
    let find = |segments: &PartitionSegments| log.deletion_reason(segments, segments.get(segment.id.id)?);
    let found = context.log.segments(partition, find).flatten();
    found.is_some_and(|found| found.label() == reason.label())
}

/// The number of segments that are deleted between two uploads.
pub(super) const DELETIONS_PER_STEP: usize = 16;
