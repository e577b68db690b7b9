//! Partition and replication metrics, collected on demand.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_config::keys;
use klamm_io::metrics::{Collect, Labels, Metric, Sample};
use klamm_metadata::MetadataImage;
use klamm_types::{Timestamp, TopicName, Uuid};

use super::ReplicaManager;
use crate::directories::log_directories::LogDirectories;
use crate::directories::moves::DirectoryMoves;
use crate::fetcher::set_aside::SetAsideKind;
use crate::partition::isr::IsrTracker;
use crate::partition::{Count, Partition, Traffic, Work, WorkQueues};

/// The traffic of the partitions that have left this broker. Prometheus would take a counter that falls for a restart, and
/// show all of its remainder as new traffic.
#[derive(Clone, Debug, Default)]
pub(super) struct PastTraffic {
    total: Traffic,
    /// Has only the topics that existed at the last removal.
    by_topic: BTreeMap<Uuid, Traffic>,
}

impl PastTraffic {
    pub(super) fn add(&mut self, removed: &[Arc<Partition>], image: &MetadataImage) {
        for partition in removed {
            let traffic = partition.traffic().snapshot();
            self.total.add(traffic);
            self.by_topic.entry(partition.topic_id()).or_default().add(traffic);
        }
        self.by_topic.retain(|id, _| image.topics.get(*id).is_some());
    }
}

impl Collect for ReplicaManager {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let lag_max = collect_partitions(self, samples);
        collect_work_queues(&self.context.work, samples);
        collect_removals(self, samples);
        collect_directories(&self.directories, &self.moves, samples);
        for (metric, count) in [
            (&PARTITIONS, self.table.partitions_count()),
            (&PRODUCER_IDS, self.producer_count()),
            (&FETCHERS, self.fetchers.count()),
            (&FETCHED_QUEUED_BYTES, self.fetchers.queued_bytes()),
            (&RECONCILING, self.fetchers.reconciling_count()),
            (&MOVES, self.move_table.copies().len()),
            (&UNCLEANABLE, self.maintenance.cleaner.uncleanable_count()),
            (&DAMAGED, self.maintenance.scrubber.damaged_count()),
            (&ISR_CHANGES, self.isr.pending_count()),
            (&EXCLUDED_FOLLOWERS, self.isr.excluded_count()),
            (&OPEN_FILES, self.context.open_files.count()),
            (&OPEN_FILES_MAX, self.context.open_files.files_max()),
            (&TAIL_CACHE, self.context.tail_cache().size_bytes()),
            (&TAIL_CACHE_MAX, self.context.tail_cache().bytes_max()),
        ] {
            samples.push(Sample::count(metric, Vec::new(), count));
        }
        collect_replication(&self.isr, lag_max, samples);
        for (reason, count) in self.fetchers.paused_counts() {
            samples.push(Sample::count(
                &PAUSED,
                vec![("reason", reason.label().to_owned())],
                count,
            ));
        }
        let cleaner = &self.maintenance.cleaner;
        for (metric, value) in [
            (&COLD_PAGES, self.context.cold_pages.size_bytes()),
            (&COLD_PAGES_MAX, self.context.cold_pages.bytes_max()),
            (&CLEANERS, cleaner.running_count()),
            (&MAX_DIRTY, cleaner.max_dirty_percent()),
            (&RECOPIED, cleaner.recopy_percent()),
            (&MAP_USED, cleaner.map_used_percent()),
            (&CLEAN_TIME, cleaner.clean_time_s()),
            (&SINCE_LAST_RUN, cleaner.idle_ms(self.context.io.clock.monotonic())),
        ] {
            samples.push(Sample::gauge(metric, Vec::new(), value.try_into().unwrap_or(i64::MAX)));
        }
        for (metric, count) in [
            (&SCRUBBED, self.maintenance.scrubber.checked_bytes()),
            (&WRITTEN_BACK, self.maintenance.writeback.written_bytes()),
            (&TAIL_CACHE_HITS, self.context.tail_cache().hit_count()),
            (&COLD_PAGES_EVICTED, self.context.cold_pages.evicted_bytes()),
            (&REPAIRED, self.maintenance.scrubber.repaired_count()),
            (&INVARIANT_VIOLATIONS, self.failures.invariant_violations()),
        ] {
            samples.push(Sample::counter(metric, Vec::new(), count));
        }
        samples.push(Sample::count(
            &BUSY_PARTITIONS,
            Vec::new(),
            self.metadata.lock().busy_count(),
        ));
    }
}

