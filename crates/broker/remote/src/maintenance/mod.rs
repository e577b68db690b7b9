//! The periodic task that applies remote retention, reports the uploaded offsets to the logs, and starts a job for each partition
//! that has requests to make.
//!
//! The task visits only the partitions that have sealed segments of a tiered topic or segments in remote storage.

mod current_metadata;
mod deleter;
mod job;
mod log_start;
mod plan;
mod producer_download;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use klamm_config::keys;
use klamm_io::{Monotonic, Tasks, time};
use klamm_quorum::PublishedImage;
use klamm_remote_metadata::{LogStartReason, PartitionSegments};
use klamm_replica::{ReplicaView, TieredReplica};
use klamm_types::{LeaderEpoch, Offset, TopicIdPartition, TopicName};
use parking_lot::Mutex;

use self::current_metadata::CurrentMetadata;
use self::job::{Job, Workers};
use self::plan::Plan;
use crate::context::Context;
use crate::metadata_log::write_snapshot_if_due;
use crate::metrics::Status;
use crate::reading::Reader;

pub(crate) struct Maintenance {
    context: Arc<Context>,
    workers: Arc<Workers>,
    reader: Arc<Reader>,
    /// The partitions that have a job.
    running: Arc<Mutex<BTreeSet<TopicIdPartition>>>,
    /// The cluster metadata of the last round.
    published: Arc<PublishedImage>,
    /// The partitions that this broker led in the last round, with the leader epoch if their segments were known.
    led: BTreeMap<TopicIdPartition, Option<LeaderEpoch>>,
    /// Since when the segments of each partition have had no topic, or when they were last compared with the bucket.
    orphaned_since: BTreeMap<TopicIdPartition, Monotonic>,
    /// Since when each partition has continuously had an upload due.
    due_since: BTreeMap<TopicIdPartition, Monotonic>,
}

/// The results of one round.
#[derive(Default)]
struct Round {
    status: Status,
    work: Work,
    /// The leaders whose first offsets have no segment.
    with_gap: BTreeSet<TopicIdPartition>,
    led: BTreeMap<TopicIdPartition, Option<LeaderEpoch>>,
    orphaned_since: BTreeMap<TopicIdPartition, Monotonic>,
    due_since: BTreeMap<TopicIdPartition, Monotonic>,
}

/// The work that a round has found.
#[derive(Default)]
struct Work {
    /// The jobs to start, and whether each is for a topic that does not exist.
    jobs: Vec<(TopicName, TopicIdPartition, bool)>,
    /// The leaders whose log start offset advances because of retention.
    expiring: Vec<(TieredReplica, (Offset, LogStartReason))>,
    /// The leaders whose log start offset is not checkpointed yet.
    advanced: Vec<TieredReplica>,
}

/// Removes a partition from the running jobs when its job ends.
struct RunningJob(Arc<Mutex<BTreeSet<TopicIdPartition>>>, TopicIdPartition);

impl Maintenance {
    pub(crate) fn new(context: Arc<Context>, reader: Arc<Reader>) -> Self {
        Self {
            workers: Arc::new(Workers::new(context.clone())),
            published: context.metadata.load(),
            context,
            reader,
            running: Arc::default(),
            led: BTreeMap::new(),
            orphaned_since: BTreeMap::new(),
            due_since: BTreeMap::new(),
        }
    }

    /// Runs until `scope` is cancelled. A round always finishes, because it may write checkpoints, which must not happen while the
    /// logs are being closed.
    pub(crate) async fn run(mut self, scope: Tasks) {
        let context = self.context.clone();
        loop {
            let was_ready = context.log.is_ready();
            let round = move || (self.visit_partitions(), self);
            let work;
            (work, self) = context.io.disk_threads.run(round).await;
            self.perform(work, &scope).await;
            let interval = context
                .replicas
                .config()
                .duration(keys::REMOTE_LOG_MANAGER_TASK_INTERVAL_MS);
            let until_ready = async {
                while was_ready || !context.log.is_ready() {
                    time::sleep(if was_ready { interval } else { READINESS_CHECK_INTERVAL }).await;
                }
            };
            tokio::select! {
                biased;
                () = scope.cancelled() => break,
                _ = time::timeout(interval, until_ready) => {}
            }
        }
        // The next run could not distinguish a topic that was deleted since the last round from an unknown one.
        let persist = move || {
            self.record_topic_deletions();
            write_snapshot_if_due(&self.context.log);
        };
        context.io.disk_threads.run(persist).await;
    }

