//! A test cluster of one dedicated controller and two brokers, with helpers that wait for a cluster state until a timeout.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use klamm_testkit::Connection;
use serde_json::json;

use super::files;
use super::matrix::{Replica, Restart, Stop};
use crate::node::{Implementation, Machine, Member, Quorum, Role};

pub(super) const PORTS: usize = 3;
const CONTROLLER_ID: i32 = 3;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
const PROPERTIES: [(&str, &str); 14] = [
    ("broker.session.timeout.ms", "3000"),
    ("broker.heartbeat.interval.ms", "100"),
    ("auto.leader.rebalance.enable", "false"),
    ("replica.fetch.backoff.ms", "50"),
    ("replica.fetch.wait.max.ms", "100"),
    // Short intervals keep the checkpoints current when a broker is killed, as on a broker that has been running for a
    // while.
    ("log.initial.task.delay.ms", "100"),
    ("log.flush.offset.checkpoint.interval.ms", "200"),
    ("replica.high.watermark.checkpoint.interval.ms", "200"),
    ("log.cleaner.backoff.ms", "200"),
    // Use little memory and few threads, because several clusters run in parallel.
    ("log.cleaner.dedupe.buffer.size", "2097152"),
    ("num.network.threads", "1"),
    ("num.io.threads", "2"),
    ("background.threads", "2"),
    ("group.coordinator.threads", "1"),
];

pub(super) struct ReplicaPair {
    directory: PathBuf,
    quorum: Quorum,
    controller: Member,
    leader: Member,
    follower: Member,
    /// The file system of the broker whose volume fails. This field is declared last, so that the file system is unmounted
    /// after the processes have exited.
    volume: Option<Machine>,
}

impl ReplicaPair {
    pub(super) fn start(
        implementation: Implementation,
        directory: &Path,
        ports: [u16; PORTS],
        restart: Restart,
    ) -> Result<Self> {
        let member = |role, id, port| Member::new(implementation, role, id, port, directory);
        let mut replicas = [Replica::Leader, Replica::Follower].into_iter();
        let failing = replicas.find(|replica| restart.stop_of(*replica) == Stop::VolumeFailure);
        // The broker is not launched through `Machine::command`, so it keeps the boot ID of the host.
        let volume = failing.map(|replica| Machine::new(&directory.join(replica.broker_id().to_string())));
        let mut cluster = Self {
            directory: directory.to_owned(),
            quorum: Quorum::Static(format!("{CONTROLLER_ID}@127.0.0.1:{}", ports[0])),
            controller: member(Role::Controller, CONTROLLER_ID, ports[0]),
            leader: member(Role::Broker, Replica::Leader.broker_id(), ports[1]),
            follower: member(Role::Broker, Replica::Follower.broker_id(), ports[2]),
            volume: volume.transpose()?,
        };
        cluster.controller.format(&cluster.quorum, &PROPERTIES)?;
        cluster.controller.launch()?;
        cluster.format(Replica::Leader)?;
        cluster.format(Replica::Follower)?;
        cluster.controller.wait_until_ready()?;
        cluster.leader.launch()?;
        cluster.follower.launch()?;
        cluster.wait_for_membership()?;
        ensure!(cluster.running().count() == 2, "a broker exited before any damage");
        Ok(cluster)
    }

    pub(super) fn format(&self, replica: Replica) -> Result<()> {
        self.broker(replica).format(&self.quorum, &PROPERTIES)
    }

    pub(super) fn broker(&self, replica: Replica) -> &Member {
        match replica {
            Replica::Leader => &self.leader,
            Replica::Follower => &self.follower,
        }
    }

    fn broker_mut(&mut self, replica: Replica) -> &mut Member {
        match replica {
            Replica::Leader => &mut self.leader,
            Replica::Follower => &mut self.follower,
        }
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Member> {
        [&self.leader, &self.follower].into_iter().filter(|it| it.is_running())
    }

    pub(super) fn running_ids(&self) -> BTreeSet<i32> {
        self.running().map(|broker| broker.id).collect()
    }

    pub(super) fn connect(&self, id: i32) -> Result<Connection> {
        let broker = self.running().find(|broker| broker.id == id);
        broker.with_context(|| format!("broker {id} is down"))?.connect()
    }

    /// Returns the path for an older copy of the broker's log directory.
    pub(super) fn backup(&self, replica: Replica) -> PathBuf {
        self.directory.join(format!("backup-{}", replica.broker_id()))
    }

    /// Syncs the volume on which a failure will be simulated, so that the failure loses only writes made after this call.
    pub(super) fn sync_volume(&self) -> Result<()> {
        self.volume.as_ref().map_or(Ok(()), Machine::sync_disk)
    }

    pub(super) fn stop(&mut self, replica: Replica, stop: Stop) -> Result<()> {
        match stop {
            Stop::Clean => self.broker_mut(replica).stop(),
            Stop::Kill => self.broker_mut(replica).kill(),
            Stop::Reboot => {
                let broker = self.broker_mut(replica);
                broker.kill()?;
                files::replace_boot_id(&broker.log_directory())
            }
            Stop::VolumeFailure => {
                // Kill the broker first, so that it cannot react to an I/O error.
                self.broker_mut(replica).kill()?;
                let volume = self.volume.as_mut().context("the broker has no volume of its own")?;
                volume.cut_power()?;
                volume.restore().map(drop)
            }
        }
    }

    /// Starts a broker, and waits until it is unfenced or has exited.
    pub(super) fn restart(&mut self, replica: Replica) -> Result<()> {
        self.broker_mut(replica).launch()?;
        self.wait_for_membership()
    }

    /// Waits until every running broker reports that exactly the running brokers are unfenced.
    pub(super) fn wait_for_membership(&mut self) -> Result<()> {
        self.wait_for("the running brokers to be the unfenced ones", |cluster| {
            for broker in cluster.running() {
                let request = json!({
                    "includeClusterAuthorizedOperations": false, "endpointType": 1, "includeFencedBrokers": false
                });
                let response = broker.connect()?.call_json("DescribeCluster", 2, &request)?;
                let brokers = response["brokers"].as_array().into_iter().flatten();
                let unfenced: BTreeSet<i32> = brokers.filter_map(|it| Some(it["brokerId"].as_i64()? as i32)).collect();
                ensure!(unfenced == cluster.running_ids(), "unfenced: {unfenced:?}");
            }
            Ok(())
        })
    }

    /// Polls until `check` succeeds, and returns its last error after [`WAIT_TIMEOUT`].
    pub(super) fn wait_for<T>(&mut self, description: &str, check: impl FnMut(&Self) -> Result<T>) -> Result<T> {
        let outcome = self.poll(WAIT_TIMEOUT, check);
        outcome.with_context(|| format!("timed out waiting for {description}"))
    }

    /// Polls until `check` succeeds, and returns its last error after `timeout`. If a broker exits because of its damaged
    /// files, that is a test outcome and not an error: the broker is just no longer counted as running.
    pub(super) fn poll<T>(&mut self, timeout: Duration, mut check: impl FnMut(&Self) -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + timeout;
        loop {
            self.controller.check_alive()?;
            for broker in [&mut self.leader, &mut self.follower] {
                if broker.check_alive().is_err() {
                    broker.kill()?;
                }
            }
            let outcome = check(self);
            if outcome.is_ok() || Instant::now() >= deadline {
                return outcome;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}
