//! The task that follows `_schemas`, and detects that the topic has lost records.
//!
//! A load builds a private state and publishes it at the high watermark. After that, a missing offset means that compaction
//! has overtaken the reader and may have removed a tombstone, so the reader loads the topic again.

use std::sync::Arc;
use std::time::Duration;

use klamm_client::{ClientError, EARLIEST_TIMESTAMP, fetched_bytes};
use klamm_io::{Backoff, LogRateLimiter, Monotonic};
use klamm_records::{Batch, BatchError, Batches};
use klamm_types::{ErrorCode, Uuid};

use crate::cluster::{Cluster, Leader};
use crate::replay::{Replay, Tail};
use crate::store::Store;
use crate::{RegistryParts, StoreError, topic};

pub(crate) struct Reader {
    store: Arc<Store>,
    cluster: Cluster,
    accepted_start_offset: i64,
    load: Option<Load>,
}

struct Load {
    replay: Replay,
    started_at: Monotonic,
    /// The time that the load may take even if it exceeds `delete.retention.ms`. It doubles with each restart, so that a
    /// very short retention cannot prevent loading.
    time_allowed: Duration,
}

impl Reader {
    pub(crate) fn new(parts: &RegistryParts, store: Arc<Store>) -> Self {
        Self {
            store,
            cluster: Cluster::new(parts, "reader"),
            accepted_start_offset: parts.accepted_start_offset,
            load: None,
        }
    }

    pub(crate) async fn run(mut self) {
        let metadata = self.cluster.metadata.clone();
        let name = self.cluster.topic.clone();
        loop {
            let leader = topic::find_leader(&metadata.load().image, &name);
            tokio::select! {
                biased;
                () = metadata.wait_for(|published| topic::find_leader(&published.image, &name) != leader) => {}
                loss = self.follow(leader) => {
                    self.load = None;
                    self.store.report_loss(loss);
                    self.store.wait_for_recovery().await;
                }
            }
        }
    }

    /// Reads from one leader. Returns only if the log no longer continues the state. Cancel safe.
    async fn follow(&mut self, leader: Option<Leader>) -> StoreError {
        let topic_id = leader.map(|leader| leader.topic_id);
        let is_other_topic = self.tail().topic_id != topic_id;
        if is_other_topic && self.has_values() {
            return StoreError::Deleted;
        }
        let Some(leader) = leader else {
            self.load = None;
            self.store.replace(Replay::new(None, self.store.writer)).await;
            return std::future::pending().await;
        };
        if is_other_topic {
            self.start_load(leader.topic_id, 0);
        }
        let backoff = Backoff::new(&self.store.io, Duration::from_millis(10), Duration::from_secs(1));
        let warnings = LogRateLimiter::new();
        let mut failures: u32 = 0;
        loop {
            match self.fetch(leader).await {
                Ok(()) => failures = 0,
                Err(loss @ StoreError::Truncated(_)) => return loss,
                Err(error) => {
                    let is_persistent = !error.is_transient() || failures >= SILENT_FAILURES_MAX;
                    if is_persistent && warnings.is_due(self.store.io.clock.monotonic()) {
                        tracing::warn!(%error, leader = %leader.id, "cannot read new schemas; retrying");
                    }
                    klamm_io::time::sleep(backoff.delay_after(failures)).await;
                    failures = failures.saturating_add(1);
                }
            }
        }
    }

    async fn fetch(&mut self, leader: Leader) -> Result<(), StoreError> {
        let tail = self.tail();
        let data = topic::fetch(&self.cluster, leader, &tail).await?;
        if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE.0 {
            let start = topic::list_offset(&self.cluster, leader, EARLIEST_TIMESTAMP).await?;
            // A state that has seen the deleted records is kept, because it is their last copy.
            let has_state = self.store.read(|replay| replay.has_values);
            if self.detect_expiry(start) && has_state || start <= tail.end_offset {
                return Err(StoreError::Truncated(tail.end_offset));
            }
            self.start_load(leader.topic_id, start);
            return Ok(());
        }
        ClientError::check(data.error_code, None)?;
        self.detect_expiry(data.log_start_offset);
        if (0..tail.end_offset).contains(&data.diverging_epoch.end_offset) {
            return Err(StoreError::Truncated(tail.end_offset));
        }
        // A replica that copied a compacted log does not know the epochs whose batches were all removed.
        let is_epoch_missing = data.diverging_epoch.end_offset >= 0;
        let batches = parse_batches(fetched_bytes(&data), tail.end_offset).map_err(|error| ClientError::Records {
            topic: self.cluster.topic.clone(),
            partition: topic::PARTITION.0,
            reason: error.to_string(),
        })?;
        if is_epoch_missing || has_gap(&batches, tail.end_offset) && self.may_miss_tombstones(leader).await? {
            tracing::info!(
                offset = tail.end_offset,
                "compaction overtook the schema registry; reloading its topic"
            );
            self.start_load(leader.topic_id, 0);
        } else if self.load.is_some() {
            self.continue_load(&batches, leader, data.high_watermark).await;
        } else if !batches.is_empty() || tail.verified_epoch != leader.epoch {
            self.store.apply(&batches, leader.epoch).await;
        }
        Ok(())
    }

