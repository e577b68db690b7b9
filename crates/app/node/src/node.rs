//! The lifecycle of a node, in the roles that `process.roles` specifies.
//!
//! Startup order: lock the directories, bind the sockets, start the quorum and the controller, apply the dynamic configs,
//! register the broker, open the logs, and accept clients. Errors in the properties file and the directories are detected
//! before anything is written.
//!
//! Shutdown is the reverse: leave the cluster, hand over quorum leadership while the next leader can still
//! reach this node, then close the connections, the logs and the quorum.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use klamm_config::{Endpoint, NodeConfig};
use klamm_io::{BoxFuture, FatalError, Io, Net, SocketAddr, time};
use klamm_metadata::BrokerRegistration;
use klamm_quorum::{ChangeLog, MetadataCache, MetadataPublisher, PublishedImage, QuorumHandle, SnapshotConfig};
use klamm_server::{Audit, Authorization, BoundListener, NodeSecurity};
use klamm_types::{NodeId, Uuid};

use crate::address_prefetch;
use crate::agent_server::{AgentServer, AgentSettings};
use crate::broker_listeners::addresses;
use crate::broker_server::{BrokerServer, BrokerUpdates};
use crate::controller_server::ControllerServer;
use crate::directories;
use crate::http_server::HttpServer;
use crate::registry_listeners::RegistryListeners;
use crate::remote_storage;
use crate::shared_server::SharedServer;
use crate::start_error::StartError;

/// The options for starting a node.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    pub config: Arc<NodeConfig>,
    /// Replaces the generated incarnation ID, so that the simulator can register a broker as another implementation does.
    pub incarnation_id: Option<Uuid>,
}

impl NodeOptions {
    pub fn new(config: Arc<NodeConfig>) -> Self {
        Self {
            config,
            incarnation_id: None,
        }
    }
}

/// A running node.
pub struct Node {
    io: Io,
    id: NodeId,
    quorum: QuorumHandle,
    /// Whether the broker has given up its controlled shutdown, so that no next quorum leader is expected.
    has_lost_quorum: AtomicBool,
    metadata: MetadataCache,
    /// `None` on a dedicated controller.
    broker: Option<BrokerServer>,
    audit: Audit,
    /// `None` if neither metrics nor the console is configured.
    http: Option<HttpServer>,
    registry: RegistryListeners,
    /// `None` unless the node runs under Strimzi.
    _agent: Option<AgentServer>,
}

