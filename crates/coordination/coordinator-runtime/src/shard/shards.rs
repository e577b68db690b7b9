//! The handle to all shards of one coordinator type on this broker.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Io, TaskKind, ThreadHandle, time};
use klamm_lifecycle::BrokerSession;
use klamm_records::{Compression, CompressionType};
use klamm_replica::{Partition, Wake};
use klamm_types::{LeaderEpoch, NodeId, PartitionId};
use tokio::sync::oneshot;

use super::contract::{Outbox, ShardMachine};
use super::error::ShardError;
use super::machine_metrics::MachineMetrics;
use super::metrics::ShardMetrics;
use super::partition_shard::ShardSettings;
use super::shard_set::ShardSetParts;
use super::worker::{AppendGuard, Command, Worker, WorkerHandle};

/// The limit of [`ShardsConfig::workers`], because each worker allocates its queues at startup.
const WORKERS_MAX: usize = 256;

/// The settings of a coordinator's shards.
#[derive(Clone, Debug)]
pub struct ShardsConfig {
    /// This broker's id, for log messages.
    pub node_id: NodeId,
    pub session: BrokerSession,
    /// The minimum number of worker tasks over which the partitions are distributed.
    pub workers: usize,
    /// The threads of the workers. Each gets at least one worker. If there are none, the workers run on the caller's thread.
    pub threads: Vec<ThreadHandle>,
    /// The compression of appended batches.
    pub compression: Compression,
    /// How long a call waits for its records to be committed.
    pub commit_timeout: Duration,
    /// The number of bytes after which a load releases its disk thread to other jobs.
    pub load_bytes_max: u32,
}

/// A handle to all shards of one coordinator type. All clones refer to the same shards.
pub struct Shards<M: ShardMachine> {
    workers: Arc<[WorkerHandle<M>]>,
    /// Keeps the metrics collector alive as long as the shards.
    machine_metrics: Arc<MachineMetrics<M>>,
}

/// A submitted call whose response can be awaited. Dropping this value discards the response. The call still runs, unless
/// it was never enqueued because the worker's queue was full.
pub struct PendingCall<M: ShardMachine> {
    receiver: oneshot::Receiver<Result<M::CallResponse, ShardError>>,
    remaining_step: RemainingStep<M>,
}

/// The step that remains before the response can arrive.
enum RemainingStep<M: ShardMachine> {
    None,
    /// The call was handled, but its records are not appended yet.
    Append(AppendGuard<M>),
    /// The call must still be sent to the worker, because the worker's queue was full.
    Send(Box<(WorkerHandle<M>, Command<M>)>),
}

impl<M: ShardMachine> Clone for Shards<M> {
    fn clone(&self) -> Self {
        Self {
            workers: self.workers.clone(),
            machine_metrics: self.machine_metrics.clone(),
        }
    }
}

impl<M: ShardMachine> std::fmt::Debug for Shards<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shards")
            .field("coordinator", &M::NAME)
            .finish_non_exhaustive()
    }
}

impl<M: ShardMachine> Shards<M> {
    /// Starts the workers with no shards. `machine` creates an empty machine, and all outgoing messages go to `outbox`.
    pub fn start(
        io: &Io,
        config: ShardsConfig,
        outbox: Arc<dyn Outbox<M::Outgoing>>,
        machine: impl Fn() -> M + Send + Sync + 'static,
    ) -> Self {
        let metrics = ShardMetrics::new(&io.metrics, M::NAME);
        let machine: Arc<dyn Fn() -> M + Send + Sync> = Arc::new(machine);
        let scope = io.tasks.child(M::NAME);
        let mut threads = config.threads.iter().cycle();
        let workers = (0..config.workers.clamp(1, WORKERS_MAX).max(config.threads.len())).map(|_| {
            let (worker, handle) = Worker::new(ShardSetParts {
                title: format!("[{} id={}]", M::TITLE, config.node_id),
                io: io.clone(),
                scope: scope.clone(),
                outbox: outbox.clone(),
                machine: machine.clone(),
                settings: ShardSettings {
                    node_id: config.node_id,
                    session: config.session.clone(),
                    compression: config.compression,
                    commit_timeout: config.commit_timeout,
                    wake: Wake::new(),
                    metrics: metrics.clone(),
                },
                load_bytes_max: config.load_bytes_max,
            });
            let spawn = || scope.spawn(TaskKind::CoordinatorShard, worker.run());
            match threads.next() {
                Some(thread) => thread.enter(spawn),
                None => spawn(),
            };
            handle
        });
        let workers: Arc<[_]> = workers.collect();
        let machine_metrics = Arc::new(MachineMetrics(workers.clone()));
        io.metrics.register(&machine_metrics);
        Self {
            workers,
            machine_metrics,
        }
    }

