//! The cluster client: bootstrap servers, known nodes, one connection per node, and the current controller.
//!
//! With bootstrap *brokers*, nodes are discovered through Metadata. With bootstrap *controllers*, they are discovered through
//! DescribeCluster (KIP-919) and all requests go to controllers. The metadata is refreshed on demand and when a node fails.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Backoff, BoxFuture, Io, time};
use klamm_protocol::Request;
use klamm_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use klamm_protocol::messages::metadata_request::MetadataRequest;
use klamm_protocol::messages::metadata_response::MetadataResponse;
use klamm_types::ErrorCode;
use parking_lot::Mutex;

use crate::outage::{OutageCallback, OutageMonitor};
use crate::retry::Retry;
use crate::{
    ClientError, ClusterView, Connection, ConnectionConfig, RefusalDeadline, UnknownView, open_with_retries, requests,
};

/// The bootstrap servers, timeouts and retry settings of a client.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    pub bootstrap: Vec<Endpoint>,
    pub kind: EndpointKind,
    pub connection: ConnectionConfig,
    /// The timeout for a whole call, including retries (`default.api.timeout.ms`).
    pub call_timeout: Duration,
    pub retry_backoff: Duration,
    pub retry_backoff_max: Duration,
    /// A callback that reports an unreachable cluster while the client keeps retrying.
    pub on_outage: Option<OutageCallback>,
    /// Whether a call fails immediately if the client has no SASL settings and the listener requires SASL.
    pub detects_missing_sasl: bool,
    /// The number of retries of a failed authentication. A client with retries also opens one connection per node at a time.
    pub authentication_retries: u32,
    /// Without a deadline, refused connections are retried until the call timeout, as in Kafka.
    pub refusal_deadline: Option<RefusalDeadline>,
}

/// Whether the bootstrap servers are brokers or controllers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointKind {
    Brokers,
    Controllers,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
}

/// A broker or controller of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterNode {
    pub id: i32,
    pub endpoint: Endpoint,
    pub rack: Option<String>,
}

/// The destination of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// Any node that can be reached.
    Any,
    Node(i32),
    /// The active controller. A client that was bootstrapped with brokers sends the request to any reachable broker, which
    /// forwards it. The broker that Metadata reports as the controller is a random choice, and may have stopped.
    Controller,
}

/// A handle to the cluster. Clones share connections.
#[derive(Clone, Debug)]
pub struct Client(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    io: Io,
    config: ClientConfig,
    state: Mutex<ClusterState>,
    outage_monitor: OutageMonitor,
    /// The only broker that receives the requests for [`Target::Any`] and [`Target::Controller`], if there is one.
    pinned: Option<ClusterNode>,
}

#[derive(Debug, Default)]
struct ClusterState {
    nodes: BTreeMap<i32, ClusterNode>,
    controller: Option<i32>,
    connections: BTreeMap<Endpoint, Connection>,
    /// The locks that serialize the attempts to connect to each node.
    connecting: BTreeMap<Endpoint, Arc<tokio::sync::Mutex<()>>>,
    /// Whether any connection has ever succeeded.
    has_connected: bool,
    /// Whether a broker has failed to forward a request. Controller requests then go to the broker that Metadata reports
    /// as the controller, until a connection fails.
    has_forwarding_failed: bool,
}

impl ClusterState {
    fn clear_nodes(&mut self) {
        self.nodes.clear();
        self.controller = None;
        self.has_forwarding_failed = false;
    }
}

impl ClientConfig {
    pub fn new(bootstrap: Vec<Endpoint>, kind: EndpointKind) -> Self {
        Self {
            bootstrap,
            kind,
            connection: ConnectionConfig::default(),
            call_timeout: Duration::from_secs(60),
            retry_backoff: Duration::from_millis(100),
            retry_backoff_max: Duration::from_secs(1),
            on_outage: None,
            detects_missing_sasl: false,
            authentication_retries: 0,
            refusal_deadline: None,
        }
    }
}

impl Endpoint {
    pub fn new(host: &str, port: u16) -> Self {
        Self {
            host: host.to_owned(),
            port,
        }
    }

    /// Parses `host:port`. An IPv6 address is enclosed in brackets. As in Kafka, a prefix such as `PLAINTEXT://` is ignored.
    pub fn parse(text: &str) -> Result<Self, ClientError> {
        let invalid = || ClientError::InvalidEndpoint(text.to_owned());
        let address = text.split_once("://").map_or(text, |(_, address)| address);
        let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
        let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
        if host.is_empty() {
            return Err(invalid());
        }
        Ok(Self::new(host, port.parse().map_err(|_| invalid())?))
    }

