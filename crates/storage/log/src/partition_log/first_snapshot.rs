//! Maintains the producer snapshot at the first local segment of a log whose earlier records are only in remote storage.
//!
//! No local replay can rebuild this snapshot, and a log opens before the bucket can be read. A lost one is therefore derived from
//! the later state of the log, until a [`SnapshotReplay`](super::SnapshotReplay) replaces it (decision 22).

use std::collections::BTreeMap;

use klamm_types::Offset;

use super::PartitionLog;
use crate::error::{LogError, Result};
use crate::producer_snapshot::{self, ProducerEntry};
use crate::producer_state::ProducerState;
use crate::segment::Segment;
use crate::transaction_index::AbortedTxn;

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

/// Returns whether [`read`] returns a derived state.
pub(super) fn is_derived(log: &PartitionLog) -> bool {
    let is_lost = |first| !matches!(producer_snapshot::read_if_valid(&log.dir, first), Ok(Some(_)));
    log.snapshots.is_derived || offset(log).is_some_and(is_lost)
}

/// Replaces the file if it is missing or corrupt.
pub(super) fn repair(log: &mut PartitionLog) -> Result<()> {
    let Some(first) = offset(log) else { return Ok(()) };
    if producer_snapshot::read_if_valid(&log.dir, first)?.is_some() {
        // An earlier repair may have failed after it renamed the file.
        log.snapshots.track(first);
        return Ok(());
    }
    let entries = derive(log)?;
    log.snapshots.replace_or_keep(&log.dir, first, entries)
}

/// Removes from the snapshot the transactions that start below the log start offset and are still open at the log end.
pub(super) fn remove_deleted_transactions(log: &mut PartitionLog) -> Result<()> {
    let log_start = log.log_start_offset;
    let is_deleted = |start: Offset| start < log_start;
    let has_deleted = log.producers.first_undecided_offset().is_some_and(is_deleted);
    let Some(first) = offset(log).filter(|_| has_deleted) else {
        return Ok(());
    };
    repair(log)?;
    let mut entries = read(log)?;
    for entry in &mut entries {
        let state = log.producers.get(entry.producer_id);
        if state
            .and_then(|state| state.current_txn_first_offset())
            .is_some_and(is_deleted)
        {
            entry.current_txn_first_offset = Offset::UNKNOWN;
        }
    }
    let bytes = producer_snapshot::encode(&entries);
    log.snapshots.replace(&log.dir, first, &bytes)
}

/// Stores the checksum of the active segment's transaction index, without which [`derive`] ignores its entries.
pub(super) fn checksum_active_aborts(log: &mut PartitionLog) -> Result<()> {
    if log.config.tiering.is_none() {
        return Ok(());
    }
    match log.segments.write_active_transaction_checksum(&log.dir) {
        // The log has already changed. The next roll stores the checksum.
        Err(error) if error.is_shortage() => Ok(()),
        written => written,
    }
}

/// If the snapshot is lost, lets [`derive`] use the remote aborts of each index before `first_recovered`, unless its checksum
/// contradicts them. Kafka resizes an index without updating the checksum, and a rebuild alone could not restore these entries.
pub(super) fn accept_synced_aborts(log: &mut PartitionLog, first_recovered: usize) -> Result<()> {
    let Some(first) = offset(log) else { return Ok(()) };
    let stored = log.segments.transaction_checksums();
    let mut accepted = stored.clone();
    for segment in log.segments.iter().take(first_recovered) {
        let entries = match segment.transactions.entries(&log.dir) {
            Err(LogError::Corrupt { .. }) => continue,
            entries => entries?,
        };
        let is_outdated = match entries.split_at_checked(stored.covered_entries(segment.base_offset())) {
            Some((covered, later)) => !later.is_empty() && stored.matches(segment.base_offset(), covered),
            None => true,
        };
        if is_outdated && entries.iter().any(|txn| txn.first_offset < first) {
            accepted.accept(segment.base_offset(), entries);
        }
    }
    if accepted != *stored && producer_snapshot::read_if_valid(&log.dir, first)?.is_none() {
        log.segments.set_transaction_checksums(accepted);
    }
    Ok(())
}

