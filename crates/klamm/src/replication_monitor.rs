//! Runs the checks for stalled followers, and requests fencing while no follower can replicate from this broker.

use std::sync::Arc;
use std::time::Duration;

use klamm_client::{read_software_version, software_version_request};
use klamm_config::SelfHealingConfig;
use klamm_io::{DiskThreads, TaskKind, time};
use klamm_lifecycle::{BrokerSession, ControllerChannel};
use klamm_quorum::MetadataCache;
use klamm_replica::{ReplicaManager, StallVerdict};
use klamm_types::NodeId;

use crate::membership;
use crate::shared_server::SharedServer;

pub(crate) struct ReplicationMonitor {
    node_id: NodeId,
    replicas: Arc<ReplicaManager>,
    session: BrokerSession,
    metadata: MetadataCache,
    controller: ControllerChannel,
    disk_threads: DiskThreads,
    stall_timeout: Duration,
    fetch_period: Duration,
}

impl ReplicationMonitor {
    pub(crate) fn start(shared: &SharedServer, replicas: &Arc<ReplicaManager>, session: &BrokerSession) {
        let config = SelfHealingConfig::new(&shared.config);
        let Some(stall_timeout) = config.stall_timeout else {
            return;
        };
        let monitor = Self {
            node_id: shared.config.node_id(),
            replicas: replicas.clone(),
            session: session.clone(),
            metadata: shared.metadata.clone(),
            controller: membership::controller_channel(shared, "self-healing", CHECK_INTERVAL),
            disk_threads: shared.io.disk_threads.clone(),
            stall_timeout,
            fetch_period: config.fetch_period,
        };
        let tasks = shared.io.tasks.child("replication-monitor");
        tasks.spawn(TaskKind::IsrMaintenance, monitor.run());
    }

    async fn run(self) {
        loop {
            let StallVerdict::LeaderUnreachable(followers) = self.next_verdict().await else {
                continue;
            };
            if !self.has_klamm_controller().await {
                continue;
            }
            tracing::warn!(
                ?followers,
                stalled_for = ?self.stall_timeout,
                "requesting to hand over leadership because no in-sync follower makes progress; check that the other \
                 brokers reach the inter-broker listener, also with large packets"
            );
            self.session.set_unreachable(true);
            while self.is_still_unreachable().await {}
            // A fenced broker has no followers that could show a recovery. It rejoins as a follower, and the controller
            // delays the return of its leaderships.
            let is_fenced = !self.metadata.load().image.cluster.is_active(self.node_id);
            if is_fenced {
                time::sleep(FENCED_PERIOD).await;
            }
            self.session.set_unreachable(false);
        }
    }

    async fn is_still_unreachable(&self) -> bool {
        let verdict = self.next_verdict().await;
        matches!(verdict, StallVerdict::LeaderUnreachable(_)) && self.has_klamm_controller().await
    }

    async fn next_verdict(&self) -> StallVerdict {
        time::sleep(CHECK_INTERVAL).await;
        if !self.replicas.isr().may_have_stalls() {
            return StallVerdict::Inconclusive;
        }
        let replicas = self.replicas.clone();
        let checks_max = self.stall_timeout.as_secs() / CHECK_INTERVAL.as_secs();
        let fetch_period = self.fetch_period;
        self.disk_threads
            .run(move || replicas.isr().check_stalls(checks_max, fetch_period))
            .await
    }

    /// Returns whether the active controller responds and runs Klamm. A Kafka controller would fence this broker even if
    /// the followers are the ones that have failed.
    async fn has_klamm_controller(&self) -> bool {
        let request = software_version_request();
        let response = self.controller.send(&request, |_| false).await;
        response.is_ok_and(|response| read_software_version(&response).is_some())
    }
}

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const FENCED_PERIOD: Duration = Duration::from_secs(10);
