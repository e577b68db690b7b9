//! The leader's append path.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use klamm_config::SchemaValidation;
use klamm_io::DiskThreads;
use klamm_log::{
    AppendInfo, AppendOrigin, BatchValidator, LeaderAppend, LogError, PartitionLog, PerBatch, VerificationGuard,
};
use klamm_records::validate::CheckedBatch;
use klamm_types::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use super::{Partition, PartitionError, State, StateGuard, check_not_stalled};
use crate::disk_guard::Writer;
use crate::waiting::{Event, Events};

/// The options of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Append {
    /// For acks=all: reject the append if the ISR is smaller than `min.insync.replicas`.
    pub needs_in_sync_min: bool,
    pub origin: AppendOrigin,
    /// The transaction version of the request that carries a transaction marker; 0 otherwise.
    pub transaction_version: i16,
}

/// A batch to append, with its validation result if it was validated in advance.
#[derive(Debug, Default)]
pub struct Submission<'a> {
    pub bytes: &'a mut [u8],
    pub checked: Option<klamm_log::Result<CheckedBatch>>,
    /// The guard from [`Partition::start_verification`], once the transaction coordinator has verified the partition.
    pub verification: Option<VerificationGuard>,
}

/// The result of an append.
#[derive(Debug)]
pub struct AppendResult {
    pub info: AppendInfo,
    /// The leader epoch of the append. A delayed acknowledgement is valid only if this broker has been the leader without
    /// interruption since that epoch.
    pub leader_epoch: LeaderEpoch,
    /// The producer's throttle time, which is positive if the disk is nearly full or cannot keep up.
    pub throttle_ms: u32,
    /// Whether the records are committed already.
    pub is_committed: bool,
    /// Whether the records are on the local disk, to the extent that `flush.messages` requires.
    pub is_flushed: bool,
}

/// The result of each batch of an append.
pub type AppendResults = PerBatch<Result<AppendResult, PartitionError>>;

/// The replication status of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Commit {
    Waiting,
    Done,
    /// This leader will not acknowledge the append, although the records may survive.
    Lost(ErrorCode),
}

impl<'a> From<&'a mut [u8]> for Submission<'a> {
    fn from(bytes: &'a mut [u8]) -> Self {
        Self {
            bytes,
            ..Self::default()
        }
    }
}

