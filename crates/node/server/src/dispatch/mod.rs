//! Dispatches a frame to the handler of its API.
//!
//! [`api_table`] defines the APIs that a listener offers, their permissions and their handlers. Every API key must have a
//! row in that table, or the crate does not compile. A request for an API or version that the listener does not offer
//! closes the connection, as in Kafka. As an exception, an unknown version of ApiVersions gets a version 0 response
//! (KIP-511).

mod acl_codes;
mod api_reference;
#[macro_use]
pub(crate) mod api_table;
pub(crate) mod invoke;
mod memory_needs;
mod offload;
mod readiness;

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use klamm_audit::Authentication;
use klamm_io::Clock;
use klamm_metadata::DelegationToken;
use klamm_protocol::frame::range_within;
use klamm_protocol::header::decode_request_header;
use klamm_protocol::{ApiKey, Decoder};
use klamm_sasl::{ScramCredential, ScramMechanism};
use klamm_types::ErrorCode;

use crate::audit::{Audit, TLS_MECHANISM};
use crate::authorization::{Access, Authorization, Operation, Principal, Resource};
use crate::broker::Broker;
use crate::controller::ControllerNode;
use crate::handlers;
use crate::quota::Stopwatch;
use crate::request::{
    Call, Client, ConnectionEnd, HandlerOutcome, IncomingRequest, LoggedRequest, Origin, ReplyTo, RequestError,
    ResponseBuffer, log_when_complete, loggable_client_id, peek_api_key,
};
use crate::session::{Session, visits_many_entries, visits_many_entries_on_broker};
use crate::usage::ConnectionUsage;

/// The role that serves a listener's requests.
#[derive(Clone)]
pub enum Apis {
    Broker(Arc<Broker>),
    Controller(Arc<ControllerNode>),
}

impl Apis {
    /// Returns whether the frame is a Fetch request on a controller listener, by which another node replicates the metadata
    /// log.
    pub(crate) fn is_replication_fetch(&self, frame: &[u8]) -> bool {
        matches!(self, Self::Controller(_)) && peek_api_key(frame) == Some(ApiKey::Fetch)
    }

