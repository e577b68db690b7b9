//! Keeps one task running for each mirror partition that this broker leads.
//!
//! The supervisor follows the metadata that the replicas have applied, and wakes only if mirrored partitions or cluster-wide
//! configs change. The threads, the metrics and the metadata sync exist only while a mirror does.
//!
//! As with replica fetchers, log directories share no threads, because an append may never return.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use klamm_config::keys;
use klamm_io::{Io, LogRateLimiter, NetworkThreads, TaskKind, Tasks, time};
use klamm_metadata::{MetadataImage, PartitionRegistration};
use klamm_mirror::batch::ProducerIdMapping;
use klamm_mirror::{LogStartRule, Mirror, MirrorId, PartitionKey, PartitionState, StoredState, TopicEntry, TopicState};
use klamm_quorum::MetadataCache;
use klamm_replica::{MirrorLeader, Partition, ReplicaManager};
use klamm_types::{NodeId, TopicPartition, Uuid};
use parking_lot::Mutex;

use super::OwnedTask;
use super::budget::FetchBudget;
use super::journal::Journal;
use super::local_copy::LocalCopy;
use super::metrics::TopicMetrics;
use super::router::Router;
use super::status::{LedPartition, MirrorReports, Status};
use super::task::PartitionTask;
use crate::source::TokenCache;
use crate::store::Store;
use crate::sync::{SyncParts, run_service};

pub struct MirroringParts {
    pub io: Io,
    pub cluster_id: String,
    pub metadata: MetadataCache,
    pub replicas: Arc<ReplicaManager>,
    /// The copier's access to this cluster.
    pub copier_store: Store,
    /// The metadata sync's access, with its own connections, so that creating topics delays no copy.
    pub sync_store: Store,
    pub reports: MirrorReports,
}

struct Supervisor<'a> {
    parts: &'a MirroringParts,
    io: Arc<Io>,
    journal: Arc<Journal>,
    mirrors: BTreeMap<MirrorId, MirrorResources>,
    running: BTreeMap<PartitionKey, Running>,
    _metrics: Arc<TopicMetrics>,
    tasks: Tasks,
    /// The last thread runs the journal and the metadata sync. The others copy.
    threads: NetworkThreads,
    layout: ThreadLayout,
}

/// Divides the copying threads among the log directories. A thread's index modulo `disks` is its directory's index.
#[derive(Clone, Copy)]
struct ThreadLayout {
    disks: usize,
    threads_per_disk: usize,
}

/// The state that the partitions of one mirror share.
struct MirrorResources {
    name: Arc<str>,
    /// The revision of the definition. Every update reconnects, so that it also applies new credentials.
    revision: u32,
    log_start_rule: LogStartRule,
    /// The budget of any log directory, through which the shared rate limit is set.
    budget: Arc<FetchBudget>,
    /// One router per copying thread.
    routers: Vec<Arc<Router>>,
    warnings: Arc<LogRateLimiter>,
}

struct Running {
    led: Arc<LedPartition>,
    router: Arc<Router>,
    _task: OwnedTask,
}

/// Starts mirroring on a broker. The supervisor runs on the caller's thread, which should be the one that applies metadata.
pub fn start_mirroring(parts: MirroringParts) {
    parts
        .io
        .tasks
        .child("mirroring")
        .spawn(TaskKind::Mirror, supervise(parts));
}

