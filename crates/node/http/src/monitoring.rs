//! The monitoring endpoints: `/metrics`, `/health/live` and `/health/ready`.
//!
//! A node is live as long as it responds, including during log recovery, because a node that cannot continue exits by
//! itself. It is ready while it serves requests and applies the metadata that the quorum commits. Consumer lag is
//! refreshed for each metrics request.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use klamm_config::strimzi::MetricsReporterConfig;
use klamm_config::{NodeConfig, keys};
use klamm_io::{Io, NetworkThreads};
use klamm_lifecycle::{BrokerLifecycle, BrokerState, FencingCheck};
use klamm_quorum::{MetadataCache, QuorumHandle};
use klamm_types::NodeId;
use parking_lot::Mutex;

use crate::group_lags::{DiskHangCheck, GroupLags};
use crate::metadata_progress::MetadataProgress;
use crate::{HttpListener, has_remote_host, prometheus, strimzi_reporter};

/// Handles monitoring requests. Clones share the state.
#[derive(Clone)]
pub struct Monitoring {
    io: Io,
    started: Arc<OnceLock<Readiness>>,
    progress: Arc<Mutex<MetadataProgress>>,
    /// The settings from the properties file, if this handler serves the listener of Strimzi's metrics reporter.
    reporter: Option<MetricsReporterConfig>,
}

/// The handles through which the monitoring endpoints read the state of a started node.
pub struct Readiness {
    pub node_id: NodeId,
    pub metadata: MetadataCache,
    pub quorum: QuorumHandle,
    /// Returns the node's current configuration, including its dynamic configs.
    pub config: Box<dyn Fn() -> Arc<NodeConfig> + Send + Sync>,
    /// The broker's lifecycle and consumer lag collector, or `None` on a controller-only node.
    pub broker: Option<(BrokerLifecycle, Arc<GroupLags>)>,
    /// The check for a broker that has lost contact with the controllers, or `None` on a controller-only node.
    pub fencing: Option<FencingCheck>,
    /// `None` on a controller-only node.
    pub impairment: Option<ImpairmentCheck>,
    /// `None` on a controller-only node.
    pub disk_hang: Option<Box<DiskHangCheck>>,
    /// The check for connections that wait for memory without progress.
    pub memory: ImpairmentCheck,
}

/// Returns the reason why a running node cannot serve all requests, or `None` if it can. Must not block.
pub type ImpairmentCheck = Box<dyn Fn() -> Option<&'static str> + Send + Sync>;

impl Monitoring {
    /// Creates the handler for a node that is still starting.
    pub fn new(io: &Io) -> Self {
        Self {
            io: io.clone(),
            started: Arc::default(),
            progress: Arc::default(),
            reporter: None,
        }
    }

    /// Returns a handler with the same state, which renders the metrics as Strimzi's metrics reporter does.
    pub fn for_reporter(&self, config: &NodeConfig) -> Self {
        Self {
            reporter: config.strimzi().metrics_reporter.clone(),
            ..self.clone()
        }
    }

    pub fn mark_started(&self, readiness: Readiness) {
        // A node starts only once, so the value cannot be set already.
        let _ = self.started.set(readiness);
    }

    /// Starts serving on `listener`. The health checks reveal no names, so they accept every host name.
    pub fn open(self, listener: HttpListener, threads: Arc<NetworkThreads>) {
        let relies_on_loopback = listener.relies_on_loopback();
        listener.open(threads, move |request: Request<Incoming>, _| {
            let monitoring = self.clone();
            async move {
                let path = request.uri().path();
                if relies_on_loopback && path == "/metrics" && has_remote_host(request.headers()) {
                    return text_response(StatusCode::FORBIDDEN, REMOTE_HOST.to_owned());
                }
                monitoring.respond(request.method(), path).await
            }
        });
    }

    pub async fn respond(&self, method: &Method, path: &str) -> Response<Full<Bytes>> {
        let is_read = matches!(*method, Method::GET | Method::HEAD);
        let (status, text) = match path {
            "/metrics" | "/health/live" | "/health/ready" if !is_read => (
                StatusCode::METHOD_NOT_ALLOWED,
                "method not allowed: use GET or HEAD\n".to_owned(),
            ),
            "/metrics" => (StatusCode::OK, self.metrics_text().await),
            "/health/live" => (StatusCode::OK, "live\n".to_owned()),
            "/health/ready" => match self.unready_reason().await {
                None => (StatusCode::OK, "ready\n".to_owned()),
                Some(unready_reason) => (
                    StatusCode::SERVICE_UNAVAILABLE,
                    format!("not ready: {unready_reason}\n"),
                ),
            },
            _ => (
                StatusCode::NOT_FOUND,
                "not found: use /metrics, /health/live or /health/ready\n".to_owned(),
            ),
        };
        text_response(status, text)
    }

