//! The broker side of a node: the state that the handlers of its client listeners share.

mod activity;
mod auto_topic_creation;
mod creation_failures;
pub(crate) mod forwarder;
mod idle_share_partitions;
mod producer_ids;
mod share_sessions;

use std::ops::Deref;
use std::sync::Arc;

use klamm_authorizer::Acls;
use klamm_channels::{GroupTelemetry, TelemetryQuery};
use klamm_config::{NodeConfig, keys};
use klamm_coordinator_runtime::Coordinators;
use klamm_io::Io;
use klamm_io::metrics::{Collect, Sample};
use klamm_io::sharding::Striped;
use klamm_lifecycle::{BrokerLifecycle, ControllerChannel};
use klamm_mirror_runtime::copier::MirrorReports;
use klamm_quorum::{MetadataCache, QuorumHandle};
use klamm_registry_runtime::Registry;
use klamm_registry_runtime::validation::SchemaValidator;
use klamm_replica::{LeaderStatus, ReplicaManager};
use klamm_share_partitions::SharePartitions;
use klamm_types::NodeId;
use parking_lot::Mutex;

use self::activity::TrafficMeter;
use self::forwarder::Forwarder;
use self::producer_ids::ProducerIds;
use crate::audit::Audit;
use crate::authorization::Authorization;
use crate::config::{DynamicConfigs, LogLevels, NodeSecurity};
use crate::fetch_session::FetchSessionCache;
use crate::internal_topics::INTERNAL_TOPICS;
use crate::metrics;
use crate::metrics::BrokerMetrics;
use crate::quota::{ClientQuotaManager, ProducerLimit, StaticQuota};
use crate::request::{FailureLog, SlowRequestLog};
use crate::session::Resources;
use crate::telemetry::ClientTelemetry;
use crate::usage::UsageMeter;

pub use activity::TRAFFIC_PERIOD;
pub(crate) use auto_topic_creation::AutoTopicCreation;
pub(crate) use forwarder::envelope;
pub(crate) use share_sessions::{
    ClosedSession, FINAL_EPOCH, INITIAL_EPOCH, PartitionSummary, ShareMember, ShareSessions,
};

/// A handle to a broker's shared state.
pub struct Broker(Arc<BrokerState>);

/// A broker's shared state. Handlers access topics, groups and metadata through their session.
pub struct BrokerState {
    pub(crate) io: Io,
    pub(crate) node_id: NodeId,
    pub(crate) cluster_id: String,
    /// Partitions, coordinators and metadata, accessible only through a session.
    pub(crate) resources: Resources,
    pub(crate) fetch_sessions: FetchSessionCache,
    /// The ACLs that each thread last used. Fetches clone these handles instead of those that all threads share.
    pub(crate) local_acls: Striped<Mutex<Arc<Acls>>>,
    /// The value of `auto.create.topics.enable`.
    pub(crate) creates_topics: bool,
    /// The value of `max.request.partition.size.limit`.
    pub(crate) partitions_per_response_max: i32,
    /// The value of `fetch.max.bytes`.
    pub(crate) fetch_max_bytes: i32,
    /// The value of `broker.rack`.
    pub(crate) rack: Option<String>,
    /// Whether `replica.selector.class` sends consumers to a replica in their rack.
    pub(crate) redirects_to_racks: bool,
    /// Whether `consumer` is among `group.coordinator.rebalance.protocols`.
    pub(crate) offers_consumer_groups: bool,
    /// Whether `streams` is among `group.coordinator.rebalance.protocols`.
    pub(crate) offers_streams_groups: bool,
    pub(crate) configs: Arc<DynamicConfigs>,
    pub(crate) log_levels: Arc<dyn LogLevels>,
    /// The rate limiter for the log lines about rejected record batches.
    pub(crate) rejected_batches: FailureLog,
    pub(crate) schema_validator: SchemaValidator,
    /// The live state of mirroring, which the copier and the metadata sync update.
    pub mirrors: MirrorReports,
    pub(crate) forwarder: Forwarder,
    pub(crate) quotas: Arc<ClientQuotaManager>,
    pub(crate) producer_ids: ProducerIds,
    /// `None` if the number of producer IDs is unlimited.
    pub(crate) producer_limit: Option<ProducerLimit>,
    pub(crate) quorum: QuorumHandle,
    pub(crate) lifecycle: BrokerLifecycle,
    pub(crate) authorization: Option<Authorization>,
    pub(crate) audit: Audit,
    pub(crate) metrics: BrokerMetrics,
    pub(crate) security: NodeSecurity,
    /// The traffic meter for the console, or `None` on a broker without a console.
    pub(crate) traffic: Option<Arc<TrafficMeter>>,
    /// `None` unless `klamm.client.telemetry.enable` is set.
    pub(crate) telemetry: Option<Arc<ClientTelemetry>>,
    pub(crate) usage: Arc<UsageMeter>,
    pub(crate) slow_requests: Arc<SlowRequestLog>,
}

