//! A connection with pipelined requests, whose responses arrive in request order.
//!
//! One task owns each half of the socket. A bounded channel between them holds the in-flight requests and limits their
//! number. Any failure, including a request timeout, closes the connection, because the state of the stream is then unknown.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use klamm_io::net::{ReadHalf, Resolution, WriteHalf};
use klamm_io::{BoxFuture, Io, Part, Stream, TaskKind, time};
use klamm_protocol::messages::api_versions_response::ApiVersionsResponse;
use klamm_protocol::{ApiKey, Request};
use klamm_types::ErrorCode;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::authenticator::{AuthenticationChannel, Authenticator};
use crate::framing::{decode, encode};
use crate::read_buffer::{self, READ_BYTES_MAX};
use crate::{ClientError, CloseTime, ConnectionConfig, connector, other_protocol, peer_check, restrictions};

/// A handle to a connection. Clones share the connection, which closes when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Connection(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    endpoint: String,
    config: ConnectionConfig,
    outgoing: mpsc::Sender<OutgoingRequest>,
    correlation: AtomicI32,
    state: Arc<ConnectionState>,
    versions: Versions,
    features: Features,
}

/// The lowest and highest supported version of each API, by API key.
type Versions = BTreeMap<i16, (i16, i16)>;
/// Finalized feature levels by name.
type Features = BTreeMap<String, i16>;

/// The connection state shared with the reader and writer tasks.
#[derive(Debug, Default)]
struct ConnectionState {
    is_closed: AtomicBool,
    closed: Notify,
    /// The error with which the connection was rejected or abandoned. A rejection can arrive after the connection is open,
    /// because with TLS 1.3 the server verifies the client certificate after the client has completed the handshake.
    rejection: OnceLock<ClientError>,
    /// Whether any request other than ApiVersions has received a response. A SASL listener responds to other requests only
    /// after authentication.
    has_received_response: AtomicBool,
    /// Set while authentication waits for a Kerberos KDC or an identity provider. See [`AuthenticationChannel`].
    is_awaiting_credentials: AtomicBool,
    received_bytes: AtomicUsize,
}

#[derive(Debug)]
struct OutgoingRequest {
    frame: Vec<u8>,
    /// The state for receiving the response, or `None` if the request has no response (Produce with acks=0).
    pending: Option<PendingResponse>,
}

#[derive(Debug)]
pub(crate) struct PendingResponse {
    pub(crate) correlation: i32,
    pub(crate) reply: oneshot::Sender<Bytes>,
}

