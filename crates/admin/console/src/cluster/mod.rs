//! The console's cluster queries and changes. This module produces no HTML.
//!
//! Everything except the metadata uses the Kafka protocol, so it works with both Kafka and Klamm brokers. Requests are
//! not retried: the user retries by reloading the page.

pub(crate) mod admin;
pub(crate) mod balance;
pub(crate) mod broker;
pub(crate) mod changes;
pub(crate) mod disks;
pub(crate) mod download;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod key_lookup;
pub(crate) mod lags;
pub(crate) mod message;
pub(crate) mod messages;
pub(crate) mod metadata_check;
pub(crate) mod mirrors;
pub(crate) mod offsets;
pub(crate) mod quorum;
pub(crate) mod record_counts;
pub(crate) mod schema_changes;
pub(crate) mod schemas;
pub(crate) mod search;
pub(crate) mod security;
pub(crate) mod telemetry;
pub(crate) mod traffic;
mod user;

use std::sync::Arc;
use std::time::Duration;

use klamm_channels::BrokerChannels;
use klamm_client::{Admin, ClientSecurity, ConnectionConfig, SingleBroker, UnknownView};
use klamm_config::{NodeConfig, Overrides, TopicConfig, keys};
use klamm_io::{Io, NetworkThreads, TaskKind};
use klamm_metadata::{ConfigResource, TopicImage};
use klamm_mirror::{HISTORY_TOPIC, StoredState};
use klamm_mirror_runtime::store::StateReader;
use klamm_quorum::{MetadataCache, PublishedImage, QuorumHandle};
use klamm_registry_client::RegistryClient;
use klamm_server::{AUDIT_TOPIC, Audit, CONSOLE_CLIENT, DynamicConfigs, INTERNAL_TOPICS};
use klamm_types::NodeId;
use parking_lot::Mutex;

use self::schemas::SchemaRegistry;
use crate::console::ConsoleParts;
use crate::failure::Failure;
use crate::survey::Survey;
use crate::visitor::Visitor;

pub use changes::ChangeLog;

/// A handle for cluster requests. Clones share their connections.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) io: Io,
    pub(crate) id: String,
    metadata: MetadataCache,
    quorum: QuorumHandle,
    configs: Arc<DynamicConfigs>,
    security: ClientSecurity,
    /// The SCRAM users as which this broker authenticates to other nodes.
    node_users: Arc<[String]>,
    audit: Audit,
    brokers: BrokerChannels,
    registry: Option<Arc<SchemaRegistry>>,
    mirror_state: Arc<Mutex<StateReader>>,
    /// The visitor whose quotas and permissions apply. The shared handle has a visitor without limits.
    visitor: Visitor,
}

type BrokerAdmin<'a> = Admin<SingleBroker<'a, BrokerChannels>>;

/// The cached cluster-wide queries. Each survey has its own connections, because a broker responds to requests in order and
/// a page's requests must not queue behind those of a survey.
pub(crate) struct Surveys {
    pub(crate) quorum: Arc<Survey<Result<quorum::Quorum, Failure>>>,
    pub(crate) metadata: Arc<Survey<Result<(), UnknownView>>>,
    pub(crate) disks: Arc<Survey<disks::Disks>>,
    pub(crate) record_counts: Arc<Survey<record_counts::RecordCounts>>,
    pub(crate) traffic: Arc<Survey<traffic::Traffic>>,
    pub(crate) lags: Arc<Survey<lags::Lags>>,
    pub(crate) balance: Arc<Survey<balance::Balance>>,
    pub(crate) mirrors: Arc<Survey<mirrors::Mirrors>>,
}

impl Surveys {
    pub(crate) fn start(cluster: &Cluster, threads: &NetworkThreads) -> Self {
        let [
            for_quorum,
            for_metadata,
            for_disks,
            for_counts,
            for_traffic,
            for_lags,
            for_mirrors,
        ] = [(); 7].map(|()| cluster.with_own_connections(CONSOLE_CLIENT, READ_TIMEOUT));
        let io = &cluster.io;
        let reuse_min = Duration::from_millis(500);
        let surveys = Self {
            quorum: Survey::new(io, reuse_min, move |_| quorum::query(for_quorum.clone())),
            metadata: Survey::new(io, reuse_min, move |_| metadata_check::query(for_metadata.clone())),
            disks: Survey::new(io, reuse_min, move |_| disks::query(for_disks.clone())),
            record_counts: Survey::new(io, reuse_min, move |_| record_counts::query(for_counts.clone())),
            traffic: Survey::new(io, Duration::ZERO, move |previous| {
                traffic::query(for_traffic.clone(), previous)
            }),
            lags: Survey::new(io, reuse_min, move |previous| lags::query(for_lags.clone(), previous)),
            balance: balance::survey(cluster),
            mirrors: Survey::new(io, reuse_min, move |_| mirrors::query(for_mirrors.clone())),
        };
        threads.spawn(0, TaskKind::Survey, |_| surveys.lags.clone().run_periodically());
        threads.spawn(0, TaskKind::Survey, |_| surveys.traffic.clone().run_periodically());
        surveys
    }
}

