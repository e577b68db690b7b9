//! The append path: offset assignment, producer checks, segment roll, write and state updates. [`BatchValidator`] validates
//! the batch contents beforehand, without borrowing the log.
//!
//! The offsets and the producer state change only after the write has succeeded, so a full disk leaves nothing to roll back.

use std::borrow::Cow;
use std::sync::Arc;

use klamm_records::validate::CheckedBatch;
use klamm_records::{BatchHeader, Batches};
use klamm_types::{LeaderEpoch, Offset, Timestamp};

use super::producer_checks::ProducerChanges;
use super::retries::find_original;
use super::{BatchValidator, PartitionLog, first_snapshot};
use crate::active_segment::ActiveSegment;
use crate::error::{LogError, Result};
use crate::producer_states::{CompletedTxn, VerificationGuard};
use crate::transaction_index::AbortedTxn;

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
    /// Whether the leader rewrote the batch, usually to compress it with the topic's codec.
    pub is_converted: bool,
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

/// One append in progress, which may have several parts.
pub(super) struct Appender<'log> {
    pub(super) log: &'log mut PartitionLog,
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
    /// Returns a validator that checks batches for this log without borrowing the log.
    pub fn batch_validator(&self) -> Arc<BatchValidator> {
        let validator = self.batch_validator.get_or_init(|| {
            let partition = self.topic_partition.clone();
            let clock = self.dir.env.clock.clone();
            Arc::new(BatchValidator::new(partition, self.config.clone(), clock))
        });
        validator.clone()
    }

    /// Returns whether an append only extends the active segment. Any other append rolls the log or creates files.
    /// Makes no system call.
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

    /// Returns whether an append may sync the leader epochs, or roll the log, whose renames can wait for the file system's
    /// journal. Makes no system call.
    pub fn append_may_sync(&self, size: &AppendSize) -> bool {
        !self.fits_active_segment(size) && (self.segments.active.size() > 0 || self.epochs.delays_next_append())
    }

    /// Checks a batch, assigns its offsets, and appends it. The batch is changed in place.
    pub fn append_as_leader(&mut self, batch: &mut [u8], append: LeaderAppend) -> Result<AppendInfo> {
        let checked = self.batch_validator().check(batch, append.origin)?;
        self.append_checked(batch, checked, append)
    }

    /// Like [`Self::append_as_leader`], for a batch that has passed [`BatchValidator::check`].
    pub fn append_checked(
        &mut self,
        batch: &mut [u8],
        mut checked: CheckedBatch,
        append: LeaderAppend,
    ) -> Result<AppendInfo> {
        self.health.check()?;
        if let Some(error) = checked.take_rejection() {
            return find_original(self, checked.header())?.ok_or_else(|| error.into());
        }
        let validated = checked.assign(batch, self.log_end_offset, append.leader_epoch);
        let header = validated.header;
        let is_converted = validated.rewritten.is_some();
        let bytes = match validated.rewritten {
            Some(rewritten) => Cow::Owned(rewritten),
            None => Cow::Borrowed(batch.get(..header.size_bytes()).unwrap_or_default()),
        };
        assert_eq!(bytes.len(), header.size_bytes(), "a validated batch must be complete");
        let prepared = PreparedAppend {
            bytes,
            first_header: header,
            first_offset: validated.first_offset,
            last_offset: validated.last_offset,
            max_timestamp: validated.max_timestamp,
            origin: append.origin,
            verification: append.verification,
            transaction_version: append.transaction_version,
        };
        let mut appender = Appender { log: self };
        let info = appender.append(&prepared)?;
        if header.has_producer_id() && header.is_transactional() && !info.is_duplicate {
            appender.log.producers.end_verification(&header);
        }
        appender.finish()?;
        Ok(AppendInfo {
            log_append_time: info.log_append_time.or(validated.log_append_time),
            is_converted,
            ..info
        })
    }
}