impl Connection {
    /// Connects and negotiates the API versions.
    pub fn open<'a>(
        io: &'a Io,
        host: &'a str,
        port: u16,
        config: ConnectionConfig,
    ) -> BoxFuture<'a, Result<Self, ClientError>> {
        let Some(thread) = config.thread.clone() else {
            return Box::pin(Self::connect(io, host, port, config));
        };
        let io = io.clone();
        let host = host.to_owned();
        let connect = Box::pin(async move { Self::connect(&io, &host, port, config).await });
        Box::pin(async move { thread.run(TaskKind::Client, connect).await.ok_or(ClientError::Closed)? })
    }

    async fn connect(io: &Io, host: &str, port: u16, config: ConnectionConfig) -> Result<Self, ClientError> {
        let endpoint = crate::Endpoint::new(host, port).to_string();
        let resolution = io.net.resolve_cached(host, port).await;
        let Resolution { addresses, pending } = resolution.map_err(|error| ClientError::UnknownHost {
            endpoint: endpoint.clone(),
            error: Arc::new(error),
        })?;
        let opening = Box::pin(async {
            let stream = connector::connect(io, host, &endpoint, &addresses, &config).await?;
            let peer = stream.peer_addr().ok().filter(|peer| addresses.contains(peer));
            let mut shared = Shared::start(io, host, endpoint.clone(), config, stream);
            (shared.versions, shared.features) = shared.negotiate().await?;
            let connection = Self(Arc::new(shared));
            if let Some(expected) = &connection.0.config.expected_cluster_id {
                Box::pin(expected.check(&connection)).await?;
            }
            let version_max = connection
                .versions()
                .get(&(ApiKey::ApiVersions as i16))
                .map_or(0, |(_, max)| *max);
            if let Some(peer) = peer
                && connection.0.config.peer_check.needs_address_watch(host, version_max)
            {
                let moved = Box::pin(peer_check::wait_until_moved(io.clone(), host.to_owned(), peer));
                close_on(io, &connection, moved, peer_check::address_changed(&endpoint));
            }
            Ok::<Self, ClientError>(connection)
        });
        let Some(lookup) = pending else { return opening.await };
        let error = peer_check::address_changed(&endpoint);
        abandon_on(io, Box::pin(lookup.wait_until_outdated()), error, opening).await
    }

    /// Like [`Connection::open`], for a broker. When `fenced` completes, the connection attempt or the open connection is
    /// abandoned, and its requests fail with a retriable error.
    pub async fn open_until_fenced(
        io: &Io,
        host: &str,
        port: u16,
        config: ConnectionConfig,
        fenced: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Self, ClientError> {
        let error = ClientError::Disconnected {
            endpoint: crate::Endpoint::new(host, port).to_string(),
            reason: "the broker was fenced or has registered again".to_owned(),
        };
        abandon_on(io, Box::pin(fenced), error, Self::open(io, host, port, config)).await
    }

    pub fn endpoint(&self) -> &str {
        &self.0.endpoint
    }

    pub fn is_closed(&self) -> bool {
        self.0.state.is_closed.load(Ordering::Acquire)
    }

    /// Returns the number of bytes received so far, including those of an incomplete response.
    pub fn received_bytes(&self) -> usize {
        self.0.state.received_bytes.load(Ordering::Relaxed)
    }

    /// Returns the lowest and highest version that the server supports, by API key.
    pub fn versions(&self) -> &BTreeMap<i16, (i16, i16)> {
        &self.0.versions
    }

    /// Returns the finalized level of a feature, or 0 if it is not finalized.
    pub fn feature_level(&self, name: &str) -> i16 {
        self.0.features.get(name).copied().unwrap_or(0)
    }

    /// Returns the highest version of a request that both sides support.
    pub fn negotiated_version<R: Request>(&self) -> Result<i16, ClientError> {
        let offered = self.0.versions.get(&(R::KEY as i16)).copied();
        let valid = R::VALID_VERSIONS;
        offered
            .map(|(min, max)| (min.max(*valid.start()), max.min(*valid.end())))
            .filter(|(min, max)| min <= max)
            .map(|(_, max)| max)
            .ok_or(ClientError::UnsupportedVersion { api: R::KEY, offered })
    }

    /// Sends a request in the highest common version and waits for the response.
    pub async fn send<R: Request>(&self, request: &R) -> Result<R::Response, ClientError> {
        self.send_version(request, self.negotiated_version::<R>()?).await
    }

    /// Like [`Connection::send`], with a version of at most `version_max`.
    pub async fn send_with_max_version<R: Request>(
        &self,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        self.send_version(request, self.negotiated_version::<R>()?.min(version_max))
            .await
    }

    /// Sends a request in the given version and waits for the response, up to the request timeout.
    pub async fn send_version<R: Request>(&self, request: &R, version: i16) -> Result<R::Response, ClientError> {
        self.0.call(request, version, self.0.config.request_timeout).await
    }

    /// Like [`Connection::send`], but extends the timeout by `wait`, for a request that the server may delay.
    pub async fn send_with_extra_timeout<R: Request>(
        &self,
        request: &R,
        wait: Duration,
    ) -> Result<R::Response, ClientError> {
        let version = self.negotiated_version::<R>()?;
        self.0
            .call(request, version, self.0.config.request_timeout + wait)
            .await
    }

    /// Sends a request that has no response.
    pub async fn send_without_response<R: Request>(&self, request: &R) -> Result<(), ClientError> {
        let frame = self
            .0
            .encode(request, self.negotiated_version::<R>()?, self.0.next_correlation())?;
        self.0.enqueue(OutgoingRequest { frame, pending: None }).await
    }
}