impl Cluster {
    pub(crate) fn new(parts: &ConsoleParts) -> Self {
        Self {
            io: parts.io.clone(),
            id: parts.cluster_id.clone(),
            metadata: parts.metadata.clone(),
            quorum: parts.quorum.clone(),
            configs: parts.configs.clone(),
            security: parts.security.clone(),
            node_users: [Some(&parts.security), parts.controller_security.as_ref()]
                .into_iter()
                .filter_map(|settings| security::scram_user(settings?))
                .collect(),
            audit: parts.audit.clone(),
            visitor: Visitor::default(),
            registry: SchemaRegistry::configured(parts),
            mirror_state: Arc::default(),
            brokers: channels(
                &parts.io,
                &parts.metadata,
                &parts.configs,
                &parts.security,
                CONSOLE_CLIENT,
                READ_TIMEOUT,
            ),
        }
    }

    /// Returns a cluster handle for making one change on behalf of `visitor`. The handle's client ID contains the user
    /// name, so that audit events and the list of changes identify the user.
    pub(crate) fn on_behalf_of(&self, visitor: &Visitor) -> Self {
        let user = visitor.user.as_ref();
        let client_id = user.map_or_else(|| CONSOLE_CLIENT.to_owned(), |user| format!("{CONSOLE_CLIENT}/{user}"));
        self.for_visitor(visitor)
            .with_own_connections(&client_id, CHANGE_TIMEOUT)
    }

    /// Returns a cluster handle to which the quotas and permissions of `visitor` apply.
    pub(crate) fn for_visitor(&self, visitor: &Visitor) -> Self {
        Self {
            visitor: visitor.clone(),
            ..self.clone()
        }
    }

    fn with_own_connections(&self, client_id: &str, timeout: Duration) -> Self {
        Self {
            brokers: channels(
                &self.io,
                &self.metadata,
                &self.configs,
                &self.security,
                client_id,
                timeout,
            ),
            ..self.clone()
        }
    }

    pub(crate) fn configured_name(&self) -> Option<String> {
        self.config()
            .get(keys::KLAMM_CONSOLE_CLUSTER_NAME)
            .filter(|name| !name.is_empty())
    }

    /// Returns the configured name of the cluster, or else its ID.
    pub(crate) fn name(&self) -> String {
        self.configured_name().unwrap_or_else(|| self.id.clone())
    }

    pub(crate) fn published(&self) -> Arc<PublishedImage> {
        self.metadata.load()
    }

    /// Returns whether there is an active controller. If there is none, this broker's metadata may be stale.
    pub(crate) fn has_controller(&self) -> bool {
        self.quorum.status().has_controller()
    }

    /// Returns whether an authorizer may hide resources from the console's principal.
    pub(crate) fn has_authorizer(&self) -> bool {
        !self.config().get(keys::AUTHORIZER_CLASS_NAME).is_empty()
    }

    pub(crate) fn has_schema_registry(&self) -> bool {
        self.registry.is_some()
    }

    /// Returns whether the console must check a visitor's access to a subject. The node's own registry checks it itself, with
    /// rules that depend on the schemas, but an external registry receives only the console's credentials.
    pub(crate) fn guards_subjects(&self) -> bool {
        self.registry.as_deref().is_none_or(SchemaRegistry::is_external)
    }

    pub(crate) fn mirror_state(&self) -> Arc<StoredState> {
        let mut reader = self.mirror_state.lock();
        reader.update(&self.published().image);
        reader.state().clone()
    }

    /// Returns whether a topic is the read-only copy of another cluster's topic.
    pub(crate) fn is_mirrored(&self, topic: &TopicImage) -> bool {
        self.mirror_state().topic(topic.id).rejects_writes()
    }

    pub(crate) fn registry_client(&self, visitor: &Visitor) -> Result<RegistryClient, Failure> {
        Ok(self.schema_registry()?.client_for(visitor))
    }