    async fn perform(&self, work: Work, scope: &Tasks) {
        let Work {
            jobs,
            expiring,
            mut advanced,
        } = work;
        for (topic, partition, is_topic_absent) in jobs {
            self.start_job(topic, partition, is_topic_absent);
        }
        let context = self.context.clone();
        let mut current = None;
        if let Some((first, _)) = expiring.first() {
            let confirmed = tokio::select! {
                biased;
                () = scope.cancelled() => return,
                confirmed = CurrentMetadata::confirm(&context) => confirmed,
            };
            let warn = |error: &_| context.warn("apply remote retention", &first.0.name().topic, first.id(), error);
            current = confirmed.inspect_err(warn).ok();
        }
        if current.is_none() && advanced.is_empty() {
            return;
        }
        let advance = move |blocking| {
            for (replica, expiry) in expiring {
                if current.is_some_and(|current| log_start::advance(blocking, &context, &replica, expiry, current)) {
                    advanced.push(replica);
                }
            }
            // Segments are deleted only below a checkpointed log start offset.
            context.replicas.checkpoint_log_starts();
            advanced
        };
        for replica in self.context.io.disk_threads.run_blocking(advance).await {
            self.start_job(replica.0.name().topic.clone(), replica.id(), false);
        }
    }

    fn record_topic_deletions(&mut self) {
        let before = std::mem::replace(&mut self.published, self.context.metadata.load());
        self.context.log.record_topic_deletions(&before, &self.published);
    }

    fn start_job(&self, topic: TopicName, partition: TopicIdPartition, is_topic_absent: bool) {
        if self.running.lock().insert(partition) {
            let running = RunningJob(self.running.clone(), partition);
            let job = Job::new(self.workers.clone(), topic, partition);
            self.context.spawn(async move {
                job.run(is_topic_absent).await;
                drop(running);
            });
        }
    }

    /// Visits the partitions and returns the work that they need. Blocks on disk I/O.
    fn visit_partitions(&mut self) -> Work {
        self.record_topic_deletions();
        let Context {
            replicas,
            lost_metadata,
            log,
            metrics,
            ..
        } = &*self.context;
        let local = replicas
            .tiered_partitions()
            .into_iter()
            .map(|partition| TieredReplica(partition).id());
        let partitions: BTreeSet<TopicIdPartition> = local.chain(log.partitions()).collect();
        let published = self.published.clone();
        let mut round = Round::default();
        for partition in partitions {
            let summarize = |segments: &PartitionSegments| Some((segments.topic()?.clone(), segments.finished_bytes()));
            let remote = log.segments(partition, summarize).flatten();
            match (published.image.topics.get(partition.topic_id), remote) {
                (None, Some((topic, _))) => self.visit_orphan(topic, partition, &mut round),
                (Some(_), Some((topic, bytes))) => *round.status.cluster_bytes.entry(topic).or_default() += bytes,
                (_, None) => {}
            }
            if let Some((replica, view)) = self
                .context
                .replica(partition)
                .and_then(|replica| replica.view().map(|view| (replica, view)))
            {
                self.visit_replica(&replica, &view, &mut round);
            }
        }
        lost_metadata.retain(&round.with_gap);
        metrics.publish(round.status, |topic| {
            published.image.topics.get_by_name(topic).is_some()
        });
        write_snapshot_if_due(log);
        self.reader.expire();
        (self.led, self.orphaned_since, self.due_since) = (round.led, round.orphaned_since, round.due_since);
        round.work
    }

    /// Schedules the deletion of segments whose topic does not exist. The partition's last leader deletes them immediately. If it
    /// cannot, the leader of their metadata partition does, and later any other broker that has seen the topic's deletion.
    fn visit_orphan(&self, topic: TopicName, partition: TopicIdPartition, round: &mut Round) {
        let log = &self.context.log;
        let now = self.context.io.clock.monotonic();
        let since = *self.orphaned_since.get(&partition).unwrap_or(&now);
        let was_leader = self.led.contains_key(&partition);
        round.led.extend(was_leader.then_some((partition, None)));
        let is_deleted = log.topic_deleted_at(partition.topic_id).is_some();
        let delay = match (is_deleted, log.leads_metadata_of(partition)) {
            (true, _) if was_leader => Duration::ZERO,
            (true, true) => ORPHAN_DELAY,
            (true, false) | (false, true) => LATE_ORPHAN_DELAY,
            (false, false) => Duration::MAX,
        };
        let is_due = now.since(since) >= delay;
        round
            .orphaned_since
            .insert(partition, if is_due && !is_deleted { now } else { since });
        round.work.jobs.extend(is_due.then_some((topic, partition, true)));
    }

