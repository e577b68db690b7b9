//! Applies metadata changes on a broker in two stages, like Kafka's `BrokerMetadataPublisher`: first to the
//! configuration and the group coordinators, then to the sockets and the replicas. Each stage preserves the order of
//! the changes. The second stage locks partitions, so it runs on the broker's background thread.

use std::sync::Arc;

use klamm_config::{NodeConfig, ThreadCounts};
use klamm_coordinator_runtime::CoordinatorShards;
use klamm_io::{DiskThreads, Io, TaskKind, Tasks, ThreadHandle, watch};
use klamm_lifecycle::{BrokerSession, DirectoryAssignments};
use klamm_quorum::MetadataUpdate;
use klamm_replica::ReplicaManager;
use klamm_server::{DynamicConfigs, SocketServer};
use klamm_types::Offset;
use tokio::sync::mpsc;

use crate::broker_listeners::BrokerListeners;
use crate::broker_threads::BrokerThreads;
use crate::membership;
use crate::shared_server::SharedServer;

/// The components other than the replicas that receive metadata updates.
pub(crate) struct MetadataSubscribers {
    configs: Arc<DynamicConfigs>,
    sockets: SocketServer,
    disk_threads: DiskThreads,
    listeners: BrokerListeners,
    pub(crate) coordinators: CoordinatorShards,
    pub(crate) assignments: DirectoryAssignments,
}

/// An update that the first stage has applied to the configuration and the group coordinators.
struct StagedUpdate {
    update: MetadataUpdate,
    /// The node's new configuration, if the update changed it.
    config: Option<Arc<NodeConfig>>,
}

impl MetadataSubscribers {
    pub(crate) fn new(
        shared: &SharedServer,
        session: &BrokerSession,
        listeners: BrokerListeners,
        threads: &BrokerThreads,
    ) -> Self {
        let SharedServer { io, config, .. } = shared;
        let retry = membership::FORWARDING_RETRY_TIMEOUT;
        let channel = membership::controller_channel(shared, "directory-assignments", retry);
        Self {
            configs: shared.configs.clone(),
            sockets: shared.sockets.clone(),
            disk_threads: io.disk_threads.clone(),
            listeners,
            coordinators: CoordinatorShards::start(io, config, session, &threads.coordinators),
            assignments: DirectoryAssignments::start(io, config.node_id(), shared.metadata.clone(), channel),
        }
    }

    /// Starts both stages. Returns a watch on the metadata offset up to which replica roles have been applied.
    pub(crate) fn start(
        self,
        io: &Io,
        replicas: &Arc<ReplicaManager>,
        updates: mpsc::Receiver<MetadataUpdate>,
        tasks: &Tasks,
        background: &ThreadHandle,
    ) -> watch::Receiver<Offset> {
        let (applied_sender, applied) = watch::channel(Offset::UNKNOWN);
        let (staged_sender, staged) = mpsc::channel(STAGED_UPDATES_MAX);
        io.metrics.queue("metadata-updates-staged", &staged_sender);
        let configs = self.configs.clone();
        let coordinators = self.coordinators.clone();
        let first_stage = update_configs_and_coordinators(configs, coordinators, updates, staged_sender, tasks.clone());
        tasks.spawn(TaskKind::MetadataPublisher, first_stage);
        let second_stage = update_sockets_and_replicas(replicas.clone(), self, staged, applied_sender, tasks.clone());
        background.enter(|| tasks.spawn(TaskKind::MetadataPublisher, second_stage));
        applied
    }
}

/// Runs the first stage, which updates the configuration and the group coordinators. This stage never waits for logs to
/// open, because the coordinator must already know any topic that a joining group member has seen in this broker's
/// metadata.
async fn update_configs_and_coordinators(
    configs: Arc<DynamicConfigs>,
    coordinators: CoordinatorShards,
    mut updates: mpsc::Receiver<MetadataUpdate>,
    staged: mpsc::Sender<StagedUpdate>,
    scope: Tasks,
) {
    while let Some(update) = scope.next(&mut updates).await {
        let config = configs.apply(&update.delta, &update.published.image);
        coordinators
            .notify_metadata(&update.delta, &update.published, configs.node())
            .await;
        let is_sent = tokio::select! {
            biased;
            is_sent = staged.send(StagedUpdate { update, config }) => is_sent.is_ok(),
            () = scope.cancelled() => false,
        };
        if !is_sent {
            return;
        }
    }
}