    /// Returns a future to await before the request is handled, or `None` if the request can be handled immediately. The
    /// future is boxed to keep the connection's future small.
    pub(crate) fn wait_if_not_ready(&self, frame: &[u8]) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        match self {
            Self::Broker(broker) => readiness::wait_if_not_ready(broker, frame).map(|wait| Box::pin(wait) as _),
            Self::Controller(_) => None,
        }
    }

    /// Returns a stopwatch for the request's processing time if quotas are configured. The stopwatch is boxed so that
    /// waiting connections use little memory.
    pub(crate) fn start_stopwatch(&self, frame: &[u8]) -> Option<Box<Stopwatch>> {
        match self {
            Self::Broker(broker) if broker.quotas.has_quotas() => {
                let (_, header) = decode_request_header(&mut Decoder::new(frame)).ok()?;
                Some(Box::new(broker.quotas.start_stopwatch(header.client_id)))
            }
            Self::Broker(_) | Self::Controller(_) => None,
        }
    }

    /// Charges a request's processing time to the client's quota, and sets the throttle time in the request's response,
    /// which is the last response in `out`.
    pub(crate) fn charge_time(&self, client: &Client, stopwatch: &Stopwatch, out: &mut ResponseBuffer) {
        match self {
            Self::Broker(broker) if out.has_throttle_time() => {
                out.throttle(broker.quotas.charge_time(client, stopwatch))
            }
            Self::Broker(_) | Self::Controller(_) => {}
        }
    }

    /// Handles the request in `frame`, either writing its response or returning a deferred one.
    pub(crate) fn handle(
        &self,
        client: &Client,
        frame: &mut [u8],
        out: &mut ResponseBuffer,
    ) -> Result<HandlerOutcome, RequestError> {
        if LoggedRequest::is_enabled() {
            self.handle_logged(client, frame, out)
        } else {
            self.handle_unlogged(client, frame, out)
        }
    }

    #[cold]
    fn handle_logged(
        &self,
        client: &Client,
        frame: &mut [u8],
        out: &mut ResponseBuffer,
    ) -> Result<HandlerOutcome, RequestError> {
        let logged = LoggedRequest::start(self.clock(), client, frame);
        let start = out.size();
        let outcome = self.handle_unlogged(client, frame, out);
        match logged {
            Some(logged) => log_when_complete(logged, outcome, out.since(start)),
            None => outcome,
        }
    }

    fn handle_unlogged(
        &self,
        client: &Client,
        frame: &mut [u8],
        out: &mut ResponseBuffer,
    ) -> Result<HandlerOutcome, RequestError> {
        if (is_expensive(frame) && !is_replica_fetch(client, frame)) || self.may_have_large_response(frame) {
            Ok(self.handle_offloaded(client, frame))
        } else {
            self.handle_inline(client, frame, out)
        }
    }

    fn may_have_large_response(&self, frame: &[u8]) -> bool {
        match self {
            Self::Broker(broker) => visits_many_entries_on_broker(&broker.resources, frame),
            Self::Controller(node) => visits_many_entries(&node.metadata, frame),
        }
    }

    /// Handles the request on another thread, so that only this connection waits.
    fn handle_offloaded(&self, client: &Client, frame: &[u8]) -> HandlerOutcome {
        let io = match self {
            Self::Broker(broker) => {
                broker.metrics.offloads.add(1);
                &broker.io
            }
            Self::Controller(node) => &node.io,
        };
        let apis = self.clone();
        let client = client.clone();
        let mut frame = frame.to_vec();
        let responses = offload::run(io, move |out| apis.handle_inline(&client, &mut frame, out));
        HandlerOutcome::offload(responses)
    }

    fn handle_inline(
        &self,
        client: &Client,
        frame: &mut [u8],
        out: &mut ResponseBuffer,
    ) -> Result<HandlerOutcome, RequestError> {
        let Some(IncomingRequest { call, body }) = self.parse(client, frame, out)? else {
            return Ok(HandlerOutcome::Done);
        };
        acl_codes::check(call, body)?;
        match self {
            Self::Broker(broker) => api_table::dispatch_to_broker(&Session::new(broker, call), body, out),
            Self::Controller(node) => api_table::dispatch_to_controller(node, Origin::Direct, call, body, out),
        }
    }

    /// Returns the handle for one connection. See [`Broker::new_handle`].
    pub(crate) fn for_connection(self) -> Self {
        match self {
            Self::Broker(broker) => Self::Broker(broker.new_handle()),
            Self::Controller(node) => Self::Controller(node),
        }
    }

    /// Creates the anonymous client of a new connection.
    pub(crate) fn new_client(&self, listener: Arc<str>, peer: SocketAddr) -> Client {
        // Copy the name, because requests clone their client and would otherwise all change one reference count.
        let mut client = Client::new(Arc::from(&*listener), peer, self.authorization());
        if let Self::Broker(broker) = self {
            client.software = broker.telemetry.is_some().then(Arc::default);
            client.usage = Some(ConnectionUsage::new(&broker.usage, &client));
        }
        client
    }

    /// Returns the same client with its authenticated principal.
    pub(crate) fn authenticated(&self, mut client: Client, principal: Principal) -> Client {
        client.access = Access::new(
            self.authorization(),
            &principal,
            &client.host,
            &client.listener,
            client.peer,
        );
        client.principal = Arc::new(principal);
        client
    }

    /// Like [`Self::authenticated`], for a client certificate. Also writes the audit event.
    pub(crate) fn authenticate_certificate(&self, client: Client, principal: Principal) -> Client {
        let login = Authentication {
            mechanism: TLS_MECHANISM,
            is_reauthentication: false,
            failure: None,
        };
        self.audit()
            .record_authentication(&client.to_requester(Some(&principal.to_string())), &login);
        self.authenticated(client, principal)
    }

    /// Adds the errors in the responses in `out` to the metrics. Each error is counted only once.
    pub(crate) fn count_errors(&self, out: &mut ResponseBuffer, usage: Option<&ConnectionUsage>) {
        out.errors.drain(|api, error, count| match self {
            Self::Broker(broker) => {
                broker.metrics.requests.count_error(api, error, count);
                usage.iter().for_each(|usage| usage.count_errors(count));
            }
            Self::Controller(node) => node.requests.count_error(api, error, count),
        });
    }

    pub(crate) fn clock(&self) -> &Arc<dyn Clock> {
        match self {
            Self::Broker(broker) => &broker.io.clock,
            Self::Controller(node) => &node.io.clock,
        }
    }

    pub(crate) fn audit(&self) -> &Audit {
        match self {
            Self::Broker(broker) => &broker.audit,
            Self::Controller(node) => &node.audit,
        }
    }

    fn authorization(&self) -> Option<&Authorization> {
        match self {
            Self::Broker(broker) => broker.authorization.as_ref(),
            Self::Controller(node) => node.authorization.as_ref(),
        }
    }

    /// Cleans up after a connection that the peer or this node closed.
    pub(crate) fn on_connection_closed(&self, client: &Client, end: ConnectionEnd) {
        match self {
            Self::Broker(broker) => broker.resources.close_share_sessions(client.connection),
            Self::Controller(node) => node.links.record_close(client, end),
        }
    }

    /// Handles ApiVersions for an unauthenticated client. Returns whether the request succeeded.
    pub(crate) fn handle_api_versions(
        &self,
        client: &Client,
        frame: &mut [u8],
        out: &mut ResponseBuffer,
    ) -> Result<bool, RequestError> {
        let Some(IncomingRequest { call, body }) = self.parse(client, frame, out)? else {
            return Ok(false);
        };
        let request = call.decode(body)?;
        let response = match self {
            Self::Broker(broker) => handlers::api_versions::before_authentication(&Session::new(broker, call), request),
            Self::Controller(node) => handlers::api_versions::before_controller_authentication(node, call, request),
        };
        out.reply(call.to, &response)?;
        Ok(response.error_code == 0)
    }

    /// Returns whether the cluster's `metadata.version` is below 4.0.
    pub(crate) fn has_kafka_3_behavior(&self) -> bool {
        match self {
            Self::Broker(broker) => broker.configs.node().has_kafka_3_behavior(),
            Self::Controller(node) => node.configs.node().has_kafka_3_behavior(),
        }
    }

    /// Looks up a user's SCRAM credential for authentication.
    pub(crate) fn scram_credential(&self, mechanism: ScramMechanism, user: &str) -> Option<ScramCredential> {
        match self {
            Self::Broker(broker) => broker.resources.scram_credential(mechanism, user),
            Self::Controller(node) => node.metadata.scram_credential(mechanism, user),
        }
    }

    /// Looks up a delegation token for authentication.
    pub(crate) fn delegation_token(&self, id: &str) -> Option<DelegationToken> {
        match self {
            Self::Broker(broker) => broker.resources.delegation_token(id),
            Self::Controller(node) => node.metadata.delegation_token(id),
        }
    }

    /// Returns the error for a request that the listener does not offer, and counts a request in a removed version.
    #[cold]
    fn reject_version(&self, api: ApiKey, version: i16, client_id: Option<&[u8]>) -> RequestError {
        if !(0..*api.valid_versions().start()).contains(&version) {
            return RequestError::NotOffered { api, version };
        }
        match self {
            Self::Broker(broker) => broker
                .metrics
                .requests
                .count_error(api, ErrorCode::UNSUPPORTED_VERSION, 1),
            Self::Controller(node) => node.requests.count_error(api, ErrorCode::UNSUPPORTED_VERSION, 1),
        }
        let client_id = loggable_client_id(client_id);
        RequestError::RemovedVersion {
            api,
            version,
            client_id,
        }
    }

    /// Parses the request header. Returns `None` if a response has already been written.
    pub(crate) fn parse<'a>(
        &self,
        client: &'a Client,
        frame: &'a mut [u8],
        out: &mut ResponseBuffer,
    ) -> Result<Option<IncomingRequest<'a>>, RequestError> {
        let mut d = Decoder::new(frame);
        let (api, header) = decode_request_header(&mut d)?;
        let body_at = frame.len() - d.remaining();
        let client_id = header.client_id.and_then(|id| range_within(frame, id));
        let version = header.request_api_version;
        let to = ReplyTo::new(api, version, header.correlation_id);
        let is_offered = match self {
            Self::Broker(_) => api_table::broker_supports(api, version),
            Self::Controller(_) => api_table::controller_supports(api, version),
        };
        if !is_offered {
            if api == ApiKey::ApiVersions {
                let to = ReplyTo {
                    header_version: 0,
                    version: 0,
                    ..to
                };
                out.reply(to, &handlers::api_versions::unsupported())?;
                return Ok(None);
            }
            return Err(self.reject_version(api, version, header.client_id));
        }
        match self {
            Self::Broker(broker) => broker.metrics.requests.count(api, version),
            Self::Controller(node) => node.requests.count(api, version),
        }
        // The first requests precede the authentication, and only its handler knows whether a fetch comes from a follower.
        if !matches!(
            api,
            ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate | ApiKey::Fetch
        ) {
            client.count_request(header.client_id);
        }
        let (head, body) = frame.split_at_mut(body_at);
        let head: &'a [u8] = head;
        let call = Call {
            api,
            version,
            to,
            client,
            client_id: client_id.and_then(|range| head.get(range)),
        };
        Ok(Some(IncomingRequest { call, body }))
    }
}

