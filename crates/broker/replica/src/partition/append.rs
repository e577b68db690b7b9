//! The leader's append path.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use klamm_config::SchemaValidation;
use klamm_io::{Blocking, time};
use klamm_log::{AppendInfo, AppendOrigin, AppendSize, BatchValidator, LeaderAppend, PartitionLog, VerificationGuard};
use klamm_records::validate::CheckedBatch;
use klamm_types::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};

use super::{AppendTurn, Partition, PartitionError, PendingWrite, ReadFrom, ReplicaState};
use crate::directories::disk::disk_guard::Writer;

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
    /// The offset at which the log must end, if this append depends on earlier queued appends.
    pub expected_offset: Option<Offset>,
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
    /// Whether a confirmed leader may acknowledge the records with acks=1. See [`Partition::flush_of`].
    pub is_flushed: bool,
}

/// The replication status of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Commit {
    Waiting,
    Done,
    /// This leader will not acknowledge the append, although the records may survive.
    Lost(ErrorCode),
}

/// Whether this broker may have been replaced as a leader without knowing it (decision 37).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderStatus {
    /// The broker knows of every early failover, and has withdrawn its consent to further ones.
    Confirmed,
    /// The broker has asked the controller to elect other in-sync replicas, or cannot keep it from doing so.
    Relinquished,
    /// The controller may have elected any replica early.
    Unconfirmed,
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
    /// Returns whether the records up to `last_offset`, appended in `leader_epoch`, are committed. The result does not depend on
    /// when the caller checks: a commit outlasts a smaller ISR and the end of the leadership.
    pub fn commit_of(&self, last_offset: Offset, leader_epoch: LeaderEpoch) -> Commit {
        let state = self.state.lock();
        if state.last_commit.covers(last_offset, leader_epoch) {
            return Commit::Done;
        }
        match state.check_led_since(leader_epoch).and(state.log()) {
            // The original of a retried batch can precede this leader's own commits.
            Ok(log) if log.high_watermark() > last_offset => Commit::Done,
            Ok(_) => Commit::Waiting,
            Err(error) => Commit::lost(&error),
        }
    }

    /// Like [`Self::commit_of`], for a write that only has to reach the local disk. If this broker may have been replaced,
    /// because its leadership is unconfirmed or its disk is reported as hung, the write must also reach every possible successor.
    pub fn flush_of(&self, last_offset: Offset, leader_epoch: LeaderEpoch, status: LeaderStatus) -> Commit {
        let state = self.state.lock();
        match state.check_led_since(leader_epoch) {
            Ok(_) if state.may_acknowledge(last_offset, status) => Commit::Done,
            Ok(_) => Commit::Waiting,
            Err(error) => Commit::lost(&error),
        }
    }

    /// Returns the high watermark if this broker has been the leader since `leader_epoch`. A caller with many appends in
    /// flight can use it to check them all with one call.
    pub fn high_watermark_under(&self, leader_epoch: LeaderEpoch) -> Result<Offset, PartitionError> {
        let state = self.state.lock();
        state.check_led_since(leader_epoch)?;
        Ok(state.log()?.high_watermark())
    }

    /// Returns the maximum batch size, `max.message.bytes`.
    pub fn batch_bytes_max(&self) -> Result<usize, PartitionError> {
        let state = self.state.lock();
        Ok(state.log()?.config().rules.batch_bytes_max)
    }

    /// Returns the partition's batch validator, for callers that validate before appending.
    pub fn batch_check(&self) -> Result<Arc<BatchValidator>, PartitionError> {
        let mut state = self.state.lock();
        let validator = state.batch_validator(&self.name);
        state.skip_tracking();
        validator
    }

    /// Returns whether the topic validates produced records against the schema registry.
    pub fn validates_schemas(&self) -> bool {
        self.validates_schemas.load(Ordering::Relaxed)
    }

    /// Like [`Self::batch_check`], but also returns the settings for schema validation, and fails on a follower.
    pub fn schema_check(&self) -> Result<(Arc<BatchValidator>, Option<SchemaValidation>), PartitionError> {
        let mut state = self.state.lock();
        state.check_role(ReadFrom::Leader, LeaderEpoch::NONE)?;
        Ok((state.batch_validator(&self.name)?, state.config.schema_validation))
    }

    /// Starts verifying a transactional write. The result is the guard to pass with the records once the transaction
    /// coordinator has confirmed the partition, or `None` if the partition already has records of the transaction.
    pub fn start_verification(
        self: &Arc<Self>,
        (id, epoch, sequence): (ProducerId, ProducerEpoch, Sequence),
        raises_epochs: bool,
    ) -> PendingWrite<Option<VerificationGuard>> {
        PendingWrite::in_memory(self, move |_, mut state| {
            state.check_role(ReadFrom::Leader, LeaderEpoch::NONE)?;
            state.change_idle_log(|log| log.start_verification(id, sequence, epoch, raises_epochs))
        })
    }

    /// Completes once the writes that are running or queued have finished.
    pub fn wait_for_writes(self: &Arc<Self>) -> PendingWrite<()> {
        PendingWrite::in_memory(self, |_, _| Ok(()))
    }

    /// Returns whether a produce request must await [`Self::wait_for_backlog`] before it appends. Takes no lock.
    pub fn has_backlog(&self) -> bool {
        self.disk().backlog().delays_producers()
    }

    /// Waits until the disk admits `bytes` from a producer, but not for so long that the producer's request would time out.
    pub async fn wait_for_backlog(&self, bytes: usize) {
        let admitted = self.disk().backlog().admit_producer(bytes);
        if time::timeout(BACKLOG_WAIT_MAX, admitted).await.is_err() {
            self.disk().backlog().record_overflow();
        }
    }

    /// Appends a batch after the partition's earlier writes. A write that runs on this thread patches the batch in place, and a
    /// queued one copies it.
    ///
    /// The records are then in the page cache. The caller waits for the other replicas, and for a sync if `flush.messages`
    /// requires one.
    pub fn append(self: &Arc<Self>, batch: Submission<'_>, append: Append) -> PendingWrite<AppendResult> {
        self.submit(batch, append)
            .unwrap_or_else(|error| PendingWrite::done(Err(error)))
    }

    fn submit(
        self: &Arc<Self>,
        mut batch: Submission<'_>,
        append: Append,
    ) -> Result<PendingWrite<AppendResult>, PartitionError> {
        let checked = self.validate(&mut batch, append)?;
        let size = AppendSize::from_iter([*checked.header()]);
        let state = self.state.lock();
        state.check_append(append)?;
        let epoch = state.role.epoch();
        let searches_log = |log: &PartitionLog| log.producers().retry_search_end(checked.header()).is_some();
        if state.slot.log().is_some_and(searches_log) {
            drop(state);
        } else if let Some(turn) = AppendTurn::try_take(self, state, &size) {
            return Ok(PendingWrite::done(self.write_batch(turn, batch, checked, append)));
        }
        let mut bytes = batch.bytes.to_vec();
        let Submission {
            verification,
            expected_offset,
            ..
        } = batch;
        Ok(PendingWrite::queue(
            self,
            Some(epoch),
            Some(size),
            move |blocking, partition| {
                let batch = Submission {
                    bytes: &mut bytes,
                    checked: Some(Ok(checked)),
                    verification,
                    expected_offset,
                };
                partition.append_blocking(blocking, batch, append, Some(epoch))
            },
        ))
    }

    /// Like [`Self::append`], but ignores the queue. Fails if `submitted_in` is a
    /// leader epoch since which another broker may have led.
    pub fn append_blocking(
        &self,
        blocking: Blocking,
        mut batch: Submission<'_>,
        append: Append,
        submitted_in: Option<LeaderEpoch>,
    ) -> Result<AppendResult, PartitionError> {
        let checked = self.validate(&mut batch, append)?;
        let turn = AppendTurn::wait(blocking, self, &AppendSize::from_iter([*checked.header()]));
        turn.state.check_append(append)?;
        if let Some(epoch) = submitted_in {
            turn.state.check_led_since(epoch)?;
        }
        self.write_batch(turn, batch, checked, append)
    }

    /// Takes the batch's validation result, or validates it without the lock. As in Kafka, an error of the role or the ISR
    /// precedes one of the batch.
    fn validate(&self, batch: &mut Submission<'_>, append: Append) -> Result<CheckedBatch, PartitionError> {
        match batch.checked.take() {
            Some(Ok(checked)) => Ok(checked),
            checked => {
                self.state.lock().check_append(append)?;
                let validator = self.batch_check()?;
                Ok(checked.unwrap_or_else(|| validator.check(batch.bytes, append.origin))?)
            }
        }
    }

    fn write_batch(
        &self,
        turn: AppendTurn<'_>,
        batch: Submission<'_>,
        checked: CheckedBatch,
        append: Append,
    ) -> Result<AppendResult, PartitionError> {
        if turn.state.config.is_read_only() {
            return super::mirror::skip_marker(&turn.state, checked.header());
        }
        let end = turn.state.log()?.log_end_offset();
        if let Some(expected) = batch.expected_offset.filter(|offset| *offset != end) {
            return Err(PartitionError::UnexpectedLogEnd(expected));
        }
        let writer = match append.origin {
            AppendOrigin::Client => Writer::Producer,
            AppendOrigin::Coordinator | AppendOrigin::Replication | AppendOrigin::RaftLeader => Writer::Node,
        };
        let leader_epoch = turn.state.role.epoch();
        let leader_append = LeaderAppend {
            leader_epoch,
            origin: append.origin,
            verification: batch.verification,
            transaction_version: append.transaction_version,
        };
        let bytes = batch.bytes.len();
        let write = |log: &mut PartitionLog| log.append_checked(batch.bytes, checked, leader_append);
        let (state, info, throttle_ms) = turn.write(bytes, writer, write)?;
        match &info {
            Ok(info) if append.origin == AppendOrigin::Client => self.traffic.count_produced(info, bytes),
            Err(error) if error.is_out_of_space() => state.disk.record_out_of_space(),
            Ok(_) | Err(_) => {}
        }
        Ok(state.append_result(info?, leader_epoch, throttle_ms))
    }
}