    /// Calls the machine of a partition and waits for its response.
    pub async fn call(&self, partition: PartitionId, call: M::Call) -> Result<M::CallResponse, ShardError> {
        self.submit(partition, call).response().await
    }

    /// Submits a call without waiting, so that several can be in flight.
    pub fn submit(&self, partition: PartitionId, call: M::Call) -> PendingCall<M> {
        let (reply, receiver) = oneshot::channel();
        let worker = self.worker(partition);
        let remaining_step = match worker.decide(partition, call, reply) {
            Ok(None) => RemainingStep::None,
            Ok(Some(guard)) => RemainingStep::Append(guard),
            Err((call, reply)) => match worker.try_send(Command::Call { partition, call, reply }) {
                Ok(()) => RemainingStep::None,
                Err(command) => RemainingStep::Send(Box::new((worker.clone(), command))),
            },
        };
        PendingCall {
            receiver,
            remaining_step,
        }
    }

    /// Sends an update to all machines, including those that are loaded later.
    pub async fn broadcast(&self, update: &M::Update) {
        for worker in &*self.workers {
            // Ignore a worker that has exited.
            let _ = worker.send(Command::Update(update.clone())).await;
        }
    }

    pub(super) async fn lead(&self, partition: Arc<Partition>, leader_epoch: LeaderEpoch) {
        let worker = self.worker(partition.name().partition);
        // Ignore a send error: the worker exits only when the node stops.
        let _ = worker
            .send(Command::Lead {
                partition,
                leader_epoch,
            })
            .await;
    }

    pub(super) async fn resign(&self, partition: PartitionId) {
        // Ignore a send error: the worker exits only when the node stops.
        let _ = self.worker(partition).send(Command::Resign(partition)).await;
    }

    /// See [`WorkerHandle::while_locked`].
    #[cfg(test)]
    pub(super) fn while_locked<T>(&self, partition: PartitionId, work: impl FnOnce() -> T) -> T {
        self.worker(partition).while_locked(work)
    }

    fn worker(&self, partition: PartitionId) -> &WorkerHandle<M> {
        let index = usize::try_from(partition.0).unwrap_or(0);
        &self.workers[index % self.workers.len()]
    }
}

impl<M: ShardMachine> PendingCall<M> {
    /// Returns the response if it is ready. Most read-only calls have a response immediately.
    pub fn try_response(&mut self) -> Option<Result<M::CallResponse, ShardError>> {
        match self.receiver.try_recv() {
            Ok(result) => {
                if let RemainingStep::Append(guard) = std::mem::replace(&mut self.remaining_step, RemainingStep::None) {
                    guard.disarm();
                }
                Some(result)
            }
            Err(oneshot::error::TryRecvError::Closed) => Some(Err(ShardError::NotCoordinator)),
            Err(oneshot::error::TryRecvError::Empty) => None,
        }
    }

    pub async fn response(mut self) -> Result<M::CallResponse, ShardError> {
        if let Some(result) = self.try_response() {
            return result;
        }
        if let RemainingStep::Append(_) = &self.remaining_step {
            // Let the requests that arrived together run first, so that their records share one batch.
            time::yield_now().await;
            if let Some(result) = self.try_response() {
                return result;
            }
        }
        self.flush().await;
        self.receiver.await.unwrap_or(Err(ShardError::NotCoordinator))
    }

    /// Appends the call's records or enqueues the call, if that step is still pending. Without this method, the step runs
    /// when the response is awaited.
    pub async fn flush(&mut self) {
        match std::mem::replace(&mut self.remaining_step, RemainingStep::None) {
            RemainingStep::None => {}
            RemainingStep::Append(guard) => guard.append(),
            RemainingStep::Send(unsent) => {
                let (worker, command) = *unsent;
                // Ignore a send error: if the worker has exited, awaiting the response returns an error.
                let _ = worker.send(command).await;
            }
        }
    }
}

impl<M: ShardMachine> std::fmt::Debug for PendingCall<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Submitted")
            .field("coordinator", &M::NAME)
            .finish_non_exhaustive()
    }
}

/// Converts a numeric codec setting such as `offsets.topic.compression.codec`. An unknown number means no compression.
pub(crate) fn compression_for_codec(codec: i32) -> Compression {
    match u8::try_from(codec).map(CompressionType::from_id) {
        Ok(Ok(CompressionType::Gzip)) => Compression::Gzip { level: -1 },
        Ok(Ok(CompressionType::Snappy)) => Compression::Snappy,
        Ok(Ok(CompressionType::Lz4)) => Compression::Lz4 { level: 9 },
        Ok(Ok(CompressionType::Zstd)) => Compression::Zstd { level: 3 },
        Ok(Ok(CompressionType::None) | Err(_)) | Err(_) => Compression::None,
    }
}
