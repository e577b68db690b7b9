//! The append path: offset assignment, producer checks, segment roll, write and state updates. [`BatchValidator`] validates
//! the batch contents beforehand, without the log lock.
//!
//! Batches that arrive together are staged in order, and each batch is checked against the state that results from the
//! earlier batches. They are then written together, because one large write is cheaper than many small writes. Readers
//! never see staged batches: the owner updates the log's snapshot only after they are written, and a failed write puts the
//! log into the failed state.

use std::borrow::Cow;
use std::mem;
use std::sync::Arc;

use klamm_records::validate::CheckedBatch;
use klamm_records::{BatchHeader, Batches};
use klamm_types::{LeaderEpoch, Offset, Timestamp};
use smallvec::SmallVec;

use super::producer_checks::ProducerChanges;
use super::{BatchValidator, PartitionLog, first_snapshot};
use crate::active_segment::ActiveSegment;
use crate::error::{LogError, Result};
use crate::producer_state::{CompletedTxn, VerificationGuard};
use crate::transaction_index::AbortedTxn;

/// One value for each batch of an append. Most appends have a single batch, which needs no allocation.
pub type PerBatch<T> = SmallVec<[T; 1]>;

/// The source of an append, which determines the checks that apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOrigin {
    /// A Produce request.
    Client,
    /// A group or transaction coordinator on this node, or a transaction marker.
    Coordinator,
    /// The leader of the metadata quorum: offsets and epochs are already in the batches.
    RaftLeader,
    /// A follower's append of batches that the leader has validated.
    Replication,
}

/// The parameters of a leader append.
#[derive(Clone, Copy, Debug)]
pub struct LeaderAppend {
    pub leader_epoch: LeaderEpoch,
    pub origin: AppendOrigin,
    /// The guard from [`PartitionLog::start_verification`], if the transaction was verified for this request.
    pub verification: Option<VerificationGuard>,
    /// The transaction version of the request that carries a marker; 0 otherwise.
    pub transaction_version: i16,
}

/// The result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendInfo {
    pub first_offset: Offset,
    /// The offset of the last appended record, or `first_offset - 1` if there was nothing to append.
    pub last_offset: Offset,
    /// -1 if no record has a timestamp.
    pub max_timestamp: Timestamp,
    /// The append time that the Produce response reports. It is set if the topic uses LogAppendTime or the batch is a
    /// duplicate.
    pub log_append_time: Option<Timestamp>,
    pub log_start_offset: Offset,
    /// Whether these records were already in the log, in which case nothing was appended.
    pub is_duplicate: bool,
}

/// The totals of an append that decide whether it needs a new segment.
#[derive(Clone, Copy, Debug)]
pub struct AppendSize {
    batches: usize,
    bytes: usize,
    records: i64,
    /// The largest offset in the batches, which matters if they already have their offsets.
    last_offset: Offset,
    max_timestamp: Timestamp,
}

/// Validated batches that are ready to be written.
#[derive(Clone, Debug)]
pub(super) struct PreparedAppend<'a> {
    pub(super) bytes: Cow<'a, [u8]>,
    /// The header of the first batch, which is usually the only one.
    pub(super) first_header: BatchHeader,
    pub(super) first_offset: Offset,
    pub(super) last_offset: Offset,
    pub(super) max_timestamp: Timestamp,
    pub(super) origin: AppendOrigin,
    pub(super) verification: Option<VerificationGuard>,
    pub(super) transaction_version: i16,
}

/// One append in progress. It borrows the log until [`Self::finish`] has written the staged batches, so that no reader can
/// see them earlier.
pub(super) struct Appender<'log, 'a> {
    pub(super) log: &'log mut PartitionLog,
    staged: StagedBatches<'a>,
}

/// Batches that the log's in-memory state already includes, but that are not written to the segment file yet.
#[derive(Debug, Default)]
struct StagedBatches<'a> {
    batches: PerBatch<PreparedAppend<'a>>,
    bytes: usize,
    /// The log end offset without the staged batches.
    written_end: Offset,
}