    /// Parses a comma-separated list of `host:port`.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, ClientError> {
        text.split(',')
            .map(str::trim)
            .filter(|t| !t.is_empty())
            .map(Self::parse)
            .collect()
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl Client {
    /// Creates a client. Connections are opened on demand.
    pub fn new(io: Io, config: ClientConfig) -> Self {
        Self::with_pinned_broker(io, config, None)
    }

    pub(crate) fn with_pinned_broker(io: Io, config: ClientConfig, pinned: Option<ClusterNode>) -> Self {
        Self(Arc::new(Shared {
            io,
            outage_monitor: OutageMonitor::new(config.on_outage),
            config,
            state: Mutex::default(),
            pinned,
        }))
    }

    /// Finds a broker whose metadata contains everything that was committed before this call. The view has its own
    /// connections. One search takes at most the request timeout, and is repeated until the call timeout.
    pub fn current_view(&self) -> BoxFuture<'_, Result<ClusterView, UnknownView>> {
        Box::pin(ClusterView::find(self))
    }

    pub fn io(&self) -> &Io {
        &self.0.io
    }

    pub fn config(&self) -> &ClientConfig {
        &self.0.config
    }

    pub fn backoff(&self) -> Backoff {
        Backoff::new(&self.0.io, self.0.config.retry_backoff, self.0.config.retry_backoff_max)
    }

    /// Sends a request once, without retries. The caller must check the error codes in the response.
    pub async fn send_once<R: Request>(&self, target: Target, request: &R) -> Result<R::Response, ClientError> {
        self.connection(target).await?.send(request).await
    }

    /// Sends a request, retrying until it gets a response or the call times out. `error_code` extracts the error code of a
    /// response, and a retriable code causes a retry.
    pub async fn send<R: Request>(
        &self,
        target: Target,
        request: &R,
        error_code: impl Fn(&R::Response) -> ErrorCode,
    ) -> Result<R::Response, ClientError> {
        self.retry()
            .until_response(|| self.send_once(target, request), error_code)
            .await
    }

    /// Returns the retry state for a new call, whose timeout starts now.
    pub fn retry(&self) -> Retry {
        Retry::new(self.clone())
    }

    /// Invalidates the part of the cached metadata that is stale according to `error`. It is called before a retry.
    pub(crate) fn invalidate_metadata(&self, error: &ClientError) {
        match error {
            ClientError::Code {
                code: ErrorCode::NOT_CONTROLLER,
                ..
            } => {
                let mut state = self.0.state.lock();
                state.controller = None;
                state.has_forwarding_failed = true;
            }
            ClientError::Code {
                code: ErrorCode::REQUEST_TIMED_OUT,
                ..
            } => self.0.state.lock().has_forwarding_failed = true,
            ClientError::Code { .. } => {}
            // An unresponsive node may have a new address, so refresh all nodes.
            _ => self.0.state.lock().clear_nodes(),
        }
    }

    /// Fetches the metadata of the named topics, or of all topics if `topics` is `None`. Also refreshes the known nodes.
    pub async fn metadata(&self, topics: Option<&[String]>) -> Result<MetadataResponse, ClientError> {
        let request = requests::metadata(topics, false);
        self.send_metadata_request(&request).await
    }

    /// Like [`Client::metadata`], with a request built by the caller.
    pub async fn send_metadata_request(&self, request: &MetadataRequest) -> Result<MetadataResponse, ClientError> {
        let response = self.send(Target::Any, request, |_| ErrorCode::NONE).await?;
        self.update_brokers(&response);
        Ok(response)
    }

    /// Fetches the current nodes of the cluster.
    pub async fn nodes(&self) -> Result<Vec<ClusterNode>, ClientError> {
        let mut retry = self.retry();
        while let Err(error) = self.refresh_nodes().await {
            retry.backoff_after(error).await?;
        }
        Ok(self.0.state.lock().nodes.values().cloned().collect())
    }

