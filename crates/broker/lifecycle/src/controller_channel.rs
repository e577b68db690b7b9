//! Sends requests to the active controller. A request waits for a leader and is retried on leader changes until it times out.
//!
//! The leader comes from the quorum status, so there is no discovery or polling: a leader change wakes all waiting
//! requests, including those sent to the previous leader. The exception is a node that cannot write metadata to its
//! disk. It learns of no new leader, so it tries the voters round-robin. The connection is opened on first use and
//! shared.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use klamm_client::{ClientError, Connection, ConnectionConfig, read_software_version, software_version_request};
use klamm_io::{Backoff, Io, Monotonic, time, watch};
use klamm_protocol::Request;
use klamm_quorum::QuorumStatus;
use klamm_raft::{Endpoint, LeaderAndEpoch};
use klamm_types::NodeId;
use parking_lot::Mutex;
use tracing::{debug, info};

/// The settings of a controller channel.
#[derive(Clone, Debug)]
pub struct ControllerChannelConfig {
    /// The channel's name in log messages: `forwarding`, `heartbeat`.
    pub name: &'static str,
    /// The first of `controller.listener.names`, which selects the voter endpoint to use.
    pub listener: String,
    /// The total timeout of a request, including retries.
    pub retry_timeout: Duration,
    /// The client id and the timeouts of one attempt.
    pub connection: ConnectionConfig,
}

/// A channel to the active controller. Clones share it.
#[derive(Clone, Debug)]
pub struct ControllerChannel(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    io: Io,
    config: ControllerChannelConfig,
    status: watch::Receiver<QuorumStatus>,
    connection: Mutex<Option<(Controller, Connection)>>,
    /// The round-robin position in the list of voters. The position advances past each voter that is not the active
    /// controller or does not respond.
    voter_index: AtomicUsize,
}

/// The address of the active controller.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Controller {
    id: NodeId,
    host: String,
    port: u16,
}

impl ControllerChannelConfig {
    /// Creates the configuration for node `id`. Each attempt is limited to `socket_timeout`.
    pub fn new(
        name: &'static str,
        id: NodeId,
        listener: &str,
        retry_timeout: Duration,
        socket_timeout: Duration,
    ) -> Self {
        let connection = ConnectionConfig {
            client_id: id.to_string(),
            request_timeout: socket_timeout.min(retry_timeout),
            ..ConnectionConfig::default()
        };
        Self {
            name,
            listener: listener.to_owned(),
            retry_timeout,
            connection,
        }
    }
}

impl ControllerChannel {
    /// Creates a channel without connecting. `status` identifies the leader.
    pub fn new(io: &Io, config: ControllerChannelConfig, status: watch::Receiver<QuorumStatus>) -> Self {
        Self(Arc::new(Shared {
            io: io.clone(),
            config,
            status,
            connection: Mutex::new(None),
            voter_index: AtomicUsize::new(0),
        }))
    }

    /// Sends a request until it gets a response for which `is_not_controller` is false. The request is resent if the
    /// connection breaks or the controller changes, so it may be handled twice, as in Kafka.
    pub async fn send<R: Request>(
        &self,
        request: &R,
        is_not_controller: impl Fn(&R::Response) -> bool,
    ) -> Result<R::Response, ClientError> {
        self.send_with_fallback(request, None, is_not_controller).await
    }

