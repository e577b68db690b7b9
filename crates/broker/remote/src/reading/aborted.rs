//! Finds the aborted transactions that have records in a remote segment.
//!
//! A transaction's index entry is in the segment with its marker, which may be a later remote segment or a local one.

use std::sync::Arc;

use klamm_log::{AbortedTxn, SegmentIndexes, collect_aborted_txns};
use klamm_remote_metadata::{Coverage, Lineage};
use klamm_types::Offset;

use crate::context::Context;
use crate::error::{Result, TieringError};
use crate::storage::{IndexKind, StoredSegment};

/// Returns the aborted transactions with records in the segment of `part` below `upper`, in the order of their markers. `upper`
/// must not exceed the log's last stable offset.
pub(super) async fn find(
    context: Arc<Context>,
    part: Coverage,
    upper: Offset,
    lineage: Lineage,
) -> Result<Vec<AbortedTxn>> {
    let from = part.segment.start_offset;
    let partition = part.segment.id.partition;
    let mut found = Vec::new();
    let stored = StoredSegment::open(&context.storage, part.segment.clone()).await?;
    let own = entries(&stored, part.offsets.end).await?;
    if collect_aborted_txns(&own, from, upper, &mut found) || ends_between_transactions(&stored, &part).await? {
        return Ok(found);
    }
    let replica = context.replica(partition).ok_or(TieringError::NotLeader)?;
    let threads = &context.io.disk_threads;
    // Take the local segments first. Any segment that is deleted before that is among the remote ones.
    let local = threads
        .read_cold_blocking(move |blocking| replica.local_transactions(blocking))
        .await?;
    let later = context.log.segments(partition, |segments| {
        let chain = segments.chain(part.offsets.end..local.local_start_offset, &lineage);
        chain
            .filter(|part| !part.segment.is_txn_index_empty)
            .collect::<Vec<_>>()
    });
    let mut is_complete = false;
    for part in later.ok_or_else(|| TieringError::Cluster("the remote log metadata is being replayed".to_owned()))? {
        let stored = StoredSegment::open(&context.storage, part.segment).await?;
        is_complete = collect_aborted_txns(&entries(&stored, part.offsets.end).await?, from, upper, &mut found);
        if is_complete {
            break;
        }
    }
    if !is_complete {
        let collect = move || local.collect(from, upper, &mut found).map(|()| found);
        found = threads
            .read_cold(collect)
            .await
            .map_err(|error| TieringError::Replica(error.to_string()))?;
    }
    // Overlapping segments have the same markers.
    found.sort_by_key(|transaction| transaction.last_offset);
    found.dedup_by_key(|transaction| transaction.last_offset);
    Ok(found)
}

/// Returns the entries of a segment's transaction index for the markers below `end`. Later markers may be of another lineage.
async fn entries(stored: &StoredSegment, end: Offset) -> Result<Vec<AbortedTxn>> {
    if stored.segment.is_txn_index_empty {
        return Ok(Vec::new());
    }
    let bytes = stored.index(IndexKind::Transactions).await?;
    let entries = SegmentIndexes::parse_transactions(stored.segment.start_offset, &bytes);
    let mut entries =
        entries.ok_or_else(|| TieringError::corrupt(&stored.key(), "its transaction index is invalid"))?;
    entries.retain(|entry| entry.last_offset < end);
    Ok(entries)
}

/// Returns whether the producer snapshot shows that no transaction continues after the segment, which is the usual case.
async fn ends_between_transactions(stored: &StoredSegment, part: &Coverage) -> Result<bool> {
    if part.offsets.end != part.segment.next_offset() {
        return Ok(false);
    }
    match stored.index(IndexKind::Producers).await {
        Ok(snapshot) => Ok(SegmentIndexes::has_open_transaction(&snapshot) == Some(false)),
        Err(error) if error.is_permanent() => Ok(false),
        Err(error) => Err(error),
    }
}