/// Runs the second stage, which updates the sockets and the replicas, and publishes the applied metadata offset to
/// `applied`. Logs open in the background and do not block later updates.
async fn update_sockets_and_replicas(
    replicas: Arc<ReplicaManager>,
    subscribers: MetadataSubscribers,
    mut staged: mpsc::Receiver<StagedUpdate>,
    applied: watch::Sender<Offset>,
    scope: Tasks,
) {
    loop {
        let next = tokio::select! {
            biased;
            new = replicas.new_partitions() => {
                subscribers.assignments.report(new.misplaced).await;
                subscribers.coordinators.load_opened_partitions(&new.opened).await;
                continue;
            }
            next = scope.next(&mut staged) => next,
        };
        let Some(StagedUpdate { update, config }) = next else {
            return;
        };
        let image = &update.published.image;
        if let Some(config) = config {
            // The pool logs a failure to start a thread.
            let _ = subscribers.disk_threads.grow(ThreadCounts::disk(&config));
            subscribers.sockets.set_config(&config).await;
            subscribers.listeners.reconfigure(config.clone()).await;
            replicas.set_node_config(config, image);
        }
        subscribers.sockets.set_client_quotas(&image.client_quotas).await;
        // With a backlog of updates, these waits would add up.
        if staged.is_empty() {
            replicas.finish_commits(&update.delta).await;
        }
        let misplaced = replicas.apply_metadata(&update.delta, image);
        replicas.readiness().set_applied_offset(update.published.last_offset);
        subscribers.assignments.report(misplaced).await;
        subscribers.coordinators.apply_elections(&update.delta, &replicas).await;
        applied.send_replace(update.published.last_offset);
    }
}

/// The maximum number of updates by which the coordinators may be ahead of the replicas.
const STAGED_UPDATES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use klamm_config::Properties;
    use klamm_io::{sim, time};
    use klamm_metadata::MetadataDelta;
    use klamm_protocol::MetadataRecord;
    use klamm_protocol::messages::ConfigRecord;
    use klamm_quorum::PublishedImage;

    use super::*;

    #[test]
    fn coordinators_receive_updates_ahead_of_the_replicas() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("broker").io();
            let text = "process.roles=broker\nnode.id=1\ncontroller.quorum.bootstrap.servers=localhost:9093\n\
                        controller.listener.names=CONTROLLER\n";
            let properties = Properties::parse(text.as_bytes()).unwrap();
            let config = Arc::new(NodeConfig::from_properties(&properties, &[]).unwrap());
            let configs = DynamicConfigs::new(config.clone());
            let session = BrokerSession::new(std::time::Duration::from_secs(9));
            let coordinators = CoordinatorShards::start(&io, &config, &session, &[]);
            let (updates_sender, updates) = mpsc::channel(4);
            // The channel holds only one update, which simulates a replica stage that is stuck at the first update.
            let (staged_sender, mut staged) = mpsc::channel(1);
            let first_stage = update_configs_and_coordinators(
                configs.clone(),
                coordinators,
                updates,
                staged_sender,
                io.tasks.clone(),
            );
            io.tasks.spawn(TaskKind::MetadataPublisher, first_stage);
            for retention_ms in ["6000", "7000"] {
                updates_sender
                    .send(default_retention_update(retention_ms))
                    .await
                    .unwrap();
            }
            time::sleep(Duration::from_millis(1)).await;
            assert_eq!(configs.node().log_retention_ms(), 7000);
            for retention_ms in [6000, 7000] {
                let config = staged.recv().await.and_then(|staged| staged.config);
                assert_eq!(config.map(|config| config.log_retention_ms()), Some(retention_ms));
            }
        });
    }

    fn default_retention_update(retention_ms: &str) -> MetadataUpdate {
        let mut delta = MetadataDelta::new(klamm_metadata::MetadataImage::default());
        let record = ConfigRecord {
            resource_type: 4,
            name: "log.retention.ms".to_owned(),
            value: Some(retention_ms.to_owned()),
            ..Default::default()
        };
        delta.replay(&MetadataRecord::Config(record)).unwrap();
        let published = PublishedImage {
            image: delta.image().clone(),
            ..Default::default()
        };
        MetadataUpdate {
            delta: Arc::new(delta),
            published: Arc::new(published),
        }
    }
}
