//! From a frame to the handler of its API.
//!
//! [`crate::api_table`] says what a listener offers, which access that needs, and which handler answers; a key of Kafka that has no row
//! there does not compile. A request for anything else closes the connection, as Kafka does, except that ApiVersions of an
//! unknown version is answered in version 0 (KIP-511).

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use klamm_audit::Login;
use klamm_metadata::DelegationToken;
use klamm_protocol::frame::range_within;
use klamm_protocol::header::decode_request_header;
use klamm_protocol::{ApiKey, DecodeError, Decoder, EncodeError, Request};
use klamm_sasl::{ScramCredential, ScramMechanism};
use tokio::runtime::Handle;

use crate::access::{Access, Gate, Operation, Resource};
use crate::acl_codes;
use crate::api_table;
use crate::audit::Audit;
use crate::authorization::Authorization;
use crate::broker::Broker;
use crate::client::Client;
use crate::controller_node::{ControllerNode, Origin};
use crate::handled::{Handled, Replies};
use crate::handlers;
use crate::outgoing::{Outgoing, ReplyTo};
use crate::principal::Principal;
use crate::readiness;
use crate::request_time::Stopwatch;
use crate::session::Session;

/// What answers on a listener.
#[derive(Clone)]
pub enum Apis {
    Broker(Arc<Broker>),
    Controller(Arc<ControllerNode>),
}

/// One request, its body not yet decoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call<'a> {
    pub(crate) api: ApiKey,
    pub(crate) version: i16,
    pub(crate) to: ReplyTo,
    pub(crate) client: &'a Client,
    /// What the client calls itself, in any bytes.
    pub(crate) client_id: Option<&'a [u8]>,
}

/// A [`Call`] that outlives its frame.
#[derive(Clone, Debug)]
pub(crate) struct OwnedCall {
    api: ApiKey,
    version: i16,
    to: ReplyTo,
    client: Client,
    client_id: Option<Vec<u8>>,
}

