//! The local side of a mirror partition: its log, and its history in `__klamm_mirror`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Io, time};
use klamm_log::ActiveProducer;
use klamm_mirror::batch::{InvalidBatch, ProducerIdMapping, Translator, abort_marker};
use klamm_mirror::divergence::LagTracker;
use klamm_mirror::{Failure, FailureKind, Gap, Progress, Record, RecordKey};
use klamm_records::Batches;
use klamm_types::{LeaderEpoch, Offset};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::interruption::{Interruption, Result};
use super::journal::Journal;
use super::session::PARTITION_BYTES_MAX;
use super::status::LedPartition;

pub(super) struct LocalCopy {
    pub(super) io: Arc<Io>,
    pub(super) led: Arc<LedPartition>,
    pub(super) journal: Arc<Journal>,
    mapping: Option<ProducerIdMapping>,
    append_turn: Arc<Semaphore>,
    /// The log end offset that the next append expects.
    pub(super) end: Offset,
    /// The stored failures that no later validation has refuted, by revision.
    pub(super) failures: BTreeMap<u32, Failure>,
    /// The log start offset that the topic's promotion has stored.
    pub(super) promoted_start: Option<Offset>,
    source_epochs: BTreeMap<i32, i64>,
    stored_progress: Option<Progress>,
    has_history: bool,
}

impl LocalCopy {
    pub(super) fn new(
        io: Arc<Io>,
        led: Arc<LedPartition>,
        journal: Arc<Journal>,
        mapping: Option<ProducerIdMapping>,
        append_turn: Arc<Semaphore>,
    ) -> Self {
        Self {
            io,
            led,
            journal,
            mapping,
            append_turn,
            end: Offset::UNKNOWN,
            failures: BTreeMap::new(),
            promoted_start: None,
            source_epochs: BTreeMap::new(),
            stored_progress: None,
            has_history: false,
        }
    }

    pub(super) fn translator(&self) -> Result<Translator> {
        let message = "the IDs of the two clusters have the same hash, so their producer IDs would collide";
        let mapping = self
            .mapping
            .ok_or_else(|| Interruption::Fail(FailureKind::Other, message.to_owned()))?;
        Ok(Translator {
            mapping,
            leader_epoch: self.led.leader.epoch,
        })
    }

    /// Stores the queued records and reads the history, unless the loaded one is current.
    pub(super) async fn load_history(&mut self) -> Result<()> {
        if self.has_history {
            return Ok(());
        }
        let history = self.journal.sync(self.led.key()).await?;
        let mut status = self.led.status.lock();
        // The history lacks a known gap if its topic was deleted.
        for gap in status.gaps.values() {
            if history
                .gaps
                .binary_search_by_key(&gap.start_offset, |stored| stored.start_offset)
                .is_err()
            {
                self.journal.queue(Record::gap(self.led.key(), gap));
            }
        }
        status
            .gaps
            .extend(history.gaps.iter().map(|gap| (gap.start_offset, *gap)));
        if status.has_holes && !history.has_holes {
            self.journal.queue(Record::holes(self.led.key()));
        }
        status.has_holes |= history.has_holes;
        if status.may_lack_marker && !history.may_lack_marker {
            self.journal.queue(Record::marker_hole(self.led.key()));
        }
        status.may_lack_marker |= history.may_lack_marker;
        status.lag = status.lag.or(history.progress.map(LagTracker::new));
        status.acknowledged_offset = status.acknowledged_offset.max(history.acknowledged_offset);
        self.promoted_start = history.cutover.and_then(|point| point.start_offset).map(Offset);
        self.failures = history.failures;
        self.source_epochs = history.source_epochs;
        self.stored_progress = history.progress;
        self.has_history = true;
        Ok(())
    }

    /// Returns the source's leader epoch of the last copied batch. Later stored epochs belong to batches that were never
    /// appended, or that a local leader change has removed.
    pub(super) fn last_source_epoch(&self) -> Option<LeaderEpoch> {
        let last = self.source_epochs.iter().rfind(|(_, start)| **start < self.end.0);
        last.map(|(epoch, _)| LeaderEpoch(*epoch))
    }