impl Appender<'_> {
    /// Checks producer and transaction state, rolls the active segment if necessary, and writes the batches. A rejected batch
    /// changes nothing.
    pub(super) fn append(&mut self, prepared: &PreparedAppend<'_>) -> Result<AppendInfo> {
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
        if prepared.origin == AppendOrigin::Client
            && let Some(original) = find_original(self.log, &prepared.first_header)?
        {
            return Ok(original);
        }
        let changes = self.log.producers.check_append(prepared, &self.log.config)?;
        let result = self
            .roll_if_needed(prepared)
            .and_then(|()| self.write(prepared, &changes));
        self.log.health.fail_on_disk_error(result)?;
        Ok(AppendInfo {
            first_offset: prepared.first_offset,
            last_offset: prepared.last_offset,
            max_timestamp: prepared.max_timestamp,
            log_append_time: None,
            log_start_offset: self.log.log_start_offset,
            is_duplicate: false,
            is_converted: false,
        })
    }

    /// Finishes an append: syncs if `flush.messages` requires it and group commit is off.
    pub(super) fn finish(mut self) -> Result<()> {
        if !self.log.config.has_group_commit {
            self.flush_if_due()?;
        }
        self.log.assert_invariants("after an append")
    }

    /// Syncs if `flush.messages` requires it.
    pub(super) fn flush_if_due(&mut self) -> Result<()> {
        let log = &mut *self.log;
        if !log
            .flush_state
            .has_reached_flush_messages(log.log_end_offset, &log.config)
        {
            return Ok(());
        }
        let result = log.flush();
        log.health.fail_on_disk_error(result)
    }

    /// Records the batches' leader epochs, and provides an active segment that can take them.
    fn roll_if_needed(&mut self, prepared: &PreparedAppend<'_>) -> Result<()> {
        self.create_deferred_files()?;
        self.assign_epochs(prepared);
        let log = &mut *self.log;
        // Roll when the leader epoch decreases, so that a recovery starting at the new segment sees no epoch
        // regression.
        let has_epoch_regressed = log.epochs.take_regression() && log.segments.active.size() > 0;
        let must_roll = has_epoch_regressed
            || log.segments.active.should_roll(
                &log.dir,
                &log.config,
                prepared.bytes.len(),
                prepared.last_offset,
                prepared.max_timestamp,
                log.dir.env.clock.wall(),
            )?;
        if !must_roll {
            return Ok(());
        }
        let rolled = log.roll_to(prepared.first_offset);
        if rolled.is_err() && has_epoch_regressed {
            self.log.epochs.restore_regression();
        }
        rolled
    }

    /// Writes the batches to the active segment, and then applies their `changes`.
    fn write(&mut self, prepared: &PreparedAppend<'_>, changes: &ProducerChanges) -> Result<()> {
        let log = &mut *self.log;
        let now = log.dir.env.clock.wall();
        let aborted = changes.completed.iter().filter(|completed| completed.is_aborted);
        log.segments
            .active
            .preallocate_aborted_txns(&log.dir, aborted.count())?;
        let headers = prepared.batches().map(|(header, _)| header);
        let written = log.segments.active.append(&log.dir, &prepared.bytes, headers, now);
        match written.map_err(LogError::into_retriable) {
            Err(error @ LogError::OutOfSpace { .. }) => {
                log.epochs.truncate_from_end(log.log_end_offset + 1);
                return Err(error);
            }
            written => log.health.fail_on_any_error(written)?,
        }
        log.log_end_offset = prepared.last_offset + 1;
        for producer in changes.producers() {
            log.producers.update(producer, now);
        }
        log.report_producer_count();
        for completed in &changes.completed {
            let result = self.complete_txn(completed);
            self.log.health.fail_on_any_error(result)?;
        }
        self.log.producers.set_end_offset(self.log.log_end_offset);
        Ok(())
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
}

pub(super) fn corrupt(error: impl std::fmt::Display) -> LogError {
    LogError::CorruptRecord(error.to_string())
}
