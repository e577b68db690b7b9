//! Binds the schema registry's listeners at startup, and opens them once the broker has its users and ACLs.

use std::sync::Arc;

use klamm_config::{NodeConfig, REGISTRY_LISTENER, keys};
use klamm_http::{ConnectionPolicy, HttpListener};
use klamm_io::{Io, NetworkThreads};
use klamm_registry_runtime::Registry;
use klamm_registry_server::{RegistryServer, RegistryServerParts};
use klamm_server::NodeSecurity;

use crate::http_server::{bind_endpoints, start_thread};
use crate::shared_server::SharedServer;
use crate::start_error::StartError;

pub(crate) struct RegistryListeners {
    pub(crate) urls: Vec<String>,
    /// The listeners that are not open yet.
    bound: Vec<HttpListener>,
    /// The listeners' thread, which stops when this field is dropped. `None` if no listener is open.
    thread: Option<Arc<NetworkThreads>>,
}

impl RegistryListeners {
    pub(crate) async fn bind(io: &Io, config: &NodeConfig, security: &NodeSecurity) -> Result<Self, StartError> {
        let endpoints = config.registry_listeners();
        // Kafka clients may use six eighths of the file descriptors, and the logs need some too.
        let descriptors = io.disk.open_files_max() / 8 / endpoints.len().max(1);
        let configured = config.get(keys::KLAMM_SCHEMA_REGISTRY_MAX_CONNECTIONS) as usize;
        let policy = ConnectionPolicy::keep_alive(configured.min(descriptors));
        let key = keys::KLAMM_SCHEMA_REGISTRY_LISTENERS.name();
        let bound = bind_endpoints(io, key, endpoints, security.tls(REGISTRY_LISTENER), policy).await?;
        Ok(Self {
            urls: bound.iter().map(HttpListener::url).collect(),
            bound,
            thread: None,
        })
    }

    /// Starts loading the schemas and serving requests, unless the registry has no listeners.
    pub(crate) fn open(&mut self, shared: &SharedServer, registry: &Registry) -> Result<(), StartError> {
        if self.bound.is_empty() {
            return Ok(());
        }
        registry.start()?;
        let parts = RegistryServerParts {
            io: shared.io.clone(),
            cluster_id: shared.cluster_id.clone(),
            registry: registry.clone(),
            metadata: shared.metadata.clone(),
            configs: shared.configs.clone(),
            security: shared.security.clone(),
            authorization: shared.authorization.clone(),
            audit: shared.audit.clone(),
        };
        let thread = self.thread.insert(start_thread(&shared.io, "klamm-registry")?);
        RegistryServer::open(parts, std::mem::take(&mut self.bound), thread);
        Ok(())
    }
}
