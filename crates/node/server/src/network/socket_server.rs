//! A node's listening sockets. The sockets are bound early, so that a port conflict is detected before anything else
//! starts. They refuse connections until the node is ready to serve, so that clients immediately try another node.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use klamm_config::{Endpoint, HostPort, NodeConfig, keys};
use klamm_io::metrics::Gauge;
use klamm_io::{Io, ListenOptions, ReservedAddress, Tasks};
use klamm_metadata::ClientQuotas;
use tokio::sync::Semaphore;

use super::connection::ConnectionLimits;
use super::listener::{Acceptor, OpenListener, THROTTLED_MAX};
use super::listener_metrics::ListenerMetrics;
use super::listener_threads::ListenerThreads;
use super::request_phases::RequestPhases;
use crate::authentication::{FailureLog, SaslListener, TlsAcceptor, TokenCredentials};
use crate::config::NodeSecurity;
use crate::dispatch::Apis;
use crate::metrics::connections_max;
use crate::quota::{ConnectionQuotas, MemoryPool, NetworkMemory};

/// A listener that is bound and refuses connections.
#[derive(Debug)]
pub struct BoundListener {
    endpoint: Endpoint,
    reserved: ReservedAddress,
}

/// The state shared by all listeners of a node.
#[derive(Clone, Debug)]
pub struct SocketServer {
    threads: Arc<ListenerThreads>,
    broker_quotas: ConnectionQuotas,
    controller_quotas: ConnectionQuotas,
    /// Limits for broker and client connections.
    limits: ConnectionLimits,
    /// The memory pools of the controller. They are separate from the broker's pools, so that a flood of requests to the
    /// broker cannot cut the broker off from the controller in the same process.
    controller_memory: Arc<NetworkMemory>,
    tasks: Tasks,
    io: Io,
    connections_max: Gauge,
    request_phases: Option<Arc<RequestPhases>>,
    security: NodeSecurity,
    /// The credential cache for delegation tokens, shared by all SASL listeners.
    delegation_tokens: Arc<TokenCredentials>,
    /// The memory for large frames of unauthenticated clients, shared by all SASL listeners.
    authentication_memory: MemoryPool,
}

/// An error binding a listener.
#[derive(Debug, thiserror::Error)]
#[error("Socket server failed to bind to {address}: {source}.")]
pub struct BindError {
    address: String,
    port: u16,
    source: io::Error,
}

impl BindError {
    fn new(endpoint: &Endpoint, source: io::Error) -> Self {
        Self {
            address: HostPort {
                host: bind_host(endpoint).to_owned(),
                port: endpoint.port,
            }
            .to_string(),
            port: endpoint.port,
            source,
        }
    }

    /// Returns the port if it is already in use.
    pub fn port_in_use(&self) -> Option<u16> {
        (self.source.kind() == io::ErrorKind::AddrInUse).then_some(self.port)
    }
}

impl BoundListener {
    /// Binds the socket of `endpoint`, on all interfaces if it names no host.
    pub async fn bind(io: &Io, endpoint: &Endpoint, config: &NodeConfig) -> Result<Self, BindError> {
        // Two listeners may share a port if one uses IPv4 and the other IPv6.
        let shares_port = |other: &Endpoint| other.port == endpoint.port && other.listener != endpoint.listener;
        let options = ListenOptions {
            backlog: u32::try_from(config.get(keys::SOCKET_LISTEN_BACKLOG_SIZE)).unwrap_or(1),
            send_buffer_bytes: u32::try_from(config.get(keys::SOCKET_SEND_BUFFER_BYTES)).ok(),
            receive_buffer_bytes: receive_buffer_bytes(config),
            is_dual_stack: endpoint.port == 0 || !config.listeners().bound().iter().any(shares_port),
        };
        let reserved = io.net.reserve_host(bind_host(endpoint), endpoint.port, &options).await;
        Ok(Self {
            endpoint: endpoint.clone(),
            reserved: reserved.map_err(|source| BindError::new(endpoint, source))?,
        })
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the bound address, with the assigned port if 0 was configured.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.reserved.local_addr()
    }
}

fn bind_host(endpoint: &Endpoint) -> &str {
    endpoint.host.as_deref().unwrap_or("0.0.0.0")
}

