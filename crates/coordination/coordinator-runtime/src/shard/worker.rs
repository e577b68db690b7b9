//! The worker task of a shard set, and the handle to it.
//!
//! A call normally runs on the thread that received the request or, by flat combining, on the thread that holds the
//! shards. If commands are queued for the worker, the call is queued after them. The worker handles expensive calls and
//! all background events: leadership changes, loads, timers, and high watermark advances caused by followers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use klamm_io::{Io, Monotonic, Tasks, time};
use klamm_replica::{Partition, Wake};
use klamm_types::{LeaderEpoch, PartitionId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc};

use super::contract::ShardMachine;
use super::flat_combining::FlatCombining;
use super::machine_metrics::MetricValue;
use super::metrics::ShardMetrics;
use super::pending_responses::Reply;
use super::shard_set::{LoadCompletion, ShardSet, ShardSetParts};

/// A command for a worker.
pub(super) enum Command<M: ShardMachine> {
    Call {
        partition: PartitionId,
        call: M::Call,
        reply: Reply<M::CallResponse>,
    },
    /// Notifies the worker that this broker leads the partition.
    Lead {
        partition: Arc<Partition>,
        leader_epoch: LeaderEpoch,
    },
    /// This broker no longer leads the partition, or the partition was deleted.
    Resign(PartitionId),
    Update(M::Update),
}

/// An unhandled call and its reply channel.
pub(super) type UnhandledCall<M> = (<M as ShardMachine>::Call, Reply<<M as ShardMachine>::CallResponse>);

/// A call that one thread has queued for the thread that holds the shards, together with the call's partition.
pub(super) type PublishedCall<M> = (PartitionId, UnhandledCall<M>);

/// The worker task. It exits when its scope is cancelled.
pub(super) struct Worker<M: ShardMachine> {
    io: Io,
    scope: Tasks,
    wake: Wake,
    shared: Arc<Shared<M>>,
    commands: mpsc::Receiver<Command<M>>,
    loads: mpsc::Receiver<LoadCompletion<M>>,
}

/// A handle to a worker and its shards.
pub(super) struct WorkerHandle<M: ShardMachine> {
    shared: Arc<Shared<M>>,
    commands: mpsc::Sender<Command<M>>,
}

/// The state that the worker shares with the network threads.
struct Shared<M: ShardMachine> {
    /// The worker's shards. Their lock is never held across an await.
    shards: FlatCombining<ShardSet<M>>,
    /// The number of commands that are queued or being executed.
    queued: AtomicUsize,
    metrics: ShardMetrics,
    /// Wakes the worker when another thread has left work for it.
    wakeup: Notify,
    /// The most recently collected metric values.
    last_metric_values: Mutex<Vec<MetricValue>>,
}

/// A guard for records in an open batch. If the guard is dropped before the records are appended, the worker appends them.
pub(super) struct AppendGuard<M: ShardMachine> {
    shared: Arc<Shared<M>>,
    is_appended: bool,
}

/// Wakes the worker if a thread panics while holding the shards, because that thread does not check for published calls
/// after it unlocks.
struct PanicGuard<'a>(&'a Notify);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

impl<M: ShardMachine> Worker<M> {
    pub(super) fn new(parts: ShardSetParts<M>) -> (Self, WorkerHandle<M>) {
        let (command_sender, commands) = mpsc::channel(COMMANDS_MAX);
        let (load_sender, loads) = mpsc::channel(LOADS_MAX);
        let io = parts.io.clone();
        let scope = parts.scope.clone();
        let wake = parts.settings.wake.clone();
        let metrics = parts.settings.metrics.clone();
        let shared = Arc::new(Shared {
            shards: FlatCombining::new(ShardSet::new(parts, load_sender)),
            queued: AtomicUsize::new(0),
            metrics,
            wakeup: Notify::new(),
            last_metric_values: Mutex::default(),
        });
        let handle = WorkerHandle {
            shared: shared.clone(),
            commands: command_sender,
        };
        let worker = Self {
            io,
            scope,
            wake,
            shared,
            commands,
            loads,
        };
        (worker, handle)
    }

    pub(super) async fn run(mut self) {
        let scope = self.scope.clone();
        let wake = self.wake.clone();
        let clock = self.io.clock.clone();
        let shared = self.shared.clone();
        loop {
            let (deadline, is_idle) = shared.prepare_to_sleep();
            if !is_idle {
                // Yield, because calls may arrive faster than they are handled and other workers share this thread.
                time::yield_now().await;
            }
            tokio::select! {
                biased;
                () = scope.cancelled() => break,
                () = wake.woken() => shared.shards.lock_state().commit(),
                Some(completion) = self.loads.recv() => shared.shards.lock_state().on_load_completed(completion),
                command = self.commands.recv() => match command {
                    Some(command) => self.on_commands(command),
                    None => break,
                },
                () = shared.wakeup.notified() => shared.append(),
                () = time::sleep_until(&*clock, deadline.unwrap_or_default()), if deadline.is_some() => {}
            }
            shared.shards.lock_state().run_timers();
        }
        let mut shards = shared.shards.lock_state();
        shards.unload_all();
        // Fail the calls that were published in the meantime.
        shared.release(shards);
    }

