//! What a node serves over HTTP, on a thread of its own: metrics and health from its start on, the console once its broker serves.

use std::sync::Arc;

use klamm_config::{CONSOLE_LISTENER, NodeConfig, keys};
use klamm_console::{ChangeLog, Console, ConsoleParts};
use klamm_driver::{BrokerLifecycle, MetadataPublisher};
use klamm_io::{Io, NetworkThreads};
use klamm_server::{HttpListener, Monitoring, Readiness};
use klamm_tls::NodeTls;

use crate::shared_server::SharedServer;
use crate::start_error::StartError;

pub(crate) struct HttpServer {
    threads: Arc<NetworkThreads>,
    monitoring: Monitoring,
    /// Until the console is opened.
    console: Option<(Vec<HttpListener>, Arc<ChangeLog>)>,
    console_urls: Vec<String>,
}

impl HttpServer {
    /// Binds all addresses; nothing if the configuration names none.
    pub(crate) async fn start(
        io: &Io,
        config: &NodeConfig,
        tls: &NodeTls,
        publisher: &mut MetadataPublisher,
    ) -> Result<Option<Self>, StartError> {
        if !config.serves_metrics() {
            return Ok(None);
        }
        let threads = Arc::new(io.network_threads("klamm-http", 1, io.tasks.child("http"))?);
        let monitoring = Monitoring::new(&io.metrics);
        let bind = |key, address, tls| async move {
            let bound = HttpListener::bind(io, address, tls).await;
            bound.map_err(|error| StartError::BindHttp { key, error })
        };
        for address in config.metrics_listeners() {
            let monitoring = monitoring.clone();
            bind(keys::KLAMM_METRICS_LISTENERS.name(), address, None).await?.open(
                threads.clone(),
                move |request, _| {
                    let monitoring = monitoring.clone();
                    async move { monitoring.answer(request.method(), request.uri().path()).await }
                },
            );
        }
        let mut listeners = Vec::new();
        for listener in config.console_listeners() {
            let tls = tls.listener(CONSOLE_LISTENER).filter(|_| listener.has_tls);
            listeners.push(bind(keys::KLAMM_CONSOLE_LISTENERS.name(), &listener.address, tls.cloned()).await?);
        }
        Ok(Some(Self {
            console_urls: listeners.iter().map(HttpListener::url).collect(),
            console: (!listeners.is_empty()).then(|| (listeners, ChangeLog::start(io, publisher.subscribe()))),
            threads,
            monitoring,
        }))
    }

    /// The node serves; a `broker` has this lifecycle.
    pub(crate) fn note_start(&mut self, shared: &SharedServer, broker: Option<BrokerLifecycle>) {
        self.monitoring.note_start(Readiness {
            node_id: shared.config.node_id(),
            metadata: shared.metadata.clone(),
            quorum: shared.quorum.clone(),
            broker: broker.map(|lifecycle| (lifecycle, shared.group_lags())),
        });
        let Some((listeners, changes)) = self.console.take() else {
            return;
        };
        let parts = ConsoleParts {
            io: shared.io.clone(),
            cluster_id: shared.cluster_id.clone(),
            metadata: shared.metadata.clone(),
            quorum: shared.quorum.clone(),
            configs: shared.configs.clone(),
            security: shared.inter_broker_security(),
            monitoring: self.monitoring.clone(),
            audit: shared.audit.clone(),
            changes,
        };
        Console::open(parts, listeners, &self.threads);
    }

    pub(crate) fn console_urls(&self) -> &[String] {
        &self.console_urls
    }
}
