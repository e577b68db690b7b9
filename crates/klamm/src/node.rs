//! A node from start to stop, in the roles of its `process.roles`.
//!
//! The order: take the directories, bind the sockets, start the quorum and the controller, follow the metadata, open
//! the logs, register the broker, accept clients. What can be wrong with a configuration or a directory is found before
//! anything is written. The stop goes backwards: leave the cluster, hand the quorum over while its next leader can still
//! reach this node, close connections, logs, quorum.

use std::sync::Arc;
use std::time::Duration;

use klamm_config::{Endpoint, NodeConfig, keys};
use klamm_driver::{MetadataCache, MetadataPublisher, PublishedImage, QuorumHandle, SnapshotConfig};
use klamm_io::{Fatal, Io, SocketAddr, time};
use klamm_metadata::BrokerRegistration;
use klamm_oauth::NodeOAuth;
use klamm_sasl::NodeSasl;
use klamm_server::{Audit, Authorization, BoundListener};
use klamm_tls::NodeTls;
use klamm_types::NodeId;

use crate::broker_server::{BrokerServer, BrokerUpdates};
use crate::controller_server::ControllerServer;
use crate::directories;
use crate::http_server::HttpServer;
use crate::shared_server::SharedServer;
use crate::start_error::StartError;

/// What a node is started with.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    pub config: Arc<NodeConfig>,
}

/// A running node.
pub struct Node {
    io: Io,
    id: NodeId,
    quorum: QuorumHandle,
    metadata: MetadataCache,
    /// Nothing on a node that is a controller only.
    broker: Option<BrokerServer>,
    client_addresses: Vec<(String, SocketAddr)>,
    audit: Audit,
    /// Nothing on a node without metrics and console.
    http: Option<HttpServer>,
}

impl Node {
    /// Starts a node. When this returns, a broker serves clients, and a controller stands by or decides.
    pub async fn start(io: Io, options: NodeOptions) -> Result<Self, StartError> {
        let tasks = io.tasks.clone();
        tokio::select! {
            biased;
            started = Box::pin(Self::start_roles(io, options)) => started,
            // What the start waits for may never come without the task that has failed.
            fatal = tasks.fatal() => Err(StartError::Failed(fatal.reason)),
        }
    }

    async fn start_roles(io: Io, options: NodeOptions) -> Result<Self, StartError> {
        let config = options.config;
        check_supported(&config)?;
        let (tls, sasl) = (NodeTls::load(&io, &config)?, NodeSasl::load(&config)?);
        let (servers, clients) = sasl.kerberos_logins();
        klamm_gssapi::prepare(&servers, &clients)?;
        let oauth = NodeOAuth::start(&io, &config, &sasl).await?;
        let security = (tls, sasl, oauth);
        let (cluster_id, directories) = directories::take_all(&io, &config)?;
        let broker_sockets = bind(&io, &config, config.listeners().bound_for_brokers()).await?;
        let controller_sockets = bind(&io, &config, config.listeners().bound_for_controllers()).await?;
        let controller_addresses = addresses(&controller_sockets)?;
        let client_addresses = addresses(&broker_sockets)?;
        let mut publisher = MetadataPublisher::new();
        let mut http = HttpServer::start(&io, &config, &security.0, &mut publisher).await?;
        let bound = &controller_addresses;
        let shared = SharedServer::start(&io, &config, security, cluster_id, &directories, bound, &publisher).await?;
        let controller = match config.is_controller() {
            true => Some(ControllerServer::start(&shared, &mut publisher)?),
            false => None,
        };
        let updates = config.is_broker().then(|| BrokerUpdates::subscribe(&mut publisher));
        publisher.start(&io, &shared.quorum, SnapshotConfig::new(&config));

        if let Some(controller) = controller {
            let apis = controller.serve(&shared, &controller_addresses);
            for listener in controller_sockets {
                shared.sockets.open(listener, apis.clone())?;
            }
        }
        let broker = match updates {
            Some(updates) => {
                let started = BrokerServer::start(&shared, &directories, broker_sockets, &client_addresses, updates);
                Some(match started.await {
                    Err(StartError::Stopped) => return Err(reason_to_stop(&io).await),
                    started => started?,
                })
            }
            None => None,
        };
        if let Some(http) = &mut http {
            http.note_start(&shared, broker.as_ref().map(BrokerServer::lifecycle));
        }
        shared.open_audit_topic();
        shared.audit.note_start();
        Ok(Self {
            io,
            id: config.node_id(),
            quorum: shared.quorum,
            metadata: shared.metadata,
            broker,
            client_addresses,
            audit: shared.audit,
            http,
        })
    }