/// Returns the receive buffer size only if it is configured explicitly, so that the kernel otherwise tunes the size.
/// Kafka's default of 100 KiB limits the TCP window. A producer with several batches in flight then stalls after each
/// batch, and the receiving thread spends its own time on transmitting the remaining data. An autotuned buffer grows only
/// as data is read.
fn receive_buffer_bytes(config: &NodeConfig) -> Option<u32> {
    let key = keys::SOCKET_RECEIVE_BUFFER_BYTES;
    config.properties().get(key.name())?;
    u32::try_from(config.get(key)).ok()
}

impl SocketServer {
    /// Starts the network threads. All connections close when `tasks` is cancelled.
    pub async fn start(io: &Io, config: &NodeConfig, security: NodeSecurity, tasks: Tasks) -> io::Result<Self> {
        let listeners = config.listeners();
        let broker: Vec<&str> = listeners.bound_for_brokers().map(|e| e.listener.as_str()).collect();
        let controller: Vec<&str> = listeners.bound_for_controllers().map(|e| e.listener.as_str()).collect();
        // Connections may use six eighths of the file descriptor limit, and the rest is reserved for files. In combined
        // mode, one of the six eighths is reserved for the controller, which has few peers but must always be able to
        // accept them.
        let eighths = |count: usize| (count * io.disk.open_files_max() / 8).max(CONNECTIONS_MIN);
        let (broker_max, controller_max) = if broker.is_empty() || controller.is_empty() {
            (eighths(6), eighths(6))
        } else {
            (eighths(5), eighths(1))
        };
        let server = Self {
            threads: Arc::new(ListenerThreads::start(io, config, &tasks)?),
            broker_quotas: ConnectionQuotas::new(io, config, &broker, broker_max),
            controller_quotas: ConnectionQuotas::new(io, config, &controller, controller_max),
            limits: ConnectionLimits {
                frame_bytes_max: usize::try_from(config.get(keys::SOCKET_REQUEST_MAX_BYTES)).unwrap_or(0),
                idle_max: idle_max(config.get(keys::CONNECTIONS_MAX_IDLE_MS)),
                memory: NetworkMemory::new(io, config, "broker"),
            },
            controller_memory: NetworkMemory::new(io, config, "controller"),
            tasks,
            connections_max: connections_max(&io.metrics),
            request_phases: config.measures_requests().then(|| RequestPhases::start(io)),
            io: io.clone(),
            security,
            delegation_tokens: Arc::new(TokenCredentials::new(io, config)),
            authentication_memory: SaslListener::memory(io),
        };
        io.metrics.register(&server.delegation_tokens);
        server.report_connections_max();
        server.broker_quotas.resolve_overrides(config).await;
        server.controller_quotas.resolve_overrides(config).await;
        Ok(server)
    }

    fn report_connections_max(&self) {
        let max = self.broker_quotas.max();
        self.connections_max.set(i64::try_from(max).unwrap_or(i64::MAX));
    }

