//! The thread pools that serve a node's listeners.
//!
//! The controller listeners of a combined node have their own pool, because a broker's network thread can be saturated by
//! clients or blocked on a partition, while Raft requests and heartbeats must still get a response. TLS handshakes have
//! separate pools, because the signature of one handshake takes as long as many requests.

use std::io;
use std::sync::Arc;

use klamm_config::{NodeConfig, ThreadCounts};
use klamm_io::{Io, NetworkThreads, Tasks, ThreadReplacer};
use parking_lot::Mutex;

use super::thread_metrics::ThreadMetrics;
use crate::dispatch::Apis;

#[derive(Debug)]
pub(super) struct ListenerThreads {
    io: Io,
    tasks: Tasks,
    network: Arc<NetworkThreads>,
    replacer: Mutex<ThreadReplacer>,
    /// `None` unless the node has both roles.
    controller: Option<Arc<NetworkThreads>>,
    /// The handshake pool of each role starts with the role's first TLS listener.
    broker_handshakes: Mutex<Option<Arc<NetworkThreads>>>,
    controller_handshakes: Mutex<Option<Arc<NetworkThreads>>>,
    _metrics: Arc<ThreadMetrics>,
}

impl ListenerThreads {
    pub(super) fn start(io: &Io, config: &NodeConfig, tasks: &Tasks) -> io::Result<Self> {
        let counts = ThreadCounts::new(config, io.cpu_count);
        let start = |name: &'static str, count: usize| io.network_threads(name, count, tasks.clone()).map(Arc::new);
        // The controller's threads start first, so that they stop last.
        let is_combined = config.is_broker() && config.is_controller();
        let controller = is_combined
            .then(|| start("klamm-kraft", counts.controller_network))
            .transpose()?;
        let network = start("klamm-net", counts.network)?;
        Ok(Self {
            io: io.clone(),
            tasks: tasks.clone(),
            broker_handshakes: Mutex::default(),
            controller_handshakes: Mutex::default(),
            _metrics: ThreadMetrics::register(&io.metrics, network.clone()),
            replacer: Mutex::new(ThreadReplacer::new(network.clone())),
            network,
            controller,
        })
    }

    /// Returns the threads for the connections of a listener that serves `apis`.
    pub(super) fn for_requests(&self, apis: &Apis) -> Arc<NetworkThreads> {
        match (apis, &self.controller) {
            (Apis::Controller(_), Some(controller)) => controller.clone(),
            _ => self.network.clone(),
        }
    }

    /// Returns the threads for the TLS handshakes of a listener that serves `apis`.
    pub(super) fn for_handshakes(&self, apis: &Apis, config: &NodeConfig) -> io::Result<Arc<NetworkThreads>> {
        let counts = ThreadCounts::new(config, self.io.cpu_count);
        let (mut pool, name, count) = match apis {
            Apis::Broker(_) => (self.broker_handshakes.lock(), "klamm-tls", counts.tls_handshake),
            Apis::Controller(_) => (
                self.controller_handshakes.lock(),
                "klamm-ctls",
                counts.controller_network,
            ),
        };
        if let Some(threads) = &*pool {
            return Ok(threads.clone());
        }
        let threads = Arc::new(self.io.preemptible_network_threads(name, count, self.tasks.clone())?);
        *pool = Some(threads.clone());
        Ok(threads)
    }

    pub(super) fn replace_blocked(&self, is_disk_hung: bool) -> io::Result<()> {
        self.replacer.lock().check(is_disk_hung)
    }

    pub(super) fn disconnect_blocked(&self, includes_all: bool) {
        self.replacer.lock().disconnect_blocked(includes_all);
    }

    /// Applies changed thread settings. Established connections stay on their threads.
    pub(super) fn set_config(&self, config: &NodeConfig) {
        let counts = ThreadCounts::new(config, self.io.cpu_count);
        let before = self.replacer.lock().count();
        resize("network", before, counts.network, |count| {
            self.replacer.lock().set_count(count)
        });
        if let Some(threads) = &*self.broker_handshakes.lock() {
            resize("TLS handshake", threads.usable_count(), counts.tls_handshake, |count| {
                threads.resize(count)
            });
        }
    }
}

fn resize(name: &str, before: usize, count: usize, apply: impl FnOnce(usize) -> io::Result<()>) {
    if count != before {
        tracing::info!(target: "kafka.network.SocketServer", "Resizing {name} thread pool size from {before} to {count}");
        if let Err(error) = apply(count) {
            tracing::error!(%error, "cannot start {name} threads");
        }
    }
}
