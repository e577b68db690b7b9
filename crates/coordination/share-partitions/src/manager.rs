//! Manages the share partitions that this broker leads, like Kafka's `SharePartitionManager`.
//!
//! A share partition is opened by its group's first fetch. It is closed when the group's last member leaves this broker
//! or leadership moves.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use klamm_coordinator_runtime::{Coordinators, CurrentConfig, SharePersister};
use klamm_io::sharding::ShardedMap;
use klamm_io::{Io, Monotonic, TaskKind, Tasks, time};
use klamm_log::FileRegion;
use klamm_metadata::SHARE_VERSION;
use klamm_quorum::{MetadataCache, PublishedImage};
use klamm_replica::{Events, Interest, ParkGuard, Partition, PartitionError, ReadyQueue, ReplicaManager, Wake};
use klamm_share::{
    AcknowledgeType, AcknowledgementBatch, AcquireMode, AcquireRequest, AcquiredRecords, DeadLetters, SharePartitionKey,
};
use klamm_types::{PartitionId, TopicIdPartition, Uuid};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::dead_letters::{DeadLetterQueues, is_queue_enabled};
use crate::leader_partition::{AcquireOutcome, AcquiredPart, LeaderPartition, SharePartitionError, millis_since};
use crate::log_read::BatchesRead;
use crate::metrics::{GroupMetrics, ShareMetrics};
use crate::settings::ShareSettings;

/// A handle to the share partitions of this broker. All clones refer to the same partitions.
#[derive(Clone)]
pub struct SharePartitions(Arc<Shared>);

pub(crate) struct Shared {
    pub(crate) io: Io,
    tasks: Tasks,
    config: CurrentConfig,
    dead_letters: DeadLetterQueues,
    metadata: MetadataCache,
    replicas: Arc<ReplicaManager>,
    pub(crate) persister: SharePersister,
    partitions: ShardedMap<SharePartitionKey, Arc<LeaderPartition>>,
    /// The image from which the group configurations were last applied.
    applied_image: Mutex<Arc<PublishedImage>>,
    /// The metadata offset up to which changes are completely applied. Requests check it instead of taking the lock.
    applied_offset: AtomicI64,
    pub(crate) metrics: ShareMetrics,
}

/// The parameters of a member's share fetch.
#[derive(Clone, Debug)]
pub struct ShareFetch {
    pub group: Arc<str>,
    pub member: Arc<str>,
    /// Whether the session is new or has added a partition.
    pub is_new_session: bool,
    pub mode: AcquireMode,
    /// The number of records that the member wants to acknowledge together.
    pub batch_size: i32,
    pub records_max: i32,
    /// The minimum number of available bytes. The fetch waits until this many bytes are available or it times out.
    pub min_bytes: usize,
    pub max_bytes: u32,
    pub wait_max: Duration,
}

/// The records that a fetch acquired from one partition.
#[derive(Debug, Default)]
pub struct ShareRead {
    /// The file region of the whole record batches that contain the acquired records.
    pub region: Option<FileRegion>,
    pub records: Vec<AcquiredRecords>,
}

/// A share session's subscription to the next change of a partition that has no available records.
#[derive(Debug)]
pub struct IdleSubscription {
    _guards: [ParkGuard; 2],
}

/// The pending result of an acknowledgement.
#[derive(Debug)]
pub struct PendingAcknowledgement(Option<oneshot::Receiver<Result<(), SharePartitionError>>>);

/// The background task of a share partition. When the task exits for any reason, including a panic, the partition is closed
/// and the next fetch reopens it.
struct PartitionTask {
    shared: Arc<Shared>,
    partition: Arc<LeaderPartition>,
    outcome: Result<(), SharePartitionError>,
}

type ReadResult = Result<ShareRead, SharePartitionError>;
type OpenResult = Result<Arc<LeaderPartition>, SharePartitionError>;
/// A partition that a fetch reads, and the fetch's entry in its wait queue.
type Subscription = Result<(Arc<LeaderPartition>, ParkGuard), SharePartitionError>;

