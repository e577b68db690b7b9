//! ISR management for the partitions that this broker leads: detects changes and queues them for the controller.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use klamm_config::{NodeConfig, keys};
use klamm_io::TaskKind;
use klamm_types::{BrokerEpoch, ErrorCode, NodeId, Offset, PartitionId, Uuid};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::cluster::ClusterView;
use crate::context::BrokerContext;
use crate::follower_contacts::FollowerContacts;
use crate::follower_delays::{DELAY_CHECKS_PER_SECOND, DelayDetector, LagSample};
use crate::follower_stalls::{StallDetector, StallVerdict};
use crate::maintenance::{Schedule, Scheduler};
use crate::packet_loss::{PacketLossDetector, TcpCounters};
use crate::partition::{
    Count, FetchClock, IdleFetch, IsrChange, Partition, PartitionError, ReadRequest, ReplicaFetch, SyncRules, Work,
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
    contacts: FollowerContacts,
    /// The result of the last [`FollowerContacts::count_silence`].
    silent_checks: AtomicU64,
    /// Whether the last check found that no in-sync follower fetches.
    is_unfollowed: AtomicBool,
    packet_loss: Mutex<PacketLossDetector>,
    delays: Mutex<DelayDetector>,
    /// The result of the last [`DelayDetector::check`].
    excluded: ArcSwap<BTreeMap<NodeId, BrokerEpoch>>,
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
            contacts: FollowerContacts::default(),
            silent_checks: AtomicU64::default(),
            is_unfollowed: AtomicBool::default(),
            packet_loss: Mutex::default(),
            delays: Mutex::default(),
            excluded: ArcSwap::default(),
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

    /// Returns the number of active brokers that are excluded from this leader's ISRs.
    pub(crate) fn excluded_count(&self) -> usize {
        let active = self.cluster.active_brokers();
        let excluded = self.excluded.load();
        excluded
            .iter()
            .filter(|(id, epoch)| active.get(*id) == Some(*epoch))
            .count()
    }

    /// Records a follower's fetch positions. Call this once per partition, before reading. If a partition gets an error,
    /// return that error in the fetch response. `clock` belongs to the request's fetch session, if the request has a
    /// session.
    pub fn record_fetches<'a>(
        &self,
        fetches: impl IntoIterator<Item = (&'a Partition, ReplicaFetch, &'a ReadRequest)>,
        clock: Option<&FetchClock>,
    ) -> Vec<Result<FetchDecision, PartitionError>> {
        let active = self.cluster.active_brokers();
        let lag_max = self.lag_max();
        let now = self.context.io.clock.monotonic();
        let excluded = self.excluded.load();
        let rules = SyncRules {
            now,
            lag_max,
            active: &active,
            excluded: &excluded,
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

    /// Returns whether [`Self::check_delays`] has partitions to sample.
    pub fn has_unsettled_partitions(&self) -> bool {
        self.context.work.len(Work::IsrReview) > 0
    }

    /// Accumulates the time for which single followers delay commits, and excludes a follower from the ISRs once that time
    /// reaches half of `stall_timeout`. Takes partition locks if `samples_partitions` is set.
    pub fn check_delays(&self, stall_timeout: Duration, samples_partitions: bool) {
        if !self.delays.lock().start_check(self.context.work.len(Work::IsrReview)) {
            return;
        }
        let now = self.context.io.clock.monotonic();
        let mut samples: Vec<LagSample> = Vec::new();
        let mut blocked = Vec::new();
        // If this host loses packets, the delays are not the followers' fault.
        let is_lossy = self.packet_loss.lock().is_suspected();
        if samples_partitions && !is_lossy {
            for partition in self.context.work.partitions(Work::IsrReview) {
                for sample in partition.sample_lag(now).unwrap_or_default() {
                    samples.push(sample);
                    if sample.blocks_commits {
                        blocked.push((partition.clone(), sample.replica));
                    }
                }
            }
        }
        let timings = self.contacts.timings(now);
        let checks_max = stall_timeout.as_secs() * u64::from(DELAY_CHECKS_PER_SECOND) / 2;
        let mut delays = self.delays.lock();
        let excluded = delays.check(&samples, &timings, checks_max);
        blocked.retain(|(_, replica)| excluded.contains_key(replica) && delays.is_delayed(*replica));
        drop(delays);
        self.publish_exclusions(&excluded);
        let active = self.cluster.active_brokers();
        let rules = SyncRules {
            now,
            lag_max: self.lag_max(),
            active: &active,
            excluded: &excluded,
        };
        for (partition, replica) in blocked {
            self.request_change(partition.remove_excluded(replica, &rules));
            // The review releases the high watermark if the follower was only about to join.
            self.request_change(partition.review_isr(&rules));
        }
    }

    fn publish_exclusions(&self, excluded: &BTreeMap<NodeId, BrokerEpoch>) {
        let before = self.excluded.load_full();
        if *before == *excluded {
            return;
        }
        self.excluded.store(Arc::new(excluded.clone()));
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

    /// Starts a check for stalls, and returns whether it needs a call of [`Self::check_stalls`]. Takes no partition lock.
    pub fn start_stall_check(&self, checks_max: u64) -> bool {
        let now = self.context.io.clock.monotonic();
        let leaderships = self.context.work.count(Count::Leaders);
        let silent_checks = self.contacts.count_silence(now, leaderships);
        self.silent_checks.store(silent_checks, Ordering::Relaxed);
        if silent_checks <= checks_max {
            self.is_unfollowed.store(false, Ordering::Relaxed);
        }
        if self.contacts.late(now).len() > 1 {
            return true;
        }
        self.packet_loss.lock().record(None);
        let has_evidence = self.stalls.try_lock().is_none_or(|stalls| stalls.has_evidence());
        has_evidence
            || self.is_silence_suspicious(checks_max)
            || (self.has_unsettled_partitions() && self.has_klamm_followers())
    }

    /// Silence is normal for a broker without in-sync followers, so it causes only two scans unless they find a fault.
    fn is_silence_suspicious(&self, checks_max: u64) -> bool {
        let silent_checks = self.silent_checks.load(Ordering::Relaxed);
        [checks_max + 1, 3 * checks_max].contains(&silent_checks) || self.is_unfollowed.load(Ordering::Relaxed)
    }

    /// Checks whether followers are stalled or this leader is unreachable, after `checks_max` checks with the same symptom.
    /// Takes partition locks. Changes no ISR unless `shrinks_isrs` is set.
    pub fn check_stalls(&self, checks_max: u64, fetch_period: Duration, shrinks_isrs: bool) -> StallVerdict {
        let monitored = self.contacts.monitored(&self.cluster.active_brokers());
        let mut late = self.contacts.late(self.context.io.clock.monotonic());
        late.retain(|replica| monitored.contains(replica));
        let counters = if late.len() > 1 {
            TcpCounters::read(&*self.context.io.disk)
        } else {
            None
        };
        self.packet_loss.lock().record(counters);
        let verdict = self.check_progress(checks_max, fetch_period, &monitored, shrinks_isrs);
        let is_lossy = self.packet_loss.lock().is_confirmed();
        let mut unreached = None;
        if self.is_silence_suspicious(checks_max) {
            // A follower that has not fetched yet may still be creating its logs.
            let must_have_fetched = self.silent_checks.load(Ordering::Relaxed) < 3 * checks_max;
            unreached = self.in_sync_followers_among(&monitored, must_have_fetched);
            self.is_unfollowed.store(unreached.is_some(), Ordering::Relaxed);
        } else if is_lossy {
            unreached = self.in_sync_followers_among(&late, false);
        }
        unreached.map_or(verdict, StallVerdict::LeaderUnreachable)
    }

    /// Returns the in-sync and excluded followers if all in-sync followers are `impaired`, and at least two followers are, so
    /// that this leader is the outlier. Visits all partitions.
    fn in_sync_followers_among(
        &self,
        impaired: &BTreeSet<NodeId>,
        must_have_fetched: bool,
    ) -> Option<BTreeSet<NodeId>> {
        let mut followers = BTreeSet::new();
        for partition in self.table.all() {
            for (replica, has_fetched) in partition.list_in_sync_followers().unwrap_or_default() {
                if !impaired.contains(&replica) {
                    return None;
                }
                if has_fetched || !must_have_fetched {
                    followers.insert(replica);
                }
            }
        }
        let has_successor = !followers.is_empty();
        let excluded = self.excluded.load_full();
        followers.extend(excluded.keys().copied().filter(|replica| impaired.contains(replica)));
        (has_successor && followers.len() > 1).then_some(followers)
    }

    /// Samples the partitions with uncommitted records, and requests the removal of followers that have made no progress
    /// in `checks_max` calls.
    fn check_progress(
        &self,
        checks_max: u64,
        fetch_period: Duration,
        monitored: &BTreeSet<NodeId>,
        shrinks_isrs: bool,
    ) -> StallVerdict {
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
        let verdict = self
            .stalls
            .lock()
            .check(&samples, checks_max, |id| monitored.contains(&id));
        let is_lossy = self.packet_loss.lock().is_suspected();
        if let StallVerdict::FollowersStalled(stalled) = &verdict
            && shrinks_isrs
            && !is_lossy
        {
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
        let active = self.cluster.active_brokers();
        let lag_max = self.lag_max();
        for partition in self.context.work.partitions(Work::IsrReview) {
            let excluded = self.excluded.load();
            let rules = SyncRules {
                now: self.context.io.clock.monotonic(),
                lag_max,
                active: &active,
                excluded: &excluded,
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
