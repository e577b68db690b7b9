//! Metrics for requests, connections, sessions and the controller.
//!
//! A connection updates a gauge when it opens and when its buffer grows; a request increments one counter. Everything
//! else is computed when metrics are collected, by the `Collect` implementation of the type that owns the state.

mod authorizations;
mod commit_latency;
mod kafka_exporter;
mod metadata_errors;
mod topic_isr;
mod topic_requests;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use klamm_config::NodeConfig;
use klamm_io::metrics::{Counter, Gauge, Metric};
use klamm_io::{Io, Metrics};
use klamm_protocol::ApiKey;
use klamm_quorum::MetadataCache;
use klamm_types::ErrorCode;
use parking_lot::Mutex;

use self::commit_latency::CommitLatency;
use self::kafka_exporter::KafkaExporterMetrics;
use self::topic_isr::TopicIsrCounts;
use self::topic_requests::TopicRequestCounts;
use crate::config::DynamicConfigs;
use crate::handlers::produce::WaitReason;

pub(crate) use authorizations::AuthorizationCounts;
pub(crate) use klamm_io::sharding::Striped;
pub(crate) use metadata_errors::MetadataErrors;

/// Request and error counts per API, across all listeners.
pub(crate) struct RequestCounts {
    /// The counters, indexed by API key and version. A counter is registered by its first request, as in Kafka.
    counters: Vec<Box<[OnceLock<Counter>]>>,
    /// The counters of the errors that have occurred.
    errors: Striped<Mutex<BTreeMap<(ApiKey, ErrorCode), Counter>>>,
    registry: Metrics,
}

pub(crate) struct BrokerMetrics {
    pub(crate) requests: RequestCounts,
    /// Fetches waiting for data, and produces waiting for replication.
    pub(crate) waiting_fetches: Gauge,
    pub(crate) waiting_produces: Gauge,
    pub(crate) waiting_share_fetches: Gauge,
    /// The Produce requests that could not work ahead, in the order of [`WaitReason::ALL`].
    pub(crate) produce_waits: [Counter; WaitReason::ALL.len()],
    pub(crate) fetch_visits: Counter,
    /// Indexed by whether the reader is a follower, and by whether it is in another rack.
    pub(crate) rack_bytes: [[Counter; 2]; 2],
    /// The fetches and the offset lookups that timed out while they waited for remote storage.
    pub(crate) expired_remote_fetches: Counter,
    pub(crate) expired_remote_lookups: Counter,
    /// The large requests and responses that went to a compute thread.
    pub(crate) offloads: Counter,
    pub(crate) commit_latency: Box<CommitLatency>,
    pub(crate) topics: Arc<TopicRequestCounts>,
    _isr: Arc<TopicIsrCounts>,
    _metadata_errors: Arc<MetadataErrors>,
    /// `None` on a node that does not expose metrics.
    _kafka_exporter: Option<Arc<KafkaExporterMetrics>>,
}

impl RequestCounts {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        let keys = 0..=ApiKey::ALL.iter().map(|api| *api as i16).max().unwrap_or(0);
        let counters = keys.map(|key| {
            let api = ApiKey::ALL.iter().find(|api| **api as i16 == key);
            let versions = 0..=api.map_or(-1, |api| *api.valid_versions().end());
            versions.map(|_| OnceLock::new()).collect()
        });
        Self {
            counters: counters.collect(),
            errors: Striped::default(),
            registry: metrics.clone(),
        }
    }

    pub(crate) fn count(&self, api: ApiKey, version: i16) {
        let register = || {
            let labels = vec![("request", api.to_string()), ("version", version.to_string())];
            self.registry.counter(&REQUESTS, labels)
        };
        let versions = usize::try_from(api as i16).ok().and_then(|key| self.counters.get(key));
        if let Some(counter) = versions.and_then(|versions| versions.get(usize::try_from(version).ok()?)) {
            counter.get_or_init(register).add(1);
        }
    }

    /// Counts `count` occurrences of `error` in responses of `api`.
    pub(crate) fn count_error(&self, api: ApiKey, error: ErrorCode, count: u64) {
        let register = || {
            let labels = vec![("request", api.to_string()), ("error", error.to_string())];
            self.registry.counter(&ERRORS, labels)
        };
        self.errors
            .local()
            .lock()
            .entry((api, error))
            .or_insert_with(register)
            .add(count);
    }
}