impl FromIterator<BatchHeader> for AppendSize {
    fn from_iter<I: IntoIterator<Item = BatchHeader>>(headers: I) -> Self {
        let mut size = Self {
            batches: 0,
            bytes: 0,
            records: 0,
            last_offset: Offset::UNKNOWN,
            max_timestamp: Timestamp(i64::MIN),
        };
        for header in headers {
            size.batches += 1;
            size.bytes += header.size_bytes();
            size.records += i64::from(header.records_count().max(0));
            size.last_offset = size.last_offset.max(header.last_offset());
            size.max_timestamp = size.max_timestamp.max(header.max_timestamp());
        }
        size
    }
}

impl PreparedAppend<'_> {
    /// Returns the header and the bytes of each batch, without decoding the first header again.
    pub(super) fn batches(&self) -> impl Iterator<Item = (BatchHeader, &[u8])> {
        let (first, rest) = self.bytes.split_at(self.first_header.size_bytes());
        let rest = Batches::new(rest).flatten();
        std::iter::once((self.first_header, first)).chain(rest.map(|batch| (*batch.header(), batch.bytes())))
    }
}

impl PartitionLog {
    /// Returns a validator that checks batches for this log without the log lock.
    pub fn batch_validator(&self) -> Arc<BatchValidator> {
        let validator = self.batch_validator.get_or_init(|| {
            let partition = self.topic_partition.clone();
            let clock = self.dir.env.clock.clone();
            Arc::new(BatchValidator::new(partition, self.config.clone(), clock))
        });
        validator.clone()
    }

    /// Returns whether an append only extends the active segment. Any other append rolls the log or creates files, and may
    /// sync. Makes no system call.
    pub fn fits_active_segment(&self, size: &AppendSize) -> bool {
        if size.batches == 0 {
            return true;
        }
        let active = &self.segments.active;
        if active.size() == 0 || !active.is_loaded() || self.epochs.delays_next_append() {
            return false;
        }
        let last_offset = size.last_offset.max(self.log_end_offset + (size.records - 1));
        let now = self.dir.env.clock.wall();
        let must_roll = active.should_roll(
            &self.dir,
            &self.config,
            size.bytes,
            last_offset,
            size.max_timestamp,
            now,
        );
        matches!(must_roll, Ok(false)) && matches!(active.can_index(&self.dir, size.batches), Ok(true))
    }

    /// Checks a batch, assigns its offsets, and appends it. The batch is changed in place.
    pub fn append_as_leader(&mut self, batch: &mut [u8], append: LeaderAppend) -> Result<AppendInfo> {
        let checked = self.batch_validator().check(batch, append.origin)?;
        let mut appender = Appender::new(self);
        let info = appender.stage_checked(batch, checked, append)?;
        appender.finish()?;
        Ok(info)
    }

    /// Appends batches that arrived together, in order. Each comes with the result of [`BatchValidator::check`] and, if its
    /// transaction was verified, the verification guard. A rejected batch does not affect later ones. If a write or the
    /// sync fails, all batches are reported as failed.
    pub fn append_checked<'a>(
        &mut self,
        batches: impl IntoIterator<Item = (&'a mut [u8], Result<CheckedBatch>, Option<VerificationGuard>)>,
        append: LeaderAppend,
    ) -> PerBatch<Result<AppendInfo>> {
        let mut appender = Appender::new(self);
        let mut out_of_space = Ok(());
        let mut results: PerBatch<Result<AppendInfo>> = batches
            .into_iter()
            .map(|(batch, checked, verification)| {
                // After one batch is rejected for lack of disk space, reject the later batches too, so that they are not
                // appended ahead of its retry.
                out_of_space.as_ref().map_err(copy_error)?;
                let append = LeaderAppend { verification, ..append };
                let result = appender.stage_checked(batch, checked?, append);
                if let Err(error @ LogError::OutOfSpace { .. }) = &result {
                    out_of_space = Err(copy_error(error));
                }
                result
            })
            .collect();
        let written = appender.finish().and(out_of_space);
        if let Some(failure) = self.health.failure() {
            // The batches may have been spread over several writes. Report all batches as failed, including batches that an
            // earlier write stored successfully.
            fail_all(&mut results, || failure.to_error());
        } else if let Err(e) = &written {
            // File descriptors or disk space ran out, so some records may be unwritten or unsynced. Fail all batches.
            fail_all(&mut results, || copy_error(e));
        }
        if let (Err(e), Some(last)) = (written, results.last_mut()) {
            *last = Err(e);
        }
        results
    }
}