/// A request that is answered by closing the connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refused {
    #[error("a request that cannot be parsed: {0}")]
    Malformed(#[from] DecodeError),
    #[error("{api} version {version} is not offered on this listener")]
    NotOffered { api: ApiKey, version: i16 },
    /// A bug of ours: a response that its version cannot carry.
    #[error("a response that cannot be encoded: {0}")]
    Response(#[from] EncodeError),
    /// A request in an envelope came to a controller that is not active; the envelope says so.
    #[error("this node is not the active controller")]
    NotController,
    /// The handler asked for it (acks=0 that failed, as Kafka does).
    #[error("{0}")]
    ByHandler(&'static str),
}

/// A request that this listener offers, its body not yet decoded.
pub(crate) struct Arrived<'a> {
    pub(crate) call: Call<'a>,
    pub(crate) body: &'a mut [u8],
}

impl Apis {
    /// Whether requests like this one are handled together with others that arrived with them.
    pub(crate) fn joins(&self, frame: &[u8]) -> bool {
        let is_produce = api_of(frame) == Some(ApiKey::Produce);
        // While partitions wait for their roles, each request may have to wait for other ones.
        is_produce && matches!(self, Self::Broker(broker) if !broker.resources.is_behind()) && !takes_long(frame)
    }

    /// Whether the client of a Produce request in `frame` has a quota, by which each of its requests may have to wait.
    pub(crate) fn is_held_to_rate(&self, client: &Client, frame: &[u8]) -> bool {
        match self {
            Self::Broker(broker) if broker.quotas.is_needed() => decode_request_header(&mut Decoder::new(frame))
                .is_ok_and(|(_, header)| broker.quotas.limits_produce(client, header.client_id)),
            Self::Broker(_) | Self::Controller(_) => false,
        }
    }

    /// Whether another node asks for what it replicates. So far that is the metadata log, on a controller's listener.
    pub(crate) fn replicates(&self, frame: &[u8]) -> bool {
        matches!(self, Self::Controller(_)) && api_of(frame) == Some(ApiKey::Fetch)
    }

    /// What the request in `frame` has to wait for before it is handled, if anything. Boxed, so that connections do not keep
    /// room for it.
    pub(crate) fn wait(&self, frame: &[u8]) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        match self {
            Self::Broker(broker) => readiness::wait(broker, frame).map(|wait| Box::pin(wait) as _),
            Self::Controller(_) => None,
        }
    }

    /// To measure how long the request in `frame` takes, if there are quotas. In a box, since a connection that waits would keep
    /// room for it.
    pub(crate) fn stopwatch(&self, frame: &[u8]) -> Option<Box<Stopwatch>> {
        match self {
            Self::Broker(broker) if broker.quotas.is_needed() => {
                let (_, header) = decode_request_header(&mut Decoder::new(frame)).ok()?;
                Some(Box::new(Stopwatch::new(broker.io.clock.clone(), header.client_id)))
            }
            Self::Broker(_) | Self::Controller(_) => None,
        }
    }

    /// Counts the time that a request took; its reply, the last one, tells its client if it has to wait.
    pub(crate) fn charge_time(&self, client: &Client, watch: &Stopwatch, out: &mut Outgoing) {
        match self {
            Self::Broker(broker) if out.tells_wait() => out.throttle(broker.quotas.charge_time(client, watch)),
            Self::Broker(_) | Self::Controller(_) => {}
        }
    }

    /// Answers the request in `frame`, or says how it will be answered.
    pub(crate) fn handle(&self, client: &mut Client, frame: &mut [u8], out: &mut Outgoing) -> Result<Handled, Refused> {
        match takes_long(frame) && !copies(client, frame) {
            true => Ok(self.handle_elsewhere(client, frame)),
            false => self.handle_here(client, frame, out),
        }
    }

    /// Has another thread answer, so that only this connection waits.
    fn handle_elsewhere(&self, client: &Client, frame: &[u8]) -> Handled {
        let io = match self {
            Self::Broker(broker) => &broker.io,
            Self::Controller(node) => &node.io,
        };
        let (threads, clock) = (io.disk_threads.clone(), io.clock.clone());
        let (apis, mut client, mut frame) = (self.clone(), client.clone(), frame.to_vec());
        // Handlers start timers and tasks.
        let runtime = Handle::current();
        let answer = move || {
            let _entered = runtime.enter();
            let began = clock.monotonic();
            let mut made = Outgoing::default();
            let then = apis.handle_here(&mut client, &mut frame, &mut made);
            made.add_work(clock.monotonic().since(began));
            Replies { made, then }
        };
        Handled::elsewhere(async move { threads.compute(answer).await })
    }

    fn handle_here(&self, client: &mut Client, frame: &mut [u8], out: &mut Outgoing) -> Result<Handled, Refused> {
        let Some(Arrived { call, body }) = self.parse(client, frame, out)? else {
            return Ok(Handled::Done);
        };
        acl_codes::check(call, body)?;
        match self {
            Self::Broker(broker) => broker.audit.watch_broker(call, body, out, |body, out| {
                api_table::answer_as_broker(&Session::new(broker, call), body, out)
            }),
            Self::Controller(node) => node.watch(call, body, out, |out| {
                api_table::answer_as_controller(node, Origin::Direct, call, body, out)
            }),
        }
    }

    /// The other end of a new connection.
    pub(crate) fn client(&self, listener: Arc<str>, peer: SocketAddr) -> Client {
        Client::new(listener, peer, self.authorization())
    }

    /// The same client, as the principal that it has proved to be.
    pub(crate) fn authenticated(&self, client: Client, principal: Principal) -> Client {
        Client {
            connection: client.connection,
            ..Client::known(client.listener, client.peer, principal, self.authorization())
        }
    }

    /// As [`Self::authenticated`], by a certificate.
    pub(crate) fn certified(&self, client: Client, principal: Principal) -> Client {
        let login = Login {
            mechanism: TLS,
            is_renewal: false,
            failure: None,
        };
        self.audit().note_login(&client, Some(&principal.to_string()), &login);
        self.authenticated(client, principal)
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

    /// A connection is over, by the peer's doing or by that of this node.
    pub(crate) fn connection_ended(&self, client: &Client, is_by_peer: bool) {
        match self {
            Self::Broker(broker) => broker.resources.client_disconnected(client.connection),
            Self::Controller(node) => node.links.end(client, is_by_peer),
        }
    }

    /// Answers requests that arrived together and of which each [`Apis::joins`].
    pub(crate) fn handle_joined<'a>(
        &self,
        client: &'a mut Client,
        frames: Vec<&'a mut [u8]>,
        out: &mut Outgoing,
    ) -> Result<Handled, Refused> {
        let Self::Broker(broker) = self else {
            return Ok(Handled::Done);
        };
        let client = &*client;
        let mut requests = Vec::with_capacity(frames.len());
        let mut end = Ok(());
        for frame in frames {
            match self.parse(client, frame, out) {
                Ok(request) => requests.extend(request),
                Err(refused) => {
                    end = Err(refused);
                    break;
                }
            }
        }
        handlers::produce::handle_joined(broker, client, requests, end, out)
    }

    /// Answers ApiVersions to a client that has not logged in; whether it was told what there is.
    pub(crate) fn tell_versions(&self, client: &Client, frame: &mut [u8], out: &mut Outgoing) -> Result<bool, Refused> {
        let Some(Arrived { call, body }) = self.parse(client, frame, out)? else {
            return Ok(false);
        };
        let request = call.decode(body)?;
        let response = match self {
            Self::Broker(broker) => handlers::api_versions::handle(&Session::new(broker, call), request),
            Self::Controller(node) => handlers::api_versions::on_controller(node, call, request),
        };
        out.reply(call.to, &response)?;
        Ok(response.error_code == 0)
    }

    /// What is kept of a user's password, for one who wants to log in as that.
    pub(crate) fn scram_credential(&self, mechanism: ScramMechanism, user: &str) -> Option<ScramCredential> {
        match self {
            Self::Broker(broker) => broker.resources.scram_credential(mechanism, user),
            Self::Controller(node) => node.metadata.scram_credential(mechanism, user),
        }
    }

    /// A delegation token, for one who wants to log in with it.
    pub(crate) fn delegation_token(&self, id: &str) -> Option<DelegationToken> {
        match self {
            Self::Broker(broker) => broker.resources.delegation_token(id),
            Self::Controller(node) => node.metadata.delegation_token(id),
        }
    }

    /// The request in a frame; nothing if it is answered already.
    pub(crate) fn parse<'a>(
        &self,
        client: &'a Client,
        frame: &'a mut [u8],
        out: &mut Outgoing,
    ) -> Result<Option<Arrived<'a>>, Refused> {
        let mut d = Decoder::new(frame);
        let (api, header) = decode_request_header(&mut d)?;
        let body_at = frame.len() - d.remaining();
        let client_id = header.client_id.and_then(|id| range_within(frame, id));
        let version = header.request_api_version;
        let to = ReplyTo {
            correlation_id: header.correlation_id,
            header_version: api.response_header_version(version),
            version,
        };
        let is_offered = match self {
            Self::Broker(_) => api_table::broker_answers(api, version),
            Self::Controller(_) => api_table::controller_answers(api, version),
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
            return Err(Refused::NotOffered { api, version });
        }
        match self {
            Self::Broker(broker) => broker.metrics.requests.count(api),
            Self::Controller(node) => node.requests.count(api),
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
        Ok(Some(Arrived { call, body }))
    }
}