/// The components needed to build a [`Broker`].
pub struct BrokerParts {
    pub io: Io,
    pub config: Arc<NodeConfig>,
    pub cluster_id: String,
    pub metadata: MetadataCache,
    pub replicas: Arc<ReplicaManager>,
    /// The dynamic configs, which are kept up to date with the metadata.
    pub configs: Arc<DynamicConfigs>,
    pub log_levels: Arc<dyn LogLevels>,
    /// The channel for forwarded requests. Kafka lets them wait one minute for a controller.
    pub controller: ControllerChannel,
    pub lifecycle: BrokerLifecycle,
    /// The quorum handle, which provides `kraft.version` because that feature level is not in the metadata.
    pub quorum: QuorumHandle,
    pub coordinators: Coordinators,
    pub share_partitions: SharePartitions,
    /// The schema registry, which validation starts on demand even if the broker has no listener for it.
    pub registry: Registry,
    pub security: NodeSecurity,
    /// `None` if no authorizer is configured.
    pub authorization: Option<Authorization>,
    pub audit: Audit,
}

impl Broker {
    pub fn new(parts: BrokerParts) -> Arc<Self> {
        let BrokerParts {
            io,
            config,
            metadata,
            replicas,
            configs,
            controller,
            lifecycle,
            security,
            authorization,
            ..
        } = parts;
        let protocols = config.get(keys::GROUP_COORDINATOR_REBALANCE_PROTOCOLS);
        let metrics = BrokerMetrics::new(&io, &config, &metadata, &configs);
        let telemetry = ClientTelemetry::start(&io, &config, metadata.clone());
        let usage = UsageMeter::start(&io, metadata.clone());
        let static_quota = StaticQuota::start(&io, &config, &metadata, &security);
        let quotas = ClientQuotaManager::new(&io, &config, metadata.clone(), static_quota);
        let traffic = (!config.console_listeners().is_empty()).then(|| TrafficMeter::start(&io, replicas.clone()));
        let resources = Resources::new(
            &io,
            &config,
            metadata,
            replicas,
            parts.coordinators,
            parts.share_partitions,
            controller.clone(),
        );
        let state = Arc::new(BrokerState {
            local_acls: Striped::default(),
            metrics,
            telemetry,
            authorization: authorization.map(|authorization| authorization.with_metrics(&io, "broker")),
            node_id: config.node_id(),
            fetch_sessions: FetchSessionCache::from_config(&config),
            fetch_max_bytes: config.get(keys::FETCH_MAX_BYTES),
            rack: config.get(keys::BROKER_RACK),
            redirects_to_racks: config
                .get(keys::REPLICA_SELECTOR_CLASS)
                .is_some_and(|class| class.ends_with(".RackAwareReplicaSelector")),
            offers_consumer_groups: protocols.iter().any(|name| name.eq_ignore_ascii_case("consumer")),
            offers_streams_groups: protocols.iter().any(|name| name.eq_ignore_ascii_case("streams")),
            producer_ids: ProducerIds::new(&io, config.node_id(), controller.clone(), lifecycle.watch()),
            producer_limit: ProducerLimit::new(&io, &config),
            rejected_batches: FailureLog::new(Arc::default(), io.clock.clone()),
            schema_validator: SchemaValidator::new(&io, parts.registry),
            mirrors: MirrorReports::default(),
            forwarder: Forwarder::new(controller),
            creates_topics: config.get(keys::AUTO_CREATE_TOPICS_ENABLE),
            partitions_per_response_max: config.get(keys::MAX_REQUEST_PARTITION_SIZE_LIMIT),
            quotas,
            usage,
            slow_requests: SlowRequestLog::new(&io, &config),
            traffic,
            io,
            cluster_id: parts.cluster_id,
            resources,
            configs,
            log_levels: parts.log_levels,
            quorum: parts.quorum,
            lifecycle,
            security,
            audit: parts.audit,
        });
        state.io.metrics.register(&state);
        Arc::new(Self(state))
    }

