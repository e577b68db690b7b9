//! The controller role, like Kafka's `ControllerServer`: runs as active or standby and serves the controller listeners.
//!
//! The controller serves requests as soon as its quorum component is running. Startup does not wait for a quorum leader,
//! because the leader may be a node that starts later.

use std::path::Path;

use klamm_controller::{Activation, ControllerConfig};
use klamm_io::{SocketAddr, TaskKind, Tasks};
use klamm_quorum::{BootstrapMetadata, ControllerHandle, MetadataPublisher, MetadataUpdate};
use klamm_server::{Apis, ControllerNode, ControllerParts};
use tokio::sync::mpsc;

use crate::membership;
use crate::shared_server::SharedServer;
use crate::start_error::StartError;

pub(crate) struct ControllerServer {
    controller: ControllerHandle,
    registration_updates: mpsc::Receiver<MetadataUpdate>,
    /// `None` if the broker on the same node applies configuration updates.
    config_updates: Option<mpsc::Receiver<MetadataUpdate>>,
}

impl ControllerServer {
    /// Starts the controller and subscribes to the metadata updates that it needs.
    pub(crate) fn start(shared: &SharedServer, publisher: &mut MetadataPublisher) -> Result<Self, StartError> {
        let SharedServer { io, config, .. } = shared;
        let bootstrap = BootstrapMetadata::read(io.disk.as_ref(), Path::new(&config.metadata_log_dir()))?;
        let activation = Activation {
            bootstrap_records: bootstrap.records,
        };
        let controller_config = ControllerConfig::new(config.clone(), &shared.cluster_id);
        Ok(Self {
            controller: ControllerHandle::start(io, shared.quorum.clone(), controller_config, activation)?,
            registration_updates: publisher.subscribe(),
            config_updates: (!config.is_broker()).then(|| publisher.subscribe()),
        })
    }

    /// Starts applying metadata, registers the controller, and returns the request handlers for the `bound` listeners.
    pub(crate) fn serve(self, shared: &SharedServer, bound: &[(String, SocketAddr)]) -> Apis {
        let SharedServer { io, config, quorum, .. } = shared;
        if let Some(updates) = self.config_updates {
            let tasks = io.tasks.child("configuration");
            let task = update_configs(shared.clone(), updates, tasks.clone());
            tasks.spawn(TaskKind::MetadataPublisher, task);
        }
        membership::register_controller(shared, bound, self.registration_updates);
        Apis::Controller(ControllerNode::new(ControllerParts {
            io: io.clone(),
            config: config.clone(),
            cluster_id: shared.cluster_id.clone(),
            metadata: shared.metadata.clone(),
            quorum: quorum.clone(),
            controller: self.controller,
            configs: shared.configs.clone(),
            log_levels: klamm_logging::process_levels(),
            authorization: shared.authorization.clone(),
            audit: shared.audit.clone(),
        }))
    }
}

async fn update_configs(shared: SharedServer, mut updates: mpsc::Receiver<MetadataUpdate>, scope: Tasks) {
    while let Some(update) = scope.next(&mut updates).await {
        if let Some(config) = shared.configs.apply(&update.delta, &update.published.image) {
            shared.sockets.set_config(&config).await;
        }
    }
}
