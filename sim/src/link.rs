//! A client's connections to the cluster. Routes each request to the partition leader or coordinator like a real
//! client. Connections are opened on demand and dropped after any failure; requests are never retried.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_builders::requests;
use klamm_client::{ClientError, Connection, ConnectionConfig};
use klamm_io::Io;
use klamm_protocol::Request;
use klamm_protocol::messages::metadata_response::MetadataResponse;
use klamm_types::{ErrorCode, NodeId, Uuid};

use crate::history::History;
use crate::swarm::{Member, Swarm};

/// The destination of a request.
#[derive(Clone, Copy, Debug)]
pub enum Route<'a> {
    /// Any broker. Brokers forward controller requests.
    Any,
    Node(NodeId),
    Leader(Uuid, i32),
    /// The coordinator of this group.
    Coordinator(&'a str),
    /// The coordinator of this transactional ID.
    TransactionCoordinator(&'a str),
}

/// The key type of a FindCoordinator request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyType {
    Group = 0,
    Transaction = 1,
}

#[derive(Clone, Debug)]
pub struct Link {
    io: Io,
    name: Arc<str>,
    config: ConnectionConfig,
    members: Vec<Member>,
    connections: BTreeMap<NodeId, Connection>,
    leaders: BTreeMap<(Uuid, i32), NodeId>,
    /// The cached coordinators of groups and transactional IDs.
    coordinators: BTreeMap<(KeyType, String), NodeId>,
    /// The node that sent the last response.
    last_responder: NodeId,
}

impl Link {
    pub fn new(swarm: &Swarm, io: Io, client_id: &str) -> Self {
        Self {
            io,
            name: client_id.into(),
            config: ConnectionConfig {
                client_id: client_id.to_owned(),
                connect_timeout: CONNECT_TIMEOUT,
                request_timeout: REQUEST_TIMEOUT,
                ..ConnectionConfig::default()
            },
            members: swarm.brokers().cloned().collect(),
            connections: BTreeMap::new(),
            leaders: BTreeMap::new(),
            coordinators: BTreeMap::new(),
            last_responder: NodeId::NONE,
        }
    }

    /// Returns a link that shares the open connections, for a concurrent request. The history treats it as another client.
    pub fn fork(&self, number: u64) -> Self {
        Self {
            name: format!("{}/{number}", self.name).into(),
            ..self.clone()
        }
    }

    pub fn io(&self) -> &Io {
        &self.io
    }

    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns the node that sent the last response. The leader cache cannot provide this, because a request goes to an
    /// arbitrary node while the leader is unknown.
    pub fn last_responder(&self) -> NodeId {
        self.last_responder
    }

    /// Returns the current connection to `node`, which may be closed.
    pub fn connection(&self, node: NodeId) -> Option<Connection> {
        self.connections.get(&node).cloned()
    }

    /// Sends a request once, using the highest common version up to `version_max`.
    pub async fn call<R: Request>(
        &mut self,
        to: Route<'_>,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        let node = self.find(to).await?;
        self.send(node, request, version_max).await
    }

    /// Sends a request that has no response.
    pub async fn send_unanswered<R: Request>(&mut self, to: Route<'_>, request: &R) -> Result<(), ClientError> {
        let node = self.find(to).await?;
        let sent = self.open(node).await?.send_without_response(request).await;
        if sent.is_err() {
            self.disconnect(node);
        }
        sent
    }

    /// Invalidates the cached leaders or coordinators if `code` indicates that they are stale.
    pub fn handle_error(&mut self, code: ErrorCode) {
        match code {
            ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH | ErrorCode::UNKNOWN_TOPIC_ID => {
                self.leaders.clear();
            }
            ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE => self.coordinators.clear(),
            _ => {}
        }
    }

    /// Handles the error code of a response to `request`, and describes it unless it is `NONE`.
    pub fn check(&mut self, request: &str, code: i16) -> Result<(), String> {
        self.handle_error(ErrorCode(code));
        (code == 0)
            .then_some(())
            .ok_or_else(|| format!("{request}: {}", ErrorCode(code)))
    }

    /// Returns the cached leader of a partition, or an arbitrary node.
    pub fn known_leader(&self, topic: Uuid, partition: i32) -> NodeId {
        let known = self.leaders.get(&(topic, partition)).copied();
        known.unwrap_or(self.members[0].id)
    }

