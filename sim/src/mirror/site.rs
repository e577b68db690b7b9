//! One of the two clusters of a mirror run, as its clients and checkers see it.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use klamm_io::sim::Simulation;
use klamm_metadata::{ConfigResource, TopicImage};
use klamm_quorum::PublishedImage;

use super::plan::{DESTINATION, SOURCE, Topic};
use crate::link::CLIENT_PORT;
use crate::operator::Timeline;
use crate::swarm::Swarm;
use crate::world::World;

pub(super) struct Site {
    pub(super) name: &'static str,
    pub(super) simulation: Simulation,
    pub(super) world: World,
    timeline: Timeline,
}

impl Site {
    /// Creates the source and the destination, which share their verdict, counters and phase.
    pub(super) fn pair(simulation: &Simulation, source: Swarm, destination: Swarm, verbose: bool) -> [Self; 2] {
        let source = Self::new(simulation, SOURCE, source, verbose);
        source.world.history.allow_unclean_elections();
        let mut destination = Self::new(simulation, DESTINATION, destination, verbose);
        destination.world.verdict = source.world.verdict.clone();
        destination.world.counters = source.world.counters.clone();
        destination.world.phase = source.world.phase.clone();
        [source, destination]
    }

    fn new(simulation: &Simulation, name: &'static str, swarm: Swarm, verbose: bool) -> Self {
        let timeline = Timeline::default();
        let world = World {
            random: simulation.random.fork(name),
            timeline: Some(timeline.clone()),
            ..World::new(simulation, swarm, verbose)
        };
        Self {
            name,
            simulation: simulation.clone(),
            world,
            timeline,
        }
    }

    pub(super) fn bootstrap_servers(&self) -> String {
        let addresses = self
            .world
            .swarm
            .brokers()
            .map(|broker| format!("{}:{CLIENT_PORT}", broker.host));
        addresses.collect::<Vec<_>>().join(",")
    }

    /// Returns the newest metadata that any node has published.
    pub(super) fn metadata(&self) -> Arc<PublishedImage> {
        self.timeline.newest()
    }

    pub(super) fn topic(&self, name: &str) -> Result<TopicImage> {
        let topic = self.metadata().image.topics.get_by_name(name).cloned();
        topic.with_context(|| format!("the {} has no topic {name}", self.name))
    }

    /// Checks that the cluster has only the topics and configs that the run has created.
    pub(super) fn check_metadata_unchanged(&self, topics: &[Topic]) -> Result<()> {
        let metadata = self.metadata();
        let configs = &metadata.image.configs;
        for name in metadata.image.topics.iter().map(|topic| topic.name.to_string()) {
            if ["__consumer_offsets", "__transaction_state"].contains(&name.as_str()) {
                continue;
            }
            let topic = topics.iter().find(|topic| topic.name() == name);
            let topic = topic.with_context(|| format!("the mirror created {name} at its source"))?;
            let resource = ConfigResource::topic(&name);
            let mut found = Vec::from_iter(configs.for_resource(&resource));
            // A request of the operator that timed out can take effect after the one that restored the value.
            if *topic == Topic::Purged && found.get(1) == Some(&("delete.retention.ms", "1")) {
                found[1] = topic.configs()[1];
            }
            ensure!(
                found == topic.configs(),
                "the source's {name} has the configs {found:?}"
            );
        }
        for (key, _) in configs.for_resource(&ConfigResource::default_broker()) {
            // The controller itself sets this default.
            ensure!(key == "min.insync.replicas", "the mirror set {key} at its source");
        }
        Ok(())
    }
}

impl AsRef<World> for Site {
    fn as_ref(&self) -> &World {
        &self.world
    }
}
