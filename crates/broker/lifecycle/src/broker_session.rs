//! The broker's own estimate of how long its session with the controllers remains valid.
//!
//! A broker that is partitioned from the controllers may have lost all its leaderships without noticing. It must then
//! not serve state that a new leader may have changed: a mirroring tool that read stale offsets would copy records
//! twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_healing::BrokerHealth;
use klamm_io::{Io, Monotonic, TaskKind, time, watch};
use klamm_quorum::QuorumStatus;
use klamm_replica::LeaderStatus;
use parking_lot::Mutex;

use crate::EarlyFailover;

/// The broker's view of its session. Clones share it.
#[derive(Clone, Debug)]
pub struct BrokerSession {
    timeout: Duration,
    /// The session timeout that a Klamm controller reported last, or 0.
    controller_timeout_ms: Arc<AtomicU64>,
    expires_at: Arc<AtomicU64>,
    early_failover: EarlyFailover,
    health: Arc<Mutex<BrokerHealth>>,
    /// The time until which this broker counts as being in contact with the active controller.
    in_contact_until: Arc<AtomicU64>,
    /// The follower silence threshold that applies without that contact.
    fetch_period: Duration,
    quorum: Option<watch::Receiver<QuorumStatus>>,
}

/// The expiry time that marks a session which this broker ended voluntarily.
const RELINQUISHED: u64 = 0;
/// The follower silence threshold that applies while this broker's metadata is stale (see `follower_silence_threshold`).
/// The value is twice the default maximum wait time of a follower's fetch request.
const STALE_METADATA_SILENCE: Duration = Duration::from_secs(1);
const CONTACT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl BrokerSession {
    /// Creates a session that does not expire before the first heartbeats. `timeout` is `broker.session.timeout.ms`,
    /// which must match the controllers' value.
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            controller_timeout_ms: Arc::default(),
            expires_at: Arc::new(AtomicU64::new(u64::MAX)),
            early_failover: EarlyFailover::default(),
            health: Arc::default(),
            in_contact_until: Arc::new(AtomicU64::new(u64::MAX)),
            fetch_period: timeout,
            quorum: None,
        }
    }

    /// Attaches the quorum status, which reports when metadata cannot be written to disk. The node then misses leader
    /// elections even though its session is valid.
    #[must_use]
    pub fn with_quorum(self, quorum: watch::Receiver<QuorumStatus>) -> Self {
        let quorum = Some(quorum);
        Self { quorum, ..self }
    }

    /// Starts tracking the contact with the active controller, which can fence a disconnected or silent broker long before
    /// the session timeout. `fetch_period` is the period within which a healthy follower fetches several times.
    #[must_use]
    pub fn with_contact_checks(mut self, io: &Io, fetch_period: Duration) -> Self {
        self.fetch_period = fetch_period.min(self.timeout);
        let checks = self.clone().check_contact(io.clone());
        io.tasks
            .child("controller-contact")
            .spawn(TaskKind::IsrMaintenance, checks);
        self
    }

    async fn check_contact(self, io: Io) {
        loop {
            // Count from before the sleep, because the quorum status is outdated right after a pause of this process.
            let until = io.clock.monotonic().plus(CONTACT_CHECK_INTERVAL * 4);
            time::sleep(CONTACT_CHECK_INTERVAL).await;
            let has_contact = self
                .quorum
                .as_ref()
                .is_none_or(|quorum| quorum.borrow().has_live_leader);
            self.in_contact_until
                .store(if has_contact { until.0 } else { 0 }, Ordering::Relaxed);
        }
    }

    #[must_use]
    pub fn with_early_failover(self, early_failover: EarlyFailover) -> Self {
        Self { early_failover, ..self }
    }

    pub fn early_failover(&self) -> &EarlyFailover {
        &self.early_failover
    }

    pub fn leader_status(&self) -> LeaderStatus {
        match self.early_failover.leader_status() {
            LeaderStatus::Confirmed if self.expires_at.load(Ordering::Relaxed) == RELINQUISHED => {
                LeaderStatus::Relinquished
            }
            status => status,
        }
    }

    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the longer of this broker's and the controller's timeout. Operators often set it only on the controllers.
    pub fn longest_timeout(&self) -> Duration {
        Duration::from_millis(self.controller_timeout_ms.load(Ordering::Relaxed)).max(self.timeout)
    }

    pub(crate) fn set_controller_timeout_ms(&self, timeout_ms: u64) {
        self.controller_timeout_ms.store(timeout_ms, Ordering::Relaxed);
    }

    /// Extends the session from `sent`, the send time of the second-to-last successful heartbeat. The last heartbeat does
    /// not extend the session yet, because metadata changes that preceded that heartbeat may not have reached this broker.
    pub fn renew(&self, sent: Monotonic) {
        self.expires_at.store(sent.plus(self.timeout).0, Ordering::Relaxed);
    }

    /// Ends the session because this broker is requesting to be fenced. Until the broker is unfenced again, other replicas
    /// may replace it as leader.
    pub fn relinquish(&self) {
        self.expires_at.store(RELINQUISHED, Ordering::Relaxed);
    }

    pub fn health(&self) -> BrokerHealth {
        *self.health.lock()
    }

    pub(crate) fn set_health(&self, health: BrokerHealth) {
        *self.health.lock() = health;
    }

    /// Returns the period of follower silence after which this broker must assume that a follower may have replaced it as
    /// leader. Returns `None` while the session is valid and metadata is arriving.
    pub fn follower_silence_threshold(&self, now: Monotonic) -> Option<Duration> {
        let has_stale_metadata = |quorum: &watch::Receiver<QuorumStatus>| quorum.borrow().stale_since().is_some();
        match self.expires_at.load(Ordering::Relaxed) {
            RELINQUISHED => Some(Duration::ZERO),
            _ if self.quorum.as_ref().is_some_and(has_stale_metadata) => Some(STALE_METADATA_SILENCE.min(self.timeout)),
            _ if now.0 >= self.in_contact_until.load(Ordering::Relaxed) => Some(self.fetch_period),
            expires_at => (now.0 >= expires_at).then_some(self.timeout),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker_lifecycle::tests::quorum_with_leader;

    #[test]
    fn a_broker_without_contact_to_the_controller_may_be_replaced_while_its_session_is_valid() {
        klamm_io::sim::run(1, |simulation| async move {
            let host = simulation.host("b");
            let period = Duration::from_secs(2);
            let (quorum, status) = watch::channel(quorum_with_leader());
            let session = BrokerSession::new(Duration::from_secs(9)).with_quorum(status);
            let session = session.with_contact_checks(&host.io(), period);
            let threshold = || session.follower_silence_threshold(host.io().clock.monotonic());
            for (has_live_leader, expected) in [(false, Some(period)), (true, None)] {
                quorum.send_modify(|status| status.has_live_leader = has_live_leader);
                time::sleep(Duration::from_secs(1)).await;
                assert_eq!(threshold(), expected);
            }
            host.pause();
            time::sleep(period).await;
            host.resume();
            time::sleep(Duration::from_millis(10)).await;
            assert_eq!(threshold(), Some(period));
        });
    }

    #[test]
    fn a_broker_with_stale_metadata_may_be_replaced_while_its_session_is_valid() {
        let (quorum, status) = watch::channel(quorum_with_leader());
        let session = BrokerSession::new(Duration::from_secs(9)).with_quorum(status);
        let now = Monotonic(5);
        session.renew(now);
        for (since, expected) in [(Some(now), Some(STALE_METADATA_SILENCE)), (None, None)] {
            quorum.send_modify(|status| status.disk_blocked_since = since);
            assert_eq!(session.follower_silence_threshold(now), expected);
        }
    }
}