/// Opens a connection that fails with `error` as soon as `event` occurs, during or after its setup.
async fn abandon_on(
    io: &Io,
    mut event: impl Future<Output = ()> + Send + Unpin + 'static,
    error: ClientError,
    opening: impl Future<Output = Result<Connection, ClientError>>,
) -> Result<Connection, ClientError> {
    let connection = tokio::select! {
        biased;
        () = &mut event => return Err(error),
        opened = opening => opened?,
    };
    close_on(io, &connection, event, error);
    Ok(connection)
}

/// Closes a connection with `error` as soon as `event` occurs.
fn close_on(io: &Io, connection: &Connection, event: impl Future<Output = ()> + Send + 'static, error: ClientError) {
    // The guard also passes on the close notification if this task consumes it.
    let guard = CloseOnDrop(connection.0.state.clone());
    io.tasks.spawn(TaskKind::Client, async move {
        tokio::select! {
            biased;
            () = guard.0.closed.notified() => {}
            () = event => { let _ = guard.0.rejection.set(error); }
        }
        drop(guard);
    });
}

impl Shared {
    fn start(io: &Io, host: &str, endpoint: String, config: ConnectionConfig, stream: Stream) -> Self {
        let (read, write) = stream.into_split();
        let (outgoing, requests) = mpsc::channel(config.in_flight_max.max(1));
        let (pending, in_flight) = mpsc::channel(config.in_flight_max.max(1));
        let state = Arc::new(ConnectionState::default());
        let authenticator = Authenticator::new(io, &config, host);
        io.tasks.spawn(
            TaskKind::Client,
            write_requests(write, requests, authenticator, pending, CloseOnDrop(state.clone())),
        );
        let frames = FrameReader {
            read,
            buffer: BytesMut::new(),
            retained_bytes_max: config.retained_bytes_max,
            response_bytes_max: config.response_bytes_max,
            is_first_frame: true,
            close_time: config.close_time.clone(),
            state: state.clone(),
            endpoint: endpoint.clone(),
        };
        io.tasks.spawn(
            TaskKind::Client,
            read_responses(frames, in_flight, CloseOnDrop(state.clone())),
        );
        Self {
            endpoint,
            config,
            outgoing,
            correlation: AtomicI32::new(0),
            state,
            versions: Versions::new(),
            features: Features::new(),
        }
    }

    /// Sends ApiVersions. If the server does not support the request's version, the request is retried in the version that
    /// the server reports (KIP-511).
    async fn negotiate(&self) -> Result<(Versions, Features), ClientError> {
        let (request, mut version) = self.config.peer_check.first_request();
        let response = loop {
            let response: ApiVersionsResponse = self.call(&request, version, self.config.request_timeout).await?;
            let code = ErrorCode(response.error_code);
            if code != ErrorCode::UNSUPPORTED_VERSION || version == 0 {
                peer_check::check_response(&self.endpoint, code)?;
                break response;
            }
            let supported = response
                .api_keys
                .iter()
                .find(|k| k.api_key == ApiKey::ApiVersions as i16);
            version = supported.map_or(0, |k| k.max_version).clamp(0, version - 1);
        };
        let versions = response
            .api_keys
            .iter()
            .map(|k| (k.api_key, (k.min_version, k.max_version)));
        let features = response
            .finalized_features
            .into_iter()
            .map(|f| (f.name, f.max_version_level));
        Ok((versions.collect(), features.collect()))
    }

    async fn call<R: Request>(&self, request: &R, version: i16, timeout: Duration) -> Result<R::Response, ClientError> {
        let correlation = self.next_correlation();
        let frame = self.encode(request, version, correlation)?;
        let response = self.exchange(R::KEY, frame, correlation, timeout).await?;
        decode::<R>(&response, version).map_err(|error| ClientError::Decode { api: R::KEY, error })
    }

