//! The shards of one worker, with their pending log loads and their deadlines.
//!
//! Calls are handled sequentially, followed by one append for each affected shard. Logs load in the background. Calls run
//! on the thread that holds the set's lock, which is either the worker or a network thread. A network thread leaves
//! expensive calls to the worker.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Backoff, Io, Monotonic, StepTrackingClock, TaskKind, Tasks};
use klamm_replica::Partition;
use klamm_types::{LeaderEpoch, PartitionId, Timestamp};
use tokio::sync::mpsc;

use super::contract::{Outbox, ShardMachine};
use super::error::ShardError;
use super::flat_combining::Combine;
use super::loader::{LoadError, LoadedMachine, load};
use super::machine_metrics::MetricValue;
use super::partition_shard::{Now, OutOfSync, PartitionShard, ShardSettings};
use super::pending_responses::Reply;
use super::worker::PublishedCall;

/// The dependencies of a shard set.
pub(super) struct ShardSetParts<M: ShardMachine> {
    /// The prefix of log messages.
    pub(super) title: String,
    pub(super) io: Io,
    pub(super) scope: Tasks,
    pub(super) outbox: Arc<dyn Outbox<M::Outgoing>>,
    /// Creates an empty machine.
    pub(super) machine: Arc<dyn Fn() -> M + Send + Sync>,
    pub(super) settings: ShardSettings,
    pub(super) load_bytes_max: u32,
}

/// The shards of one worker.
pub(super) struct ShardSet<M: ShardMachine> {
    parts: ShardSetParts<M>,
    clock: StepTrackingClock,
    update: Option<M::Update>,
    slots: BTreeMap<PartitionId, Slot<M>>,
    /// The shards that have handled a call or another event since the last append, without duplicates.
    touched: Vec<PartitionId>,
    /// Expensive calls that wait for the worker, and the calls that arrived after them. The number of requests in flight
    /// limits the length of this queue.
    expensive_calls: VecDeque<PublishedCall<M>>,
    /// Calls for shards that are reloading after a wall clock step. The calls are handled when the reload finishes, so that
    /// clients see no error.
    deferred_calls: BTreeMap<PartitionId, Vec<PublishedCall<M>>>,
    deadlines: BTreeSet<(Timestamp, PartitionId)>,
    /// Partitions that must be reloaded.
    out_of_sync: Vec<(Arc<Partition>, LeaderEpoch)>,
    /// The worker's next timer wake-up.
    timer_deadline: Option<Monotonic>,
    /// The earliest commit deadline added since `timer_deadline` was set.
    new_timeout: Option<Monotonic>,
    load_sender: mpsc::Sender<LoadCompletion<M>>,
    loads_count: u64,
}

enum Slot<M: ShardMachine> {
    Loading {
        partition: Arc<Partition>,
        leader_epoch: LeaderEpoch,
        load: u64,
        started: Monotonic,
        /// The number of consecutive attempts to load the partition that failed before the current attempt.
        failures: u32,
    },
    Active {
        shard: Box<PartitionShard<M>>,
        /// The deadline under which the shard is currently listed in the set's `deadlines`.
        deadline: Option<Timestamp>,
    },
    /// The load failed and is retried later. The cause may be temporary: corrupt data is repaired from other replicas, and
    /// file descriptors become free.
    Failed {
        partition: Arc<Partition>,
        leader_epoch: LeaderEpoch,
        retry_at: Monotonic,
        failures: u32,
    },
}

/// The result of loading a partition. `load` is the sequence number of the load attempt.
pub(super) struct LoadCompletion<M> {
    partition: PartitionId,
    load: u64,
    result: Result<LoadedMachine<M>, LoadError>,
}

impl<M: ShardMachine> ShardSet<M> {
    /// Creates an empty set. The results of loads are sent to `load_sender`.
    pub(super) fn new(parts: ShardSetParts<M>, load_sender: mpsc::Sender<LoadCompletion<M>>) -> Self {
        Self {
            clock: StepTrackingClock::new(&*parts.io.clock),
            parts,
            update: None,
            slots: BTreeMap::new(),
            touched: Vec::new(),
            expensive_calls: VecDeque::new(),
            deferred_calls: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            out_of_sync: Vec::new(),
            timer_deadline: None,
            new_timeout: None,
            load_sender,
            loads_count: 0,
        }
    }

    pub(super) fn now(&self) -> Now {
        let monotonic = self.parts.io.clock.monotonic();
        Now {
            wall: self.clock.steady.wall_at(monotonic),
            system: self.parts.io.clock.wall(),
            monotonic,
        }
    }

