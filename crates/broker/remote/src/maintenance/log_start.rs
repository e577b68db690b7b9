//! Advances the log start offset of a leader. No other code of the remote log manager does.

use std::ops::Range;
use std::sync::Arc;

use klamm_io::Blocking;
use klamm_remote_metadata::{LogStartReason, PartitionSegments, SegmentState};
use klamm_replica::TieredReplica;
use klamm_types::Offset;

use super::current_metadata::CurrentMetadata;
use super::plan::{leading_gap, retained_from};
use crate::context::Context;
use crate::error::{Result, TieringError};

/// Advances the log start offset to `offset` if the current log and configs confirm the reason, and logs and counts it. The
/// segments below the offset are deleted after the next checkpoint.
pub(super) fn advance(
    blocking: Blocking,
    context: &Context,
    replica: &TieredReplica,
    (offset, reason): (Offset, LogStartReason),
    current: CurrentMetadata,
) -> bool {
    let Some(view) = replica.view() else { return false };
    let has_lost_records = context.log.has_lost_records();
    let is_justified = |segments: &PartitionSegments| match reason {
        LogStartReason::RetentionTime { .. } | LogStartReason::RetentionSize { .. } => {
            retained_from(&view.log, segments, context.io.clock.wall()).is_some_and(|(start, _)| start >= offset)
        }
        LogStartReason::NotInStore { first_offset } => {
            !has_lost_records && leading_gap(&view.log, segments) == Some(first_offset..offset)
        }
    };
    let has_advanced = offset > view.log.log_start_offset
        && context.log.segments(replica.id(), is_justified) == Some(true)
        && replica.advance_log_start(blocking, &view, offset).is_ok();
    if has_advanced {
        tracing::info!(
            partition = %replica.0.name(), from = %view.log.log_start_offset, to = %offset, ?reason,
            metadata_offset = %current.offset(), "advanced the log start offset of a tiered partition"
        );
        context.metrics.count_log_start_advance(reason);
    }
    has_advanced
}

/// Handles the offsets at the start of a log that have no segment. Skips them if the bucket confirms that their records do not
/// exist, and otherwise reports the loss of their metadata.
pub(super) async fn resolve_gap(context: &Arc<Context>, replica: &TieredReplica, gap: Range<Offset>) -> Result<()> {
    if context.log.has_lost_records() || may_be_stored(context, replica, &gap).await? {
        context.lost_metadata.report(replica, &gap);
        return Ok(());
    }
    let current = CurrentMetadata::confirm(context).await?;
    let reason = LogStartReason::NotInStore {
        first_offset: gap.start,
    };
    let shared = context.clone();
    let replica = replica.clone();
    let skip = move |blocking| advance(blocking, &shared, &replica, (gap.end, reason), current);
    context.io.disk_threads.run_blocking(skip).await;
    Ok(())
}

/// Returns whether the bucket has a complete upload with offsets in `gap` that is neither discarded nor being deleted.
async fn may_be_stored(context: &Context, replica: &TieredReplica, gap: &Range<Offset>) -> Result<bool> {
    let Context { storage, log, .. } = context;
    context.mount_check().verify().await?;
    let mut uploads = storage.list_partition(&replica.0.name().topic, replica.id()).await?;
    uploads.retain(|upload| {
        upload.start_offset < gap.end
            && storage
                .missing_keys(&upload.id, upload.start_offset, &upload.objects)
                .is_empty()
    });
    while let Some(upload) = uploads.pop() {
        let inspect = |segments: &PartitionSegments| {
            let known = segments.get(upload.id.id)?;
            let is_unused = known.state == SegmentState::DeleteStarted || segments.is_discarded(known);
            Some(!is_unused && known.end_offset >= gap.start)
        };
        let overlaps = match log
            .segments(replica.id(), inspect)
            .ok_or_else(TieringError::replaying)?
        {
            Some(overlaps) => overlaps,
            None => match upload.describe(storage).await {
                Ok(segment) => segment.end_offset >= gap.start,
                // A former leader may have deleted the segment since the listing, which the next attempt shows.
                Err(error) if error.is_not_found() || !error.is_permanent() => return Err(error),
                Err(_) => true,
            },
        };
        if overlaps {
            return Ok(true);
        }
    }
    Ok(false)
}
