//! The KRaft quorum, the controller and the metadata log.

use crate::definition::{high, keys, low, medium};
use crate::validator::Validator::{QuorumBootstrapServers, QuorumVoters};

keys! {
    /// Roles of this process: broker, controller or both.
    PROCESS_ROLES: Vec<String> = high("process.roles", "").required().non_empty_set_of(&["broker", "controller"]);
    /// ID of this node, which must be unique across all brokers and controllers in the cluster.
    NODE_ID: i32 = high("node.id", "").required().at_least(0);
    /// Names of the controller listeners. The first is used to connect to controllers.
    CONTROLLER_LISTENER_NAMES: Vec<String> = high("controller.listener.names", "").required().non_empty_set_of(&[]);
    /// The static voters of the metadata quorum, as id@host:port.
    CONTROLLER_QUORUM_VOTERS: Vec<String> = high("controller.quorum.voters", "").valid(QuorumVoters);
    /// Controllers used to discover the quorum, as host:port.
    CONTROLLER_QUORUM_BOOTSTRAP_SERVERS: Vec<String> =
        high("controller.quorum.bootstrap.servers", "").valid(QuorumBootstrapServers);
    /// Time that a voter waits without a leader before it starts an election.
    CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS: i32 = high("controller.quorum.election.timeout.ms", "1000").at_least(0);
    /// Maximum random backoff after a lost election.
    CONTROLLER_QUORUM_ELECTION_BACKOFF_MAX_MS: i32 =
        high("controller.quorum.election.backoff.max.ms", "1000").at_least(0);
    /// A follower that cannot fetch from the leader for this long starts an election; a leader without a majority of
    /// fetching voters resigns.
    CONTROLLER_QUORUM_FETCH_TIMEOUT_MS: i32 = high("controller.quorum.fetch.timeout.ms", "2000").at_least(0);
    /// Maximum bytes requested in one fetch of the metadata log.
    CONTROLLER_QUORUM_FETCH_MAX_BYTES: i32 = low("controller.quorum.fetch.max.bytes", "1048576").at_least(1);
    /// Maximum bytes requested in one fetch of a metadata snapshot.
    CONTROLLER_QUORUM_FETCH_SNAPSHOT_MAX_BYTES: i32 =
        low("controller.quorum.fetch.snapshot.max.bytes", "1048576").at_least(1);
    /// Time the leader accumulates metadata records before writing them to disk.
    CONTROLLER_QUORUM_APPEND_LINGER_MS: i32 = medium("controller.quorum.append.linger.ms", "25").at_least(0);
    /// Time to wait for a response from another member of the quorum.
    CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS: i32 = medium("controller.quorum.request.timeout.ms", "2000").at_least(0);
    /// Backoff before retrying a failed request to another member of the quorum.
    CONTROLLER_QUORUM_RETRY_BACKOFF_MS: i32 = low("controller.quorum.retry.backoff.ms", "20").at_least(0);
    /// Whether a controller that is not a voter automatically joins the voter set.
    CONTROLLER_QUORUM_AUTO_JOIN_ENABLE: bool = low("controller.quorum.auto.join.enable", "false");
    /// Interval between a broker's heartbeats to the controller.
    BROKER_HEARTBEAT_INTERVAL_MS: i32 = medium("broker.heartbeat.interval.ms", "2000");
    /// The controller fences a broker that sends no heartbeat for this long.
    BROKER_SESSION_TIMEOUT_MS: i32 = medium("broker.session.timeout.ms", "9000");
    /// The controller fences a broker that loses all its connections to the controller and does not reconnect within
    /// this time. A value of at least broker.session.timeout.ms disables this, so that only missed heartbeats fence a
    /// broker. The default does not apply with klamm.self.healing.enable=false.
    KLAMM_FAILURE_DETECTION_GRACE_MS: i32 =
        medium("klamm.failure.detection.grace.ms", "100").at_least(0).internal();
    /// Whether leadership moves away from a broker that is silent, unreachable for its followers, or unable to follow the
    /// metadata, and whether stalled followers leave the ISR early. Set the same value on all nodes.
    KLAMM_SELF_HEALING_ENABLE: bool = medium("klamm.self.healing.enable", "true").internal();
    /// The controller fences a Klamm broker that sends neither a heartbeat nor a metadata fetch for this long. The default
    /// does not apply if the controller sets broker.session.timeout.ms.
    KLAMM_SELF_HEALING_SILENCE_MS: i32 = low("klamm.self.healing.silence.ms", "2500").at_least(2500).internal();
    /// If no replica of a leaderless partition is known to be complete, the controller waits this long for all replicas to
    /// report their logs, and elects the most complete one. With 0, it compares no logs and elects as Kafka does.
    KLAMM_UNCLEAN_RECOVERY_TIMEOUT_MS: i32 =
        medium("klamm.unclean.recovery.timeout.ms", "60000").at_least(0).internal();
    /// A Klamm follower leaves the ISR if writes wait for it and it makes no progress for this long, and is excluded if its
    /// repeated delays add up to half of this time. A leader, even an idle one, hands over if no follower replicates for this
    /// long. Rounded up to seconds. The default does not apply if the leader sets replica.lag.time.max.ms.
    KLAMM_SELF_HEALING_STALL_MS: i32 = low("klamm.self.healing.stall.ms", "5000").at_least(3000).internal();
    /// A starting broker exits if it cannot register with the controller within this time.
    INITIAL_BROKER_REGISTRATION_TIMEOUT_MS: i32 = medium("initial.broker.registration.timeout.ms", "60000");
    /// Period over which slow controller events are counted.
    CONTROLLER_PERFORMANCE_SAMPLE_PERIOD_MS: i64 =
        medium("controller.performance.sample.period.ms", "60000").at_least(100).internal();
    /// Controller events slower than this are always logged.
    CONTROLLER_PERFORMANCE_ALWAYS_LOG_THRESHOLD_MS: i64 =
        medium("controller.performance.always.log.threshold.ms", "2000").at_least(0).internal();
    /// SASL mechanism for connections to controllers.
    SASL_MECHANISM_CONTROLLER_PROTOCOL: String = high("sasl.mechanism.controller.protocol", "GSSAPI");
    /// A node exits if its startup takes longer than this.
    SERVER_MAX_STARTUP_TIME_MS: i64 =
        medium("server.max.startup.time.ms", "9223372036854775807").at_least(0).internal();
    /// Directory of the metadata log; the first log directory when unset.
    METADATA_LOG_DIR: Option<String> = high("metadata.log.dir", "");
    /// Maximum size of a metadata log segment.
    METADATA_LOG_SEGMENT_BYTES: i32 = high("metadata.log.segment.bytes", "1073741824").at_least(8_388_608);
    /// Maximum age of a metadata log segment before a new one is rolled.
    METADATA_LOG_SEGMENT_MS: i64 = high("metadata.log.segment.ms", "604800000");
    /// Bytes of new metadata records after which a snapshot is generated.
    METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS: i64 =
        high("metadata.log.max.record.bytes.between.snapshots", "20971520").at_least(1);
    /// Time after which a snapshot is generated if there are new metadata records; 0 disables time-based snapshots.
    METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS: i64 = high("metadata.log.max.snapshot.interval.ms", "3600000").at_least(0);
    /// Interval at which an idle quorum leader writes a no-op record; 0 disables these records.
    METADATA_MAX_IDLE_INTERVAL_MS: i32 = low("metadata.max.idle.interval.ms", "500").at_least(0);
    /// Maximum combined size of the metadata log and its snapshots before old ones are deleted.
    METADATA_MAX_RETENTION_BYTES: i64 = high("metadata.max.retention.bytes", "104857600");
    /// Retention time of metadata log segments and snapshots.
    METADATA_MAX_RETENTION_MS: i64 = high("metadata.max.retention.ms", "604800000");
    /// Whether the node keeps a copy of its quorum-state file and restores a deleted file from it, so that it cannot vote
    /// twice in one epoch.
    KLAMM_QUORUM_STATE_BACKUP_ENABLE: bool = low("klamm.quorum.state.backup.enable", "false").internal();
    /// Segment size of the metadata log without a minimum, for tests.
    INTERNAL_METADATA_LOG_SEGMENT_BYTES: Option<i32> = low("internal.metadata.log.segment.bytes", "").internal();
    /// Maximum size of a batch written to the metadata log.
    INTERNAL_METADATA_MAX_BATCH_SIZE_IN_BYTES: i32 =
        low("internal.metadata.max.batch.size.in.bytes", "8388608").internal();
    /// Delay before the files of deleted metadata log segments and snapshots are removed.
    INTERNAL_METADATA_DELETE_DELAY_MILLIS: i64 = low("internal.metadata.delete.delay.millis", "60000").internal();
}
