//! The read path for consumers and followers. A read never returns data beyond the reader's isolation level.

use std::sync::Arc;

use klamm_io::Blocking;
use klamm_log::{AbortedTxn, EpochEndOffset, FetchIsolation, FileRegion, LogSnapshot, ReadInfo, ReadStart};
use klamm_types::{LeaderEpoch, NodeId, Offset, Uuid};

use super::{LogSlot, Partition, PartitionError, ReplicaState, Role, StateGuard, tiered};
use crate::partition::remote_tier::{RemoteRead, RemoteRecords};

/// The upper limit of what a reader may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// Consumers read up to the high watermark.
    ReadUncommitted,
    /// Consumers that skip aborted transactions read up to the last stable offset.
    ReadCommitted,
    /// Followers read up to the log end offset.
    Replica,
}

/// The replicas that may serve a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadFrom {
    Leader,
    /// The leader or any follower may serve the read. A follower serves records up to its own high watermark (KIP-392).
    AnyReplica,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRequest {
    pub offset: Offset,
    /// The size limit. The first batch may exceed it if `min_one_message` is set.
    pub max_bytes: u32,
    pub min_one_message: bool,
    pub isolation: Isolation,
    pub from: ReadFrom,
    /// The current leader epoch according to the reader; -1 if not specified.
    pub leader_epoch: LeaderEpoch,
    /// The epoch of the reader's last record; -1 if not specified (KIP-595).
    pub last_fetched_epoch: LeaderEpoch,
}

impl ReadRequest {
    /// Creates a read from the leader that checks no epoch, and returns the first batch even if it exceeds `max_bytes`.
    pub fn new(offset: Offset, max_bytes: u32, isolation: Isolation) -> Self {
        Self {
            offset,
            max_bytes,
            min_one_message: true,
            isolation,
            from: ReadFrom::Leader,
            leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
        }
    }
}

/// The result of a read, with the partition's offsets.
#[derive(Debug, Default)]
pub struct Read {
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub log_start_offset: Offset,
    pub leader_epoch: LeaderEpoch,
    /// The log directory that held the partition at the time of the read.
    pub directory_id: Uuid,
    /// The location of the records; `None` if none are visible yet or the first batch does not fit.
    pub region: Option<FileRegion>,
    /// The number of bytes that count toward a fetch's minimum size. If a batch exceeds the size limit, its bytes up to the
    /// limit count too. Otherwise the fetch would wait for more data even though its response has no space for more.
    pub available_bytes: u32,
    /// Whether later segments hold more data, which a single read does not reach. As in Kafka, such a fetch does not
    /// wait for its minimum size, because new appends would not add to its response.
    pub has_later_segments: bool,
    /// The aborted transactions within the region; `None` unless the isolation is [`Isolation::ReadCommitted`].
    pub aborted: Option<Vec<AbortedTxn>>,
    /// The epoch at whose end the reader's log diverges. The reader gets no records and must truncate first.
    pub diverging: Option<EpochEndOffset>,
    /// The preferred read replica. If it is set, the reader gets no records here.
    pub preferred_replica: Option<NodeId>,
    /// How long a fetch without other records should wait for a download from remote storage; 0 if none is pending.
    pub remote_wait_ms: u32,
}

/// The outcome of one attempt to read.
enum ReadStep {
    Done(Read),
    /// The log's files changed during the attempt.
    Retry,
    /// No record exists before this offset.
    ContinueAt(Offset),
}

impl Partition {
    /// Returns the partition's offsets without records, for a throttled follower. Divergence is still reported, or the
    /// follower would treat records that it must truncate as committed.
    pub fn read_offsets(&self, request: &ReadRequest) -> Result<Read, PartitionError> {
        let state = self.state.lock().require_role(ReadFrom::Leader, request.leader_epoch)?;
        let log = state.log()?;
        let diverging = diverging(log, request)?;
        if diverging.is_none() {
            check_range(log, request.offset)?;
        }
        Ok(Read {
            diverging,
            ..Read::without_records(log, &state)
        })
    }

    /// Chooses a preferred read replica for a consumer among `near`, the brokers that are close to the consumer (KIP-392).
    /// Returns `None` if the consumer should read from this broker or receive an error.
    pub fn redirect(&self, request: &ReadRequest, near: &[NodeId]) -> Option<Read> {
        if near.is_empty() {
            return None;
        }
        let state = self
            .state
            .lock()
            .require_role(request.from, request.leader_epoch)
            .ok()?;
        let replica = state.role.leader().ok()?.replica_to_read(request.offset, near)?;
        let log = state.log().ok()?;
        Some(Read {
            preferred_replica: Some(replica),
            ..Read::without_records(log, &state)
        })
    }

    /// Returns whether a read at `offset` searches segments whose indexes and batch headers may have to be
    /// loaded from disk or even rebuilt.
    pub fn is_cold(&self, offset: Offset, isolation: Isolation) -> bool {
        let log = self.readable_log(offset);
        log.is_some_and(|log| log.reader().is_read_cold(offset, isolation.upper_limit()))
    }