    /// Returns the reason why connections have been waiting for memory for a long time, or `None` if they have not.
    pub fn unready_reason(&self) -> Option<&'static str> {
        let broker_reason = self.limits.memory.unready_reason();
        broker_reason.or_else(|| self.controller_memory.unready_reason())
    }

    /// Replaces the network threads that a hung disk blocks. Call it once per second.
    pub fn replace_blocked_threads(&self, is_disk_hung: bool) -> io::Result<()> {
        self.threads.replace_blocked(is_disk_hung)
    }

    /// Disconnects the clients of the blocked network threads, so that they look for new leaders. Unless `includes_all` is set,
    /// it spares the producers without idempotence whose partitions this broker still leads.
    pub fn disconnect_blocked_threads(&self, includes_all: bool) {
        self.threads.disconnect_blocked(includes_all);
    }

    /// Applies the configs that can change at runtime.
    pub async fn set_config(&self, config: &NodeConfig) {
        self.threads.set_config(config);
        self.security.reload_stores(config).await;
        self.broker_quotas.set_config(config).await;
        self.report_connections_max();
        self.controller_quotas.set_config(config).await;
    }

    /// Opens a listener and serves its connections with `apis`. Its security state must have been loaded.
    ///
    /// # Errors
    /// Fails if another program has started listening on the port since it was bound.
    pub fn open(&self, bound: BoundListener, config: &NodeConfig, apis: Apis) -> Result<OpenListener, BindError> {
        let BoundListener { endpoint, reserved } = bound;
        let name: Arc<str> = endpoint.listener.as_str().into();
        let tls = self.security.tls(&name);
        let sasl = self.sasl_listener(config, &name);
        let protocol = endpoint.security_protocol;
        if (tls.is_some(), sasl.is_some()) != (protocol.has_tls(), protocol.has_sasl()) {
            let message = format!("the {} settings of listener {name} are not loaded", protocol.name());
            return Err(BindError::new(&endpoint, io::Error::other(message)));
        }
        let tls = tls.map(|tls| {
            self.threads
                .for_handshakes(&apis, config)
                .map(|threads| TlsAcceptor { tls, threads })
        });
        let tls = tls.transpose().map_err(|source| BindError::new(&endpoint, source))?;
        let listener = reserved.listen().map_err(|source| BindError::new(&endpoint, source))?;
        let (quotas, memory, extra_bytes) = match apis {
            Apis::Broker(_) => (&self.broker_quotas, &self.limits.memory, 0),
            // A request of the broker's maximum size must still fit when it is forwarded in an envelope.
            Apis::Controller(_) => (&self.controller_quotas, &self.controller_memory, ENVELOPE_BYTES_MAX),
        };
        quotas.add_listener(config, &name);
        let acceptor = Acceptor {
            threads: self.threads.for_requests(&apis),
            tls,
            sasl,
            metrics: ListenerMetrics::new(&self.io.metrics, &name, self.request_phases.clone()),
            failure_log: Arc::new(FailureLog::new(name.clone(), self.io.clock.clone())),
            name,
            listener,
            apis,
            limits: ConnectionLimits {
                frame_bytes_max: self.limits.frame_bytes_max + extra_bytes,
                memory: memory.clone(),
                ..self.limits
            },
            quotas: quotas.clone(),
            tasks: self.tasks.clone(),
            throttled: Arc::new(Semaphore::new(THROTTLED_MAX)),
            connections: Arc::default(),
        };
        Ok(acceptor.start())
    }

    /// Discards the state of a broker listener that was closed or never opened.
    pub fn remove_listener(&self, name: &str) {
        self.broker_quotas.remove_listener(name);
        self.security.remove_listener(name);
    }

    fn sasl_listener(&self, config: &NodeConfig, name: &str) -> Option<Arc<SaslListener>> {
        let loaded = self.security.listener(name)?;
        let listener = SaslListener::new(
            &self.io,
            config,
            loaded.sasl.listener(name)?.clone(),
            loaded.oauth.listener(name).cloned(),
            self.delegation_tokens.clone(),
            self.authentication_memory.clone(),
        );
        Some(Arc::new(listener))
    }

    /// Applies the per-IP connection rate quotas to the broker listeners.
    pub async fn set_client_quotas(&self, quotas: &ClientQuotas) {
        self.broker_quotas.set_client_quotas(quotas).await;
    }

    /// Returns the connection quotas of the broker listeners, excluding controller listeners.
    pub fn quotas(&self) -> &ConnectionQuotas {
        &self.broker_quotas
    }
}

/// Converts `connections.max.idle.ms`; a negative value means no timeout.
fn idle_max(ms: i64) -> Duration {
    Duration::from_millis(
        u64::try_from(ms)
            .unwrap_or(u64::from(u32::MAX))
            .min(u64::from(u32::MAX)),
    )
}

/// Allowance for an envelope's overhead: headers, a principal and an address.
const ENVELOPE_BYTES_MAX: usize = 64 * 1024;
/// The number of connections that is allowed even if the file descriptor limit is very low. A cluster needs this many
/// connections to start.
const CONNECTIONS_MIN: usize = 48;

#[cfg(test)]
mod tests {
    use klamm_config::Properties;

    use super::*;

    #[test]
    fn the_receive_buffer_size_is_fixed_only_if_it_is_configured() {
        let check = |line: &str, expected| {
            let text = format!(
                "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@localhost:9093\n\
                 listeners=PLAINTEXT://:9092,CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER\n{line}"
            );
            let properties = Properties::parse_text(&text).unwrap();
            let config = NodeConfig::from_properties(&properties, &[]).unwrap();
            assert_eq!(receive_buffer_bytes(&config), expected, "{line}");
        };
        check("", None);
        check("socket.receive.buffer.bytes=-1", None);
        check("socket.receive.buffer.bytes=102400", Some(102_400));
        check("socket.receive.buffer.bytes=65536", Some(65_536));
    }
}