/// Collects the traffic metrics, and the metrics of the logs. Returns the largest follower lag.
fn collect_partitions(manager: &ReplicaManager, samples: &mut Vec<Sample>) -> i64 {
    let mut blocked = 0_usize;
    let mut queued_writes = 0_usize;
    let mut late_transactions = 0_usize;
    let timeout_ms = manager.context.config().get(keys::TRANSACTION_MAX_TIMEOUT_MS);
    let now = manager.context.io.clock.wall();
    let late_times = Timestamp(0)..now.plus_ms(-i64::from(timeout_ms) - LATE_TRANSACTION_MARGIN_MS);
    let work = &manager.context.work;
    let mut lag_max = 0;
    let mut topics: BTreeMap<TopicName, Traffic> = BTreeMap::new();
    let past = manager.past_traffic.lock().clone();
    let mut all = past.total;
    for partition in &work.partitions(Work::Stored) {
        let traffic = partition.traffic().snapshot();
        all.add(traffic);
        topics
            .entry(partition.name().topic.clone())
            .or_insert_with(|| past.by_topic.get(&partition.topic_id()).copied().unwrap_or_default())
            .add(traffic);
        let stats = partition.stats();
        blocked += usize::from(stats.is_blocked);
        queued_writes += stats.queued_writes;
        lag_max = lag_max.max(stats.lag);
        if let Some(log) = stats.log {
            let labels = partition_labels(partition);
            let size = i64::try_from(log.size_bytes).unwrap_or(i64::MAX);
            samples.push(Sample::gauge(&LOG_SIZE, labels.clone(), size));
            samples.push(Sample::count(&LOG_SEGMENTS, labels.clone(), log.segments));
            samples.push(Sample::gauge(&LOG_START_OFFSET, labels.clone(), log.start.0));
            if stats.is_leader {
                samples.push(Sample::gauge(&CURRENT_OFFSET, labels.clone(), log.high_watermark.0));
                samples.push(Sample::gauge(&OLDEST_OFFSET, labels.clone(), log.start.0));
                late_transactions += usize::from(late_times.contains(&log.oldest_txn_append_time));
            }
            let unstable = log.high_watermark - log.last_stable_offset;
            samples.push(Sample::gauge(&LAST_STABLE_OFFSET_LAG, labels.clone(), unstable));
            samples.push(Sample::gauge(&LOG_END_OFFSET, labels, log.end.0));
        }
    }
    samples.push(Sample::count(&BLOCKED_PARTITIONS, Vec::new(), blocked));
    samples.push(Sample::count(&QUEUED_WRITES, Vec::new(), queued_writes));
    samples.push(Sample::count(&LATE_TRANSACTIONS, Vec::new(), late_transactions));
    collect_traffic(all, &Vec::new(), samples);
    for (topic, traffic) in topics {
        collect_traffic(traffic, &vec![("topic", topic.to_string())], samples);
    }
    lag_max
}

fn collect_directories(directories: &LogDirectories, moves: &DirectoryMoves, samples: &mut Vec<Sample>) {
    let cordoned = directories.cordoned();
    let used = directories.all().iter().map(|directory| {
        let is_cordoned = cordoned.contains(&directory.id());
        (directory.log_dir().path(), directory.is_online(), is_cordoned)
    });
    let unusable = directories.unusable().iter();
    let all: Vec<_> = used
        .chain(unusable.map(|path| (path.as_path(), false, false)))
        .collect();
    for (path, is_online, is_cordoned) in &all {
        let labels = vec![("logDirectory", path.display().to_string())];
        samples.push(Sample::gauge(&DIRECTORY_OFFLINE, labels.clone(), (!is_online).into()));
        samples.push(Sample::gauge(&DIRECTORY_CORDONED, labels, (*is_cordoned).into()));
    }
    for directory in directories.online() {
        let labels = vec![("logDirectory", directory.log_dir().path().display().to_string())];
        let hang_seconds = directory.disk_guard().health().hung_for().as_secs();
        samples.push(Sample::gauge(
            &HANG,
            labels.clone(),
            hang_seconds.try_into().unwrap_or(i64::MAX),
        ));
        let slow_ms = directory.disk_guard().health().slow_ms();
        samples.push(Sample::counter(&SLOW_TIME, labels.clone(), slow_ms));
        let backlog = directory.disk_guard().backlog();
        samples.push(Sample::count(&BACKLOG_WAITING, labels.clone(), backlog.waiting_count()));
        for (metric, bytes) in [(&BACKLOG, backlog.bytes()), (&BACKLOG_MAX, backlog.bytes_max())] {
            samples.push(Sample::gauge(
                metric,
                labels.clone(),
                bytes.try_into().unwrap_or(i64::MAX),
            ));
        }
    }
    let offline = all.iter().filter(|(_, is_online, _)| !is_online);
    samples.push(Sample::count(&OFFLINE_DIRECTORIES, Vec::new(), offline.count()));
    samples.push(Sample::count(
        &REQUESTED_DIRECTORIES,
        Vec::new(),
        moves.requested_count(),
    ));
    samples.push(Sample::count(&CORDONED_DIRECTORIES, Vec::new(), cordoned.len()));
}

