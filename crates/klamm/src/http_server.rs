//! What a node serves over HTTP: metrics and health from its start on, the console once its broker serves. Each of the two has a
//! thread of its own, so that no page keeps a probe waiting.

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
    /// Of the metrics, and of the console; either may have none.
    threads: [Option<Arc<NetworkThreads>>; 2],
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
        let thread = |name, is_needed: bool| {
            let started = is_needed.then(|| io.network_threads(name, 1, io.tasks.child(name)));
            started.transpose().map(|thread| thread.map(Arc::new))
        };
        let threads = [
            thread("klamm-metrics", !config.metrics_listeners().is_empty())?,
            thread("klamm-console", !config.console_listeners().is_empty())?,
        ];
        let monitoring = Monitoring::new(io);
        let bind = |key, address, tls| async move {
            let bound = HttpListener::bind(io, address, tls).await;
            bound.map_err(|error| StartError::BindHttp { key, error })
        };
        for (address, thread) in config.metrics_listeners().iter().zip(threads[0].iter().cycle()) {
            let monitoring = monitoring.clone();
            bind(keys::KLAMM_METRICS_LISTENERS.name(), address, None)
                .await?
                .open(thread.clone(), move |request, _| {
                    let monitoring = monitoring.clone();
                    async move { monitoring.answer(request.method(), request.uri().path()).await }
                });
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
        let (Some((listeners, changes)), Some(thread)) = (self.console.take(), &self.threads[1]) else {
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
        Console::open(parts, listeners, thread);
    }

    pub(crate) fn console_urls(&self) -> &[String] {
        &self.console_urls
    }
}
