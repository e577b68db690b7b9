//! Executes the healer's queries about this broker's own threads, disks and partitions.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_config::SelfHealingConfig;
use klamm_healing::{DiskOrders, Observation, Progress, TcpCounters};
use klamm_io::{Disk, Io, TaskKind, ThreadHandle};
use klamm_lifecycle::DirectoryAssignments;
use klamm_quorum::MetadataCache;
use klamm_replica::{DiskFailover, FollowerMonitor, ReplicaManager};
use parking_lot::Mutex;

use crate::broker_threads::BrokerThreads;
use crate::shared_server::SharedServer;

pub(super) struct LocalQueries {
    pub(super) followers: FollowerMonitor,
    io: Io,
    metadata: MetadataCache,
    threads: Vec<ThreadHandle>,
    /// The lock is never contended, because only one plan is in flight.
    failover: Arc<Mutex<DiskFailover>>,
    assignments: DirectoryAssignments,
    fetch_period: Duration,
}

impl LocalQueries {
    pub(super) fn new(
        shared: &SharedServer,
        replicas: &ReplicaManager,
        threads: &BrokerThreads,
        assignments: DirectoryAssignments,
    ) -> Self {
        let watched = [&threads.background, &threads.markers]
            .into_iter()
            .chain(threads.coordinators.iter());
        Self {
            followers: replicas.follower_monitor(),
            io: shared.io.clone(),
            metadata: shared.metadata.clone(),
            threads: watched.cloned().collect(),
            failover: Arc::new(Mutex::new(replicas.disk_failover())),
            assignments,
            fetch_period: SelfHealingConfig::new(&shared.config).fetch_period,
        }
    }

    /// Pings the threads concurrently, so that their delays do not add up to a hang.
    pub(super) async fn ping_threads(&self) -> Observation {
        let mut pings = Vec::new();
        for thread in &self.threads {
            pings.push(thread.run::<()>(TaskKind::DiskPace, Box::pin(std::future::ready(()))));
        }
        join_all(pings).await;
        Observation::Threads
    }

    pub(super) async fn plan_disks(&self, orders: DiskOrders) -> Observation {
        self.failover.lock().set_orders(orders);
        let failover = self.failover.clone();
        let published = self.metadata.load();
        let plan = move || failover.lock().plan(&published.image);
        let actions = self.io.disk_threads.compute(plan).await;
        self.assignments.report_suspensions(actions.suspensions).await;
        self.assignments.report(actions.assignments).await;
        Observation::DiskPlan(actions.result)
    }

    pub(super) async fn sample_progress(&self, reads_tcp_counters: bool, lists_followers: bool) -> Observation {
        let disk = reads_tcp_counters.then(|| self.io.disk.clone());
        let fetch_period = self.fetch_period;
        let sample = move |followers: &FollowerMonitor| Progress {
            samples: followers.sample_progress(fetch_period),
            tcp: disk.as_deref().and_then(read_tcp_counters),
            in_sync_followers: if lists_followers {
                followers.list_in_sync()
            } else {
                BTreeMap::new()
            },
        };
        Observation::Progress(self.with_followers(sample).await)
    }

    /// Runs `work` on a disk thread, because visiting many partitions would delay Raft and the heartbeats.
    pub(super) async fn with_followers<T: Send + 'static>(
        &self,
        work: impl FnOnce(&FollowerMonitor) -> T + Send + 'static,
    ) -> T {
        let followers = self.followers.clone();
        self.io.disk_threads.run(move || work(&followers)).await
    }
}

/// Returns `None` if the operating system does not provide the counters.
fn read_tcp_counters(disk: &dyn Disk) -> Option<TcpCounters> {
    parse_tcp_counters(&String::from_utf8_lossy(&disk.read(Path::new("/proc/net/snmp")).ok()?))
}

fn parse_tcp_counters(text: &str) -> Option<TcpCounters> {
    let mut lines = text.lines().filter(|line| line.starts_with("Tcp:"));
    let names = lines.next()?;
    let values = lines.next()?;
    let counter = |wanted: &str| -> Option<u64> {
        let column = names.split_whitespace().position(|name| name == wanted)?;
        values.split_whitespace().nth(column)?.parse().ok()
    };
    Some(TcpCounters {
        sent: counter("OutSegs")?,
        retransmitted: counter("RetransSegs")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tcp_counters_are_found_by_their_names() {
        let counters = parse_tcp_counters("Ip: A\nIp: 1\nTcp: MaxConn OutSegs RetransSegs\nTcp: -1 100 30\n").unwrap();
        assert_eq!((counters.sent, counters.retransmitted), (100, 30));
        assert_eq!(parse_tcp_counters("Tcp: OutSegs\nTcp: 7\n"), None);
    }
}
