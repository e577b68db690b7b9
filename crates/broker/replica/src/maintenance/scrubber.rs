//! The scrubber detects silent data corruption by reading every segment within `klamm.scrub.interval.ms`, since
//! data may otherwise go unread for months. Corrupt data is withheld from readers and repaired from another replica
//! ([`super::repair`]).
//!
//! Data read from disk for a fetch is verified too ([`Scrubber::check_region`]). A failure there notifies the
//! scrubber, which handles the segment immediately.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_config::keys;
use klamm_io::{Blocking, Monotonic, TaskKind, Tasks, time};
use klamm_log::{Corruption, FileRegion, LogError, Scrub, ScrubStep};
use klamm_types::Offset;

use super::SegmentRepairer;
use crate::context::BrokerContext;
use crate::directories::failures::FailureHandler;
use crate::maintenance::corrupt_segments::{CorruptSegments, SegmentKey};
use crate::maintenance::missing_segments::MissingSegments;
use crate::metadata::log_settings::mirror_state;
use crate::metadata::topic_table::TopicTable;
use crate::partition::{Partition, PartitionError, Work};

/// Verifies segments in the background, and schedules the repair of corrupt ones.
#[derive(Debug)]
pub(crate) struct Scrubber {
    context: Arc<BrokerContext>,
    table: Arc<TopicTable>,
    corrupt_segments: Arc<CorruptSegments>,
    repairer: Arc<SegmentRepairer>,
    failures: Arc<FailureHandler>,
    checked_bytes: AtomicU64,
    pub(crate) missing_segments: MissingSegments,
}