    /// Sends a frame and waits for the response. This is not generic, so that all request types share it.
    async fn exchange(
        &self,
        api: ApiKey,
        frame: Vec<u8>,
        correlation: i32,
        timeout: Duration,
    ) -> Result<Bytes, ClientError> {
        if let Some(counters) = &self.config.counters {
            counters.requests.add(1);
            counters.request_bytes.add(frame.len() as u64);
        }
        let (reply, response) = oneshot::channel();
        let pending = Some(PendingResponse { correlation, reply });
        let result = time::timeout(timeout, async {
            self.enqueue(OutgoingRequest { frame, pending }).await?;
            response.await.map_err(|_| self.disconnect_error())
        });
        let Ok(result) = result.await else {
            self.state.close();
            return Err(self.timeout_error(api));
        };
        let result = result?;
        if let Some(counters) = &self.config.counters {
            counters.responses.add(1);
            // Include the size prefix, as for a request.
            counters.response_bytes.add(4 + result.len() as u64);
        }
        if api != ApiKey::ApiVersions {
            self.state.has_received_response.store(true, Ordering::Relaxed);
        }
        Ok(result)
    }

    async fn enqueue(&self, outgoing: OutgoingRequest) -> Result<(), ClientError> {
        self.outgoing.send(outgoing).await.map_err(|_| self.disconnect_error())
    }

    fn encode<R: Request>(&self, request: &R, version: i16, correlation: i32) -> Result<Vec<u8>, ClientError> {
        if self.config.is_read_only {
            restrictions::check_read_only(request, version)?;
        }
        encode(&self.config.client_id, request, version, correlation)
    }

    fn next_correlation(&self) -> i32 {
        self.correlation.fetch_add(1, Ordering::Relaxed) & i32::MAX
    }

    fn timeout_error(&self, api: ApiKey) -> ClientError {
        if !self.state.is_awaiting_credentials.load(Ordering::Relaxed) {
            return ClientError::RequestTimeout { api };
        }
        ClientError::Disconnected {
            endpoint: self.endpoint.clone(),
            reason: NO_CREDENTIALS.to_owned(),
        }
    }

    fn disconnect_error(&self) -> ClientError {
        let rejection = self.state.rejection.get().cloned();
        let may_need_sasl =
            self.config.security.sasl.is_none() && !self.state.has_received_response.load(Ordering::Relaxed);
        let reason = if may_need_sasl && !self.versions.is_empty() {
            CLOSED_AT_FIRST_REQUEST
        } else {
            "closed by the peer"
        };
        rejection.unwrap_or_else(|| ClientError::Disconnected {
            endpoint: self.endpoint.clone(),
            reason: reason.to_owned(),
        })
    }
}

impl ConnectionState {
    fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.closed.notify_waiters();
        // `notify_waiters` wakes only tasks that are already waiting, so also store a permit for a task that waits later.
        self.closed.notify_one();
    }
}

/// A guard that closes the connection when its task exits or is dropped, for example when the task's network thread is
/// removed.
struct CloseOnDrop(Arc<ConnectionState>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.state.close();
    }
}

async fn write_requests(
    mut write: WriteHalf,
    mut requests: mpsc::Receiver<OutgoingRequest>,
    mut authenticator: Option<Authenticator>,
    in_flight: mpsc::Sender<PendingResponse>,
    guard: CloseOnDrop,
) {
    let state = &guard.0;
    loop {
        let request = tokio::select! {
            biased;
            () = state.closed.notified() => break,
            request = requests.recv() => request,
        };
        let Some(OutgoingRequest { frame, pending }) = request else {
            break;
        };
        if let Some(authenticator) = authenticator.as_mut().filter(|authenticator| authenticator.is_due()) {
            let channel = AuthenticationChannel {
                write: &mut write,
                in_flight: &in_flight,
                is_awaiting_credentials: &state.is_awaiting_credentials,
            };
            let authenticated = tokio::select! {
                biased;
                // Poll authentication first, so that its error is not lost when the server closes the connection right
                // after a rejection.
                authenticated = authenticator.authenticate(channel) => authenticated,
                () = state.closed.notified() => break,
            };
            if let Err(rejection) = authenticated {
                if let Some(rejection) = rejection {
                    let _ = state.rejection.set(rejection);
                }
                break;
            }
        }
        if let Some(pending) = pending
            && in_flight.send(pending).await.is_err()
        {
            break;
        }
        let frame = [Part::Bytes(&frame)];
        let is_sent = tokio::select! {
            biased;
            sent = write.send(&frame) => sent.is_ok(),
            // Stop when the connection is closed, because the write could block forever if the peer stops reading.
            () = state.closed.notified() => false,
        };
        if !is_sent {
            break;
        }
    }
}