    /// Executes the queued commands, up to the limit for one batch.
    fn on_commands(&mut self, first: Command<M>) {
        let mut shards = self.shared.shards.lock_state();
        let now = shards.now();
        let mut next = Some(first);
        let mut taken = 0;
        while let Some(command) = next {
            match command {
                Command::Call { partition, call, reply } => {
                    self.shared.metrics.queued.add(-1);
                    // Handle the published calls first, because they may include an earlier call from the same client.
                    self.shared.shards.combine(&mut shards);
                    shards.handle_expensive_calls(now);
                    shards.on_call(now, partition, call, reply);
                }
                Command::Lead {
                    partition,
                    leader_epoch,
                } => shards.lead(partition, leader_epoch),
                Command::Resign(partition) => shards.remove(partition),
                Command::Update(update) => shards.broadcast(now, update),
            }
            taken += 1;
            let is_below_limit = taken < COMMANDS_PER_BATCH_MAX;
            next = if is_below_limit {
                self.commands.try_recv().ok()
            } else {
                None
            };
        }
        shards.append(now);
        self.shared.queued.fetch_sub(taken, Ordering::Release);
    }
}

impl<M: ShardMachine> Clone for WorkerHandle<M> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            commands: self.commands.clone(),
        }
    }
}

impl<M: ShardMachine> WorkerHandle<M> {
    /// Runs `work` with the shards locked, like a thread that is handling a call.
    #[cfg(test)]
    pub(super) fn while_locked<T>(&self, work: impl FnOnce() -> T) -> T {
        let shards = self.shared.shards.lock_state();
        let result = work();
        self.shared.release(shards);
        result
    }

    /// Returns the machines' metric values. If the shards are locked, returns the values from the previous collection.
    pub(super) fn metric_values(&self) -> Vec<MetricValue> {
        if let Some(shards) = self.shared.shards.try_lock_state() {
            *self.shared.last_metric_values.lock() = shards.metric_values();
            self.shared.release(shards);
        }
        self.shared.last_metric_values.lock().clone()
    }

    /// Queues a command, waiting while the queue is full. Returns `false` if the worker has exited.
    pub(super) async fn send(&self, command: Command<M>) -> bool {
        // Reserve a queue slot first, so that this future cannot be cancelled after counting the command but before sending
        // it.
        let Ok(permit) = self.commands.reserve().await else {
            return false;
        };
        self.enqueue(permit, command);
        true
    }

    /// Handles a call immediately, or leaves it to the thread that holds the shards. Returns the call as `Err` if commands
    /// are queued for the worker. A handled call has either completed already or completes after its records are appended.
    pub(super) fn decide(
        &self,
        partition: PartitionId,
        call: M::Call,
        reply: Reply<M::CallResponse>,
    ) -> Result<Option<AppendGuard<M>>, UnhandledCall<M>> {
        // Do not handle the call here while commands are queued, because the call would overtake those commands.
        if self.shared.queued.load(Ordering::Acquire) > 0 {
            return Err((call, reply));
        }
        let Some(mut shards) = self.shared.shards.try_lock_state() else {
            self.shared.shards.publish((partition, (call, reply)));
            self.shared.release_if_free();
            return Ok(None);
        };
        let panic_guard = PanicGuard(&self.shared.wakeup);
        self.shared.shards.combine(&mut shards);
        let is_open = shards.decide(partition, call, reply);
        std::mem::forget(panic_guard);
        self.shared.release(shards);
        Ok(is_open.then(|| AppendGuard {
            shared: self.shared.clone(),
            is_appended: false,
        }))
    }

    /// Queues a command, or returns it if the queue is full.
    pub(super) fn try_send(&self, command: Command<M>) -> Result<(), Command<M>> {
        match self.commands.try_reserve() {
            Ok(permit) => {
                self.enqueue(permit, command);
                Ok(())
            }
            Err(_) => Err(command),
        }
    }

    fn enqueue(&self, permit: mpsc::Permit<'_, Command<M>>, command: Command<M>) {
        if let Command::Call { .. } = command {
            self.shared.metrics.queued.add(1);
        }
        self.shared.queued.fetch_add(1, Ordering::Release);
        permit.send(command);
    }
}

impl<M: ShardMachine> Shared<M> {
    fn append(&self) {
        let mut shards = self.shards.lock_state();
        let now = shards.now();
        shards.append(now);
    }

    /// Executes the calls published while the worker held the shards. Returns the next wake-up time and whether the
    /// worker is idle. If more calls were published in the meantime, the worker is woken and does not sleep.
    fn prepare_to_sleep(&self) -> (Option<Monotonic>, bool) {
        let mut shards = self.shards.lock_state();
        self.shards.combine(&mut shards);
        let now = shards.now();
        shards.handle_expensive_calls(now);
        let deadline = shards.prepare_to_sleep();
        drop(shards);
        let is_idle = self.shards.is_empty();
        if !is_idle {
            self.wakeup.notify_one();
        }
        (deadline, is_idle)
    }

    fn release(&self, shards: MutexGuard<'_, ShardSet<M>>) {
        self.shards.release(shards, || self.wakeup.notify_one());
    }

    /// Executes the published work if no thread holds the lock. Call this after publishing, because the previous holder may
    /// have unlocked without seeing the new work.
    fn release_if_free(&self) {
        if let Some(shards) = self.shards.try_lock_state() {
            self.release(shards);
        }
    }
}

impl<M: ShardMachine> AppendGuard<M> {
    /// Appends the pending records of all threads, unless another thread has already appended them.
    pub(super) fn append(mut self) {
        self.is_appended = true;
        self.shared.shards.publish_append();
        self.shared.release_if_free();
    }

    /// Disarms the guard because another thread has appended the records.
    pub(super) fn disarm(mut self) {
        self.is_appended = true;
    }
}

impl<M: ShardMachine> Drop for AppendGuard<M> {
    fn drop(&mut self) {
        if !self.is_appended {
            self.shared.wakeup.notify_one();
        }
    }
}

/// Capacity of a worker's command queue; senders wait when it is full.
const COMMANDS_MAX: usize = 4096;
/// The maximum number of commands executed before an append.
const COMMANDS_PER_BATCH_MAX: usize = 512;
/// Capacity of the queue of finished loads.
const LOADS_MAX: usize = 4;
