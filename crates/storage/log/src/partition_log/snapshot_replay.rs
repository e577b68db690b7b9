//! Replaces a derived producer state, starting from a snapshot in remote storage (decision 22).
//!
//! Replicas roll their segments at different offsets, so some remote batches may be between that snapshot and the first local
//! segment. The local segments are replayed too, because recovery may have built their snapshots and transaction indexes from
//! the derived state. The log stays marked until all files are durable.

use std::sync::Arc;

use klamm_records::Batches;
use klamm_types::Offset;

use super::append::corrupt;
use super::recovery::replay;
use super::{LogView, PartitionLog};
use crate::error::{LogError, Result};
use crate::partition_dir::PartitionDir;
use crate::producer_snapshot;
use crate::producer_states::{ProducerStates, Producers};
use crate::segment::Segment;
use crate::transaction_index::AbortedTxn;

#[derive(Debug)]
pub struct SnapshotReplay {
    view: LogView,
    producers: ProducerStates,
    /// The files of the local segments that were replayed so far.
    rebuilt: Vec<RebuiltFiles>,
}

#[derive(Debug)]
struct RebuiltFiles {
    /// The snapshot at the segment's base offset.
    snapshot: Vec<u8>,
    aborted: Vec<AbortedTxn>,
}

impl SnapshotReplay {
    /// Starts at `offset` with the contents of its snapshot, or without producers.
    pub fn new(view: LogView, offset: Offset, snapshot: Option<&[u8]>) -> Result<Self> {
        let entries = snapshot.map(producer_snapshot::parse).transpose();
        let entries =
            entries.map_err(|reason| LogError::CorruptRecord(format!("invalid producer snapshot: {reason}")))?;
        let mut producers = ProducerStates::new(offset);
        producers.load(
            offset,
            &entries.unwrap_or_default(),
            &Producers::default(),
            view.dir.env.clock.wall(),
            i64::MAX,
        );
        Ok(Self {
            view,
            producers,
            rebuilt: Vec::new(),
        })
    }

    /// Applies those remote batches that are new and start below `end`.
    pub fn add_remote_batches(&mut self, records: &[u8], end: Offset) -> Result<()> {
        for batch in Batches::new(records) {
            let batch = batch.map_err(corrupt)?;
            if batch.last_offset() >= self.producers.end_offset() && batch.base_offset() < end {
                replay(&mut self.producers, &batch)?;
            }
        }
        Ok(())
    }

    /// Replays the sealed segments without borrowing the log. Blocks on disk I/O.
    pub fn add_sealed_segments(&mut self) -> Result<()> {
        for segment in self.view.sealed.iter() {
            self.rebuilt
                .push(RebuiltFiles::new(&self.view.dir, segment, &mut self.producers)?);
        }
        Ok(())
    }

    /// Replays the remaining segments and replaces the log's state. Does nothing if a replayed segment is gone. Blocks on disk I/O.
    pub fn install(mut self, log: &mut PartitionLog) -> Result<()> {
        log.health.check()?;
        let mut replayed = self.view.sealed.iter().enumerate();
        let is_current = replayed.all(|(index, old)| {
            log.segments
                .sealed()
                .get(index)
                .is_some_and(|new| Arc::ptr_eq(old, new))
        });
        if !is_current || log.segments.first_offset() != self.view.local_start_offset {
            return Ok(());
        }
        for segment in log.segments.iter_from(self.rebuilt.len()) {
            self.rebuilt
                .push(RebuiltFiles::new(&log.dir, segment, &mut self.producers)?);
        }
        // Readers must not extend their copy of the active segment's transaction index.
        log.segments.record_truncation();
        for (index, files) in self.rebuilt.into_iter().enumerate() {
            files.store(log, index)?;
        }
        log.segments.write_transaction_checksums(&log.dir)?;
        log.snapshots
            .remove_if(&log.dir, |offset| log.segments.find(offset).is_none())?;
        log.dir.sync()?;
        let restored = log.restore_producers(log.log_end_offset);
        log.health.fail_on_any_error(restored)?;
        log.snapshots.unmark_derived(&log.dir)
    }

    /// Keeps the derived state, because remote storage has lost the snapshot too. Blocks on disk I/O.
    pub fn abandon(log: &mut PartitionLog) -> Result<()> {
        log.snapshots.unmark_derived(&log.dir)
    }
}

impl RebuiltFiles {
    fn new(dir: &PartitionDir, segment: &Segment, producers: &mut ProducerStates) -> Result<Self> {
        let snapshot = producer_snapshot::encode(&producers.to_snapshot());
        let mut aborted = Vec::new();
        segment.for_each_batch(dir, 0..segment.size(), |position, batch| {
            batch.verify_crc().map_err(|error| LogError::Corrupt {
                path: segment.path(dir),
                reason: format!("at position {position}: {error}"),
            })?;
            aborted.extend(replay(producers, batch)?);
            Ok(true)
        })?;
        Ok(Self { snapshot, aborted })
    }

    fn store(self, log: &mut PartitionLog, index: usize) -> Result<()> {
        let dir = &log.dir;
        let segment = log.segments.get(index).expect("the segment was just replayed");
        log.snapshots.replace(dir, segment.base_offset(), &self.snapshot)?;
        if segment.transactions.entries(dir)? == self.aborted {
            return Ok(());
        }
        let mut transactions = segment.transactions.reopen();
        transactions
            .rewrite(dir, self.aborted)
            .map_err(LogError::into_retriable)?;
        transactions.sync(dir)?;
        if index < log.segments.sealed().len() {
            let mut reopened = Segment::open(
                segment.base_offset(),
                segment.listed_files(),
                dir.segment_options(&log.config),
            )?;
            reopened.transactions = transactions;
            log.segments.swap(index..index + 1, reopened);
        } else {
            log.segments.get_mut(index).transactions = transactions;
        }
        Ok(())
    }
}
