//! Copies records from a validated source leader, until any request or append fails.
//!
//! While the partition lags, its next fetch is in flight during each append. An offset is skipped only if the source has
//! returned a later batch for it, it precedes the start of the copy, or the source has deleted it and a gap is stored.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture, try_join};
use klamm_io::time;
use klamm_mirror::batch::FetchedBatches;
use klamm_mirror::{Definition, FailureKind, PartitionState};
use klamm_protocol::Records;
use klamm_types::Offset;

use super::interruption::{Interruption, Result};
use super::link::{BudgetedFetch, SourceLeader};
use super::local_copy::LocalCopy;
use super::session::Fetched;
use super::validation::{Position, Validation};

pub(super) struct Transfer<'a> {
    copy: &'a mut LocalCopy,
    source: &'a SourceLeader,
    definition: &'a Definition,
    position: Position,
    /// An estimate from the last response, which keeps a slightly lagging partition from reserving a large fetch.
    bytes_per_offset: u64,
    /// The number of consecutive responses without records although the source has more offsets.
    empty_responses: u32,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(
        copy: &'a mut LocalCopy,
        source: &'a SourceLeader,
        definition: &'a Definition,
        position: Position,
    ) -> Self {
        Self {
            copy,
            source,
            definition,
            position,
            bytes_per_offset: 1024,
            empty_responses: 0,
        }
    }

    pub(super) async fn run(mut self) -> Result<!> {
        if self.copy.end < self.position.source_end {
            self.copy.led.leader.check_writable()?;
        }
        // The first fetch checks the topic ID and the permission, even if there is nothing to copy.
        let mut prefetched = Some(self.catch_up().await?);
        loop {
            let fetched = match prefetched {
                Some(fetched) => fetched,
                None => (self.wait_for_change().await?, None),
            };
            prefetched = Box::pin(self.process(fetched)).await?;
        }
    }

    async fn wait_for_change(&self) -> Result<Fetched> {
        let retention_ms = self.copy.led.leader.log()?.tombstone_retention_ms;
        let status = &self.copy.led.status;
        status.lock().confirmed_at_ms = Some(self.source.link.session().confirmed_at_ms.clone());
        let fetched = tokio::select! {
            biased;
            fetched = self.source.wait_for_change(self.position.source_start, self.position.next) => fetched,
            never = self.store_idle_progress(retention_ms) => never,
        };
        let mut status = status.lock();
        status.lag = status.current_lag();
        status.confirmed_at_ms = None;
        Ok(fetched?)
    }

    /// Stores the progress of an idle compacted partition, so that a later leader does not count the idle time as lag.
    async fn store_idle_progress(&self, tombstone_retention_ms: Option<i64>) -> ! {
        let Some(retention_ms) = tombstone_retention_ms else {
            std::future::pending().await
        };
        let interval = Duration::from_millis(retention_ms.unsigned_abs() / 4);
        loop {
            time::sleep(interval.clamp(IDLE_PROGRESS_INTERVAL_MIN, IDLE_PROGRESS_INTERVAL_MAX)).await;
            let lag = self.copy.led.status.lock().current_lag();
            if let Some(lag) = lag {
                self.copy.queue_progress(&lag.progress_to_store());
            }
        }
    }

    fn catch_up(&self) -> BoxFuture<'a, Result<BudgetedFetch>> {
        let source = self.source;
        let next = self.position.next;
        let lag = (self.position.source_end - next).unsigned_abs();
        let wanted_bytes = lag.saturating_mul(2 * self.bytes_per_offset);
        // The source responds as soon as it has records. Older versions limit a remote read to this time.
        let wait_ms = if lag == 0 {
            0
        } else {
            FETCH_WAIT_MS << self.empty_responses
        };
        Box::pin(async move { Ok(source.catch_up(next, wanted_bytes, wait_ms).await?) })
    }

    /// Appends a response. Returns the next one if the partition still lags.
    async fn process(&mut self, (fetched, share): BudgetedFetch) -> Result<Option<BudgetedFetch>> {
        let requested = self.position;
        let batches = self.advance_position(&fetched).await?;
        let is_lagging = self.position.next < self.position.source_end;
        let previous_end = self.copy.end;
        let is_replicated = self.copy.led.leader.log()?.high_watermark >= previous_end;
        let prefetch = OptionFuture::from((is_lagging && is_replicated).then(|| self.catch_up()));
        // A failed prefetch must not cancel the append: the source may be lost, and these records with it.
        let prefetch = async move { Ok::<_, Interruption>(prefetch.await) };
        let append = async {
            if self.empty_responses == 0 {
                self.append(requested, batches).await?;
            }
            self.copy
                .observe_source(self.position.source_end, fetched.requested_at_ms);
            if !is_lagging {
                self.copy.led.status.lock().source_stable_offset = find_stable_offset(&fetched);
            }
            drop((fetched, share));
            Ok(())
        };
        let (prefetched, ()) = try_join(prefetch, append).await?;
        if is_lagging && !is_replicated {
            // Without this wait, a fast source would push the followers out of the ISR. It holds no share of the window, so
            // a stalled follower blocks no other partition.
            self.copy.wait_for_commit(previous_end).await?;
            return self.catch_up().await.map(Some);
        }
        prefetched.transpose()
    }

    /// Reads the batch headers of a response, and moves the position past its batches.
    async fn advance_position(&mut self, fetched: &Fetched) -> Result<FetchedBatches> {
        let Position { next, source_start, .. } = self.position;
        let bytes = match &fetched.data.records {
            Some(Records::Bytes(bytes)) => bytes.clone(),
            _ => Bytes::new(),
        };
        let batches = FetchedBatches::parse(&bytes, next)?;
        let high_watermark = Offset(fetched.data.high_watermark);
        let empty_responses = std::mem::take(&mut self.empty_responses);
        if !batches.bytes.is_empty() {
            self.check_topic_identity().await?;
            let offsets = (batches.next_offset - batches.first_offset).unsigned_abs();
            self.bytes_per_offset = (batches.bytes.len() as u64).div_ceil(offsets);
        } else if high_watermark < next {
            return Err(Interruption::Retry(
                "the source's high watermark has decreased".to_owned(),
            ));
        } else if high_watermark > next {
            // The source may be reading remote storage or swapping a segment, so only a later batch proves a hole.
            if empty_responses == EMPTY_RESPONSES_MAX {
                return Err(Interruption::no_records(next));
            }
            self.empty_responses = empty_responses + 1;
        }
        self.position.next = batches.next_offset;
        self.position.source_start = source_start.max(Offset(fetched.data.log_start_offset));
        self.position.source_end = high_watermark.max(batches.next_offset);
        Ok(batches)
    }

    /// Compares the last batch again if the topic could have been re-created between two fetches by name.
    async fn check_topic_identity(&mut self) -> Result<()> {
        if self.source.link.fetches_by_topic_id() || self.position.source_start >= self.copy.end {
            return Ok(());
        }
        let seen_at_ms = self.copy.lag().map_or(0, |lag| lag.progress().seen_at_ms);
        if seen_at_ms.abs_diff(self.copy.io.clock.wall().0) < RECREATION_MS_MIN {
            return Ok(());
        }
        let _turn = self.source.link.validations.acquire().await;
        let mut validation = Validation {
            copy: self.copy,
            source: self.source,
            definition: self.definition,
        };
        Box::pin(validation.compare_last_batch()).await
    }

    async fn append(&mut self, requested: Position, batches: FetchedBatches) -> Result<()> {
        self.check_continuity(&batches)?;
        if !requested.is_initial && self.copy.end < requested.next.min(batches.first_offset) {
            self.cross_gap(requested.next, batches.first_offset).await?;
        }
        if self.has_unexpected_holes(&batches)? {
            self.copy.store_gap(self.copy.end).await?;
        }
        if batches.has_holes {
            self.copy.store_holes().await?;
            let mut validation = Validation {
                copy: self.copy,
                source: self.source,
                definition: self.definition,
            };
            Box::pin(validation.check_open_transactions()).await?;
        }
        self.copy.store_epochs(&batches.epochs, batches.next_offset).await?;
        self.copy.append_source_batches(&batches.bytes).await?;
        self.copy.skip_to(batches.next_offset).await?;
        if std::mem::take(&mut self.position.is_initial) {
            self.copy.advance_log_start(requested.next).await?;
        }
        if self.copy.led.follows_log_start {
            self.copy.advance_log_start(self.position.source_start).await?;
        }
        let mut status = self.copy.led.status.lock();
        status.state = PartitionState::Mirroring;
        status.problem = None;
        status.failure = None;
        Ok(())
    }

    fn check_continuity(&self, batches: &FetchedBatches) -> Result<()> {
        let end = self.copy.end;
        let first_epoch = batches.epochs.first().map(|(epoch, _)| *epoch);
        let has_older_epoch = first_epoch.is_some() && first_epoch < self.copy.last_source_epoch();
        if batches.first_offset < end || (has_older_epoch && !self.source.link.fetches_by_topic_id()) {
            let message =
                format!("the source's batch at offset {end} does not follow the copy; it was truncated or re-created");
            return Err(Interruption::Fail(FailureKind::Diverged, message));
        }
        Ok(())
    }

    /// Returns whether a copy that was complete may have missed a tombstone or marker, and no gap shows this yet. Either it has
    /// lagged by more than `delete.retention.ms`, or the source's cleanup policy has changed since the last sync.
    fn has_unexpected_holes(&self, batches: &FetchedBatches) -> Result<bool> {
        if !batches.has_holes {
            return Ok(false);
        }
        let log = self.copy.led.leader.log()?;
        let Some(lag) = self.copy.lag().filter(|lag| lag.progress().caught_up_at_ms.is_some()) else {
            return Ok(false);
        };
        let is_unexpected = match log.tombstone_retention_ms {
            Some(retention_ms) => lag.lag_ms(self.copy.io.clock.wall().0) > retention_ms,
            // Formats v0 and v1 have no epochs, and their compressed batches always appear to have holes.
            None => !batches.epochs.is_empty(),
        };
        let (open_gaps, _) = self.copy.led.status.lock().split_gaps(log.start);
        Ok(is_unexpected && open_gaps.is_empty() && log.start < self.copy.end)
    }

    /// Stores the gap before `source_start`, and aborts the open transactions inside it, because their markers may be lost.
    async fn cross_gap(&mut self, source_start: Offset, first_batch: Offset) -> Result<()> {
        self.copy.store_gap(source_start).await?;
        let open = self.copy.led.mirrored_transactions()?;
        if self.copy.end + open.len() as i64 > source_start.min(first_batch) {
            let message = format!(
                "the source deleted the records before offset {source_start}, and the gap is too small for the abort markers \
                 of {} open transactions",
                open.len()
            );
            return Err(Interruption::Fail(FailureKind::Other, message));
        }
        self.copy.abort_transactions(&open).await
    }
}

/// Returns the offset before which no open transaction of the source starts. Kafka raises the last stable offset to the log
/// start even inside a transaction, and reads it after the high watermark, so only a value between the two proves this.
fn find_stable_offset(Fetched { data, .. }: &Fetched) -> Option<Offset> {
    let offset = data.last_stable_offset;
    (data.log_start_offset < offset && offset <= data.high_watermark).then_some(Offset(offset))
}

/// The wait of a lagging partition's fetch. It doubles with every empty response.
const FETCH_WAIT_MS: i32 = 500;
const IDLE_PROGRESS_INTERVAL_MIN: Duration = Duration::from_secs(10);
const IDLE_PROGRESS_INTERVAL_MAX: Duration = Duration::from_secs(3600);
const EMPTY_RESPONSES_MAX: u32 = 5;
/// The assumed minimum time to delete a topic, create it again, and fill it past the end of the copy.
const RECREATION_MS_MIN: u64 = 1100;
