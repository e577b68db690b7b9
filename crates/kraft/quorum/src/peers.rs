//! Sends requests to the other quorum nodes, over one lazily opened connection each.
//!
//! When a new request supersedes one in flight, the connection is closed, so that no request waits behind a delayed Fetch.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_client::{ClientError, Connection, ConnectionConfig, PeerCheck};
use klamm_io::{Io, LogRateLimiter, TaskHandle, TaskKind, Tasks, time};
use klamm_raft::message::{Failure, Request, Response};
use klamm_raft::{CorrelationId, Endpoint, Event, Peer};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tracing::{debug, warn};

use crate::config::QuorumConfig;
use crate::crash_check::CloseTimes;
use crate::error::QuorumError;
use crate::leader_check::{LeaderCheckError, check_leader};
use crate::metadata_log::MetadataLog;
use crate::metrics::channel_counters;
use crate::status::QuorumStatus;
use crate::wire::{self, Sender};

pub(crate) struct Peers {
    scope: Tasks,
    client: Arc<PeerClient>,
    responses: mpsc::Sender<PeerResponse>,
    peers: BTreeMap<Peer, PeerConnection>,
}

/// The state that all requests share.
struct PeerClient {
    io: Io,
    config: ConnectionConfig,
    sender: Sender,
    log: Arc<Mutex<MetadataLog>>,
    rejection_log: LogRateLimiter,
    close_times: CloseTimes,
}

struct OpenConnection {
    connection: Connection,
    /// Whether the other node has passed [`check_leader`].
    is_checked: bool,
}

/// The connection to one node, and the task that uses it.
struct PeerConnection {
    endpoint: Endpoint,
    task: TaskHandle,
    /// The idle connection, or `None` while a request is in flight.
    connection: Arc<Mutex<Option<OpenConnection>>>,
}

/// The result of a request.
pub(crate) struct PeerResponse {
    pub(crate) event: Event,
    /// The contacted node and whether it was reachable, or `None` if the node's ID or reachability is unknown.
    pub(crate) reachability: Option<(NodeId, bool)>,
    /// A description, for operators, of the problem with the contacted node.
    pub(crate) peer_error: Option<String>,
    pub(crate) payload: Payload,
    /// The error of a failed [`check_leader`], with the leader's epoch.
    pub(crate) fatal: Option<(LeaderEpoch, Box<QuorumError>)>,
}

/// The log or snapshot bytes that came with another node's response.
#[derive(Debug)]
pub(crate) enum Payload {
    Empty,
    Batches(Vec<Bytes>),
    Chunk(Bytes),
}

impl Peers {
    pub(crate) fn new(
        io: &Io,
        scope: &Tasks,
        config: &QuorumConfig,
        log: Arc<Mutex<MetadataLog>>,
        status: &QuorumStatus,
    ) -> (Self, mpsc::Receiver<PeerResponse>) {
        let (responses_in, responses) = mpsc::channel(RESPONSES_MAX);
        io.metrics.queue("quorum-responses", &responses_in);
        let raft = &config.raft;
        let timeout = Duration::from_millis(raft.timeouts.request_timeout_ms.max(1));
        let client = PeerClient {
            io: io.clone(),
            config: ConnectionConfig {
                client_id: format!("raft-client-{}", raft.local.key.id),
                connect_timeout: timeout,
                request_timeout: timeout,
                dead_peer_timeout: config.dead_peer_timeout,
                security: config.security.clone(),
                peer_check: PeerCheck::Address,
                counters: Some(channel_counters(&io.metrics)),
                ..ConnectionConfig::default()
            },
            sender: Sender {
                cluster_id: raft.cluster_id.clone(),
                listener: raft.listener.clone(),
                combined_consent: status.combined_consent.clone(),
            },
            log,
            rejection_log: LogRateLimiter::new(),
            close_times: status.close_times.clone(),
        };
        let peers = Self {
            scope: scope.clone(),
            client: Arc::new(client),
            responses: responses_in,
            peers: BTreeMap::new(),
        };
        (peers, responses)
    }

    pub(crate) fn send(&mut self, to: Peer, endpoint: Endpoint, correlation_id: CorrelationId, request: Request) {
        let previous = self.peers.remove(&to);
        let idle = previous.as_ref().and_then(|slot| {
            let connection = slot.connection.lock().take();
            connection.filter(|_| slot.endpoint == endpoint)
        });
        if let Some(slot) = previous.filter(|_| idle.is_none()) {
            slot.task.abort();
        }
        let connection = Arc::new(Mutex::new(None));
        let client = self.client.clone();
        let responses = self.responses.clone();
        let slot = connection.clone();
        let address = endpoint.clone();
        let task = async move {
            let open = idle.filter(|open| !open.connection.is_closed());
            let mut fatal = None;
            let outcome = client.send(open, to, &address, &request, &mut fatal).await;
            let reachability = is_reachable(&outcome).and_then(|is_reachable| match to {
                Peer::Node(id) => Some((id, is_reachable)),
                _ => None,
            });
            let peer_error = outcome
                .as_ref()
                .err()
                .and_then(|error| describe_error(error, &address, &client.sender.cluster_id));
            if outcome.as_ref().is_err_and(is_rejection) {
                // Log the rejection here, because the quorum status reports the problem only while there is no leader.
                if client.rejection_log.is_due(client.io.clock.monotonic()) {
                    warn!(
                        reason = peer_error,
                        "authentication or authorization with a quorum node failed"
                    );
                }
                time::sleep(REJECTION_BACKOFF.min(client.config.request_timeout / 4)).await;
            }
            let (result, payload) = match outcome {
                Ok((connection, response, payload)) => {
                    *slot.lock() = Some(connection);
                    (Ok(response), payload)
                }
                Err(error) => {
                    debug!(host = address.host, port = address.port, %error, "a request to a quorum node failed");
                    (Err(classify_error(&error)), Payload::Empty)
                }
            };
            let event = Event::Response {
                from: to,
                correlation_id,
                result,
            };
            let response = PeerResponse {
                event,
                reachability,
                peer_error,
                payload,
                fatal,
            };
            // Ignore a send error, because the quorum task may have exited.
            let _ = responses.send(response).await;
        };
        let task = self.scope.spawn(TaskKind::Client, task);
        let slot = PeerConnection {
            endpoint,
            task,
            connection,
        };
        self.peers.insert(to, slot);
    }
}