impl Scrubber {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        table: &Arc<TopicTable>,
        corrupt_segments: &Arc<CorruptSegments>,
        repairer: &Arc<SegmentRepairer>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            table: table.clone(),
            corrupt_segments: corrupt_segments.clone(),
            repairer: repairer.clone(),
            failures: failures.clone(),
            checked_bytes: AtomicU64::default(),
            missing_segments: MissingSegments::default(),
        })
    }

    /// Counts the corrupt segments, except those whose records are all deleted and which only wait for the next retention check.
    pub(crate) fn damaged_count(&self) -> usize {
        let is_deleted = |&(topic_id, number, segment): &SegmentKey| {
            let partition = self.table.identified(topic_id, number)?;
            partition.inspect(|log| {
                let end = log.reader().segment_end_offset(segment);
                end.unwrap_or(segment + 1) <= log.log_start_offset()
            })
        };
        let keys = self.corrupt_segments.confirmed_keys();
        keys.iter().filter(|key| is_deleted(key) != Some(true)).count()
    }

    pub(crate) fn checked_bytes(&self) -> u64 {
        self.checked_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn repaired_count(&self) -> u64 {
        self.repairer.repaired_count()
    }

    pub(crate) fn start(self: &Arc<Self>, tasks: &Tasks) {
        let scrubber = self.clone();
        let scope = tasks.clone();
        tasks.spawn(TaskKind::Scrubber, async move {
            tokio::select! {
                biased;
                () = scope.cancelled() => {}
                () = scrubber.run() => {}
            }
        });
    }

    async fn run(self: Arc<Self>) {
        // Delay the first scrub round, so that it does not compete with startup for disk bandwidth.
        self.repair_for(self.scrub_interval().min(ROUND_DELAY)).await;
        loop {
            let mut partitions = self.context.work.partitions(Work::Stored);
            self.find_missing_segments(&partitions).await;
            // Start at a random partition. Otherwise a node that restarts often would never scrub the last partitions.
            let first = self.context.io.random.below(partitions.len().max(1) as u64);
            partitions.rotate_left(first as usize);
            let interval = self.scrub_interval();
            let mut rate = ReadRate {
                partitions: &partitions,
                measured: None,
                interval,
            };
            for partition in &partitions {
                self.scrub_partition(partition, &mut rate).await;
            }
            drop(partitions);
            // The next round covers new segments and those that could not be repaired.
            self.repair_for(interval.min(ROUND_DELAY)).await;
        }
    }

    /// Runs before each round, because a round takes days.
    async fn find_missing_segments(self: &Arc<Self>, partitions: &[Arc<Partition>]) {
        for partition in partitions {
            if self.can_lack_segments(partition) {
                self.check_segment_files(partition).await;
                self.repair_due_segments().await;
            }
        }
    }

    fn can_lack_segments(&self, partition: &Partition) -> bool {
        // A mirror has the gaps of its source.
        let is_mirrored = mirror_state(&self.context.mirrors.borrow(), partition.topic_id()).is_some();
        let has_sealed_segments = partition.inspect(|log| log.segments().count() > 1) == Some(true);
        has_sealed_segments && !is_mirrored && !partition.is_disk_hung()
    }

    async fn check_segment_files(self: &Arc<Self>, partition: &Arc<Partition>) {
        let scrubber = self.clone();
        let partition = partition.clone();
        let check = move |blocking| scrubber.missing_segments.check(blocking, &partition);
        self.context.io.disk_threads.run_blocking(check).await;
    }

    fn scrub_interval(&self) -> Duration {
        self.context.config().duration(keys::KLAMM_SCRUB_INTERVAL_MS)
    }

    async fn scrub_partition(self: &Arc<Self>, partition: &Arc<Partition>, rate: &mut ReadRate<'_>) {
        // Leave later segments to the next round, because the log may grow faster than it is scrubbed.
        let end = partition.log_end_offset().unwrap_or(Offset::ZERO);
        let mut from = Offset::ZERO;
        // Skip a hung disk, which would delay the other disks.
        while from < end && !partition.is_disk_hung() {
            let Some(scrub) = self.start_scrub(partition, from).await else {
                if let Some(active) = self.start_active_scrub(partition).await {
                    self.scrub(partition, active, rate).await;
                }
                return;
            };
            from = scrub.end();
            self.scrub(partition, scrub, rate).await;
        }
    }

    async fn start_active_scrub(&self, partition: &Arc<Partition>) -> Option<Scrub> {
        if size_bytes(partition) == sealed_bytes(partition) {
            return None;
        }
        let partition = partition.clone();
        let start = move |blocking| partition.read_log(blocking, Scrub::start_active).flatten();
        self.context.io.disk_threads.run_blocking(start).await
    }

    /// Starts to check the first sealed segment from `offset` on.
    async fn start_scrub(&self, partition: &Arc<Partition>, offset: Offset) -> Option<Scrub> {
        if sealed_bytes(partition) == 0 {
            return None;
        }
        let partition = partition.clone();
        let start = move |blocking| partition.read_log(blocking, |log| Scrub::start(log, offset)).flatten();
        self.context.io.disk_threads.run_blocking(start).await
    }

    async fn scrub(self: &Arc<Self>, partition: &Arc<Partition>, mut scrub: Scrub, rate: &mut ReadRate<'_>) {
        let clock = &self.context.io.clock;
        let mut left = scrub.size_bytes();
        while let Some((next, checked)) = self.check_chunk(partition, scrub).await {
            left = left.saturating_sub(checked);
            let delay = rate.delay(checked, clock.monotonic());
            let Some(next) = self.pause(partition, next, delay).await else {
                break;
            };
            scrub = next;
        }
        self.repair_for(rate.delay(left, clock.monotonic())).await;
    }

    /// Waits for `delay`, which can be hours. Returns `None` once the segment is deleted, because the scrub keeps its files open.
    async fn pause(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        mut scrub: Scrub,
        mut delay: Duration,
    ) -> Option<Scrub> {
        while let Some(rest) = delay.checked_sub(DELETION_CHECK_INTERVAL) {
            self.repair_for(DELETION_CHECK_INTERVAL).await;
            let partition = partition.clone();
            let check = move |blocking| {
                partition
                    .read_log(blocking, |log| scrub.is_current(log))?
                    .then_some(scrub)
            };
            scrub = self.context.io.disk_threads.run_blocking(check).await?;
            delay = rest;
        }
        self.repair_for(delay).await;
        Some(scrub)
    }

    /// Checks the next chunk of a segment. Returns `None` when the check is finished.
    async fn check_chunk(self: &Arc<Self>, partition: &Arc<Partition>, scrub: Scrub) -> Option<(Scrub, u64)> {
        let scrubber = self.clone();
        let partition = partition.clone();
        let check = move |blocking| scrubber.check_chunk_blocking(blocking, &partition, scrub);
        self.context.io.disk_threads.run_blocking(check).await
    }

    fn check_chunk_blocking(
        &self,
        blocking: Blocking,
        partition: &Partition,
        mut scrub: Scrub,
    ) -> Option<(Scrub, u64)> {
        let result = scrub.advance(CHUNK_BYTES);
        if partition.read_log(blocking, |log| scrub.is_current(log)) != Some(true) {
            return None;
        }
        match result {
            Ok(ScrubStep::Progress(bytes)) => {
                self.checked_bytes.fetch_add(bytes, Ordering::Relaxed);
                return Some((scrub, bytes));
            }
            Ok(ScrubStep::Intact) => {}
            Ok(ScrubStep::CorruptDerivedFile) => {
                let name = partition.name();
                let segment = scrub.base_offset();
                tracing::warn!(partition = %name, %segment, "an index or producer snapshot is missing or corrupt; rebuilding it");
                if let Some(Err(error)) = partition.rewrite_indexes(blocking, |log| log.repair_indexes(segment)) {
                    self.failures.handle_maintenance_error(partition, &error);
                }
            }
            Ok(ScrubStep::CorruptBatch(damage)) => self.record_damage(blocking, partition, damage),
            // Retention or topic deletion removed the file first.
            Err(error) if error.is_missing_file() => {}
            Err(error) => self.failures.log_failed(partition, &error),
        }
        None
    }

    /// Repairs known and newly reported corruption until `delay` has elapsed.
    async fn repair_for(self: &Arc<Self>, delay: Duration) {
        let due = self.context.io.clock.monotonic().plus(delay);
        loop {
            self.repair_due_segments().await;
            let next_try = self.corrupt_segments.next_repair().unwrap_or(due);
            tokio::select! {
                biased;
                () = time::sleep_until(&*self.context.io.clock, due) => return,
                () = time::sleep_until(&*self.context.io.clock, next_try), if next_try < due => {}
                () = self.corrupt_segments.wait_for_new() => {}
            }
        }
    }

    async fn repair_due_segments(self: &Arc<Self>) {
        for (topic_id, number, segment) in self.corrupt_segments.take_suspects() {
            let Some(partition) = self.table.identified(topic_id, number) else {
                continue;
            };
            self.repairer.seal(&partition, segment).await;
            let mut scrub = self.start_scrub(&partition, segment).await;
            while let Some(next) = scrub {
                scrub = self.check_chunk(&partition, next).await.map(|(next, _)| next);
            }
        }
        let now = self.context.io.clock.monotonic();
        for (key @ (topic_id, number, _), damage) in self.corrupt_segments.due_repairs(now) {
            let is_resolved = match self.table.identified(topic_id, number) {
                Some(partition) => self.repairer.repair_segment(&partition, &damage).await,
                None => true,
            };
            if is_resolved {
                self.corrupt_segments.remove(&key);
            } else {
                let next_try = self.context.io.clock.monotonic().plus(RETRY_BACKOFF);
                self.corrupt_segments.schedule_repair(key, damage, next_try);
            }
        }
    }

    /// Loads the records of a fetch from disk and verifies them.
    ///
    /// # Errors
    /// Fails if the records are corrupt. The reader can retry after the repair.
    pub(crate) fn check_region(
        &self,
        blocking: Blocking,
        partition: &Partition,
        region: &mut FileRegion,
    ) -> Result<(), PartitionError> {
        self.context.cold_pages.start_read(region);
        region.prefetch();
        let Some(damage) = region.find_corruption()? else {
            return Ok(());
        };
        let error = LogError::Corrupt {
            path: format!("{}, segment {}", partition.name(), damage.segment).into(),
            reason: damage.reason.clone(),
        };
        match partition.read_log(blocking, |log| log.segments().is_region_valid(region)) {
            Some(true) => self.record_damage(blocking, partition, damage),
            // The log was truncated or the segment replaced in the meantime, so check the current segment separately.
            _ => self.corrupt_segments.add_suspect(partition, damage.segment),
        }
        Err(error.into())
    }

    fn record_damage(&self, blocking: Blocking, partition: &Partition, damage: Corruption) {
        let key = (partition.topic_id(), partition.name().partition, damage.segment);
        if partition.with_log(blocking, |log| log.segments().mark_corrupt(&damage)) != Some(true) {
            return;
        }
        tracing::error!(
            partition = %partition.name(), segment = %damage.segment, position = damage.position, reason = damage.reason,
            "found a corrupt segment; its records from this position on are not served until it is repaired from \
             another replica"
        );
        self.corrupt_segments.add_confirmed(key, damage);
    }
}

