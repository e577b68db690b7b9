//! Groups and committed offsets.

use crate::definition::{high, keys, low, medium};
use crate::validator::Validator::OneOfIgnoringCase;

keys! {
    /// Enabled rebalance protocols: classic, consumer, streams. Share groups depend only on the share.version feature.
    GROUP_COORDINATOR_REBALANCE_PROTOCOLS: Vec<String> = medium(
        "group.coordinator.rebalance.protocols",
        "classic,consumer,streams",
    ).non_empty_set_of(&["consumer", "classic", "share", "streams"]);
    /// Number of group coordinator threads.
    GROUP_COORDINATOR_THREADS: i32 = high("group.coordinator.threads", "4").at_least(1);
    /// Number of group coordinator threads for long-running computations.
    GROUP_COORDINATOR_BACKGROUND_THREADS: i32 = high("group.coordinator.background.threads", "2").at_least(1);
    /// Time the group coordinator accumulates records before writing them; -1 adapts to the load.
    GROUP_COORDINATOR_APPEND_LINGER_MS: i32 = medium("group.coordinator.append.linger.ms", "-1").at_least(-1);
    /// Maximum size of a write buffer that the group coordinator keeps for reuse.
    GROUP_COORDINATOR_CACHED_BUFFER_MAX_BYTES: i32 =
        medium("group.coordinator.cached.buffer.max.bytes", "1048588").at_least(524_288).cluster_wide();
    /// Heartbeat rate per broker up to which consumer, share and streams groups get shorter intervals, so that they rebalance
    /// sooner. Intervals that are set explicitly always apply; 0 selects Apache Kafka's fixed intervals.
    KLAMM_GROUP_HEARTBEATS_PER_SECOND: i32 =
        low("klamm.group.heartbeats.per.second", "4000").at_least(0).cluster_wide().internal();
    /// Whether the members of an eager consumer group keep their partitions while a rebalance would only wait for a member that
    /// is probably dead. With false, they stop until its session expires, as in Apache Kafka.
    KLAMM_GROUP_DEFER_REBALANCE_ENABLE: bool =
        low("klamm.group.defer.rebalance.enable", "true").cluster_wide().internal();
    /// Time to wait for more members before the first rebalance of a new classic group.
    GROUP_INITIAL_REBALANCE_DELAY_MS: i32 = medium("group.initial.rebalance.delay.ms", "3000");
    /// Minimum session timeout that a member of a classic group may request.
    GROUP_MIN_SESSION_TIMEOUT_MS: i32 = medium("group.min.session.timeout.ms", "6000");
    /// Maximum session timeout that a member of a classic group may request.
    GROUP_MAX_SESSION_TIMEOUT_MS: i32 = medium("group.max.session.timeout.ms", "1800000");
    /// Maximum number of members in a classic group.
    GROUP_MAX_SIZE: i32 = medium("group.max.size", "2147483647").at_least(1);
    /// Session timeout of consumer groups: a member that sends no heartbeat for this long is removed.
    GROUP_CONSUMER_SESSION_TIMEOUT_MS: i32 = medium("group.consumer.session.timeout.ms", "45000").at_least(1);
    /// Minimum session timeout that can be configured for a consumer group.
    GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS: i32 = medium("group.consumer.min.session.timeout.ms", "45000").at_least(1);
    /// Maximum session timeout that can be configured for a consumer group.
    GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS: i32 = medium("group.consumer.max.session.timeout.ms", "60000").at_least(1);
    /// Heartbeat interval sent to members of consumer groups. Unless it is set, the coordinator may send a shorter one.
    GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS: i32 = medium("group.consumer.heartbeat.interval.ms", "5000").at_least(1);
    /// Minimum heartbeat interval that can be configured for a consumer group.
    GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS: i32 =
        medium("group.consumer.min.heartbeat.interval.ms", "5000").at_least(1);
    /// Maximum heartbeat interval that can be configured for a consumer group.
    GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS: i32 =
        medium("group.consumer.max.heartbeat.interval.ms", "15000").at_least(1);
    /// Maximum number of members in a consumer group.
    GROUP_CONSUMER_MAX_SIZE: i32 = medium("group.consumer.max.size", "2147483647").at_least(1);
    /// Server-side assignors for consumer groups: uniform, range or a class name. The first is the default.
    GROUP_CONSUMER_ASSIGNORS: Vec<String> = medium("group.consumer.assignors", "uniform,range").non_empty_set_of(&[]);
    /// Whether assignments of consumer groups are computed on background threads.
    GROUP_CONSUMER_ASSIGNOR_OFFLOAD_ENABLE: bool =
        medium("group.consumer.assignor.offload.enable", "true").cluster_wide().internal();
    /// Minimum interval between assignment computations for a consumer group.
    GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS: i32 =
        medium("group.consumer.assignment.interval.ms", "1000").at_least(0).cluster_wide();
    /// Minimum assignment interval that can be configured for a consumer group.
    GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS: i32 =
        medium("group.consumer.min.assignment.interval.ms", "0").at_least(0);
    /// Maximum assignment interval that can be configured for a consumer group.
    GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS: i32 =
        medium("group.consumer.max.assignment.interval.ms", "15000").at_least(0);
    /// Which online migrations between classic and consumer groups are allowed.
    GROUP_CONSUMER_MIGRATION_POLICY: String = medium("group.consumer.migration.policy", "bidirectional")
        .valid(OneOfIgnoringCase(&["DISABLED", "DOWNGRADE", "UPGRADE", "BIDIRECTIONAL"]));
    /// Interval at which regular expression subscriptions are refreshed.
    GROUP_CONSUMER_REGEX_REFRESH_INTERVAL_MS: i32 =
        medium("group.consumer.regex.refresh.interval.ms", "600000").at_least(10_000).internal();
    /// Session timeout of streams groups: a member that sends no heartbeat for this long is removed.
    GROUP_STREAMS_SESSION_TIMEOUT_MS: i32 = medium("group.streams.session.timeout.ms", "45000").at_least(1);
    /// Minimum session timeout that can be configured for a streams group.
    GROUP_STREAMS_MIN_SESSION_TIMEOUT_MS: i32 = medium("group.streams.min.session.timeout.ms", "45000").at_least(1);
    /// Maximum session timeout that can be configured for a streams group.
    GROUP_STREAMS_MAX_SESSION_TIMEOUT_MS: i32 = medium("group.streams.max.session.timeout.ms", "60000").at_least(1);
    /// Heartbeat interval sent to members of streams groups. Unless it is set, the coordinator may send a shorter one.
    GROUP_STREAMS_HEARTBEAT_INTERVAL_MS: i32 = medium("group.streams.heartbeat.interval.ms", "5000").at_least(1);
    /// Minimum heartbeat interval that can be configured for a streams group.
    GROUP_STREAMS_MIN_HEARTBEAT_INTERVAL_MS: i32 =
        medium("group.streams.min.heartbeat.interval.ms", "5000").at_least(1);
    /// Maximum heartbeat interval that can be configured for a streams group.
    GROUP_STREAMS_MAX_HEARTBEAT_INTERVAL_MS: i32 =
        medium("group.streams.max.heartbeat.interval.ms", "15000").at_least(1);
    /// Maximum number of members in a streams group.
    GROUP_STREAMS_MAX_SIZE: i32 = medium("group.streams.max.size", "2147483647").at_least(1);
    /// Server-side task assignors for streams groups. The first is the default.
    GROUP_STREAMS_ASSIGNORS: Vec<String> = medium("group.streams.assignors", "sticky").non_empty_set_of(&[]);
    /// Whether assignments of streams groups are computed on background threads.
    GROUP_STREAMS_ASSIGNOR_OFFLOAD_ENABLE: bool =
        medium("group.streams.assignor.offload.enable", "true").cluster_wide().internal();
    /// Minimum interval between assignment computations for a streams group.
    GROUP_STREAMS_ASSIGNMENT_INTERVAL_MS: i32 =
        medium("group.streams.assignment.interval.ms", "1000").at_least(0).cluster_wide();
    /// Minimum assignment interval that can be configured for a streams group.
    GROUP_STREAMS_MIN_ASSIGNMENT_INTERVAL_MS: i32 = medium("group.streams.min.assignment.interval.ms", "0").at_least(0);
    /// Maximum assignment interval that can be configured for a streams group.
    GROUP_STREAMS_MAX_ASSIGNMENT_INTERVAL_MS: i32 =
        medium("group.streams.max.assignment.interval.ms", "15000").at_least(0);
    /// Time to wait for more members before the first rebalance of a new streams group.
    GROUP_STREAMS_INITIAL_REBALANCE_DELAY_MS: i32 =
        medium("group.streams.initial.rebalance.delay.ms", "3000").at_least(0);
    /// Number of standby replicas of each stateful task.
    GROUP_STREAMS_NUM_STANDBY_REPLICAS: i32 = medium("group.streams.num.standby.replicas", "0").at_least(0);
    /// Maximum number of standby replicas that can be configured for a streams group.
    GROUP_STREAMS_MAX_STANDBY_REPLICAS: i32 = medium("group.streams.max.standby.replicas", "2").at_least(0);
    /// Maximum number of concurrent warm-up replicas per streams group. None are used unless this is set here or on the
    /// group.
    GROUP_STREAMS_NUM_WARMUP_REPLICAS: i32 = medium("group.streams.num.warmup.replicas", "2").at_least(0).internal();
    /// Maximum number of warm-up replicas that can be configured for a streams group.
    GROUP_STREAMS_MAX_WARMUP_REPLICAS: i32 = medium("group.streams.max.warmup.replicas", "20").at_least(0).internal();
    /// Maximum lag, in records, at which a warm-up or standby replica counts as caught up.
    GROUP_STREAMS_ACCEPTABLE_RECOVERY_LAG: i64 =
        medium("group.streams.acceptable.recovery.lag", "10000").at_least(0).internal();
    /// Interval at which members of streams groups report their task offsets.
    GROUP_STREAMS_TASK_OFFSET_INTERVAL_MS: i32 =
        medium("group.streams.task.offset.interval.ms", "60000").at_least(1).internal();
    /// Minimum interval of task offset reports that can be configured for a streams group.
    GROUP_STREAMS_MIN_TASK_OFFSET_INTERVAL_MS: i32 =
        medium("group.streams.min.task.offset.interval.ms", "15000").at_least(1).internal();
    /// Client tags that members are expected to set. As in Apache Kafka 4.4, the sticky assignor ignores them.
    GROUP_STREAMS_RACK_AWARE_ASSIGNMENT_TAGS: Vec<String> =
        low("group.streams.rack.aware.assignment.tags", "").set_of(&[]);
    /// Set to `org.apache.kafka.server.streams.InMemoryTopologyDescriptionPlugin` to store topology descriptions.
    GROUP_STREAMS_TOPOLOGY_DESCRIPTION_PLUGIN_CLASS: Option<String> =
        medium("group.streams.topology.description.plugin.class", "").class();
    /// Number of partitions of __consumer_offsets; do not change it after the topic is created.
    OFFSETS_TOPIC_NUM_PARTITIONS: i32 = high("offsets.topic.num.partitions", "50").at_least(1);
    /// Replication factor of __consumer_offsets.
    OFFSETS_TOPIC_REPLICATION_FACTOR: i16 = high("offsets.topic.replication.factor", "3").at_least(1);
    /// Segment size of __consumer_offsets.
    OFFSETS_TOPIC_SEGMENT_BYTES: i32 = high("offsets.topic.segment.bytes", "104857600").at_least(1);
    /// ID of the compression codec for __consumer_offsets; 0 for none.
    OFFSETS_TOPIC_COMPRESSION_CODEC: i32 = high("offsets.topic.compression.codec", "0");
    /// Read buffer size for loading committed offsets.
    OFFSETS_LOAD_BUFFER_SIZE: i32 = high("offsets.load.buffer.size", "5242880").at_least(1);
    /// Retention time, in minutes, of the committed offsets of an empty group.
    OFFSETS_RETENTION_MINUTES: i32 = high("offsets.retention.minutes", "10080").at_least(1);
    /// Interval between checks for expired offsets.
    OFFSETS_RETENTION_CHECK_INTERVAL_MS: i64 = high("offsets.retention.check.interval.ms", "600000").at_least(1);
    /// Timeout for replicating an offset commit.
    OFFSETS_COMMIT_TIMEOUT_MS: i32 = high("offsets.commit.timeout.ms", "5000").at_least(1);
    /// Maximum size of the metadata string of a committed offset.
    OFFSET_METADATA_MAX_BYTES: i32 = high("offset.metadata.max.bytes", "4096");
}