async fn supervise(parts: MirroringParts) {
    let mut states = parts.replicas.watch_mirrors();
    let mut supervisor = None;
    loop {
        let state = states.borrow_and_update().clone();
        if state.mirrors().next().is_none() {
            supervisor = None;
        } else if let Some(supervisor) = &mut supervisor {
            Supervisor::reconcile(supervisor, &state, &parts.replicas.applied_image());
            time::sleep(RECONCILE_INTERVAL_MIN).await;
        } else {
            match Supervisor::start(&parts) {
                Ok(started) => supervisor = Some(started),
                Err(error) => {
                    tracing::error!(%error, "cannot start the mirroring threads; retrying");
                    time::sleep(START_BACKOFF).await;
                }
            }
            continue;
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

impl<'a> Supervisor<'a> {
    fn start(parts: &'a MirroringParts) -> std::io::Result<Self> {
        let io = &parts.io;
        let tasks = io.tasks.child("mirrors");
        let layout = ThreadLayout::new(io.cpu_count, parts.replicas.directories().len());
        let copiers = layout.thread_count();
        let threads = io.network_threads("klamm-mirror", copiers + 1, tasks.clone())?;
        let journal = Arc::new(Journal::new(io));
        let writer = journal.clone();
        let store = parts.copier_store.clone();
        threads.spawn(copiers, TaskKind::Mirror, |_| async move { writer.run(store).await });
        let replicas = parts.replicas.clone();
        let sync = SyncParts {
            node_id: replicas.node_id(),
            metadata: parts.metadata.clone(),
            store: parts.sync_store.clone(),
            config: Arc::new(move || replicas.config()),
            reports: parts.reports.syncs.clone(),
        };
        threads.spawn(copiers, TaskKind::Mirror, |_| Box::pin(run_service(sync)));
        let metrics = Arc::new(TopicMetrics {
            clock: io.clock.clone(),
            reports: parts.reports.clone(),
        });
        io.metrics.register(&metrics);
        Ok(Self {
            parts,
            io: Arc::new(io.clone()),
            journal,
            mirrors: BTreeMap::new(),
            running: BTreeMap::new(),
            _metrics: metrics,
            tasks,
            threads,
            layout,
        })
    }

    fn reconcile(&mut self, state: &StoredState, image: &MetadataImage) {
        let replicas = &self.parts.replicas;
        let mut previous = std::mem::take(&mut self.running);
        let mut previous_mirrors = std::mem::take(&mut self.mirrors);
        for mirror in state.mirrors() {
            let resources = previous_mirrors.remove(&mirror.id);
            let resources = resources.filter(|resources| {
                resources.revision == mirror.revision && resources.routers[0].definition == mirror.definition
            });
            let resources = resources.unwrap_or_else(|| self.create_resources(mirror));
            let mut copying_brokers = BTreeSet::new();
            for entry in state.topics_of(mirror.id) {
                let Some(topic) = image.topics.get(entry.topic_id) else {
                    continue;
                };
                for (id, registration) in topic.partitions.iter() {
                    if entry.state == TopicState::Mirroring && registration.leader != NodeId::NONE {
                        copying_brokers.insert(registration.leader);
                    }
                    if registration.leader == replicas.node_id()
                        && let Some(partition) = replicas.partition_by_id(topic.id, *id)
                    {
                        let disk = self.find_disk(&partition, registration);
                        let leader = MirrorLeader {
                            partition,
                            epoch: registration.leader_epoch,
                            state: entry.state,
                        };
                        let key = entry.partition_key(id.0);
                        let running = self.ensure_task(&resources, entry, leader, disk, previous.remove(&key));
                        self.running.insert(key, running);
                    }
                }
            }
            let share = |rate: u64| rate.div_ceil(copying_brokers.len().max(1) as u64);
            resources
                .budget
                .set_rate(mirror.definition.bytes_per_second_max.map(share));
            self.mirrors.insert(mirror.id, resources);
        }
        *self.parts.reports.partitions.lock() = self.running.values().map(|running| running.led.clone()).collect();
    }

    /// Returns the index of a partition's log directory. The registration comes first, because the supervisor wakes when it
    /// changes, which precedes the end of a move between directories.
    fn find_disk(&self, partition: &Partition, registration: &PartitionRegistration) -> usize {
        if self.layout.disks == 1 {
            return 0;
        }
        let directories = self.parts.replicas.directories();
        let find = |id: Uuid| directories.iter().position(|directory| directory.id() == id);
        let registered = registration.directory(registration.leader).and_then(find);
        registered.or_else(|| find(partition.directory_id())).unwrap_or(0)
    }

    fn create_resources(&self, mirror: &Mirror) -> MirrorResources {
        let budgets = FetchBudget::per_disk(&self.io, &mirror.name, self.layout.disks);
        let budget = budgets[0].clone();
        budget.set_rate(mirror.definition.bytes_per_second_max);
        let directory = self.parts.replicas.config().get(keys::KLAMM_MIRROR_SOURCES_DIR);
        let tokens = Arc::new(TokenCache::default());
        let router = |thread: usize| {
            let budget = &budgets[thread % budgets.len()];
            Arc::new(Router::new(
                &self.io,
                &mirror.definition,
                directory.clone(),
                tokens.clone(),
                budget,
            ))
        };
        MirrorResources {
            name: mirror.name.as_str().into(),
            revision: mirror.revision,
            log_start_rule: mirror.definition.log_start_rule(),
            routers: (0..self.layout.thread_count()).map(router).collect(),
            budget,
            warnings: Arc::default(),
        }
    }

    /// Returns `previous` if it still applies, and otherwise replaces it with a new task.
    fn ensure_task(
        &self,
        mirror: &MirrorResources,
        entry: &TopicEntry,
        leader: MirrorLeader,
        disk: usize,
        previous: Option<Running>,
    ) -> Running {
        // A task can overlap with the last step of its predecessor only after a move between log directories. Every append
        // checks the log end offset, so only one of them succeeds.
        let thread = self.layout.choose_thread(leader.partition.name(), disk);
        let router = mirror.routers[thread].clone();
        let state = match entry.state {
            TopicState::Mirroring => PartitionState::Validating,
            TopicState::Paused => PartitionState::Paused,
            TopicState::Stopping(_) | TopicState::Stopped(_) => PartitionState::Stopping,
        };
        let mut status = Status {
            state,
            ..Status::default()
        };
        if let Some(previous) = previous {
            let old = &previous.led;
            if (old.entry.revision, old.entry.state, old.leader.epoch) == (entry.revision, entry.state, leader.epoch)
                && Arc::ptr_eq(&old.leader.partition, &leader.partition)
                && Arc::ptr_eq(&previous.router, &router)
            {
                return previous;
            }
            // Only `resume` and a cutover reset a failure.
            let keeps_failure = entry.state == TopicState::Paused
                || (old.entry.revision, old.entry.state) == (entry.revision, entry.state);
            let old = old.status.lock();
            status.lag = old.current_lag();
            status.failure = old.failure.clone().filter(|_| keeps_failure);
            status.gaps = old.gaps.clone();
            status.acknowledged_offset = old.acknowledged_offset;
            status.has_holes = old.has_holes;
            status.may_lack_marker = old.may_lack_marker;
        }
        let led = Arc::new(LedPartition {
            mirror_name: mirror.name.clone(),
            entry: entry.clone(),
            follows_log_start: mirror.log_start_rule.follows(&entry.name),
            leader,
            started_at_ms: self.io.clock.wall().0,
            status: Mutex::new(status),
        });
        let mapping = ProducerIdMapping::new(&router.definition.source_cluster_id, &self.parts.cluster_id);
        let task = PartitionTask {
            copy: LocalCopy::new(
                self.io.clone(),
                led.clone(),
                self.journal.clone(),
                mapping,
                router.append_turn.clone(),
            ),
            router: router.clone(),
            warnings: mirror.warnings.clone(),
        };
        let task = self.threads.spawn(thread, TaskKind::Mirror, |_| Box::pin(task.run()));
        Running {
            led,
            router,
            _task: OwnedTask(task),
        }
    }
}

impl ThreadLayout {
    fn new(cpu_count: usize, disks: usize) -> Self {
        let disks = disks.max(1);
        Self {
            disks,
            threads_per_disk: cpu_count.div_ceil(CORES_PER_THREAD).min(THREADS_MAX).div_ceil(disks),
        }
    }

    fn thread_count(self) -> usize {
        self.disks * self.threads_per_disk
    }

    fn choose_thread(self, name: &TopicPartition, disk: usize) -> usize {
        let first: usize = name.topic.bytes().map(usize::from).sum();
        // A topic's partitions alternate between the directories, so those of one directory have equal remainders.
        let slot = first + name.partition.0 as usize / self.disks;
        slot % self.threads_per_disk * self.disks + disk
    }
}

impl Drop for Supervisor<'_> {
    fn drop(&mut self) {
        self.tasks.cancel();
        self.parts.reports.partitions.lock().clear();
    }
}

const CORES_PER_THREAD: usize = 4;
/// Each thread has its own connections to every source broker. The number is rounded up to a multiple of the log directories.
const THREADS_MAX: usize = 8;
/// Limits the scans of all mirrored partitions during a burst of metadata changes.
const RECONCILE_INTERVAL_MIN: Duration = Duration::from_millis(50);
const START_BACKOFF: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_directories_share_no_thread_and_all_threads_are_used() {
        for (cpu_count, disks, threads) in [(2, 1, 1), (2, 3, 3), (16, 2, 4), (64, 1, 8), (64, 12, 12)] {
            let layout = ThreadLayout::new(cpu_count, disks);
            let mut owners = BTreeMap::new();
            for (partition, disk) in (0..100).zip((0..disks).cycle()) {
                let thread = layout.choose_thread(&TopicPartition::new("orders", partition), disk);
                assert_eq!(*owners.entry(thread).or_insert(disk), disk);
            }
            assert_eq!(layout.thread_count(), threads);
            assert!(owners.into_keys().eq(0..threads));
        }
    }
}
