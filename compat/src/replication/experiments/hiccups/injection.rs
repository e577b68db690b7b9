//! Injects a hiccup into a running cluster, and repairs it.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use super::leader_moves;
use super::matrix::{Disks, Hiccup};
use super::memory_limit::{self, StalledProducers};
use crate::node::{DiskFreeze, Implementation, Member};
use crate::replication::cluster::ReplicatedCluster;
use crate::replication::experiments::bulk_load::{BulkLoad, BulkResults};
use crate::replication::experiments::delay::{DelayedLink, move_away};
use crate::replication::experiments::injector::{Injector, next_node};
use crate::replication::experiments::saturation;
use crate::replication::experiments::workers::Workers;

const FREEZE_BEFORE_KILL: Duration = Duration::from_secs(12);
/// The time in which other replicas must replace a killed leader. It is far above the broker session timeout.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const SATURATION_TIME: Duration = Duration::from_secs(20);
const SHORT_PAUSE: Duration = Duration::from_millis(700);
const SHORT_PAUSE_COUNT: usize = 15;
const SHORT_PAUSE_INTERVAL: Duration = Duration::from_millis(200);
/// The time with a distant replica, which exceeds the default `replica.lag.time.max.ms`.
const DISTANCE_TIME: Duration = Duration::from_secs(35);
/// The time in which stalled producers send their half requests, and the time for which they then stay connected.
const STALL_START_TIME: Duration = Duration::from_secs(2);
const STALL_TIME: Duration = Duration::from_secs(25);
/// The numbers of elections and of restarts, with and without `--short`.
const ELECTION_COUNT_SHORT: usize = 32;
const ELECTION_COUNT: usize = 100;
const RESTART_COUNT_SHORT: usize = 3;
const RESTART_COUNT: usize = 12;
const KILL_COUNT: usize = 6;
const REASSIGNMENT_COUNT: usize = 10;
const ELECTION_PAUSE: Duration = Duration::from_millis(300);

/// A hiccup that is ready to be injected.
pub(super) struct Injection {
    hiccup: Hiccup,
    pub(super) victim: i32,
    partitions: Vec<(String, i32)>,
    delayed_links: Vec<DelayedLink>,
}

/// The observations during a hiccup.
#[derive(Debug)]
pub(super) struct Incident {
    /// The time in which the fault was fully in effect. For a kill, it is the time in which the victim was down.
    pub(super) period: Range<Instant>,
    pub(super) bulk: BulkResults,
    /// The violations of the fault's own requirements.
    pub(super) violations: Vec<String>,
}

impl Injection {
    /// Chooses the victim, and performs the steps that must precede the clients' load.
    pub(super) fn prepare(injector: &mut Injector, hiccup: Hiccup, partitions: &[(String, i32)]) -> Result<Self> {
        let cluster = &mut injector.cluster;
        let victim = match cluster.nodes.len() {
            1 => 1,
            // The last node receives the reassigned partition.
            _ if hiccup == Hiccup::Reassignments => cluster.wait_for_controller()? % 2 + 1,
            _ => next_node(cluster.wait_for_controller()?),
        };
        let mut delayed_links = Vec::new();
        if hiccup == Hiccup::ShortPauses {
            BulkLoad::create_topic(cluster)?;
        } else if matches!(hiccup, Hiccup::Elections | Hiccup::UnstalledElections) {
            leader_moves::assign_partitions(cluster, partitions, victim)?;
        } else if hiccup == Hiccup::Reassignments {
            leader_moves::assign_to_first_nodes(cluster, partitions, victim)?;
        } else if hiccup == Hiccup::DistantReplica {
            delayed_links = move_away(injector, victim)?;
        }
        Ok(Self {
            hiccup,
            victim,
            partitions: partitions.to_vec(),
            delayed_links,
        })
    }

    /// Injects the fault, and returns once it is repaired.
    pub(super) fn run(self, injector: &mut Injector, is_short: bool) -> Result<Incident> {
        let cluster = &mut injector.cluster;
        let victim = self.victim;
        let start = Instant::now();
        let incident = match self.hiccup {
            Hiccup::Freeze(disks, length) => {
                let _frozen = freeze(cluster, victim, disks)?;
                Incident::wait(length)
            }
            Hiccup::FreezeAndKill => freeze_and_kill(cluster, victim)?,
            Hiccup::SaturatedDisk => {
                let mut load = Workers::default();
                saturation::saturate_disks(&mut load, cluster.node_mut(victim)?)?;
                let incident = Incident::wait(SATURATION_TIME);
                load.stop()?;
                incident
            }
            Hiccup::ShortPauses => pause_under_load(cluster, victim)?,
            Hiccup::Pause(length) => pause(cluster, victim, length)?,
            Hiccup::DistantReplica => Incident::wait(DISTANCE_TIME),
            Hiccup::StalledProducers => stall_producers(cluster, victim)?,
            Hiccup::Elections | Hiccup::UnstalledElections => {
                let count = if is_short { ELECTION_COUNT_SHORT } else { ELECTION_COUNT };
                let pause = ELECTION_PAUSE * u32::from(self.hiccup == Hiccup::Elections);
                leader_moves::elect_during_pauses(cluster, &self.partitions, (victim, pause), count)?;
                Incident::since(start)
            }
            Hiccup::Reassignments => {
                leader_moves::reassign_during_pauses(cluster, &self.partitions, victim, REASSIGNMENT_COUNT)?;
                Incident::since(start)
            }
            Hiccup::RollingRestarts => {
                let count = if is_short { RESTART_COUNT_SHORT } else { RESTART_COUNT };
                leader_moves::restart_nodes(cluster, &self.partitions, count, Member::stop)?;
                Incident::since(start)
            }
            Hiccup::Kills => {
                leader_moves::restart_nodes(cluster, &self.partitions, KILL_COUNT, Member::kill)?;
                Incident::since(start)
            }
        };
        for link in self.delayed_links {
            link.remove(&injector.network)?;
        }
        Ok(incident)
    }
}

