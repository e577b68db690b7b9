//! The names of the loggers, and the Kafka logger that corresponds to each Klamm module.

use std::collections::BTreeSet;

/// Returns whether the level of the logger `ancestor` applies to `logger`.
pub(super) fn includes(ancestor: &str, logger: &str) -> bool {
    // A Klamm name matches as a plain prefix, so that `klamm` covers all crates.
    let is_boundary = |rest: &str| rest.is_empty() || rest.starts_with(['.', ':']) || logger.starts_with("klamm");
    logger.strip_prefix(ancestor).is_some_and(is_boundary)
}

/// Returns the Kafka logger from which a Klamm module inherits its level, or `None` for any other target.
pub(super) fn kafka_logger(target: &str) -> Option<&'static str> {
    let matches = MODULES.iter().filter(|(module, _)| target.starts_with(module));
    matches
        .max_by_key(|(module, _)| module.len())
        .map(|(_, logger)| *logger)
}

/// Returns the loggers in the tables and in `targets`, and the Java packages that contain them.
pub(super) fn known_loggers(targets: impl Iterator<Item = &'static str>) -> BTreeSet<&'static str> {
    let modules = MODULES.iter().flat_map(|(module, logger)| [*module, *logger]);
    let mut known = BTreeSet::new();
    for logger in TARGETS
        .iter()
        .chain(SILENT_LOGGERS)
        .copied()
        .chain(modules)
        .chain(targets)
    {
        known.insert(logger);
        known.extend(logger.match_indices('.').map(|(at, _)| &logger[..at]));
    }
    known
}

/// Klamm's modules, each with the logger of the Kafka class that has the same job. The longest matching module applies.
const MODULES: &[(&str, &str)] = &[
    ("klamm", "kafka.Kafka$"),
    ("klamm_client", "org.apache.kafka.clients.NetworkClient"),
    (
        "klamm_coordinator_runtime",
        "org.apache.kafka.coordinator.common.runtime.CoordinatorRuntime",
    ),
    ("klamm_http", "kafka.server.BrokerServer"),
    ("klamm_io", "kafka.server.BrokerServer"),
    ("klamm_lifecycle", "org.apache.kafka.server.BrokerLifecycleManager"),
    ("klamm_log", "org.apache.kafka.storage.internals.log.UnifiedLog"),
    (
        "klamm_oauth",
        "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule",
    ),
    ("klamm_quorum", "org.apache.kafka.raft.KafkaRaftClient"),
    (
        "klamm_quorum::controller",
        "org.apache.kafka.controller.QuorumController",
    ),
    (
        "klamm_quorum::snapshot",
        "org.apache.kafka.image.publisher.SnapshotGenerator",
    ),
    ("klamm_raft", "org.apache.kafka.raft.KafkaRaftClient"),
    ("klamm_replica", "kafka.server.ReplicaManager"),
    ("klamm_replica::fetcher", "kafka.server.ReplicaFetcherThread"),
    ("klamm_replica::maintenance", "kafka.log.LogManager"),
    (
        "klamm_replica::maintenance::cleaner",
        "org.apache.kafka.storage.internals.log.LogCleaner",
    ),
    ("klamm_replica::partition", "kafka.cluster.Partition"),
    ("klamm_server", "kafka.server.KafkaApis"),
    (
        "klamm_server::authentication",
        "org.apache.kafka.common.network.Selector",
    ),
    (
        "klamm_server::authorization",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("klamm_server::config", "kafka.server.DynamicBrokerConfig"),
    ("klamm_server::controller", "kafka.server.ControllerApis"),
    ("klamm_server::network", "kafka.network.SocketServer"),
    ("klamm_server::quota", "kafka.network.ConnectionQuotas"),
    ("klamm_share_partitions", "kafka.server.share.SharePartitionManager"),
    ("klamm_tls", "org.apache.kafka.common.security.ssl.SslFactory"),
];

/// The Kafka loggers that are the targets of Klamm's log lines.
const TARGETS: &[&str] = &[
    "kafka.Kafka$",
    "kafka.authorizer.logger",
    "kafka.cluster.Partition",
    "kafka.coordinator.transaction.TransactionCoordinator",
    "kafka.coordinator.transaction.TransactionMarkerChannelManager",
    "kafka.log.LogManager",
    "kafka.network.SocketServer",
    "kafka.request.logger",
    "kafka.server.BrokerServer",
    "kafka.server.ConfigAdminManager",
    "kafka.server.ControllerRegistrationManager",
    "kafka.server.DefaultAutoTopicCreationManager",
    "kafka.server.DynamicBrokerConfig",
    "kafka.server.KafkaConfig",
    "kafka.server.KafkaRaftServer",
    "kafka.server.ReplicaAlterLogDirsThread",
    "kafka.server.ReplicaFetcherThread",
    "kafka.server.ReplicaManager",
    "kafka.server.share.SharePartition",
    "org.apache.kafka.common.network.Selector",
    "org.apache.kafka.common.security.oauthbearer.BrokerJwtValidator",
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
    "org.apache.kafka.common.security.oauthbearer.internals.expiring.ExpiringCredentialRefreshingLogin",
    "org.apache.kafka.common.security.oauthbearer.internals.secured.RefreshingHttpsJwks",
    "org.apache.kafka.common.security.ssl.SslFactory",
    "org.apache.kafka.common.utils.AppInfoParser",
    "org.apache.kafka.controller.AclControlManager",
    "org.apache.kafka.controller.ClientQuotaControlManager",
    "org.apache.kafka.controller.ClusterControlManager",
    "org.apache.kafka.controller.ConfigurationControlManager",
    "org.apache.kafka.controller.DelegationTokenControlManager",
    "org.apache.kafka.controller.FeatureControlManager",
    "org.apache.kafka.controller.ProducerIdControlManager",
    "org.apache.kafka.controller.ReplicationControlManager",
    "org.apache.kafka.controller.ScramControlManager",
    "org.apache.kafka.coordinator.common.runtime.CoordinatorRuntime",
    "org.apache.kafka.coordinator.group.GroupCoordinatorService",
    "org.apache.kafka.coordinator.group.GroupCoordinatorShard",
    "org.apache.kafka.coordinator.group.GroupMetadataManager",
    "org.apache.kafka.coordinator.group.OffsetMetadataManager",
    "org.apache.kafka.coordinator.group.classic.ClassicGroup",
    "org.apache.kafka.coordinator.share.ShareCoordinatorShard",
    "org.apache.kafka.coordinator.transaction.RPCProducerIdManager",
    "org.apache.kafka.image.loader.MetadataLoader",
    "org.apache.kafka.image.publisher.BrokerRegistrationTracker",
    "org.apache.kafka.server.AssignmentsManager",
    "org.apache.kafka.server.BrokerLifecycleManager",
    "org.apache.kafka.server.NodeToControllerRequestThread",
    "org.apache.kafka.server.partition.AlterPartitionManager",
    "org.apache.kafka.server.transaction.AddPartitionsToTxnManager",
    "org.apache.kafka.storage.internals.log.LogCleaner",
    "org.apache.kafka.storage.internals.log.UnifiedLog",
    "state.change.logger",
];

/// Kafka loggers under which Klamm logs nothing. Operators commonly set them together with other loggers, and one unknown
/// name would fail the whole request.
const SILENT_LOGGERS: &[&str] = &[
    "kafka.cluster.Replica",
    "kafka.network.Processor",
    "kafka.network.RequestChannel$",
    "kafka.server.ControllerServer",
    "org.apache.kafka.storage.internals.log.Cleaner",
    "org.apache.kafka.storage.internals.log.LogCleaner$CleanerThread",
];
