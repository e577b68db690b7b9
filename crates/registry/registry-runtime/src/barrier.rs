//! The read barrier: waits until this node has applied every record that was committed before the call.
//!
//! One task queries the proven leader for its high watermark, and all callers that arrived before a round share its result.
//! In addition, a passed barrier is a lease: a writer delays its response by more than [`LEASE`] after its commit, so a round
//! that started less than `LEASE` ago covers every write that a node has acknowledged. This needs no synchronized clocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_client::LATEST_TIMESTAMP;
use klamm_io::{Backoff, Monotonic, time, watch};
use klamm_types::ErrorCode;
use tokio::sync::Notify;

use crate::cluster::{Cluster, Leader};
use crate::replay::Tail;
use crate::store::Store;
use crate::{RegistryParts, StoreError, topic};

pub(crate) struct Barrier {
    store: Arc<Store>,
    cluster: Cluster,
    requested: Notify,
    started_rounds: AtomicU64,
    /// The monotonic time at which the lease of the last started round expires, if that round succeeds.
    pending_lease_end: AtomicU64,
    completed: watch::Sender<Round>,
    /// The monotonic time at which the lease expires.
    lease_end: AtomicU64,
    /// The monotonic time until which [`Self::try_renew_lease`] assumes that an outage continues.
    outage_end: AtomicU64,
}

#[derive(Clone)]
struct Round {
    number: u64,
    started_at: Monotonic,
    /// The leader and its high watermark, or `None` if the topic does not exist.
    result: Result<Option<(Leader, i64)>, StoreError>,
}

impl Barrier {
    pub(crate) fn new(parts: &RegistryParts, store: Arc<Store>) -> Self {
        Self {
            store,
            cluster: Cluster::new(parts, "barrier"),
            requested: Notify::new(),
            started_rounds: AtomicU64::new(0),
            pending_lease_end: AtomicU64::new(0),
            completed: watch::Sender::new(Round {
                number: 0,
                started_at: Monotonic::default(),
                result: Ok(None),
            }),
            lease_end: AtomicU64::new(0),
            outage_end: AtomicU64::new(0),
        }
    }