impl SharePartitions {
    pub fn new(io: &Io, metadata: MetadataCache, replicas: Arc<ReplicaManager>, coordinators: &Coordinators) -> Self {
        let config = coordinators.config.clone();
        let persister = coordinators.share_persister.clone();
        let node_id = config.load().node_id();
        let channels = (coordinators.channels).with_client_id(format!("broker-{node_id}-share-dead-letters"));
        let dead_letters = DeadLetterQueues {
            io: io.clone(),
            node_id,
            config: config.clone(),
            metadata: metadata.clone(),
            channels,
        };
        let shared = Arc::new(Shared {
            io: io.clone(),
            tasks: io.tasks.child("share-partitions"),
            config,
            dead_letters,
            applied_image: Mutex::new(metadata.load()),
            applied_offset: AtomicI64::new(i64::MIN),
            metadata,
            replicas,
            persister,
            partitions: ShardedMap::default(),
            metrics: ShareMetrics::new(&io.metrics),
        });
        io.metrics.register(&shared);
        Self(shared)
    }

    /// Acquires records from the partitions in the given order, up to the request's limits, and waits if no records are
    /// available. Returns one result for each partition, or `None` if `idle` signals a change before any record is acquired.
    ///
    /// A new fetch tries to acquire records before the fetches that are already waiting. Queueing the new fetch behind them
    /// would limit a busy group to the rate at which threads can wake each other.
    pub async fn fetch(
        &self,
        request: &ShareFetch,
        logs: &[Arc<Partition>],
        idle: Option<&ReadyQueue>,
    ) -> Option<Vec<ReadResult>> {
        self.0.apply_config_changes();
        let clock = &*self.0.io.clock;
        let start_time = clock.monotonic();
        let deadline = start_time.plus(request.wait_max);
        let wake = Wake::with_slots(logs.len());
        let subscribe = |(index, log)| self.subscribe(request, log, &wake, index);
        let mut subscriptions: Vec<Subscription> = logs.iter().enumerate().map(subscribe).collect();
        // The first attempt and the attempt at the deadline try all partitions. Attempts in between try only the partitions
        // that woke this fetch.
        let mut woken = Vec::new();
        let mut tries_all = true;
        loop {
            let is_expired = clock.monotonic() >= deadline;
            tries_all |= is_expired;
            subscriptions_at(&subscriptions, &woken).for_each(|(_, parked)| parked.start_check());
            let reads = if is_expired || has_enough(request, &subscriptions) {
                let is_ready = |index| tries_all || woken.binary_search(&index).is_ok();
                self.0.acquire(request, &subscriptions, is_ready).await
            } else {
                Vec::new()
            };
            subscriptions_at(&subscriptions, &woken)
                .for_each(|(partition, parked)| parked.finish_check(partition.has_available()));
            let is_complete = reads.iter().any(completes_fetch);
            if is_expired && !is_complete && !request.wait_max.is_zero() {
                self.0.metrics.expired.add(1);
            }
            if is_expired || is_complete {
                end_fetch(&subscriptions, clock.monotonic());
                record_fetch_metrics(&subscriptions, &reads, millis_since(clock, start_time));
                return Some(reads);
            }
            // On timeout, the next iteration makes a last attempt and responds.
            if time::timeout(deadline.since(clock.monotonic()), is_interrupted(&wake, idle)).await == Ok(true) {
                end_fetch(&subscriptions, clock.monotonic());
                return None;
            }
            (woken, tries_all) = (wake.take_ready().into_vec(), false);
            for index in &woken {
                if subscriptions[*index]
                    .as_ref()
                    .is_ok_and(|(partition, _)| partition.is_closed())
                {
                    subscriptions[*index] = self.subscribe(request, &logs[*index], &wake, *index);
                }
            }
        }
    }

    /// Subscribes `ready` to the next change of a partition. Returns `None` if the partition may have available records.
    pub fn subscribe_if_empty(
        &self,
        group: &Arc<str>,
        partition: TopicIdPartition,
        ready: &ReadyQueue,
        slot: u32,
    ) -> Option<IdleSubscription> {
        let key = key(group, partition.topic_id, partition.partition);
        let loaded = self.0.partitions.get(&key)?;
        let guards = [
            loaded.log.wait_queue().subscribe(ready, slot, Interest::OF_CONSUMER),
            loaded.idle_sessions.subscribe(ready, slot, Interest::OF_CONSUMER),
        ];
        (loaded.log.is_leader() && !loaded.has_available()).then_some(IdleSubscription { _guards: guards })
    }

