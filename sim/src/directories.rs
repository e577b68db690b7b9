//! Faults in one of several log directories, and the measurement of recovery reads.
//!
//! Clients are disconnected while a directory is missing or full. A node that lacks part of its data gives no
//! guarantees, but all the data must be present afterwards.

use std::time::Duration;

use klamm_io::sim::{DiskOp, Fault, FaultKind, Simulation};
use klamm_io::{Random, time};

use crate::checkers::recovery_reads;
use crate::coverage::Coverage;
use crate::durability::StopKind;
use crate::scenario::Scenario;
use crate::server::StartOutcome;
use crate::stale_copy::StaleCopy;
use crate::topics::LiveTopic;

impl Scenario {
    /// Runs the node once with a log directory that is full or removed from `log.dirs`. The first directory is never
    /// affected, because it may hold the metadata log.
    pub(crate) async fn start_without_directory(&mut self, node: usize, is_full: bool, simulation: &Simulation) {
        let dirs = self.world.swarm.log_dirs.clone();
        let affected = 1 + self.random.below(dirs.len() as u64 - 1) as usize;
        self.disconnect_clients(node, simulation);
        // Wait for replica moves to finish. If the source directory of a move vanished just before the copy replaced the
        // log, the records not yet copied would be lost.
        while self.cluster.nodes[node].moves_count() > 0 && !self.world.verdict.is_violated() {
            self.run_for(Duration::from_millis(10)).await;
        }
        self.cluster.nodes[node].stop(StopKind::Kill).await;
        let counter = if is_full {
            let fault = Fault::on_every_change(FaultKind::NoSpace)
                .on_path(dirs[affected].clone())
                .after(self.random.below(10));
            self.cluster.nodes[node].disk().inject(fault);
            Coverage::DirectoryFull
        } else {
            self.cluster.nodes[node].absent_dir = Some(affected);
            Coverage::DirectoryUnavailable
        };
        self.start_disconnected(node).await;
        time::sleep(Duration::from_millis(self.random.between(1, 3000))).await;
        self.cluster.nodes[node].stop(StopKind::Kill).await;
        self.cluster.nodes[node].absent_dir = None;
        self.world.counters.hit(counter);
        simulation.net.heal();
        self.start(&[node]).await;
    }

    /// Makes every write to one log directory fail, never choosing the first directory. The broker must keep running, and
    /// clients keep sending requests to it.
    pub(crate) async fn fail_directory(&mut self, node: usize, duration: Duration) {
        let dirs = &self.world.swarm.log_dirs;
        let failing = &dirs[1 + self.random.below(dirs.len() as u64 - 1) as usize];
        self.cluster.nodes[node]
            .disk()
            .inject(Fault::always(DiskOp::Write, FaultKind::Io).on_path(failing.clone()));
        self.run_for(duration).await;
        self.world.counters.hit(Coverage::DirectoryFailed);
        let stop_kind = if self.random.one_in(2) {
            StopKind::Kill
        } else {
            StopKind::Clean
        };
        self.restart(node, stop_kind, Duration::ZERO).await;
    }

    /// Lets one log directory of `node` hang, or all directories of all nodes. In a third of the cases, `node` is killed just as
    /// its disk returns.
    pub(crate) async fn hang_disks(&mut self, node: usize, is_all: bool, duration: Duration) {
        let dirs = &self.world.swarm.log_dirs;
        let dir = dirs[self.random.below(dirs.len() as u64) as usize].clone();
        let hang = Fault::once(DiskOp::Write, FaultKind::Hang);
        let (nodes, hang) = if is_all {
            (0..self.cluster.nodes.len(), hang)
        } else {
            (node..node + 1, hang.on_path(dir))
        };
        for server in &self.cluster.nodes[nodes.clone()] {
            server.disk().inject(hang.clone());
        }
        self.world.phase.set_disk_hanging(true);
        self.run_for(duration).await;
        self.world.phase.set_disk_hanging(false);
        for server in &self.cluster.nodes[nodes] {
            server.disk().clear_faults();
        }
        self.world.counters.hit(Coverage::DiskHung);
        if self.random.one_in(3) {
            self.restart(node, StopKind::Kill, Duration::ZERO).await;
        }
    }

    /// Leaves a stale copy of partitions in another log directory.
    pub(crate) async fn leave_stale_copy(&mut self, node: usize) {
        let stable = self
            .world
            .topics
            .live_topics()
            .into_iter()
            .filter(|topic| topic.is_stable);
        // Wait until the directory assignments have reached the controller, because only the assignments distinguish the
        // real log from its stale copy.
        self.run_for(ASSIGNED_AFTER).await;
        let partitions =
            stable.flat_map(|topic| (0..topic.partitions).map(move |partition| (topic.clone(), partition)));
        let server = &self.cluster.nodes[node];
        let assigned: Vec<(LiveTopic, i32)> = partitions
            .filter(|(topic, partition)| server.is_in_registered_dir(&topic.name, *partition))
            .collect();
        self.cluster.nodes[node].stop(StopKind::Kill).await;
        let server = &self.cluster.nodes[node];
        // Create no copies while a replica is moving, because the metadata may already name the destination directory of
        // the move.
        for (topic, partition) in assigned.iter().filter(|_| server.moves_count() == 0) {
            if let Some(copy) = StaleCopy::create(server, &self.world.swarm.log_dirs, &topic.name, *partition) {
                self.stale_copies.push(copy);
                self.world.counters.hit(Coverage::StaleCopyFound);
            }
        }
        self.start(&[node]).await;
    }

    /// Does the operator's part before stopped nodes start; see [`StaleCopy::remove_if_ambiguous`].
    pub(crate) fn remove_ambiguous_copies(&self, nodes: &[usize]) {
        let Some(newest) = self.cluster.newest_metadata() else {
            return;
        };
        for copy in &self.stale_copies {
            for node in nodes {
                copy.remove_if_ambiguous(&self.cluster.nodes[*node], &self.world.swarm.log_dirs, &newest.image);
            }
        }
    }

    /// Checks that a restart after an idle period does not read flushed segments.
    pub(crate) async fn measure_recovery(&mut self, node: usize, simulation: &Simulation) {
        self.disconnect_clients(node, simulation);
        let sealed = recovery_reads::sealed(&self.cluster.nodes[node], &self.world.swarm.log_dirs);
        time::sleep(recovery_reads::FLUSHED_AFTER).await;
        self.cluster.nodes[node].stop(StopKind::Kill).await;
        self.cluster.nodes[node].disk().count_reads();
        self.start_disconnected(node).await;
        let reads = self.cluster.nodes[node].disk().take_reads();
        recovery_reads::check(&self.world, &sealed, &reads);
        self.world.counters.hit(Coverage::RecoveryMeasured);
    }

    fn disconnect_clients(&self, node: usize, simulation: &Simulation) {
        let client_ips = self.client_ips();
        simulation
            .net
            .partition(&client_ips, &[self.cluster.nodes[node].host.ip]);
    }

    /// Starts a node that clients cannot reach.
    async fn start_disconnected(&mut self, node: usize) {
        if let StartOutcome::Failed(reason) = self.cluster.nodes[node].try_start(None).await {
            let message = format!("the node does not start: {reason}");
            self.world.verdict.report("recovery", message);
        }
    }
}

/// The maximum time until the metadata names the directory of a new log.
const ASSIGNED_AFTER: Duration = Duration::from_secs(2);