fn collect_removals(manager: &ReplicaManager, samples: &mut Vec<Sample>) {
    for ((step, reason), count) in manager.context.removals().list() {
        let labels = vec![("step", step.to_owned()), ("reason", reason.to_owned())];
        samples.push(Sample::counter(&REMOVALS, labels, count));
    }
    for kind in SetAsideKind::ALL {
        let bytes = manager
            .fetchers
            .set_aside
            .files
            .bytes(kind)
            .try_into()
            .unwrap_or(i64::MAX);
        samples.push(Sample::gauge(
            &SET_ASIDE_BYTES,
            vec![("kind", kind.label().to_owned())],
            bytes,
        ));
    }
    let discards = manager.fetchers.set_aside.committed_discards_count();
    samples.push(Sample::counter(&COMMITTED_DISCARDS, Vec::new(), discards));
    let incomplete = manager.maintenance.scrubber.missing_segments.list();
    samples.push(Sample::count(&MISSING_SEGMENTS, Vec::new(), incomplete.len()));
    let strays = manager.stray_usage();
    let count = strays.iter().map(|usage| usage.directories).sum();
    let bytes: u64 = strays.iter().map(|usage| usage.bytes).sum();
    samples.push(Sample::count(&STRAYS, Vec::new(), count));
    samples.push(Sample::gauge(
        &STRAY_BYTES,
        Vec::new(),
        bytes.try_into().unwrap_or(i64::MAX),
    ));
}

fn collect_replication(isr: &IsrTracker, lag_max: i64, samples: &mut Vec<Sample>) {
    let fetcher_labels = vec![("clientId", "Replica".to_owned())];
    samples.push(Sample::gauge(&LAG_MAX, fetcher_labels, lag_max));
    for (metric, count) in [&ISR_SHRINKS, &ISR_EXPANDS, &FAILED_ISR_UPDATES]
        .into_iter()
        .zip(isr.changes_counts())
    {
        samples.push(Sample::counter(metric, Vec::new(), count));
    }
}

fn collect_work_queues(queues: &WorkQueues, samples: &mut Vec<Sample>) {
    for (metric, count) in [
        (&LEADERS, Count::Leaders),
        (&OFFLINE_REPLICAS, Count::Offline),
        (&UNDER_REPLICATED, Count::UnderReplicated),
        (&UNDER_MIN_IN_SYNC, Count::UnderMinInSync),
    ] {
        samples.push(Sample::count(metric, Vec::new(), queues.count(count)));
    }
    for work in Work::ALL {
        let labels = vec![("work", work.label().to_owned())];
        samples.push(Sample::count(&QUEUED, labels, queues.len(work)));
    }
    samples.push(Sample::counter(&VISITS, Vec::new(), queues.visits()));
}

fn partition_labels(partition: &Partition) -> Labels {
    let name = partition.name();
    vec![
        ("topic", name.topic.to_string()),
        ("partition", name.partition.to_string()),
    ]
}