/// Collects the state of the remote records from the next valid snapshot, the state in memory and the transaction indexes.
fn derive(log: &PartitionLog) -> Result<Vec<ProducerEntry>> {
    let first = log.segments.first_offset();
    // Recovery or a truncation may have removed the sources of an earlier result.
    if let Some(entries) = log.snapshots.unwritten(first) {
        return Ok(entries.to_vec());
    }
    let next = log.snapshots.read_next(&log.dir, first)?.unwrap_or_default();
    let stored = next
        .iter()
        .map(|entry| (entry.producer_id, ProducerState::from_snapshot(entry).before(first)));
    let current = log.producers.iter().map(|(id, state)| (id, state.before(first)));
    let mut producers = BTreeMap::new();
    producers.extend(stored.chain(current).filter_map(|(id, state)| Some((id, state?))));
    let mut aborted = Vec::new();
    for segment in log.segments.iter() {
        match collect_remote_aborts(log, segment, &mut aborted) {
            // Recovery needs this snapshot before it rebuilds the index or truncates the torn tail.
            Err(error @ LogError::Corrupt { .. }) => tracing::warn!(
                %error,
                "the aborted transactions of the remote records are unknown until their producer snapshot is downloaded"
            ),
            collected => collected?,
        }
    }
    for txn in aborted {
        // A state without batches has the epoch of the marker, with which that marker could not be appended again.
        let earlier = producers.remove(&txn.producer_id).filter(ProducerState::has_batches);
        let mut state = earlier.unwrap_or_else(ProducerState::empty);
        state.start_txn(txn.first_offset);
        producers.insert(txn.producer_id, state);
    }
    tracing::warn!(
        path = %log.dir.file(producer_snapshot::name(first)).display(), producers = producers.len(),
        "the producer snapshot of the remote records is missing or corrupt; deriving it from later producer state until it is downloaded"
    );
    Ok(producers.iter().map(|(id, state)| state.to_snapshot(*id)).collect())
}

/// Adds to `found` the transactions that start before the first segment and are aborted in `segment`. Each entry needs a
/// matching checksum, because a corrupt first offset would abort committed records. The producer of its marker is checked too:
/// the entry can be older than its checksum, and a corrupt producer ID would open a transaction that never ends.
fn collect_remote_aborts(log: &PartitionLog, segment: &Segment, found: &mut Vec<AbortedTxn>) -> Result<()> {
    let entries = segment.transactions.entries(&log.dir)?;
    let checksums = log.segments.transaction_checksums();
    let covered = entries.get(..checksums.covered_entries(segment.base_offset()));
    let Some(verified) = covered.filter(|covered| checksums.matches(segment.base_offset(), covered)) else {
        return Err(segment.transactions.checksum_mismatch(&log.dir));
    };
    let is_remote = |txn: &&AbortedTxn| txn.first_offset < log.segments.first_offset();
    let expected = found.len() + entries.iter().filter(is_remote).count();
    let mut remote = verified.iter().filter(is_remote).peekable();
    if remote.peek().is_some() {
        let scanned = segment.for_each_batch(&log.dir, 0..segment.size(), |_, batch| {
            let txn = remote.next_if(|txn| txn.last_offset <= batch.base_offset());
            let is_marker_of = |txn: &AbortedTxn| batch.is_control() && batch.producer_id() == txn.producer_id;
            found.extend(txn.filter(|txn| is_marker_of(txn) || batch.verify_crc().is_err()));
            Ok(remote.peek().is_some())
        });
        match scanned {
            Err(error @ (LogError::Corrupt { .. } | LogError::Disk { .. })) => tracing::warn!(
                %error,
                "cannot read the abort markers of remote records; trusting the transaction index; check the disk"
            ),
            scanned => scanned?,
        }
        // The remaining markers are lost or unreadable, so only the checksum verifies their entries.
        found.extend(remote);
    }
    if found.len() < expected {
        return Err(LogError::Corrupt {
            path: segment.path(&log.dir),
            reason: "an entry of its transaction index has no checksum or does not match its marker".to_owned(),
        });
    }
    Ok(())
}