    /// Refreshes the nodes and the controller, without retries.
    async fn refresh_nodes(&self) -> Result<(), ClientError> {
        match self.0.config.kind {
            EndpointKind::Brokers => {
                let request = MetadataRequest {
                    topics: Some(Vec::new()),
                    ..MetadataRequest::default()
                };
                let connection = self.connection(Target::Any).await?;
                let response = connection.send(&request).await?;
                self.update_brokers(&response);
            }
            EndpointKind::Controllers => {
                let request = DescribeClusterRequest {
                    endpoint_type: CONTROLLER_ENDPOINT_TYPE,
                    ..DescribeClusterRequest::default()
                };
                let connection = self.connection(Target::Any).await?;
                let response = connection.send(&request).await?;
                ClientError::check(response.error_code, response.error_message.as_deref())?;
                let nodes = response.brokers.iter().map(|node| ClusterNode {
                    id: node.broker_id,
                    endpoint: Endpoint::new(&node.host, node.port as u16),
                    rack: node.rack.clone(),
                });
                self.update_nodes(nodes, response.controller_id);
            }
        }
        Ok(())
    }

    fn update_brokers(&self, response: &MetadataResponse) {
        let nodes = response.brokers.iter().map(|broker| ClusterNode {
            id: broker.node_id,
            endpoint: Endpoint::new(&broker.host, broker.port as u16),
            rack: broker.rack.clone(),
        });
        self.update_nodes(nodes, response.controller_id);
    }

    fn update_nodes(&self, nodes: impl Iterator<Item = ClusterNode>, controller: i32) {
        let mut state = self.0.state.lock();
        state.nodes = nodes.map(|node| (node.id, node)).collect();
        state.controller = (controller >= 0).then_some(controller);
    }