    /// Evaluates the retention of a leader, and marks the segments that its election has discarded.
    fn visit_leader(&self, replica: &TieredReplica, view: &ReplicaView, round: &mut Round) {
        let Context { io, log, .. } = &*self.context;
        let partition = replica.id();
        let started = io.clock.monotonic();
        let is_new = self.led.get(&partition) != Some(&Some(view.leader_epoch));
        let known = log.segments(partition, |segments| {
            let discarded = is_new.then(|| plan::discarded_by(view, segments));
            (discarded, plan::retained_from(&view.log, segments, io.clock.wall()))
        });
        let topic = round.status.topics.entry(replica.0.name().topic.clone()).or_default();
        topic.size_computation += io.clock.monotonic().since(started);
        round
            .led
            .insert(partition, known.is_some().then_some(view.leader_epoch));
        let Some((discarded, expiry)) = known else { return };
        if let Some(discarded) = discarded.filter(|discarded| !discarded.is_empty()) {
            tracing::warn!(
                partition = %replica.0.name(), segments = discarded.len(),
                "remote storage has records that this leader lacks, after an unclean election or the loss of a disk. They are \
                 kept for retention.ms; copy them to a new topic with klamm remote restore --rename"
            );
            log.discard(partition, &discarded);
        }
        round
            .work
            .expiring
            .extend(expiry.map(|expiry| (replica.clone(), expiry)));
        if view.checkpointed_start < view.log.log_start_offset {
            round.work.advanced.push(replica.clone());
        }
    }

    fn visit_replica(&self, replica: &TieredReplica, view: &ReplicaView, round: &mut Round) {
        let Context {
            io, log, lost_metadata, ..
        } = &*self.context;
        let partition = replica.id();
        let now = io.clock.wall();
        if view.is_leader {
            self.visit_leader(replica, view, round);
        }
        let inspect = |segments: &PartitionSegments| {
            (
                Plan::new(&self.context, view, segments),
                segments.finished_bytes(),
                segments.len(),
            )
        };
        // Until the metadata is replayed, every sealed segment counts as lagging, so that an unavailable topic raises an alert.
        let known = log.segments(partition, inspect);
        let is_known = known.is_some();
        let (plan, remote_bytes, remote_count) = known.unwrap_or_default();
        if is_known && plan.uploaded_end(&view.log) != view.log.uploaded_end && view.log.config.tiering.is_some() {
            replica.set_uploaded_end(view, plan.uploaded_end(&view.log));
        }
        let is_due = view.is_leader && view.log.is_upload_due(plan.upload_from, now).unwrap_or(true);
        let needs_download = plan.epoch_source.is_some() || plan.producer_source.is_some();
        let has_work = is_due || needs_download || plan.restored.is_some() || !plan.deletions.is_empty();
        round.with_gap.extend(plan.gap.is_some().then_some(partition));
        if is_known && (has_work || (plan.gap.is_some() && lost_metadata.is_check_due(partition))) {
            round.work.jobs.push((replica.0.name().topic.clone(), partition, false));
        }
        if view.is_leader {
            // A job ends only when no upload is due, so a partition without one has caught up since the last round.
            let is_behind = !is_known || self.running.lock().contains(&partition);
            let now = io.clock.monotonic();
            let since = *self
                .due_since
                .get(&partition)
                .filter(|_| is_due && is_behind)
                .unwrap_or(&now);
            round.due_since.extend(is_due.then_some((partition, since)));
            let remote = (remote_bytes, remote_count as u64);
            record_status(&mut round.status, replica, view, &plan, remote, now.since(since));
        }
    }
}

/// Adds a leader to the gauges. `remote` is the size and the number of its remote segments.
fn record_status(
    status: &mut Status,
    replica: &TieredReplica,
    view: &ReplicaView,
    plan: &Plan,
    remote: (u64, u64),
    lag: Duration,
) {
    let name = replica.0.name();
    let log = &view.log;
    let topic = status.topics.entry(name.topic.clone()).or_default();
    if log.config.copying().is_some() {
        let pending = log.sealed_from(plan.upload_from);
        topic.copy_lag_bytes += pending.bytes;
        topic.copy_lag_segments += pending.count;
    }
    topic.delete_lag_bytes += plan
        .deletions
        .iter()
        .map(|(segment, _)| u64::from(segment.size_bytes))
        .sum::<u64>();
    topic.delete_lag_segments += plan.deletions.len() as u64;
    topic.size_bytes += remote.0;
    topic.segments += remote.1;
    topic.upload_lag_seconds = topic.upload_lag_seconds.max(lag.as_secs());
    let local_limit = log.config.tiering.map_or(-1, |tiering| tiering.local_retention_bytes);
    if log.config.retention_bytes > 0 || local_limit > 0 {
        let percent = |bytes: u64, limit: i64| {
            bytes
                .saturating_mul(100)
                .checked_div(limit.max(0).unsigned_abs())
                .unwrap_or(0)
        };
        let total = percent(remote.0 + log.bytes_from(plan.upload_from), log.config.retention_bytes);
        let local = percent(log.bytes_from(Offset::ZERO), local_limit);
        status.retention_percent.push((name.clone(), [total, local]));
    }
}

impl Drop for RunningJob {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

const READINESS_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long the last leader of a deleted partition has to delete its segments alone.
const ORPHAN_DELAY: Duration = Duration::from_secs(60);
/// The time after which every broker helps, and the interval at which the segments of an unknown topic are checked.
const LATE_ORPHAN_DELAY: Duration = Duration::from_secs(600);
const _: () = assert!(LATE_ORPHAN_DELAY.as_millis() > ORPHAN_DELAY.as_millis());
