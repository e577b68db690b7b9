//! Repairs corrupt segments by fetching their records from another replica as a consumer. Any replica can serve
//! such a fetch, including a Kafka broker.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_client::{Connection, fetch_partition, fetch_topic, fetched_bytes, fetched_partition};
use klamm_config::keys;
use klamm_io::{Blocking, LogRateLimiter, time};
use klamm_log::{Corruption, LogError, OpenTransactions, PartitionLog, Repair, keep_missing_batches};
use klamm_protocol::messages::fetch_request::FetchRequest;
use klamm_types::{ErrorCode, NodeId, Offset};

use super::Cleaner;
use crate::context::BrokerContext;
use crate::directories::failures::FailureHandler;
use crate::fetcher::set_aside::SetAsideKind;
use crate::fetcher::set_aside::SetAsideRecords;
use crate::metadata::cluster::ClusterView;
use crate::metadata::metadata_state::MetadataState;
use crate::partition::Partition;

/// The reason why a repair from one replica failed.
type RepairError = String;

/// Replaces corrupt segments with the records of other replicas.
#[derive(Debug)]
pub(crate) struct SegmentRepairer {
    context: Arc<BrokerContext>,
    cluster: Arc<ClusterView>,
    metadata: Arc<MetadataState>,
    cleaner: Arc<Cleaner>,
    set_aside: Arc<SetAsideRecords>,
    failures: Arc<FailureHandler>,
    repaired: AtomicU64,
    failure_logs: LogRateLimiter,
}