impl Node {
    /// Starts a node. On return, a broker serves clients and a controller is active or on standby.
    pub fn start(mut io: Io, options: NodeOptions) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            io.net = Net::with_address_cache(&io);
            let tasks = io.tasks.clone();
            tokio::select! {
                biased;
                started = Box::pin(Self::start_roles(io, options)) => started,
                // Abort startup on a fatal error, because startup could otherwise wait forever for the failed task.
                fatal = tasks.fatal() => Err(StartError::Failed(fatal.reason)),
            }
        })
    }

    async fn start_roles(io: Io, options: NodeOptions) -> Result<Self, StartError> {
        let config = options.config;
        // `klamm check` runs the same validation as the following lines. A new step must also be added there.
        if let Some(error) = unsupported_settings(&config).into_iter().next() {
            return Err(error);
        }
        let security = NodeSecurity::load(&io, &config).await?;
        let storage = remote_storage::open_storage(&io, &config)?;
        let agent = AgentSettings::load(&io, &config).await?;
        let (cluster_id, directories) = directories::lock_all(&io, &config).await?;
        let broker_sockets = bind(&io, &config, config.listeners().bound_for_brokers()).await?;
        let controller_sockets = bind(&io, &config, config.listeners().bound_for_controllers()).await?;
        let controller_addresses = addresses(&controller_sockets)?;
        let mut publisher = MetadataPublisher::for_cluster(&cluster_id);
        publisher.log_changes(ChangeLog::new(config.node_id(), config.is_controller()));
        let mut http = HttpServer::start(&io, &config, &security, &mut publisher).await?;
        let mut registry = RegistryListeners::bind(&io, &config, &security).await?;
        let agent = AgentServer::start(&io, &config, agent).await?;
        let bound = &controller_addresses;
        let shared = SharedServer::start(&io, &config, security, cluster_id, &directories, bound, &publisher).await?;
        let start_controller = || ControllerServer::start(&shared, &mut publisher);
        let controller = config.is_controller().then(start_controller).transpose()?;
        let updates = config.is_broker().then(|| BrokerUpdates::subscribe(&mut publisher));
        publisher.start(&io, &shared.quorum, SnapshotConfig::new(&config));

        if let Some(controller) = controller {
            let apis = controller.serve(&shared, &controller_addresses);
            for listener in controller_sockets {
                shared.sockets.open(listener, &config, apis.clone())?;
            }
        }
        let broker = match updates {
            Some(updates) => {
                let (agent, id) = (agent.as_ref(), options.incarnation_id);
                let started = BrokerServer::start(&shared, &directories, broker_sockets, updates, storage, agent, id);
                Some(match started.await {
                    Err(StartError::Stopped) => return Err(startup_failure(&io).await),
                    started => started?,
                })
            }
            None => None,
        };
        if let Some(broker) = &broker {
            registry.open(&shared, &broker.registry)?;
        }
        if let Some(http) = &mut http {
            http.mark_started(&shared, broker.as_ref());
        }
        address_prefetch::start(&shared);
        shared.open_audit_topic();
        start_balancing(&shared, broker.as_ref());
        shared.audit.record_start();
        Ok(Self {
            io,
            id: config.node_id(),
            quorum: shared.quorum,
            has_lost_quorum: AtomicBool::default(),
            metadata: shared.metadata,
            broker,
            audit: shared.audit,
            http,
            registry,
            _agent: agent,
        })
    }

    /// Returns the bound client address of each listener at startup, with the actual port where 0 was configured. Empty
    /// on a dedicated controller.
    pub fn client_addresses(&self) -> &[(String, SocketAddr)] {
        self.broker.as_ref().map_or(&[], BrokerServer::addresses)
    }

    /// Returns the console's URLs, with the actual port where 0 was configured.
    pub fn console_urls(&self) -> &[String] {
        self.http.as_ref().map_or(&[], HttpServer::console_urls)
    }

    /// Returns the schema registry's URLs, with the actual port where 0 was configured.
    pub fn registry_urls(&self) -> &[String] {
        &self.registry.urls
    }

    /// Returns this node's metadata cache.
    pub fn metadata(&self) -> &MetadataCache {
        &self.metadata
    }

    /// Waits for a fatal error.
    pub async fn failed(&self) -> FatalError {
        self.io.tasks.fatal().await
    }

    /// Stops the node in reverse startup order and marks the log directories as cleanly shut down.
    pub async fn stop(self) {
        self.leave().await;
        self.close().await;
    }

    /// Leaves the cluster: waits for this broker's controlled shutdown, and for other brokers that still need this
    /// controller. If the returned future is cancelled, the other nodes must detect on their own that this node has
    /// stopped.
    pub async fn leave(&self) {
        self.audit.record_stop();
        if let Some(broker) = &self.broker {
            let has_quorum = broker.controlled_shutdown(&*self.io.clock).await;
            self.has_lost_quorum.store(!has_quorum, Ordering::Relaxed);
        }
        self.wait_for_other_brokers().await;
    }

    /// Lets other brokers finish their controlled shutdown if this is the only controller. When a whole cluster stops
    /// together, they would otherwise wait minutes for a controller that is gone.
    async fn wait_for_other_brokers(&self) {
        let quorum = self.quorum.watch().borrow().clone();
        if !quorum.is_leader || quorum.voters.len() > 1 {
            return;
        }
        // Wait for this node's metadata image to catch up, because it may not show yet that another broker is unfenced.
        let is_current = |published: &PublishedImage| published.last_offset + 1 >= quorum.end.offset;
        let _ = time::timeout(IMAGE_WAIT_MAX, self.metadata.wait_until(is_current)).await;
        let all_other_brokers = |published: &PublishedImage, condition: fn(&BrokerRegistration) -> bool| {
            let mut brokers = published.image.cluster.brokers.values();
            brokers.all(|broker| broker.id == self.id || broker.is_fenced || condition(broker))
        };
        if all_other_brokers(&self.metadata.load(), |_| false) {
            return;
        }
        let until = |condition| {
            self.metadata
                .wait_until(move |published| all_other_brokers(published, condition))
        };
        // Wait only briefly for brokers that are not shutting down.
        let _ = time::timeout(SHUTDOWN_REQUEST_WAIT, until(|broker| broker.in_controlled_shutdown)).await;
        let _ = time::timeout(SHUTDOWN_WAIT_MAX, until(|broker| !broker.in_controlled_shutdown)).await;
        // Give the controller time to respond to the brokers after it has committed their last metadata records.
        time::sleep(LAST_RESPONSE_WAIT).await;
    }

    /// Stops this node's tasks and closes its logs. Waits for no other node, except briefly for the next quorum leader.
    pub async fn close(self) {
        if !self.has_lost_quorum.load(Ordering::Relaxed) {
            self.quorum.hand_over_leadership().await;
        }
        self.io.tasks.shutdown(STOP_TIMEOUT).await;
        if let Some(broker) = &self.broker {
            broker.close().await;
        }
    }
}