    /// Applies a member's acknowledgements for one partition.
    pub fn acknowledge(
        &self,
        group: &Arc<str>,
        member: &str,
        partition: TopicIdPartition,
        batches: &[AcknowledgementBatch<'_>],
    ) -> Result<PendingAcknowledgement, SharePartitionError> {
        self.0.apply_config_changes();
        let key = key(group, partition.topic_id, partition.partition);
        let loaded = self.0.partitions.get(&key);
        match loaded {
            Some(loaded) => {
                let written = loaded.acknowledge(&*self.0.io.clock, member, batches)?;
                self.0.metrics.count_acknowledged(batches);
                Ok(PendingAcknowledgement(written))
            }
            None => Err(SharePartitionError::NotLoaded),
        }
    }

    /// Releases the records of a member whose session with this broker has ended.
    pub fn release(&self, group: &Arc<str>, member: &str, partitions: &[TopicIdPartition]) {
        self.0.apply_config_changes();
        for partition in partitions {
            let key = key(group, partition.topic_id, partition.partition);
            let loaded = self.0.partitions.get(&key);
            if let Some(loaded) = loaded {
                loaded.release(member);
            }
        }
    }

    /// Closes the group's share partitions once none of its members has a session with this broker.
    pub fn close(&self, group: &Arc<str>) {
        let partitions = self.0.partitions.lock();
        let from_group = partitions.range(key(group, Uuid::ZERO, PartitionId(i32::MIN))..);
        for (_, partition) in from_group.take_while(|(key, _)| key.group == *group) {
            partition.close();
        }
    }

    fn subscribe(&self, request: &ShareFetch, log: &Arc<Partition>, wake: &Wake, index: usize) -> Subscription {
        let partition = self.open(request, log)?;
        let parked = partition.waiting.park(wake, index, Events::OF_CONSUMER);
        Ok((partition, parked))
    }

    fn open(&self, request: &ShareFetch, log: &Arc<Partition>) -> OpenResult {
        let status = log.status();
        if !status.is_leader {
            return Err(SharePartitionError::Log(Arc::new(PartitionError::NotLeader)));
        }
        let group = &request.group;
        let now = self.0.io.clock.monotonic();
        let key = key(group, log.topic_id(), log.name().partition);
        // Check that the existing partition is still usable, because a closed partition is not removed from the map
        // immediately.
        let is_same = |existing: &Arc<LeaderPartition>| {
            Arc::ptr_eq(&existing.log, log) && existing.resume(now, request.is_new_session, request.wait_max)
        };
        if let Some(existing) = self.0.partitions.get(&key).filter(is_same) {
            return Ok(existing);
        }
        let mut partitions = self.0.partitions.lock();
        if let Some(existing) = partitions.get(&key)
            && is_same(existing)
        {
            return Ok(existing.clone());
        }
        let metrics = GroupMetrics::new(&self.0.io.metrics, group);
        let partition = Arc::new(LeaderPartition::new(key.clone(), log.clone(), metrics));
        partitions.insert(key, partition.clone());
        drop(partitions);
        let task = PartitionTask {
            shared: self.0.clone(),
            partition: partition.clone(),
            outcome: Err(SharePartitionError::NotLoaded),
        };
        self.0.tasks.spawn(TaskKind::SharePartition, task.run());
        Ok(partition)
    }
}

impl PartitionTask {
    async fn run(mut self) {
        let send_to_dead_letter_queue = |dead_letters: DeadLetters| {
            let shared = self.shared.clone();
            let partition = self.partition.clone();
            // Use a separate task, so that a slow dead-letter queue does not block other records.
            self.shared.tasks.spawn(TaskKind::SharePartition, async move {
                let lost = shared
                    .dead_letters
                    .write(&partition.key, &partition.metrics, &partition.log, &dead_letters)
                    .await;
                shared.metrics.dead_letters_lost.add(lost);
                partition.finish_archiving(dead_letters.range);
            });
        };
        self.outcome = self
            .partition
            .load_and_run(&self.shared, send_to_dead_letter_queue)
            .await;
    }
}

impl Drop for PartitionTask {
    fn drop(&mut self) {
        self.partition.on_task_exit(self.outcome.clone().err());
        self.shared.remove(&self.partition);
    }
}

impl From<AcquiredPart> for ShareRead {
    fn from(part: AcquiredPart) -> Self {
        let AcquiredPart { region, records } = part;
        Self { region, records }
    }
}

impl PendingAcknowledgement {
    /// Waits until the share coordinator has persisted the acknowledgement.
    pub async fn wait_until_persisted(self) -> Result<(), SharePartitionError> {
        match self.0 {
            Some(receiver) => receiver.await.unwrap_or(Err(SharePartitionError::NotLoaded)),
            None => Ok(()),
        }
    }
}

impl Shared {
    /// Returns all share partitions.
    pub(crate) fn all(&self) -> Vec<Arc<LeaderPartition>> {
        self.partitions.lock().values().cloned().collect()
    }

