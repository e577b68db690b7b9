//! Detects a broker that hangs although its heartbeats continue, replaces its blocked threads and moves its leaderships.
//!
//! A hung disk normally loses only its own replicas (see [`DiskFailover`]). The whole broker requests to be fenced if that
//! fails, or if one of its background threads is blocked. The watchdog runs on the main thread. It counts its checks instead of
//! reading the clock, so a pause of the whole process does not count as a hang.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use klamm_config::keys;
use klamm_io::{DiskThreads, TaskKind, ThreadHandle, time, watch};
use klamm_lifecycle::{BrokerSession, DirectoryAssignments};
use klamm_quorum::MetadataCache;
use klamm_replica::{DiskFailover, ReplicaManager};
use klamm_server::SocketServer;

use crate::broker_threads::BrokerThreads;
use crate::peer_health::PeerHealth;
use crate::shared_server::SharedServer;

pub(crate) struct BrokerWatchdog {
    replicas: Arc<ReplicaManager>,
    session: BrokerSession,
    sockets: SocketServer,
    disk_threads: DiskThreads,
    is_healing_enabled: bool,
    /// Whether a hung disk has leaderships that directory assignments do not move.
    needs_fencing: AtomicBool,
    peers: watch::Receiver<PeerHealth>,
    /// The number of partitions that this broker led before the current hang.
    leaders_count: AtomicUsize,
}

impl BrokerWatchdog {
    pub(crate) fn start(
        shared: &SharedServer,
        replicas: &Arc<ReplicaManager>,
        session: &BrokerSession,
        threads: &BrokerThreads,
        assignments: &DirectoryAssignments,
    ) {
        let tasks = shared.io.tasks.child("watchdog");
        replicas.start_disk_watchdogs(&tasks);
        let watchdog = Arc::new(Self {
            replicas: replicas.clone(),
            session: session.clone(),
            sockets: shared.sockets.clone(),
            disk_threads: shared.io.disk_threads.clone(),
            is_healing_enabled: shared.config.get(keys::KLAMM_SELF_HEALING_ENABLE),
            needs_fencing: AtomicBool::new(false),
            peers: PeerHealth::watch(shared, replicas, &tasks),
            leaders_count: AtomicUsize::new(0),
        });
        if watchdog.is_healing_enabled {
            let failover = watchdog
                .clone()
                .fail_over_disks(shared.metadata.clone(), assignments.clone());
            tasks.spawn(TaskKind::DiskPace, failover);
        }
        let mut watched = vec![threads.background.clone(), threads.markers.clone()];
        watched.extend_from_slice(&threads.coordinators);
        tasks.spawn(TaskKind::DiskPace, watchdog.run(watched));
    }

    fn disk_timeout(&self) -> Duration {
        (self.session.longest_timeout() / 2).max(DISK_TIMEOUT_MIN)
    }

    async fn fail_over_disks(self: Arc<Self>, metadata: MetadataCache, assignments: DirectoryAssignments) {
        let mut failover: DiskFailover = self.replicas.disk_failover(self.disk_timeout());
        loop {
            time::sleep(CHECK_INTERVAL).await;
            failover.set_timeout(self.disk_timeout());
            failover.set_healthy_peers(self.peers.borrow().healthy.clone());
            if !failover.check_disks() {
                continue;
            }
            let published = metadata.load();
            let plan = move || (failover.plan(&published.image), failover);
            let (actions, returned) = self.disk_threads.compute(plan).await;
            failover = returned;
            self.needs_fencing.store(actions.needs_fencing, Ordering::Relaxed);
            assignments.report_suspensions(actions.suspensions).await;
            assignments.report(actions.assignments).await;
        }
    }

    async fn run(self: Arc<Self>, threads: Vec<ThreadHandle>) {
        loop {
            time::sleep(CHECK_INTERVAL).await;
            for thread in &threads {
                wait_until_responsive(thread, |blocked_for| self.check(blocked_for)).await;
            }
            self.check(Duration::ZERO);
        }
    }

    fn check(&self, thread_blocked_for: Duration) {
        let disk_hung_for = self.replicas.longest_disk_hang();
        let longest = disk_hung_for.max(thread_blocked_for);
        self.replace_blocked_threads(disk_hung_for);
        let is_blocked_by_disk = disk_hung_for.min(thread_blocked_for + CHECK_INTERVAL) >= self.disk_timeout();
        let is_blocked =
            is_blocked_by_disk || thread_blocked_for >= self.session.longest_timeout().max(self.disk_timeout());
        let is_outlier = disk_hung_for.is_zero() || self.peers.borrow().is_this_broker_outlier();
        let is_hung = (is_blocked && is_outlier) || self.needs_fencing.load(Ordering::Relaxed);
        if is_hung && self.is_healing_enabled && !self.session.is_hung() {
            tracing::error!(
                ?disk_hung_for,
                ?thread_blocked_for,
                "the broker hangs and requests to be fenced until it recovers; check its disks"
            );
            self.session.set_hung(true);
        } else if !is_hung && longest.is_zero() && self.session.is_hung() {
            tracing::warn!("the broker no longer hangs and requests to be unfenced");
            self.session.set_hung(false);
        }
    }

    /// Clients of a blocked thread are disconnected only after a leader change. Until then, waiting is their best choice.
    fn replace_blocked_threads(&self, disk_hung_for: Duration) {
        let is_disk_hung = disk_hung_for >= CHECK_INTERVAL;
        // The pools log a failure to start a thread, and fencing does not depend on the new threads.
        let _ = self.sockets.replace_blocked_threads(is_disk_hung);
        let leaders_count = self.replicas.leaders_count();
        if !is_disk_hung {
            return self.leaders_count.store(leaders_count, Ordering::Relaxed);
        }
        let _ = self.disk_threads.grow_if_blocked();
        if leaders_count < self.leaders_count.fetch_max(leaders_count, Ordering::Relaxed) {
            self.sockets.disconnect_blocked_threads();
        }
    }
}

/// Waits until `thread` has run an empty task. Periodically calls `on_blocked` with the time waited so far.
async fn wait_until_responsive(thread: &ThreadHandle, mut on_blocked: impl FnMut(Duration)) {
    let mut ping = pin!(thread.run::<()>(TaskKind::DiskPace, Box::pin(std::future::ready(()))));
    let mut blocked_for = Duration::ZERO;
    while time::timeout(CHECK_INTERVAL, ping.as_mut()).await.is_err() {
        blocked_for += CHECK_INTERVAL;
        on_blocked(blocked_for);
    }
}

const DISK_TIMEOUT_MIN: Duration = Duration::from_secs(4);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use klamm_io::Io;

    use super::*;

    #[test]
    fn a_blocked_thread_is_reported_until_it_resumes() {
        let io = Io::real(1).unwrap();
        let test = async {
            let threads = io.network_threads("test", 1, io.tasks.child("test")).unwrap();
            let mut suspended = Some(threads.thread(0).suspend());
            let mut reports = Vec::new();
            let resume = |blocked_for: Duration| {
                reports.push(blocked_for);
                drop(suspended.take());
            };
            wait_until_responsive(&threads.thread(0), resume).await;
            assert_eq!(reports.first(), Some(&CHECK_INTERVAL));
        };
        klamm_io::block_on(test).unwrap();
    }
}
