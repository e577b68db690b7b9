//! The broker's own estimate of how long its session with the controllers remains valid.
//!
//! A broker that is partitioned from the controllers may have lost all its leaderships without noticing. It must then
//! not serve state that a new leader may have changed: a mirroring tool that read stale offsets would copy records
//! twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use klamm_io::{Monotonic, watch};
use klamm_quorum::QuorumStatus;

/// The broker's view of its session. Clones share it.
#[derive(Clone, Debug)]
pub struct BrokerSession {
    timeout: Duration,
    expires_at: Arc<AtomicU64>,
    is_hung: Arc<AtomicBool>,
    quorum: Option<watch::Receiver<QuorumStatus>>,
}

/// The expiry time that marks a session which this broker ended voluntarily.
const RELINQUISHED: u64 = 0;
/// The follower silence threshold that applies while this broker's metadata is stale (see `follower_silence_threshold`).
/// The value is twice the default maximum wait time of a follower's fetch request.
const STALE_METADATA_SILENCE: Duration = Duration::from_secs(1);

impl BrokerSession {
    /// Creates a session that does not expire before the first heartbeats. `timeout` is `broker.session.timeout.ms`,
    /// which must match the controllers' value.
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            expires_at: Arc::new(AtomicU64::new(u64::MAX)),
            is_hung: Arc::default(),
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

    pub fn timeout(&self) -> Duration {
        self.timeout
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

    /// Records whether a disk or a thread of this broker hangs. A hung broker requests to be fenced until it recovers.
    pub fn set_hung(&self, is_hung: bool) {
        self.is_hung.store(is_hung, Ordering::Relaxed);
    }

    pub fn is_hung(&self) -> bool {
        self.is_hung.load(Ordering::Relaxed)
    }

    /// Returns the period of follower silence after which this broker must assume that a follower may have replaced it as
    /// leader. Returns `None` while the session is valid and metadata is arriving.
    pub fn follower_silence_threshold(&self, now: Monotonic) -> Option<Duration> {
        let has_stale_metadata = |quorum: &watch::Receiver<QuorumStatus>| quorum.borrow().stale_since().is_some();
        match self.expires_at.load(Ordering::Relaxed) {
            RELINQUISHED => Some(Duration::ZERO),
            _ if self.quorum.as_ref().is_some_and(has_stale_metadata) => Some(STALE_METADATA_SILENCE.min(self.timeout)),
            expires_at => (now.0 >= expires_at).then_some(self.timeout),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker_lifecycle::tests::quorum_with_leader;

    #[test]
    fn a_broker_with_stale_metadata_may_be_replaced_while_its_session_is_valid() {
        let (quorum, status) = watch::channel(quorum_with_leader());
        let (session, now) = (
            BrokerSession::new(Duration::from_secs(9)).with_quorum(status),
            Monotonic(5),
        );
        session.renew(now);
        for (since, expected) in [(Some(now), Some(STALE_METADATA_SILENCE)), (None, None)] {
            quorum.send_modify(|status| status.disk_blocked_since = since);
            assert_eq!(session.follower_silence_threshold(now), expected);
        }
    }
}