/// Starts the balancer service on every node, and Cruise Control's metrics reporter on a broker.
fn start_balancing(shared: &SharedServer, broker: Option<&BrokerServer>) {
    shared.start_balancer();
    if let Some(broker) = broker {
        let start = || shared.start_metrics_reporter(broker.replicas());
        broker.threads.background.enter(start);
    }
}

/// Returns the error of the task that aborted startup. Waits briefly, because a task's error is reported only after the
/// task's resources are dropped.
async fn startup_failure(io: &Io) -> StartError {
    match time::timeout(FATAL_ERROR_WAIT, io.tasks.fatal()).await {
        Ok(fatal) => StartError::Failed(fatal.reason),
        Err(_) => StartError::Stopped,
    }
}

/// Returns an error for each setting that is valid in Kafka's configuration but prevents this node from starting.
pub fn unsupported_settings(config: &NodeConfig) -> Vec<StartError> {
    let mut errors = Vec::from_iter(Authorization::configured(config).err().map(StartError::from));
    let migration = config.properties().get("zookeeper.metadata.migration.enable");
    if config.is_controller() && migration.is_some_and(|value| value.trim().eq_ignore_ascii_case("true")) {
        errors.push(StartError::ZooKeeperMigration);
    }
    errors.extend(
        klamm_config::unencrypted_login_errors(config)
            .into_iter()
            .map(StartError::from),
    );
    errors
}

async fn bind(
    io: &Io,
    config: &NodeConfig,
    endpoints: impl Iterator<Item = &Endpoint>,
) -> Result<Vec<BoundListener>, StartError> {
    let mut bound = Vec::new();
    for endpoint in endpoints {
        bound.push(BoundListener::bind(io, endpoint, config).await?);
    }
    Ok(bound)
}

/// How long to wait for the metadata image to reach the end of the metadata log. The wait is limited because the image
/// never catches up if the disk is full.
const IMAGE_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long the only controller waits for brokers that are stopping at the same time to request a controlled shutdown.
const SHUTDOWN_REQUEST_WAIT: Duration = Duration::from_secs(2);
/// How long the only controller waits for the controlled shutdowns of other brokers to complete.
const SHUTDOWN_WAIT_MAX: Duration = Duration::from_secs(5);
const LAST_RESPONSE_WAIT: Duration = Duration::from_millis(50);
const FATAL_ERROR_WAIT: Duration = Duration::from_secs(1);
/// The total time for all tasks to stop before they are aborted.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
