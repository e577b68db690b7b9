//! Consumer, share and streams groups.

use crate::definition::{keys, low, medium};
use crate::validator::Validator::ShareAutoOffsetReset;

keys! {
    /// Least time between two assignments of this consumer group.
    CONSUMER_ASSIGNMENT_INTERVAL_MS: i32 = medium("consumer.assignment.interval.ms", "1000").at_least(0);
    /// Whether assignments are made beside the threads that answer the members.
    CONSUMER_ASSIGNOR_OFFLOAD_ENABLE: bool = medium("consumer.assignor.offload.enable", "true").internal();
    /// Heartbeat interval told to the members.
    CONSUMER_HEARTBEAT_INTERVAL_MS: i32 = medium("consumer.heartbeat.interval.ms", "5000").at_least(1);
    /// A member that stays silent this long is removed.
    CONSUMER_SESSION_TIMEOUT_MS: i32 = medium("consumer.session.timeout.ms", "45000").at_least(1);
    /// Whether a record that a share group gives up is copied to its dead letter queue, or only told of there.
    ERRORS_DEADLETTERQUEUE_COPY_RECORD_ENABLE: bool = medium("errors.deadletterqueue.copy.record.enable", "false");
    /// Topic for the records that a share group gives up; none if empty.
    ERRORS_DEADLETTERQUEUE_TOPIC_NAME: String = medium("errors.deadletterqueue.topic.name", "");
    /// Least time between two assignments of this share group.
    SHARE_ASSIGNMENT_INTERVAL_MS: i32 = medium("share.assignment.interval.ms", "1000").at_least(0);
    /// Whether assignments are made beside the threads that answer the members.
    SHARE_ASSIGNOR_OFFLOAD_ENABLE: bool = medium("share.assignor.offload.enable", "true").internal();
    /// Where a share group begins to read: latest, earliest or by_duration:<ISO duration>.
    SHARE_AUTO_OFFSET_RESET: String = medium("share.auto.offset.reset", "latest").valid(ShareAutoOffsetReset);
    /// Deliveries after which a record is given up.
    SHARE_DELIVERY_COUNT_LIMIT: i32 = medium("share.delivery.count.limit", "5").at_least(2);
    /// Heartbeat interval told to the members.
    SHARE_HEARTBEAT_INTERVAL_MS: i32 = medium("share.heartbeat.interval.ms", "5000").at_least(1);
    /// Whether records of open or aborted transactions are delivered.
    SHARE_ISOLATION_LEVEL: String =
        medium("share.isolation.level", "read_uncommitted").one_of(&["read_committed", "read_uncommitted"]);
    /// Records of a partition that may be acquired at a time.
    SHARE_PARTITION_MAX_RECORD_LOCKS: i32 = medium("share.partition.max.record.locks", "2000").at_least(100);
    /// Time for which a record is reserved for the member that acquired it; no less than group.share.min.record.lock.duration.ms.
    SHARE_RECORD_LOCK_DURATION_MS: i32 = medium("share.record.lock.duration.ms", "30000").at_least(1000);
    /// Whether members may prolong the lock of a record.
    SHARE_RENEW_ACKNOWLEDGE_ENABLE: bool = medium("share.renew.acknowledge.enable", "true");
    /// A member that stays silent this long is removed.
    SHARE_SESSION_TIMEOUT_MS: i32 = medium("share.session.timeout.ms", "45000").at_least(1);
    /// Offsets by which a copy of a task's state may lag and still take the task over.
    STREAMS_ACCEPTABLE_RECOVERY_LAG: i64 = medium("streams.acceptable.recovery.lag", "10000").at_least(0).internal();
    /// Least time between two assignments of this streams group.
    STREAMS_ASSIGNMENT_INTERVAL_MS: i32 = medium("streams.assignment.interval.ms", "1000").at_least(0);
    /// One of the broker's assignors; the first if none is named.
    STREAMS_ASSIGNOR_NAME: Option<String> = medium("streams.assignor.name", "");
    /// Whether assignments are made beside the threads that answer the members.
    STREAMS_ASSIGNOR_OFFLOAD_ENABLE: bool = medium("streams.assignor.offload.enable", "true").internal();
    /// Heartbeat interval told to the members.
    STREAMS_HEARTBEAT_INTERVAL_MS: i32 = medium("streams.heartbeat.interval.ms", "5000").at_least(1);
    /// Wait for more members before a new group is balanced first.
    STREAMS_INITIAL_REBALANCE_DELAY_MS: i32 = medium("streams.initial.rebalance.delay.ms", "3000").at_least(0);
    /// Standby copies of each stateful task.
    STREAMS_NUM_STANDBY_REPLICAS: i32 = medium("streams.num.standby.replicas", "0").at_least(0);
    /// Copies that are filled at once before their tasks move. None unless this is set, here or for the broker.
    STREAMS_NUM_WARMUP_REPLICAS: i32 = medium("streams.num.warmup.replicas", "2").at_least(0).internal();
    /// Client tags that members are told to have. As in Apache Kafka 4.4, the sticky assignor places no task by them.
    STREAMS_RACK_AWARE_ASSIGNMENT_TAGS: Vec<String> = low("streams.rack.aware.assignment.tags", "");
    /// A member that stays silent this long is removed.
    STREAMS_SESSION_TIMEOUT_MS: i32 = medium("streams.session.timeout.ms", "45000").at_least(1);
    /// Time between two reports of how far a member's tasks have come.
    STREAMS_TASK_OFFSET_INTERVAL_MS: i32 = medium("streams.task.offset.interval.ms", "60000").at_least(1).internal();
}