    /// Where clients connect, by listener; with the ports that were chosen where 0 was asked for. Empty on a node that
    /// is a controller only.
    pub fn client_addresses(&self) -> &[(String, SocketAddr)] {
        &self.client_addresses
    }

    /// Where a browser finds the console, with the ports that were chosen where 0 was asked for.
    pub fn console_urls(&self) -> &[String] {
        self.http.as_ref().map_or(&[], HttpServer::console_urls)
    }

    /// The newest metadata that this node has.
    pub fn metadata(&self) -> &MetadataCache {
        &self.metadata
    }

    /// Ends when the node can no longer run.
    pub async fn failed(&self) -> Fatal {
        self.io.tasks.fatal().await
    }

    /// Stops in the reverse order of the start and leaves the log directories marked as clean.
    pub async fn stop(self) {
        self.leave().await;
        self.close().await;
    }

    /// Waits for the other nodes: until the cluster does without this broker, and other brokers without this controller.
    /// Dropped before its end, it leaves them to find out by themselves.
    pub async fn leave(&self) {
        self.audit.note_stop();
        if let Some(broker) = &self.broker {
            broker.leave().await;
        }
        self.release_brokers().await;
    }

    /// When everything is stopped at once, brokers ask the controller for leave that is about to go itself. If there is no
    /// other, it answers them first: they would wait for minutes.
    async fn release_brokers(&self) {
        let quorum = self.quorum.watch().borrow().clone();
        if !quorum.is_leader || quorum.voters.len() > 1 {
            return;
        }
        // A broker may know that it is unfenced before this node's own image does.
        let is_current = |published: &PublishedImage| published.last_offset + 1 >= quorum.end.offset;
        let _ = time::timeout(IMAGE_WAIT_MAX, self.metadata.until(is_current)).await;
        let are_others = |published: &PublishedImage, settled: fn(&BrokerRegistration) -> bool| {
            let mut brokers = published.image.cluster.brokers.values();
            brokers.all(|broker| broker.id == self.id || broker.is_fenced || settled(broker))
        };
        if are_others(&self.metadata.load(), |_| false) {
            return;
        }
        let until = |settled| self.metadata.until(move |published| are_others(published, settled));
        // Those that run on are not waited for long.
        let _ = time::timeout(LEAVE_REQUEST_WAIT, until(|broker| broker.in_controlled_shutdown)).await;
        let _ = time::timeout(LEAVE_WAIT_MAX, until(|broker| !broker.in_controlled_shutdown)).await;
        // What is written is about to be answered.
        time::sleep(LAST_ANSWER_WAIT).await;
    }

    /// Stops what runs on this node, and waits for no other but for the quorum's next leader, a moment.
    pub async fn close(self) {
        self.quorum.hand_over().await;
        self.io.tasks.shutdown(STOP_TIMEOUT).await;
        if let Some(broker) = &self.broker {
            broker.close().await;
        }
    }
}

/// The error of the task whose end has stopped the start; it is known a moment after what the task had was dropped.
async fn reason_to_stop(io: &Io) -> StartError {
    match time::timeout(FATAL_WAIT, io.tasks.fatal()).await {
        Ok(fatal) => StartError::Failed(fatal.reason),
        Err(_) => StartError::Stopped,
    }
}

/// What this version cannot run is refused before anything is touched.
fn check_supported(config: &NodeConfig) -> Result<(), StartError> {
    Authorization::configured(config)?;
    // Consumers of what was moved there would be told that it is gone, and go on behind it.
    if config.is_broker() && config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) {
        return Err(StartError::RemoteStorage);
    }
    Ok(())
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

fn addresses(sockets: &[BoundListener]) -> Result<Vec<(String, SocketAddr)>, StartError> {
    let address = |socket: &BoundListener| Ok((socket.name().to_owned(), socket.local_addr()?));
    sockets.iter().map(address).collect()
}

/// Until the image has all of the log; it never will if the disk is full.
const IMAGE_WAIT_MAX: Duration = Duration::from_secs(2);
/// Within it brokers that stop at the same time have asked for leave.
const LEAVE_REQUEST_WAIT: Duration = Duration::from_secs(2);
/// Until they have it.
const LEAVE_WAIT_MAX: Duration = Duration::from_secs(5);
const LAST_ANSWER_WAIT: Duration = Duration::from_millis(50);
const FATAL_WAIT: Duration = Duration::from_secs(1);
/// All tasks together get this long before they are dropped.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