    fn schema_registry(&self) -> Result<&SchemaRegistry, Failure> {
        let advice = "This broker has no schema registry. Set klamm.schema.registry.listeners to start one, or \
                      klamm.console.schema.registry.url to use an external one.";
        self.registry.as_deref().ok_or_else(|| Failure::not_found(advice))
    }

    /// Returns this broker's current configuration.
    pub(crate) fn config(&self) -> Arc<NodeConfig> {
        self.configs.node()
    }

    /// Returns the current time in milliseconds since the Unix epoch.
    pub(crate) fn now(&self) -> i64 {
        self.io.clock.wall().0
    }

    pub(crate) fn topic(&self, name: &str) -> Result<Arc<TopicImage>, Failure> {
        let published = self.published();
        let topics = &published.image.topics;
        let topic = topics.id(name).and_then(|id| topics.by_id.get(&id).cloned());
        topic.ok_or_else(|| Failure::not_found(format!("Topic {name} does not exist.")))
    }

    /// Returns whether only brokers or a schema registry write to the topic. The console does not change such topics, because
    /// coordinators would lose their state, the registry its schemas, and tiered topics their remote segments.
    pub(crate) fn is_internal(&self, topic: &str) -> bool {
        let others = [
            AUDIT_TOPIC,
            HISTORY_TOPIC,
            klamm_registry::TOPIC,
            "__remote_log_metadata",
        ];
        INTERNAL_TOPICS.contains(&topic)
            || others.contains(&topic)
            || topic == self.config().get(keys::KLAMM_SCHEMA_REGISTRY_TOPIC)
    }

    /// Returns a topic's configuration, resolved with this broker's defaults.
    pub(crate) fn topic_config(&self, name: &str) -> TopicConfig {
        TopicConfig::resolve_lenient(&self.topic_overrides(name), &self.config()).0
    }

    pub(crate) fn topic_overrides(&self, name: &str) -> Overrides {
        let published = self.published();
        let resource = ConfigResource::topic(name);
        let configs = published.image.configs.for_resource(&resource);
        configs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    pub(crate) async fn read_candidate_logs(&self, previews: &mut [klamm_lifecycle::ElectionPreview]) {
        klamm_lifecycle::ElectionPreview::read_logs(previews, &self.brokers, &self.live_brokers()).await;
    }

    /// Returns the unfenced brokers.
    fn live_brokers(&self) -> Vec<NodeId> {
        let published = self.published();
        let brokers = published.image.cluster.brokers.values();
        brokers
            .filter(|broker| !broker.is_fenced)
            .map(|broker| broker.id)
            .collect()
    }

    /// Returns an admin client that sends its requests to this broker, or to another broker while this broker is fenced.
    fn admin(&self) -> Result<BrokerAdmin<'_>, Failure> {
        Ok(self.admin_for(self.any_broker()?))
    }

    /// Like [`Self::admin`], for a change that the controller decides. The controller applies the visitor's mutation quota.
    fn controller_admin(&self) -> Result<Admin<SingleBroker<'_, Self>>, Failure> {
        Ok(Admin::for_broker(self, self.any_broker()?.0, TIMEOUT_MS))
    }

    fn any_broker(&self) -> Result<NodeId, Failure> {
        let live = self.live_brokers();
        let local = self.config().node_id();
        let broker = live.iter().find(|id| **id == local).or(live.first());
        broker
            .copied()
            .ok_or_else(|| Failure::unavailable("All brokers are fenced."))
    }

    fn admin_for(&self, broker: NodeId) -> BrokerAdmin<'_> {
        Admin::for_broker(&self.brokers, broker.0, TIMEOUT_MS)
    }
}

fn channels(
    io: &Io,
    metadata: &MetadataCache,
    configs: &DynamicConfigs,
    security: &ClientSecurity,
    client_id: &str,
    request_timeout: Duration,
) -> BrokerChannels {
    let connection = ConnectionConfig {
        client_id: client_id.to_owned(),
        connect_timeout: READ_TIMEOUT,
        request_timeout,
        security: security.clone(),
        ..ConnectionConfig::default()
    };
    BrokerChannels::new(
        io,
        metadata.clone(),
        configs.node().listeners().inter_broker().0,
        connection,
    )
}

/// The time that the controller or a partition leader is given to complete a change.
const TIMEOUT_MS: i32 = 10_000;
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for a change requested through the console.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const _: () = assert!(CHANGE_TIMEOUT.as_millis() > TIMEOUT_MS as u128);
const _: () = assert!(CHANGE_TIMEOUT.as_millis() < klamm_http::FIRST_REQUEST_TIMEOUT.as_millis());
