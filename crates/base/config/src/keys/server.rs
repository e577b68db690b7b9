//! The node itself: identity, threads, request limits, policies and plug-ins.

use crate::definition::{high, keys, low, medium};
use crate::validator::Validator::GzipLevel;

keys! {
    /// Former name of node.id; defaults to the value of node.id.
    BROKER_ID: i32 = high("broker.id", "-1");
    /// Rack of this broker, used for rack-aware replica placement and for fetching from the closest replica.
    BROKER_RACK: Option<String> = medium("broker.rack", "");
    /// Number of threads for background tasks.
    BACKGROUND_THREADS: i32 = high("background.threads", "10").at_least(1).cluster_wide();
    /// Maximum size of a record batch, after compression.
    MESSAGE_MAX_BYTES: i32 = high("message.max.bytes", "1048588").at_least(0).cluster_wide();
    /// Maximum decompressed size of one record in a compressed batch.
    MAX_DECOMPRESSED_MESSAGE_BYTES: i32 =
        medium("max.decompressed.message.bytes", "2147483639").between(1, 2_147_483_639).cluster_wide();
    /// Compression codec of stored batches; producer retains the codec that the producer used.
    COMPRESSION_TYPE: String = high("compression.type", "producer")
        .one_of(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]).cluster_wide();
    /// Compression level for gzip; -1 uses the codec's default.
    COMPRESSION_GZIP_LEVEL: i32 = medium("compression.gzip.level", "-1").valid(GzipLevel).cluster_wide();
    /// Compression level for lz4.
    COMPRESSION_LZ4_LEVEL: i32 = medium("compression.lz4.level", "9").between(1, 17).cluster_wide();
    /// Compression level for zstd.
    COMPRESSION_ZSTD_LEVEL: i32 = medium("compression.zstd.level", "3").between(-131_072, 22).cluster_wide();
    /// Whether a topic is created automatically when a client requests metadata for it.
    AUTO_CREATE_TOPICS_ENABLE: bool = high("auto.create.topics.enable", "true");
    /// Whether topics can be deleted.
    DELETE_TOPIC_ENABLE: bool = high("delete.topic.enable", "true");
    /// Policy class that validates topic creation; used by controllers.
    CREATE_TOPIC_POLICY_CLASS_NAME: Option<String> = low("create.topic.policy.class.name", "").class();
    /// Policy class that validates configuration changes; used by controllers.
    ALTER_CONFIG_POLICY_CLASS_NAME: Option<String> = low("alter.config.policy.class.name", "").class();
    /// Regular expression that the whole name of a new topic must match.
    KLAMM_TOPIC_POLICY_NAME_PATTERN: Option<String> =
        low("klamm.topic.policy.name.pattern", "").internal();
    /// Regular expression for the names of topics to which the topic policy does not apply; internal topics are always exempt.
    KLAMM_TOPIC_POLICY_EXEMPT_PATTERN: Option<String> =
        low("klamm.topic.policy.exempt.pattern", "").internal();
    /// Minimum number of partitions of a new topic.
    KLAMM_TOPIC_POLICY_PARTITIONS_MIN: Option<i64> =
        low("klamm.topic.policy.partitions.min", "").at_least(1).internal();
    /// Maximum number of partitions that a topic may be created with or expanded to.
    KLAMM_TOPIC_POLICY_PARTITIONS_MAX: Option<i64> =
        low("klamm.topic.policy.partitions.max", "").at_least(1).internal();
    /// Minimum replication factor of a new topic or a reassignment.
    KLAMM_TOPIC_POLICY_REPLICATION_FACTOR_MIN: Option<i64> =
        low("klamm.topic.policy.replication.factor.min", "").at_least(1).internal();
    /// Maximum replication factor of a new topic or a reassignment.
    KLAMM_TOPIC_POLICY_REPLICATION_FACTOR_MAX: Option<i64> =
        low("klamm.topic.policy.replication.factor.max", "").at_least(1).internal();
    /// Lowest min.insync.replicas that a topic may have.
    KLAMM_TOPIC_POLICY_MIN_INSYNC_REPLICAS_MIN: Option<i64> =
        low("klamm.topic.policy.min.insync.replicas.min", "").at_least(1).internal();
    /// Highest min.insync.replicas that a topic may have.
    KLAMM_TOPIC_POLICY_MIN_INSYNC_REPLICAS_MAX: Option<i64> =
        low("klamm.topic.policy.min.insync.replicas.max", "").at_least(1).internal();
    /// Lowest retention.ms that a topic may have.
    KLAMM_TOPIC_POLICY_RETENTION_MS_MIN: Option<i64> =
        low("klamm.topic.policy.retention.ms.min", "").at_least(0).internal();
    /// Highest retention.ms that a topic may have; also forbids unlimited retention time.
    KLAMM_TOPIC_POLICY_RETENTION_MS_MAX: Option<i64> =
        low("klamm.topic.policy.retention.ms.max", "").at_least(0).internal();
    /// Lowest retention.bytes that a topic may have.
    KLAMM_TOPIC_POLICY_RETENTION_BYTES_MIN: Option<i64> =
        low("klamm.topic.policy.retention.bytes.min", "").at_least(0).internal();
    /// Highest retention.bytes that a topic may have; also forbids unlimited retention size.
    KLAMM_TOPIC_POLICY_RETENTION_BYTES_MAX: Option<i64> =
        low("klamm.topic.policy.retention.bytes.max", "").at_least(0).internal();
    /// Values that the cleanup.policy of a topic may contain.
    KLAMM_TOPIC_POLICY_CLEANUP_POLICIES: Vec<String> =
        low("klamm.topic.policy.cleanup.policies", "compact,delete").non_empty_set_of(&["compact", "delete"]).internal();
    /// Whether a broker moves its partition leaderships to other brokers before it shuts down.
    CONTROLLED_SHUTDOWN_ENABLE: bool = medium("controlled.shutdown.enable", "true");
    /// Maximum bytes of records in a fetch response.
    FETCH_MAX_BYTES: i32 = medium("fetch.max.bytes", "57671680").at_least(1024);
    /// Maximum number of cached incremental fetch sessions.
    MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS: i32 =
        medium("max.incremental.fetch.session.cache.slots", "1000").at_least(0);
    /// Maximum number of partitions in one fetch session. A larger fetch is served without a session. The default applies only to
    /// consumers, and a value that you set also to followers.
    MAX_PARTITIONS_PER_FETCH_SESSION: i32 = medium("max.partitions.per.fetch.session", "10000").at_least(1);
    /// Maximum number of partitions in one DescribeTopicPartitions response.
    MAX_REQUEST_PARTITION_SIZE_LIMIT: i32 = medium("max.request.partition.size.limit", "2000").at_least(1);
    /// Names of the providers that resolve ${provider:path:key} in values.
    CONFIG_PROVIDERS: Vec<String> = low("config.providers", "").set_of(&[]).cluster_wide();
    /// Dynamic broker configs that this node ignores, so that it can start and they can be deleted.
    KLAMM_IGNORED_DYNAMIC_CONFIGS: Vec<String> = low("klamm.ignored.dynamic.configs", "").set_of(&[]).internal();
    /// Whether unstable API versions are enabled.
    UNSTABLE_API_VERSIONS_ENABLE: bool = high("unstable.api.versions.enable", "false").internal();
    /// Whether unstable feature levels are enabled.
    UNSTABLE_FEATURE_VERSIONS_ENABLE: bool = high("unstable.feature.versions.enable", "false").internal();
}