    /// Like [`Self::is_cold`], for a sequential reader: a sealed segment counts as cold only until its first search.
    pub fn is_unsearched(&self, offset: Offset) -> bool {
        let log = self.readable_log(offset);
        log.is_some_and(|log| log.segments().needs_index_load(offset) || log.reader().is_cold_in_active_segment(offset))
    }

    /// Returns the snapshot if a read at `offset` may access its files.
    fn readable_log(&self, offset: Offset) -> Option<Arc<LogSnapshot>> {
        let state = self.state.lock();
        let is_readable = |log: &&Arc<LogSnapshot>| offset < log.log_end_offset() && !state.slot.is_truncating();
        state.log.as_ref().filter(is_readable).cloned()
    }

    /// Returns how many bytes a consumer could read at `offset`, up to `max_bytes`, or 0 if the read would fail.
    pub fn visible_bytes(&self, offset: Offset, max_bytes: u32, isolation: Isolation) -> usize {
        let read = self.read(ReadRequest::new(offset, max_bytes, isolation));
        read.map_or(0, |read| read.available_bytes as usize)
    }

    /// Locates the requested records without reading them. The bytes go directly from the page cache to the socket.
    ///
    /// Waits for no write, and continues during a segment swap. A follower that is truncating its log returns an error.
    pub fn read(&self, request: ReadRequest) -> Result<Read, PartitionError> {
        self.read_snapshot(request, None)
    }

    /// Like [`Self::read`], but waits for a truncation or for the start of the leader epoch instead of failing.
    pub fn read_blocking(&self, blocking: Blocking, request: ReadRequest) -> Result<Read, PartitionError> {
        self.read_snapshot(request, Some(blocking))
    }

    /// Locks the state once the snapshot describes the log's files and its leader epoch.
    pub(super) fn wait_for_valid_snapshot(&self, blocking: Blocking) -> StateGuard<'_> {
        let mut state = self.state.lock();
        if state.slot.is_truncating() || state.slot.awaits_epoch_start() {
            LogSlot::wait(blocking, &mut state, &self.log_returned);
        }
        state
    }

    fn read_snapshot(&self, mut request: ReadRequest, blocking: Option<Blocking>) -> Result<Read, PartitionError> {
        loop {
            let state = match blocking {
                Some(blocking) => self.wait_for_valid_snapshot(blocking),
                None => self.state.lock(),
            };
            let state = state.require_role(request.from, request.leader_epoch)?;
            if let Role::Follower(follower) = &state.role
                && request.isolation != Isolation::Replica
            {
                follower.record_consumer_read();
            }
            let log = state.log()?;
            let diverging = diverging(log, &request)?;
            let read = Read {
                diverging,
                ..Read::without_records(log, &state)
            };
            if diverging.is_some() {
                return Ok(read);
            }
            check_range(log, request.offset)?;
            let step = if request.offset < log.local_start_offset() {
                self.read_remote(state, read, &request)?
            } else if request.offset >= state.visible_end(request.isolation)? {
                return Ok(read.with_records(ReadInfo::default(), request.isolation));
            } else {
                match (self.read_local(state, read, &request), blocking) {
                    // A rewrite has renamed a file, so read again after it.
                    (Err(PartitionError::NotLeader), Some(blocking)) => {
                        drop(self.wait_for_log(blocking));
                        ReadStep::Retry
                    }
                    (step, _) => step?,
                }
            };
            match step {
                ReadStep::Done(read) => return Ok(read),
                ReadStep::Retry => {}
                ReadStep::ContinueAt(offset) => {
                    (request.offset, request.last_fetched_epoch) = (offset, LeaderEpoch::NONE)
                }
            }
        }
    }

    /// Locates records in the segment files, without the lock.
    fn read_local(
        &self,
        state: StateGuard<'_>,
        mut read: Read,
        request: &ReadRequest,
    ) -> Result<ReadStep, PartitionError> {
        let (log, rewrites) = state.start_search()?;
        let upper = request.isolation.upper_limit();
        let reader = log.reader();
        read.has_later_segments = reader.has_visible_later_segment(request.offset, upper);
        let start = reader.start_read(request.offset, request.max_bytes, upper, request.min_one_message);
        // Release the snapshot early, because a write must copy a snapshot that a reader holds.
        drop(log);
        let found = match start {
            Ok(ReadStart::Found(info)) => return Ok(ReadStep::Done(read.with_records(info, request.isolation))),
            Ok(ReadStart::Search(search)) => search.run().map(|info| info.ok_or(search.next_offset())),
            Err(error) => Err(error),
        };
        let state = self.state.lock();
        // If local retention has deleted the segment, its records are still in remote storage.
        let is_deleted = found.is_err()
            && state
                .log()
                .ok()
                .is_none_or(|log| request.offset < log.local_start_offset());
        if is_deleted || !state.finish_search(rewrites, found.is_err())? {
            return Ok(ReadStep::Retry);
        }
        drop(state);
        Ok(match found? {
            Ok(info) => ReadStep::Done(read.with_records(info, request.isolation)),
            Err(next_offset) => ReadStep::ContinueAt(next_offset),
        })
    }

    /// Reads an offset that is only in remote storage. Returns no records until they are downloaded.
    fn read_remote(
        &self,
        state: StateGuard<'_>,
        mut read: Read,
        request: &ReadRequest,
    ) -> Result<ReadStep, PartitionError> {
        let log = state.log()?;
        let start = log.log_start_offset();
        let end = log.log_end_offset();
        if request.isolation == Isolation::Replica {
            return Err(PartitionError::OffsetMovedToTieredStorage {
                log_start_offset: start,
            });
        }
        let remote = RemoteRead {
            partition: tiered::id_of(self),
            offset: request.offset,
            visible: start..state.visible_end(request.isolation)?,
            epochs: log.epochs().entries().to_vec(),
            leader_epoch: read.leader_epoch,
            max_bytes: request.max_bytes,
            min_one_message: request.min_one_message,
            is_read_committed: request.isolation == Isolation::ReadCommitted,
        };
        // A derived producer state may lack aborted transactions.
        if remote.visible.end <= request.offset || (remote.is_read_committed && log.status().has_derived_producers) {
            return Ok(ReadStep::Done(read));
        }
        let tier = tiered::remote_tier(&state)?;
        drop(state);
        match tier.read(&remote)? {
            RemoteRecords::Found(region, aborted) => {
                (read.available_bytes, read.has_later_segments) = (region.len, true);
                (read.region, read.aborted) = (Some(region), remote.is_read_committed.then_some(aborted));
            }
            RemoteRecords::TooLarge => read.available_bytes = request.max_bytes,
            RemoteRecords::Pending { wait_ms } => read.remote_wait_ms = wait_ms,
            RemoteRecords::ContinueAt(offset) => return Ok(ReadStep::ContinueAt(offset)),
            RemoteRecords::Missing => {
                let requested = request.offset;
                return Err(PartitionError::OffsetOutOfRange { requested, start, end });
            }
        }
        Ok(ReadStep::Done(read))
    }

    /// Returns whether this log contains everything in the reader's log. Blocks during a truncation.
    pub(crate) fn contains_log_of(&self, blocking: Blocking, request: &ReadRequest) -> bool {
        let state = self.wait_for_valid_snapshot(blocking);
        let log = state.log.as_ref();
        log.is_some_and(|log| matches!(diverging(log, request), Ok(None)))
    }
}

