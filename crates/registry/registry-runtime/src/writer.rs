//! Executes this node's writes one at a time: checks that writing is safe, decides, appends, and decides again after a conflict.
//!
//! A node that loses a conflict appends a claim, and the other nodes wait briefly for its change. Otherwise the node that is
//! closest to the leader would always win. Safety does not depend on that wait.

use std::sync::Arc;
use std::time::Duration;

use klamm_client::Admin;
use klamm_io::{Backoff, LogRateLimiter, time};
use klamm_registry::{Decision, Record, Response};
use klamm_types::{ErrorCode, coordinator_partition};
use tokio::sync::Mutex;

use crate::appender::Appender;
use crate::barrier::Barrier;
use crate::cluster::Cluster;
use crate::replay::{BatchKind, Replay, Tail};
use crate::store::{Call, Store};
use crate::{RegistryParts, StoreError, topic};

pub(crate) struct Writer {
    store: Arc<Store>,
    barrier: Arc<Barrier>,
    cluster: Cluster,
    group: String,
    /// The lock is the queue of this node's writes. A cancelled write is like one of a node that crashed.
    appender: Mutex<Appender>,
}

/// A decision, which is valid only while the log ends at `tail`.
pub(crate) struct Draft {
    pub(crate) tail: Tail,
    pub(crate) decision: Decision,
}

impl Writer {
    pub(crate) fn new(parts: &RegistryParts, store: Arc<Store>, barrier: Arc<Barrier>) -> Self {
        Self {
            appender: Mutex::new(Appender::new(parts, store.clone())),
            cluster: Cluster::new(parts, "writer"),
            group: parts.group.clone(),
            store,
            barrier,
        }
    }

    pub(crate) async fn write(&self, call: &Arc<Call>, mut draft: Draft) -> Result<Response, StoreError> {
        let mut reason = "its replicas are slow, or other writes keep it busy".to_owned();
        let retrying = async {
            let mut appender = self.appender.lock().await;
            let mut backoff = Backoff::new(&self.store.io, Duration::from_millis(20), Duration::from_millis(500));
            loop {
                match self.try_write(&mut appender, call, &mut draft).await {
                    Err(error) if error.is_transient() => reason = error.to_string(),
                    result => return result,
                }
                backoff.wait().await;
            }
        };
        let result = time::timeout(TIMEOUT, retrying).await;
        result.map_err(|_| StoreError::Unconfirmed(reason))??;
        Ok(draft.decision.response)
    }

    /// Appends repairs whenever the log needs them. They only restate the state, so they may run alongside another registry.
    pub(crate) async fn run_repairs(self: Arc<Self>) {
        let warnings = LogRateLimiter::new();
        while let Ok(tail) = self.store.tail() {
            if self.store.read(Replay::repairs).is_empty() {
                let _ = self
                    .store
                    .wait_for(|current| current.end_offset != tail.end_offset)
                    .await;
                continue;
            }
            if let Ok(Err(error)) = time::timeout(TIMEOUT, self.try_repair()).await
                && warnings.is_due(self.store.io.clock.monotonic())
            {
                tracing::warn!(%error, "cannot protect the schema registry's state from compaction; retrying");
            }
            time::sleep(REPAIR_INTERVAL).await;
        }
    }

    async fn try_repair(&self) -> Result<(), StoreError> {
        let mut appender = self.appender.lock().await;
        let bytes_max = self.prepare_topic().await?;
        let mut tail = self.store.tail()?;
        if tail.last_batch == BatchKind::Foreign {
            appender.claim(&tail).await?;
            tail = self.store.tail()?;
        }
        if tail.last_batch != BatchKind::Foreign {
            appender
                .append(tail, &self.store.read(Replay::repairs), bytes_max)
                .await?;
        }
        Ok(())
    }

    async fn try_write(&self, appender: &mut Appender, call: &Arc<Call>, draft: &mut Draft) -> Result<(), StoreError> {
        let bytes_max = self.prepare_topic().await?;
        let mut conflicts = 0;
        loop {
            let tail = self.take_turn(appender, &mut conflicts).await?;
            if (tail.topic_id, tail.end_offset) != (draft.tail.topic_id, draft.tail.end_offset) {
                *draft = Draft {
                    tail,
                    decision: self.store.decide(call).await,
                };
            }
            if draft.decision.records.is_empty() {
                if tail.last_batch == BatchKind::OwnClaim {
                    // Release the claim. If this fails, it expires.
                    let _ = time::timeout(CLAIM_DURATION, appender.append(tail, &[Record::noop()], bytes_max)).await;
                }
                return Ok(());
            }
            // A registry that joins after this check appends a NOOP and reads up to it before it decides. The change
            // either precedes that NOOP or takes no effect.
            self.check_group(&tail).await?;
            if appender.append(tail, &draft.decision.records, bytes_max).await? {
                return Ok(());
            }
            self.store.metrics.write_conflicts.add(1);
            conflicts += 1;
        }
    }

