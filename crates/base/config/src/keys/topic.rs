//! Topics.

use crate::definition::{keys, medium};
use crate::schema_validation::{STRATEGIES, TOPIC_NAME_STRATEGY};
use crate::validator::Validator::{BetweenDoubles, GzipLevel, ThrottledReplicas};

keys! {
    /// Cleanup policy for old records: delete, compact or both; an empty list retains them forever.
    CLEANUP_POLICY: Vec<String> = medium("cleanup.policy", "delete").set_of(&["compact", "delete"]);
    /// Compression codec of stored batches; producer retains the codec that the producer used.
    COMPRESSION_TYPE: String =
        medium("compression.type", "producer").one_of(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]);
    /// Compression level for gzip; -1 uses the codec's default.
    COMPRESSION_GZIP_LEVEL: i32 = medium("compression.gzip.level", "-1").valid(GzipLevel);
    /// Compression level for lz4.
    COMPRESSION_LZ4_LEVEL: i32 = medium("compression.lz4.level", "9").between(1, 17);
    /// Compression level for zstd.
    COMPRESSION_ZSTD_LEVEL: i32 = medium("compression.zstd.level", "3").between(-131_072, 22);
    /// Whether the key of a produced record must have the ID of a schema that is registered in its subject.
    CONFLUENT_KEY_SCHEMA_VALIDATION: bool = medium("confluent.key.schema.validation", "false").internal();
    /// Strategy that names the subject for schema validation of keys.
    CONFLUENT_KEY_SUBJECT_NAME_STRATEGY: String =
        medium("confluent.key.subject.name.strategy", TOPIC_NAME_STRATEGY).one_of(STRATEGIES).internal();
    /// Whether the value of a produced record must have the ID of a schema that is registered in its subject.
    CONFLUENT_VALUE_SCHEMA_VALIDATION: bool = medium("confluent.value.schema.validation", "false").internal();
    /// Strategy that names the subject for schema validation of values.
    CONFLUENT_VALUE_SUBJECT_NAME_STRATEGY: String =
        medium("confluent.value.subject.name.strategy", TOPIC_NAME_STRATEGY).one_of(STRATEGIES).internal();
    /// Retention time of tombstones in a compacted log.
    DELETE_RETENTION_MS: i64 = medium("delete.retention.ms", "86400000").at_least(0);
    /// Whether share groups may use this topic as their dead-letter queue.
    ERRORS_DEADLETTERQUEUE_GROUP_ENABLE: bool = medium("errors.deadletterqueue.group.enable", "false");
    /// Delay before the files of a deleted segment are removed.
    FILE_DELETE_DELAY_MS: i64 = medium("file.delete.delay.ms", "60000").at_least(0);
    /// Number of records appended to a partition before it is flushed to disk.
    FLUSH_MESSAGES: i64 = medium("flush.messages", "9223372036854775807").at_least(1);
    /// Maximum time before appended records are flushed to disk.
    FLUSH_MS: i64 = medium("flush.ms", "9223372036854775807").at_least(0);
    /// Replicas that are throttled on the follower side, as partition:broker pairs, or * for all.
    FOLLOWER_REPLICATION_THROTTLED_REPLICAS: Vec<String> =
        medium("follower.replication.throttled.replicas", "").valid(ThrottledReplicas);
    /// Replicas that are throttled on the leader side, as partition:broker pairs, or * for all.
    LEADER_REPLICATION_THROTTLED_REPLICAS: Vec<String> =
        medium("leader.replication.throttled.replicas", "").valid(ThrottledReplicas);
    /// Bytes of records between consecutive index entries.
    INDEX_INTERVAL_BYTES: i32 = medium("index.interval.bytes", "4096").at_least(0);
    /// Segment size without a minimum, for tests.
    INTERNAL_SEGMENT_BYTES: Option<i32> = medium("internal.segment.bytes", "").internal();
    /// Whether schema validation also checks that the payload of a key or value conforms to its schema.
    KLAMM_SCHEMA_PAYLOAD_VALIDATION: bool = medium("klamm.schema.payload.validation", "false").internal();
    /// Local retention size of a tiered partition; -2 uses retention.bytes.
    LOCAL_RETENTION_BYTES: i64 = medium("local.retention.bytes", "-2").at_least(-2);
    /// Local retention time of a tiered topic; -2 uses retention.ms.
    LOCAL_RETENTION_MS: i64 = medium("local.retention.ms", "-2").at_least(-2);
    /// Maximum time before a record becomes eligible for compaction, regardless of the dirty ratio.
    MAX_COMPACTION_LAG_MS: i64 = medium("max.compaction.lag.ms", "9223372036854775807").at_least(1);
    /// Minimum time before a record can be removed by compaction.
    MIN_COMPACTION_LAG_MS: i64 = medium("min.compaction.lag.ms", "0").at_least(0);
    /// Maximum size of a record batch, after compression.
    MAX_MESSAGE_BYTES: i32 = medium("max.message.bytes", "1048588").at_least(0);
    /// Maximum decompressed size of one record in a compressed batch.
    MAX_DECOMPRESSED_MESSAGE_BYTES: i32 =
        medium("max.decompressed.message.bytes", "2147483639").between(1, 2_147_483_639);
    /// Whether a record's timestamp is the producer's create time or the broker's log append time.
    MESSAGE_TIMESTAMP_TYPE: String =
        medium("message.timestamp.type", "CreateTime").one_of(&["CreateTime", "LogAppendTime"]);
    /// Maximum time by which a record's timestamp may be earlier than the broker's clock.
    MESSAGE_TIMESTAMP_BEFORE_MAX_MS: i64 = medium("message.timestamp.before.max.ms", "9223372036854775807").at_least(0);
    /// Maximum time by which a record's timestamp may be later than the broker's clock.
    MESSAGE_TIMESTAMP_AFTER_MAX_MS: i64 = medium("message.timestamp.after.max.ms", "3600000").at_least(0);
    /// Minimum dirty ratio at which a log is eligible for compaction.
    MIN_CLEANABLE_DIRTY_RATIO: f64 = medium("min.cleanable.dirty.ratio", "0.5").valid(BetweenDoubles(0.0, 1.0));
    /// Minimum number of in-sync replicas for a write with acks=all to be accepted.
    MIN_INSYNC_REPLICAS: i32 = medium("min.insync.replicas", "1").at_least(1);
    /// Whether the file of a new segment is preallocated to its full size.
    PREALLOCATE: bool = medium("preallocate", "false");
    /// Whether tiered storage is enabled for the topic.
    REMOTE_STORAGE_ENABLE: bool = medium("remote.storage.enable", "false");
    /// Minimum age of a rolled segment before it is copied to remote storage; -1 uses the local retention time.
    REMOTE_COPY_LAG_MS: i64 = medium("remote.copy.lag.ms", "0").at_least(-1);
    /// Minimum bytes of newer data before a rolled segment is copied to remote storage; -1 uses the local retention
    /// size.
    REMOTE_COPY_LAG_BYTES: i64 = medium("remote.copy.lag.bytes", "-1").at_least(-1);
    /// Whether a tiered topic stops copying segments to remote storage; existing remote data stays readable.
    REMOTE_LOG_COPY_DISABLE: bool = medium("remote.log.copy.disable", "false");
    /// Whether remote data is deleted when tiered storage is disabled for the topic.
    REMOTE_LOG_DELETE_ON_DISABLE: bool = medium("remote.log.delete.on.disable", "false");
    /// Retention size of a partition, above which its oldest segments are deleted; -1 for no limit.
    RETENTION_BYTES: i64 = medium("retention.bytes", "-1");
    /// Retention time of records; -1 for no limit.
    RETENTION_MS: i64 = medium("retention.ms", "604800000").at_least(-1);
    /// Maximum segment size; a new segment is rolled when it is reached.
    SEGMENT_BYTES: i32 = medium("segment.bytes", "1073741824").at_least(1_048_576);
    /// Maximum size of an offset or time index.
    SEGMENT_INDEX_BYTES: i32 = medium("segment.index.bytes", "10485760").at_least(4);
    /// Maximum random jitter subtracted from segment.ms.
    SEGMENT_JITTER_MS: i64 = medium("segment.jitter.ms", "0").at_least(0);
    /// Maximum age of a segment before a new one is rolled.
    SEGMENT_MS: i64 = medium("segment.ms", "604800000").at_least(1);
    /// Whether an out-of-sync replica may be elected leader, which can lose records.
    UNCLEAN_LEADER_ELECTION_ENABLE: bool = medium("unclean.leader.election.enable", "false");
}