    pub(crate) fn settings(&self, group: &str) -> Option<ShareSettings> {
        let published = self.metadata.load();
        let has_dead_letter_queue = is_queue_enabled(group, &published, &self.config);
        ShareSettings::resolve(group, &published.image, &self.config.load(), has_dead_letter_queue)
    }

    /// Calls `open` with the group's settings while holding the configuration lock. A concurrent configuration change is
    /// therefore either included in these settings or applied after the partition is opened.
    pub(crate) fn with_settings(&self, group: &str, open: impl FnOnce(Option<ShareSettings>)) {
        let _applied = self.applied_image.lock();
        open(self.settings(group));
    }

    /// Applies group configuration changes to the partitions. Call this method before any operation on records. The
    /// configuration lock is held throughout, so that no other request can observe a change that is only partly applied.
    pub(crate) fn apply_config_changes(&self) {
        if self.applied_offset.load(Ordering::Acquire) >= self.metadata.last_offset().0 {
            return;
        }
        let mut applied = self.applied_image.lock();
        let latest = self.metadata.load();
        let is_same = applied.image.configs.resources.ptr_eq(&latest.image.configs.resources)
            && applied.image.features.level(SHARE_VERSION) == latest.image.features.level(SHARE_VERSION);
        *applied = latest;
        if !is_same {
            for partition in self.all() {
                if let Some(settings) = self.settings(&partition.key.group) {
                    partition.configure(settings);
                }
            }
        }
        self.applied_offset.store(applied.last_offset.0, Ordering::Release);
    }

    fn remove(&self, partition: &Arc<LeaderPartition>) {
        let mut partitions = self.partitions.lock();
        if partitions
            .get(&partition.key)
            .is_some_and(|existing| Arc::ptr_eq(existing, partition))
        {
            partitions.remove(&partition.key);
        }
    }

    /// Acquires records from the partitions whose index satisfies `is_ready`.
    async fn acquire(
        &self,
        request: &ShareFetch,
        subscriptions: &[Subscription],
        is_ready: impl Fn(usize) -> bool,
    ) -> Vec<ReadResult> {
        let mut reads = Vec::with_capacity(subscriptions.len());
        let mut records_left = request.records_max;
        let mut bytes_left = request.max_bytes;
        for (index, subscription) in subscriptions.iter().enumerate() {
            let partition = match subscription {
                Ok((partition, _)) => partition,
                Err(error) => {
                    reads.push(Err(error.clone()));
                    continue;
                }
            };
            let is_first = bytes_left == request.max_bytes;
            if records_left <= 0 || bytes_left == 0 || !is_ready(index) {
                reads.push(Ok(ShareRead::default()));
                continue;
            }
            let acquire_request = AcquireRequest {
                member: &request.member,
                mode: request.mode,
                batch_size: request.batch_size,
                records_max: records_left,
            };
            self.metrics.acquire_attempts.add(1);
            let read = self
                .acquire_from_partition(partition, &acquire_request, bytes_left, is_first)
                .await;
            if let Ok(read) = &read {
                let count: i64 = read
                    .records
                    .iter()
                    .map(|records| records.last - records.first + 1)
                    .sum();
                records_left = records_left.saturating_sub(i32::try_from(count).unwrap_or(i32::MAX));
                bytes_left = bytes_left.saturating_sub(read.region.as_ref().map_or(0, |region| region.len));
            }
            reads.push(read);
        }
        reads
    }

