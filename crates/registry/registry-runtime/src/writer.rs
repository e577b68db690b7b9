//! Executes this node's writes one at a time: checks that writing is safe, decides, appends, and decides again after a conflict.
//!
//! A node that loses a conflict appends a claim, and the other nodes wait briefly for its change. Otherwise the node that is
//! closest to the leader would always win. Safety does not depend on that wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_client::Admin;
use klamm_io::{Backoff, LogRateLimiter, time};
use klamm_registry::{Decision, Record, Response, Restoration};
use klamm_types::{ErrorCode, coordinator_partition};
use tokio::sync::Mutex;

use crate::appender::Appender;
use crate::barrier::Barrier;
use crate::cluster::Cluster;
use crate::replay::{BatchKind, Tail};
use crate::store::{Call, Store};
use crate::{RegistryParts, StoreError, topic};

pub(crate) struct Writer {
    store: Arc<Store>,
    barrier: Arc<Barrier>,
    cluster: Cluster,
    group: String,
    /// The latest load after which this node proved its metadata current.
    proven_load: AtomicU64,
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
            proven_load: AtomicU64::new(0),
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

    /// Appends fences and repairs whenever the log needs them. Returns if the topic has lost records.
    pub(crate) async fn run_repairs(&self) {
        let clock = &self.store.io.clock;
        let warnings = LogRateLimiter::new();
        while let Ok(tail) = self.store.tail() {
            let grown = self.store.wait_for(|current| current.end_offset != tail.end_offset);
            if !tail.needs_fence(clock.monotonic()) && self.repairs(true).is_empty() {
                let _ = grown.await;
                continue;
            }
            if let Ok(Err(error)) = time::timeout(TIMEOUT, self.try_repair()).await
                && warnings.is_due(clock.monotonic())
            {
                tracing::warn!(%error, "cannot protect the schema registry's state from compaction; retrying");
            }
            time::sleep(REPAIR_INTERVAL).await;
            let _ = time::timeout(REPAIR_BACKOFF, grown).await;
        }
    }

    /// Appends the schemas of `lost` that the log lacks, and recreates the topic if necessary. A mirror is only checked,
    /// because a writable replacement would assign the same IDs as its source.
    pub(crate) async fn restore(&self, lost: &Store, was_mirror: bool) -> Result<(), StoreError> {
        let mut appender = self.appender.lock().await;
        // The topic's owner may be replacing it.
        self.check_group(&self.store.tail()?).await?;
        if self.is_mirror().unwrap_or(was_mirror) {
            self.barrier.pass().await?.ok_or(StoreError::IncompleteMirror)?;
            let plan = self.plan_restoration(lost);
            if plan.has_conflicts {
                return Err(StoreError::Diverged);
            }
            return plan
                .records
                .is_empty()
                .then_some(())
                .ok_or(StoreError::IncompleteMirror);
        }
        let bytes_max = self.prepare_topic().await?;
        loop {
            let tail = self.take_turn(&mut appender, &mut 0).await?;
            let plan = self.plan_restoration(lost);
            self.check_group(&tail).await?;
            if appender.append(tail, &plan.records, bytes_max).await? {
                return (!plan.has_conflicts).then_some(()).ok_or(StoreError::Diverged);
            }
        }
    }

    fn plan_restoration(&self, lost: &Store) -> Restoration {
        lost.read(|lost| {
            self.store
                .read(|current| Restoration::plan(&lost.state, &current.state))
        })
    }

    fn is_mirror(&self) -> Option<bool> {
        topic::is_mirror(&self.cluster.metadata.load().image, &self.cluster.topic)
    }

    async fn try_repair(&self) -> Result<(), StoreError> {
        if self.is_mirror() == Some(true) {
            return Ok(());
        }
        let mut appender = self.appender.lock().await;
        let now = || self.store.io.clock.monotonic();
        let tail = self.store.tail()?;
        if tail.needs_fence(now()) {
            appender.claim(&tail).await?;
        }
        if self.repairs(true).is_empty() {
            return Ok(());
        }
        let bytes_max = self.prepare_topic().await?;
        // The first round may only append the claim that a change must follow.
        for _ in 0..2 {
            let tail = self.store.tail()?;
            let mut records = self.repairs(false);
            let is_quiet = tail.foreign_backoff_end.is_none_or(|end| end <= now());
            if records.is_empty() && is_quiet && self.check_group(&tail).await.is_ok() {
                records = self.repairs(true);
            }
            if records.is_empty() || tail.last_batch != BatchKind::Foreign {
                let result = appender.append(tail, &records, bytes_max).await;
                if matches!(result, Err(StoreError::UnsupportedLeader(_))) {
                    appender.reserve_ids().await?;
                    if self.repairs(true).is_empty() {
                        return Ok(());
                    }
                }
                return result.map(drop);
            }
            appender.claim(&tail).await?;
        }
        Ok(())
    }

    fn repairs(&self, is_only_registry: bool) -> Vec<Record> {
        self.store.read(|replay| replay.repairs(is_only_registry))
    }

    async fn try_write(&self, appender: &mut Appender, call: &Arc<Call>, draft: &mut Draft) -> Result<(), StoreError> {
        let bytes_max = self.prepare_topic().await?;
        self.yield_to_recovery().await?;
        let mut conflicts = 0;
        loop {
            let tail = self.take_turn(appender, &mut conflicts).await?;
            if (tail.load_count, tail.end_offset) != (draft.tail.load_count, draft.tail.end_offset) {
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

    /// Delays a node that has just started, until the log has a batch of the current leader. The node cannot detect that the
    /// election truncated the log, so its peers need time to restore the lost IDs.
    async fn yield_to_recovery(&self) -> Result<(), StoreError> {
        let tail = self.store.tail()?;
        let has_peers = self.cluster.metadata.load().image.cluster.brokers.len() > 1;
        let delay = tail
            .loaded_at
            .plus(RECOVERY_DELAY)
            .since(self.store.io.clock.monotonic());
        if has_peers && tail.load_count == 1 && !delay.is_zero() {
            let written = self
                .store
                .wait_for(|current| current.batch_epoch >= tail.verified_epoch);
            let _ = time::timeout(delay, written).await;
        }
        Ok(())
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
        // A registry appends a NOOP before it writes, so the slow proof that the offsets topic is absent is needed only after
        // a foreign record, or once after a load from which compaction may have removed that NOOP.
        let may_hide_noop = tail.has_gaps && self.proven_load.load(Ordering::Relaxed) != tail.load_count;
        if self.count_partitions(OFFSETS_TOPIC).is_none() && (tail.foreign_backoff_end.is_some() || may_hide_noop) {
            self.cluster.catch_up().await?;
            self.proven_load.store(tail.load_count, Ordering::Relaxed);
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
const RECOVERY_DELAY: Duration = Duration::from_secs(2);
const _: () = assert!(
    TIMEOUT.as_millis()
        > crate::barrier::TIMEOUT.as_millis() + crate::replay::FOREIGN_BACKOFF.as_millis() + RECOVERY_DELAY.as_millis()
);
const CLAIM_JITTER_MS: u64 = 4;
const REPAIR_INTERVAL: Duration = Duration::from_millis(250);
/// The additional wait after an attempt that appended no record.
const REPAIR_BACKOFF: Duration = Duration::from_millis(750);
const BATCH_BYTES_MAX: usize = 1 << 20;