impl SegmentRepairer {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        cluster: &Arc<ClusterView>,
        metadata: &Arc<MetadataState>,
        cleaner: &Arc<Cleaner>,
        set_aside: &Arc<SetAsideRecords>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            cluster: cluster.clone(),
            metadata: metadata.clone(),
            cleaner: cleaner.clone(),
            set_aside: set_aside.clone(),
            failures: failures.clone(),
            repaired: AtomicU64::default(),
            failure_logs: LogRateLimiter::default(),
        })
    }

    pub(super) fn repaired_count(&self) -> u64 {
        self.repaired.load(Ordering::Relaxed)
    }

    /// Repairs a corrupt segment. Returns `false` if the repair must be retried.
    pub(super) async fn repair_segment(&self, partition: &Arc<Partition>, damage: &Corruption) -> bool {
        if !is_damaged(partition, damage) {
            // Retention has deleted the segment.
            return true;
        }
        self.seal(partition, damage.segment).await;
        let Some(_claim) = self.cleaner.claim_log(partition) else {
            return false;
        };
        let mut reasons = Vec::new();
        for (replica, is_in_sync) in self.other_replicas(partition) {
            match self.repair_from(replica, is_in_sync, partition, damage).await {
                Ok(true) => {
                    self.record_repair(partition, damage);
                    return true;
                }
                // The log changed concurrently.
                Ok(false) => return !is_damaged(partition, damage),
                Err(reason) => reasons.push(format!("{replica}: {reason}")),
            }
        }
        if self.failure_logs.is_due(self.context.io.clock.monotonic()) {
            let reason_text = if reasons.is_empty() {
                "there is no other in-sync replica".to_owned()
            } else {
                reasons.join("; ")
            };
            let name = partition.name();
            let end = partition
                .inspect(|log| log.reader().segment_end_offset(damage.segment))
                .flatten();
            tracing::error!(
                partition = %name, segment = %damage.segment,
                "cannot repair a corrupt segment: {reason_text}. Retrying every minute. Follow the runbook for data \
                 corruption first, because a stopped or out-of-sync replica may have the records. If none does, \
                 consumers must skip them: kafka-consumer-groups.sh --group GROUP --topic {}:{} --reset-offsets \
                 --to-offset {} --execute", name.topic, name.partition, end.unwrap_or(damage.segment)
            );
        }
        false
    }

    fn record_repair(&self, partition: &Partition, damage: &Corruption) {
        self.repaired.fetch_add(1, Ordering::Relaxed);
        self.cleaner.retry(partition);
        let name = partition.name();
        let segment = damage.segment;
        tracing::info!(partition = %name, %segment, "repaired a corrupt segment from another replica");
    }

    /// Rolls the log if `segment` is active, because only sealed segments can be checked and replaced.
    pub(super) async fn seal(&self, partition: &Arc<Partition>, segment: Offset) {
        if partition.inspect(|log| segment >= log.segments().active_base_offset()) == Some(true) {
            let failures = self.failures.clone();
            let partition = partition.clone();
            let roll = move |blocking| failures.run_on_log(blocking, &partition, PartitionLog::roll);
            self.context.io.disk_threads.run_blocking(roll).await;
        }
    }

    /// Returns the other replicas and whether each is in sync, starting with those that are. A reconciling follower cannot join
    /// the ISR before the repair.
    fn other_replicas(&self, partition: &Partition) -> Vec<(NodeId, bool)> {
        let progress = self.metadata.lock();
        let topics = &progress.image().topics;
        let Some(registration) = topics.partition(partition.topic_id(), partition.name().partition) else {
            return Vec::new();
        };
        let isr = &registration.isr;
        let all = isr
            .iter()
            .chain(registration.replicas.iter().filter(|node| !isr.contains(node)));
        let others = all.filter(|node| **node != self.context.node_id);
        others.map(|node| (*node, isr.contains(node))).collect()
    }

    /// Repairs the segment from one replica. Returns `false` if the segment is gone.
    async fn repair_from(
        &self,
        replica: NodeId,
        is_in_sync: bool,
        partition: &Arc<Partition>,
        damage: &Corruption,
    ) -> Result<bool, RepairError> {
        let connection = self.cluster.connect(replica, "repair").await?;
        let Some(repair) = self.copy_segment(&connection, partition, damage.segment, None).await? else {
            return Ok(false);
        };
        let target = partition.clone();
        let compare = move |blocking| {
            let verdict = target.read_log(blocking, |log| {
                (
                    repair.loses_records(log),
                    repair.fits_into(log),
                    repair.matches_original(log),
                )
            });
            (repair, verdict.unwrap_or_default())
        };
        let (repair, (loses_records, fits, matches)) = self.context.io.disk_threads.run_blocking(compare).await;
        if loses_records {
            self.on_disk(move |_| repair.abandon()).await?;
            return Err("the replica lacks some records of the segment".to_owned());
        }
        if !is_in_sync && !matches {
            self.on_disk(move |_| repair.abandon()).await?;
            return Err("the replica is out of sync, and its version of the segment differs".to_owned());
        }
        if fits {
            return self.swap_in(partition, repair).await;
        }
        self.on_disk(move |_| repair.abandon()).await?;
        let mut repaired = None;
        let result = self
            .copy_all_segments(&connection, partition, damage.segment, &mut repaired)
            .await;
        match repaired {
            Some(repair) if result == Ok(true) => self.swap_in(partition, repair).await,
            Some(repair) => self.on_disk(move |_| repair.abandon()).await.and(result),
            None => result,
        }
    }

    /// Replaces all sealed segments except `corrupt`, whose copy is left in `repaired`. That segment is replaced last, because
    /// it keeps consumers and the cleaner from passing through a mixed log, and causes another repair after an interruption.
    async fn copy_all_segments(
        &self,
        connection: &Connection,
        partition: &Arc<Partition>,
        corrupt: Offset,
        repaired: &mut Option<Repair>,
    ) -> Result<bool, RepairError> {
        let prepare = |log: &mut PartitionLog| (Repair::prepare_full_copy(log), log.config().delete_retention_ms);
        let target = partition.clone();
        let prepared = self
            .context
            .io
            .disk_threads
            .run_blocking(move |blocking| target.with_log(blocking, prepare));
        let Some((segments, retention_ms)) = prepared.await else {
            return Ok(false);
        };
        let cleaner = self.cleaner.clone();
        let target = partition.clone();
        if !self
            .on_disk(move |blocking| Ok(cleaner.prepare_replacement(blocking, &target)))
            .await?
        {
            return Err("cannot write the checkpoints".to_owned());
        }
        let clock = &self.context.io.clock;
        let mut previous_sizes = None;
        for _ in 0..2 {
            if let Some(outdated) = repaired.take() {
                self.on_disk(move |_| outdated.abandon()).await?;
            }
            let started = clock.wall();
            let mut transactions = OpenTransactions::default();
            let mut sizes = Vec::new();
            for &segment in &segments {
                let Some(mut repair) = self
                    .copy_segment(connection, partition, segment, Some(transactions))
                    .await?
                else {
                    return Ok(false);
                };
                transactions = repair.take_transactions();
                sizes.push(repair.size_bytes());
                if segment == corrupt {
                    *repaired = Some(repair);
                } else if !self.swap_in(partition, repair).await? {
                    return Ok(false);
                }
            }
            // Two equal copies show that the other replica removed no records between them, however long they took.
            if clock.wall().ms_since(started) <= retention_ms || previous_sizes.as_ref() == Some(&sizes) {
                return Ok(true);
            }
            previous_sizes = Some(sizes);
        }
        Err("the copy may have missed tombstones; raise the topic's delete.retention.ms".to_owned())
    }

    /// Writes the replacement of one segment. Returns `None` if the segment is gone.
    async fn copy_segment(
        &self,
        connection: &Connection,
        partition: &Arc<Partition>,
        segment: Offset,
        transactions: Option<OpenTransactions>,
    ) -> Result<Option<Repair>, RepairError> {
        let target = partition.clone();
        let start = move |blocking| {
            target
                .with_log(blocking, |log| Repair::start(log, segment, transactions))
                .unwrap_or(Ok(None))
        };
        let Some(mut repair) = self.on_disk(start).await? else {
            return Ok(None);
        };
        loop {
            let log_start = partition.log_start_offset().unwrap_or(segment);
            let fetched = self
                .read_from(connection, partition, repair.next_offset().max(log_start), repair.end())
                .await;
            let fetched = fetched.and_then(|records| {
                if partition.has_space_for(records.len()) {
                    Ok(records)
                } else {
                    Err("not enough local disk space for the repaired segment".to_owned())
                }
            });
            let step = move || match fetched {
                Ok(records) => Step::add_records(repair, &records),
                Err(reason) => Step::abort(repair, reason),
            };
            match self.context.io.disk_threads.run(step).await {
                Step::Continue(taken) => repair = *taken,
                Step::Complete(repair) => return Ok(Some(*repair)),
                Step::Failed(reason) => return Err(reason),
            }
        }
    }

    async fn swap_in(&self, partition: &Arc<Partition>, repair: Repair) -> Result<bool, RepairError> {
        let target = partition.clone();
        let set_aside = self.set_aside.clone();
        self.on_disk(move |blocking| replace_segment(blocking, &target, repair, &set_aside))
            .await
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(Blocking) -> Result<T, LogError> + Send + 'static,
    ) -> Result<T, RepairError> {
        self.context
            .io
            .disk_threads
            .run_blocking(work)
            .await
            .map_err(|error| error.to_string())
    }

    /// Fetches records starting at `from`. The result is empty only if `from` has reached `end`.
    ///
    /// An empty response does not prove a compaction gap, because a replica also sends one while it waits for remote storage.
    /// After a real gap, it returns the next batch.
    async fn read_from(
        &self,
        connection: &Connection,
        partition: &Partition,
        from: Offset,
        end: Offset,
    ) -> Result<Vec<u8>, RepairError> {
        let clock = &self.context.io.clock;
        let deadline = clock.monotonic().plus(RESPONSE_TIMEOUT);
        while clock.monotonic() < deadline {
            let records = self.fetch(connection, partition, from, end).await?;
            if !records.is_empty() || from >= end {
                return Ok(records);
            }
            time::sleep(EMPTY_RESPONSE_BACKOFF).await;
        }
        Err(format!("the replica returns no records at offset {from}"))
    }

    async fn fetch(
        &self,
        connection: &Connection,
        partition: &Partition,
        from: Offset,
        end: Offset,
    ) -> Result<Vec<u8>, RepairError> {
        let max_bytes = self.context.config().get(keys::REPLICA_FETCH_MAX_BYTES);
        let wanted = fetch_partition(partition.name().partition.0, from.0, max_bytes);
        let request = FetchRequest {
            max_wait_ms: 0,
            max_bytes,
            topics: vec![fetch_topic(&partition.name().topic, partition.topic_id(), vec![wanted])],
            ..FetchRequest::default()
        };
        let response = connection.send_with_extra_timeout(&request, RESPONSE_TIMEOUT).await;
        let response = response.map_err(|e| e.to_string())?;
        let request_error = ErrorCode(response.error_code);
        let data = fetched_partition(response).ok_or_else(|| request_error.to_string())?;
        match ErrorCode(data.error_code) {
            ErrorCode::NONE => {}
            code => return Err(code.to_string()),
        }
        let records = fetched_bytes(&data).to_vec();
        let has_all = data.high_watermark >= end.0;
        if records.is_empty() && !has_all {
            Err(format!("the replica's high watermark is only {}", data.high_watermark))
        } else {
            Ok(records)
        }
    }
}