    /// Creates the topic if necessary, and checks that it keeps its records. Returns the maximum size of a batch.
    async fn prepare_topic(&self) -> Result<usize, StoreError> {
        if self.store.tail()?.topic_id.is_none() {
            topic::create(&self.cluster).await?;
        }
        let leader = self
            .barrier
            .pass()
            .await?
            .ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        if let Some(count @ 2..) = self.count_partitions(&self.cluster.topic) {
            return Err(StoreError::PartitionCount(count));
        }
        let settings = topic::describe(&self.cluster, leader).await?;
        if settings.cleanup_policy.contains("delete") {
            return Err(StoreError::CleanupPolicy(settings.cleanup_policy));
        }
        Ok(settings.batch_bytes_max.min(BATCH_BYTES_MAX))
    }

    /// Returns a tail that a change of this node may follow, after appending a claim if necessary.
    async fn take_turn(&self, appender: &mut Appender, conflicts: &mut u64) -> Result<Tail, StoreError> {
        let io = &self.store.io;
        loop {
            let tail = self.store.tail()?;
            let now = io.clock.monotonic();
            let foreign_backoff = tail.foreign_backoff_end.unwrap_or(now).since(now);
            let delay = if tail.last_batch == BatchKind::Foreign || !foreign_backoff.is_zero() {
                self.check_group(&tail).await?;
                foreign_backoff
            } else if tail.last_batch == BatchKind::PeerClaim {
                tail.applied_at.plus(CLAIM_DURATION).since(now)
            } else if tail.last_batch == BatchKind::Change && *conflicts > 0 {
                // The longer a node has waited, the earlier it claims.
                Duration::from_millis(io.random.below(CLAIM_JITTER_MS / *conflicts))
            } else {
                return Ok(tail);
            };
            let grown = self.store.wait_for(|current| current.end_offset != tail.end_offset);
            if time::timeout(delay, grown).await.is_err() {
                appender.claim(&tail).await?;
            }
            *conflicts += 1;
        }
    }

    /// Fails unless the group in which Confluent's registry and Karapace elect their writer is proven empty.
    async fn check_group(&self, tail: &Tail) -> Result<(), StoreError> {
        match self.has_group_members(tail).await {
            Ok(false) => Ok(()),
            Ok(true) => Err(StoreError::ForeignRegistry(self.group.clone())),
            Err(error) => {
                let reason = match error {
                    StoreError::Client(error) => error.to_string(),
                    error => error.to_string(),
                };
                Err(StoreError::UnknownGroup {
                    group: self.group.clone(),
                    reason,
                })
            }
        }
    }

    /// FindCoordinator is not used, because it would create the offsets topic and can return a replaced coordinator.
    async fn has_group_members(&self, tail: &Tail) -> Result<bool, StoreError> {
        // The slow proof that the offsets topic is absent is needed only if another producer has written to the log.
        if self.count_partitions(OFFSETS_TOPIC).is_none() && tail.foreign_backoff_end.is_some() {
            self.cluster.catch_up().await?;
        }
        let Some(count) = self.count_partitions(OFFSETS_TOPIC) else {
            return Ok(false);
        };
        let partition = coordinator_partition(&self.group, count as i32);
        let coordinator = self.cluster.prove_leader(OFFSETS_TOPIC, partition).await?;
        let coordinator = coordinator.ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
        let admin = Admin::for_broker(&self.cluster.brokers, coordinator.id.0, topic::REQUEST_TIMEOUT_MS);
        match admin.describe_classic_group(&self.group).await {
            Ok(group) => Ok(!group.members.is_empty()),
            Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn count_partitions(&self, topic: &str) -> Option<usize> {
        let published = self.cluster.metadata.load();
        published
            .image
            .topics
            .get_by_name(topic)
            .map(|topic| topic.partitions.len())
    }
}

const OFFSETS_TOPIC: &str = "__consumer_offsets";
const TIMEOUT: Duration = Duration::from_secs(15);
/// The time for which the other nodes wait after a claim.
const CLAIM_DURATION: Duration = Duration::from_secs(1);
const CLAIM_JITTER_MS: u64 = 4;
const REPAIR_INTERVAL: Duration = Duration::from_millis(250);
const BATCH_BYTES_MAX: usize = 1 << 20;