impl PeerClient {
    fn config_for(&self, peer: Peer) -> ConnectionConfig {
        let mut config = self.config.clone();
        if let Peer::Node(id) = peer {
            config.close_time = Some(self.close_times.of(&self.io, id));
        }
        config
    }

    /// Sends a request. If the response comes from a leader that this node must not follow, fails and sets `fatal`.
    async fn send(
        &self,
        open: Option<OpenConnection>,
        to: Peer,
        endpoint: &Endpoint,
        request: &Request,
        fatal: &mut Option<(LeaderEpoch, Box<QuorumError>)>,
    ) -> Result<(OpenConnection, Response, Payload), ClientError> {
        let mut open = match open {
            Some(open) => open,
            None => OpenConnection {
                connection: Connection::open(&self.io, &endpoint.host, endpoint.port, self.config_for(to)).await?,
                is_checked: false,
            },
        };
        let (response, payload) = wire::send(&open.connection, &self.sender, request).await?;
        if let (Request::Fetch(fetch), Response::Fetch { common, .. }) = (request, &response)
            && common.error == ErrorCode::NONE
            && !open.is_checked
        {
            match check_leader(&self.io, &self.log, &open.connection, &self.sender, fetch.epoch).await {
                Ok(()) => open.is_checked = true,
                Err(LeaderCheckError::Request(error)) => return Err(error),
                Err(LeaderCheckError::Fatal(error)) => {
                    *fatal = Some((fetch.epoch, Box::new(error)));
                    return Err(ClientError::Closed);
                }
            }
        }
        Ok((open, response, payload))
    }
}

fn is_reachable<T>(outcome: &Result<T, ClientError>) -> Option<bool> {
    match outcome {
        Ok(_) => Some(true),
        Err(ClientError::Connect { error, .. }) if error.kind() == ErrorKind::ConnectionRefused => Some(false),
        Err(_) => None,
    }
}

/// Returns whether the error is an authentication or authorization failure, which a retry will not fix.
fn is_rejection(error: &ClientError) -> bool {
    error.is_authentication_failure() || error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED)
}

/// Describes what an operator must fix before this node can join the quorum. Returns `None` for benign errors, such as
/// a response from a non-leader.
fn describe_error(error: &ClientError, address: &Endpoint, cluster_id: &str) -> Option<String> {
    let address = klamm_client::Endpoint::new(&address.host, address.port);
    match error {
        ClientError::Connect { error, .. } | ClientError::UnknownHost { error, .. } => {
            Some(format!("{address}: {error}"))
        }
        ClientError::Code {
            code: ErrorCode::INCONSISTENT_CLUSTER_ID,
            ..
        } => Some(format!(
            "{address} belongs to another cluster than this node, whose log directories were formatted for {cluster_id}"
        )),
        ClientError::Code {
            code: ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
            ..
        } => Some(format!(
            "{address} denies access: this node's principal needs ClusterAction on the cluster, from an ACL or from super.users \
             on the controllers"
        )),
        ClientError::UnsupportedVersion { .. } => Some(format!("{address} is not a controller listener")),
        ClientError::Code { .. } | ClientError::Closed => None,
        ClientError::Handshake { .. } | ClientError::Disconnected { .. } => Some(error.to_string()),
        error => Some(format!("{address}: {error}")),
    }
}

/// Classifies an error for Raft, which mainly needs to know whether the node is reachable.
fn classify_error(error: &ClientError) -> Failure {
    match error {
        ClientError::Connect { .. }
        | ClientError::UnknownHost { .. }
        | ClientError::Disconnected { .. }
        | ClientError::Closed => Failure::Disconnected,
        ClientError::UnsupportedVersion { .. } => Failure::Rejected(ErrorCode::UNSUPPORTED_VERSION),
        ClientError::Code { code, .. } => Failure::Rejected(*code),
        _ => Failure::NoResponse,
    }
}

/// Capacity of the response queue; senders wait when it is full.
const RESPONSES_MAX: usize = 64;
/// The backoff after another node rejects this node's authentication or authorization. Without the backoff, Raft would
/// retry fifty times a second, and each retry costs the other node a handshake and a log line.
const REJECTION_BACKOFF: Duration = Duration::from_millis(500);
