//! The replayed state, which the reader updates and all threads read.
//!
//! A writer that waits for a lock blocks new readers, and network threads must not block. Long reads therefore also hold an
//! asynchronous gate, and the reader takes the lock only while the gate excludes them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use klamm_io::{Io, Metrics, watch};
use klamm_records::Batch;
use klamm_registry::{Access, Decision, Request};
use klamm_types::LeaderEpoch;
use parking_lot::RwLock;
use tokio::sync::Semaphore;

use crate::StoreError;
use crate::metrics::StoreMetrics;
use crate::replay::{Replay, Tail};

pub(crate) struct Store {
    pub(crate) io: Io,
    pub(crate) metrics: StoreMetrics,
    /// The random ID of this node's writer.
    pub(crate) writer: u64,
    replay: RwLock<Replay>,
    gate: Arc<tokio::sync::RwLock<()>>,
    /// Limits the compute threads that the registry occupies.
    compute_slots: Arc<Semaphore>,
    /// The end of `replay`, or the loss of records.
    status: watch::Sender<Result<Tail, StoreError>>,
    generation: AtomicU64,
    has_last_copy: AtomicBool,
}

/// A request with the permissions of its client.
pub(crate) struct Call {
    pub(crate) request: Request,
    pub(crate) access: Arc<dyn Access + Send + Sync>,
}

impl Store {
    pub(crate) fn new(io: &Io) -> Self {
        Self::with_writer(io, &io.metrics, io.random.next_u64())
    }

    /// Creates an empty store of the same writer, whose metrics are not exported.
    pub(crate) fn create_private(&self) -> Self {
        Self::with_writer(&self.io, &Metrics::default(), self.writer)
    }

    fn with_writer(io: &Io, metrics: &Metrics, writer: u64) -> Self {
        let replay = Replay::new(None, writer);
        Self {
            io: io.clone(),
            metrics: StoreMetrics::new(metrics),
            writer,
            status: watch::Sender::new(Ok(replay.tail)),
            replay: RwLock::new(replay),
            gate: Arc::default(),
            compute_slots: Arc::new(Semaphore::new((io.cpu_count / 2).max(2))),
            generation: AtomicU64::new(0),
            has_last_copy: AtomicBool::new(false),
        }
    }

    /// Calls `read`, which must be quick. The replay is empty until the topic is loaded.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Replay) -> T) -> T {
        read(&self.replay.read())
    }

    pub(crate) async fn decide(self: &Arc<Self>, call: &Arc<Call>) -> Decision {
        if !call.request.is_expensive() {
            return self.decide_inline(call);
        }
        let slot = self.compute_slots.clone().acquire_owned().await;
        let gate = self.gate.clone().read_owned().await;
        let store = self.clone();
        let call = call.clone();
        let job = move || {
            // The job owns the guards, because it continues if its caller is cancelled.
            let _guards = (slot, gate);
            store.decide_inline(&call)
        };
        self.io.disk_threads.compute(job).await
    }

    fn decide_inline(&self, call: &Call) -> Decision {
        self.read(|replay| klamm_registry::decide(&replay.state, &call.request, &*call.access))
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns a position that the state has at least reached. Fails if the topic has lost records.
    pub(crate) fn tail(&self) -> Result<Tail, StoreError> {
        self.status.borrow().clone()
    }

    /// Waits until the tail satisfies the predicate. Fails if the topic has lost records.
    pub(crate) async fn wait_for(&self, predicate: impl Fn(&Tail) -> bool) -> Result<Tail, StoreError> {
        let mut status = self.status.subscribe();
        // The channel cannot close, because `self` owns the sender.
        let _ = status.wait_for(|status| status.as_ref().map_or(true, &predicate)).await;
        self.tail()
    }

    /// Applies the batches that the leader of `epoch` returned.
    pub(crate) async fn apply(&self, batches: &[Batch<'_>], epoch: LeaderEpoch) {
        let _gate = self.gate.write().await;
        for batch in batches {
            self.replay.write().apply(batch, &*self.io.clock);
        }
        self.replay.write().tail.verified_epoch = epoch;
        self.publish();
    }

    /// Replaces the state with a newly loaded one.
    pub(crate) async fn replace(&self, mut loaded: Replay) {
        let _gate = self.gate.write().await;
        self.read(|previous| {
            loaded.state.inherit_ids(&previous.state);
            loaded.has_values |= previous.has_values;
            loaded.tail.load_count = previous.tail.load_count + 1;
            loaded.tail.loaded_at = self.io.clock.monotonic();
        });
        // The previous state is freed after the lock is released.
        let _previous = std::mem::replace(&mut *self.replay.write(), loaded);
        self.publish();
    }

    /// Reports that the topic has lost records, unless a loss is already known.
    pub(crate) fn report_loss(&self, error: StoreError) {
        if self.tail().is_ok() {
            self.has_last_copy
                .store(self.read(|replay| replay.has_values), Ordering::Release);
            self.fail(error);
        }
    }

    /// Fails all barriers and writes until [`Self::resume_from`].
    pub(crate) fn fail(&self, error: StoreError) {
        tracing::error!(%error, "the schema registry now serves only lookups of the IDs that it knows");
        self.metrics.data_loss.set(1);
        self.status.send_modify(|status| *status = Err(error));
    }

    /// Returns whether the topic has lost records after this node loaded it.
    pub(crate) fn has_last_copy(&self) -> bool {
        self.has_last_copy.load(Ordering::Acquire)
    }

    /// Clears the loss, and takes the state of a private store that has read the restored topic.
    pub(crate) async fn resume_from(&self, restored: &Self) {
        let replay = std::mem::replace(&mut *restored.replay.write(), Replay::new(None, self.writer));
        self.replace(replay).await;
        let tail = self.read(|replay| replay.tail);
        self.has_last_copy.store(false, Ordering::Release);
        self.metrics.data_loss.set(0);
        self.status.send_modify(|status| *status = Ok(tail));
    }

    pub(crate) async fn wait_for_recovery(&self) {
        let _ = self.status.subscribe().wait_for(Result::is_ok).await;
    }

    fn publish(&self) {
        let replay = self.replay.read();
        self.metrics.record(&replay);
        self.generation.fetch_add(1, Ordering::Release);
        self.status.send_modify(|status| {
            if let Ok(tail) = status {
                *tail = replay.tail;
            }
        });
    }
}
