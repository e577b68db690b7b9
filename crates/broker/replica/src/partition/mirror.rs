//! The leader's operations on a mirror partition, whose batches already have the source's offsets (decision 35).
//!
//! Every change checks the leader epoch and the topic's mirror state when it starts, and a new state has no effect until the
//! running change has finished. No copied batch can therefore follow the start of a cutover.

use std::sync::Arc;

use klamm_log::{ActiveProducer, AppendInfo, AppendSize, LogError, LogStartReason, PartitionLog};
use klamm_mirror::TopicState;
use klamm_records::{BatchHeader, Batches};
use klamm_types::{LeaderEpoch, Offset, Timestamp};

use super::{
    AppendResult, AppendTurn, Isolation, LogSlot, Partition, PartitionError, PendingWrite, ReadFrom, ReadRequest,
    ReplicaState, StateGuard,
};
use crate::directories::disk::disk_guard::Writer;
use crate::partition::waiting::{Event, Events, Wake};

/// A partition in one leader epoch and one mirror state. All operations fail once either has changed.
#[derive(Clone, Debug)]
pub struct MirrorLeader {
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
    pub state: TopicState,
}

/// A mirror partition's log at one moment.
#[derive(Clone, Copy, Debug)]
pub struct MirrorLog {
    pub start: Offset,
    pub high_watermark: Offset,
    pub end: Offset,
    pub size_bytes: u64,
    /// The setting `delete.retention.ms` if the topic is compacted.
    pub tombstone_retention_ms: Option<i64>,
    /// Whether the topic keeps the last record of each key regardless of its age.
    pub is_compact_only: bool,
}

impl MirrorLeader {
    pub fn log(&self) -> Result<MirrorLog, PartitionError> {
        let state = self.lock()?;
        let log = state.log()?;
        Ok(MirrorLog {
            start: log.log_start_offset(),
            high_watermark: log.high_watermark(),
            end: log.log_end_offset(),
            size_bytes: log.segments().size_bytes(),
            tombstone_retention_ms: log.config().is_compact.then_some(log.config().delete_retention_ms),
            is_compact_only: log.config().is_compact && !log.config().is_delete,
        })
    }

    /// Returns the producers with an open transaction. If there are any, waits briefly for a running write.
    pub fn open_transactions(&self) -> Result<Vec<ActiveProducer>, PartitionError> {
        let mut state = self.lock()?;
        if !state.log()?.status().has_open_transactions {
            return Ok(Vec::new());
        }
        if state.is_log_borrowed() && state.disk.is_quick() {
            LogSlot::wait_briefly(&mut state, &self.partition.log_returned);
        }
        if state.is_log_borrowed() {
            return Err(PartitionError::SlowDisk);
        }
        self.check(&state)?;
        Ok(open_transactions(state.idle_log()?))
    }

    /// Fails if the ISR or the disk currently allows no append.
    pub fn check_writable(&self) -> Result<(), PartitionError> {
        self.lock()?.check_in_sync()?;
        let disk = self.partition.disk();
        if disk.is_quick() && disk.admit(0, self.writer()).is_none() {
            return Err(PartitionError::DiskFull);
        }
        Ok(())
    }

    /// Appends batches that have their offsets and this leader epoch, provided that the log ends at `end`. The result is the
    /// time in milliseconds for which the disk throttles the caller.
    pub fn append(&self, end: Offset, batches: &[u8]) -> PendingWrite<u32> {
        let size: AppendSize = Batches::new(batches).flatten().map(|batch| *batch.header()).collect();
        if let Some(turn) = AppendTurn::try_take(&self.partition, self.partition.state.lock(), &size) {
            return PendingWrite::done(self.write(turn, end, batches));
        }
        let leader = self.clone();
        let batches = batches.to_vec();
        PendingWrite::queue(
            &self.partition,
            Some(self.epoch),
            Some(size),
            move |blocking, partition| leader.write(AppendTurn::wait(blocking, partition, &size), end, &batches),
        )
    }

