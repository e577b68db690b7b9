//! Detects a fetch connection that is stalled although TCP works, because a hung disk blocks the leader's network thread.
//!
//! Silence alone could be a slow or paused leader. A connection is therefore stalled only if the leader runs Klamm and
//! responds on a new connection.

use std::sync::Arc;
use std::time::Duration;

use klamm_client::{ClientError, Connection, read_software_version, software_version_request};
use klamm_config::keys;
use klamm_io::{Monotonic, time};
use klamm_types::NodeId;
use parking_lot::Mutex;

use super::Fetchers;
use crate::metadata::cluster::ClusterView;

/// The stall detection of one fetcher. Clones share it.
#[derive(Clone)]
pub(super) struct StallCheck {
    fetchers: Arc<Fetchers>,
    leader: NodeId,
    /// Fetches that start before this time are not checked, so that the retry of a merely slow fetch can complete.
    suspended_until: Arc<Mutex<Monotonic>>,
}

impl StallCheck {
    pub(super) fn new(fetchers: &Arc<Fetchers>, leader: NodeId) -> Self {
        Self {
            fetchers: fetchers.clone(),
            leader,
            suspended_until: Arc::default(),
        }
    }

    /// Completes if the fetch that is in flight on `connection` stalls.
    pub(super) async fn wait_for_stall(&self, connection: &Connection) -> ClientError {
        let clock = &self.fetchers.context.io.clock;
        let Some(silence_max) = self.silence_max(clock.monotonic()) else {
            return std::future::pending().await;
        };
        let probe = || Box::pin(is_responsive_klamm(&self.fetchers.cluster, self.leader));
        detect_stall(silence_max, || connection.received_bytes(), probe).await;
        *self.suspended_until.lock() = clock.monotonic().plus(SUSPENSION);
        ClientError::Disconnected {
            endpoint: connection.endpoint().to_owned(),
            reason: "the fetch is stalled, although the leader responds on a new connection".to_owned(),
        }
    }

    /// Returns `None` if the check is disabled or suspended.
    fn silence_max(&self, now: Monotonic) -> Option<Duration> {
        let config = self.fetchers.context.config();
        config.dead_peer_timeout(keys::REPLICA_SOCKET_TIMEOUT_MS)?;
        let is_active = now >= *self.suspended_until.lock();
        is_active.then(|| config.duration(keys::REPLICA_FETCH_WAIT_MAX_MS) + RESPONSE_DELAY_MAX)
    }
}

async fn detect_stall<F: Future<Output = bool>>(
    silence_max: Duration,
    received_bytes: impl Fn() -> usize,
    probe: impl Fn() -> F,
) {
    loop {
        let before = received_bytes();
        time::sleep(silence_max).await;
        if received_bytes() == before && time::timeout(PROBE_TIMEOUT, probe()).await == Ok(true) {
            time::sleep(RESUME_GRACE).await;
            if received_bytes() == before {
                return;
            }
        }
    }
}

async fn is_responsive_klamm(cluster: &ClusterView, leader: NodeId) -> bool {
    let Ok(connection) = cluster.connect(leader, "stall-check").await else {
        return false;
    };
    let response = connection.send(&software_version_request()).await;
    response.is_ok_and(|response| read_software_version(&response).is_some())
}

const RESPONSE_DELAY_MAX: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A leader that resumes after a pause may respond to the probe just before it responds to the fetch.
const RESUME_GRACE: Duration = Duration::from_millis(200);
const SUSPENSION: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_a_silent_connection_to_a_responsive_leader_is_stalled() {
        for (progress, is_responsive, is_stalled) in [(0, true, true), (1, true, false), (0, false, false)] {
            klamm_io::sim::run(1, |_| async move {
                let bytes = Cell::new(0_usize);
                let received_bytes = || bytes.replace(bytes.get() + progress);
                let stall = detect_stall(RESPONSE_DELAY_MAX, received_bytes, || std::future::ready(is_responsive));
                assert_eq!(time::timeout(SUSPENSION, stall).await.is_ok(), is_stalled);
            });
        }
    }
}