    /// Runs the requested rounds.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.requested.notified().await;
            let number = self.started_rounds.fetch_add(1, Ordering::SeqCst) + 1;
            let started_at = self.now();
            self.pending_lease_end.store(started_at.plus(LEASE).0, Ordering::SeqCst);
            let result = time::timeout(ROUND_TIMEOUT, self.query_high_watermark()).await;
            let result = result.unwrap_or_else(|_| Err(ErrorCode::REQUEST_TIMED_OUT.into()));
            self.store.metrics.barriers.add(1);
            self.completed.send_replace(Round {
                number,
                started_at,
                result,
            });
        }
    }

    /// Waits until the state is current. Returns the topic's leader, or `None` if the topic does not exist.
    pub(crate) async fn pass(&self) -> Result<Option<Leader>, StoreError> {
        let mut last_error = None;
        let retrying = async {
            let mut backoff = Backoff::without_jitter(Duration::from_millis(10), Duration::from_millis(250));
            loop {
                match self.pass_next_round().await {
                    Err(error) if error.is_transient() => last_error = Some(error),
                    result => return result,
                }
                backoff.wait().await;
            }
        };
        let result = time::timeout(TIMEOUT, retrying).await;
        let lagging = || StoreError::NotCurrent("the node has not read the topic to its end".to_owned());
        result.unwrap_or_else(|_| Err(last_error.unwrap_or_else(lagging)))
    }

    /// Waits until the state has all writes that Klamm nodes have acknowledged. Returns `false` promptly during an outage.
    pub(crate) async fn try_renew_lease(&self) -> bool {
        if self.now().0 < self.outage_end.load(Ordering::Relaxed) {
            return false;
        }
        let renewing = async { self.join_recent_round().await || self.pass().await.is_ok() };
        let has_passed = matches!(time::timeout(TRY_TIMEOUT, renewing).await, Ok(true));
        if !has_passed {
            self.outage_end
                .store(self.now().plus(OUTAGE_RECHECK).0, Ordering::Relaxed);
        }
        has_passed
    }

    /// Returns whether the state has all writes that Klamm nodes have acknowledged. Other registries ignore the lease.
    pub(crate) fn has_lease(&self) -> bool {
        self.now().0 < self.lease_end.load(Ordering::Acquire)
    }

    /// Waits until no node has a lease on a state that is older than this node's.
    pub(crate) async fn outlast_leases(&self) {
        let applied_at = self.store.read(|replay| replay.tail.applied_at);
        let deadline = applied_at.plus(LEASE + LEASE_DRIFT_MAX);
        if self.now() < deadline {
            time::sleep_until(&*self.store.io.clock, deadline).await;
        }
    }

    /// Passes a round that has already started, if its lease covers this call. Otherwise, the readers that find the lease
    /// expired just after the first one would request a second round.
    async fn join_recent_round(&self) -> bool {
        // The number is read last, so it belongs to the round with this lease or to a later one.
        self.now().0 < self.pending_lease_end.load(Ordering::SeqCst)
            && self
                .pass_round(self.started_rounds.load(Ordering::SeqCst))
                .await
                .is_ok()
    }

    async fn pass_next_round(&self) -> Result<Option<Leader>, StoreError> {
        self.store.tail()?;
        let started = self.started_rounds.load(Ordering::SeqCst);
        self.requested.notify_one();
        self.pass_round(started + 1).await
    }

    async fn pass_round(&self, number: u64) -> Result<Option<Leader>, StoreError> {
        // The channel cannot close, because `self` owns the sender.
        let _ = self
            .completed
            .subscribe()
            .wait_for(|round| round.number >= number)
            .await;
        let round = self.completed.borrow().clone();
        let target = round.result?;
        self.store.wait_for(|tail| self.has_reached(tail, target)).await?;
        self.lease_end
            .fetch_max(round.started_at.plus(LEASE).0, Ordering::Release);
        self.outage_end.store(0, Ordering::Relaxed);
        Ok(target.map(|(leader, _)| leader))
    }

    fn has_reached(&self, tail: &Tail, target: Option<(Leader, i64)>) -> bool {
        match target {
            Some((leader, end)) => {
                tail.topic_id == Some(leader.topic_id) && tail.verified_epoch >= leader.epoch && tail.end_offset >= end
            }
            // The topic may have been created since, but the state must not be that of a deleted topic.
            None => {
                tail.load_count > 0
                    && tail.topic_id == self.cluster.metadata.load().image.topics.id(&self.cluster.topic)
            }
        }
    }

    async fn query_high_watermark(&self) -> Result<Option<(Leader, i64)>, StoreError> {
        let Some(leader) = self.cluster.prove_leader(&self.cluster.topic, topic::PARTITION).await? else {
            return Ok(None);
        };
        let end = topic::list_offset(&self.cluster, leader, LATEST_TIMESTAMP).await?;
        Ok(Some((leader, end)))
    }

    fn now(&self) -> Monotonic {
        self.store.io.clock.monotonic()
    }
}

/// All nodes must agree on this value, so a later release may shorten the lease but not the writer's delay.
const LEASE: Duration = Duration::from_millis(5);
/// The allowance for clocks that run at different rates.
const LEASE_DRIFT_MAX: Duration = Duration::from_millis(1);
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
const ROUND_TIMEOUT: Duration = Duration::from_secs(4);
const _: () = assert!(ROUND_TIMEOUT.as_millis() < TIMEOUT.as_millis());
const _: () = assert!(ROUND_TIMEOUT.as_millis() > crate::cluster::PROOF_TIMEOUT.as_millis());
const TRY_TIMEOUT: Duration = Duration::from_millis(250);
const OUTAGE_RECHECK: Duration = Duration::from_secs(2);