fn collect_traffic(traffic: Traffic, labels: &Labels, samples: &mut Vec<Sample>) {
    for (metric, value) in [
        (&MESSAGES_IN, traffic.messages_in),
        (&BYTES_IN, traffic.bytes_in),
        (&BYTES_OUT, traffic.bytes_out),
        (&REPLICATED_IN, traffic.replicated_in),
        (&REPLICATED_OUT, traffic.replicated_out),
    ] {
        samples.push(Sample::counter(metric, labels.clone(), value));
    }
}

/// The time beyond `transaction.max.timeout.ms` after which an open transaction counts as late (KIP-664).
const LATE_TRANSACTION_MARGIN_MS: i64 = 5 * 60 * 1000;

macro_rules! metrics {
    ($($constant:ident $name:literal $mbean:expr, $help:literal;)*) => {
        $(static $constant: Metric = Metric { name: $name, mbean: $mbean, help: $help };)*
    };
}

metrics! {
    PARTITIONS "kafka_server_replicamanager_partitioncount"
        Some("kafka.server:type=ReplicaManager,name=PartitionCount"), "Number of partitions on this broker";
    PRODUCER_IDS "kafka_server_replicamanager_produceridcount"
        Some("kafka.server:type=ReplicaManager,name=ProducerIdCount"),
        "Number of producer IDs, summed over the partitions on this broker";
    LEADERS "kafka_server_replicamanager_leadercount"
        Some("kafka.server:type=ReplicaManager,name=LeaderCount"), "Partitions that this broker leads";
    OFFLINE_REPLICAS "kafka_server_replicamanager_offlinereplicacount"
        Some("kafka.server:type=ReplicaManager,name=OfflineReplicaCount"), "Partitions whose log is offline";
    INVARIANT_VIOLATIONS "klamm_partition_invariant_violations_total" None,
        "Partitions taken offline because an internal invariant was violated";
    UNDER_REPLICATED "kafka_server_replicamanager_underreplicatedpartitions"
        Some("kafka.server:type=ReplicaManager,name=UnderReplicatedPartitions"),
        "Partitions led by this broker that have fewer in-sync replicas than their replication factor";
    UNDER_MIN_IN_SYNC "kafka_server_replicamanager_underminisrpartitioncount"
        Some("kafka.server:type=ReplicaManager,name=UnderMinIsrPartitionCount"),
        "Partitions led by this broker that have fewer in-sync replicas than min.insync.replicas";
    OFFLINE_DIRECTORIES "kafka_log_logmanager_offlinelogdirectorycount"
        Some("kafka.log:type=LogManager,name=OfflineLogDirectoryCount"), "Number of offline log directories";
    REQUESTED_DIRECTORIES "klamm_log_requested_directories"
        None, "Partitions that are not hosted here yet and for which a log directory was requested";
    CORDONED_DIRECTORIES "kafka_log_logmanager_cordonedlogdirectorycount"
        Some("kafka.log:type=LogManager,name=CordonedLogDirectoryCount"),
        "Number of cordoned log directories, which receive no new partitions";
    DIRECTORY_OFFLINE "kafka_log_logmanager_logdirectoryoffline"
        Some("kafka.log:type=LogManager,name=LogDirectoryOffline"), "1 if the log directory is offline";
    DIRECTORY_CORDONED "kafka_log_logmanager_logdirectorycordoned"
        Some("kafka.log:type=LogManager,name=LogDirectoryCordoned"),
        "1 if the log directory is cordoned and receives no new partitions";
    LOG_SIZE "kafka_log_log_size" Some("kafka.log:type=Log,name=Size"), "Size of a partition's log in bytes";
    LOG_SEGMENTS "kafka_log_log_numlogsegments"
        Some("kafka.log:type=Log,name=NumLogSegments"), "Number of segments in a partition's log";
    LOG_START_OFFSET "kafka_log_log_logstartoffset"
        Some("kafka.log:type=Log,name=LogStartOffset"), "Log start offset of a partition";
    LOG_END_OFFSET "kafka_log_log_logendoffset"
        Some("kafka.log:type=Log,name=LogEndOffset"), "Log end offset of a partition: the offset of the next record";
    CURRENT_OFFSET "kafka_topic_partition_current_offset" None,
        "High watermark of a partition that this broker leads; the metric name matches kafka_exporter's";
    OLDEST_OFFSET "kafka_topic_partition_oldest_offset" None, "Log start offset of a partition that this broker leads";
    LAST_STABLE_OFFSET_LAG "kafka_cluster_partition_laststableoffsetlag"
        Some("kafka.cluster:type=Partition,name=LastStableOffsetLag"),
        "Committed offsets of a partition that an open transaction hides from read_committed consumers";
    LATE_TRANSACTIONS "kafka_server_replicamanager_partitionswithlatetransactionscount"
        Some("kafka.server:type=ReplicaManager,name=PartitionsWithLateTransactionsCount"),
        "Partitions led by this broker whose oldest open transaction has been idle for transaction.max.timeout.ms plus five minutes";
    MESSAGES_IN "kafka_server_brokertopicmetrics_messagesin_total"
        Some("kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec"), "Records that clients produced";
    BYTES_IN "kafka_server_brokertopicmetrics_bytesin_total"
        Some("kafka.server:type=BrokerTopicMetrics,name=BytesInPerSec"), "Bytes of records that clients produced";
    BYTES_OUT "kafka_server_brokertopicmetrics_bytesout_total"
        Some("kafka.server:type=BrokerTopicMetrics,name=BytesOutPerSec"), "Bytes of records that consumers fetched";
    REPLICATED_IN "kafka_server_brokertopicmetrics_replicationbytesin_total"
        Some("kafka.server:type=BrokerTopicMetrics,name=ReplicationBytesInPerSec"),
        "Bytes of records that this broker fetched from leaders";
    REPLICATED_OUT "kafka_server_brokertopicmetrics_replicationbytesout_total"
        Some("kafka.server:type=BrokerTopicMetrics,name=ReplicationBytesOutPerSec"), "Bytes of records that followers fetched";
    BUSY_PARTITIONS "klamm_replica_busy_partitions" None,
        "Partitions whose logs are being opened, renamed or located on disk";
    HANG "klamm_log_directory_hang_seconds" None, "Seconds for which a write to the log directory has been overdue";
    SLOW_TIME "klamm_log_directory_slow_ms_total" None,
        "Milliseconds for which a write to the log directory had already taken longer than 100 ms";
    BLOCKED_PARTITIONS "klamm_replica_blocked_partitions" None,
        "Partitions with a write that waits for a stalled disk";
    QUEUED_WRITES "klamm_replica_queued_writes" None, "Writes that wait for an earlier write or for a writer thread";
    UNCLEANABLE "kafka_log_logcleanermanager_uncleanable_partitions_count"
        Some("kafka.log:type=LogCleanerManager,name=uncleanable-partitions-count"),
        "Compacted partitions that cannot be cleaned";
    CLEANERS "klamm_log_cleaners" None, "Number of log cleaners, each of which compacts one log at a time";
    MAX_DIRTY "kafka_log_logcleanermanager_max_dirty_percent"
        Some("kafka.log:type=LogCleanerManager,name=max-dirty-percent"),
        "Dirty ratio of the dirtiest compacted log, in percent";
    MAP_USED "kafka_log_logcleaner_max_buffer_utilization_percent"
        Some("kafka.log:type=LogCleaner,name=max-buffer-utilization-percent"),
        "Percentage of the deduplication buffer used by the last compaction run";
    CLEAN_TIME "kafka_log_logcleaner_max_clean_time_secs"
        Some("kafka.log:type=LogCleaner,name=max-clean-time-secs"), "Duration of the last compaction run in seconds";
    SINCE_LAST_RUN "kafka_log_logcleanermanager_time_since_last_run_ms"
        Some("kafka.log:type=LogCleanerManager,name=time-since-last-run-ms"),
        "Milliseconds since the log cleaner last checked for logs to compact";
    RECOPIED "kafka_log_logcleaner_cleaner_recopy_percent"
        Some("kafka.log:type=LogCleaner,name=cleaner-recopy-percent"),
        "Percentage of the bytes read by compaction that were retained";
    REMOVALS "klamm_log_removals_total" None, "Steps that removed records from local logs, by kind and reason";
    STRAYS "klamm_log_stray_directories" None, "Partition directories that belong to no replica of this broker";
    STRAY_BYTES "klamm_log_stray_bytes" None, "Size of the stray directories in bytes";
    SET_ASIDE_BYTES "klamm_log_set_aside_bytes" None, "Size of the records that were set aside because their leader lacks them";
    COMMITTED_DISCARDS "klamm_log_committed_discards_total" None,
        "Truncations that discarded committed records because they could not be set aside";
    MISSING_SEGMENTS "klamm_log_replicas_with_missing_segments" None, "Replicas with offsets that none of their segment files has";
    DAMAGED "klamm_log_damaged_segments" None, "Segments with a corrupt batch that have not been repaired yet";
    REPAIRED "klamm_log_repaired_segments_total" None, "Corrupt segments that were repaired from another replica";
    SCRUBBED "klamm_log_scrubbed_bytes_total" None, "Bytes of segments that the scrubber has verified";
    WRITTEN_BACK "klamm_log_writeback_bytes_total" None, "Bytes that were written to disk in the background before a flush";
    BACKLOG "klamm_log_writeback_backlog_bytes" None, "Appended bytes that wait to be written to the log directory's disk";
    BACKLOG_MAX "klamm_log_writeback_backlog_bytes_max" None,
        "Writeback backlog at which replication to the log directory pauses; producers are throttled from half of it";
    BACKLOG_WAITING "klamm_log_writeback_waiting_producers" None, "Connections whose produce requests wait for the writeback backlog";
    QUEUED "klamm_replica_maintenance_partitions" None, "Partitions that a kind of background work has to visit";
    VISITS "klamm_replica_maintenance_visits_total" None, "Partition visits by background tasks and metrics collection";
    FETCHERS "klamm_replica_fetchers" None, "Number of replica fetcher tasks";
    PAUSED "klamm_replica_fetcher_paused_partitions" None, "Followers that their fetcher currently leaves out of its fetches, by reason";
    FETCHED_QUEUED_BYTES "klamm_replica_fetcher_queued_bytes" None, "Fetched records that wait in memory for a segment roll or a queued append";
    RECONCILING "klamm_replica_reconciling_partitions" None,
        "Followers that compare their compacted log with the leader's before they rejoin the ISR";
    MOVES "klamm_replica_moves" None, "Replicas that are being moved to another log directory";
    LAG_MAX "kafka_server_replicafetchermanager_maxlag"
        Some("kafka.server:type=ReplicaFetcherManager,name=MaxLag,clientId=Replica"),
        "Maximum lag of a follower replica on this broker, in committed records";
    ISR_SHRINKS "kafka_server_replicamanager_isrshrinks_total"
        Some("kafka.server:type=ReplicaManager,name=IsrShrinksPerSec"),
        "ISR shrinks requested by this broker as leader";
    ISR_EXPANDS "kafka_server_replicamanager_isrexpands_total"
        Some("kafka.server:type=ReplicaManager,name=IsrExpandsPerSec"),
        "ISR expansions requested by this broker as leader";
    FAILED_ISR_UPDATES "kafka_server_replicamanager_failedisrupdates_total"
        Some("kafka.server:type=ReplicaManager,name=FailedIsrUpdatesPerSec"),
        "ISR changes of this broker for which the controller returned an error";
    ISR_CHANGES "klamm_replica_isr_changes_wanted" None,
        "Partitions led by this broker with an ISR change that has not been sent to the controller yet";
    EXCLUDED_FOLLOWERS "klamm_replica_excluded_followers" None,
        "Brokers that this leader keeps out of its ISRs because they repeatedly delay commits";
    TAIL_CACHE "klamm_log_tail_cache_bytes" None, "Memory that caches recent small batches";
    TAIL_CACHE_MAX "klamm_log_tail_cache_max_bytes" None, "Maximum memory for caching recent small batches";
    COLD_PAGES "klamm_log_cold_read_cache_bytes" None, "Bytes that fetches have read from disk and sent, and that the broker has not evicted from the page cache";
    COLD_PAGES_MAX "klamm_log_cold_read_cache_bytes_max" None, "Maximum page cache for records that fetches read from disk";
    COLD_PAGES_EVICTED "klamm_log_cold_read_cache_evicted_bytes_total" None, "Bytes read from disk that were evicted to stay below that maximum";
    TAIL_CACHE_HITS "klamm_log_tail_cache_hits_total" None, "Partition reads that the cache of recent small batches served";
    OPEN_FILES "klamm_log_open_files" None, "Number of open log files";
    OPEN_FILES_MAX "klamm_log_open_files_max" None, "Maximum number of log files that are kept open";
}
