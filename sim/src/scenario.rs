//! One simulation run: a safety phase that injects the swarm's faults, a fault-free liveness phase in which the cluster
//! must serve all clients, and final restarts. The checkers verify all data after each restart.

use std::net::IpAddr;
use std::time::Duration;

use klamm_io::sim::{
    self, BucketBehavior, DiskOp, Fault, NetBehavior, SimBucket, SimDisk, SimHost, SimRandom, Simulation,
};
use klamm_io::{Disk, time};

use crate::actors;
use crate::checkers::partition_history::PartitionHistory;
use crate::checkers::quorum::QuorumHistory;
use crate::checkers::{self, liveness};
use crate::cleaner;
use crate::cluster::Cluster;
use crate::coverage::{Counters, Coverage};
use crate::damage;
use crate::durability::StopKind;
use crate::leader_move;
use crate::link::Link;
use crate::nemesis::{self, FaultEvent};
use crate::network_faults;
use crate::power_cut;
use crate::server::crashed;
use crate::stale_copy::StaleCopy;
use crate::swarm::Swarm;
use crate::tiering;
use crate::verdict::Violation;
use crate::world::World;

/// The result of one run.
#[derive(Clone, Debug)]
pub struct Report {
    pub seed: u64,
    /// A hash of all events, which must be equal for two runs of a seed.
    pub trace: u64,
    pub events: u64,
    pub simulated: Duration,
    pub violations: Vec<Violation>,
    pub counters: Counters,
}

impl Report {
    pub(crate) fn new(seed: u64, simulation: &Simulation, world: &World) -> Self {
        Self {
            seed,
            trace: simulation.trace.hash(),
            events: simulation.trace.events(),
            simulated: Duration::from_millis(world.verdict.now_ms()),
            violations: world.verdict.violations(),
            counters: world.counters.clone(),
        }
    }
}

/// The cluster, faults and clients of a seed.
pub fn swarm_of(seed: u64) -> Swarm {
    Swarm::draw(&SimRandom::new(seed).fork("scenario").fork("swarm"))
}

/// Runs one seed. A verbose run prints a trace to stderr.
///
/// # Errors
/// The simulator itself failed, so the run says nothing about the nodes.
pub fn run(seed: u64, verbose: bool) -> anyhow::Result<Report> {
    sim::run(seed, |simulation| async move {
        let world = World::new(&simulation, swarm_of(seed), verbose);
        world.verdict.trace(|| format!("{:#?}", world.swarm));
        if world.swarm.operations.unclean_elections {
            world.history.allow_unclean_elections();
        }
        let mut scenario = Scenario::new(&simulation, world.clone())?;
        scenario.run(&simulation).await;
        scenario.find_violations();
        Ok(Report::new(seed, &simulation, &world))
    })
}

pub(crate) struct Scenario {
    pub(crate) world: World,
    pub(crate) random: SimRandom,
    pub(crate) cluster: Cluster,
    pub(crate) checker: Link,
    checker_host: SimHost,
    pub(crate) clients: Vec<SimHost>,
    pub(crate) stale_copies: Vec<StaleCopy>,
    /// The metadata log state observed by earlier checks.
    quorum: QuorumHistory,
    /// `None` in a run without tiered storage.
    bucket: Option<SimBucket>,
}

impl Scenario {
    pub(crate) fn new(simulation: &Simulation, world: World) -> anyhow::Result<Self> {
        let cluster = Cluster::new(simulation, &world)?;
        let checker_host = simulation.host("checker");
        Ok(Self {
            random: world.random.fork("nemesis"),
            checker: Link::new(&world.swarm, checker_host.io(), "checker"),
            checker_host,
            clients: Vec::new(),
            stale_copies: Vec::new(),
            quorum: QuorumHistory::default(),
            bucket: world
                .swarm
                .operations
                .tiering
                .then(|| simulation.net.bucket(tiering::BUCKET)),
            cluster,
            world,
        })
    }

