//! Disconnects the clients of a broker that the rest of the cluster has probably replaced without its knowledge.
//!
//! A closed connection fails the waiting requests of every API, and makes the client refresh its metadata. An error response
//! would let the client refresh it from this broker. The listeners stay open, because an isolated broker cannot rule out
//! that it is the last one running. See docs/decisions/0031-self-healing.md.

use std::time::Duration;

use klamm_config::SelfHealingConfig;
use klamm_io::{TaskKind, time};
use klamm_lifecycle::{BrokerSession, FencingCheck, PeerContact};
use klamm_quorum::QuorumHandle;
use klamm_server::SocketServer;

use crate::shared_server::SharedServer;

pub(crate) struct IsolationMonitor {
    session: BrokerSession,
    quorum: QuorumHandle,
    peers: FencingCheck,
    sockets: SocketServer,
    /// The time without contact after which the controller replaces this broker.
    contact_timeout: Duration,
    /// Whether clients are disconnected. Otherwise, isolation is only reported.
    is_healing: bool,
}

impl IsolationMonitor {
    pub(crate) fn start(shared: &SharedServer, session: &BrokerSession) {
        let config = SelfHealingConfig::new(&shared.config);
        let monitor = Self {
            session: session.clone(),
            quorum: shared.quorum.clone(),
            peers: shared.fencing_check(),
            sockets: shared.sockets.clone(),
            contact_timeout: config.silence_timeout.unwrap_or(session.timeout()),
            is_healing: config.is_enabled,
        };
        let tasks = shared.io.tasks.child("isolation-monitor");
        tasks.spawn(TaskKind::IsrMaintenance, monitor.run());
    }

    async fn run(self) {
        loop {
            self.wait_for_lost_contact().await;
            Box::pin(self.disconnect_clients_while_replaced()).await;
            self.session.set_isolated(false);
        }
    }

    /// Counts checks instead of reading the clock, so that a pause of this process is no evidence.
    async fn wait_for_lost_contact(&self) {
        let mut lost_for = Duration::ZERO;
        loop {
            time::sleep(CHECK_INTERVAL).await;
            lost_for += CHECK_INTERVAL;
            if !self.has_lost_contact() {
                lost_for = Duration::ZERO;
            } else if lost_for >= self.contact_timeout {
                return;
            }
        }
    }

    /// Returns when the contact with the active controller is restored.
    async fn disconnect_clients_while_replaced(&self) {
        let mut is_logged = false;
        let mut unanswered_for = Duration::ZERO;
        while self.has_lost_contact() {
            let contact = self.peers.contact_peers().await;
            let is_isolated = contact == Some(PeerContact::Silent);
            if !is_isolated {
                self.peers.refresh().await;
            }
            if !self.has_lost_contact() {
                return;
            }
            unanswered_for = match contact {
                Some(PeerContact::Silent | PeerContact::Refused) => unanswered_for + RECHECK_INTERVAL,
                Some(PeerContact::Responsive) | None => Duration::ZERO,
            };
            // Refusals usually mean that the other brokers are stopped, so they are reported late and disconnect no client.
            self.session
                .set_isolated(is_isolated || unanswered_for > self.session.timeout());
            let is_fenced = self.peers.is_fenced();
            if self.is_healing && (is_isolated || is_fenced) {
                if !is_logged {
                    is_logged = true;
                    tracing::warn!(
                        is_isolated,
                        is_fenced,
                        "disconnecting clients periodically, because this broker reaches no active controller and has \
                         probably been replaced; check its network"
                    );
                }
                self.sockets.quotas().close_all();
            }
            time::sleep(RECHECK_INTERVAL).await;
        }
    }

    /// A blocked metadata disk does not count, because heartbeat responses then still report a fencing.
    fn has_lost_contact(&self) -> bool {
        let quorum = self.quorum.status();
        !quorum.has_controller() && quorum.disk_blocked_since.is_none()
    }
}

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const RECHECK_INTERVAL: Duration = Duration::from_secs(3);
