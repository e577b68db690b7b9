//! A complete simulation: one runtime with a paused clock, one network, and hosts that can restart.

use std::future::Future;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use klamm_types::Timestamp;

use super::{SimClock, SimDisk, SimNet, SimRandom, Trace};
use crate::{DiskThreads, Io, Metrics, Net, Tasks};

/// The state that all hosts of one simulation run share. Clones refer to the same run.
#[derive(Clone, Debug)]
pub struct Simulation {
    /// The random number stream for the scenario's own choices. Fork a separate stream from it for each purpose.
    pub random: SimRandom,
    pub net: SimNet,
    pub trace: Trace,
    hosts: Arc<AtomicU8>,
}

/// Runs `scenario` in virtual time. The run is determined by `seed`, provided that all time, randomness, files and
/// sockets come from the simulation and every `select!` is biased.
pub fn run<F, S>(seed: u64, scenario: S) -> F::Output
where
    F: Future,
    S: FnOnce(Simulation) -> F,
{
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("building a runtime without an I/O driver cannot fail");
    runtime.block_on(async {
        let random = SimRandom::new(seed);
        let trace = Trace::default();
        scenario(Simulation {
            net: SimNet::new(random.fork("net"), trace.clone()),
            random: random.fork("scenario"),
            trace,
            hosts: Arc::default(),
        })
        .await
    })
}

impl Simulation {
    /// Creates a host that `name` resolves to, with an empty disk and a running process.
    pub fn host(&self, name: &str) -> SimHost {
        let number = self.hosts.fetch_add(1, Ordering::SeqCst) + 1;
        let ip = IpAddr::V4(Ipv4Addr::new(10, 0, 0, number));
        self.net.register_name(name, ip);
        let random = self.random.fork(name);
        let disk = SimDisk::with_trace(random.fork("disk"), self.trace.clone());
        let clock = SimClock::from_runtime(WALL_AT_START);
        disk.track_modification_times(&clock);
        let io = Io::simulated(&disk, &clock, random.fork("life 1"), &self.net, ip);
        SimHost {
            ip,
            disk,
            clock,
            net: self.net.clone(),
            random,
            io,
            incarnation: 1,
        }
    }
}

/// A simulated host. Its disk, clock and address persist across process restarts.
#[derive(Debug)]
pub struct SimHost {
    pub ip: IpAddr,
    pub disk: SimDisk,
    pub clock: SimClock,
    net: SimNet,
    random: SimRandom,
    io: Io,
    incarnation: u64,
}

impl SimHost {
    /// Returns the I/O environment of the current process.
    pub fn io(&self) -> Io {
        self.io.clone()
    }

    /// Kills the process, like `kill -9`, and returns the I/O environment of a new process. Written data stays in the page
    /// cache, and connections are closed.
    pub fn kill(&mut self) -> Io {
        self.io.tasks.abort_all();
        self.net.kill(self.ip);
        self.disk.restart();
        self.start()
    }

    /// Suspends the process, like `SIGSTOP`, until [`SimHost::resume`] or until it is killed. Its sockets stay open and
    /// keep receiving.
    pub fn pause(&self) {
        self.io.tasks.pause();
    }

    pub fn resume(&self) {
        self.io.tasks.resume();
    }

    /// Turns the power off until [`SimHost::power_on`]. Peers are not notified, and unsynced data may be lost.
    pub fn power_off(&mut self) {
        self.net.power_off(self.ip);
        self.disk.power_off();
        self.io.tasks.abort_all();
    }

    pub fn power_on(&mut self) -> Io {
        self.disk.lose_power();
        self.net.power_on(self.ip);
        self.start()
    }

    fn start(&mut self) -> Io {
        self.incarnation += 1;
        let random = self.random.fork(&format!("life {}", self.incarnation));
        self.io = Io::simulated(&self.disk, &self.clock, random, &self.net, self.ip);
        self.io()
    }
}

impl Io {
    fn simulated(disk: &SimDisk, clock: &SimClock, random: SimRandom, net: &SimNet, ip: IpAddr) -> Self {
        Self {
            clock: Arc::new(clock.clone()),
            disk: Arc::new(disk.clone()),
            net: Net::simulated(net.clone(), ip),
            tasks: Tasks::new(),
            environment: crate::ProcessEnvironment::default(),
            memory_limit: None,
            physical_memory: 32 << 20,
            memory_usage: crate::MemoryUsage::Simulated(Arc::default()),
            cpu_count: 2,
            disk_threads: DiskThreads::simulated(random.fork("disk threads"), disk.clone()),
            random: Arc::new(random),
            metrics: Metrics::default(),
        }
    }
}

/// The wall clock time at the start of a simulation: 2025-01-01T00:00:00Z.
const WALL_AT_START: Timestamp = Timestamp(1_735_689_600_000);