    /// Acquires records from one partition. The futures for disk reads are boxed to keep a waiting fetch small.
    async fn acquire_from_partition(
        &self,
        partition: &Arc<LeaderPartition>,
        acquire_request: &AcquireRequest<'_>,
        bytes: u32,
        min_one_message: bool,
    ) -> ReadResult {
        loop {
            let (from, limits) =
                match partition.try_acquire(&*self.io.clock, acquire_request, bytes, min_one_message)? {
                    AcquireOutcome::Empty | AcquireOutcome::Closed => return Ok(ShareRead::default()),
                    AcquireOutcome::Acquired(part) if part.is_cached() => return Ok(part.into()),
                    AcquireOutcome::Acquired(part) => {
                        return Box::pin(self.prefetch_and_verify(partition, acquire_request.member, part)).await;
                    }
                    AcquireOutcome::Cold(from, limits) => (from, limits),
                };
            let log = partition.log.clone();
            let search = move || BatchesRead::find(&log, from, limits);
            let read = match Box::pin(self.io.disk_threads.read_cold(search)).await {
                Ok(read) => read,
                Err(error) => {
                    if partition.handle_read_error(error)? {
                        continue;
                    } else {
                        None
                    }
                }
            };
            match read.and_then(|read| partition.acquire(&*self.io.clock, acquire_request, &read)) {
                Some(part) if part.records.is_empty() => {}
                Some(part) => {
                    return Box::pin(self.prefetch_and_verify(partition, acquire_request.member, part)).await;
                }
                None => return Ok(ShareRead::default()),
            }
        }
    }

    /// Loads the batches into the page cache and verifies those read from disk, so that corrupt data is never delivered.
    async fn prefetch_and_verify(
        &self,
        partition: &Arc<LeaderPartition>,
        member: &Arc<str>,
        part: AcquiredPart,
    ) -> ReadResult {
        let AcquiredPart { region, records } = part;
        let Some(mut region) = region else {
            return Ok(ShareRead { region, records });
        };
        let replicas = self.replicas.clone();
        let log = partition.log.clone();
        let check = move |blocking| replicas.check_region(blocking, &log, &mut region).map(|()| region);
        match self.io.disk_threads.read_cold_blocking(check).await {
            Ok(region) => Ok(ShareRead {
                region: Some(region),
                records,
            }),
            Err(error) => {
                let batches = records.iter().map(|records| AcknowledgementBatch {
                    first: records.first,
                    last: records.last,
                    types: &[AcknowledgeType::Release],
                });
                // Ignore a failure to release the records, because their acquisition locks expire anyway.
                let _ = partition.acknowledge(&*self.io.clock, member, &batches.collect::<Vec<_>>());
                if let PartitionError::Log(error) = &error {
                    self.replicas.log_failed(&partition.log, error);
                }
                Err(SharePartitionError::Log(Arc::new(error)))
            }
        }
    }
}

/// Waits for an event. Returns `true` if it is in one of the session's idle partitions.
async fn is_interrupted(wake: &Wake, idle: Option<&ReadyQueue>) -> bool {
    let Some(idle) = idle else {
        wake.woken().await;
        return false;
    };
    tokio::select! {
        biased;
        () = wake.woken() => false,
        () = idle.woken() => true,
    }
}

fn end_fetch(subscriptions: &[Subscription], now: Monotonic) {
    for (partition, _) in subscriptions.iter().flatten() {
        partition.end_fetch(now);
    }
}

fn subscriptions_at<'a>(
    subscriptions: &'a [Subscription],
    indexes: &'a [usize],
) -> impl Iterator<Item = &'a (Arc<LeaderPartition>, ParkGuard)> {
    indexes.iter().filter_map(|index| subscriptions[*index].as_ref().ok())
}

/// Records the percentage of partitions that returned records, and the time that the fetch took.
fn record_fetch_metrics(subscriptions: &[Subscription], reads: &[ReadResult], elapsed_ms: u64) {
    let Some((partition, _)) = subscriptions.iter().flatten().next() else {
        return;
    };
    let found = reads.iter().flatten().filter(|read| !read.records.is_empty()).count();
    let percent = found * 100 / subscriptions.len();
    partition.metrics.fetch_ratio_percent.record(percent as u64);
    partition.metrics.acquire_time_ms.record(elapsed_ms);
}

/// Returns whether enough bytes are available to try acquiring records.
fn has_enough(request: &ShareFetch, subscriptions: &[Subscription]) -> bool {
    if request.min_bytes <= 1 {
        return true;
    }
    let mut bytes = 0_usize;
    for subscription in subscriptions {
        match subscription {
            Ok((partition, _)) => bytes = bytes.saturating_add(partition.available_bytes(request.max_bytes)),
            Err(_) => return true,
        }
    }
    bytes >= request.min_bytes
}

/// Returns whether a partition's read result completes the fetch, which is the case if it has records or is an error.
fn completes_fetch(read: &ReadResult) -> bool {
    read.as_ref().map_or(true, |read| !read.records.is_empty())
}

fn key(group: &Arc<str>, topic_id: Uuid, partition: PartitionId) -> SharePartitionKey {
    SharePartitionKey::new(group.clone(), topic_id, partition)
}