/// Replaces a segment with its copy. A gap in the copy may be a loss instead of compaction, so the original's batches in it are
/// set aside first.
fn replace_segment(
    blocking: Blocking,
    partition: &Partition,
    repair: Repair,
    set_aside: &SetAsideRecords,
) -> Result<bool, LogError> {
    let copy = repair.finish()?;
    let segment = copy.base_offset();
    let found = partition.inspect(|log| (log.log_start_offset().max(segment), log.segments().is_corrupt(segment)));
    if let Some((from, is_corrupt)) = found {
        let kept = keep_missing_batches(&copy, from, is_corrupt);
        if kept.is_err() {
            copy.discard()?;
        }
        if let Some(file) = kept? {
            set_aside.adopt(partition, &file, SetAsideKind::Reconciled);
        }
    }
    partition.replace_segments(blocking, copy)
}

fn is_damaged(partition: &Partition, damage: &Corruption) -> bool {
    partition.inspect(|log| log.segments().is_corrupt(damage.segment)) == Some(true)
}

/// The state of a repair after one fetch response.
enum Step {
    Continue(Box<Repair>),
    Complete(Box<Repair>),
    Failed(RepairError),
}

impl Step {
    /// Adds fetched records to the repair. Blocks on disk I/O.
    fn add_records(mut repair: Repair, records: &[u8]) -> Self {
        match repair.add(records) {
            Ok(false) if !records.is_empty() => Self::Continue(Box::new(repair)),
            Ok(_) => Self::Complete(Box::new(repair)),
            Err(error) => Self::abort(repair, error.to_string()),
        }
    }

    fn abort(repair: Repair, reason: RepairError) -> Self {
        match repair.abandon() {
            Ok(()) | Err(LogError::OutOfDescriptors { .. }) => Self::Failed(reason),
            Err(error) => Self::Failed(format!("{reason}; the cleanup also failed: {error}")),
        }
    }
}

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const EMPTY_RESPONSE_BACKOFF: Duration = Duration::from_millis(100);