impl Incident {
    fn since(start: Instant) -> Self {
        Self {
            period: start..Instant::now(),
            bulk: BulkResults::default(),
            violations: Vec::new(),
        }
    }

    fn wait(length: Duration) -> Self {
        let start = Instant::now();
        thread::sleep(length);
        Self::since(start)
    }
}

/// Freezes the disks concurrently, because each freeze first syncs its file system.
fn freeze(cluster: &ReplicatedCluster, victim: i32, disks: Disks) -> Result<Vec<DiskFreeze>> {
    let nodes = cluster
        .nodes
        .iter()
        .filter(|node| disks == Disks::AllData || node.id == victim);
    let count = if disks == Disks::VictimDataAndMetadata { 2 } else { 1 };
    let disks: Vec<_> = nodes.flat_map(|node| node.disks().take(count)).collect();
    // An earlier sync keeps the one inside the freeze short, during which writes already block.
    disks.iter().try_for_each(|disk| disk.sync_disk())?;
    thread::scope(|scope| {
        let threads: Vec<_> = disks.iter().map(|disk| scope.spawn(|| disk.freeze_disk())).collect();
        let freezes = threads.into_iter().map(|thread| thread.join());
        freezes
            .map(|freeze| freeze.map_err(|_| anyhow!("a thread panicked"))?)
            .collect()
    })
}

fn freeze_and_kill(cluster: &mut ReplicatedCluster, victim: i32) -> Result<Incident> {
    let frozen = freeze(cluster, victim, Disks::AllData)?;
    thread::sleep(FREEZE_BEFORE_KILL);
    // A process with a blocked write cannot exit, so the disks thaw first.
    drop(frozen);
    cluster.node_mut(victim)?.kill()?;
    let start = Instant::now();
    let failover = klamm_testkit::poll(
        "other replicas lead the killed node's partitions",
        FAILOVER_TIMEOUT,
        POLL_INTERVAL,
        || {
            let is_led = |leader: i64| leader > 0 && leader != i64::from(victim);
            let partitions = cluster.partitions().ok();
            Ok(partitions.filter(|partitions| partitions.iter().all(|partition| is_led(partition.leader))))
        },
    );
    let mut incident = Incident::since(start);
    incident.violations.extend(failover.err().map(|e| e.to_string()));
    cluster.node_mut(victim)?.start()?;
    Ok(incident)
}

fn pause(cluster: &mut ReplicatedCluster, victim: i32, length: Duration) -> Result<Incident> {
    let node = cluster.node_mut(victim)?;
    node.freeze()?;
    let incident = Incident::wait(length);
    node.resume()?;
    Ok(incident)
}

fn pause_under_load(cluster: &mut ReplicatedCluster, victim: i32) -> Result<Incident> {
    let start = Instant::now();
    let mut bulk = BulkResults::default();
    for _ in 0..SHORT_PAUSE_COUNT {
        let load = BulkLoad::start(cluster)?;
        // A pause during a write looks like a slow disk to a node that measures the write's duration.
        load.wait_for_append(cluster.node_mut(victim)?);
        pause(cluster, victim, SHORT_PAUSE)?;
        thread::sleep(SHORT_PAUSE_INTERVAL);
        load.stop(&mut bulk)?;
    }
    Ok(Incident {
        bulk,
        ..Incident::since(start)
    })
}

fn stall_producers(cluster: &mut ReplicatedCluster, victim: i32) -> Result<Incident> {
    let node = cluster.node_mut(victim)?;
    let mut producers = StalledProducers::connect(node)?;
    producers.send_for(STALL_START_TIME);
    let start = Instant::now();
    producers.send_for(STALL_TIME);
    let mut incident = Incident::since(start);
    if node.implementation == Implementation::Klamm {
        incident
            .violations
            .extend(memory_limit::check_usage(node).err().map(|e| format!("{e:#}")));
    }
    Ok(incident)
}