    async fn run(&mut self, simulation: &Simulation) {
        let world = self.world.clone();
        let all: Vec<usize> = (0..self.cluster.nodes.len()).collect();
        self.start(&all).await;
        self.clients = actors::start(simulation, &world);
        simulation.net.set_behavior(world.swarm.net.behaviour());
        self.run_safety_phase(simulation).await;
        if world.verdict.is_violated() {
            return;
        }
        world.phase.start_liveness();
        simulation.net.heal();
        simulation.net.set_behavior(NetBehavior::default());
        self.heal_bucket();
        tokio::select! {
            biased;
            () = world.verdict.violated() => return,
            reason = self.cluster.failed() => return world.verdict.report("liveness", reason),
            () = liveness::check(&world, &self.cluster, &mut self.checker, &self.random) => {}
        }
        let mut strays = checkers::leftovers::strays(&world, &self.cluster);
        for stop_kind in [StopKind::Clean, StopKind::Kill] {
            if !world.verdict.is_violated() {
                let node = self.cluster.pick(&self.random);
                let earlier_stops = world.history.lock().stops.len();
                self.restart(node, stop_kind, Duration::ZERO).await;
                // A power loss during the start can take the topic ID of a log that was never flushed.
                if world.history.lock().stops[earlier_stops..]
                    .iter()
                    .any(|stop| stop.stop_kind >= StopKind::PowerLoss)
                {
                    strays = checkers::leftovers::strays(&world, &self.cluster);
                }
            }
        }
        if !world.verdict.is_violated() {
            checkers::leftovers::check(&world, &self.cluster, &strays).await;
        }
        if let Some(bucket) = self.bucket.as_ref().filter(|_| !world.verdict.is_violated()) {
            self.clients.iter_mut().for_each(|client| drop(client.kill()));
            checkers::remote_storage::check(&world, &self.cluster, self.checker_host.io(), bucket).await;
        } else if !world.verdict.is_violated() && all.len() == 1 && self.random.one_in(4) {
            let node = self.cluster.pick(&self.random);
            self.measure_recovery(node, simulation).await;
        }
    }

    /// Runs the history checkers. They are skipped if the run already has a violation, because that violation would cause
    /// misleading follow-up reports.
    fn find_violations(&self) {
        let world = &self.world;
        let state = self.world.history.lock();
        let histories: Vec<PartitionHistory<'_>> = PartitionHistory::all(&state).collect();
        if !world.verdict.is_violated() {
            for (checker, message) in checkers::find_violations(&histories) {
                world.verdict.report(checker, message);
            }
        }
        for history in &histories {
            history.update_coverage(&world.counters);
        }
        for node in &self.cluster.nodes {
            world.verdict.trace(|| node.listing());
        }
    }

    async fn run_safety_phase(&mut self, simulation: &Simulation) {
        let deadline = self.cluster.now_ms() + self.world.swarm.duration.as_millis() as u64;
        while self.cluster.now_ms() < deadline && !self.world.verdict.is_violated() {
            self.inject_next_fault(simulation).await;
        }
    }

    /// Changes the behavior of the bucket, lets the nodes run for a while, and injects a random fault.
    pub(crate) async fn inject_next_fault(&mut self, simulation: &Simulation) {
        if let Some(bucket) = &self.bucket {
            let behavior = tiering::draw_behavior(&self.random);
            self.world
                .counters
                .add(Coverage::BucketFaulty, (behavior != BucketBehavior::default()).into());
            self.world.verdict.trace(|| format!("bucket: {behavior:?}"));
            bucket.set_behavior(behavior);
        }
        self.run_for(Duration::from_millis(self.random.between(100, 4000)))
            .await;
        if self.world.verdict.is_violated() {
            return;
        }
        let event = nemesis::draw(&self.random, &self.world.swarm.faults);
        let node = self.cluster.pick(&self.random);
        self.world.verdict.trace(|| format!("fault: {event:?}"));
        self.inject(event, node, simulation).await;
    }

    /// Lets the nodes run for `duration`. A node that stops itself in this time is a violation.
    pub(crate) async fn run_for(&mut self, duration: Duration) {
        tokio::select! {
            biased;
            () = self.world.verdict.violated() => {}
            reason = self.cluster.failed() => {
                self.world.verdict.report("liveness", format!("a node stopped itself without a reason: {reason}"));
            }
            () = time::sleep(duration) => {}
        }
    }

