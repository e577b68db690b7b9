//! Runs the checks for stalled and slow followers, and requests fencing while no follower can replicate from this broker.
//! Afterwards, the broker stays demoted until a probe by one of those followers succeeds.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::{ReachabilityProbe, read_software_version, software_version_request};
use klamm_config::SelfHealingConfig;
use klamm_io::{DiskThreads, TaskKind, time};
use klamm_lifecycle::{BrokerChannels, BrokerSession, ControllerChannel, LargePacketCheck};
use klamm_quorum::MetadataCache;
use klamm_replica::{DELAY_CHECKS_PER_SECOND, ReplicaManager, StallVerdict};
use klamm_types::NodeId;
use parking_lot::Mutex;

use crate::membership;
use crate::peer_health::active_peers;
use crate::shared_server::SharedServer;

pub(crate) struct ReplicationMonitor {
    node_id: NodeId,
    replicas: Arc<ReplicaManager>,
    session: BrokerSession,
    metadata: MetadataCache,
    controller: ControllerChannel,
    brokers: BrokerChannels,
    disk_threads: DiskThreads,
    /// Whether stalls cause ISR changes and handovers. Otherwise, an unreachable listener is only reported.
    is_healing: bool,
    stall_timeout: Duration,
    fetch_period: Duration,
    /// The result of the last [`LargePacketCheck`].
    large_packet_loss: Mutex<Option<BTreeSet<NodeId>>>,
}

impl ReplicationMonitor {
    pub(crate) fn start(shared: &SharedServer, replicas: &Arc<ReplicaManager>, session: &BrokerSession) {
        let config = SelfHealingConfig::new(&shared.config);
        let monitor = Self {
            node_id: shared.config.node_id(),
            replicas: replicas.clone(),
            session: session.clone(),
            metadata: shared.metadata.clone(),
            controller: membership::controller_channel(shared, "self-healing", CONTROLLER_TIMEOUT),
            brokers: shared.broker_channels(CLIENT_ID),
            disk_threads: shared.io.disk_threads.clone(),
            is_healing: config.stall_timeout.is_some(),
            stall_timeout: config.stall_timeout.unwrap_or(config.fetch_period.max(PROBE_INTERVAL)),
            fetch_period: config.fetch_period,
            large_packet_loss: Mutex::new(None),
        };
        let tasks = shared.io.tasks.child("replication-monitor");
        tasks.spawn(TaskKind::IsrMaintenance, monitor.run());
    }

    async fn run(self) {
        tokio::join!(
            Box::pin(self.watch_followers()),
            Box::pin(self.watch_large_packets()),
            Box::pin(self.keep_controller_connection())
        );
    }

    async fn watch_large_packets(&self) {
        let mut check = LargePacketCheck::new(self.node_id, self.brokers.clone(), self.stall_timeout);
        loop {
            time::sleep(LARGE_PACKET_INTERVAL).await;
            if !self.replicas.isr().has_klamm_followers() {
                continue;
            }
            let affected = check.run(&self.active_peers()).await;
            if let Some(brokers) = &affected
                && !self.loses_large_packets()
            {
                tracing::warn!(
                    ?brokers,
                    "large packets to or from other brokers are lost while small ones arrive; check this host's MTU and firewall"
                );
            }
            *self.large_packet_loss.lock() = affected;
        }
    }

    fn loses_large_packets(&self) -> bool {
        self.large_packet_loss.lock().is_some()
    }

    /// Connects before a handover needs the connection, because a TLS handshake fails once large packets are lost.
    async fn keep_controller_connection(&self) {
        loop {
            time::sleep(KEEPALIVE_INTERVAL).await;
            if self.is_healing && self.replicas.isr().has_klamm_followers() {
                self.has_klamm_controller().await;
            }
        }
    }

    async fn watch_followers(&self) {
        if self.is_healing {
            return self.heal().await;
        }
        self.check_listener_at_startup().await;
        loop {
            if let StallVerdict::LeaderUnreachable(followers) = self.next_verdict().await {
                self.check_listener(&followers).await;
            }
        }
    }

    /// Checks the listener of a broker that has no followers yet, before a rolling restart makes it a leader.
    async fn check_listener_at_startup(&self) {
        time::sleep(PROBE_INTERVAL).await;
        while !self.is_active(self.node_id) {
            time::sleep(PROBE_INTERVAL).await;
        }
        let peers = self.active_peers();
        if peers.len() > 1 && !self.replicas.isr().has_klamm_followers() {
            self.check_listener(&peers).await;
        }
    }

    /// If the probes by `peers` fail, reports this broker as unreachable until one succeeds.
    async fn check_listener(&self, peers: &BTreeSet<NodeId>) {
        if self.confirm_unreachable(peers).await {
            self.session.set_demoted(true);
            self.wait_until_reached(peers).await;
            self.session.set_demoted(false);
        }
    }