    fn next_deadline(&self) -> Option<Monotonic> {
        self.deadlines
            .first()
            .map(|(at, _)| self.clock.steady.monotonic_at(*at))
    }

    fn active(&self) -> impl Iterator<Item = &PartitionShard<M>> {
        self.slots.values().filter_map(|slot| match slot {
            Slot::Active { shard, .. } => Some(&**shard),
            Slot::Loading { .. } | Slot::Failed { .. } => None,
        })
    }

    /// Returns the metric values of all active machines.
    pub(super) fn metric_values(&self) -> Vec<MetricValue> {
        self.active().flat_map(PartitionShard::metric_values).collect()
    }

    pub(super) fn on_call(&mut self, now: Now, partition: PartitionId, call: M::Call, reply: Reply<M::CallResponse>) {
        let error = match self.slots.get_mut(&partition) {
            Some(Slot::Active { shard, .. }) if !M::is_notification(&call) && shard.may_be_replaced(now) => {
                ShardError::MayBeReplaced
            }
            Some(Slot::Active { shard, .. }) => {
                touch(&mut self.touched, partition);
                let result = shard.call(now, call, reply);
                return self.reload_if_out_of_sync(partition, result);
            }
            Some(Slot::Loading { .. }) => match self.deferred_calls.get_mut(&partition) {
                Some(deferred) if deferred.len() < DEFERRED_CALLS_MAX => {
                    self.parts.settings.metrics.queued.add(1);
                    return deferred.push((partition, (call, reply)));
                }
                _ => ShardError::Loading,
            },
            Some(Slot::Failed { .. }) | None => ShardError::NotCoordinator,
        };
        // Ignore a send error: the caller may have stopped waiting.
        let _ = reply.send(Err(error));
    }

    pub(super) fn broadcast(&mut self, now: Now, update: M::Update) {
        for id in self.slots.keys().copied().collect::<Vec<_>>() {
            if let Some(Slot::Active { shard, .. }) = self.slots.get_mut(&id) {
                touch(&mut self.touched, id);
                let result = shard.notify(now, &update);
                self.reload_if_out_of_sync(id, result);
            }
        }
        self.update = Some(update);
    }

    /// Appends the open batch of each shard in `touched`, and updates the deadlines of those shards.
    pub(super) fn append(&mut self, now: Now) {
        while let Some(id) = self.touched.pop() {
            let Some(Slot::Active { shard, deadline }) = self.slots.get_mut(&id) else {
                continue;
            };
            let appended = shard.append(now);
            let timeout = shard.next_timeout();
            self.new_timeout = self.new_timeout.into_iter().chain(timeout).min();
            let next = shard.next_deadline();
            if next != *deadline {
                deadline.map(|at| self.deadlines.remove(&(at, id)));
                next.map(|at| self.deadlines.insert((at, id)));
                *deadline = next;
            }
            self.reload_if_out_of_sync(id, appended);
        }
    }

    /// Runs the machines' expired timers and fails the calls whose commit deadline has passed.
    pub(super) fn run_timers(&mut self) {
        let now = self.now();
        for _ in 0..TICKS_MAX {
            let Some((_, id)) = self.deadlines.first().copied().filter(|(at, _)| *at <= now.wall) else {
                break;
            };
            let Some(Slot::Active { shard, .. }) = self.slots.get_mut(&id) else {
                self.deadlines.pop_first();
                continue;
            };
            touch(&mut self.touched, id);
            let result = shard.tick(now);
            self.reload_if_out_of_sync(id, result);
            self.append(now);
        }
        for slot in self.slots.values_mut() {
            if let Slot::Active { shard, .. } = slot {
                shard.time_out(now.monotonic);
            }
        }
    }

    /// Processes finished writes and advanced high watermarks.
    pub(super) fn commit(&mut self) {
        for (id, slot) in &mut self.slots {
            match slot {
                Slot::Active { shard, .. } if shard.has_unwritten_batches() => touch(&mut self.touched, *id),
                Slot::Active { shard, .. } if shard.is_uncommitted() => shard.commit(),
                Slot::Active { .. } | Slot::Loading { .. } | Slot::Failed { .. } => {}
            }
        }
        self.append(self.now());
    }