    async fn inject(&mut self, event: FaultEvent, node: usize, simulation: &Simulation) {
        let counters = self.world.counters.clone();
        let ip = self.cluster.nodes[node].host.ip;
        match event {
            FaultEvent::Crash {
                stop_kind,
                after_changes,
                downtime,
            } => self.crash(node, stop_kind, after_changes, downtime).await,
            FaultEvent::SeveralCrash { is_all, downtime } => {
                self.crash_several(is_all, self.world.swarm.faults.power_loss, downtime)
                    .await;
            }
            FaultEvent::PowerCut { is_all, downtime } => power_cut::inject(self, node, is_all, downtime).await,
            FaultEvent::Pause { duration } => self.pause(node, duration).await,
            FaultEvent::LeaderMove { duration } => leader_move::inject(self, node, duration).await,
            FaultEvent::NodePartition { shape, duration } => {
                self.partition_nodes(shape, node, duration, simulation).await
            }
            FaultEvent::Network { fault, duration } => {
                network_faults::inject(self, fault, node, duration, &simulation.net).await
            }
            FaultEvent::Recreation { after } => self.kill_in_recreation(node, after).await,
            FaultEvent::DirectoryUnavailable { is_full } => {
                self.start_without_directory(node, is_full, simulation).await
            }
            FaultEvent::StaleCopy => self.leave_stale_copy(node).await,
            FaultEvent::Disk(fault) => self.fail_disk(node, fault).await,
            FaultEvent::HungDisk { is_all, duration } => self.hang_disks(node, is_all, duration).await,
            FaultEvent::DiskFull { bytes_left } => {
                let disk = self.disk(node);
                let used = disk.space("/".as_ref()).map_or(0, |space| space.total - space.usable);
                disk.set_capacity(Some(used + bytes_left));
                // The node must stay up and recover once disk space is available.
                self.run_for(Duration::from_millis(self.random.between(100, 20_000)))
                    .await;
                counters.hit(Coverage::DiskFull);
                if self.random.one_in(2) {
                    self.disk(node).set_capacity(None)
                } else {
                    self.restart(node, StopKind::Kill, Duration::ZERO).await
                }
            }
            FaultEvent::Reset { client } => {
                if let Some(client) = self.client(client) {
                    counters.hit(Coverage::ConnectionsReset);
                    simulation.net.reset(client, ip);
                }
            }
            FaultEvent::Partition { client, duration } => {
                if let Some(client) = self.client(client) {
                    counters.hit(Coverage::Partitioned);
                    simulation.net.partition(&[client], &[ip]);
                    self.run_for(duration).await;
                    simulation.net.heal();
                }
            }
            FaultEvent::ClockStep { milliseconds } => {
                counters.hit(Coverage::ClockStepped);
                self.cluster.nodes[node].host.clock.step_wall(milliseconds);
            }
            FaultEvent::WrongClock { milliseconds, duration } => self.wrong_clock(node, milliseconds, duration).await,
            FaultEvent::Damage => damage::run_outage(self).await,
            FaultEvent::DirectoryFailure { duration } => self.fail_directory(node, duration).await,
            FaultEvent::PacketLoss { duration } => self.lose_packets(duration, simulation).await,
        }
    }

    async fn wrong_clock(&mut self, node: usize, milliseconds: i64, duration: Duration) {
        self.world.counters.hit(Coverage::ClockWrongByHours);
        self.cluster.nodes[node].host.clock.step_wall(milliseconds);
        self.run_for(duration).await;
        self.cluster.nodes[node].host.clock.step_wall(-milliseconds);
    }

    async fn lose_packets(&mut self, duration: Duration, simulation: &Simulation) {
        self.world.counters.hit(Coverage::PacketsLost);
        simulation.net.set_behavior(NetBehavior {
            latency: Duration::from_micros(100)..=RETRANSMISSION_DELAY_MAX,
            ..self.world.swarm.net.behaviour()
        });
        self.run_for(duration).await;
        simulation.net.set_behavior(self.world.swarm.net.behaviour());
        // A connection keeps the latency with which it was opened, so the delays would otherwise never end.
        let nodes = || self.cluster.nodes.iter().map(|node| node.host.ip);
        for peer in nodes().chain(self.clients.iter().map(|client| client.ip)) {
            nodes().for_each(|node| simulation.net.reset(peer, node));
        }
    }

    fn disk(&self, node: usize) -> &SimDisk {
        self.cluster.nodes[node].disk()
    }

    async fn crash(&mut self, node: usize, stop_kind: StopKind, after_changes: Option<u64>, downtime: Duration) {
        if let Some(changes) = after_changes {
            let disk = self.disk(node);
            disk.inject(Fault::power_off_after(changes));
            let within = time::timeout(Duration::from_secs(3), crashed(disk)).await;
            if within.is_ok() {
                self.world.counters.hit(match stop_kind {
                    StopKind::PowerLoss | StopKind::Damaged => Coverage::PowerLostDuringDiskChange,
                    StopKind::Kill | StopKind::Clean => Coverage::KilledDuringDiskChange,
                });
            }
        }
        self.restart(node, stop_kind, downtime).await;
    }

    async fn kill_in_recreation(&mut self, node: usize, after: Duration) {
        let counters = self.world.counters.clone();
        let count = counters.get(Coverage::TopicRecreated);
        let recreation_started = async {
            while counters.get(Coverage::TopicRecreated) == count {
                time::sleep(Duration::from_micros(100)).await;
            }
            time::sleep(after).await;
        };
        if time::timeout(Duration::from_secs(5), recreation_started).await.is_ok() {
            counters.hit(Coverage::KilledInRecreation);
            self.restart(node, StopKind::Kill, Duration::ZERO).await;
        }
    }