impl Commit {
    fn lost(error: &PartitionError) -> Self {
        Self::Lost(match error {
            PartitionError::Offline => ErrorCode::KAFKA_STORAGE_ERROR,
            _ => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        })
    }
}

impl ReplicaState {
    /// Fails unless the role, the mirror state and the ISR allow an append. A read-only mirror receives markers, but skips them.
    fn check_append(&self, append: Append) -> Result<(), PartitionError> {
        self.check_role(ReadFrom::Leader, LeaderEpoch::NONE)?;
        if self.role.leader()?.has_resigned() {
            return Err(PartitionError::NotLeader);
        }
        match (self.config.is_read_only(), append.origin) {
            (true, AppendOrigin::Coordinator) => Ok(()),
            (true, _) => Err(PartitionError::ReadOnlyMirror),
            (false, _) if append.needs_in_sync_min => self.check_in_sync(),
            (false, _) => Ok(()),
        }
    }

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

    /// Returns whether a leader may acknowledge the records up to `last_offset` with acks=1.
    fn may_acknowledge(&self, last_offset: Offset, status: LeaderStatus) -> bool {
        let (Ok(leader), Some(log)) = (self.role.leader(), &self.log) else {
            return false;
        };
        let end = log.status().acknowledgeable_end;
        let safe_end = match status {
            LeaderStatus::Confirmed if !self.disk.is_suspended() => Some(end),
            // No follower can confirm the leadership, and a replica outside the ISR may have been elected.
            LeaderStatus::Unconfirmed if leader.in_sync_count() == 1 && leader.replicas_count() > 1 => None,
            // Unlike the high watermark, the followers' end offset also advances while the ISR is below its minimum size.
            LeaderStatus::Confirmed | LeaderStatus::Relinquished | LeaderStatus::Unconfirmed => {
                leader.high_watermark(end)
            }
        };
        safe_end > Some(last_offset)
    }

    /// The role may have changed during the write, which `leader_epoch` identifies.
    pub(super) fn append_result(&self, info: AppendInfo, leader_epoch: LeaderEpoch, throttle_ms: u32) -> AppendResult {
        let is_leader = self.check_led_since(leader_epoch).is_ok();
        AppendResult {
            throttle_ms,
            is_committed: is_leader
                && self
                    .log
                    .as_ref()
                    .is_some_and(|log| log.high_watermark() > info.last_offset),
            is_flushed: is_leader && self.may_acknowledge(info.last_offset, LeaderStatus::Confirmed),
            leader_epoch,
            info,
        }
    }
}

/// Half of the shortest default request timeout of the common clients.
const BACKLOG_WAIT_MAX: Duration = Duration::from_secs(5);