    pub(super) fn lead(&mut self, partition: Arc<Partition>, new_epoch: LeaderEpoch) {
        let id = partition.name().partition;
        match self.slots.get_mut(&id) {
            // This broker is still the leader, so the shard's state matches the log. If a leader epoch was skipped,
            // however, another broker may have led the partition and fenced this shard's messages at other nodes. In that
            // case the shard is reloaded, which resends the messages.
            Some(Slot::Active { shard, .. })
                if shard.partition().topic_id() == partition.topic_id()
                    && new_epoch.0 - shard.leader_epoch().0 <= 1 =>
            {
                shard.set_leader_epoch(new_epoch);
                shard.commit();
            }
            Some(Slot::Loading {
                partition: loading_partition,
                leader_epoch,
                ..
            }) if loading_partition.topic_id() == partition.topic_id() => *leader_epoch = new_epoch,
            _ => {
                self.remove(id);
                self.start_load(partition, new_epoch, 0);
            }
        }
    }

    fn start_load(&mut self, partition: Arc<Partition>, leader_epoch: LeaderEpoch, failures: u32) {
        self.loads_count += 1;
        let id = partition.name().partition;
        let load_number = self.loads_count;
        let parts = &self.parts;
        parts.settings.metrics.loading.add(1);
        tracing::info!(target: LOGGER, "{} Scheduling loading of metadata from {} with epoch {leader_epoch}",
            parts.title, partition.name());
        let io = parts.io.clone();
        let machine = (parts.machine)();
        let bytes_max = parts.load_bytes_max;
        let replica = partition.clone();
        let loads = self.load_sender.clone();
        parts.scope.spawn(TaskKind::CoordinatorLoad, async move {
            let result = load(&io, replica, machine, bytes_max).await;
            // Ignore a send error: the worker may have exited.
            let _ = loads
                .send(LoadCompletion {
                    partition: id,
                    load: load_number,
                    result,
                })
                .await;
        });
        let slot = Slot::Loading {
            partition,
            leader_epoch,
            load: load_number,
            started: parts.io.clock.monotonic(),
            failures,
        };
        self.slots.insert(id, slot);
    }

    fn warn_about_rollback(&self, partition: &Partition, loaded: Option<&LoadedMachine<M>>) {
        if loaded.is_some_and(|loaded| loaded.blocks_rollback)
            && let Some(warning) = self.update.as_ref().and_then(M::rollback_warning)
        {
            tracing::warn!(partition = %partition.name(), "{warning}");
        }
    }

    /// Puts the deferred calls at the front of the queue, because they are older than the other calls that wait for the
    /// worker.
    fn requeue_deferred_calls(&mut self, partition: PartitionId) {
        let deferred = self.deferred_calls.remove(&partition).unwrap_or_default();
        for call in deferred.into_iter().rev() {
            self.expensive_calls.push_front(call);
        }
    }

    pub(super) fn on_load_completed(&mut self, completion: LoadCompletion<M>) {
        let Some(Slot::Loading {
            partition,
            leader_epoch,
            load,
            started,
            failures,
        }) = self.slots.get(&completion.partition)
        else {
            return;
        };
        if *load != completion.load {
            return;
        }
        let partition = partition.clone();
        let leader_epoch = *leader_epoch;
        let started = *started;
        let failures = *failures;
        self.requeue_deferred_calls(completion.partition);
        let now = self.now();
        let outbox = self.parts.outbox.clone();
        let settings = self.parts.settings.clone();
        let loaded = completion.result.as_ref().ok();
        let (records_count, size_bytes) = loaded.map_or((0, 0), |loaded| (loaded.records_count, loaded.size_bytes));
        self.warn_about_rollback(&partition, loaded);
        let new_shard = |loaded| PartitionShard::new(loaded, partition.clone(), leader_epoch, outbox, settings);
        let shard = completion.result.and_then(|loaded| Ok(new_shard(loaded)?));
        self.remove(completion.partition);
        let metrics = &self.parts.settings.metrics;
        let mut shard = match shard {
            Ok(shard) => shard,
            Err(error) => {
                tracing::error!(target: LOGGER, "{} Failed to load metadata from {} with epoch {leader_epoch} due to {error}.",
                    self.parts.title, partition.name());
                metrics.failed.add(1);
                if let Some(error) = error.into_log_error() {
                    partition.report(error);
                }
                let slot = Slot::Failed {
                    partition,
                    leader_epoch,
                    retry_at: now.monotonic.plus(LOAD_BACKOFF.delay_after(failures)),
                    failures: failures + 1,
                };
                self.slots.insert(completion.partition, slot);
                return;
            }
        };
        let elapsed_ms = u64::try_from(now.monotonic.since(started).as_millis()).unwrap_or(u64::MAX);
        metrics.load_ms.record(elapsed_ms);
        metrics.active.add(1);
        // Kafka's log message includes the time that the load spent in the scheduler. Klamm always reports 0 for that time.
        tracing::info!(target: LOGGER,
            "{} Finished loading of metadata from {} with epoch {leader_epoch} in {elapsed_ms}ms where 0ms was spent in the \
             scheduler. Loaded {records_count} records which total to {size_bytes} bytes.",
            self.parts.title, partition.name());
        let activated = match &self.update {
            Some(update) => shard.activate(now, update),
            None => Ok(()),
        };
        let slot = Slot::Active {
            shard: Box::new(shard),
            deadline: None,
        };
        self.slots.insert(completion.partition, slot);
        touch(&mut self.touched, completion.partition);
        self.reload_if_out_of_sync(completion.partition, activated);
        self.append(now);
    }

