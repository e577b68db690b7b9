//! The nodes under test. Each has its own host and disks, and can be stopped or powered off independently.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_io::sim::{SimRandom, Simulation};
use klamm_io::{Clock, Random, time};
use klamm_metadata::PartitionRegistration;
use klamm_quorum::PublishedImage;
use klamm_raft::{Endpoint, ReplicaKey, Voter, VoterSet};

use crate::durability::StopKind;
use crate::server::{CONTROLLER_PORT, Server};
use crate::swarm::Member;
use crate::world::World;

pub struct Cluster {
    pub nodes: Vec<Server>,
}

/// A partition without a leader or without a full ISR.
#[derive(Debug)]
pub struct OutOfSync {
    pub topic: String,
    pub partition: i32,
    pub registration: PartitionRegistration,
}

/// The cluster ID and voter set with which all nodes are formatted.
#[derive(Clone, Debug)]
pub struct Identity {
    pub cluster_id: String,
    pub voters: VoterSet,
}

impl Cluster {
    /// Creates and formats the nodes without starting them.
    ///
    /// # Errors
    /// A node cannot be formatted.
    pub fn new(simulation: &Simulation, world: &World) -> anyhow::Result<Self> {
        let identity = Identity::draw(&world.random.fork("cluster"), &world.swarm.members);
        let members = world.swarm.members.iter();
        let nodes = members.map(|member| Server::new(simulation, world, member, &identity));
        Ok(Self {
            nodes: nodes.collect::<anyhow::Result<_>>()?,
        })
    }

    /// Returns the index of a random node.
    pub fn pick(&self, random: &SimRandom) -> usize {
        random.below(self.nodes.len() as u64) as usize
    }

    /// Starts nodes concurrently, because a quorum needs more than one to become ready.
    ///
    /// # Errors
    /// A node failed to start; the error is its message.
    pub async fn start(&mut self, indexes: &[usize], delay_max: Duration, random: &SimRandom) -> Result<(), String> {
        let starting = self.select(indexes).map(|node| -> BoxFuture<'_, Result<(), String>> {
            Box::pin(async move {
                if !delay_max.is_zero() {
                    time::sleep(Duration::from_millis(random.below(delay_max.as_millis() as u64))).await;
                }
                node.start(random).await
            })
        });
        let started = join_all(starting).await;
        started.into_iter().collect()
    }

    /// Stops nodes concurrently.
    pub async fn stop(&mut self, indexes: &[usize], stop_kind: impl Fn() -> StopKind) {
        let stop_kind = self
            .select(indexes)
            .map(|node| -> BoxFuture<'_, ()> { Box::pin(node.stop(stop_kind())) });
        join_all(stop_kind).await;
    }

    fn select(&mut self, indexes: &[usize]) -> impl Iterator<Item = &mut Server> {
        let nodes = self.nodes.iter_mut().enumerate();
        nodes
            .filter(|(number, _)| indexes.contains(number))
            .map(|(_, node)| node)
    }

    /// Returns the newest metadata of any running node.
    pub fn newest_metadata(&self) -> Option<Arc<PublishedImage>> {
        let published = self.nodes.iter().filter_map(Server::metadata);
        published.max_by_key(|published| published.last_offset)
    }

    /// Describes a partition that has no leader or an incomplete ISR in the newest metadata, if there is one.
    pub fn out_of_sync(&self) -> Option<OutOfSync> {
        let newest = self.newest_metadata()?;
        newest.image.topics.iter().find_map(|topic| {
            let mut partitions = topic.partitions.iter();
            let (id, found) =
                partitions.find(|(_, state)| !state.has_leader() || state.isr.len() < state.replicas.len())?;
            Some(OutOfSync {
                topic: topic.name.to_string(),
                partition: id.0,
                registration: PartitionRegistration::clone(found),
            })
        })
    }

    /// Waits until a node fails fatally, and returns the reason.
    pub async fn failed(&self) -> String {
        let mut all: Vec<BoxFuture<'_, String>> = Vec::new();
        for node in self.nodes.iter().filter(|node| node.is_up()) {
            all.push(Box::pin(node.failed()));
        }
        poll_fn(|context| {
            let mut outcomes = all.iter_mut().map(|future| future.as_mut().poll(context));
            outcomes.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }

    /// Simulated milliseconds since the start of the run.
    pub fn now_ms(&self) -> u64 {
        self.nodes[0].host.clock.monotonic().0 / 1_000_000
    }
}

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

impl Identity {
    fn draw(random: &SimRandom, members: &[Member]) -> Self {
        let voter = |member: &Member| {
            let endpoint = Endpoint::new("CONTROLLER", &member.host, CONTROLLER_PORT);
            Voter::new(ReplicaKey::new(member.id, random.uuid()), vec![endpoint])
        };
        Self {
            cluster_id: random.uuid().to_string(),
            voters: VoterSet::new(members.iter().filter(|member| member.is_controller()).map(voter)),
        }
    }
}