impl Partition {
    /// Returns whether the records up to `last_offset`, appended in `leader_epoch`, are committed. The epoch may have
    /// increased since, provided that this broker remained the leader.
    pub fn commit_of(&self, last_offset: Offset, leader_epoch: LeaderEpoch) -> Commit {
        let Ok(state) = self.state.lock_unless_hung() else {
            return Commit::Lost(ErrorCode::KAFKA_STORAGE_ERROR);
        };
        let leader = match state.role.leader() {
            Ok(leader) if leader.has_led_since(leader_epoch) => leader,
            _ => return Commit::Lost(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        };
        let Ok(log) = state.log() else {
            return Commit::Lost(ErrorCode::KAFKA_STORAGE_ERROR);
        };
        if log.high_watermark() <= last_offset {
            Commit::Waiting
        } else if leader.maximal_in_sync_count() >= state.in_sync_min(leader) {
            Commit::Done
        } else {
            // The records are committed, but the ISR has since shrunk below the minimum.
            Commit::Lost(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND)
        }
    }

    /// Like [`Self::commit_of`], for a write that only has to reach the local disk.
    pub fn flush_of(&self, last_offset: Offset, leader_epoch: LeaderEpoch) -> Commit {
        let Ok(state) = self.state.lock_unless_hung() else {
            return Commit::Lost(ErrorCode::KAFKA_STORAGE_ERROR);
        };
        if !state
            .role
            .leader()
            .is_ok_and(|leader| leader.has_led_since(leader_epoch))
        {
            return Commit::Lost(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        match state.log() {
            Ok(log) if log.acknowledgeable_end() > last_offset => Commit::Done,
            Ok(_) => Commit::Waiting,
            Err(_) => Commit::Lost(ErrorCode::KAFKA_STORAGE_ERROR),
        }
    }

    /// Returns the high watermark if this broker has been the leader since `leader_epoch`. A caller with many appends in
    /// flight can use it to check them all with one call.
    pub fn high_watermark_under(&self, leader_epoch: LeaderEpoch) -> Result<Offset, PartitionError> {
        let state = self.state.lock();
        if state.role.leader()?.has_led_since(leader_epoch) {
            Ok(state.log()?.high_watermark())
        } else {
            Err(PartitionError::NotLeader)
        }
    }

    /// Returns the maximum batch size, `max.message.bytes`.
    pub fn batch_bytes_max(&self) -> Result<usize, PartitionError> {
        let state = self.state.lock();
        Ok(state.log()?.config().rules.batch_bytes_max)
    }

    /// Appends the record batch in `records`, patching offsets and epoch in place.
    ///
    /// The append is one positional write to the page cache. After it returns, the caller waits for the other replicas, and
    /// for a sync if `flush.messages` requires one.
    pub fn append(&self, records: &mut [u8], append: Append) -> Result<AppendResult, PartitionError> {
        self.append_one(records.into(), append)
    }

    /// Like [`Self::append`], for a batch that may already be validated or verified.
    pub fn append_one(&self, batch: Submission<'_>, append: Append) -> Result<AppendResult, PartitionError> {
        let mut appended = self.append_with_sync(&mut [batch], append)?;
        appended.pop().expect("appending one batch must return one result")
    }

    /// Returns the partition's batch validator, for callers that validate before appending.
    pub fn batch_check(&self) -> Result<Arc<BatchValidator>, PartitionError> {
        Ok(self.state.lock_unless_hung()?.log()?.batch_validator())
    }

    /// Returns whether the topic validates produced records against the schema registry.
    pub fn validates_schemas(&self) -> bool {
        self.validates_schemas.load(Ordering::Relaxed)
    }

    /// Like [`Self::batch_check`], but also returns the settings for schema validation, and fails on a follower.
    pub fn schema_check(&self) -> Result<(Arc<BatchValidator>, Option<SchemaValidation>), PartitionError> {
        let state = self.state.lock_for_request(LeaderEpoch::NONE)?;
        Ok((state.log()?.batch_validator(), state.config.schema_validation))
    }

    /// Starts verifying a transactional write. Returns the guard to pass with the records once the transaction
    /// coordinator has confirmed the partition, or `None` if the partition already has records of the transaction.
    pub fn start_verification(
        &self,
        (id, epoch, sequence): (ProducerId, ProducerEpoch, Sequence),
        raises_epochs: bool,
    ) -> Result<Option<VerificationGuard>, PartitionError> {
        let mut state = self.state.lock_for_request(LeaderEpoch::NONE)?;
        Ok(state.log_mut()?.start_verification(id, sequence, epoch, raises_epochs))
    }

    /// Like [`Self::append`], for batches that arrived together. They share one write unless the segment rolls between
    /// them. Each has its own result, and none is committed before all are written.
    ///
    /// # Errors
    /// Fails if no batch can be appended, for example because of the role, the ISR size or an offline log.
    pub fn append_all(
        &self,
        mut batches: Vec<Submission<'_>>,
        append: Append,
    ) -> Result<Vec<Result<AppendResult, PartitionError>>, PartitionError> {
        self.append_with_sync(&mut batches, append).map(AppendResults::into_vec)
    }

    fn append_with_sync(
        &self,
        batches: &mut [Submission<'_>],
        append: Append,
    ) -> Result<AppendResults, PartitionError> {
        // Coordinators and marker writers cannot postpone a write if `growth_may_sync` failed to predict its sync.
        let results = DiskThreads::allow_inline_sync(|| self.append_batches(batches, append, true))?;
        Ok(results.expect("an append that may sync is never postponed"))
    }

    /// Like [`Self::append_all`], for a request thread. If a segment roll may need a sync, appends no batch and returns
    /// `None`. A disk thread must then pass the batches to [`Self::sync_and_append`] in order.
    pub fn try_append_all(
        &self,
        batches: &mut [Submission<'_>],
        append: Append,
    ) -> Result<Option<AppendResults>, PartitionError> {
        self.append_batches(batches, append, false)
    }

    /// Appends a batch that [`Self::try_append_all`] postponed, after running the syncs for its roll without the
    /// partition lock. Blocks, so it is only for disk threads.
    pub fn sync_and_append(&self, batch: Submission<'_>, append: Append) -> Result<AppendResult, PartitionError> {
        let _files = self.disk_work.hold_files();
        let headers = batch.checked.iter().flatten().map(|checked| *checked.header());
        self.sync_for_roll(|log| log.append_may_sync(headers))?;
        self.append_one(batch, append)
    }

    /// Returns whether appending `count` batches of at most `bytes` together, with the timestamp `now`, may need a sync.
    pub fn growth_may_sync(&self, count: usize, bytes: usize, now: Timestamp) -> bool {
        self.inspect_unless_hung(|log| log.growth_may_sync(count, bytes, now)) == Some(true)
    }

    /// Runs the syncs that [`Self::growth_may_sync`] predicts, without the partition lock. Blocks, so it is only for disk
    /// threads.
    pub fn sync_for_growth(&self, count: usize, bytes: usize, now: Timestamp) {
        let _files = self.disk_work.hold_files();
        if let Err(error) = self.sync_for_roll(|log| log.growth_may_sync(count, bytes, now)) {
            self.report(error);
        }
    }

    /// Runs the syncs of the next segment roll if `is_needed`. The caller must hold the partition's files.
    fn sync_for_roll(&self, is_needed: impl FnOnce(&PartitionLog) -> bool) -> Result<(), LogError> {
        let plan = self.with_log(|log| is_needed(log).then(|| log.start_roll_flush()));
        if let Some(plan) = plan.flatten().transpose()? {
            let outcome = self.disk().latency().track_sync(|| plan.run());
            self.with_log(|log| log.finish_flush(&plan, outcome)).transpose()?;
        }
        Ok(())
    }

    /// Locks the state if the role, the ISR and the disk allow an append.
    fn lock_to_append(&self, append: Append) -> Result<StateGuard<'_>, PartitionError> {
        let state = self.state.lock_for_request(LeaderEpoch::NONE)?;
        if state.config.is_read_only() {
            return Err(PartitionError::ReadOnlyMirror);
        }
        if append.needs_in_sync_min {
            state.check_in_sync()?;
        }
        check_not_stalled(&state.disk)?;
        Ok(state)
    }

    fn append_batches(
        &self,
        batches: &mut [Submission<'_>],
        append: Append,
        may_sync: bool,
    ) -> Result<Option<AppendResults>, PartitionError> {
        let mut state = match self.lock_to_append(append) {
            Err(PartitionError::ReadOnlyMirror) if append.origin == AppendOrigin::Coordinator => {
                return super::mirror::skip_markers(self, batches).map(Some);
            }
            locked => locked?,
        };
        let writer = match append.origin {
            AppendOrigin::Client => Writer::Producer,
            AppendOrigin::Coordinator | AppendOrigin::Replication | AppendOrigin::RaftLeader => Writer::Node,
        };
        let bytes = batches.iter().map(|batch| batch.bytes.len()).sum();
        let throttle_ms = state.disk.admit(bytes, writer).ok_or(PartitionError::DiskFull)?;
        let throttle_ms = throttle_ms.max(state.disk.backlog().throttle_ms());
        if batches.iter().any(|batch| batch.checked.is_none()) {
            // Validate without holding the lock. The role may change, or the disk may stall, in the meantime.
            let validator = state.log()?.batch_validator();
            drop(state);
            for batch in batches.iter_mut().filter(|batch| batch.checked.is_none()) {
                batch.checked = Some(validator.check(batch.bytes, append.origin));
            }
            state = self.lock_to_append(append)?;
        }
        let valid = batches.iter().filter_map(|batch| batch.checked.as_ref()?.as_ref().ok());
        if !may_sync && state.log()?.append_may_sync(valid.map(|checked| *checked.header())) {
            return Ok(None);
        }
        let leader_append = state.leader_append(append);
        let State { log, disk, .. } = &mut *state;
        let log = log.as_mut().ok_or(PartitionError::Offline)?;
        let checked = batches.iter_mut().map(|batch| {
            let checked = batch.checked.take().expect("every batch was validated above");
            (&mut *batch.bytes, checked, batch.verification)
        });
        let infos = disk.latency().measure(|| log.append_checked(checked, leader_append));
        if infos
            .iter()
            .flat_map(|info| info.as_ref().err())
            .any(LogError::is_out_of_space)
        {
            disk.record_out_of_space();
        }
        // Signal no events if nothing was appended or if a required sync failed.
        let events = infos.iter().any(Result::is_ok).then(|| state.events_after_append());
        for (info, batch) in infos.iter().zip(batches.iter()) {
            if let (Ok(info), AppendOrigin::Client) = (info, append.origin) {
                self.traffic.count_produced(info, batch.bytes.len());
            }
        }
        let appended = infos
            .into_iter()
            .map(|info| state.append_result(info?, throttle_ms))
            .collect();
        self.disk_work.queue(self, &state);
        drop(state);
        if let Some(events) = events {
            self.waiting.wake(events);
        }
        Ok(Some(appended))
    }
}

impl State {
    pub(super) fn check_in_sync(&self) -> Result<(), PartitionError> {
        let leader = self.role.leader()?;
        let in_sync = leader.in_sync_count();
        let required = self.in_sync_min(leader);
        if in_sync < required {
            Err(PartitionError::NotEnoughReplicas { in_sync, required })
        } else {
            Ok(())
        }
    }

    /// Advances the high watermark if the leader does not have to wait for followers or a sync, and returns the events that
    /// the append caused.
    pub(super) fn events_after_append(&mut self) -> Events {
        if self.advance_high_watermark() {
            Events::of(&[Event::End, Event::HighWatermark])
        } else {
            Event::End.into()
        }
    }

    fn leader_append(&self, append: Append) -> LeaderAppend {
        LeaderAppend {
            leader_epoch: self.role.epoch(),
            origin: append.origin,
            verification: None,
            transaction_version: append.transaction_version,
        }
    }

    pub(super) fn append_result(&self, info: AppendInfo, throttle_ms: u32) -> Result<AppendResult, PartitionError> {
        let log = self.log()?;
        Ok(AppendResult {
            throttle_ms,
            is_committed: log.high_watermark() > info.last_offset,
            is_flushed: log.acknowledgeable_end() > info.last_offset,
            leader_epoch: self.role.epoch(),
            info,
        })
    }
}
