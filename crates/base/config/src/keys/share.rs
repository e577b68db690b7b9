//! Share groups and the share coordinator.

use crate::definition::{high, keys, low, medium};

keys! {
    /// Session timeout of share groups: a member that sends no heartbeat for this long is removed.
    GROUP_SHARE_SESSION_TIMEOUT_MS: i32 = medium("group.share.session.timeout.ms", "45000").at_least(1);
    /// Minimum session timeout that can be configured for a share group.
    GROUP_SHARE_MIN_SESSION_TIMEOUT_MS: i32 = medium("group.share.min.session.timeout.ms", "45000").at_least(1);
    /// Maximum session timeout that can be configured for a share group.
    GROUP_SHARE_MAX_SESSION_TIMEOUT_MS: i32 = medium("group.share.max.session.timeout.ms", "60000").at_least(1);
    /// Heartbeat interval sent to members of share groups. Unless it is set, the coordinator may send a shorter one.
    GROUP_SHARE_HEARTBEAT_INTERVAL_MS: i32 = medium("group.share.heartbeat.interval.ms", "5000").at_least(1);
    /// Minimum heartbeat interval that can be configured for a share group.
    GROUP_SHARE_MIN_HEARTBEAT_INTERVAL_MS: i32 = medium("group.share.min.heartbeat.interval.ms", "5000").at_least(1);
    /// Maximum heartbeat interval that can be configured for a share group.
    GROUP_SHARE_MAX_HEARTBEAT_INTERVAL_MS: i32 = medium("group.share.max.heartbeat.interval.ms", "15000").at_least(1);
    /// Maximum number of members in a share group.
    GROUP_SHARE_MAX_SIZE: i32 = medium("group.share.max.size", "200").between(1, 1000);
    /// Server-side assignors for share groups. The first is used.
    GROUP_SHARE_ASSIGNORS: Vec<String> = medium("group.share.assignors", "simple").non_empty_set_of(&[]);
    /// Whether assignments of share groups are computed on background threads.
    GROUP_SHARE_ASSIGNOR_OFFLOAD_ENABLE: bool =
        medium("group.share.assignor.offload.enable", "true").cluster_wide().internal();
    /// Minimum interval between assignment computations for a share group.
    GROUP_SHARE_ASSIGNMENT_INTERVAL_MS: i32 =
        medium("group.share.assignment.interval.ms", "1000").at_least(0).cluster_wide();
    /// Minimum assignment interval that can be configured for a share group.
    GROUP_SHARE_MIN_ASSIGNMENT_INTERVAL_MS: i32 = medium("group.share.min.assignment.interval.ms", "0").at_least(0);
    /// Maximum assignment interval that can be configured for a share group.
    GROUP_SHARE_MAX_ASSIGNMENT_INTERVAL_MS: i32 = medium("group.share.max.assignment.interval.ms", "15000").at_least(0);
    /// Maximum number of delivery attempts before a share group archives a record.
    GROUP_SHARE_DELIVERY_COUNT_LIMIT: i32 = medium("group.share.delivery.count.limit", "5").between(2, 10);
    /// Minimum delivery limit that can be configured for a share group.
    GROUP_SHARE_MIN_DELIVERY_COUNT_LIMIT: i32 = medium("group.share.min.delivery.count.limit", "2").between(2, 5);
    /// Maximum delivery limit that can be configured for a share group.
    GROUP_SHARE_MAX_DELIVERY_COUNT_LIMIT: i32 = medium("group.share.max.delivery.count.limit", "10").between(5, 25);
    /// Duration of a record's acquisition lock.
    GROUP_SHARE_RECORD_LOCK_DURATION_MS: i32 =
        medium("group.share.record.lock.duration.ms", "30000").between(1000, 3_600_000);
    /// Minimum lock duration that can be configured for a share group.
    GROUP_SHARE_MIN_RECORD_LOCK_DURATION_MS: i32 =
        medium("group.share.min.record.lock.duration.ms", "15000").between(1000, 30_000);
    /// Maximum lock duration that can be configured for a share group.
    GROUP_SHARE_MAX_RECORD_LOCK_DURATION_MS: i32 =
        medium("group.share.max.record.lock.duration.ms", "60000").between(30_000, 3_600_000);
    /// Maximum number of record locks per share partition.
    GROUP_SHARE_PARTITION_MAX_RECORD_LOCKS: i32 =
        medium("group.share.partition.max.record.locks", "2000").between(100, 10_000);
    /// Minimum number of record locks that can be configured for a share group.
    GROUP_SHARE_MIN_PARTITION_MAX_RECORD_LOCKS: i32 =
        medium("group.share.min.partition.max.record.locks", "100").between(100, 2000);
    /// Maximum number of record locks that can be configured for a share group.
    GROUP_SHARE_MAX_PARTITION_MAX_RECORD_LOCKS: i32 =
        medium("group.share.max.partition.max.record.locks", "4000").between(2000, 10_000);
    /// Maximum number of share sessions on this broker.
    GROUP_SHARE_MAX_SHARE_SESSIONS: i32 = medium("group.share.max.share.sessions", "2000").at_least(1);
    /// Class that persists the state of share partitions.
    GROUP_SHARE_PERSISTER_CLASS_NAME: String = medium(
        "group.share.persister.class.name",
        "org.apache.kafka.server.share.persister.DefaultStatePersister",
    ).internal();
    /// Class that writes a share group's undeliverable records to its dead-letter queue.
    GROUP_SHARE_DLQ_MANAGER_CLASS_NAME: String = medium(
        "group.share.dlq.manager.class.name",
        "org.apache.kafka.server.share.dlq.DefaultShareGroupDLQManager",
    ).internal();
    /// Backoff before retrying a failed initialization of share partition state.
    GROUP_SHARE_INITIALIZE_RETRY_INTERVAL_MS: i32 =
        low("group.share.initialize.retry.interval.ms", "30000").at_least(1).internal();
    /// Number of partitions of __share_group_state; do not change it after the topic is created.
    SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS: i32 =
        high("share.coordinator.state.topic.num.partitions", "50").at_least(1);
    /// Replication factor of __share_group_state.
    SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR: i16 =
        high("share.coordinator.state.topic.replication.factor", "3").at_least(1);
    /// Minimum number of in-sync replicas for writes to __share_group_state.
    SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR: i16 = high("share.coordinator.state.topic.min.isr", "2").at_least(1);
    /// Segment size of __share_group_state.
    SHARE_COORDINATOR_STATE_TOPIC_SEGMENT_BYTES: i32 =
        high("share.coordinator.state.topic.segment.bytes", "104857600").at_least(1);
    /// ID of the compression codec for __share_group_state; 0 for none.
    SHARE_COORDINATOR_STATE_TOPIC_COMPRESSION_CODEC: i32 = high("share.coordinator.state.topic.compression.codec", "0");
    /// Interval at which obsolete records are pruned from __share_group_state.
    SHARE_COORDINATOR_STATE_TOPIC_PRUNE_INTERVAL_MS: i32 =
        low("share.coordinator.state.topic.prune.interval.ms", "300000").at_least(1).internal();
    /// Number of update records between snapshots of a share partition.
    SHARE_COORDINATOR_SNAPSHOT_UPDATE_RECORDS_PER_SNAPSHOT: i32 =
        medium("share.coordinator.snapshot.update.records.per.snapshot", "500").between(0, 500);
    /// Time after which a new snapshot is written for an idle share partition.
    SHARE_COORDINATOR_COLD_PARTITION_SNAPSHOT_INTERVAL_MS: i32 =
        low("share.coordinator.cold.partition.snapshot.interval.ms", "300000").at_least(1).internal();
    /// Number of share coordinator threads.
    SHARE_COORDINATOR_THREADS: i32 = medium("share.coordinator.threads", "1").at_least(1);
    /// Read buffer size for loading share group state.
    SHARE_COORDINATOR_LOAD_BUFFER_SIZE: i32 = high("share.coordinator.load.buffer.size", "5242880").at_least(1);
    /// Timeout for replicating a write of share group state.
    SHARE_COORDINATOR_WRITE_TIMEOUT_MS: i32 = high("share.coordinator.write.timeout.ms", "5000").at_least(1);
    /// Time the share coordinator accumulates records before writing them; -1 adapts to the load.
    SHARE_COORDINATOR_APPEND_LINGER_MS: i32 = medium("share.coordinator.append.linger.ms", "-1").at_least(-1);
    /// Maximum size of a write buffer that the share coordinator keeps for reuse.
    SHARE_COORDINATOR_CACHED_BUFFER_MAX_BYTES: i32 =
        medium("share.coordinator.cached.buffer.max.bytes", "1048588").at_least(524_288).cluster_wide();
    /// Whether the dead-letter queue topics of share groups are created automatically.
    ERRORS_DEADLETTERQUEUE_AUTO_CREATE_TOPICS_ENABLE: bool =
        medium("errors.deadletterqueue.auto.create.topics.enable", "false").cluster_wide();
    /// Required prefix of the names of dead-letter queue topics.
    ERRORS_DEADLETTERQUEUE_TOPIC_NAME_PREFIX: String =
        medium("errors.deadletterqueue.topic.name.prefix", "dlq.").cluster_wide();
}