impl<'log, 'a> Appender<'log, 'a> {
    pub(super) fn new(log: &'log mut PartitionLog) -> Self {
        let staged = StagedBatches::default();
        Self { log, staged }
    }

    fn stage_checked(
        &mut self,
        batch: &'a mut [u8],
        mut checked: CheckedBatch,
        append: LeaderAppend,
    ) -> Result<AppendInfo> {
        self.log.health.check()?;
        if let Some(error) = checked.take_rejection() {
            return self.find_original(checked.header())?.ok_or_else(|| error.into());
        }
        let validated = checked.assign(batch, self.log.log_end_offset, append.leader_epoch);
        let bytes = match validated.rewritten {
            Some(rewritten) => Cow::Owned(rewritten),
            None => Cow::Borrowed(batch.get(..validated.header.size_bytes()).unwrap_or_default()),
        };
        assert_eq!(
            bytes.len(),
            validated.header.size_bytes(),
            "a validated batch must be complete"
        );
        let prepared = PreparedAppend {
            bytes,
            first_header: validated.header,
            first_offset: validated.first_offset,
            last_offset: validated.last_offset,
            max_timestamp: validated.max_timestamp,
            origin: append.origin,
            verification: append.verification,
            transaction_version: append.transaction_version,
        };
        let info = self.stage(prepared)?;
        if batch_ends_verification(&validated.header) && !info.is_duplicate {
            self.log.producers.end_verification(&validated.header);
        }
        Ok(AppendInfo {
            log_append_time: info.log_append_time.or(validated.log_append_time),
            ..info
        })
    }

    /// Returns the offsets of the appended batch that a client's batch repeats, if there is one.
    fn find_original(&mut self, header: &BatchHeader) -> Result<Option<AppendInfo>> {
        let find = |log: &PartitionLog| log.producers.find_duplicate(header, log.log_start_offset);
        if find(self.log).is_none() && self.log.producers.get(header.producer_id()).is_some() {
            self.load_recent_batches()?;
        }
        Ok(find(self.log))
    }

    /// Checks producer and transaction state, rolls the active segment if necessary, and stages the batches at the end of
    /// the log. The in-memory state is updated as if they were already written. A rejected batch changes nothing.
    pub(super) fn stage(&mut self, prepared: PreparedAppend<'a>) -> Result<AppendInfo> {
        self.log.assert_invariants("before an append")?;
        let bytes = prepared.bytes.len();
        // A follower must accept every batch that its leader accepted, even if the leader had different settings. A batch
        // larger than `segment.bytes` gets its own segment.
        let is_too_large = bytes as u64 > u64::from(self.log.config.segment_bytes);
        if is_too_large && prepared.origin != AppendOrigin::Replication {
            return Err(LogError::RecordBatchTooLarge {
                size: bytes,
                segment_bytes: self.log.config.segment_bytes,
            });
        }
        // Validate the offsets, because replicated batches come from the network and cannot be trusted.
        if prepared.first_offset < self.log.log_end_offset || prepared.last_offset < prepared.first_offset {
            return Err(LogError::OffsetsOutOfOrder);
        }
        let check = |log: &PartitionLog| log.producers.check_append(&prepared, &log.config, log.log_start_offset);
        let mut checked = check(self.log);
        if matches!(checked, Err(LogError::OutOfOrderSequence(_))) && self.load_recent_batches()? {
            checked = check(self.log);
        }
        let changes = match checked? {
            Ok(changes) => changes,
            Err(duplicate) => return Ok(duplicate),
        };
        let info = AppendInfo {
            first_offset: prepared.first_offset,
            last_offset: prepared.last_offset,
            max_timestamp: prepared.max_timestamp,
            log_append_time: None,
            log_start_offset: self.log.log_start_offset,
            is_duplicate: false,
        };
        let result = self.apply_prepared(prepared, &changes);
        self.log.health.fail_on_disk_error(result)?;
        Ok(info)
    }