    /// Returns a connection to `target`, opening one if needed.
    pub fn connection(&self, target: Target) -> BoxFuture<'_, Result<Connection, ClientError>> {
        Box::pin(self.find_connection(target))
    }

    async fn find_connection(&self, target: Target) -> Result<Connection, ClientError> {
        if let Some(pinned) = &self.0.pinned
            && !matches!(target, Target::Node(id) if id != pinned.id)
        {
            return self.open_connection(&pinned.endpoint).await;
        }
        let node = match target {
            Target::Any => return self.any_connection().await,
            Target::Controller if self.forwards_through_any_broker() => return Box::pin(self.any_connection()).await,
            Target::Node(id) => id,
            Target::Controller => match self.known_controller() {
                Some(id) => id,
                None => {
                    self.refresh_nodes().await?;
                    // No controller is known during an election. Return the same error as for an unknown node.
                    self.known_controller().ok_or(ClientError::UnknownNode(-1))?
                }
            },
        };
        let endpoint_of = |state: &ClusterState| state.nodes.get(&node).map(|n| n.endpoint.clone());
        let endpoint = endpoint_of(&self.0.state.lock());
        let endpoint = match endpoint {
            Some(endpoint) => endpoint,
            None => {
                self.refresh_nodes().await?;
                endpoint_of(&self.0.state.lock()).ok_or(ClientError::UnknownNode(node))?
            }
        };
        self.open_connection(&endpoint).await
    }

    fn forwards_through_any_broker(&self) -> bool {
        self.0.config.kind == EndpointKind::Brokers && !self.0.state.lock().has_forwarding_failed
    }

    fn known_controller(&self) -> Option<i32> {
        let state = self.0.state.lock();
        state.controller.filter(|id| state.nodes.contains_key(id))
    }

    /// Returns a connection to any node, trying open connections first, then known nodes, then the bootstrap servers.
    /// Because a hung server accepts connections but never responds, the client waits the full timeout for a server only
    /// after it has tried all other servers.
    async fn any_connection(&self) -> Result<Connection, ClientError> {
        let (existing, mut candidates) = {
            let mut state = self.0.state.lock();
            state.connections.retain(|_, connection| !connection.is_closed());
            let nodes: Vec<Endpoint> = state.nodes.values().map(|n| n.endpoint.clone()).collect();
            (state.connections.values().next().cloned(), nodes)
        };
        if let Some(connection) = existing {
            return Ok(connection);
        }
        for server in &self.0.config.bootstrap {
            if !candidates.contains(server) {
                candidates.push(server.clone());
            }
        }
        let mut are_all_unresolved = !self.0.state.lock().has_connected && !candidates.is_empty();
        let mut are_all_refused = !candidates.is_empty();
        let mut failure = ClientError::Timeout("no bootstrap server is configured".to_owned());
        let is_only_candidate = candidates.len() == 1;
        let mut attempts: VecDeque<(Endpoint, bool)> = candidates
            .into_iter()
            .map(|server| (server, is_only_candidate))
            .collect();
        while let Some((endpoint, is_last_attempt)) = attempts.pop_front() {
            // Box the future, so that the future of every client call does not contain two inline copies of it.
            let connecting = Box::pin(self.open_connection(&endpoint));
            let result = if is_last_attempt {
                connecting.await
            } else {
                match time::timeout(UNRESPONSIVE_SERVER_TIMEOUT, connecting).await {
                    Ok(result) => result,
                    Err(_) => {
                        attempts.push_back((endpoint, true));
                        continue;
                    }
                }
            };
            match result {
                Ok(connection) => return Ok(connection),
                Err(error) => {
                    are_all_unresolved &= matches!(error, ClientError::UnknownHost { .. });
                    are_all_refused &= error.is_connection_refused();
                    failure = error;
                }
            }
        }
        let now = self.0.io.clock.monotonic();
        let deadline = self.0.config.refusal_deadline.as_ref();
        if are_all_refused && deadline.is_some_and(|deadline| deadline.has_expired(now)) {
            let servers = Vec::from_iter(self.0.config.bootstrap.iter().map(Endpoint::to_string));
            return Err(ClientError::NoListener(servers.join(",")));
        }
        // Like Kafka's clients, a new client fails immediately if none of the bootstrap host names resolves, because the
        // names may be misspelled.
        Err(if are_all_unresolved {
            ClientError::NoResolvableServer
        } else {
            failure
        })
    }

    /// Waits for another task's attempt to connect. The wait is limited, so that attempts on a silent node do not add up.
    async fn wait_for_turn(&self, endpoint: &Endpoint) -> Option<tokio::sync::OwnedMutexGuard<()>> {
        if self.0.config.authentication_retries == 0 {
            return None;
        }
        let turn = self
            .0
            .state
            .lock()
            .connecting
            .entry(endpoint.clone())
            .or_default()
            .clone();
        Box::pin(time::timeout(
            self.0.config.connection.connect_timeout,
            turn.lock_owned(),
        ))
        .await
        .ok()
    }

    async fn open_connection(&self, endpoint: &Endpoint) -> Result<Connection, ClientError> {
        let _turn = self.wait_for_turn(endpoint).await;
        let existing = self
            .0
            .state
            .lock()
            .connections
            .get(endpoint)
            .filter(|c| !c.is_closed())
            .cloned();
        if let Some(connection) = existing {
            return Ok(connection);
        }
        let config = &self.0.config;
        let io = &self.0.io;
        let connecting = Box::pin(open_with_retries(
            io,
            endpoint,
            &config.connection,
            config.authentication_retries,
        ));
        let connection = self.0.outage_monitor.watch(io, endpoint, connecting).await?;
        let mut state = self.0.state.lock();
        state.has_connected = true;
        if let Some(deadline) = &config.refusal_deadline {
            deadline.cancel();
        }
        // If another task connected first, use that task's connection and close the connection that was just opened.
        let cached = state
            .connections
            .entry(endpoint.clone())
            .or_insert_with(|| connection.clone());
        if cached.is_closed() {
            *cached = connection;
        }
        Ok(cached.clone())
    }
}

/// The time to wait for an unresponsive server before trying the next server, if there is another server to try.
const UNRESPONSIVE_SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// The value of Kafka's `EndpointType.CONTROLLER`, which makes DescribeCluster list controllers.
pub(crate) const CONTROLLER_ENDPOINT_TYPE: i8 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_parsed() {
        let check = |text: &str, expected: Option<(&str, u16)>| {
            let parsed = Endpoint::parse(text).ok();
            assert_eq!(parsed, expected.map(|(host, port)| Endpoint::new(host, port)), "{text}");
        };
        check("localhost:9092", Some(("localhost", 9092)));
        check("[::1]:9092", Some(("::1", 9092)));
        check("PLAINTEXT://localhost:9092", Some(("localhost", 9092)));
        check("SASL_SSL://[::1]:9092", Some(("::1", 9092)));
        check("PLAINTEXT://:9092", None);
        check("localhost", None);
        check(":1", None);
        check("a:b", None);
        assert_eq!(Endpoint::parse_list("a:1, b:2,").unwrap().len(), 2);
        assert_eq!(Endpoint::new("::1", 1).to_string(), "[::1]:1");
    }
}