async fn read_responses(mut frames: FrameReader, mut in_flight: mpsc::Receiver<PendingResponse>, guard: CloseOnDrop) {
    let state = &guard.0;
    loop {
        let pending = tokio::select! {
            biased;
            () = state.closed.notified() => break,
            pending = in_flight.recv() => pending,
            // No request is pending here. Any input is either EOF or the response to a request that the writer task is
            // still sending.
            has_more = frames.fill(), if frames.buffer.len() < READ_BYTES_MAX => match has_more { Ok(true) => continue, _ => break },
        };
        let Some(pending) = pending else { break };
        let frame = tokio::select! {
            biased;
            () = state.closed.notified() => break,
            frame = frames.next() => frame,
        };
        match frame {
            Some(frame) if frame.starts_with(&pending.correlation.to_be_bytes()) => {
                // Ignore a failure to deliver the response, because the caller may have been cancelled.
                let _ = pending.reply.send(frame);
            }
            _ => break,
        }
    }
}

/// Splits the stream into frames.
struct FrameReader {
    read: ReadHalf,
    buffer: BytesMut,
    retained_bytes_max: usize,
    response_bytes_max: usize,
    /// Whether the length of the first frame is still to be read.
    is_first_frame: bool,
    close_time: Option<Arc<CloseTime>>,
    state: Arc<ConnectionState>,
    endpoint: String,
}

impl FrameReader {
    /// Reads more bytes into the buffer. Returns `false` at EOF or on an error.
    async fn fill(&mut self) -> std::io::Result<bool> {
        read_buffer::reserve(&mut self.buffer, self.retained_bytes_max);
        match self.read.read_buf(&mut self.buffer).await {
            Ok(count) => {
                self.state.received_bytes.fetch_add(count, Ordering::Relaxed);
                if let (0, Some(close_time)) = (count, &self.close_time) {
                    close_time.record();
                }
                Ok(count > 0)
            }
            Err(error) => {
                if error.kind() == ErrorKind::InvalidData {
                    // Keep the first error, which is the root cause.
                    let _ = self.state.rejection.set(ClientError::Handshake {
                        endpoint: self.endpoint.clone(),
                        error: Arc::new(error),
                    });
                } else if error.kind() == ErrorKind::TimedOut {
                    let _ = self.state.rejection.set(ClientError::Disconnected {
                        endpoint: self.endpoint.clone(),
                        reason: "TCP packets are not acknowledged; check the host and firewalls".to_owned(),
                    });
                }
                Ok(false)
            }
        }
    }

    /// Returns the next frame without its length prefix, or `None` if the stream ended or does not use the Kafka protocol.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(length) = self.buffer.first_chunk::<4>() {
                if std::mem::take(&mut self.is_first_frame)
                    && let Some(error) = other_protocol::diagnose(&self.endpoint, *length)
                {
                    let _ = self.state.rejection.set(error);
                    return None;
                }
                let length = usize::try_from(i32::from_be_bytes(*length)).ok()?;
                if length > self.response_bytes_max {
                    let _ = self.state.rejection.set(ClientError::ResponseTooLarge(length));
                    return None;
                }
                if self.buffer.len() >= 4 + length {
                    self.buffer.advance(4);
                    let frame = self.buffer.split_to(length).freeze();
                    if length > self.retained_bytes_max {
                        // Copy the remaining bytes, because they would otherwise keep the large frame's allocation alive.
                        self.buffer = BytesMut::from(&self.buffer[..]);
                    }
                    return Some(frame);
                }
            }
            if !self.fill().await.ok()? {
                return None;
            }
        }
    }
}

pub(crate) const CLOSED_AT_FIRST_REQUEST: &str = "closed by the peer at the first request; if this persists, check \
    whether the listener requires SASL, which this client's security protocol does not use";
const NO_CREDENTIALS: &str =
    "cannot authenticate because the Kerberos KDC or the identity provider did not respond in time";