    /// Removes a shard that no longer matches its log, so that the worker reloads it.
    fn reload_if_out_of_sync(&mut self, id: PartitionId, result: Result<(), OutOfSync>) {
        if let (Err(OutOfSync), Some(Slot::Active { shard, .. })) = (result, self.slots.get(&id)) {
            let out_of_sync = (shard.partition().clone(), shard.leader_epoch());
            self.remove(id);
            self.out_of_sync.push(out_of_sync);
        }
    }

    /// Starts pending loads and returns the next wake-up time. Only the worker may start loads, because a load task would
    /// be dropped when the thread that spawned it exits.
    pub(super) fn prepare_to_sleep(&mut self) -> Option<Monotonic> {
        for (partition, leader_epoch) in std::mem::take(&mut self.out_of_sync) {
            let id = partition.name().partition;
            if !self.slots.contains_key(&id) {
                self.start_load(partition, leader_epoch, 0);
            }
        }
        let retry_at = self.retry_loads();
        // Wake up periodically to check for wall clock steps, because a clock step does not wake the worker.
        let clock_check = (!self.slots.is_empty()).then(|| self.now().monotonic.plus(CLOCK_CHECK_INTERVAL));
        let timeouts = self.active().filter_map(|shard| shard.next_timeout());
        self.timer_deadline = timeouts
            .chain(self.next_deadline())
            .chain(retry_at)
            .chain(clock_check)
            .min();
        self.new_timeout = None;
        self.timer_deadline
    }

    /// Adopts the new time after a wall clock step, so that the state machines persist correct timestamps. The shards are
    /// then reloaded, because their deadlines were computed from the old time. Only the worker may call this.
    fn apply_clock_step(&mut self, now: Now) {
        if !self.clock.is_step_due(now.monotonic, now.system) || !self.clock.apply_step(&*self.parts.io.clock) {
            return;
        }
        let active: Vec<_> = self
            .active()
            .map(|shard| (shard.partition().clone(), shard.leader_epoch()))
            .collect();
        for (partition, leader_epoch) in active {
            let id = partition.name().partition;
            self.remove(id);
            self.start_load(partition, leader_epoch, 0);
            self.deferred_calls.insert(id, Vec::new());
        }
    }

    /// Retries the failed loads whose backoff has expired. Returns the time of the next retry.
    fn retry_loads(&mut self) -> Option<Monotonic> {
        let now = self.now().monotonic;
        let mut due = Vec::new();
        let mut next = None;
        for slot in self.slots.values() {
            if let Slot::Failed {
                partition,
                leader_epoch,
                retry_at,
                failures,
            } = slot
            {
                if *retry_at <= now {
                    due.push((partition.clone(), *leader_epoch, *failures))
                } else {
                    next = next.into_iter().chain([*retry_at]).min()
                }
            }
        }
        for (partition, leader_epoch, failures) in due {
            self.remove(partition.name().partition);
            self.start_load(partition, leader_epoch, failures);
        }
        next
    }

    /// Handles a call immediately unless it is expensive. Returns `true` if its response awaits an append of the open batch.
    pub(super) fn decide(&mut self, partition: PartitionId, call: M::Call, reply: Reply<M::CallResponse>) -> bool {
        let now = self.now();
        self.handle_unless_expensive(now, partition, call, reply);
        let is_open = match self.slots.get(&partition) {
            Some(Slot::Active { shard, .. }) => shard.has_open_records(),
            _ => false,
        };
        if !is_open {
            self.append(now);
        }
        is_open
    }

