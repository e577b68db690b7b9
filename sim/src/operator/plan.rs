//! The choices of an operator run: its features, and a swarm whose faults cannot lose an acknowledged record.

use std::time::Duration;

use clap::ValueEnum;
use klamm_io::sim::SimRandom;

use crate::operations::Operations;
use crate::swarm::Swarm;
use crate::tiering;

#[derive(Clone, Debug)]
pub struct Plan {
    pub features: Vec<Feature>,
    pub swarm: Swarm,
}

/// A switch of an operator run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Feature {
    /// Dynamic settings are changed and reverted
    Settings,
    /// Internal topics get a short retention for a while
    InternalRetention,
    /// The command status
    Status,
    /// The command brokers decommission
    Decommission,
    /// The commands export and import
    Backup,
    /// The commands remote verify, gc and restore
    RemoteCommands,
    /// A disk fails, and the balancer must replace its replicas
    FailedDisks,
    /// A broker is away for longer than tombstones and transaction markers are kept
    LongAbsences,
    /// The node, disk, network and bucket faults of a client run
    Nemesis,
}

impl Plan {
    /// Returns `None` if the seed has no operator run. Disabling a feature does not change the other features or the
    /// shape of the cluster.
    pub fn draw(seed: u64, disabled: &[Feature]) -> Option<Self> {
        if !seed.is_multiple_of(SEEDS_PER_RUN) {
            return None;
        }
        let random = SimRandom::new(seed).fork("operator");
        let is_drawn = |feature: &Feature| random.fork(&format!("{feature:?}")).between(1, 100) <= feature.percent();
        let mut features: Vec<Feature> = Feature::value_variants().iter().copied().filter(is_drawn).collect();
        let mut swarms = (0_u64..).map(|attempt| Swarm::draw_without_operations(&random.fork(&attempt.to_string())));
        let mut swarm = swarms.find(|swarm| features.iter().all(|feature| feature.fits(swarm)))?;
        let tiering = features.contains(&Feature::RemoteCommands) || random.one_in(2);
        features.retain(|feature| !disabled.contains(feature));
        swarm.operations = Operations {
            tiering,
            balancer: features.contains(&Feature::FailedDisks) || features.contains(&Feature::Decommission),
            ..Operations::default()
        };
        let mut plan = Self { features, swarm };
        plan.adapt_swarm(&random);
        Some(plan)
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Whether every write must be flushed, because the run has power losses.
    pub(super) fn needs_flushes(&self) -> bool {
        !self.swarm.faults.preserve_written_records()
    }

    /// Whether the continuous balancer replaces offline replicas without a command.
    pub(super) fn replaces_offline_replicas(&self) -> bool {
        let mut properties = self.swarm.properties.iter();
        !properties.any(|(key, value)| key == DEAD_BROKER_TIMEOUT && value == "-1")
    }

    fn adapt_swarm(&mut self, random: &SimRandom) {
        let operations = self.swarm.operations;
        operations.adapt(&mut self.swarm);
        if operations.tiering {
            tiering::adapt(&mut self.swarm, &random.fork("tiering"));
        }
        self.swarm.duration = Duration::from_secs(random.between(20, 40));
        // These faults act on the topics of a client run.
        let faults = &mut self.swarm.faults;
        (faults.recreation, faults.gaps, faults.old_copy, faults.directory_away) = (false, false, false, false);
        self.swarm.set("log.initial.task.delay.ms", "0");
        self.swarm
            .set("log.cleaner.backoff.ms", &random.between(200, 800).to_string());
        self.swarm.set("log.roll.ms", &random.between(700, 2000).to_string());
        if random.one_in(2) {
            self.swarm.set(DEAD_BROKER_TIMEOUT, "-1");
        }
        if operations.balancer && self.swarm.brokers().count() == 3 {
            self.swarm.set("transaction.state.log.replication.factor", "2");
        }
        if self.needs_flushes() {
            self.swarm.set("log.flush.interval.messages", "1");
        }
        if self.has(Feature::LongAbsences) {
            self.swarm.set(
                "log.cleaner.delete.retention.ms",
                &random.between(500, 3000).to_string(),
            );
        }
    }
}

impl Feature {
    /// The percentage of operator runs that have this feature. A value of 0 turns the feature off.
    fn percent(self) -> u64 {
        match self {
            Self::Settings => 65,
            Self::InternalRetention => 40,
            Self::Status => 60,
            Self::Decommission => 25,
            Self::Backup => 40,
            Self::RemoteCommands => 45,
            Self::FailedDisks => 25,
            Self::LongAbsences => 45,
            Self::Nemesis => 85,
        }
    }

    fn fits(self, swarm: &Swarm) -> bool {
        let brokers = swarm.brokers().count();
        match self {
            Self::FailedDisks => brokers > 2 && swarm.log_dirs.len() > 1,
            Self::Decommission => brokers > 2,
            Self::LongAbsences => brokers > 1,
            _ => true,
        }
    }
}

const SEEDS_PER_RUN: u64 = 5;
const DEAD_BROKER_TIMEOUT: &str = "klamm.balancer.dead.broker.timeout.ms";
