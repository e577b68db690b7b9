//! Reconciles followers that have fetched past a compaction gap, before they can rejoin the ISR (decision 29).
//!
//! A leader adds a follower to the ISR when it fetches at the end of the committed records. Until its log is reconciled, a
//! follower therefore fetches only below that offset: the fetcher copies new records as they are committed, and a task of
//! this module reads the earlier ones again.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::{Connection, fetch_partition, fetch_topic, fetched_bytes};
use klamm_config::keys;
use klamm_io::{Blocking, LogRateLimiter, Monotonic, Tasks, time};
use klamm_log::{CleanedSegment, LogConfig, LogError, Reconciliation, ReconciliationStep};
use klamm_protocol::messages::fetch_request::{FetchPartition, FetchRequest};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionId, Uuid};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::Fetchers;
use super::leader_offsets::LeaderOffsets;
use super::set_aside::SetAsideKind;
use crate::maintenance::Cleaner;
use crate::partition::{FetchPosition, FetcherKind, Partition};

#[derive(Debug)]
pub(super) struct Reconciler {
    cleaner: Arc<Cleaner>,
    /// The partitions that have a task, which runs one attempt.
    active: Mutex<BTreeSet<(Uuid, PartitionId)>>,
    permits: Semaphore,
    failure_logs: LogRateLimiter,
}

/// One attempt to reconcile a follower with its leader in one leader epoch.
struct Attempt<'a> {
    fetchers: &'a Arc<Fetchers>,
    partition: &'a Arc<Partition>,
    leader: NodeId,
    leader_epoch: LeaderEpoch,
    connection: Connection,
    /// The offset below which the leader's records are known to be committed.
    committed: Offset,
    /// The time and the log's configuration before the last fetch that returned the leader's high watermark.
    last_fetch: Option<(Monotonic, Arc<LogConfig>)>,
}

enum AttemptError {
    /// The log has changed, or has to fetch first.
    Outdated,
    /// A compaction, a repair or a move is using the log.
    Busy,
    Leader(String),
    Log(LogError),
}