    /// Handles a call, or queues it for the worker if it is expensive. Later calls queue behind it to preserve request order.
    fn handle_unless_expensive(
        &mut self,
        now: Now,
        partition: PartitionId,
        call: M::Call,
        reply: Reply<M::CallResponse>,
    ) {
        let is_expensive = match self.slots.get(&partition) {
            Some(Slot::Active { shard, .. }) => shard.is_expensive(now, &call),
            _ => false,
        };
        // After a clock step, calls wait until the worker has adopted the new time. A transaction that started with the old
        // time could otherwise time out immediately.
        let awaits_clock = self.clock.is_step_due(now.monotonic, now.system);
        if is_expensive || awaits_clock || !self.expensive_calls.is_empty() {
            self.parts.settings.metrics.queued.add(1);
            self.expensive_calls.push_back((partition, (call, reply)));
        } else {
            self.on_call(now, partition, call, reply);
        }
    }

    /// Adopts any clock step, then handles the queued expensive calls. Only the worker may call this.
    pub(super) fn handle_expensive_calls(&mut self, now: Now) {
        self.apply_clock_step(now);
        if self.expensive_calls.is_empty() {
            return;
        }
        while let Some((partition, (call, reply))) = self.expensive_calls.pop_front() {
            self.parts.settings.metrics.queued.add(-1);
            self.on_call(now, partition, call, reply);
        }
        self.append(now);
    }

    /// Unloads all shards when the worker exits.
    pub(super) fn unload_all(&mut self) {
        for id in self.slots.keys().copied().collect::<Vec<_>>() {
            self.remove(id);
        }
        // All shards are now unloaded, so handling the queued calls fails each of them.
        let now = self.now();
        self.handle_expensive_calls(now);
        self.out_of_sync.clear();
    }

    /// Unloads a shard and fails its waiting calls with `NotCoordinator`.
    pub(super) fn remove(&mut self, id: PartitionId) {
        let metrics = &self.parts.settings.metrics;
        for (_, (_, reply)) in self.deferred_calls.remove(&id).unwrap_or_default() {
            metrics.queued.add(-1);
            // Ignore a send error: the caller may have stopped waiting.
            let _ = reply.send(Err(ShardError::NotCoordinator));
        }
        match self.slots.remove(&id) {
            Some(Slot::Active { shard, deadline }) => {
                metrics.active.add(-1);
                tracing::info!(target: LOGGER, "{} Finished unloading metadata for {} with epoch {}.",
                    self.parts.title, shard.partition().name(), shard.leader_epoch());
                deadline.map(|at| self.deadlines.remove(&(at, id)));
                shard.unload();
            }
            Some(Slot::Loading { .. }) => metrics.loading.add(-1),
            Some(Slot::Failed { .. }) => metrics.failed.add(-1),
            None => {}
        }
    }
}

impl<M: ShardMachine> Combine for ShardSet<M> {
    type Call = PublishedCall<M>;

    fn combine(&mut self, calls: Vec<PublishedCall<M>>) {
        let now = self.now();
        for (partition, (call, reply)) in calls {
            self.handle_unless_expensive(now, partition, call, reply);
        }
        self.append(now);
    }

    fn needs_worker(&self) -> bool {
        let is_earlier = |at| self.timer_deadline.is_none_or(|timer_deadline| at < timer_deadline);
        let due = self.new_timeout.into_iter().chain(self.next_deadline());
        !self.out_of_sync.is_empty() || !self.expensive_calls.is_empty() || due.min().is_some_and(is_earlier)
    }
}

fn touch(touched: &mut Vec<PartitionId>, id: PartitionId) {
    // A linear search is enough: there is usually one entry, and rarely more than a few.
    if !touched.contains(&id) {
        touched.push(id);
    }
}

/// The logger name that Kafka uses for these messages. Operators' scripts search the log for this name.
const LOGGER: &str = "org.apache.kafka.coordinator.common.runtime.CoordinatorRuntime";
/// The longest time for which a clock step can go unnoticed.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of calls that may wait for one shard to reload. Further calls get a retriable error.
const DEFERRED_CALLS_MAX: usize = 1024;
/// The maximum number of timers that run before calls are handled again.
const TICKS_MAX: usize = 64;
/// The backoff after a failed load.
const LOAD_BACKOFF: Backoff = Backoff::without_jitter(Duration::from_secs(1), Duration::from_secs(300));