    /// Returns the leader of a partition, fetching metadata if needed. Returns an arbitrary node if there is no leader.
    pub async fn leader(&mut self, topic: Uuid, partition: i32) -> Result<NodeId, ClientError> {
        if !self.leaders.contains_key(&(topic, partition)) {
            let request = klamm_client::requests::metadata(None::<Vec<String>>, false);
            let response = self.call_any(&request).await?;
            self.cache_leaders(&response);
        }
        Ok(self.known_leader(topic, partition))
    }

    /// Looks up the coordinator of a group. The first lookup triggers the creation of `__consumer_offsets`.
    pub async fn find_coordinator(&mut self, group: &str) -> Option<NodeId> {
        self.find_coordinator_of(KeyType::Group, group).await
    }

    /// Returns whether the group's cached coordinator has been replaced. Responses from a replaced coordinator do not
    /// extend a member's session.
    pub fn has_former_coordinator(&self, group: &str, history: &History) -> bool {
        let known = self.coordinators.get(&(KeyType::Group, group.to_owned()));
        known.is_some_and(|node| history.has_lost_group(*node, group))
    }

    async fn find_coordinator_of(&mut self, key_type: KeyType, key: &str) -> Option<NodeId> {
        let request = requests::find_coordinator(key_type as i8, key);
        let response = self.call_any(&request).await.ok()?;
        let found = response.coordinators.first().filter(|found| found.error_code == 0)?;
        let node = NodeId(found.node_id);
        self.coordinators.insert((key_type, key.to_owned()), node);
        Some(node)
    }

    async fn coordinator(&mut self, key_type: KeyType, key: &str) -> NodeId {
        match self.coordinators.get(&(key_type, key.to_owned())) {
            Some(node) => *node,
            None => match self.find_coordinator_of(key_type, key).await {
                Some(node) => node,
                None => self.any(),
            },
        }
    }

    async fn find(&mut self, to: Route<'_>) -> Result<NodeId, ClientError> {
        match to {
            Route::Any => Ok(self.any()),
            Route::Node(node) => Ok(node),
            Route::Leader(topic, partition) => self.leader(topic, partition).await,
            Route::Coordinator(group) => Ok(self.coordinator(KeyType::Group, group).await),
            Route::TransactionCoordinator(id) => Ok(self.coordinator(KeyType::Transaction, id).await),
        }
    }

    /// Returns the first node with an open connection, or else the first broker.
    fn any(&self) -> NodeId {
        let open = self.connections.iter().find(|(_, connection)| !connection.is_closed());
        open.map_or(self.members[0].id, |(node, _)| *node)
    }

    async fn call_any<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        let node = self.any();
        self.send(node, request, NEWEST).await
    }

    async fn send<R: Request>(
        &mut self,
        node: NodeId,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        let connection = self.open(node).await?;
        let version = connection.negotiated_version::<R>()?.min(version_max);
        let response = connection.send_version(request, version).await;
        match response {
            Ok(_) => self.last_responder = node,
            Err(_) => self.disconnect(node),
        }
        response
    }

    /// Returns the open connection to `node`, connecting if necessary.
    pub async fn open(&mut self, node: NodeId) -> Result<Connection, ClientError> {
        if let Some(connection) = self.connections.get(&node).filter(|c| !c.is_closed()) {
            return Ok(connection.clone());
        }
        self.disconnect(node);
        let member = self.members.iter().find(|member| member.id == node);
        let member = member.ok_or(ClientError::UnknownNode(node.0))?;
        let connection = Connection::open(&self.io, &member.host, CLIENT_PORT, self.config.clone()).await?;
        self.connections.insert(node, connection.clone());
        Ok(connection)
    }

    /// Drops the connection to `node` and forgets its cached leader and coordinator roles, which may move to other nodes.
    fn disconnect(&mut self, node: NodeId) {
        self.connections.remove(&node);
        self.leaders.retain(|_, leader| *leader != node);
        self.coordinators.retain(|_, coordinator| *coordinator != node);
        // Use a different broker for the next `Route::Any` request.
        self.members.rotate_left(1);
    }

    fn cache_leaders(&mut self, response: &MetadataResponse) {
        for topic in &response.topics {
            for partition in topic.partitions.iter().filter(|partition| partition.leader_id >= 0) {
                let key = (topic.topic_id, partition.partition_index);
                self.leaders.insert(key, NodeId(partition.leader_id));
            }
        }
    }
}

/// Selects the highest version that both sides support.
pub const NEWEST: i16 = i16::MAX;
/// The client listener port of every broker.
pub const CLIENT_PORT: u16 = 9092;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
