//! An HTTP/1.1 listener, with optional TLS, for metrics, health checks, the console and the schema registry.
//!
//! A [`ConnectionPolicy`] limits the connections. Requests are handled on a thread that serves no Kafka clients.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use klamm_config::HostPort;
use klamm_io::{
    AcceptedConnection, Io, ListenOptions, Listener, NetworkThreads, ReservedAddress, SocketAddr, TaskKind, time,
};
use klamm_tls::ListenerTls;

use crate::connections::{Connection, ConnectionPolicy, Connections};
use crate::metrics::http_connections;

/// A bound listener that starts serving when it is opened.
#[derive(Debug)]
pub struct HttpListener {
    io: Io,
    listener: Listener,
    address: SocketAddr,
    tls: Option<ListenerTls>,
    policy: ConnectionPolicy,
}

/// An error binding an HTTP listener, worded like the error for a Kafka listener.
#[derive(Debug, thiserror::Error)]
#[error("Socket server failed to bind to {address}: {source}.")]
pub struct HttpBindError {
    address: String,
    source: std::io::Error,
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

impl HttpListener {
    /// Binds a listener whose connections serve one request each.
    pub async fn bind(io: &Io, address: &HostPort, tls: Option<ListenerTls>) -> Result<Self, HttpBindError> {
        Self::bind_with_policy(io, address, tls, ConnectionPolicy::SINGLE_REQUEST).await
    }

    pub async fn bind_with_policy(
        io: &Io,
        address: &HostPort,
        tls: Option<ListenerTls>,
        policy: ConnectionPolicy,
    ) -> Result<Self, HttpBindError> {
        let bind_error = |source| HttpBindError {
            address: address.to_string(),
            source,
        };
        let options = ListenOptions {
            backlog: policy.backlog,
            ..ListenOptions::default()
        };
        let reserved = io.net.reserve_host(&address.host, address.port, &options).await;
        let listener = reserved.and_then(ReservedAddress::listen).map_err(bind_error)?;
        Ok(Self {
            io: io.clone(),
            address: listener.local_addr().map_err(bind_error)?,
            listener,
            tls,
            policy,
        })
    }

    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns whether only the loopback interface protects the listener. A web page can then reach it through DNS rebinding, unless
    /// the handler checks [`has_remote_host`](crate::has_remote_host). With TLS, the certificate does not match the page's name.
    pub fn relies_on_loopback(&self) -> bool {
        !self.has_tls() && self.address.ip().to_canonical().is_loopback()
    }

    /// Returns the listener's URL, with the assigned port if 0 was configured.
    pub fn url(&self) -> String {
        format!("{}://{}", if self.has_tls() { "https" } else { "http" }, self.address)
    }

    /// Starts serving on the first of `threads`. `handler` receives each request and its peer address.
    pub fn open<A, F, B>(self, threads: Arc<NetworkThreads>, handler: A)
    where
        A: Fn(Request<Incoming>, SocketAddr) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Response<B>> + Send + 'static,
        B: Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
    {
        self.io
            .tasks
            .clone()
            .spawn(TaskKind::Http, self.accept_connections(threads, handler));
    }

    async fn accept_connections<A, F, B>(self, threads: Arc<NetworkThreads>, handler: A)
    where
        A: Fn(Request<Incoming>, SocketAddr) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Response<B>> + Send + 'static,
        B: Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
    {
        let [gauge, _limit] =
            http_connections(&self.io.metrics, &self.address.to_string(), self.policy.connections_max);
        let connections = Connections::new(self.policy, gauge);
        loop {
            let accepted = self.accept().await;
            let (connection, evicted) = connections.admit();
            let builder = self.builder();
            let tls = self.tls.clone();
            let handler = handler.clone();
            threads.spawn(0, TaskKind::Http, |_| async move {
                let is_complete = tokio::select! {
                    biased;
                    _ = evicted => false,
                    () = connection.wait_until_expired() => false,
                    served = serve(builder, accepted, tls, connection.clone(), handler) => served.is_ok(),
                };
                if !is_complete {
                    tracing::debug!("an HTTP connection failed or timed out");
                }
            });
        }
    }

    fn builder(&self) -> http1::Builder {
        let mut builder = http1::Builder::new();
        builder
            .keep_alive(self.policy.keeps_alive)
            .max_buf_size(self.policy.head_bytes_max);
        // Allow half-closed connections, because a client script may close its sending side after the request.
        builder.half_close(true);
        // The `Date` header comes from the real clock, which would make a simulation nondeterministic.
        builder.auto_date_header(self.io.net.is_real());
        builder
    }

    async fn accept(&self) -> AcceptedConnection {
        let mut is_logged = false;
        loop {
            match self.listener.accept().await {
                Ok(accepted) => return accepted,
                Err(error) if !std::mem::replace(&mut is_logged, true) => {
                    tracing::warn!(address = %self.address, %error, "cannot accept an HTTP connection");
                }
                Err(_) => time::sleep(RETRY_BACKOFF).await,
            }
        }
    }
}

async fn serve<A, F, B>(
    builder: http1::Builder,
    accepted: AcceptedConnection,
    tls: Option<ListenerTls>,
    connection: Arc<Connection>,
    handler: A,
) -> Result<(), BoxError>
where
    A: Fn(Request<Incoming>, SocketAddr) -> F,
    F: Future<Output = Response<B>>,
    B: Body<Error: Into<BoxError>> + 'static,
{
    let peer = accepted.peer_addr();
    let mut stream = accepted.into_stream()?;
    if let Some(tls) = tls {
        stream = stream.accept_tls(tls.config()).await?;
    }
    let service = service_fn(move |request| {
        connection.start_request();
        let response = handler(request, peer);
        let connection = connection.clone();
        async move {
            let response = response.await;
            connection.finish_request();
            Ok::<_, !>(response)
        }
    });
    Ok(builder.serve_connection(TokioIo::new(stream), service).await?)
}

const RETRY_BACKOFF: Duration = Duration::from_millis(100);