    /// Reports a loss if retention or DeleteRecords has advanced the log start offset, which compaction never does.
    fn detect_expiry(&self, start_offset: i64) -> bool {
        let is_expired = start_offset > self.accepted_start_offset;
        if is_expired {
            self.store.report_loss(StoreError::Expired(start_offset));
        }
        is_expired
    }

    /// Returns whether compaction may have removed the tombstone of a record that was already applied.
    async fn may_miss_tombstones(&self, leader: Leader) -> Result<bool, StoreError> {
        let Some(load) = &self.load else { return Ok(true) };
        let elapsed = self.store.io.clock.monotonic().since(load.started_at);
        let is_slow = load.replay.has_values && elapsed > load.time_allowed;
        Ok(is_slow && elapsed > topic::describe(&self.cluster, leader).await?.tombstone_retention)
    }

    fn start_load(&mut self, topic_id: Uuid, start_offset: i64) {
        let mut replay = Replay::new(Some(topic_id), self.store.writer);
        replay.tail.end_offset = start_offset;
        replay.tail.has_gaps = start_offset > 0;
        self.load = Some(Load {
            replay,
            started_at: self.store.io.clock.monotonic(),
            time_allowed: self
                .load
                .as_ref()
                .map_or(LOAD_TIME_MIN, |load| load.time_allowed.saturating_mul(2)),
        });
    }

    async fn continue_load(&mut self, batches: &[Batch<'_>], leader: Leader, high_watermark: i64) {
        let Some(Load { replay, .. }) = &mut self.load else {
            return;
        };
        for batch in batches {
            replay.apply(batch, &*self.store.io.clock);
        }
        replay.tail.verified_epoch = leader.epoch;
        // The high watermark of a new leader can be below the published state, which must never regress.
        let published = self.store.read(|replay| replay.tail);
        let regresses = published.topic_id == replay.tail.topic_id && replay.tail.end_offset < published.end_offset;
        if let Some(load) = self
            .load
            .take_if(|load| load.replay.tail.end_offset >= high_watermark && !regresses)
        {
            let versions = load.replay.state.statistics().versions;
            let elapsed = self.store.io.clock.monotonic().since(load.started_at);
            // If this is cancelled, the reader resumes from the published state and starts the load again.
            self.store.replace(load.replay).await;
            self.store.metrics.loads.add(1);
            tracing::info!(versions, ?elapsed, "loaded the schema registry");
        }
    }

    fn tail(&self) -> Tail {
        match &self.load {
            Some(load) => load.replay.tail,
            None => self.store.read(|replay| replay.tail),
        }
    }

    fn has_values(&self) -> bool {
        self.store.read(|replay| replay.has_values) || self.load.as_ref().is_some_and(|load| load.replay.has_values)
    }
}

/// Returns the complete batches that end after `offset`.
fn parse_batches(bytes: &[u8], offset: i64) -> Result<Vec<Batch<'_>>, BatchError> {
    let mut batches = Vec::new();
    for batch in Batches::new(bytes) {
        let batch = batch?;
        batch.verify_crc()?;
        if batch.next_offset().0 > offset {
            batches.push(batch);
        }
    }
    Ok(batches)
}

/// Returns whether compaction has removed a record between `offset` and the end of `batches`.
fn has_gap(batches: &[Batch<'_>], offset: i64) -> bool {
    let count: i64 = batches.iter().map(|batch| i64::from(batch.records_count())).sum();
    batches
        .last()
        .is_some_and(|last| offset.saturating_add(count) < last.next_offset().0)
}

const LOAD_TIME_MIN: Duration = Duration::from_millis(100);
/// The number of consecutive failures that a leader change explains.
const SILENT_FAILURES_MAX: u32 = 15;
