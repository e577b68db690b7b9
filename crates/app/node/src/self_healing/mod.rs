//! Runs the broker's [`Healer`] on the main thread: measures its inputs and executes its actions. All rules are in `klamm-healing`.

mod event_log;
mod local_queries;
mod peer_queries;

use std::pin::pin;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use klamm_config::SelfHealingConfig;
use klamm_healing::{Action, Healer, Observation, Query, TICK_INTERVAL, Tick};
use klamm_io::{TaskKind, time};
use klamm_lifecycle::{BrokerLifecycle, BrokerState, DirectoryAssignments};
use klamm_quorum::QuorumStatus;
use klamm_replica::ReplicaManager;

use self::local_queries::LocalQueries;
use self::peer_queries::PeerQueries;
use crate::broker_threads::BrokerThreads;
use crate::shared_server::SharedServer;

struct Driver {
    shared: SharedServer,
    replicas: Arc<ReplicaManager>,
    lifecycle: BrokerLifecycle,
    local: LocalQueries,
    peers: PeerQueries,
}

pub(crate) fn start(
    shared: &SharedServer,
    replicas: &Arc<ReplicaManager>,
    lifecycle: &BrokerLifecycle,
    threads: &BrokerThreads,
    assignments: DirectoryAssignments,
) {
    let config = SelfHealingConfig::new(&shared.config);
    let driver = Driver {
        shared: shared.clone(),
        replicas: replicas.clone(),
        lifecycle: lifecycle.clone(),
        local: LocalQueries::new(shared, replicas, threads, assignments),
        peers: PeerQueries::new(shared),
    };
    let tasks = shared.io.tasks.child("self-healing");
    if config.stall_timeout.is_some() {
        driver.peers.keep_controller_connection(&tasks, replicas.clone());
    }
    tasks.spawn(TaskKind::IsrMaintenance, driver.run(Healer::new(config)));
}

impl Driver {
    async fn run(self, mut healer: Healer) {
        // The healer limits this set to one query of each kind, and the removals that followed from the previous one.
        let mut running = FuturesUnordered::new();
        let mut next_tick = pin!(time::sleep(TICK_INTERVAL));
        loop {
            let actions = tokio::select! {
                biased;
                Some(result) = running.next() => match result {
                    Some(observation) => healer.observe(observation),
                    None => continue,
                },
                () = next_tick.as_mut() => {
                    next_tick.set(time::sleep(TICK_INTERVAL));
                    healer.tick(self.measure())
                }
            };
            self.lifecycle.set_health(healer.health());
            running.extend(actions.into_iter().map(|action| self.execute(action)));
        }
    }

    fn measure(&self) -> Tick {
        let own_id = self.shared.config.node_id();
        let published = self.shared.metadata.load();
        let cluster = &published.image.cluster;
        let peers = cluster.brokers.values().filter(|broker| broker.id != own_id);
        let has_started = self.lifecycle.status().state >= BrokerState::Running;
        let quorum = self.shared.quorum.status();
        Tick {
            is_active: has_started && cluster.is_active(own_id),
            peers: peers.map(|broker| (broker.id, broker.is_active())).collect(),
            has_lost_controller: has_started && has_lost_controller(&quorum),
            has_stale_metadata: has_started && quorum.stale_since().is_some(),
            allows_early_failover: self.lifecycle.session().early_failover().is_allowed(),
            session_timeout: self.lifecycle.session().longest_timeout(),
            disks: self
                .replicas
                .directories()
                .iter()
                .map(|directory| directory.sample_disk())
                .collect(),
            followers: self.replicas.isr().follower_timings(),
            leaderships: self.replicas.leaders_count(),
            unsettled_partitions: self.local.followers.unsettled_count(),
        }
    }

    async fn execute(&self, action: Action) -> Option<Observation> {
        match action {
            Action::Query(query) => return Some(self.query(query).await),
            Action::RemoveStalled(stalled, partitions) => {
                self.local
                    .with_followers(move |followers| followers.remove_stalled(&stalled, &partitions))
                    .await;
            }
            Action::Exclude(excluded) => self.replicas.isr().set_excluded(&excluded),
            Action::RemoveExcluded(removals) => {
                self.local
                    .with_followers(move |followers| followers.remove_excluded(&removals))
                    .await;
            }
            Action::DisconnectClients => self.shared.sockets.quotas().close_all(),
            Action::DisconnectBlocked { includes_all } => self.shared.sockets.disconnect_blocked_threads(includes_all),
            Action::Log(event) => event_log::log(&event),
        }
        None
    }

    /// The requests to other nodes are boxed, so that the frequent local queries allocate little.
    async fn query(&self, query: Query) -> Observation {
        match query {
            Query::Threads => self.local.ping_threads().await,
            Query::DiskPlan(orders) => Box::pin(self.local.plan_disks(orders)).await,
            Query::Lags => Observation::Lags(self.local.with_followers(|followers| followers.sample_lags()).await),
            Query::Progress {
                reads_tcp_counters,
                lists_followers,
            } => self.local.sample_progress(reads_tcp_counters, lists_followers).await,
            Query::PeerHealth(peers) => Box::pin(self.peers.check_health(&peers)).await,
            Query::LargePackets(peers, timeout) => Box::pin(self.peers.exchange_large_packets(&peers, timeout)).await,
            Query::Handover(followers) => Box::pin(self.peers.check_handover(&followers)).await,
            Query::Probes(peers) => Box::pin(self.peers.request_probes(&peers)).await,
            Query::Contact => Box::pin(self.peers.check_contact(&self.shared.quorum)).await,
        }
    }
}

/// A blocked metadata disk does not count, because it is no fault of the network.
fn has_lost_controller(quorum: &QuorumStatus) -> bool {
    !quorum.has_controller() && quorum.disk_blocked_since.is_none()
}
