//! A node's HTTP servers. The metrics and health server runs from startup, and the console runs once the broker is serving.
//! Each server has its own thread, so that rendering a console page never delays a health probe.

use std::sync::Arc;

use klamm_config::strimzi::MetricsReporterConfig;
use klamm_config::{CONSOLE_LISTENER, HttpEndpoint, NodeConfig, keys};
use klamm_console::{ChangeLog, Console, ConsoleParts};
use klamm_http::{ConnectionPolicy, HttpListener, Monitoring, NodeMetrics, Readiness};
use klamm_io::{Io, NetworkThreads};
use klamm_quorum::MetadataPublisher;
use klamm_server::NodeSecurity;
use klamm_tls::ListenerTls;

use crate::broker_server::BrokerServer;
use crate::shared_server::SharedServer;
use crate::start_error::StartError;

pub(crate) struct HttpServer {
    monitoring: Monitoring,
    _node_metrics: NodeMetrics,
    /// The thread of the metrics server, which stops when this field is dropped.
    _metrics_thread: Option<Arc<NetworkThreads>>,
    console: Option<ConsoleServer>,
}

struct ConsoleServer {
    thread: Arc<NetworkThreads>,
    urls: Vec<String>,
    /// The console's bound listeners and its change log, which are kept here until the console is opened.
    pending: Option<(Vec<HttpListener>, Arc<ChangeLog>)>,
}

impl HttpServer {
    /// Binds all HTTP listeners. Returns `None` if none is configured.
    pub(crate) async fn start(
        io: &Io,
        config: &NodeConfig,
        security: &NodeSecurity,
        publisher: &mut MetadataPublisher,
    ) -> Result<Option<Self>, StartError> {
        if !config.serves_metrics() {
            return Ok(None);
        }
        let monitoring = Monitoring::new(io);
        Ok(Some(Self {
            _node_metrics: NodeMetrics::start(io, config, klamm_metadata::KAFKA_VERSION),
            _metrics_thread: serve_metrics(io, config, &monitoring).await?,
            console: ConsoleServer::bind(io, config, security, publisher).await?,
            monitoring,
        }))
    }

    /// Marks the node as started and opens the console.
    pub(crate) fn mark_started(&mut self, shared: &SharedServer, broker: Option<&BrokerServer>) {
        let configs = shared.configs.clone();
        let sockets = shared.sockets.clone();
        self.monitoring.mark_started(Readiness {
            node_id: shared.config.node_id(),
            metadata: shared.metadata.clone(),
            quorum: shared.quorum.clone(),
            config: Box::new(move || configs.node()),
            broker: broker.map(|broker| (broker.lifecycle(), shared.group_lags())),
            fencing: broker.map(|_| shared.fencing_check()),
            impairment: broker.map(BrokerServer::impairment_check),
            disk_hang: broker.map(BrokerServer::disk_hang_check),
            memory: Box::new(move || sockets.unready_reason()),
        });
        let Some(ConsoleServer { thread, pending, .. }) = &mut self.console else {
            return;
        };
        let Some((listeners, changes)) = pending.take() else {
            return;
        };
        let has_registry = !shared.config.registry_listeners().is_empty();
        let controller_listener = shared.config.listeners().controller_names().first();
        let parts = ConsoleParts {
            io: shared.io.clone(),
            cluster_id: shared.cluster_id.clone(),
            metadata: shared.metadata.clone(),
            quorum: shared.quorum.clone(),
            configs: shared.configs.clone(),
            security: shared.inter_broker_security(),
            controller_security: controller_listener.map(|listener| shared.security.client(listener)),
            monitoring: self.monitoring.clone(),
            audit: shared.audit.clone(),
            authorization: shared.authorization.clone(),
            broker: broker.map(|broker| broker.handlers.clone()).unwrap_or_default(),
            registry: broker.filter(|_| has_registry).map(|broker| broker.registry.clone()),
            changes,
        };
        Console::open(parts, listeners, thread);
    }

    pub(crate) fn console_urls(&self) -> &[String] {
        self.console.as_ref().map_or(&[], |console| &console.urls)
    }
}

impl ConsoleServer {
    async fn bind(
        io: &Io,
        config: &NodeConfig,
        security: &NodeSecurity,
        publisher: &mut MetadataPublisher,
    ) -> Result<Option<Self>, StartError> {
        if config.console_listeners().is_empty() {
            return Ok(None);
        }
        let key = keys::KLAMM_CONSOLE_LISTENERS.name();
        let tls = security.tls(CONSOLE_LISTENER);
        let listeners = bind_endpoints(
            io,
            key,
            config.console_listeners(),
            tls,
            ConnectionPolicy::SINGLE_REQUEST,
        )
        .await?;
        Ok(Some(Self {
            thread: start_thread(io, "klamm-console")?,
            urls: listeners.iter().map(HttpListener::url).collect(),
            pending: Some((listeners, ChangeLog::start(io, publisher.subscribe()))),
        }))
    }
}

/// Binds the addresses of the configuration key `key`.
pub(crate) async fn bind_endpoints(
    io: &Io,
    key: &'static str,
    endpoints: &[HttpEndpoint],
    tls: Option<ListenerTls>,
    policy: ConnectionPolicy,
) -> Result<Vec<HttpListener>, StartError> {
    let mut listeners = Vec::new();
    for endpoint in endpoints {
        let tls = tls.clone().filter(|_| endpoint.has_tls);
        let bound = HttpListener::bind_with_policy(io, &endpoint.address, tls, policy).await;
        listeners.push(bound.map_err(|error| StartError::BindHttp { key, error })?);
    }
    Ok(listeners)
}

/// Starts the metrics listeners and returns their thread, or `None` if none is configured.
async fn serve_metrics(
    io: &Io,
    config: &NodeConfig,
    monitoring: &Monitoring,
) -> Result<Option<Arc<NetworkThreads>>, StartError> {
    let own = config.metrics_listeners().iter();
    let own = own.map(|address| (keys::KLAMM_METRICS_LISTENERS.name(), address, monitoring.clone()));
    let reporter = config.reporter_listener();
    let reporter = reporter.map(|address| {
        (
            MetricsReporterConfig::LISTENER_KEY,
            address,
            monitoring.for_reporter(config),
        )
    });
    let listeners: Vec<_> = own.chain(reporter).collect();
    if listeners.is_empty() {
        return Ok(None);
    }
    let thread = start_thread(io, "klamm-metrics")?;
    for (key, address, monitoring) in listeners {
        let bound = HttpListener::bind(io, address, None).await;
        let listener = bound.map_err(|error| StartError::BindHttp { key, error })?;
        monitoring.open(listener, thread.clone());
    }
    Ok(Some(thread))
}

/// Starts the single thread of an HTTP listener.
pub fn start_thread(io: &Io, name: &'static str) -> Result<Arc<NetworkThreads>, StartError> {
    Ok(Arc::new(io.network_threads(name, 1, io.tasks.child(name))?))
}