    /// Like [`Self::send`], for a request that is safe only with a Klamm controller's checks. Any other controller receives
    /// `fallback` instead, if there is one. Each attempt identifies the controller on the connection that then carries the
    /// request, so neither a failover nor a restart can redirect `request` to Kafka.
    pub(crate) async fn send_with_fallback<R: Request>(
        &self,
        request: &R,
        fallback: Option<&R>,
        is_not_controller: impl Fn(&R::Response) -> bool,
    ) -> Result<R::Response, ClientError> {
        let shared = &*self.0;
        let deadline = shared.io.clock.monotonic().plus(shared.config.retry_timeout);
        let mut status = shared.status.clone();
        let mut backoff = Backoff::new(&shared.io, RETRY_BACKOFF, RETRY_BACKOFF_MAX);
        let mut failure = None;
        loop {
            let voter_index = shared.voter_index.load(Ordering::Relaxed);
            let controller = shared.await_controller(&mut status, deadline).await?;
            let result = tokio::select! {
                biased;
                result = shared.try_send(&controller, request, fallback) => Some(result),
                () = shared.wait_until_replaced(&mut status, &controller) => None,
            };
            match result {
                Some(Ok(response)) if !is_not_controller(&response) => return Ok(response),
                Some(Ok(_)) => {
                    debug!(
                        channel = shared.config.name, id = %controller.id,
                        "the node is no longer the active controller; retrying"
                    )
                }
                Some(Err(error)) if !error.is_retriable() && !error.is_authentication_failure() => {
                    return Err(error);
                }
                Some(Err(error)) => {
                    debug!(
                        channel = shared.config.name, id = %controller.id, %error,
                        "the request to the controller failed; retrying"
                    );
                    failure = Some(error);
                }
                None => {
                    debug!(
                        channel = shared.config.name, id = %controller.id,
                        "the active controller changed; resending the request"
                    )
                }
            }
            shared.disconnect(&controller);
            shared.advance_voter_index(voter_index);
            if shared.io.clock.monotonic() >= deadline {
                return Err(timed_out(failure.as_ref()));
            }
            tokio::select! {
                biased;
                _ = status.changed() => {}
                () = backoff.wait() => {}
            }
        }
    }

    /// Waits until the active controller differs from `known`, then updates `known`.
    pub(crate) async fn wait_for_new_controller(&self, known: &mut LeaderAndEpoch) {
        let mut status = self.0.status.clone();
        let has_changed = |status: &QuorumStatus| status.leader.leader.is_some() && status.leader != *known;
        if status.wait_for(has_changed).await.is_err() {
            // The quorum task has exited, so the controller will not change again.
            std::future::pending::<()>().await;
        }
        *known = status.borrow().leader;
    }

    /// Makes the next request use a new connection, on which this node may authenticate as a different principal.
    pub(crate) fn reconnect(&self) {
        *self.0.connection.lock() = None;
    }

    /// See [`QuorumStatus::without_news_since`].
    pub(crate) fn metadata_stalled_since(&self) -> Option<Monotonic> {
        self.0.status.borrow().stale_since()
    }

    /// See [`QuorumStatus::has_disk_shortage`].
    pub(crate) fn has_disk_shortage(&self) -> bool {
        self.0.status.borrow().has_disk_shortage
    }

    /// Returns a message for operators that explains why no active controller is available, or `None` if a controller is
    /// available.
    pub(crate) fn reason_without_controller(&self) -> Option<String> {
        let status = self.0.status.borrow();
        let reason = status.no_leader_reason();
        let unreachable = status.leader.leader.filter(|_| self.0.controller(&status).is_none());
        reason.or_else(|| {
            let id = unreachable?;
            let listener = &self.0.config.listener;
            Some(format!(
                "the active controller {id} has no known endpoint for listener {listener}, the first entry of this \
                 node's controller.listener.names"
            ))
        })
    }

    /// Returns the active controller's version range for each API key, or `None` if no connection to it is open.
    pub fn controller_versions(&self) -> Option<BTreeMap<i16, (i16, i16)>> {
        let shared = &*self.0;
        let active = shared.controller(&shared.status.borrow())?;
        let (to, connection) = shared.connection.lock().clone()?;
        (to == active && !connection.is_closed()).then(|| connection.versions().clone())
    }
}

impl Shared {
    async fn await_controller(
        &self,
        status: &mut watch::Receiver<QuorumStatus>,
        deadline: Monotonic,
    ) -> Result<Controller, ClientError> {
        loop {
            if let Some(controller) = self.controller(&status.borrow_and_update()) {
                return Ok(controller);
            }
            let changed = tokio::select! {
                biased;
                changed = status.changed() => changed,
                () = time::sleep_until(&*self.io.clock, deadline) => {
                    let reason = self.status.borrow().no_leader_reason();
                    return Err(reason.map_or_else(|| timed_out(None), ClientError::Timeout));
                }
            };
            // The quorum task has exited: this node is stopping.
            changed.map_err(|_| ClientError::Closed)?;
        }
    }

