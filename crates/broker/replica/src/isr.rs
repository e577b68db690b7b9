//! ISR management for the partitions that this broker leads: detects changes and queues them for the controller.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use klamm_config::{NodeConfig, keys};
use klamm_io::TaskKind;
use klamm_types::{BrokerEpoch, ErrorCode, NodeId, Offset, PartitionId, Uuid};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::cluster::ClusterView;
use crate::context::BrokerContext;
use crate::follower_stalls::{StallDetector, StallVerdict};
use crate::maintenance::{Schedule, Scheduler};
use crate::partition::{
    FetchClock, IdleFetch, IsrChange, Partition, PartitionError, ReadRequest, ReplicaFetch, SyncRules, Work,
};
use crate::throttle::Throttles;
use crate::topic_table::TopicTable;

/// How the leader handles one partition of a follower's fetch.
#[derive(Debug)]
pub enum FetchDecision {
    /// Read the partition. The guard is present if the fetch session may treat the partition as idle.
    Serve(Option<IdleFetch>),
    /// Return no records for now, because the replication throttle is exceeded.
    Throttle,
}

/// Decides from follower fetches and periodic reviews which ISR changes to request from the controller.
#[derive(Debug)]
pub struct IsrTracker {
    context: Arc<BrokerContext>,
    table: Arc<TopicTable>,
    cluster: Arc<ClusterView>,
    throttles: Arc<Throttles>,
    /// The ISR changes that have not been sent to the controller. There is at most one change for each partition that this
    /// broker leads.
    pending: Mutex<BTreeMap<(Uuid, PartitionId), IsrChange>>,
    has_pending: Notify,
    /// The broker incarnations that are known to run Klamm.
    klamm_followers: ArcSwap<BTreeMap<NodeId, BrokerEpoch>>,
    stalls: Mutex<StallDetector>,
    shrinks: AtomicU64,
    expands: AtomicU64,
}

