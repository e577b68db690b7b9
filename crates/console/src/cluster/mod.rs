//! What the console asks of the cluster, and has it change. No HTML is made here.
//!
//! All but the metadata comes over Kafka's protocol, so a broker of Apache Kafka answers as well as one of Klamm. Nothing is tried
//! twice: a page that is loaded again is the second try.

pub(crate) mod admin;
pub(crate) mod changes;
pub(crate) mod disks;
pub(crate) mod groups;
pub(crate) mod lags;
pub(crate) mod messages;
pub(crate) mod offsets;
pub(crate) mod quorum;
pub(crate) mod traffic;
pub(crate) mod troubles;

use std::sync::Arc;
use std::time::Duration;

use klamm_client::{ClientSecurity, ConnectionConfig};
use klamm_config::{NodeConfig, TopicConfig, keys};
use klamm_driver::{BrokerChannels, MetadataCache, PublishedImage, QuorumHandle};
use klamm_io::{Io, NetworkThreads, TaskKind};
use klamm_metadata::{ConfigResource, TopicImage};
use klamm_protocol::Request;
use klamm_server::{AUDIT_TOPIC, CONSOLE_CLIENT, DynamicConfigs, INTERNAL_TOPICS};
use klamm_types::NodeId;

use crate::console::ConsoleParts;
use crate::failure::Failure;
use crate::guard::Visitor;
use crate::survey::Survey;

pub use changes::ChangeLog;

/// A way to the cluster. Clones share their connections.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) io: Io,
    pub(crate) id: String,
    metadata: MetadataCache,
    quorum: QuorumHandle,
    configs: Arc<DynamicConfigs>,
    security: ClientSecurity,
    brokers: BrokerChannels,
}

/// Each has connections of its own: a broker answers in order, and no page is to stand behind a survey.
pub(crate) struct Surveys {
    pub(crate) quorum: Arc<Survey<Result<quorum::Quorum, Failure>>>,
    pub(crate) disks: Arc<Survey<disks::Disks>>,
    pub(crate) traffic: Arc<Survey<traffic::Traffic>>,
    pub(crate) lags: Arc<Survey<lags::Lags>>,
}

impl Surveys {
    pub(crate) fn start(cluster: &Cluster, threads: &NetworkThreads) -> Self {
        let [for_quorum, for_disks, for_traffic, for_lags] =
            [(); 4].map(|()| cluster.apart(CONSOLE_CLIENT, READ_TIMEOUT));
        let (io, fresh) = (&cluster.io, Duration::from_millis(500));
        let surveys = Self {
            quorum: Survey::new(io, fresh, move |_| quorum::look(for_quorum.clone())),
            disks: Survey::new(io, fresh, move |_| disks::look(for_disks.clone())),
            traffic: Survey::new(io, Duration::ZERO, move |_| traffic::look(for_traffic.clone())),
            lags: Survey::new(io, fresh, move |before| lags::look(for_lags.clone(), before)),
        };
        threads.spawn(0, TaskKind::Survey, |_| surveys.lags.clone().keep_looking());
        surveys
    }
}

impl Cluster {
    pub(crate) fn new(parts: &ConsoleParts) -> Self {
        let way = (&parts.io, &parts.metadata, &*parts.configs, &parts.security);
        Self {
            io: parts.io.clone(),
            id: parts.cluster_id.clone(),
            metadata: parts.metadata.clone(),
            quorum: parts.quorum.clone(),
            configs: parts.configs.clone(),
            security: parts.security.clone(),
            brokers: channels(way, CONSOLE_CLIENT, READ_TIMEOUT),
        }
    }

    /// For one change. Its client id names the user, so that audit events and the list of changes do.
    pub(crate) fn on_behalf_of(&self, visitor: &Visitor) -> Self {
        let user = visitor.0.as_ref();
        let client_id = user.map_or_else(|| CONSOLE_CLIENT.to_owned(), |user| format!("{CONSOLE_CLIENT}/{user}"));
        self.apart(&client_id, CHANGE_TIMEOUT)
    }

    fn apart(&self, client_id: &str, timeout: Duration) -> Self {
        let way = (&self.io, &self.metadata, &*self.configs, &self.security);
        Self {
            brokers: channels(way, client_id, timeout),
            ..self.clone()
        }
    }

    pub(crate) fn published(&self) -> Arc<PublishedImage> {
        self.metadata.load()
    }

    /// Without an active controller the metadata stands still, and says nothing of now.
    pub(crate) fn has_controller(&self) -> bool {
        self.quorum.status().has_controller()
    }

    /// Whether brokers may leave out of their answers what the console's principal is not to see.
    pub(crate) fn has_authorizer(&self) -> bool {
        !self.config().get(keys::AUTHORIZER_CLASS_NAME).is_empty()
    }

    /// This broker's, as it is now.
    pub(crate) fn config(&self) -> Arc<NodeConfig> {
        self.configs.node()
    }

    /// Milliseconds since 1970.
    pub(crate) fn now(&self) -> i64 {
        self.io.clock.wall().0
    }

    pub(crate) fn topic(&self, name: &str) -> Result<Arc<TopicImage>, Failure> {
        let published = self.published();
        let topics = &published.image.topics;
        let topic = topics.id(name).and_then(|id| topics.by_id.get(&id).cloned());
        topic.ok_or_else(|| Failure::missing(format!("There is no topic {name}.")))
    }

    /// With the defaults of this broker.
    pub(crate) fn topic_config(&self, name: &str) -> Option<TopicConfig> {
        let (published, resource) = (self.published(), ConfigResource::topic(name));
        let set = published.image.configs.of(&resource);
        let overrides = set.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        TopicConfig::resolve(&overrides, &self.config()).ok()
    }

    /// Those that are not fenced.
    fn live_brokers(&self) -> Vec<NodeId> {
        let published = self.published();
        let brokers = published.image.cluster.brokers.values();
        brokers
            .filter(|broker| !broker.is_fenced)
            .map(|broker| broker.id)
            .collect()
    }

    /// Asks this broker, or another while this one is fenced.
    async fn ask_any<R: Request>(&self, request: &R) -> Result<R::Response, Failure> {
        let (live, own) = (self.live_brokers(), self.config().node_id());
        let broker = live.iter().find(|id| **id == own).or(live.first());
        let broker = broker.ok_or_else(|| Failure::unavailable("All brokers are fenced."))?;
        Ok(self.brokers.send(*broker, request).await?)
    }
}

/// Whether only brokers write to a topic. The console neither extends nor deletes these: coordinators would lose their state.
pub(crate) fn is_internal(topic: &str) -> bool {
    INTERNAL_TOPICS.contains(&topic) || topic == AUDIT_TOPIC
}

fn channels(
    (io, metadata, configs, security): (&Io, &MetadataCache, &DynamicConfigs, &ClientSecurity),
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

const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Within the time of an HTTP connection.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
