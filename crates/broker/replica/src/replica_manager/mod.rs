//! The replica manager: looks up this broker's partitions and applies metadata changes to them.
//!
//! The manager is also the crate's entry point. It creates the components that do all other work, and forwards calls to
//! them.

mod housekeeping;
mod metadata;
mod metrics;
mod wiring;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use klamm_client::ClientSecurity;
use klamm_config::NodeConfig;
use klamm_io::{Blocking, Io, NetworkThreads, Tasks, watch};
use klamm_log::{FileRegion, LogError};
use klamm_types::{BrokerEpoch, NodeId, PartitionId, TopicName, TopicPartition, Uuid};
use parking_lot::Mutex;

use self::housekeeping::Maintenance;
use crate::context::BrokerContext;
use crate::directories::assignments::{DirectoryAssignments, NewPartitions};
use crate::directories::closing::LogCloser;
use crate::directories::directory::Directory;
use crate::directories::disk::disk_failover::DiskFailover;
use crate::directories::failures::FailureHandler;
use crate::directories::loading::LoadingStatus;
use crate::directories::log_directories::LogDirectories;
use crate::directories::move_table::MoveTable;
use crate::directories::moves::DirectoryMoves;
use crate::directories::opening::LogOpener;
use crate::directories::strays::StrayDirectories;
use crate::fetcher::Fetchers;
use crate::fetcher::fetcher_table::FetcherTable;
use crate::fetcher::throttle::Throttles;
use crate::maintenance::{Scheduler, StrayUsage, start_disk_watchdogs};
use crate::metadata::cluster::ClusterView;
use crate::metadata::metadata_state::MetadataState;
use crate::metadata::readiness::Readiness;
use crate::metadata::topic_table::TopicTable;
use crate::partition::isr::IsrTracker;
use crate::partition::isr::follower_monitor::FollowerMonitor;
use crate::partition::remote_tier::RemoteTier;
use crate::partition::{Count, Partition, PartitionError, Traffic, Work};

#[derive(Debug)]
pub struct ReplicaManager {
    context: Arc<BrokerContext>,
    /// The table of this broker's partitions. Requests only read the table, and metadata changes update it.
    table: Arc<TopicTable>,
    directories: Arc<LogDirectories>,
    metadata: Arc<MetadataState>,
    cluster: Arc<ClusterView>,
    throttles: Arc<Throttles>,
    move_table: Arc<MoveTable>,
    fetcher_table: Arc<FetcherTable>,
    failures: Arc<FailureHandler>,
    readiness: Arc<Readiness>,
    maintenance: Maintenance,
    strays: Arc<StrayDirectories>,
    moves: Arc<DirectoryMoves>,
    opener: Arc<LogOpener>,
    closer: Arc<LogCloser>,
    assignments: Arc<DirectoryAssignments>,
    fetchers: Arc<Fetchers>,
    isr: Arc<IsrTracker>,
    past_traffic: Mutex<metrics::PastTraffic>,
}

impl ReplicaManager {
    /// Creates the manager. `directories` are the usable entries of `log.dirs`. Blocks on disk I/O.
    pub fn new(io: Io, node_id: NodeId, config: Arc<NodeConfig>, directories: Vec<Arc<Directory>>) -> Arc<Self> {
        let manager = Arc::new(wiring::build_manager(
            BrokerContext::new(io, node_id, config),
            directories,
        ));
        manager.context.io.metrics.register(&manager);
        manager
    }

    pub fn node_id(&self) -> NodeId {
        self.context.node_id
    }

    pub fn partition_by_name(&self, topic: &str, partition: PartitionId) -> Option<Arc<Partition>> {
        self.table.named(topic, partition)
    }

    pub fn partition_by_id(&self, topic: Uuid, partition: PartitionId) -> Option<Arc<Partition>> {
        self.table.identified(topic, partition)
    }

    /// Returns all partitions, sorted by name.
    pub fn partitions(&self) -> Vec<Arc<Partition>> {
        self.table.all()
    }

    pub fn partitions_count(&self) -> usize {
        self.table.partitions_count()
    }