impl IsrTracker {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        table: &Arc<TopicTable>,
        cluster: &Arc<ClusterView>,
        throttles: &Arc<Throttles>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            table: table.clone(),
            cluster: cluster.clone(),
            throttles: throttles.clone(),
            pending: Mutex::default(),
            has_pending: Notify::new(),
            klamm_followers: ArcSwap::default(),
            stalls: Mutex::default(),
            shrinks: AtomicU64::default(),
            expands: AtomicU64::default(),
        })
    }

    /// Returns the numbers of ISR shrinks and ISR expansions requested so far.
    pub(crate) fn changes_counts(&self) -> [u64; 2] {
        [&self.shrinks, &self.expands].map(|count| count.load(Ordering::Relaxed))
    }

    pub(crate) fn pending_count(&self) -> usize {
        self.pending.lock().len()
    }

    /// Records a follower's fetch positions. Call this once per partition, before reading. If a partition gets an error,
    /// return that error in the fetch response. `clock` belongs to the request's fetch session, if the request has a
    /// session.
    pub fn record_fetches<'a>(
        &self,
        fetches: impl IntoIterator<Item = (&'a Partition, ReplicaFetch, &'a ReadRequest)>,
        clock: Option<&FetchClock>,
    ) -> Vec<Result<FetchDecision, PartitionError>> {
        let (active, lag_max) = (self.cluster.active_brokers(), self.lag_max());
        let now = self.context.io.clock.monotonic();
        let rules = SyncRules {
            now,
            lag_max,
            active: &active,
        };
        let record = |(partition, fetch, request): (&Partition, ReplicaFetch, &ReadRequest)| {
            let (change, idle) = partition.record_fetch(fetch, request, &rules, clock)?;
            self.request_change(change);
            let throttle = &self.throttles.leader;
            let may_wait = throttle.is_throttled(partition.name()) && !partition.waits_for(fetch.replica);
            Ok(if may_wait && throttle.is_exceeded(now) {
                FetchDecision::Throttle
            } else {
                FetchDecision::Serve(idle)
            })
        };
        fetches.into_iter().map(record).collect()
    }

    /// Records that a follower runs Klamm, so that [`Self::check_stalls`] monitors it.
    pub fn record_klamm_follower(&self, replica: NodeId, epoch: BrokerEpoch) {
        let is_known = self.klamm_followers.load().get(&replica) == Some(&epoch);
        if !is_known && self.cluster.active_brokers().get(&replica) == Some(&epoch) {
            // A concurrent update may be lost, which that follower's next fetch repairs.
            let mut followers = BTreeMap::clone(&self.klamm_followers.load_full());
            followers.insert(replica, epoch);
            self.klamm_followers.store(Arc::new(followers));
        }
    }

    /// Returns whether [`Self::check_stalls`] may find a stall or has earlier evidence to expire. Never blocks.
    pub fn may_have_stalls(&self) -> bool {
        let has_evidence = self.stalls.try_lock().is_none_or(|stalls| stalls.has_evidence());
        has_evidence || (self.context.work.len(Work::IsrReview) > 0 && !self.klamm_followers.load().is_empty())
    }

    /// Samples the partitions with uncommitted records, and requests the removal of followers that have made no progress
    /// in `checks_max` calls. Takes partition locks.
    pub fn check_stalls(&self, checks_max: u64, fetch_period: Duration) -> StallVerdict {
        let now = self.context.io.clock.monotonic();
        let mut samples = Vec::new();
        let mut waiting = Vec::new();
        for partition in self.context.work.partitions(Work::IsrReview) {
            if let Some(followers) = partition.sample_followers(now, fetch_period) {
                samples.extend(followers);
                waiting.push(partition);
            }
        }
        let active = self.cluster.active_brokers();
        let klamm = self.klamm_followers.load_full();
        let is_monitored = |id: NodeId| active.get(&id).is_some_and(|epoch| klamm.get(&id) == Some(epoch));
        let verdict = self.stalls.lock().check(&samples, checks_max, is_monitored);
        if let StallVerdict::FollowersStalled(stalled) = &verdict {
            let mut partitions = 0_usize;
            for change in waiting
                .iter()
                .filter_map(|partition| partition.remove_stalled(stalled, &active))
            {
                self.request_change(Some(change));
                partitions += 1;
            }
            if partitions > 0 {
                tracing::warn!(
                    followers = ?stalled,
                    partitions,
                    "removing followers from the ISR because they make no progress while others do; check their disks \
                     and their network path to this broker"
                );
            }
        }
        verdict
    }

    /// Counts bytes sent to a follower, for metrics and throttling.
    pub fn record_replicated_bytes(&self, partition: &Partition, bytes: u64) {
        partition.count_replicated_out(bytes);
        self.throttles
            .leader
            .count(partition.name(), bytes, || self.context.io.clock.monotonic());
    }

    /// Waits for and returns the ISR changes requested since the last call. Cancellation-safe.
    pub async fn isr_changes(&self) -> Vec<IsrChange> {
        loop {
            let pending = std::mem::take(&mut *self.pending.lock());
            if !pending.is_empty() {
                return pending.into_values().collect();
            }
            self.has_pending.notified().await;
        }
    }

    /// Handles the controller's response to an ISR change. On success, `result` is the resulting partition epoch.
    pub fn handle_isr_response(&self, change: &IsrChange, result: Result<klamm_types::PartitionEpoch, ErrorCode>) {
        let is_settled = match result {
            // If the partition epoch is unchanged, the controller changed nothing. Otherwise a metadata update will follow.
            Ok(registered) => registered == change.partition_epoch,
            // These errors mean that the controller rejected the change at this partition epoch. Any other error means that
            // the partition has changed, and a metadata update will follow.
            Err(error) => matches!(
                error,
                ErrorCode::INELIGIBLE_REPLICA | ErrorCode::OPERATION_NOT_ATTEMPTED
            ),
        };
        if let Some(partition) = self
            .table
            .identified(change.topic_id, change.partition)
            .filter(|_| is_settled)
        {
            partition.clear_pending_isr_change(change.partition_epoch);
        }
    }

    /// Returns the lowest log start offset among the live replicas. The value may change when one of the events in
    /// [`crate::Events::OF_DELETION`] occurs.
    pub fn low_watermark(&self, partition: &Partition) -> Result<Offset, PartitionError> {
        partition.low_watermark(&self.cluster.active_brokers())
    }

    /// Starts the periodic ISR review.
    pub(crate) fn start(self: &Arc<Self>, scheduler: &Scheduler, config: &NodeConfig) {
        let schedule = Schedule::every(config.duration(keys::REPLICA_LAG_TIME_MAX_MS) / 2);
        scheduler.spawn(TaskKind::IsrMaintenance, schedule, self, Self::review_isrs);
    }

    /// Reviews the ISRs that may have to change, and requests the removal of lagging replicas.
    fn review_isrs(&self) {
        let (active, lag_max) = (self.cluster.active_brokers(), self.lag_max());
        for partition in self.context.work.partitions(Work::IsrReview) {
            let rules = SyncRules {
                now: self.context.io.clock.monotonic(),
                lag_max,
                active: &active,
            };
            self.request_change(partition.review_isr(&rules));
        }
    }

    /// Schedules an ISR review after a broker became inactive. If that broker was about to join an ISR, the high watermark
    /// waits for that broker until the review runs.
    pub(crate) fn review_isrs_soon(self: &Arc<Self>) {
        let tracker = self.clone();
        self.context.io.tasks.spawn(TaskKind::IsrMaintenance, async move {
            let threads = tracker.context.io.disk_threads.clone();
            threads.run(move || tracker.review_isrs()).await;
        });
    }

    fn request_change(&self, change: Option<IsrChange>) {
        let Some(change) = change else { return };
        let counter = if change.is_shrink { &self.shrinks } else { &self.expands };
        counter.fetch_add(1, Ordering::Relaxed);
        let partition = self.table.identified(change.topic_id, change.partition);
        if let Some(partition) = partition.filter(|partition| partition.is_stored()) {
            let isr: Vec<String> = change.isr.iter().map(|(node, _)| node.to_string()).collect();
            tracing::info!(
                target: "kafka.cluster.Partition",
                "[Partition {} broker={}] Requesting an ISR change to {}", partition.name(), self.context.node_id, isr.join(",")
            );
        }
        change.enqueue_in(&mut self.pending.lock());
        self.has_pending.notify_one();
    }

    fn lag_max(&self) -> Duration {
        self.context.config().duration(keys::REPLICA_LAG_TIME_MAX_MS)
    }
}