fn check_range(log: &LogSnapshot, requested: Offset) -> Result<(), PartitionError> {
    let start = log.log_start_offset();
    let end = log.log_end_offset();
    if (start..=end).contains(&requested) {
        Ok(())
    } else {
        Err(PartitionError::OffsetOutOfRange { requested, start, end })
    }
}

/// Returns the point where the reader's log diverges from this one, if any. Fails if the log does not know the epoch.
pub(super) fn diverging(log: &LogSnapshot, request: &ReadRequest) -> Result<Option<EpochEndOffset>, PartitionError> {
    let epoch = request.last_fetched_epoch;
    if epoch < LeaderEpoch(0) {
        return Ok(None);
    }
    let start = log.log_start_offset();
    let end = log.log_end_offset();
    let unknown = PartitionError::OffsetOutOfRange {
        requested: request.offset,
        start,
        end,
    };
    let known = log.end_offset_for_epoch(epoch).ok_or(unknown)?;
    let diverges = known.epoch < epoch || known.end_offset < request.offset;
    Ok(diverges.then_some(known))
}

impl Isolation {
    fn upper_limit(self) -> FetchIsolation {
        match self {
            Self::ReadUncommitted => FetchIsolation::HighWatermark,
            Self::ReadCommitted => FetchIsolation::LastStable,
            Self::Replica => FetchIsolation::LogEnd,
        }
    }
}

impl Read {
    /// Creates a result with the partition's offsets and no records.
    fn without_records(log: &LogSnapshot, state: &ReplicaState) -> Self {
        Self {
            high_watermark: log.high_watermark(),
            last_stable_offset: log.status().last_stable_offset,
            log_start_offset: log.log_start_offset(),
            leader_epoch: state.role.epoch(),
            directory_id: state.disk.directory_id(),
            ..Self::default()
        }
    }

    fn with_records(mut self, info: ReadInfo, isolation: Isolation) -> Self {
        self.available_bytes = info.region.as_ref().map_or(0, |region| region.len);
        // Return no records if the first batch is incomplete, because the Java consumer fails on a response that has bytes
        // but no complete batch. The next fetch starts with this batch.
        let is_incomplete = info.is_first_incomplete && self.available_bytes > 0;
        self.region = info.region.filter(|_| !is_incomplete);
        self.aborted = (isolation == Isolation::ReadCommitted && !is_incomplete).then_some(info.aborted);
        self
    }

    pub fn size_bytes(&self) -> usize {
        self.region.as_ref().map_or(0, |region| region.len as usize)
    }
}