    async fn unready_reason(&self) -> Option<&'static str> {
        let Some(node) = self.started.get() else {
            return Some(STARTING);
        };
        let reason = node.unready_reason().or_else(|| self.stale_reason(node));
        if let Some(reason) = reason.or_else(&node.memory) {
            return Some(reason);
        }
        let fencing = node.fencing.as_ref()?;
        let has_controller = node.quorum.status().has_controller();
        if !has_controller && !fencing.is_fenced() {
            fencing.refresh().await;
        }
        fencing
            .is_fenced()
            .then_some("another broker reports that the controller has fenced this broker")
    }

    /// Returns the reason why the node's metadata has been stale for a whole session timeout, or `None` if it has not.
    /// A stale broker cannot see in its own metadata that it is fenced.
    fn stale_reason(&self, node: &Readiness) -> Option<&'static str> {
        let now = self.io.clock.monotonic();
        let quorum = node.quorum.status();
        let timeout = (node.config)().duration(keys::BROKER_SESSION_TIMEOUT_MS);
        if quorum.stale_since().is_some_and(|since| now.since(since) >= timeout) {
            return Some("the metadata is stale, because the disk of the metadata log is full or stalled");
        }
        let applied = node.metadata.last_offset();
        let delay = self
            .progress
            .lock()
            .observe(now, applied, quorum.reported_high_watermark);
        (delay > timeout).then_some("the metadata is stale, because the node has not applied the committed records")
    }

    async fn metrics_text(&self) -> String {
        if let Some(node) = self.started.get()
            && let Some((_, lags)) = &node.broker
            && let Some(is_disk_hung) = &node.disk_hang
        {
            lags.refresh(is_disk_hung.as_ref()).await;
        }
        // Render on another thread, because rendering is slow with very many partitions and would delay health probes.
        let metrics = self.io.metrics.clone();
        let reporter = self.current_reporter();
        let render = move || match reporter {
            Some(reporter) => strimzi_reporter::render(&metrics.list(), &reporter),
            None => prometheus::render(&metrics.list()),
        };
        self.io.disk_threads.compute(render).await
    }

    /// Returns the reporter's settings, whose allowlist can be changed by a dynamic config.
    fn current_reporter(&self) -> Option<MetricsReporterConfig> {
        let from_file = self.reporter.clone()?;
        let dynamic = self.started.get().map(|started| (started.config)());
        let dynamic = dynamic.and_then(|config| config.strimzi().metrics_reporter.clone());
        Some(dynamic.unwrap_or(from_file))
    }
}

impl Readiness {
    /// Returns the reason why the node is not ready, or `None` if it is ready. A broker stays ready without a controller
    /// quorum, because the broker still leads its partitions.
    fn unready_reason(&self) -> Option<&'static str> {
        let Some((lifecycle, _)) = &self.broker else {
            return (!self.quorum.status().has_controller()).then_some("the controller quorum has no leader");
        };
        match lifecycle.status().state {
            BrokerState::NotRunning | BrokerState::Starting | BrokerState::Recovery => Some(STARTING),
            BrokerState::PendingControlledShutdown | BrokerState::ShuttingDown => Some("the node is stopping"),
            BrokerState::Running => {
                let is_active = self.metadata.load().image.cluster.is_active(self.node_id);
                let impairment = self.impairment.as_ref().and_then(|check| check());
                (!is_active)
                    .then_some("the controller has fenced this broker")
                    .or(impairment)
            }
        }
    }
}

fn text_response(status: StatusCode, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(prometheus::CONTENT_TYPE));
    if status == StatusCode::METHOD_NOT_ALLOWED {
        headers.insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    }
    response
}

const REMOTE_HOST: &str = "forbidden: on the loopback interface, use localhost or 127.0.0.1 as the host name\n";
const STARTING: &str = "the node is starting";