    /// Returns a handle with its own reference count, so that the requests of different connections do not contend for one.
    pub(crate) fn new_handle(&self) -> Arc<Self> {
        Arc::new(Self(self.0.clone()))
    }

    /// Returns the telemetry (KIP-714) that a group's clients pushed to this broker, or `None` if telemetry is disabled.
    pub fn group_telemetry(&self, query: &TelemetryQuery) -> Option<GroupTelemetry> {
        Some(self.telemetry.as_ref()?.query(query))
    }

    pub(crate) fn leader_status(&self) -> LeaderStatus {
        self.lifecycle.session().leader_status()
    }

    /// Returns whether only coordinators may write to the topic.
    pub(crate) fn is_internal(&self, topic: &str) -> bool {
        INTERNAL_TOPICS.contains(&topic)
    }
}

impl Deref for Broker {
    type Target = BrokerState;

    fn deref(&self) -> &BrokerState {
        &self.0
    }
}

impl Collect for BrokerState {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let sessions = self.fetch_sessions.usage();
        let (creations, creations_max) = self.resources.topic_creations();
        let [(shares, shares_max), (share_partitions, share_partitions_max)] = self.resources.share_session_usage();
        for (metric, count) in [
            (&metrics::SHARE_SESSIONS, shares),
            (&metrics::SHARE_SESSIONS_MAX, shares_max),
            (&metrics::SHARE_SESSION_PARTITIONS, share_partitions),
            (&metrics::SHARE_SESSION_PARTITIONS_MAX, share_partitions_max),
            (&metrics::FETCH_SESSIONS, sessions.sessions),
            (&metrics::FETCH_SESSIONS_MAX, sessions.sessions_max),
            (&metrics::FETCH_SESSION_PARTITIONS, sessions.partitions),
            (&metrics::FETCH_SESSION_PARTITIONS_MAX, sessions.partitions_max),
            (&metrics::TOPIC_CREATIONS, creations),
            (&metrics::TOPIC_CREATIONS_MAX, creations_max),
        ] {
            samples.push(Sample::count(metric, Vec::new(), count));
        }
        for (metric, count) in [
            (&metrics::FETCH_SESSION_EVICTIONS, sessions.evictions),
            (&metrics::FETCH_SESSIONS_TOO_LARGE, sessions.oversized),
            (
                &metrics::SHARE_SESSION_EVICTIONS,
                self.resources.share_session_evictions(),
            ),
        ] {
            samples.push(Sample::counter(metric, Vec::new(), count));
        }
        let state = self.lifecycle.status().state as i64;
        samples.push(Sample::gauge(&metrics::BROKER_STATE, Vec::new(), state));
        let health = self.lifecycle.session().health();
        for (metric, reason) in [
            (&metrics::BROKER_ISOLATED, health.isolation()),
            (&metrics::BROKER_UNREACHABLE, health.demotion()),
        ] {
            samples.push(Sample::gauge(metric, Vec::new(), reason.is_some().into()));
        }
    }
}

/// The client IDs that brokers use to read records for lag metrics and for the console.
pub const LAG_CLIENT: &str = "klamm-lag";
pub const CONSOLE_CLIENT: &str = "klamm-console";
