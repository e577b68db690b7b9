//! The leader's append path.

use std::sync::Arc;

use klamm_io::DiskThreads;
use klamm_log::{AppendInfo, AppendOrigin, BatchValidator, LeaderAppend, LogError, VerificationGuard};
use klamm_records::validate::CheckedBatch;
use klamm_types::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};

use super::{Partition, PartitionError, State, check_not_stalled};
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

/// The outcome of [`Partition::try_append_all`].
#[derive(Debug)]
pub enum AppendAttempt<'a> {
    /// The result of each batch.
    Done(Vec<Result<AppendResult, PartitionError>>),
    /// No batch was appended. A disk thread must pass them to [`Partition::sync_and_append`] in order.
    NeedsSync(Vec<Submission<'a>>),
}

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
        let mut appended = self.append_all(vec![batch], append)?;
        appended.pop().expect("appending one batch must return one result")
    }

    /// Returns the partition's batch validator, for callers that validate before appending.
    pub fn batch_check(&self) -> Result<Arc<BatchValidator>, PartitionError> {
        Ok(self.state.lock_unless_hung()?.log()?.batch_validator())
    }

    /// Starts verifying a transactional write. Returns the guard to pass with the records once the transaction
    /// coordinator has confirmed the partition, or `None` if the partition already has records of the transaction.
    pub fn start_verification(
        &self,
        (id, epoch, sequence): (ProducerId, ProducerEpoch, Sequence),
        raises_epochs: bool,
    ) -> Result<Option<VerificationGuard>, PartitionError> {
        let mut state = self.lock_for_request(LeaderEpoch::NONE)?;
        Ok(state.log_mut()?.start_verification(id, sequence, epoch, raises_epochs))
    }

    /// Like [`Self::append`], for batches that arrived together. They share one write unless the segment rolls between
    /// them. Each has its own result, and none is committed before all are written.
    ///
    /// # Errors
    /// Fails if no batch can be appended, for example because of the role, the ISR size or an offline log.
    pub fn append_all(
        &self,
        batches: Vec<Submission<'_>>,
        append: Append,
    ) -> Result<Vec<Result<AppendResult, PartitionError>>, PartitionError> {
        // Coordinators append on request threads, and cannot postpone a write that rolls the log.
        match DiskThreads::allow_inline_sync(|| self.append_batches(batches, append, true))? {
            AppendAttempt::Done(results) => Ok(results),
            AppendAttempt::NeedsSync(_) => unreachable!("an append that may sync is never postponed"),
        }
    }

    /// Like [`Self::append_all`], for a request thread: returns the batches if a segment roll may need a sync.
    pub fn try_append_all<'a>(
        &self,
        batches: Vec<Submission<'a>>,
        append: Append,
    ) -> Result<AppendAttempt<'a>, PartitionError> {
        self.append_batches(batches, append, false)
    }

    /// Appends a batch from [`AppendAttempt::NeedsSync`], after running the syncs for its roll without the partition
    /// lock. Blocks, so it is only for disk threads.
    pub fn sync_and_append(&self, batch: Submission<'_>, append: Append) -> Result<AppendResult, PartitionError> {
        let _files = self.hold_files();
        let checked = batch.checked.iter().flatten();
        let plan = self.with_log(|log| log.append_may_sync(checked).then(|| log.start_roll_flush()));
        if let Some(plan) = plan.flatten().transpose()? {
            let outcome = plan.run();
            self.with_log(|log| log.finish_flush(&plan, outcome)).transpose()?;
        }
        self.append_one(batch, append)
    }

    fn append_batches<'a>(
        &self,
        batches: Vec<Submission<'a>>,
        append: Append,
        may_sync: bool,
    ) -> Result<AppendAttempt<'a>, PartitionError> {
        let (check, throttle_ms) = {
            let state = self.lock_for_request(LeaderEpoch::NONE)?;
            state.check_in_sync(append)?;
            check_not_stalled(&state.disk)?;
            let writer = match append.origin {
                AppendOrigin::Client => Writer::Producer,
                AppendOrigin::Coordinator | AppendOrigin::Replication | AppendOrigin::RaftLeader => Writer::Node,
            };
            let bytes = batches.iter().map(|batch| batch.bytes.len()).sum();
            let throttle_ms = state.disk.admit(bytes, writer).ok_or(PartitionError::DiskFull)?;
            (
                state.log()?.batch_validator(),
                throttle_ms.max(state.disk.backlog().throttle_ms()),
            )
        };
        // Validate without holding the lock. The role may change in the meantime.
        let checked = batches.into_iter().map(|batch| {
            let checked = batch.checked.unwrap_or_else(|| check.check(batch.bytes, append.origin));
            (batch.bytes, (checked, batch.verification))
        });
        let (mut batches, checked): (Vec<_>, Vec<Checks>) = checked.unzip();
        let mut state = self.lock_for_request(LeaderEpoch::NONE)?;
        state.check_in_sync(append)?;
        // Check the disk again, because another append may have stalled on it during validation.
        let disk = state.disk.clone();
        check_not_stalled(&disk)?;
        let valid = checked.iter().filter_map(|(checked, _)| checked.as_ref().ok());
        if !may_sync && state.log()?.append_may_sync(valid) {
            let postponed = batches.into_iter().zip(checked).map(to_submission);
            return Ok(AppendAttempt::NeedsSync(postponed.collect()));
        }
        let leader_append = state.leader_append(append);
        let log = state.log_mut()?;
        let infos = disk
            .latency()
            .measure(|| log.append_checked(&mut batches, checked, leader_append));
        if infos
            .iter()
            .flat_map(|info| info.as_ref().err())
            .any(LogError::is_out_of_space)
        {
            disk.record_out_of_space();
        }
        // Signal no events if nothing was appended or if a required sync failed.
        let events = infos.iter().any(Result::is_ok).then(|| state.events_after_append());
        let sized = infos.into_iter().zip(batches.iter());
        let appended = sized
            .map(|(info, batch)| state.finish_append(info?, append, batch.len(), throttle_ms))
            .collect();
        self.queue_disk_work(&state);
        drop(state);
        if let Some(events) = events {
            self.waiting.wake(events);
        }
        Ok(AppendAttempt::Done(appended))
    }
}

impl State {
    fn check_in_sync(&self, append: Append) -> Result<(), PartitionError> {
        let leader = self.role.leader()?;
        let (in_sync, required) = (leader.in_sync_count(), self.in_sync_min(leader));
        if append.needs_in_sync_min && in_sync < required {
            Err(PartitionError::NotEnoughReplicas { in_sync, required })
        } else {
            Ok(())
        }
    }

    /// Advances the high watermark if the leader does not have to wait for followers or a sync, and returns the events that
    /// the append caused.
    fn events_after_append(&mut self) -> Events {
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

    fn finish_append(
        &mut self,
        info: AppendInfo,
        append: Append,
        bytes: usize,
        throttle_ms: u32,
    ) -> Result<AppendResult, PartitionError> {
        if let AppendOrigin::Client = append.origin {
            self.bytes_in += bytes as u64;
            let messages = info.last_offset - info.first_offset + 1;
            self.messages_in += u64::try_from(messages).unwrap_or(0);
        }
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

/// The validation result of a batch, and the guard of its transaction verification.
type Checks = (klamm_log::Result<CheckedBatch>, Option<VerificationGuard>);

fn to_submission((bytes, (checked, verification)): (&mut [u8], Checks)) -> Submission<'_> {
    Submission {
        bytes,
        checked: Some(checked),
        verification,
    }
}