fn sealed_bytes(partition: &Partition) -> u64 {
    partition.inspect(|log| log.segments().sealed_bytes()).unwrap_or(0)
}

fn size_bytes(partition: &Partition) -> u64 {
    partition.inspect(|log| log.segments().size_bytes()).unwrap_or(0)
}

/// The read rate of a scrub round.
struct ReadRate<'a> {
    partitions: &'a [Arc<Partition>],
    /// The total size of the partitions, and when it was measured. A rate that ignored their growth could extend the round
    /// without limit.
    measured: Option<(u64, Monotonic)>,
    interval: Duration,
}

impl ReadRate<'_> {
    /// Returns the delay after checking `checked` bytes. A round takes half the interval, so that all data is read
    /// within one interval regardless of when it was written.
    fn delay(&mut self, checked: u64, now: Monotonic) -> Duration {
        let recent = self
            .measured
            .filter(|(_, at)| now.since(*at) < self.interval / MEASUREMENTS_PER_INTERVAL);
        let measure = || (self.partitions.iter().map(|partition| size_bytes(partition)).sum(), now);
        let (bytes, at) = recent.unwrap_or_else(measure);
        self.measured = Some((bytes, at));
        let share = checked as f64 / bytes.max(checked).max(1) as f64;
        self.interval.mul_f64(share / 2.0)
    }
}

/// The number of bytes verified in one step. The limit keeps the scrubber from monopolizing a disk thread.
const CHUNK_BYTES: u64 = 1 << 20;
const MEASUREMENTS_PER_INTERVAL: u32 = 100;
const ROUND_DELAY: Duration = Duration::from_secs(60);
/// The backoff for a segment that could not be repaired from any replica.
const RETRY_BACKOFF: Duration = Duration::from_secs(60);
const DELETION_CHECK_INTERVAL: Duration = Duration::from_mins(1);
