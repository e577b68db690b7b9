//! Maintains the producer snapshot at the first local segment of a log whose earlier records are only in remote storage.
//!
//! No local replay can rebuild this snapshot, so a lost one is derived from the later state of the log (decision 22).

use std::collections::BTreeMap;

use klamm_types::Offset;

use super::PartitionLog;
use crate::error::{LogError, Result};
use crate::producer_snapshot::{self, ProducerEntry};
use crate::producer_state::ProducerState;

/// Returns the offset of the snapshot, or `None` if all records of the log are local.
pub(crate) fn offset(log: &PartitionLog) -> Option<Offset> {
    let first = log.segments.first_offset();
    (log.config.tiering.is_some() && log.log_start_offset < first).then_some(first)
}

/// Returns the producers at the first segment, even if the file is missing or corrupt.
pub(super) fn read(log: &PartitionLog) -> Result<Vec<ProducerEntry>> {
    let stored = producer_snapshot::read_if_valid(&log.dir, log.segments.first_offset())?;
    stored.map_or_else(|| derive(log), Ok)
}

/// Replaces the file if it is missing or corrupt. Returns its offset and entries if the disk has no space for them.
pub(super) fn repair(log: &mut PartitionLog) -> Result<Option<(Offset, Vec<ProducerEntry>)>> {
    let Some(first) = offset(log) else { return Ok(None) };
    if producer_snapshot::read_if_valid(&log.dir, first)?.is_some() {
        return Ok(None);
    }
    let entries = derive(log)?;
    match log
        .snapshots
        .replace(&log.dir, first, &producer_snapshot::encode(&entries))
    {
        Err(LogError::OutOfSpace { .. }) => Ok(Some((first, entries))),
        replaced => replaced.map(|()| None),
    }
}

/// Removes from the snapshot the transactions that start below the log start offset and are still open.
pub(super) fn remove_deleted_transactions(log: &mut PartitionLog) -> Result<()> {
    let Some(first) = offset(log) else { return Ok(()) };
    let mut entries = read(log)?;
    for entry in &mut entries {
        let open = log
            .producers
            .get(entry.producer_id)
            .and_then(|state| state.current_txn_first_offset);
        if open.is_some_and(|start| start < log.log_start_offset) {
            entry.current_txn_first_offset = Offset::UNKNOWN;
        }
    }
    log.snapshots
        .replace(&log.dir, first, &producer_snapshot::encode(&entries))
}

/// Combines what the next valid snapshot, the state in memory and the transaction indexes know about the remote records.
fn derive(log: &PartitionLog) -> Result<Vec<ProducerEntry>> {
    let first = log.segments.first_offset();
    let next = log.snapshots.read_next(&log.dir, first)?.unwrap_or_default();
    let stored = next
        .iter()
        .map(|entry| (entry.producer_id, ProducerState::from_snapshot(entry).before(first)));
    let current = log.producers.iter().map(|(id, state)| (id, state.before(first)));
    let mut producers = BTreeMap::new();
    producers.extend(stored.chain(current).filter_map(|(id, state)| Some((id, state?))));
    for segment in log.segments.iter() {
        let aborted = match segment.transactions.entries(&log.dir) {
            // The index is about to be rebuilt by recovery, which needs this snapshot.
            Err(LogError::Corrupt { .. }) => continue,
            aborted => aborted?,
        };
        for txn in aborted
            .iter()
            .filter(|txn| txn.first_offset < first && txn.last_offset >= first)
        {
            let state = producers.entry(txn.producer_id).or_insert_with(ProducerState::empty);
            state.current_txn_first_offset = Some(txn.first_offset);
        }
    }
    tracing::warn!(
        path = %log.dir.file(producer_snapshot::name(first)).display(), producers = producers.len(),
        "the producer snapshot of the remote records is missing or corrupt; using the producers that the log still knows"
    );
    Ok(producers.iter().map(|(id, state)| state.to_snapshot(*id)).collect())
}