    fn apply_prepared(&mut self, prepared: PreparedAppend<'a>, changes: &ProducerChanges) -> Result<()> {
        self.create_deferred_files()?;
        self.assign_epochs(&prepared);
        let active = &self.log.segments.active;
        if active.size() == 0 || !active.can_index(&self.log.dir, self.staged.batches.len() + 1)? {
            // Write the staged batches first, because the decision to roll depends on the state of the segment after those
            // batches.
            self.write_staged()?;
        }
        let now = self.log.dir.env.clock.wall();
        let is_first = self.log.segments.active.size() == 0 && self.staged.batches.is_empty();
        // Roll when the leader epoch decreases, so that a recovery starting at the new segment sees no epoch
        // regression.
        let has_epoch_regressed = self.log.epochs.take_regression() && !is_first;
        let must_roll = has_epoch_regressed
            || self.log.segments.active.should_roll(
                &self.log.dir,
                &self.log.config,
                self.staged.bytes + prepared.bytes.len(),
                prepared.last_offset,
                prepared.max_timestamp,
                now,
            )?;
        if must_roll {
            // Write the staged batches before rolling, and sync them if `flush.messages` requires it. The new segment must
            // not become durable before the end of the current segment.
            let written = self.write_and_flush();
            let rolled = written.and_then(|()| self.log.roll_to(prepared.first_offset));
            if rolled.is_err() && has_epoch_regressed {
                self.log.epochs.restore_regression();
            }
            rolled?;
        }
        let aborted = changes.completed.iter().filter(|completed| completed.is_aborted);
        self.log
            .segments
            .active
            .preallocate_aborted_txns(&self.log.dir, aborted.count())?;
        if self.staged.batches.is_empty() {
            self.staged.written_end = self.log.log_end_offset;
        }
        self.staged.bytes += prepared.bytes.len();
        self.log.log_end_offset = prepared.last_offset + 1;
        self.staged.batches.push(prepared);
        for producer in &changes.producers {
            self.log.producers.update(producer, now);
            self.log.report_producer_count();
        }
        if !changes.completed.is_empty() {
            // Write the staged batches first, because the transaction index may refer only to written batches.
            self.write_staged()?;
        }
        for completed in &changes.completed {
            let result = self.complete_txn(completed);
            self.log.health.fail_on_any_error(result)?;
        }
        self.log.producers.set_end_offset(self.log.log_end_offset);
        Ok(())
    }

    /// Finishes an append: writes the staged batches, and syncs if `flush.messages` requires it and group commit is
    /// off.
    pub(super) fn finish(mut self) -> Result<()> {
        if !self.log.config.has_group_commit {
            return self.write_and_flush();
        }
        let result = self.write_staged();
        self.log.health.fail_on_disk_error(result)?;
        self.log.assert_invariants("after an append")
    }

    /// Writes the staged batches, and syncs if `flush.messages` requires it.
    pub(super) fn write_and_flush(&mut self) -> Result<()> {
        let mut result = self.write_staged();
        if result.is_ok()
            && self
                .log
                .flush_state
                .has_reached_flush_messages(self.log.log_end_offset, &self.log.config)
        {
            result = self.log.flush();
        }
        self.log.health.fail_on_disk_error(result)?;
        self.log.assert_invariants("after an append")
    }

    fn write_staged(&mut self) -> Result<()> {
        if self.staged.batches.is_empty() {
            return Ok(());
        }
        let staged = mem::take(&mut self.staged);
        let now = self.log.dir.env.clock.wall();
        let buffers: PerBatch<&[u8]> = staged.batches.iter().map(|prepared| &*prepared.bytes).collect();
        let headers = staged
            .batches
            .iter()
            .flat_map(PreparedAppend::batches)
            .map(|(header, _)| header);
        let written = self.log.segments.active.append(&self.log.dir, &buffers, headers, now);
        if written.is_err() {
            // Move the log end offset back, so that the log keeps serving the written records but never serves the
            // unwritten records.
            self.log.log_end_offset = staged.written_end;
        }
        match written.map_err(LogError::into_retriable) {
            Err(error @ LogError::OutOfSpace { .. }) => self.roll_back_unwritten().and(Err(error)),
            written => self.log.health.fail_on_any_error(written),
        }
    }