    fn controller(&self, status: &QuorumStatus) -> Option<Controller> {
        let id = status.leader.leader;
        let leader = id.and_then(|id| self.controller_at(id, &status.leader_endpoints));
        if status.disk_blocked_since.is_none() {
            return leader;
        }
        let others = status.voters.iter().filter(|voter| Some(voter.key.id) != id);
        let others = others.filter_map(|voter| self.controller_at(voter.key.id, &voter.endpoints));
        let mut all: Vec<Controller> = leader.into_iter().chain(others).collect();
        let voter_index = self.voter_index.load(Ordering::Relaxed).checked_rem(all.len())?;
        Some(all.swap_remove(voter_index))
    }

    /// Advances the round-robin position to the next voter, unless another request has already advanced it.
    fn advance_voter_index(&self, voter_index: usize) {
        if self.status.borrow().disk_blocked_since.is_some() {
            let next = voter_index.wrapping_add(1);
            let _ = self
                .voter_index
                .compare_exchange(voter_index, next, Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    fn controller_at(&self, id: NodeId, endpoints: &[Endpoint]) -> Option<Controller> {
        let has_our_listener = |endpoint: &&Endpoint| endpoint.listener == self.config.listener;
        let endpoint = endpoints.iter().find(has_our_listener)?;
        Some(Controller {
            id,
            host: endpoint.host.clone(),
            port: endpoint.port,
        })
    }

    /// Completes shortly after a controller other than `contacted` becomes active. The short delay gives the replaced
    /// controller time to respond if it is alive, because it learns of its successor at the same time. A frozen or
    /// partitioned controller would never respond.
    async fn wait_until_replaced(&self, status: &mut watch::Receiver<QuorumStatus>, contacted: &Controller) {
        let has_changed = |status: &QuorumStatus| self.controller(status).is_some_and(|active| active != *contacted);
        if status.wait_for(has_changed).await.is_err() {
            // The quorum task has exited, so no new controller will be announced. Leave the caller waiting for the
            // response.
            std::future::pending::<()>().await;
        }
        time::sleep(LATE_RESPONSE_WAIT).await;
    }

    async fn try_send<R: Request>(
        &self,
        controller: &Controller,
        request: &R,
        fallback: Option<&R>,
    ) -> Result<R::Response, ClientError> {
        let connection = self.connection(controller).await?;
        if let Some(fallback) = fallback {
            // Klamm controllers that predate self-healing report no version either.
            let versions = connection.send(&software_version_request()).await?;
            if read_software_version(&versions).is_none() {
                return connection.send(fallback).await;
            }
        }
        connection.send(request).await
    }

    async fn connection(&self, controller: &Controller) -> Result<Connection, ClientError> {
        let open = self.connection.lock().clone();
        if let Some((to, connection)) = open
            && to == *controller
            && !connection.is_closed()
        {
            return Ok(connection);
        }
        let mut config = self.config.connection.clone();
        config.close_time = Some(self.status.borrow().close_times.of(&self.io, controller.id));
        let connection = Connection::open(&self.io, &controller.host, controller.port, config).await?;
        info!(
            target: "org.apache.kafka.server.NodeToControllerRequestThread",
            "[{}-to-controller-{}-channel-manager]: Recorded new KRaft controller, from now on will use node {}:{} (id: {} \
             rack: null isFenced: false)",
            self.config.connection.client_id, self.config.name, controller.host, controller.port, controller.id
        );
        *self.connection.lock() = Some((controller.clone(), connection.clone()));
        Ok(connection)
    }

    fn disconnect(&self, controller: &Controller) {
        let mut connection = self.connection.lock();
        if connection.as_ref().is_some_and(|(to, _)| to == controller) {
            *connection = None;
        }
    }
}

fn timed_out(last: Option<&ClientError>) -> ClientError {
    let last = last.map(|error| format!("; {error}")).unwrap_or_default();
    ClientError::Timeout(format!("no response from an active controller{last}"))
}

/// The initial backoff before a request is retried. A controller election ends the backoff early. The value is small
/// because a starting node sends requests to its own controller, which is about to become active.
const RETRY_BACKOFF: Duration = Duration::from_millis(2);
const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(50);
/// How long to wait for the response of a controller that has been replaced.
const LATE_RESPONSE_WAIT: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests;