impl BrokerMetrics {
    pub(crate) fn new(io: &Io, config: &NodeConfig, metadata: &MetadataCache, configs: &Arc<DynamicConfigs>) -> Self {
        let metrics = &io.metrics;
        let waiting =
            |operation: &str| metrics.gauge(&PURGATORY_SIZE, vec![("delayedOperation", operation.to_owned())]);
        Self {
            requests: RequestCounts::new(metrics),
            waiting_fetches: waiting("Fetch"),
            waiting_produces: waiting("Produce"),
            waiting_share_fetches: waiting("ShareFetch"),
            produce_waits: WaitReason::ALL
                .map(|reason| metrics.counter(&PRODUCE_WAITS, vec![("reason", reason.label().to_owned())])),
            rack_bytes: ["consumer", "follower"].map(|reader| {
                let labels = |rack: &str| vec![("reader", reader.to_owned()), ("rack", rack.to_owned())];
                ["same", "other"].map(|rack| metrics.counter(&RACK_BYTES, labels(rack)))
            }),
            fetch_visits: metrics.counter(&FETCH_VISITS, Vec::new()),
            expired_remote_fetches: metrics.counter(&EXPIRED_REMOTE_FETCHES, Vec::new()),
            expired_remote_lookups: metrics.counter(&EXPIRED_REMOTE_LOOKUPS, Vec::new()),
            offloads: metrics.counter(&OFFLOADS, Vec::new()),
            commit_latency: Box::default(),
            topics: TopicRequestCounts::register(metrics, metadata.clone(), config.measures_requests()),
            _isr: TopicIsrCounts::register(metrics, metadata.clone(), configs.clone()),
            _metadata_errors: MetadataErrors::for_broker(metrics, metadata.clone()),
            _kafka_exporter: (config.serves_metrics())
                .then(|| KafkaExporterMetrics::register(metrics, config.node_id(), metadata.clone())),
        }
    }
}

/// Returns the gauge for the connection limit across all listeners.
pub(crate) fn connections_max(metrics: &Metrics) -> Gauge {
    metrics.gauge(&CONNECTIONS_MAX, Vec::new())
}

macro_rules! metrics {
    ($($constant:ident $name:literal $mbean:expr, $help:literal;)*) => {
        $(pub(crate) static $constant: Metric = Metric { name: $name, mbean: $mbean, help: $help };)*
        #[cfg(test)]
        const ALL: &[&Metric] = &[$(&$constant,)*];
    };
}