    /// Rolls the leader epoch cache and the producer state back to the log end offset after a write ran out of disk
    /// space.
    fn roll_back_unwritten(&mut self) -> Result<()> {
        let log = &mut *self.log;
        log.epochs.truncate_from_end(log.log_end_offset + 1);
        let restored = log.restore_producers(log.log_end_offset);
        log.health.fail_on_any_error(restored)
    }

    /// Creates the directory and the segment files if their creation was deferred while the partition was empty. Also writes
    /// the leader epoch checkpoint if an earlier truncation failed to write it.
    fn create_deferred_files(&mut self) -> Result<()> {
        let log = &mut *self.log;
        log.create_dir()?;
        log.topic_id_file.write(&log.dir, &mut log.flush_state)?;
        log.epochs.write_if_truncated(&log.dir)?;
        if log.segments.active.is_deferred() {
            let created = ActiveSegment::create_first(&log.dir, log.dir.segment_options(&log.config));
            log.segments.active = created.map_err(LogError::into_retriable)?.into();
            log.flush_state.record_dir_change();
        }
        // Open the file before changing any state, so that running out of file descriptors cannot leave an append half
        // done.
        log.segments.active.file(&log.dir).map(drop)
    }

    /// Ends a transaction whose marker is in the active segment.
    fn complete_txn(&mut self, completed: &CompletedTxn) -> Result<()> {
        let log = &mut *self.log;
        if completed.is_aborted {
            let entry = AbortedTxn {
                producer_id: completed.producer_id,
                first_offset: completed.first_offset,
                last_offset: completed.last_offset,
                last_stable_offset: log.producers.last_stable_offset(completed),
            };
            log.segments.active.append_aborted_txn(&log.dir, entry)?;
            // Only the records of an earlier segment can leave the local log before this one rolls.
            if entry.first_offset < log.segments.active.base_offset() {
                first_snapshot::checksum_active_aborts(log)?;
            }
        }
        log.producers.complete_txn(completed);
        Ok(())
    }

    fn assign_epochs(&mut self, prepared: &PreparedAppend<'_>) {
        for (batch, _) in prepared.batches() {
            match batch.magic() {
                2 => self.log.epochs.assign(batch.leader_epoch(), batch.base_offset()),
                // Clear the leader epoch cache: older message formats have no leader epochs, and followers must not be
                // given stale epochs.
                _ => self.log.epochs.clear(),
            }
        }
    }

    /// Loads the recent producer batches that snapshots omit, by reading the last records that the log had when it was
    /// opened. A snapshot has only each producer's last batch, but a producer may retry up to five batches after a restart.
    /// Such retries are rare, so the batches are loaded on demand. Returns `true` on the first call.
    fn load_recent_batches(&mut self) -> Result<bool> {
        let log = &mut *self.log;
        let end = std::mem::replace(&mut log.unloaded_batches_end, Offset::UNKNOWN);
        if end == Offset::UNKNOWN {
            return Ok(false);
        }
        let result = log.producers.load_batches_before(&log.dir, &log.segments, end);
        if result.as_ref().is_err_and(LogError::is_shortage) {
            log.unloaded_batches_end = end;
        }
        result.map(|()| true)
    }
}

/// Replaces every successful result with an error.
fn fail_all(results: &mut [Result<AppendInfo>], error: impl Fn() -> LogError) {
    for result in results.iter_mut().filter(|result| result.is_ok()) {
        *result = Err(error());
    }
}

/// Copies an error so that it can be reported for several batches.
fn copy_error(error: &LogError) -> LogError {
    match error {
        LogError::OutOfDescriptors { action, path } => LogError::OutOfDescriptors {
            action,
            path: path.clone(),
        },
        LogError::OutOfSpace { action, path } => LogError::OutOfSpace {
            action,
            path: path.clone(),
        },
        other => LogError::Failed(other.to_string()),
    }
}

fn batch_ends_verification(batch: &BatchHeader) -> bool {
    batch.has_producer_id() && batch.is_transactional()
}

pub(super) fn corrupt(error: impl std::fmt::Display) -> LogError {
    LogError::CorruptRecord(error.to_string())
}