/// Returns whether a request may name hundreds of thousands of resources, each to be looked up, authorized and logged.
fn is_expensive(frame: &[u8]) -> bool {
    frame.len() > LARGE_FRAME_BYTES
        && match peek_api_key(frame) {
            // A Produce request is usually large only because of its records.
            Some(ApiKey::Produce) => handlers::produce::has_many_names(frame),
            api => api.is_none_or(|api| !INLINE_APIS.contains(&api)),
        }
}

/// Returns whether the frame is a replica fetch from another broker. Produce requests wait for replication, so a replica
/// fetch must not queue behind client requests.
fn is_replica_fetch(client: &Client, frame: &[u8]) -> bool {
    frame.len() <= REPLICA_FETCH_BYTES_MAX
        && peek_api_key(frame) == Some(ApiKey::Fetch)
        && client
            .access
            .for_request(ApiKey::Fetch, None)
            .allows(Operation::ClusterAction, Resource::Cluster)
}

/// A frame above this size, which holds a few thousand names, may be expensive to handle.
const LARGE_FRAME_BYTES: usize = 64 * 1024;
/// The APIs that always run on the connection's thread. These are the APIs that change the client's identity, and the
/// requests that nodes send to the active controller, which must not queue behind client requests.
const INLINE_APIS: [ApiKey; 5] = [
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
    ApiKey::AlterPartition,
    ApiKey::AssignReplicasToDirs,
    ApiKey::BrokerRegistration,
];
/// Maximum size of a replica fetch that bypasses the queue of client requests. It holds roughly ten thousand partitions.
const REPLICA_FETCH_BYTES_MAX: usize = 512 * 1024;

