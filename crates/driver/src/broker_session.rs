//! For how long the controllers take this broker for alive, as far as it knows itself.
//!
//! A broker that is cut off from them may have successors everywhere and not have heard of it. Of what it leads it then
//! tells nothing that a successor may have changed: a copying program that finds its old offsets would copy again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_io::{Monotonic, watch};

use crate::QuorumStatus;

/// Clones are the same session.
#[derive(Clone, Debug)]
pub struct BrokerSession {
    timeout: Duration,
    over_at: Arc<AtomicU64>,
    quorum: Option<watch::Receiver<QuorumStatus>>,
}

/// Stands for a session that ended when this broker wished it.
const GIVEN_UP: u64 = 0;
/// Twice what a follower's fetch waits by default.
const SILENCE_WITHOUT_NEWS: Duration = Duration::from_secs(1);

impl BrokerSession {
    /// `timeout` is `broker.session.timeout.ms`, which the controllers have alike. A session is not over before there have
    /// been heartbeats.
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            over_at: Arc::new(AtomicU64::new(u64::MAX)),
            quorum: None,
        }
    }

    /// Of a node whose quorum tells when metadata finds no room. Leaders are elected also while its session lasts, and it
    /// hears of none then.
    #[must_use]
    pub fn with_quorum(self, quorum: watch::Receiver<QuorumStatus>) -> Self {
        let quorum = Some(quorum);
        Self { quorum, ..self }
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Heartbeats were answered, of which the last but one was sent at `sent`. The last does not count yet: what the
    /// controllers have decided while there was none comes after it.
    pub(crate) fn renew(&self, sent: Monotonic) {
        self.over_at.store(sent.plus(self.timeout).0, Ordering::Relaxed);
    }

    /// This broker asks to be fenced: from now on it may have successors, until it is told that it is not fenced.
    pub(crate) fn give_up(&self) {
        self.over_at.store(GIVEN_UP, Ordering::Relaxed);
    }

    /// For how long other replicas must have been silent for one of them to be a successor that this broker has not heard
    /// of; nothing while the session lasts and metadata comes.
    pub(crate) fn silence_of_successors(&self, now: Monotonic) -> Option<Duration> {
        let is_without_news = |quorum: &watch::Receiver<QuorumStatus>| quorum.borrow().without_news_since().is_some();
        match self.over_at.load(Ordering::Relaxed) {
            GIVEN_UP => Some(Duration::ZERO),
            _ if self.quorum.as_ref().is_some_and(is_without_news) => Some(SILENCE_WITHOUT_NEWS.min(self.timeout)),
            over_at => (now.0 >= over_at).then_some(self.timeout),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker_lifecycle::tests::led_by_controller;

    #[test]
    fn a_broker_without_news_may_have_successors_while_its_session_lasts() {
        let (quorum, status) = watch::channel(led_by_controller());
        let (session, now) = (
            BrokerSession::new(Duration::from_secs(9)).with_quorum(status),
            Monotonic(5),
        );
        session.renew(now);
        for (since, expected) in [(Some(now), Some(SILENCE_WITHOUT_NEWS)), (None, None)] {
            quorum.send_modify(|status| status.without_room_since = since);
            assert_eq!(session.silence_of_successors(now), expected);
        }
    }
}