    fn write(&self, turn: AppendTurn<'_>, end: Offset, batches: &[u8]) -> Result<u32, PartitionError> {
        self.check(&turn.state)?;
        turn.state.check_in_sync()?;
        if turn.state.log()?.log_end_offset() != end {
            return Err(PartitionError::MirrorFenced);
        }
        let append = |log: &mut PartitionLog| log.append_as_follower(batches, self.epoch);
        let (state, appended, throttle_ms) = turn.write(batches.len(), self.writer(), append)?;
        if appended.as_ref().is_err_and(LogError::is_out_of_space) {
            state.disk.record_out_of_space();
        }
        self.partition.traffic.count_produced(&appended?, batches.len());
        Ok(throttle_ms)
    }

    /// Advances the log start offset to that of the source, but not past the high watermark.
    pub fn advance_log_start(&self, source_start: Offset) -> PendingWrite<()> {
        let leader = self.clone();
        PendingWrite::in_memory(&self.partition, move |partition, mut state| {
            leader.check(&state)?;
            let reason = LogStartReason::MirrorSourceStart(source_start);
            state.change_idle_log(|log| {
                log.increment_log_start_offset(source_start.min(log.high_watermark()), reason)
            })??;
            drop(state);
            partition.flush_queue.request_log_start_checkpoint();
            partition.waiting.wake(Event::Start);
            Ok(())
        })
    }

    /// Waits until the high watermark reaches `end`.
    pub async fn wait_for_commit(&self, end: Offset) -> Result<(), PartitionError> {
        loop {
            let wake = Wake::new();
            let _parked = self.partition.park(&wake, Events::OF_COMMIT);
            if self.log()?.high_watermark >= end {
                return Ok(());
            }
            wake.woken().await;
        }
    }

    /// Reads the first batch that ends at or after `offset`, committed or not. Returns no bytes if the offset is not on the
    /// local disk. Blocks on disk I/O.
    pub fn read_batch(&self, offset: Offset) -> Result<Vec<u8>, PartitionError> {
        let directory = self.lock()?.log()?.dir().to_owned();
        match self.partition.read(ReadRequest::new(offset, 1, Isolation::Replica)) {
            Ok(read) => Ok(read
                .region
                .map(|region| region.read(&directory))
                .transpose()?
                .unwrap_or_default()),
            Err(PartitionError::OffsetOutOfRange { .. } | PartitionError::OffsetMovedToTieredStorage { .. }) => {
                Ok(Vec::new())
            }
            Err(error) => Err(error),
        }
    }

    fn lock(&self) -> Result<StateGuard<'_>, PartitionError> {
        let state = self.partition.state.lock();
        self.check(&state).map(|()| state)
    }

    fn check(&self, state: &ReplicaState) -> Result<(), PartitionError> {
        state.check_role(ReadFrom::Leader, self.epoch)?;
        if state.config.mirror_state == Some(self.state) && !state.slot.has_deferred_changes() {
            Ok(())
        } else {
            Err(PartitionError::MirrorFenced)
        }
    }

    /// The abort markers of a cutover may use the disk's reserve.
    fn writer(&self) -> Writer {
        if self.state.is_active() {
            Writer::Producer
        } else {
            Writer::Node
        }
    }
}

/// Acknowledges the marker of a local transaction without writing it, because it would take an offset of the source.
///
/// A producer can add a mirror partition to its transaction before its records are rejected, and an error would keep the
/// coordinator from ever completing that transaction. A marker that would end a mirrored transaction is rejected.
pub(super) fn skip_marker(state: &ReplicaState, header: &BatchHeader) -> Result<AppendResult, PartitionError> {
    let log = state.idle_log()?;
    let open = open_transactions(log);
    if !header.is_control() || open.iter().any(|producer| producer.producer_id == header.producer_id()) {
        return Err(PartitionError::ReadOnlyMirror);
    }
    let info = AppendInfo {
        first_offset: log.high_watermark(),
        last_offset: log.high_watermark() - 1,
        max_timestamp: Timestamp::NONE,
        log_append_time: None,
        log_start_offset: log.log_start_offset(),
        is_duplicate: true,
        is_converted: false,
    };
    Ok(state.append_result(info, state.role.epoch(), 0))
}

fn open_transactions(log: &PartitionLog) -> Vec<ActiveProducer> {
    if log.producers().first_undecided_offset().is_none() {
        return Vec::new();
    }
    let mut producers = log.producers().describe();
    producers.retain(|producer| producer.current_txn_start_offset.is_some());
    producers
}
