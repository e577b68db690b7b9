//! ISR management for the partitions that this broker leads: detects changes and queues them for the controller.

pub(crate) mod follower_contacts;
pub(crate) mod follower_monitor;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use klamm_config::{NodeConfig, keys};
use klamm_healing::FetchTiming;
use klamm_io::TaskKind;
use klamm_types::{BrokerEpoch, ErrorCode, NodeId, Offset, PartitionId, Uuid};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::context::BrokerContext;
use crate::fetcher::throttle::Throttles;
use crate::maintenance::{Schedule, Scheduler};
use crate::metadata::cluster::ClusterView;
use crate::metadata::topic_table::TopicTable;
use crate::partition::isr::follower_contacts::FollowerContacts;
use crate::partition::{
    FetchClock, IdleFetch, IsrChange, Partition, PartitionError, ReadRequest, ReplicaFetch, SyncRules, Work,
};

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
    contacts: FollowerContacts,
    /// The broker incarnations that may join only the ISRs that need them.
    excluded: ArcSwap<BTreeMap<NodeId, BrokerEpoch>>,
    shrinks: AtomicU64,
    expands: AtomicU64,
    failures: AtomicU64,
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
            contacts: FollowerContacts::default(),
            excluded: ArcSwap::default(),
            shrinks: AtomicU64::default(),
            expands: AtomicU64::default(),
            failures: AtomicU64::default(),
        })
    }

    /// Returns the numbers of ISR shrinks and ISR expansions requested so far, and of the requests that failed.
    pub(crate) fn changes_counts(&self) -> [u64; 3] {
        [&self.shrinks, &self.expands, &self.failures].map(|count| count.load(Ordering::Relaxed))
    }

    /// Counts an ISR change for which the controller returned an error. [`Self::handle_isr_response`] calls this.
    pub fn count_failure(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn pending_count(&self) -> usize {
        self.pending.lock().len()
    }

    /// Returns the number of active brokers that are excluded from this leader's ISRs.
    pub(crate) fn excluded_count(&self) -> usize {
        let active = self.cluster.active_brokers();
        let excluded = self.excluded.load();
        excluded
            .iter()
            .filter(|(id, epoch)| active.get(*id) == Some(*epoch))
            .count()
    }

    /// Returns the function that records a follower's fetch position in one partition of a request. Call it once per partition,
    /// before reading, and return its error in the fetch response. `clock` belongs to the request's fetch session, if there is one.
    pub fn fetch_recorder(
        &self,
        clock: Option<&FetchClock>,
    ) -> impl Fn(&Partition, ReplicaFetch, &ReadRequest) -> Result<FetchDecision, PartitionError> {
        let active = self.cluster.active_brokers();
        let lag_max = self.lag_max();
        let now = self.context.io.clock.monotonic();
        let excluded = self.excluded.load();
        move |partition, fetch, request| {
            let rules = SyncRules {
                now,
                lag_max,
                active: &active,
                excluded: &excluded,
                cluster: &self.cluster,
            };
            let (change, idle) = partition.record_fetch(fetch, request, &rules, clock)?;
            self.request_change(change);
            let throttle = &self.throttles.leader;
            let may_wait = throttle.is_throttled(partition.name()) && !partition.waits_for(fetch.replica);
            Ok(if may_wait && throttle.is_exceeded(now) {
                FetchDecision::Throttle
            } else {
                FetchDecision::Serve(idle)
            })
        }
    }

    /// Records a fetch request of a follower that runs Klamm, even if all its partitions are idle.
    pub fn record_klamm_follower(
        &self,
        replica: NodeId,
        epoch: BrokerEpoch,
        max_wait: Duration,
        clock: Option<&FetchClock>,
    ) {
        if self.cluster.active_brokers().get(&replica) == Some(&epoch) {
            let now = self.context.io.clock.monotonic();
            if let Some(round_trip) = clock.and_then(|clock| clock.measure_round_trip(now)) {
                self.contacts.set_round_trip(replica, round_trip);
            }
            self.contacts.record_fetch(replica, epoch, max_wait, now);
        }
    }

    pub fn has_klamm_followers(&self) -> bool {
        !self.contacts.is_empty()
    }

    /// Returns the arrival times of the Klamm followers' fetches. Takes no lock.
    pub fn follower_timings(&self) -> BTreeMap<NodeId, FetchTiming> {
        self.contacts
            .timings(self.context.io.clock.monotonic(), &self.cluster.active_brokers())
    }

    pub fn set_excluded(&self, excluded: &BTreeMap<NodeId, BrokerEpoch>) {
        let before = self.excluded.swap(Arc::new(excluded.clone()));
        for follower in excluded.keys().filter(|id| !before.contains_key(*id)) {
            tracing::warn!(
                %follower,
                "excluding a follower from the ISRs that can spare it, because it repeatedly delays commits; check its \
                 disks, and its network path to this broker for packet loss"
            );
        }
        for follower in before.keys().filter(|id| !excluded.contains_key(*id)) {
            tracing::info!(%follower, "an excluded follower may join the ISRs again");
        }
    }

    /// Counts bytes sent to a follower, for metrics and throttling.
    pub fn record_replicated_bytes(&self, partition: &Partition, bytes: u64) {
        partition.traffic().count_replicated_out(bytes);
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
        if result.is_err() {
            self.count_failure();
        }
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
        scheduler.spawn(TaskKind::IsrMaintenance, schedule, self, |tracker, _| {
            tracker.review_isrs()
        });
    }

    /// Reviews the ISRs that may have to change, and requests the removal of lagging replicas.
    fn review_isrs(&self) {
        for partition in self.context.work.partitions(Work::IsrReview) {
            self.propose(|rules| partition.review_isr(rules));
        }
    }

    /// Requests the change that `decide` derives from the current rules, and returns whether there is one.
    pub(crate) fn propose(&self, decide: impl FnOnce(&SyncRules<'_>) -> Option<IsrChange>) -> bool {
        let change = decide(&SyncRules {
            now: self.context.io.clock.monotonic(),
            lag_max: self.lag_max(),
            active: &self.cluster.active_brokers(),
            excluded: &self.excluded.load(),
            cluster: &self.cluster,
        });
        let has_change = change.is_some();
        self.request_change(change);
        has_change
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