impl Reconciler {
    pub(super) fn new(cleaner: &Arc<Cleaner>) -> Self {
        Self {
            cleaner: cleaner.clone(),
            active: Mutex::default(),
            permits: Semaphore::new(ATTEMPTS_MAX),
            failure_logs: LogRateLimiter::new(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.active.lock().len()
    }

    /// Returns `true` if the partition has no task, in which case the caller must spawn [`Self::run`].
    pub(super) fn register(&self, partition: &Partition) -> bool {
        self.active.lock().insert(key(partition))
    }

    pub(super) async fn run(fetchers: Arc<Fetchers>, partition: Arc<Partition>, scope: Tasks) {
        let reconciler = &fetchers.reconciler;
        tokio::select! {
            biased;
            () = scope.cancelled() => {}
            () = reconciler.attempt_and_back_off(&fetchers, &partition) => {}
        }
        reconciler.active.lock().remove(&key(&partition));
    }

    async fn attempt_and_back_off(&self, fetchers: &Arc<Fetchers>, partition: &Arc<Partition>) {
        let permit = self.permits.acquire().await;
        let result = Attempt::run(fetchers, partition).await;
        drop(permit);
        let reason = match result {
            Ok(()) | Err(AttemptError::Outdated) => return,
            Err(AttemptError::Busy) => return time::sleep(RETRY_BACKOFF).await,
            Err(AttemptError::Leader(reason)) => reason,
            // Only the replacement of a segment could not be written, so the log is unchanged.
            Err(AttemptError::Log(error)) if error.is_shortage() => error.to_string(),
            Err(AttemptError::Log(error)) => {
                fetchers.failures.log_failed(partition, &error);
                error.to_string()
            }
        };
        if self.failure_logs.is_due(fetchers.context.io.clock.monotonic()) {
            tracing::warn!(
                partition = %partition.name(), reason,
                "cannot reconcile the compacted log with the leader's; the replica stays out of the ISR and retries"
            );
        }
        time::sleep(RETRY_BACKOFF).await;
    }
}

impl<'a> Attempt<'a> {
    async fn run(fetchers: &'a Arc<Fetchers>, partition: &'a Arc<Partition>) -> Result<(), AttemptError> {
        let leader = partition.followed().ok_or(AttemptError::Outdated)?;
        let position = partition.fetch_position(leader).ok_or(AttemptError::Outdated)?;
        let connection = fetchers.cluster.connect(leader, "reconciler").await;
        let mut attempt = Self {
            fetchers,
            partition,
            leader,
            leader_epoch: position.leader_epoch,
            connection: connection.map_err(AttemptError::Leader)?,
            committed: Offset::ZERO,
            last_fetch: None,
        };
        let committed = attempt.query_committed_offsets(position).await?;
        attempt.catch_up(START_WAIT).await?;
        let cleaner = &fetchers.reconciler.cleaner;
        let claim = cleaner.claim_log(partition).filter(|_| !cleaner.is_moving(partition));
        let _claim = claim.ok_or(AttemptError::Busy)?;
        let start = move |blocking, partition: &Partition| {
            partition.with_log(blocking, |log| Reconciliation::start(log, committed))
        };
        let pass = Arc::new(Mutex::new(attempt.on_disk(start).await?));
        partition.queue_flush_if_needed();
        let result = attempt.compare(&pass).await;
        if result.is_err() {
            attempt.on_disk(move |_, _| Some(pass.lock().abandon())).await?;
        }
        result
    }

    fn leader_offsets(&self) -> LeaderOffsets<'_> {
        LeaderOffsets {
            connection: Some(&self.connection),
            node_id: self.fetchers.context.node_id,
            partition: self.partition,
            leader_epoch: self.leader_epoch,
        }
    }

    /// Returns the committed offsets on the leader's disk. Fails if the follower must truncate its log first.
    async fn query_committed_offsets(&mut self, position: FetchPosition) -> Result<Range<Offset>, AttemptError> {
        let offsets = self.leader_offsets();
        if offsets.diverges_from(position).await.ok_or_else(unknown_offsets)? {
            // The leader does not count a fetch that diverges.
            self.partition
                .allow_fetches_below(self.leader, position, position.offset + 1);
            return Err(AttemptError::Outdated);
        }
        let start = offsets.local_start().await.ok_or_else(unknown_offsets)?;
        // A new leader's high watermark can be too low, but a follower must also reach the start of its epoch.
        self.committed = offsets.epoch_start().await.ok_or_else(unknown_offsets)?.max(start);
        if start <= position.offset {
            self.fetch(start, 1).await?;
        }
        Ok(start..self.committed)
    }

    async fn compare(&mut self, pass: &Arc<Mutex<Reconciliation>>) -> Result<(), AttemptError> {
        let is_reported = self.leader_offsets().reports_compaction().await;
        if !is_reported.ok_or_else(unknown_offsets)? && !self.partition.was_compacted() {
            // The leader has lost a segment, and this replica may have the only copy of its records.
            pass.lock().skip_comparison();
        }
        let clock = self.fetchers.context.io.clock.clone();
        let mut caught_up_at = clock.monotonic();
        loop {
            // The comparison can use up a throttle, and would restart once the fetcher lags too far.
            if clock.monotonic().since(caught_up_at) >= CATCH_UP_INTERVAL {
                self.catch_up(PROGRESS_WAIT).await?;
                caught_up_at = clock.monotonic();
            }
            let shared = pass.clone();
            let advance = move |blocking, partition: &Partition| {
                let mut pass = shared.lock();
                let is_current = partition.read_log(blocking, |log| pass.is_current(log))?;
                is_current.then(|| pass.advance(CHUNK_BYTES))
            };
            match self.on_disk(advance).await? {
                ReconciliationStep::Progress => {}
                ReconciliationStep::Fetch(offset) => {
                    let records = self.fetch_within_throttles(offset).await?;
                    pass.lock().set_leader_batches(records);
                }
                ReconciliationStep::Replace(segment) => self.replace(segment).await?,
                ReconciliationStep::Finished => break,
            }
        }
        let shared = pass.clone();
        let finish =
            move |blocking, partition: &Partition| partition.with_log(blocking, |log| shared.lock().finish(log));
        let is_complete = self.on_disk(finish).await?;
        let removed_records = pass.lock().removed_records();
        tracing::info!(
            partition = %self.partition.name(), leader = %self.leader, removed_records, is_complete,
            "removed the records that the leader has compacted, because their tombstones or markers may have been missed"
        );
        if is_complete {
            self.review_removed_batches().await
        } else {
            Ok(())
        }
    }

    /// Deletes the copies of the removed records that are proven obsolete. The follower can join the ISR in the meantime.
    async fn review_removed_batches(&self) -> Result<(), AttemptError> {
        let Some(mut review) = self
            .on_disk(|blocking, partition| partition.with_log(blocking, Reconciliation::start_review))
            .await?
        else {
            return Ok(());
        };
        self.partition.queue_flush_if_needed();
        let mut has_more = true;
        while has_more {
            let advance = move |_, partition: &Partition| {
                partition
                    .is_online()
                    .then(|| review.advance().map(|has_more| (review, has_more)))
            };
            (review, has_more) = self.on_disk(advance).await?;
        }
        let set_aside = self.fetchers.set_aside.clone();
        let kind = if review.is_compacted() {
            SetAsideKind::Reconciled
        } else {
            SetAsideKind::Committed
        };
        let adopt = move |_, partition: &Partition| {
            for file in review.kept_files() {
                set_aside.adopt(partition, file, kind);
            }
            Some(Ok(()))
        };
        self.on_disk(adopt).await
    }

    /// Swaps a segment into the log once the records that supersede the removed ones are durable in it.
    async fn replace(&self, segment: CleanedSegment) -> Result<(), AttemptError> {
        let has_caught_up = self.catch_up(PROGRESS_WAIT).await.is_ok();
        let cleaner = self.fetchers.reconciler.cleaner.clone();
        let committed = self.committed;
        let replace = move |blocking, partition: &Partition| {
            let is_durable = has_caught_up
                && cleaner.prepare_removal(blocking, partition)
                && partition.read_log(blocking, |log| log.recovery_point() >= committed) == Some(true);
            Some(if is_durable {
                partition.replace_segments(blocking, segment)
            } else {
                segment.discard().map(|()| false)
            })
        };
        self.on_disk(replace).await?.then_some(()).ok_or(AttemptError::Busy)
    }

    /// Waits until the fetcher has copied the records that are known to be committed.
    async fn catch_up(&self, timeout: Duration) -> Result<(), AttemptError> {
        let caught_up = async {
            while self.release_fetcher()?.offset < self.committed {
                time::sleep(POLL_INTERVAL).await;
            }
            if let Some((sent_at, config)) = &self.last_fetch {
                self.partition.record_caught_up(self.leader_epoch, *sent_at, config);
            }
            Ok(())
        };
        time::timeout(timeout, caught_up)
            .await
            .unwrap_or(Err(AttemptError::Outdated))
    }

    /// Lets the fetcher copy the records that are known to be committed, and returns its position.
    fn release_fetcher(&self) -> Result<FetchPosition, AttemptError> {
        let position = self.partition.fetch_position(self.leader);
        let position = position.filter(|position| position.leader_epoch == self.leader_epoch);
        let position = position.ok_or(AttemptError::Outdated)?;
        self.partition
            .allow_fetches_below(self.leader, position, self.committed);
        Ok(position)
    }

    async fn fetch_within_throttles(&mut self, offset: Offset) -> Result<Vec<u8>, AttemptError> {
        let Fetchers { context, throttles, .. } = &**self.fetchers;
        let deadline = context.io.clock.monotonic().plus(PROGRESS_WAIT);
        loop {
            let now = context.io.clock.monotonic();
            let is_throttled = throttles.follower.is_throttled(self.partition.name());
            if !(is_throttled && throttles.follower.is_exceeded(now)) || now >= deadline {
                let records = self
                    .fetch(offset, context.config().get(keys::REPLICA_FETCH_MAX_BYTES))
                    .await?;
                if !records.is_empty() {
                    return Ok(records);
                }
            }
            if now >= deadline {
                return Err(AttemptError::Leader(format!(
                    "the leader returns no records at offset {offset}"
                )));
            }
            time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the leader's batches from `offset` on, or none if the leader throttles this replica.
    async fn fetch(&mut self, offset: Offset, max_bytes: i32) -> Result<Vec<u8>, AttemptError> {
        let position = self.release_fetcher()?;
        // A leader takes the fetch offset as proof that the follower has all earlier records.
        if offset > position.offset {
            return Err(AttemptError::Outdated);
        }
        let name = self.partition.name();
        let identity = self.fetchers.replica_request(&self.connection);
        let wanted = FetchPartition {
            current_leader_epoch: self.leader_epoch.0,
            log_start_offset: position.log_start.0,
            ..fetch_partition(name.partition.0, offset.0, max_bytes)
        };
        let request = FetchRequest {
            max_bytes,
            topics: vec![fetch_topic(&name.topic, self.partition.topic_id(), vec![wanted])],
            ..identity.map_err(|failure| {
                failure
                    .message(self.leader)
                    .map_or(AttemptError::Busy, AttemptError::Leader)
            })?
        };
        let sent_at = self.fetchers.context.io.clock.monotonic();
        let config = self.partition.inspect(|log| log.config().clone());
        let response = self.connection.send(&request).await;
        let response = response.map_err(|error| AttemptError::Leader(error.to_string()))?;
        let data = response.responses.first().and_then(|topic| topic.partitions.first());
        let code = ErrorCode(data.map_or(response.error_code, |data| data.error_code));
        if code == ErrorCode::KAFKA_STORAGE_ERROR {
            return Err(AttemptError::Leader(format!(
                "the leader cannot read offset {offset} ({code}). If it logs that it cannot repair a corrupt segment, \
                 stop this broker and delete the partition's file reconciliation-required. The leader then repairs the segment \
                 from this replica, but deleted keys and aborted records may reappear"
            )));
        }
        let data = data.filter(|_| code == ErrorCode::NONE);
        let data = data.ok_or_else(|| AttemptError::Leader(code.to_string()))?;
        self.committed = self.committed.max(Offset(data.high_watermark));
        self.last_fetch = config.map(|config| (sent_at, config));
        self.release_fetcher()?;
        let records = fetched_bytes(data);
        self.fetchers
            .count_fetched(self.partition, FetcherKind::Regular, records.len() as u64);
        Ok(records.to_vec())
    }

    /// Runs `work` on a disk thread. It returns `None` if the log is offline or has changed.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(Blocking, &Partition) -> Option<Result<T, LogError>> + Send + 'static,
    ) -> Result<T, AttemptError> {
        let partition = self.partition.clone();
        match self
            .fetchers
            .context
            .run_on_disk_of(self.partition, move |blocking| work(blocking, &partition))
            .await
        {
            // Retention or a topic deletion has removed the file.
            Some(Err(error)) if error.is_missing_file() => Err(AttemptError::Busy),
            Some(result) => result.map_err(AttemptError::Log),
            None => Err(AttemptError::Outdated),
        }
    }
}

fn unknown_offsets() -> AttemptError {
    AttemptError::Leader("the leader does not report its offsets".to_owned())
}

fn key(partition: &Partition) -> (Uuid, PartitionId) {
    (partition.topic_id(), partition.name().partition)
}

/// The interval at which a fetcher and an attempt check each other's progress.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The number of concurrent attempts. Each has a connection and one fetch response in memory.
const ATTEMPTS_MAX: usize = 4;
const CHUNK_BYTES: u32 = 16 << 20;
/// An attempt yields to other partitions if its follower does not catch up in this time.
const START_WAIT: Duration = Duration::from_secs(2);
/// The longest wait for a throttle or for the fetcher during a comparison.
const PROGRESS_WAIT: Duration = Duration::from_secs(120);
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