    /// Stores the epochs of the batches that will extend the log to `next`, and removes stored ones that contradict them.
    pub(super) async fn store_epochs(&mut self, epochs: &[(LeaderEpoch, Offset)], next: Offset) -> Result<()> {
        // The queued progress is stored before the first append, so that a log without any progress has lost its history.
        if self.end == Offset::ZERO && next > Offset::ZERO {
            self.has_history = false;
        }
        let key = self.led.key();
        let current = epochs.last().map_or(i32::MAX, |(epoch, _)| epoch.0);
        let later = self
            .source_epochs
            .iter()
            .rev()
            .take_while(|(epoch, _)| **epoch > current);
        for (epoch, _) in later.filter(|(_, start)| **start < next.0) {
            self.journal
                .queue(Record::tombstone(RecordKey::SourceEpoch(key, *epoch)));
            self.has_history = false;
        }
        for (epoch, start) in epochs {
            if self.source_epochs.get(&epoch.0).is_none_or(|stored| *stored > start.0) {
                self.journal.queue(Record::source_epoch(key, epoch.0, start.0));
                self.has_history = false;
            }
        }
        self.load_history().await
    }

    /// Stores that the offsets from the log end to `end` are lost. An empty range means that continuity is unproven.
    pub(super) async fn store_gap(&mut self, end: Offset) -> Result<()> {
        let gap = Gap {
            start_offset: self.end.0,
            end_offset: end.0,
            at_ms: self.io.clock.wall().0,
        };
        let known = self.led.status.lock().gaps.get(&gap.start_offset).copied();
        if known.is_none_or(|known| known.end_offset < end.0) {
            let event = if end == self.end {
                "cannot prove that the source continues the copy; check it with `klamm mirror verify`"
            } else {
                "the source deleted records before they were copied; increase its retention or reduce the lag"
            };
            if end > self.end && self.expects_gaps() {
                self.journal.queue(Record::acknowledged_gaps(self.led.key(), end.0));
            } else {
                let partition = self.led.leader.partition.name();
                tracing::warn!(mirror = %self.led.mirror_name, %partition, start = %self.end, %end, "{event}");
            }
            self.journal.queue(Record::gap(self.led.key(), &gap));
            self.has_history = false;
        }
        self.load_history().await
    }

    /// Returns whether a gap is no loss, because the copy would have deleted the records too, or has never been complete.
    fn expects_gaps(&self) -> bool {
        let is_first_copy =
            self.led.entry.generation == 0 && self.lag().is_some_and(|lag| lag.progress().caught_up_at_ms.is_none());
        self.led.follows_log_start || is_first_copy
    }

    /// Stores that the copy may lack compacted records, so that a promotion compares it with the source.
    pub(super) async fn store_holes(&mut self) -> Result<()> {
        if !self.led.status.lock().has_holes {
            self.journal.queue(Record::holes(self.led.key()));
            self.has_history = false;
        }
        self.load_history().await
    }

    /// Stores that the copy may lack a transaction marker, so that a promotion must rule out a wrong outcome.
    pub(super) async fn store_marker_hole(&mut self) -> Result<()> {
        self.journal.queue(Record::marker_hole(self.led.key()));
        self.has_history = false;
        self.load_history().await
    }

    /// Returns the latest stored failure that holds until a validation refutes it.
    pub(super) fn lasting_failure(&self) -> Option<&Failure> {
        self.failures
            .values()
            .rfind(|failure| !matches!(failure.kind, FailureKind::InvalidBatch | FailureKind::SourceCompacted))
    }

    pub(super) fn clear_failures(&mut self) {
        for revision in std::mem::take(&mut self.failures).into_keys() {
            self.journal
                .queue(Record::tombstone(RecordKey::Failure(self.led.key(), revision)));
        }
    }

    pub(super) fn lag(&self) -> Option<LagTracker> {
        self.led.status.lock().lag
    }

    /// Records that the source ended at `source_end` at the time `at_ms`.
    pub(super) fn observe_source(&mut self, source_end: Offset, at_ms: i64) {
        let first = Progress {
            source_end_offset: source_end.0,
            seen_at_ms: at_ms,
            caught_up_at_ms: None,
        };
        let mut lag = self.lag().unwrap_or(LagTracker::new(first));
        lag.observe(source_end, at_ms, self.end);
        self.led.status.lock().lag = Some(lag);
        let is_recent = |stored: Progress| {
            stored.caught_up_at_ms.is_some() && stored.seen_at_ms.abs_diff(at_ms) < PROGRESS_INTERVAL_MS
        };
        if !self.stored_progress.is_some_and(is_recent) {
            self.store_progress();
        }
    }

    pub(super) fn store_progress(&mut self) {
        if let Some(progress) = self.lag().map(|lag| lag.progress_to_store())
            && self.stored_progress.replace(progress) != Some(progress)
        {
            self.queue_progress(&progress);
        }
    }