    pub fn leaders_count(&self) -> usize {
        self.context.work.count(Count::Leaders)
    }

    /// Returns the number of producer states. A producer counts once for each local replica that has its records.
    pub fn producer_count(&self) -> usize {
        self.context.producer_count()
    }

    /// Returns the named partitions that are hosted here, in the given order.
    pub fn partitions_named<'a>(&self, names: impl IntoIterator<Item = &'a TopicPartition>) -> Vec<Arc<Partition>> {
        let find_hosted = |name: &TopicPartition| self.table.named(&name.topic, name.partition);
        names.into_iter().filter_map(find_hosted).collect()
    }

    /// Returns the partitions of a topic that have records here.
    pub fn partitions_of(&self, topic: &str) -> Vec<Arc<Partition>> {
        let mut stored = self.context.work.partitions(Work::Stored);
        stored.retain(|partition| *partition.name().topic == *topic);
        stored
    }

    /// Returns the traffic counters of each topic that has had traffic since its partitions were opened.
    pub fn traffic_by_topic(&self) -> BTreeMap<TopicName, Traffic> {
        let mut topics: BTreeMap<TopicName, Traffic> = BTreeMap::new();
        for partition in self.context.work.partitions(Work::Stored) {
            let traffic = partition.traffic().snapshot();
            if traffic != Traffic::default() {
                topics.entry(partition.name().topic.clone()).or_default().add(traffic);
            }
        }
        topics
    }

    /// Returns the bytes that clients have produced and consumed, for each partition that has had such traffic.
    pub fn client_bytes_by_partition(&self) -> Vec<(TopicPartition, u64)> {
        let partitions = self.context.work.partitions(Work::Stored).into_iter();
        let with_traffic = partitions.filter_map(|partition| {
            let traffic = partition.traffic().snapshot();
            let bytes = traffic.bytes_in + traffic.bytes_out;
            (bytes > 0).then(|| (partition.name().clone(), bytes))
        });
        with_traffic.collect()
    }

    /// Connects the partitions to remote storage. Call it before applying the first metadata change.
    pub fn set_remote_tier(&self, tier: Weak<dyn RemoteTier>) {
        self.context.work.remote_tier.set(tier);
    }

    /// Returns `None` if tiered storage is disabled.
    pub fn remote_tier(&self) -> Option<Arc<dyn RemoteTier>> {
        self.context.work.remote_tier.get().ok()
    }

    /// Returns the tiered partitions that have sealed or remote segments, sorted by name.
    pub fn tiered_partitions(&self) -> Vec<Arc<Partition>> {
        self.context.work.partitions(Work::Tiering)
    }

    /// Returns the current configuration, including dynamic values.
    pub fn config(&self) -> Arc<NodeConfig> {
        self.context.config()
    }

    pub fn directories(&self) -> &[Arc<Directory>] {
        self.directories.all()
    }

    /// Returns the entries of `log.dirs` that could not be read at startup.
    pub fn unusable_directories(&self) -> &[PathBuf] {
        self.directories.unusable()
    }

    /// Returns the log directories that have stray directories, without disk I/O.
    pub fn stray_usage(&self) -> Vec<StrayUsage> {
        self.maintenance.stray_collector.usage()
    }

    /// Returns the number of segments that are known to be corrupt and are not repaired yet.
    pub fn corrupt_segment_count(&self) -> usize {
        self.maintenance.scrubber.damaged_count()
    }

    /// Describes the set-aside records and the long pauses of followers, in clauses whose subject is this broker.
    pub fn storage_notes(&self) -> Vec<String> {
        [self.fetchers.set_aside.describe(), self.fetchers.describe_pauses()].concat()
    }

    pub fn missing_segments(&self) -> Vec<klamm_client::MissingSegment> {
        self.maintenance.scrubber.missing_segments.list()
    }

    pub fn isr(&self) -> &IsrTracker {
        &self.isr
    }

    pub fn moves(&self) -> &DirectoryMoves {
        &self.moves
    }

    pub fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    /// Returns a watch on the IDs of the failed log directories.
    pub fn watch_offline(&self) -> watch::Receiver<Vec<Uuid>> {
        self.failures.watch_offline()
    }

    /// Returns a watch on the progress of log loading.
    pub fn watch_loading(&self) -> watch::Receiver<LoadingStatus> {
        self.opener.loading.subscribe()
    }

    /// Handles a log error: a disk failure takes the whole directory offline, and a corrupt segment is scrubbed.
    pub fn log_failed(&self, partition: &Partition, error: &LogError) {
        self.failures.log_failed(partition, error);
    }

    /// Takes a directory offline with all its partitions, which return a storage error from then on.
    pub fn fail_directory(&self, id: Uuid, reason: &str) {
        self.failures.fail_directory(id, reason);
    }

    /// Loads the records of a fetch from disk and verifies them.
    ///
    /// # Errors
    /// Fails if the records are corrupt. The reader can retry after the repair.
    pub fn check_region(
        &self,
        blocking: Blocking,
        partition: &Partition,
        region: &mut FileRegion,
    ) -> Result<(), PartitionError> {
        self.maintenance.scrubber.check_region(blocking, partition, region)
    }

    /// Checkpoints the log start offsets. Blocks on disk I/O.
    ///
    /// Returns the IDs of the directories that are full or slow, or where the file could not be opened.
    pub fn checkpoint_log_starts(&self) -> Vec<Uuid> {
        self.maintenance.checkpointer.checkpoint_log_starts()
    }

    /// Checkpoints the log start offsets in `directories`, and waits for slow disks. Returns the directories that are full, or
    /// where the file could not be opened.
    pub async fn checkpoint_log_starts_in(&self, directories: BTreeSet<Uuid>) -> BTreeSet<Uuid> {
        let checkpointer = &self.maintenance.checkpointer;
        checkpointer.wait_for_log_starts(&self.context.io, directories).await
    }

    /// Returns the broker epoch to present at registration, or `None` unless the last shutdown was clean (KIP-966).
    pub fn previous_broker_epoch(&self) -> Option<BrokerEpoch> {
        self.directories.previous_broker_epoch()
    }

    /// Enables replica fetchers on `threads`, whose owner stops them. Call it before applying the first metadata
    /// change.
    ///
    /// `incarnation` is the ID that this broker process registers with. Nothing is fetched until the metadata contains
    /// that registration, because a leader would attribute the fetch to the previous incarnation (KIP-903). `security`
    /// holds the settings of the inter-broker listener.
    pub fn start_fetching(
        &self,
        threads: &Arc<NetworkThreads>,
        cluster_id: &str,
        incarnation: Uuid,
        security: ClientSecurity,
    ) {
        self.cluster.set_identity(cluster_id, incarnation, security);
        self.fetchers.start(threads);
    }

    /// Starts the maintenance tasks. They stop with `tasks`.
    pub fn start_housekeeping(self: &Arc<Self>, tasks: &Tasks, config: &NodeConfig) {
        let scheduler = Scheduler {
            context: self.context.clone(),
            metadata: self.metadata.clone(),
            loading: self.opener.loading.clone(),
            tasks: tasks.clone(),
        };
        let maintenance = &self.maintenance;
        let fetchers = self.fetchers.clone();
        maintenance.flusher.limit_syncs(self.directories.all());
        maintenance.deleter.schedule_leftover_dirs();
        maintenance.start_periodic_tasks(&scheduler, config);
        self.isr.start(&scheduler, config);
        self.fetchers.set_aside.start(&scheduler);
        maintenance
            .flusher
            .start(tasks, move |follower| fetchers.fetch(follower));
        maintenance.flusher.start_group_commits(tasks, self.directories.all());
        self.moves.start(tasks);
        maintenance.cleaner.start(tasks, config);
        maintenance.scrubber.start(tasks);
        maintenance.stray_collector.start(tasks);
        maintenance.writeback.start(tasks);
    }

    /// Starts the tasks that detect hung disks. Call it on a thread that never waits for a disk.
    pub fn start_disk_watchdogs(&self, tasks: &Tasks) {
        start_disk_watchdogs(&self.context, self.directories.all(), tasks);
    }

    /// Creates the broker's only [`DiskFailover`].
    pub fn disk_failover(&self) -> DiskFailover {
        DiskFailover::new(&self.context, &self.table, &self.move_table, self.directories.all())
    }

    pub fn follower_monitor(&self) -> FollowerMonitor {
        FollowerMonitor {
            context: self.context.clone(),
            table: self.table.clone(),
            isr: self.isr.clone(),
        }
    }

    /// Returns the duration of the longest current hang of a disk, or zero if no disk hangs. Takes no lock.
    pub fn longest_disk_hang(&self) -> Duration {
        let directories = self.directories.all().iter();
        let hangs = directories.map(|directory| directory.disk_guard().health().hung_for());
        hangs.max().unwrap_or_default()
    }

    /// Returns the log directories whose disks have been hanging long enough to be reported. Takes no lock.
    pub fn hung_directories(&self) -> Vec<Arc<Directory>> {
        let directories = self.directories.all().iter();
        let hung = directories.filter(|directory| directory.has_lasting_hang());
        hung.cloned().collect()
    }

    /// Returns whether an online log directory is too slow or too full for appends.
    pub fn has_blocked_disk(&self) -> bool {
        self.directories
            .online()
            .any(|directory| directory.disk_guard().blocks_appends())
    }

    /// Waits until the disk work for all metadata changes so far has finished.
    pub async fn wait_for_disk_work(&self) {
        self.metadata.settled().await;
    }

    /// Waits for and returns the partitions that were opened or moved since the last call. Cancellation-safe.
    pub async fn new_partitions(&self) -> NewPartitions {
        self.assignments.new_partitions().await
    }

    /// Frees space if a log directory was full at startup. Call it after the logs have their newest settings and before
    /// accepting clients.
    pub async fn free_disk_space(&self) {
        self.wait_for_disk_work().await;
        self.maintenance.disk_space.free_disk_space().await;
    }

    /// Renames stray directories, opens the partitions whose names the strays had occupied, and resumes moves between log
    /// directories. Call this once, when the metadata is at least as new as the data on the disks. An earlier call could
    /// mistake a new topic for a stray.
    pub async fn remove_strays(self: &Arc<Self>) {
        self.wait_for_disk_work().await;
        let found = self.metadata.lock().mark_complete(self.strays.unopened());
        let disk_threads = &self.context.io.disk_threads;
        let strays = self.strays.clone();
        let free = disk_threads.run(move || strays.rename_strays(found)).await;
        self.release_partitions(free);
        self.wait_for_disk_work().await;
        let incomplete_logs = self.opener.incomplete_logs.clone();
        let moves = self.moves.clone();
        let stray_collector = self.maintenance.stray_collector.clone();
        let set_aside = self.fetchers.set_aside.clone();
        let finish = move |blocking| {
            incomplete_logs.end_verification();
            moves.resume_moves(blocking);
            stray_collector.measure();
            set_aside.refresh();
        };
        disk_threads.run_blocking(finish).await;
    }

    /// Waits until the metadata reflects this broker's reports that replicas are lost (assigned to the directory LOST) or
    /// available again. Call this before the broker is unfenced, because the controller elects leaders when it unfences the
    /// broker.
    pub async fn wait_until_lost_replicas_reported(&self) {
        self.assignments.wait_until_lost_replicas_reported().await;
    }

    /// Resigns the leadership of all partitions. Call this when the controller has elected other leaders but that metadata
    /// has not arrived yet.
    pub fn resign_leaderships(&self) {
        self.table
            .all()
            .iter()
            .for_each(|partition| partition.resign_leadership());
    }

    /// Closes all logs and writes the clean-shutdown marker in each log directory that has not failed.
    pub async fn close(&self, broker_epoch: BrokerEpoch) {
        self.wait_for_disk_work().await;
        self.closer.close(broker_epoch).await;
    }
}