/// What a frame asks for, if it is a request of Kafka.
pub(crate) fn api_of(frame: &[u8]) -> Option<ApiKey> {
    frame
        .first_chunk()
        .and_then(|key| ApiKey::from_i16(i16::from_be_bytes(*key)))
}

/// Whether a request may name hundreds of thousands of things, each of which is looked up, checked and logged.
fn takes_long(frame: &[u8]) -> bool {
    frame.len() > LONG_FRAME_BYTES
        && match api_of(frame) {
            // Mostly it is its records that are long.
            Some(ApiKey::Produce) => handlers::produce::names_many(frame),
            api => api.is_none_or(|api| !STAYING.contains(&api)),
        }
}

/// Whether a broker asks for what it replicates. All writes to that wait for the answer, which is not to stand behind what clients send.
fn copies(client: &Client, frame: &[u8]) -> bool {
    frame.len() <= COPYING_FRAME_BYTES_MAX
        && api_of(frame) == Some(ApiKey::Fetch)
        && client
            .access
            .asked_by(ApiKey::Fetch, None)
            .allows(Operation::ClusterAction, Resource::Cluster)
}

impl OwnedCall {
    pub(crate) fn as_call(&self) -> Call<'_> {
        Call {
            api: self.api,
            version: self.version,
            to: self.to,
            client: &self.client,
            client_id: self.client_id.as_deref(),
        }
    }
}