    /// Queues the progress together with the last gap and the holes. If `__klamm_mirror` was deleted, the progress alone
    /// would look like the history of a complete copy.
    pub(super) fn queue_progress(&self, progress: &Progress) {
        // A gap that starts at the log end can still grow, and this record must not replace the larger one.
        let last_gap = self
            .led
            .status
            .lock()
            .gaps
            .range(..self.end.0)
            .next_back()
            .map(|(_, gap)| *gap);
        if let Some(gap) = last_gap {
            self.journal.queue(Record::gap(self.led.key(), &gap));
        }
        if self.led.status.lock().has_holes {
            self.journal.queue(Record::holes(self.led.key()));
        }
        if self.led.status.lock().may_lack_marker {
            self.journal.queue(Record::marker_hole(self.led.key()));
        }
        self.journal.queue(Record::progress(self.led.key(), progress));
    }

    /// Translates and appends the source's batches. Small steps limit the memory, and let the thread's other tasks run.
    ///
    /// Lagging partitions append one after another, so that each frees its share of the fetch window early. Interleaved appends
    /// would all finish together, and the thread would then be idle for a round trip. A caught-up partition does not wait.
    pub(super) async fn append_source_batches(&mut self, bytes: &[u8]) -> Result<()> {
        let translator = self.translator()?;
        let mut turn = None;
        if bytes.len() > PARTITION_BYTES_MAX as usize {
            turn = self.append_turn.clone().acquire_owned().await.ok();
        }
        let mut chunk = Vec::with_capacity(bytes.len().min(2 * CHUNK_BYTES));
        for batch in Batches::new(bytes) {
            if chunk.len() >= CHUNK_BYTES {
                self.append(&chunk, &mut turn).await?;
                chunk.clear();
                time::yield_now().await;
            }
            let translated = batch
                .map_err(InvalidBatch::from)
                .and_then(|batch| translator.translate(&batch, &mut chunk));
            if let Err(error) = translated {
                self.append(&chunk, &mut turn).await?;
                return Err(error.into());
            }
        }
        self.append(&chunk, &mut turn).await
    }

    /// Moves the log end offset forward to `end` with an empty batch.
    pub(super) async fn skip_to(&mut self, end: Offset) -> Result<()> {
        if self.end < end {
            self.append(&self.translator()?.empty_batch(end - 1), &mut None).await?;
        }
        Ok(())
    }

    /// Appends one abort marker per producer. A marker has the timestamp of its producer's last batch, because the current
    /// time could be after that of the records that follow a gap.
    pub(super) async fn abort_transactions(&mut self, open: &[ActiveProducer]) -> Result<()> {
        let mut markers = Vec::new();
        for (index, producer) in (0..).zip(open) {
            markers.extend(abort_marker(
                (self.end + index, self.led.leader.epoch),
                (producer.producer_id, producer.producer_epoch),
                producer.coordinator_epoch,
                producer.last_timestamp,
            ));
        }
        self.append(&markers, &mut None).await
    }

    pub(super) async fn advance_log_start(&self, source_start: Offset) -> Result<()> {
        let start = source_start.min(self.end);
        if start > Offset::ZERO && start > self.led.leader.log()?.start {
            self.wait_for_commit(start).await?;
            self.led.leader.advance_log_start(start).result().await?;
        }
        Ok(())
    }

    pub(super) async fn wait_for_commit(&self, end: Offset) -> Result<()> {
        let committed = time::timeout(COMMIT_TIMEOUT, self.led.leader.wait_for_commit(end)).await;
        let problem = "the copied records are not committed; check the partition's in-sync replicas";
        Ok(committed.map_err(|_| Interruption::Retry(problem.to_owned()))??)
    }

    /// Appends translated batches. Releases `turn` before it waits for the disk.
    async fn append(&mut self, batches: &[u8], turn: &mut Option<OwnedSemaphorePermit>) -> Result<()> {
        if batches.is_empty() {
            return Ok(());
        }
        let end = Batches::new(batches)
            .flatten()
            .last()
            .map_or(self.end, |batch| batch.next_offset());
        let write = self.led.leader.append(self.end, batches);
        if write.is_queued() {
            *turn = None;
        }
        let throttle_ms = write.result().await?;
        self.end = end;
        if throttle_ms > 0 {
            *turn = None;
            time::sleep(Duration::from_millis(throttle_ms.into())).await;
        }
        Ok(())
    }
}

const CHUNK_BYTES: usize = 512 << 10;
/// The minimum time between two progress records of a partition that receives records.
const PROGRESS_INTERVAL_MS: u64 = 10_000;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