#[cfg(test)]
mod tests {
    use klamm_protocol::frame;
    use klamm_protocol::messages::FetchRequest;
    use klamm_protocol::messages::fetch_request::{FetchPartition, FetchTopic};

    use super::*;
    use crate::authorization::Access;

    #[test]
    fn only_authorized_replica_fetches_of_limited_size_run_inline() {
        let fetch = |partitions: i32| {
            let partitions = (0..partitions).map(|partition| FetchPartition {
                partition,
                ..Default::default()
            });
            let topic = FetchTopic {
                partitions: partitions.collect(),
                ..Default::default()
            };
            let request = FetchRequest {
                topics: vec![topic],
                ..Default::default()
            };
            // Skip the size prefix.
            frame::request(&request, 17, 1, None).unwrap().split_off(4)
        };
        let broker = Client::new("b".into(), "127.0.0.1:1".parse().unwrap(), None);
        let mut unauthorized = broker.clone();
        unauthorized.access = Access::Nothing;
        for (client, partitions, is_inline) in [
            (&broker, 5_000, true),
            (&broker, 50_000, false),
            (&unauthorized, 5_000, false),
        ] {
            let frame = fetch(partitions);
            assert!(is_expensive(&frame));
            assert_eq!(is_replica_fetch(client, &frame), is_inline, "{partitions}");
        }
    }
}