    /// Requests probes from `peers`, and returns whether two fail before one succeeds. Lost large packets need no probe.
    async fn confirm_unreachable(&self, peers: &BTreeSet<NodeId>) -> bool {
        if self.loses_large_packets() {
            return true;
        }
        let mut failed = Vec::new();
        for peer in peers {
            match self.probe_from(*peer).await {
                Some(true) => return false,
                Some(false) => failed.push(*peer),
                None => {}
            }
            if failed.len() > 1 && self.is_active(self.node_id) {
                tracing::warn!(
                    brokers = ?failed,
                    "other brokers cannot reach the inter-broker listener; check its advertised address and the firewall"
                );
                return true;
            }
        }
        false
    }

    async fn heal(&self) {
        let startup_check = async {
            self.check_listener_at_startup().await;
            std::future::pending::<(Reaction, BTreeSet<NodeId>)>().await
        };
        let (mut reaction, mut followers) = tokio::select! {
            biased;
            stalled = self.wait_until_unreachable() => stalled,
            never = startup_check => never,
        };
        loop {
            self.session.set_demoted(true);
            if reaction == Reaction::HandOver {
                self.hand_over(&followers).await;
            }
            // Keep checking, because a demoted broker can still be elected, for example when another broker fails.
            let stalled_again = tokio::select! {
                biased;
                stalled = self.wait_until_unreachable() => Some(stalled),
                () = self.wait_until_reached(&followers) => None,
            };
            (reaction, followers) = match stalled_again {
                Some(stalled) => stalled,
                None => {
                    tracing::info!("this broker is no longer demoted; its leaderships return after a stable period");
                    self.session.set_demoted(false);
                    self.wait_until_unreachable().await
                }
            };
        }
    }

    /// Waits until this broker must hand over or report that it is unreachable. Also returns the stalled followers.
    async fn wait_until_unreachable(&self) -> (Reaction, BTreeSet<NodeId>) {
        // The time that followers have left to resume fetching after their disks were last reported as blocked.
        let mut grace = Duration::ZERO;
        let mut policy = ReactionPolicy::default();
        loop {
            grace = grace.saturating_sub(CHECK_INTERVAL);
            policy.start_check();
            let StallVerdict::LeaderUnreachable(followers) = self.next_verdict().await else {
                continue;
            };
            let (are_blocked, has_klamm_controller) = tokio::join!(
                Box::pin(self.are_blocked_by_disks(&followers)),
                self.has_klamm_controller()
            );
            if are_blocked {
                if grace.is_zero() {
                    tracing::warn!(
                        ?followers,
                        "replication is stalled because the followers' disks are slow or full"
                    );
                }
                grace = self.stall_timeout;
            }
            let Some(reaction) = policy.choose(has_klamm_controller).filter(|_| grace.is_zero()) else {
                continue;
            };
            if reaction == Reaction::HandOver
                || (self.session.demotion().is_none() && Box::pin(self.confirm_unreachable(&followers)).await)
            {
                return (reaction, followers);
            }
        }
    }

    /// Returns whether their own disks explain the stall of all `followers`, or of all but one, so that this broker is not
    /// the outlier.
    async fn are_blocked_by_disks(&self, followers: &BTreeSet<NodeId>) -> bool {
        // Use new connections, because a hung disk may block the thread of an earlier one.
        let brokers = self.brokers.with_client_id(CLIENT_ID.to_owned());
        let reports = brokers.query_health(followers, HEALTH_TIMEOUT).await;
        let blocked = reports.iter().filter(|report| report.has_blocked_disk).count();
        followers.len() - blocked < 2
    }

    async fn hand_over(&self, followers: &BTreeSet<NodeId>) {
        tracing::warn!(
            ?followers,
            "requesting to hand over leadership because no in-sync follower replicates reliably; check that the other \
             brokers reach the inter-broker listener, also with large packets, and check this host for packet loss"
        );
        self.session.set_unreachable(true);
        while self.is_still_unreachable().await {}
        // A fenced broker has no followers that could show a recovery, so it rejoins as a follower.
        if !self.is_active(self.node_id) {
            time::sleep(FENCED_PERIOD).await;
        }
        self.session.set_unreachable(false);
    }

