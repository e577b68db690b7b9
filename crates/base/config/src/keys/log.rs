//! Logs on disk: directories, segments, retention, flushing and compaction.

use crate::definition::{high, keys, low, medium};
use crate::validator::Validator::BetweenDoubles;

keys! {
    /// Log directory; used when log.dirs is unset.
    LOG_DIR: Vec<String> = high("log.dir", "/tmp/kafka-logs").non_empty_set_of(&[]);
    /// Log directories, separated by commas.
    LOG_DIRS: Option<Vec<String>> = high("log.dirs", "").non_empty_set_of(&[]);
    /// Log directories that receive no new partitions; * for all of them.
    CORDONED_LOG_DIRS: Vec<String> = medium("cordoned.log.dirs", "").set_of(&[]).per_broker();
    /// Default number of partitions of a new topic.
    NUM_PARTITIONS: i32 = medium("num.partitions", "1").at_least(1);
    /// Number of threads per log directory for recovery at startup and flushing at shutdown.
    NUM_RECOVERY_THREADS_PER_DATA_DIR: i32 = high("num.recovery.threads.per.data.dir", "2").at_least(1).cluster_wide();
    /// A broker shuts down if it cannot report a failed log directory to the controller within this time.
    LOG_DIR_FAILURE_TIMEOUT_MS: i64 = low("log.dir.failure.timeout.ms", "30000").at_least(1);
    /// Maximum segment size; a new segment is rolled when it is reached.
    LOG_SEGMENT_BYTES: i32 = high("log.segment.bytes", "1073741824").at_least(1_048_576).cluster_wide();
    /// Maximum age of a segment before a new one is rolled; defaults to log.roll.hours.
    LOG_ROLL_MS: Option<i64> = high("log.roll.ms", "").cluster_wide();
    /// Maximum age of a segment, in hours, before a new one is rolled.
    LOG_ROLL_HOURS: i32 = high("log.roll.hours", "168").at_least(1);
    /// Maximum random jitter subtracted from the segment roll time; defaults to log.roll.jitter.hours.
    LOG_ROLL_JITTER_MS: Option<i64> = high("log.roll.jitter.ms", "").cluster_wide();
    /// Maximum random jitter, in hours, subtracted from the segment roll time.
    LOG_ROLL_JITTER_HOURS: i32 = high("log.roll.jitter.hours", "0").at_least(0);
    /// Retention time of records, or -1 for no limit; defaults to log.retention.minutes.
    LOG_RETENTION_MS: Option<i64> = high("log.retention.ms", "").cluster_wide();
    /// Retention time of records in minutes; defaults to log.retention.hours.
    LOG_RETENTION_MINUTES: Option<i32> = high("log.retention.minutes", "");
    /// Retention time of records in hours.
    LOG_RETENTION_HOURS: i32 = high("log.retention.hours", "168");
    /// Retention size of a partition, above which its oldest segments are deleted; -1 for no limit.
    LOG_RETENTION_BYTES: i64 = high("log.retention.bytes", "-1").cluster_wide();
    /// Interval between checks for segments to delete.
    LOG_RETENTION_CHECK_INTERVAL_MS: i64 = medium("log.retention.check.interval.ms", "300000").at_least(1);
    /// Cleanup policy for old records: delete, compact or both; an empty list retains them forever.
    LOG_CLEANUP_POLICY: Vec<String> =
        medium("log.cleanup.policy", "delete").set_of(&["compact", "delete"]).cluster_wide();
    /// Maximum size of an offset or time index.
    LOG_INDEX_SIZE_MAX_BYTES: i32 = medium("log.index.size.max.bytes", "10485760").at_least(4).cluster_wide();
    /// Bytes of records between consecutive index entries.
    LOG_INDEX_INTERVAL_BYTES: i32 = medium("log.index.interval.bytes", "4096").at_least(0).cluster_wide();
    /// Number of records appended to a partition before it is flushed to disk.
    LOG_FLUSH_INTERVAL_MESSAGES: i64 =
        high("log.flush.interval.messages", "9223372036854775807").at_least(1).cluster_wide();
    /// Maximum time before appended records are flushed to disk; defaults to log.flush.scheduler.interval.ms.
    LOG_FLUSH_INTERVAL_MS: Option<i64> = high("log.flush.interval.ms", "").cluster_wide();
    /// Interval between checks for logs to flush.
    LOG_FLUSH_SCHEDULER_INTERVAL_MS: i64 = high("log.flush.scheduler.interval.ms", "9223372036854775807");
    /// Interval between writes of the recovery point checkpoint.
    LOG_FLUSH_OFFSET_CHECKPOINT_INTERVAL_MS: i32 = high("log.flush.offset.checkpoint.interval.ms", "60000").at_least(0);
    /// Interval between writes of the log start offset checkpoint.
    LOG_FLUSH_START_OFFSET_CHECKPOINT_INTERVAL_MS: i32 =
        high("log.flush.start.offset.checkpoint.interval.ms", "60000").at_least(0);
    /// Delay before the files of a deleted segment are removed.
    LOG_SEGMENT_DELETE_DELAY_MS: i64 = high("log.segment.delete.delay.ms", "60000").at_least(0).cluster_wide();
    /// Whether the file of a new segment is preallocated to its full size.
    LOG_PREALLOCATE: bool = medium("log.preallocate", "false").cluster_wide();
    /// Whether a record's timestamp is the producer's create time or the broker's log append time.
    LOG_MESSAGE_TIMESTAMP_TYPE: String =
        medium("log.message.timestamp.type", "CreateTime").one_of(&["CreateTime", "LogAppendTime"]).cluster_wide();
    /// Maximum time by which a record's timestamp may be earlier than the broker's clock.
    LOG_MESSAGE_TIMESTAMP_BEFORE_MAX_MS: i64 =
        medium("log.message.timestamp.before.max.ms", "9223372036854775807").at_least(0).cluster_wide();
    /// Maximum time by which a record's timestamp may be later than the broker's clock.
    LOG_MESSAGE_TIMESTAMP_AFTER_MAX_MS: i64 =
        medium("log.message.timestamp.after.max.ms", "3600000").at_least(0).cluster_wide();
    /// Delay after startup before log maintenance tasks first run.
    LOG_INITIAL_TASK_DELAY_MS: i64 = low("log.initial.task.delay.ms", "30000").at_least(0).internal();
    /// Free space to reserve, as a percentage of the disk and at most 1 GiB. Producers are throttled below the reserve
    /// and rejected below a fifth of it; 0 disables the reserve.
    KLAMM_DISK_RESERVE: i32 = medium("klamm.disk.reserve", "5").between(0, 50).internal();
    /// Number of replicas on a broker above which an empty partition gets its directory and its per-partition metrics
    /// only with its first record. A value below 32 also lowers the size above which share sessions skip idle partitions.
    KLAMM_LAZY_PARTITION_THRESHOLD: i32 = low("klamm.lazy.partition.threshold", "10000").at_least(0).internal();
    /// Time within which the scrubber rereads all segments to detect silent data corruption.
    KLAMM_SCRUB_INTERVAL_MS: i64 = medium("klamm.scrub.interval.ms", "604800000").at_least(1).internal();
    /// Space in each log directory for the records that a replica sets aside because its leader lacks them. With 0, they are
    /// discarded as in Kafka.
    KLAMM_SET_ASIDE_MAX_BYTES: i64 = medium("klamm.set.aside.max.bytes", "1073741824").at_least(0).internal();
    /// Time after which set-aside records are deleted, unless they go sooner with their topic or its deleted records.
    KLAMM_SET_ASIDE_RETENTION_MS: i64 = low("klamm.set.aside.retention.ms", "604800000").at_least(1).internal();
    /// Whether the log cleaner, which compacts logs, is enabled.
    LOG_CLEANER_ENABLE: bool = medium("log.cleaner.enable", "true");
    /// Number of threads that compact logs.
    LOG_CLEANER_THREADS: i32 = medium("log.cleaner.threads", "1").at_least(0).cluster_wide();
    /// Backoff of a cleaner thread when there are no logs to compact.
    LOG_CLEANER_BACKOFF_MS: i64 = medium("log.cleaner.backoff.ms", "15000").at_least(0).cluster_wide();
    /// Total size of the deduplication buffers of all cleaner threads.
    LOG_CLEANER_DEDUPE_BUFFER_SIZE: i64 = medium("log.cleaner.dedupe.buffer.size", "134217728").cluster_wide();
    /// Total size of the I/O buffers of all cleaner threads.
    LOG_CLEANER_IO_BUFFER_SIZE: i32 = medium("log.cleaner.io.buffer.size", "524288").at_least(0).cluster_wide();
    /// Load factor of the deduplication buffer; a higher value fits more keys per run but causes more hash collisions.
    LOG_CLEANER_IO_BUFFER_LOAD_FACTOR: f64 = medium("log.cleaner.io.buffer.load.factor", "0.9").cluster_wide();
    /// Maximum bytes per second that the log cleaner reads and writes.
    LOG_CLEANER_IO_MAX_BYTES_PER_SECOND: f64 =
        medium("log.cleaner.io.max.bytes.per.second", "1.7976931348623157E308").cluster_wide();
    /// Retention time of tombstones in a compacted log.
    LOG_CLEANER_DELETE_RETENTION_MS: i64 =
        medium("log.cleaner.delete.retention.ms", "86400000").at_least(0).cluster_wide();
    /// Minimum time before a record can be removed by compaction.
    LOG_CLEANER_MIN_COMPACTION_LAG_MS: i64 =
        medium("log.cleaner.min.compaction.lag.ms", "0").at_least(0).cluster_wide();
    /// Maximum time before a record becomes eligible for compaction, regardless of the dirty ratio.
    LOG_CLEANER_MAX_COMPACTION_LAG_MS: i64 =
        medium("log.cleaner.max.compaction.lag.ms", "9223372036854775807").at_least(1).cluster_wide();
    /// Minimum dirty ratio at which a log is eligible for compaction.
    LOG_CLEANER_MIN_CLEANABLE_RATIO: f64 =
        medium("log.cleaner.min.cleanable.ratio", "0.5").valid(BetweenDoubles(0.0, 1.0)).cluster_wide();
}
