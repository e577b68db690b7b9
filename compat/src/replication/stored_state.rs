//! Records, a committed offset and settings that change only between the restarts of a cluster. Unlike the load generator's
//! commits, they are not written again until they have been verified.

use anyhow::{Context, Result, bail, ensure};
use klamm_builders::batches;
use klamm_testkit::Connection;
use klamm_types::Timestamp;

use super::cluster::ReplicatedCluster;
use crate::swap::now_ms;
use crate::swap::offsets::{CommittedOffsets, GROUP};
use crate::swap::settings::{Settings, TOPIC};
use crate::topic;

pub(super) struct StoredState {
    settings: Settings,
    offsets: CommittedOffsets,
    /// All batches of the topic's only partition.
    log: Vec<u8>,
}

impl StoredState {
    /// Stores the first state. The cluster needs an authorizer.
    pub(super) fn create(cluster: &mut ReplicatedCluster) -> Result<Self> {
        cluster.wait_for("the topic's creation", create_topic)?;
        let mut state = Self {
            settings: Settings::default(),
            offsets: CommittedOffsets::new(TOPIC),
            log: Vec::new(),
        };
        state.extend(cluster)?;
        Ok(state)
    }

    /// Verifies the state on all brokers, which must be running, and then changes every part of it.
    pub(super) fn verify_and_extend(&mut self, cluster: &mut ReplicatedCluster) -> Result<()> {
        self.verify(cluster)?;
        self.extend(cluster)
    }

    fn extend(&mut self, cluster: &mut ReplicatedCluster) -> Result<()> {
        cluster.wait_for("the append", |cluster| {
            let mut leader = cluster.leader(TOPIC, 0)?.connect()?;
            topic::produce(&mut leader, TOPIC, 0, batches::keyless(Timestamp(now_ms()?), b"state"))?;
            let (log, ..) = topic::fetch(&mut leader, TOPIC, 0, 0)?;
            ensure!(
                log.len() > self.log.len() && log.starts_with(&self.log),
                "{TOPIC} lacks an acknowledged record"
            );
            self.log = log;
            Ok(true)
        })?;
        cluster.wait_for("the commit", |cluster| {
            self.offsets
                .extend(&mut connect_to_coordinator(cluster)?)
                .map(|()| true)
        })?;
        cluster.wait_for("the new settings", |cluster| {
            self.settings
                .extend(&mut cluster.leader(TOPIC, 0)?.connect()?)
                .map(|()| true)
        })?;
        self.verify(cluster)
    }

    fn verify(&self, cluster: &mut ReplicatedCluster) -> Result<()> {
        cluster.wait_for("the stored state", |cluster| {
            for broker in cluster.brokers() {
                let verified = self.settings.verify(&mut broker.connect()?, broker.implementation);
                verified.with_context(|| format!("broker {}", broker.id))?;
            }
            self.offsets.verify(&mut connect_to_coordinator(cluster)?)?;
            let (log, ..) = topic::fetch(&mut cluster.leader(TOPIC, 0)?.connect()?, TOPIC, 0, 0)?;
            ensure!(log == self.log, "the records of {TOPIC} have changed");
            Ok(true)
        })
    }
}

/// Tries each broker, because in ZooKeeper mode only the one that is the controller creates topics.
fn create_topic(cluster: &ReplicatedCluster) -> Result<bool> {
    let mut errors = Vec::new();
    for broker in cluster.brokers() {
        match Settings::create_topic(&mut broker.connect()?, 3) {
            Ok(()) => return Ok(true),
            Err(error) => errors.push(format!("{error:#}")),
        }
    }
    bail!("cannot create {TOPIC}: {}", errors.join("; "))
}

fn connect_to_coordinator(cluster: &ReplicatedCluster) -> Result<Connection> {
    let id = cluster.group_coordinator(GROUP)?;
    let coordinator = cluster.brokers().find(|broker| broker.id == id);
    coordinator.with_context(|| format!("no broker {id}"))?.connect()
}