    /// Injects a disk fault, and restarts the node only if the fault was triggered.
    async fn fail_disk(&mut self, node: usize, fault: Fault) {
        let is_sync = fault.op == Some(DiskOp::Sync);
        let before = self.disk(node).faults();
        self.disk(node).inject(fault);
        self.wait_for_disk(node, |disk| disk.faults() == before).await;
        if self.disk(node).faults() != before {
            return self.disk(node).clear_faults();
        }
        let (counter, stop_kind) = if is_sync {
            // After a failed sync the page cache may hold data that the disk lacks, so the machine must reboot.
            (Coverage::SyncFailed, StopKind::PowerLoss)
        } else {
            (Coverage::WriteFailed, StopKind::Kill)
        };
        self.world.counters.hit(counter);
        self.restart(node, stop_kind, Duration::ZERO).await;
    }

    /// Waits until the node fails, `is_done` returns `true`, or three seconds pass.
    async fn wait_for_disk(&self, node: usize, is_done: impl Fn(&SimDisk) -> bool) {
        let done = async {
            while !is_done(self.disk(node)) {
                time::sleep(Duration::from_millis(1)).await;
            }
            // Keep the node running for a while after the disk fault, so that any incorrect response can reach a client.
            time::sleep(Duration::from_millis(self.random.between(1, 500))).await;
        };
        tokio::select! {
            biased;
            _ = self.cluster.nodes[node].failed() => self.world.counters.hit(Coverage::NodeStoppedItself),
            () = done => {}
            () = time::sleep(Duration::from_secs(3)) => {}
        }
    }

    /// Stops a node and restarts it after `downtime`.
    pub(crate) async fn restart(&mut self, node: usize, stop_kind: StopKind, downtime: Duration) {
        self.cluster.nodes[node].stop(stop_kind).await;
        if self.world.swarm.faults.gaps && stop_kind != StopKind::PowerLoss && self.random.one_in(2) {
            cleaner::clean(&self.world, &self.cluster.nodes[node], &self.random);
        }
        self.run_for(downtime).await;
        self.start(&[node]).await;
    }

    /// Starts nodes, then reads and checks all data in the cluster.
    pub(crate) async fn start(&mut self, nodes: &[usize]) {
        self.start_staggered(nodes, Duration::ZERO).await;
    }

    /// As [`Self::start`], with a random delay of up to `delay_max` before each node.
    pub(crate) async fn start_staggered(&mut self, nodes: &[usize], delay_max: Duration) {
        let world = self.world.clone();
        self.remove_ambiguous_copies(nodes);
        if let Err(reason) = self.cluster.start(nodes, delay_max, &self.random).await {
            let message = format!("the node does not start: {reason}");
            return world.verdict.report("recovery", message);
        }
        if world.verdict.is_violated() {
            return;
        }
        // The checks read every record, including the remote ones.
        self.heal_bucket();
        let reduce_load = async {
            time::sleep(CHECK_TIME_UNDER_LOAD).await;
            world.phase.reduce_load(true);
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = reduce_load => {}
            reason = self.cluster.failed() => {
                world.verdict.report("liveness", format!("a node stopped itself after a restart: {reason}"));
            }
            () = checkers::after_restart(&world, &mut self.checker, &self.cluster, &mut self.quorum) => {}
        }
        world.phase.reduce_load(false);
    }

    pub(crate) fn heal_bucket(&self) {
        self.bucket
            .iter()
            .for_each(|bucket| bucket.set_behavior(BucketBehavior::default()));
    }

    /// Returns the addresses of all clients, including the checker.
    pub(crate) fn client_ips(&self) -> Vec<IpAddr> {
        let hosts = self.clients.iter().chain([&self.checker_host]);
        hosts.map(|host| host.ip).collect()
    }

    fn client(&self, number: u64) -> Option<IpAddr> {
        let count = self.clients.len().max(1) as u64;
        self.clients.get((number % count) as usize).map(|host| host.ip)
    }
}

/// The time after which the checks that follow a restart continue with a reduced load.
const CHECK_TIME_UNDER_LOAD: Duration = Duration::from_secs(30);
/// The maximum delay caused by packet loss. The minimum retransmission timeout of Linux is 200 ms, and it doubles with each
/// further loss.
const RETRANSMISSION_DELAY_MAX: Duration = Duration::from_millis(400);