    /// Waits until one of `followers` reaches this broker, or until all of them have been unregistered.
    async fn wait_until_reached(&self, followers: &BTreeSet<NodeId>) {
        while self.is_any_registered(followers) {
            for follower in followers {
                if !self.loses_large_packets() && self.probe_from(*follower).await == Some(true) {
                    return;
                }
            }
            time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Returns whether `follower` reaches this broker, or `None` if it does not respond. A Kafka broker cannot probe.
    /// It counts as successful, or the demotion would never end.
    async fn probe_from(&self, follower: NodeId) -> Option<bool> {
        let request = ReachabilityProbe::request(self.node_id);
        // Use a new connection, because a lost large packet blocks the previous one.
        let brokers = self.brokers.with_client_id(CLIENT_ID.to_owned());
        let probe = Box::pin(brokers.send(follower, &request));
        let result = time::timeout(ReachabilityProbe::TIMEOUT * 2, probe).await;
        Some(ReachabilityProbe::read_result(&result.ok()?.ok()?).unwrap_or(true))
    }

    fn is_active(&self, broker: NodeId) -> bool {
        self.metadata.load().image.cluster.is_active(broker)
    }

    fn active_peers(&self) -> BTreeSet<NodeId> {
        active_peers(&self.metadata, self.node_id)
    }

    fn is_any_registered(&self, brokers: &BTreeSet<NodeId>) -> bool {
        let published = self.metadata.load();
        brokers.iter().any(|id| published.image.cluster.broker(*id).is_some())
    }

    async fn is_still_unreachable(&self) -> bool {
        let verdict = self.next_verdict().await;
        matches!(verdict, StallVerdict::LeaderUnreachable(_)) && self.has_klamm_controller().await == Some(true)
    }

    /// Waits for [`CHECK_INTERVAL`], and checks for followers that delay commits in the meantime.
    async fn watch_delays(&self) {
        if !self.is_healing || !self.replicas.isr().has_klamm_followers() {
            time::sleep(CHECK_INTERVAL).await;
            return;
        }
        let stall_timeout = self.stall_timeout;
        for _ in 0..DELAY_CHECKS_PER_SECOND {
            time::sleep(CHECK_INTERVAL / DELAY_CHECKS_PER_SECOND).await;
            if self.replicas.isr().has_unsettled_partitions() {
                let replicas = self.replicas.clone();
                self.disk_threads
                    .run(move || replicas.isr().check_delays(stall_timeout, true))
                    .await;
            } else {
                self.replicas.isr().check_delays(stall_timeout, false);
            }
        }
    }

    async fn next_verdict(&self) -> StallVerdict {
        self.watch_delays().await;
        let verdict = self.check_stalls().await;
        let affected = self.large_packet_loss.lock().clone();
        affected.map_or(verdict, StallVerdict::LeaderUnreachable)
    }

    async fn check_stalls(&self) -> StallVerdict {
        let checks_max = self.stall_timeout.as_secs() / CHECK_INTERVAL.as_secs();
        if !self.replicas.isr().start_stall_check(checks_max) {
            return StallVerdict::Inconclusive;
        }
        let replicas = self.replicas.clone();
        let fetch_period = self.fetch_period;
        let shrinks_isrs = self.is_healing;
        self.disk_threads
            .run(move || replicas.isr().check_stalls(checks_max, fetch_period, shrinks_isrs))
            .await
    }

    /// Returns whether the active controller runs Klamm, or `None` if it does not respond.
    async fn has_klamm_controller(&self) -> Option<bool> {
        let request = software_version_request();
        let response = self.controller.send(&request, |_| false).await;
        Some(read_software_version(&response.ok()?).is_some())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reaction {
    HandOver,
    /// Applies under a Kafka controller, which would fence this broker even if the followers have failed instead.
    Report,
}

/// Chooses the reaction to stalled followers from the state of the active controller.
#[derive(Default)]
struct ReactionPolicy {
    /// The checks that remain for followers to reconnect after an outage that also affected the controller.
    recovery_checks: u32,
}

impl ReactionPolicy {
    fn start_check(&mut self) {
        self.recovery_checks = self.recovery_checks.saturating_sub(1);
    }

    fn choose(&mut self, has_klamm_controller: Option<bool>) -> Option<Reaction> {
        match has_klamm_controller {
            None => {
                self.recovery_checks = RECOVERY_CHECKS;
                None
            }
            Some(_) if self.recovery_checks > 0 => None,
            Some(true) => Some(Reaction::HandOver),
            Some(false) => Some(Reaction::Report),
        }
    }
}

const RECOVERY_CHECKS: u32 = 4;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Leaves time for several retransmissions, because this broker may be losing packets.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(3);
/// Short, because it delays the handover of a broker that reaches no follower.
const HEALTH_TIMEOUT: Duration = Duration::from_millis(700);
const CLIENT_ID: &str = "klamm-self-healing";
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const LARGE_PACKET_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const FENCED_PERIOD: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_reported_under_a_kafka_controller() {
        assert_eq!(ReactionPolicy::default().choose(Some(false)), Some(Reaction::Report));
    }

    #[test]
    fn a_stall_must_outlast_a_controller_outage_to_cause_a_handover() {
        let mut policy = ReactionPolicy::default();
        let reactions = [None, Some(true), Some(true), Some(true), Some(true)].map(|controller| {
            policy.start_check();
            policy.choose(controller)
        });
        assert_eq!(reactions, [None, None, None, None, Some(Reaction::HandOver)]);
    }
}