impl Call<'_> {
    pub(crate) fn to_owned(self) -> OwnedCall {
        OwnedCall {
            api: self.api,
            version: self.version,
            to: self.to,
            client: self.client.clone(),
            client_id: self.client_id.map(<[u8]>::to_vec),
        }
    }

    pub(crate) fn access(&self) -> Access {
        self.client.access.asked_by(self.api, self.client_id)
    }

    /// The body as the request of this API. What follows it in the frame is ignored, as Kafka does.
    pub(crate) fn decode<R: Request>(&self, body: &[u8]) -> Result<R, Refused> {
        debug_assert_eq!(R::KEY, self.api);
        Ok(R::decode(&mut Decoder::new(body), self.version)?)
    }

    /// What no row of the table answers.
    pub(crate) fn not_offered(&self) -> Result<Handled, Refused> {
        Err(Refused::NotOffered {
            api: self.api,
            version: self.version,
        })
    }

    /// Has the handler reply by itself, now or later, to what passes the gate.
    pub(crate) fn hand_over<R: Request, G: Gate<R>>(
        &self,
        gate: G,
        body: &[u8],
        out: &mut Outgoing,
        handler: impl FnOnce(G::Pass, R, &mut Outgoing) -> Result<Handled, Refused>,
    ) -> Result<Handled, Refused> {
        match gate.open(*self, body)? {
            Ok(pass) => handler(pass, self.decode(body)?, out),
            Err(refusal) => {
                out.reply(self.to, &refusal)?;
                Ok(Handled::Done)
            }
        }
    }

    /// Answers at once.
    pub(crate) fn answer<R: Request, G: Gate<R>>(
        &self,
        gate: G,
        body: &[u8],
        out: &mut Outgoing,
        handler: impl FnOnce(G::Pass, R) -> R::Response,
    ) -> Result<Handled, Refused> {
        self.hand_over(gate, body, out, |pass, request, out| {
            out.reply(self.to, &handler(pass, request))?;
            Ok(Handled::Done)
        })
    }

    /// Answers when the handler's future ends.
    pub(crate) fn answer_later<R: Request, G: Gate<R>, F>(
        &self,
        gate: G,
        body: &[u8],
        out: &mut Outgoing,
        handler: impl FnOnce(G::Pass, R) -> F,
    ) -> Result<Handled, Refused>
    where
        F: Future<Output = R::Response> + Send + 'static,
    {
        self.hand_over(gate, body, out, |pass, request, _| {
            let response = handler(pass, request);
            Ok(Handled::later(self.to, async move { Ok(response.await) }))
        })
    }
}

/// How audit events call logins by certificate.
pub(crate) const TLS: &str = "TLS";
/// Some thousand names.
const LONG_FRAME_BYTES: usize = 64 * 1024;
/// What changes the client, and what nodes ask of the active controller: that is not to wait for what it does for clients.
const STAYING: [ApiKey; 5] = [
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
    ApiKey::AlterPartition,
    ApiKey::AssignReplicasToDirs,
    ApiKey::BrokerRegistration,
];
/// Some ten thousand partitions.
const COPYING_FRAME_BYTES_MAX: usize = 512 * 1024;

#[cfg(test)]
mod tests {
    use klamm_protocol::frame;
    use klamm_protocol::messages::FetchRequest;
    use klamm_protocol::messages::fetch_request::{FetchPartition, FetchTopic};

    use super::*;

    #[test]
    fn what_brokers_copy_waits_for_no_client() {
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
            // Behind its length.
            frame::request(&request, 17, 1, None).unwrap().split_off(4)
        };
        let broker = Client::new("b".into(), "127.0.0.1:1".parse().unwrap(), None);
        let stranger = Client {
            access: Access::Nothing,
            ..broker.clone()
        };
        for (client, partitions, stays) in [
            (&broker, 5_000, true),
            (&broker, 50_000, false),
            (&stranger, 5_000, false),
        ] {
            let frame = fetch(partitions);
            assert!(takes_long(&frame));
            assert_eq!(copies(client, &frame), stays, "{partitions}");
        }
    }
}