metrics! {
    TOPIC_PARTITIONS "kafka_topic_partitions" None, "Number of partitions in a topic, from the broker that reports its first partition";
    USER_REQUESTS "klamm_user_requests_total" None, "Number of requests of a user, without the fetches of followers";
    USER_ERRORS "klamm_user_errors_total" None, "Number of errors in the responses to a user";
    USER_THROTTLED "klamm_user_throttled_seconds_total" None, "Seconds for which the connections of a user were throttled";
    USER_RECORDS_IN "klamm_user_produced_records_total" None, "Number of records that a user has produced to a topic";
    USER_BYTES_IN "klamm_user_produced_bytes_total" None, "Bytes of records that a user has produced to a topic";
    USER_BYTES_OUT "klamm_user_consumed_bytes_total" None, "Bytes of records that a user has fetched from a topic";
    USAGE_ROWS "klamm_usage_rows" None, "Number of clients, and of their topics, in the table of usage";
    USAGE_ROWS_MAX "klamm_usage_rows_max" None, "Maximum number of rows in the table of usage; at the limit, the lighter half is summed up";
    SLOW_REQUESTS "klamm_slow_requests_total" None,
        "Number of requests that took longer than klamm.slow.request.ms, whether they were logged or not";
    REQUESTS "kafka_network_requestmetrics_requests_total"
        Some("kafka.network:type=RequestMetrics,name=RequestsPerSec"),
        "Number of requests, completed or in progress, by API and version";
    ERRORS "kafka_network_requestmetrics_errors_total"
        Some("kafka.network:type=RequestMetrics,name=ErrorsPerSec"),
        "Number of errors in responses; each failed partition, topic or group counts as one";
    PRODUCES "kafka_server_brokertopicmetrics_totalproducerequests_total"
        Some("kafka.server:type=BrokerTopicMetrics,name=TotalProduceRequestsPerSec"),
        "Number of appends that producers requested, one for each partition of a request";
    FAILED_PRODUCES "kafka_server_brokertopicmetrics_failedproducerequests_total"
        Some("kafka.server:type=BrokerTopicMetrics,name=FailedProduceRequestsPerSec"),
        "Number of appends that failed, excluding routine errors such as a leader change or an oversized batch";
    FETCHES "kafka_server_brokertopicmetrics_totalfetchrequests_total"
        Some("kafka.server:type=BrokerTopicMetrics,name=TotalFetchRequestsPerSec"),
        "Number of reads by consumers and followers, one for each local partition in a fetch response";
    FAILED_FETCHES "kafka_server_brokertopicmetrics_failedfetchrequests_total"
        Some("kafka.server:type=BrokerTopicMetrics,name=FailedFetchRequestsPerSec"),
        "Number of reads that failed, excluding routine errors such as a leader change or an offset out of range";
    REJECTED_BYTES "kafka_server_brokertopicmetrics_bytesrejected_total"
        Some("kafka.server:type=BrokerTopicMetrics,name=BytesRejectedPerSec"),
        "Bytes of batches that were rejected because they exceed max.message.bytes";
    PRODUCE_CONVERSIONS "kafka_server_brokertopicmetrics_producemessageconversions_total"
        Some("kafka.server:type=BrokerTopicMetrics,name=ProduceMessageConversionsPerSec"),
        "Number of produced records that the broker rewrote, usually to apply the topic's compression.type";
    FETCH_CONVERSIONS "kafka_server_brokertopicmetrics_fetchmessageconversions_total"
        Some("kafka.server:type=BrokerTopicMetrics,name=FetchMessageConversionsPerSec"),
        "Always 0, because no supported version of Fetch needs records in an older format";
    BROKERS "kafka_brokers" None, "Number of unfenced brokers, reported by the one with the lowest ID";
    BROKER_INFO "kafka_broker_info" None, "Always 1 on an unfenced broker; the labels are its ID and its first advertised address";
    PARTITION_LEADER "kafka_topic_partition_leader" None, "ID of a partition's leader";
    PARTITION_REPLICAS "kafka_topic_partition_replicas" None,
        "Number of replicas of a partition, including those that a reassignment adds";
    PARTITION_ISR "kafka_topic_partition_in_sync_replica" None, "Number of in-sync replicas of a partition";
    PARTITION_UNDER_REPLICATED "kafka_topic_partition_under_replicated_partition" None,
        "1 if a replica of the partition is not in sync, even one that a reassignment adds";
    PARTITION_PREFERRED "kafka_topic_partition_leader_is_preferred" None, "1 if the partition's first replica is its leader";
    METADATA_LOAD_ERRORS "kafka_server_brokermetadatametrics_metadata_load_error_count"
        Some("kafka.server:type=broker-metadata-metrics,name=metadata-load-error-count"),
        "Always 0, because a node stops if it cannot load a metadata record";
    METADATA_APPLY_ERRORS "kafka_server_brokermetadatametrics_metadata_apply_error_count"
        Some("kafka.server:type=broker-metadata-metrics,name=metadata-apply-error-count"),
        "Number of metadata snapshots that this broker could not write; a failure to apply metadata stops the node";
    METADATA_ERRORS "kafka_controller_kafkacontroller_metadataerrorcount"
        Some("kafka.controller:type=KafkaController,name=MetadataErrorCount"),
        "Number of metadata snapshots that this controller could not write; a failure to apply metadata stops the node";
    IN_SYNC_REPLICAS "kafka_cluster_partition_insyncreplicascount" Some("kafka.cluster:type=Partition,name=InSyncReplicasCount"),
        "Number of in-sync replicas of the topic's partitions that this broker leads";
    UNDER_REPLICATED "kafka_cluster_partition_underreplicated" Some("kafka.cluster:type=Partition,name=UnderReplicated"),
        "Number of the topic's partitions led by this broker that have fewer in-sync replicas than their replication factor";
    REASSIGNING_PARTITIONS "kafka_server_replicamanager_reassigningpartitions"
        Some("kafka.server:type=ReplicaManager,name=ReassigningPartitions"),
        "Partitions led by this broker that are being reassigned";
    REPLICAS "kafka_cluster_partition_replicascount" Some("kafka.cluster:type=Partition,name=ReplicasCount"),
        "Number of replicas of the topic's partitions that this broker leads, without those that a reassignment adds";
    AT_MIN_ISR "kafka_cluster_partition_atminisr" Some("kafka.cluster:type=Partition,name=AtMinIsr"),
        "Number of the topic's partitions led by this broker that have exactly min.insync.replicas in-sync replicas";
    UNDER_MIN_ISR "kafka_cluster_partition_underminisr" Some("kafka.cluster:type=Partition,name=UnderMinIsr"),
        "Number of the topic's partitions led by this broker that have fewer in-sync replicas than min.insync.replicas";
    AT_MIN_ISR_PARTITIONS "kafka_server_replicamanager_atminisrpartitioncount"
        Some("kafka.server:type=ReplicaManager,name=AtMinIsrPartitionCount"),
        "Partitions led by this broker that have exactly min.insync.replicas in-sync replicas";
    NETWORK_IDLE "kafka_network_socketserver_networkprocessoravgidle_percent"
        Some("kafka.network:type=SocketServer,name=NetworkProcessorAvgIdlePercent"),
        "Recent idle fraction of the network threads, from 0 to 1";
    HANDLER_IDLE "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent"
        Some("kafka.server:type=KafkaRequestHandlerPool,name=RequestHandlerAvgIdlePercent"),
        "Recent idle fraction of the network threads, which also handle the requests, from 0 to 1";
    HANDLER_IDLE_NANOSECONDS "kafka_server_kafkarequesthandlerpool_requesthandleravgidlepercent_count"
        Some("kafka.server:type=KafkaRequestHandlerPool,name=RequestHandlerAvgIdlePercent"),
        "Time in nanoseconds that the average network thread has waited for work";
    THREAD_IDLE "klamm_network_thread_idle_seconds_total" None, "Time in seconds that a network thread has waited for work";
    AUTHENTICATIONS "kafka_server_socket_server_metrics_successful_authentication_total"
        Some("kafka.server:type=socket-server-metrics,name=successful-authentication-total"),
        "Number of connections that completed their TLS handshake and SASL authentication";
    FAILED_AUTHENTICATIONS "kafka_server_socket_server_metrics_failed_authentication_total"
        Some("kafka.server:type=socket-server-metrics,name=failed-authentication-total"),
        "Number of connections that failed their TLS handshake or SASL authentication";
    FAILED_REAUTHENTICATIONS "kafka_server_socket_server_metrics_failed_reauthentication_total"
        Some("kafka.server:type=socket-server-metrics,name=failed-reauthentication-total"),
        "Number of connections that failed SASL re-authentication";
    ACLS "kafka_server_plugins_acls_total_count" Some("kafka.server:type=plugins,name=acls-total-count"), "Number of ACLs";
    ALLOWED_RATE "kafka_server_plugins_authorization_allowed_rate_per_minute"
        Some("kafka.server:type=plugins,name=authorization-allowed-rate-per-minute"),
        "Recent authorization checks per minute that allowed the operation";
    DENIED_RATE "kafka_server_plugins_authorization_denied_rate_per_minute"
        Some("kafka.server:type=plugins,name=authorization-denied-rate-per-minute"),
        "Recent authorization checks per minute that denied the operation";
    AUTHORIZATION_RATE "kafka_server_plugins_authorization_request_rate_per_minute"
        Some("kafka.server:type=plugins,name=authorization-request-rate-per-minute"), "Recent authorization checks per minute";
    TELEMETRY_VALUE "klamm_client_telemetry_value" None, "Latest value of a gauge that a client pushed";
    TELEMETRY_TOTAL "klamm_client_telemetry_total" None, "Total of a counter that a client pushed";
    TELEMETRY_INFO "klamm_client_telemetry_info" None, "Always 1; the labels describe a client instance that pushes telemetry";
    TELEMETRY_INSTANCES "kafka_server_client_metrics_instance_count"
        Some("kafka.server:type=client-metrics,name=instance-count"),
        "Number of client instances that recently requested their telemetry subscription or pushed";
    TELEMETRY_INSTANCES_MAX "klamm_client_telemetry_instances_max" None, "Maximum number of client instances";
    TELEMETRY_SERIES "klamm_client_telemetry_series" None, "Number of series that clients pushed";
    TELEMETRY_SERIES_MAX "klamm_client_telemetry_series_max" None,
        "Maximum number of series that clients push: klamm.client.telemetry.max.series";
    TELEMETRY_DROPPED "klamm_client_telemetry_dropped_total" None,
        "Number of pushed values that were dropped because they exceeded a limit or had an unsupported type";
    TOTAL_TIME "kafka_network_requestmetrics_totaltimems"
        Some("kafka.network:type=RequestMetrics,name=TotalTimeMs"),
        "Total time in milliseconds from reading a request to sending its response";
    REQUEST_QUEUE_TIME "kafka_network_requestmetrics_requestqueuetimems"
        Some("kafka.network:type=RequestMetrics,name=RequestQueueTimeMs"),
        "Time in milliseconds that a request waits before it is handled";
    LOCAL_TIME "kafka_network_requestmetrics_localtimems"
        Some("kafka.network:type=RequestMetrics,name=LocalTimeMs"), "Time in milliseconds that a request spends in its handler";
    REMOTE_TIME "kafka_network_requestmetrics_remotetimems"
        Some("kafka.network:type=RequestMetrics,name=RemoteTimeMs"),
        "Time in milliseconds that a request waits for replicas, records or disk I/O";
    RESPONSE_QUEUE_TIME "kafka_network_requestmetrics_responsequeuetimems"
        Some("kafka.network:type=RequestMetrics,name=ResponseQueueTimeMs"),
        "Time in milliseconds that a response waits before it is sent";
    RESPONSE_SEND_TIME "kafka_network_requestmetrics_responsesendtimems"
        Some("kafka.network:type=RequestMetrics,name=ResponseSendTimeMs"), "Time in milliseconds to send a response";
    THROTTLE_TIME "kafka_network_requestmetrics_throttletimems"
        Some("kafka.network:type=RequestMetrics,name=ThrottleTimeMs"),
        "Time in milliseconds that a client is throttled by a quota";
    CONNECTIONS "kafka_server_socket_server_metrics_connection_count"
        Some("kafka.server:type=socket-server-metrics,name=connection-count"), "Number of open connections";
    CONNECTIONS_MAX "klamm_connections_max" None,
        "Maximum number of connections: max.connections, or fewer if the open file limit is too low";
    CONNECTION_BUFFER_BYTES "klamm_connection_buffer_bytes" None,
        "Size in bytes of the receive buffers of all connections";
    CERTIFICATE_EXPIRY "klamm_certificate_expiry_seconds" None,
        "Seconds until the listener's certificate expires; negative if it has expired";
    KERBEROS_REPLAY_CACHE_ENTRIES "klamm_kerberos_replay_cache_entries" None,
        "Number of Kerberos authenticators that are kept to detect replays";
    TOKEN_CREDENTIALS "klamm_token_credentials" None,
        "Number of cached SCRAM credentials for delegation tokens";
    TOKEN_CREDENTIALS_MAX "klamm_token_credentials_max" None, "Maximum number of cached SCRAM credentials for delegation tokens";
    OFFLOADS "klamm_request_offloads_total" None,
        "Number of large requests and large responses that the broker moved from a network thread to a compute thread";
    PRODUCE_WAITS "klamm_produce_waits_total" None,
        "Number of Produce requests that had to wait for earlier responses of their connection before they were stored, by reason";
    AUDIT_LOST "klamm_audit_lost_events_total" None, "Number of audit events lost because the queue was full or a write failed";
    AUDIT_BYTES "klamm_audit_waiting_bytes" None, "Bytes of audit events queued for writing";
    AUDIT_BYTES_MAX "klamm_audit_waiting_bytes_max" None, "Capacity of the audit event queue in bytes";
    MEMORY_POOL_AVAILABLE "kafka_network_socketserver_memorypoolavailable"
        Some("kafka.network:type=SocketServer,name=MemoryPoolAvailable"),
        "Bytes available in the request memory pool (queued.max.request.bytes)";
    MEMORY_POOL_USED "kafka_network_socketserver_memorypoolused"
        Some("kafka.network:type=SocketServer,name=MemoryPoolUsed"),
        "Bytes used in the request memory pool (queued.max.request.bytes)";
    NETWORK_MEMORY "klamm_network_memory_bytes" None, "Bytes used in a memory pool for requests or responses";
    NETWORK_MEMORY_MAX "klamm_network_memory_bytes_max" None, "Size in bytes of a memory pool for requests or responses";
    NETWORK_MEMORY_WAITERS "klamm_network_memory_waiting_connections" None,
        "Number of connections that wait for memory from a pool";
    NETWORK_MEMORY_EXPIRED "klamm_network_memory_expired_connections_total" None,
        "Number of stalled connections that were closed because other connections needed their memory";
    PURGATORY_SIZE "kafka_server_delayedoperationpurgatory_purgatorysize"
        Some("kafka.server:type=DelayedOperationPurgatory,name=PurgatorySize"),
        "Number of delayed requests waiting in the purgatory";
    FETCH_SESSIONS "kafka_server_fetchsessioncache_numincrementalfetchsessions"
        Some("kafka.server:type=FetchSessionCache,name=NumIncrementalFetchSessions"), "Number of incremental fetch sessions";
    EXPIRED_REMOTE_FETCHES "kafka_server_delayedremotefetchmetrics_expires_total"
        Some("kafka.server:type=DelayedRemoteFetchMetrics,name=ExpiresPerSec"),
        "Fetches that expired without records while they waited for remote storage";
    EXPIRED_REMOTE_LOOKUPS "kafka_server_delayedremotelistoffsetsmetrics_expires_total"
        Some("kafka.server:type=DelayedRemoteListOffsetsMetrics,name=ExpiresPerSec"),
        "Partitions of ListOffsets requests that timed out while they waited for remote storage";
    RACK_BYTES "klamm_fetch_rack_bytes_total" None,
        "Record bytes sent to followers, and to consumers with a client.rack, by whether the reader is in this broker's rack";
    FETCH_VISITS "klamm_fetch_partition_visits_total" None,
        "Partitions that fetch requests examined. An incremental fetch skips the partitions on which its client is up to date";
    FETCH_SESSIONS_MAX "klamm_fetch_sessions_max" None,
        "Maximum number of incremental fetch sessions: max.incremental.fetch.session.cache.slots";
    FETCH_SESSION_PARTITIONS "kafka_server_fetchsessioncache_numincrementalfetchpartitionscached"
        Some("kafka.server:type=FetchSessionCache,name=NumIncrementalFetchPartitionsCached"),
        "Number of partitions in all incremental fetch sessions";
    FETCH_SESSION_PARTITIONS_MAX "klamm_fetch_session_partitions_max" None,
        "Maximum number of partitions in all incremental fetch sessions";
    FETCH_SESSION_EVICTIONS "kafka_server_fetchsessioncache_incrementalfetchsessionevictions_total"
        Some("kafka.server:type=FetchSessionCache,name=IncrementalFetchSessionEvictionsPerSec"),
        "Number of incremental fetch sessions evicted from the cache";
    FETCH_SESSIONS_TOO_LARGE "kafka_server_fetchsessioncache_fetchsessionpartitionlimitexceeded_total"
        Some("kafka.server:type=FetchSessionCache,name=FetchSessionPartitionLimitExceededPerSec"),
        "Number of fetches that got no session, or lost theirs, because of max.partitions.per.fetch.session";
    SHARE_SESSIONS "kafka_server_sharesessioncache_sharesessionscount"
        Some("kafka.server:type=ShareSessionCache,name=ShareSessionsCount"), "Number of share sessions";
    SHARE_SESSIONS_MAX "klamm_share_sessions_max" None,
        "Maximum number of share sessions: group.share.max.share.sessions";
    SHARE_SESSION_PARTITIONS "kafka_server_sharesessioncache_sharepartitionscount"
        Some("kafka.server:type=ShareSessionCache,name=SharePartitionsCount"),
        "Number of partitions in all share sessions";
    SHARE_SESSION_PARTITIONS_MAX "klamm_share_session_partitions_max" None,
        "Maximum number of partitions in all share sessions";
    SHARE_SESSION_EVICTIONS "kafka_server_sharesessioncache_sharesessionevictions_total"
        Some("kafka.server:type=ShareSessionCache,name=ShareSessionEvictionsPerSec"),
        "Number of share sessions evicted because their connection closed";
    PRODUCER_IDS_MAX "klamm_producer_id_count_max" None,
        "Number of producer IDs from which this broker may reject new producers: klamm.producer.id.max.count";
    PRODUCER_ID_CLIENTS "klamm_producer_id_clients" None,
        "Number of clients whose new producer IDs this broker counts; beyond 10,000, they share one count";
    PRODUCER_ID_REJECTIONS "klamm_producer_id_rejections_total" None,
        "Number of InitProducerId requests that were rejected because this broker has too many producer IDs";
    TOPIC_CREATIONS "klamm_topic_creations" None, "Number of automatic topic creations in progress";
    TOPIC_CREATIONS_MAX "klamm_topic_creations_max" None, "Maximum number of concurrent automatic topic creations";
    BROKER_STATE "kafka_server_kafkaserver_brokerstate"
        Some("kafka.server:type=KafkaServer,name=BrokerState"),
        "Broker state: 2 recovering logs, 3 running, 6 pending controlled shutdown, 7 shutting down";
    BROKER_ISOLATED "klamm_broker_isolated" None, "1 if this broker reaches neither an active controller nor another broker";
    BROKER_UNREACHABLE "klamm_broker_unreachable" None,
        "1 if other brokers have failed to reach this broker's inter-broker listener, until a probe succeeds";
    THROTTLE_FACTOR "io_strimzi_kafka_quotas_throttlefactor_throttlefactor"
        Some("io.strimzi.kafka.quotas:type=ThrottleFactor,name=ThrottleFactor"),
        "Factor for the static produce quota; 0 while a log directory in the cluster has reached its storage limit";
    QUOTA_ENTITIES "klamm_quota_entities" None, "Number of quota entities whose usage this broker tracks";
    QUOTA_ENTITIES_MAX "klamm_quota_entities_max" None,
        "Maximum number of tracked quota entities; a further one evicts those with the least recent usage";
    PRODUCE_RATE "kafka_server_produce_byte_rate" Some("kafka.server:type=Produce,name=byte-rate"),
        "Produce rate of a quota entity in bytes per second";
    PRODUCE_THROTTLE "kafka_server_produce_throttle_time" Some("kafka.server:type=Produce,name=throttle-time"),
        "Average produce throttle time of a quota entity in milliseconds";
    FETCH_RATE "kafka_server_fetch_byte_rate" Some("kafka.server:type=Fetch,name=byte-rate"),
        "Fetch rate of a quota entity in bytes per second";
    FETCH_THROTTLE "kafka_server_fetch_throttle_time" Some("kafka.server:type=Fetch,name=throttle-time"),
        "Average fetch throttle time of a quota entity in milliseconds";
    REQUEST_TIME "kafka_server_request_request_time" Some("kafka.server:type=Request,name=request-time"),
        "Request handling time of a quota entity, as a percentage of one thread";
    REQUEST_THROTTLE "kafka_server_request_throttle_time" Some("kafka.server:type=Request,name=throttle-time"),
        "Average request quota throttle time of a quota entity in milliseconds";
    ACTIVE_CONTROLLERS "kafka_controller_kafkacontroller_activecontrollercount"
        Some("kafka.controller:type=KafkaController,name=ActiveControllerCount"),
        "1 if this node is the active controller, otherwise 0";
    ACTIVE_BROKERS "kafka_controller_kafkacontroller_activebrokercount"
        Some("kafka.controller:type=KafkaController,name=ActiveBrokerCount"), "Number of unfenced brokers";
    FENCED_BROKERS "kafka_controller_kafkacontroller_fencedbrokercount"
        Some("kafka.controller:type=KafkaController,name=FencedBrokerCount"), "Number of fenced brokers";
    TOPICS "kafka_controller_kafkacontroller_globaltopiccount"
        Some("kafka.controller:type=KafkaController,name=GlobalTopicCount"), "Number of topics in the cluster";
    PARTITIONS "kafka_controller_kafkacontroller_globalpartitioncount"
        Some("kafka.controller:type=KafkaController,name=GlobalPartitionCount"), "Number of partitions in the cluster";
    OFFLINE_PARTITIONS "kafka_controller_kafkacontroller_offlinepartitionscount"
        Some("kafka.controller:type=KafkaController,name=OfflinePartitionsCount"), "Number of partitions without a leader";
    IMBALANCED_PARTITIONS "kafka_controller_kafkacontroller_preferredreplicaimbalancecount"
        Some("kafka.controller:type=KafkaController,name=PreferredReplicaImbalanceCount"),
        "Number of partitions whose leader is not the preferred replica";
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Converts an MBean name as the JMX exporter's usual rules do, for its value and for its `Count` attribute.
    fn exported(mbean: &str) -> [String; 2] {
        let (domain, rest) = mbean.split_once(":type=").unwrap();
        let (kind, name) = rest.split_once(",name=").unwrap();
        let kind = kind.replace("broker-metadata-metrics", "brokermetadatametrics");
        let suffix = if name.ends_with("PerSec") { "_total" } else { "" };
        let value = name.trim_end_matches("PerSec").replace("Percent", "_percent") + suffix;
        [value, format!("{name}_count")].map(|name| {
            format!("{domain}_{kind}_{name}")
                .replace(['.', '-'], "_")
                .to_lowercase()
        })
    }

    #[test]
    fn metric_names_match_kafkas_mbeans() {
        for metric in ALL {
            match metric.mbean {
                Some(mbean) => assert!(
                    exported(mbean).iter().any(|name| name == metric.name),
                    "{}",
                    metric.name
                ),
                None => {
                    let prefixes = ["klamm_", "kafka_broker", "kafka_topic_"];
                    assert!(
                        prefixes.iter().any(|prefix| metric.name.starts_with(prefix)),
                        "{}",
                        metric.name
                    );
                }
            }
        }
    }
}
