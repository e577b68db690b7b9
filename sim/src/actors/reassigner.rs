//! A client that reassigns partitions to other brokers, including the partitions of the coordinators' internal topics, and
//! cancels some of the reassignments.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_builders::requests;
use klamm_io::sim::SimRandom;
use klamm_io::{Random, time};

use crate::coverage::Coverage;
use crate::link::{Link, NEWEST, Route};
use crate::topics::STABLE;
use crate::world::World;

struct Reassigner {
    world: World,
    link: Link,
    random: SimRandom,
    /// The replication factor of each topic when the topic was first seen. Reassignments preserve this replication factor.
    factors: BTreeMap<String, usize>,
}

pub async fn run(world: World, link: Link, random: SimRandom) {
    let mut reassigner = Reassigner {
        world,
        link,
        random,
        factors: BTreeMap::new(),
    };
    while !reassigner.world.phase.is_liveness() {
        reassigner.reassign_one().await;
        time::sleep(Duration::from_millis(reassigner.random.between(50, 1500))).await;
        reassigner.world.phase.wait_while_load_is_reduced().await;
    }
}

impl Reassigner {
    async fn reassign_one(&mut self) -> Option<()> {
        let (topic, partition) = self.pick_partition().await?;
        let mut brokers: Vec<i32> = self.world.swarm.brokers().map(|broker| broker.id.0).collect();
        brokers.sort_by_cached_key(|_| self.random.next_u64());
        brokers.truncate(*self.factors.get(&topic)?);
        self.request(&topic, partition, Some(brokers), Coverage::Reassigned)
            .await?;
        if self.random.one_in(4) {
            self.request(&topic, partition, None, Coverage::ReassignmentCancelled)
                .await?;
        }
        Some(())
    }

    /// Picks a partition of a topic that is never deleted.
    async fn pick_partition(&mut self) -> Option<(String, i32)> {
        let request = requests::metadata_of_all_topics();
        let mut topics = self.link.call(Route::Any, &request, NEWEST).await.ok()?.topics;
        topics.retain(|topic| topic.name.as_ref().is_some_and(|name| !name.starts_with("churn-")));
        let topic = topics.get(self.random.below(topics.len().max(1) as u64) as usize)?;
        let name = topic.name.clone()?;
        let factor = topic.partitions.first()?.replica_nodes.len();
        let factor = *self.factors.entry(name.clone()).or_insert(factor);
        // Skip topics whose `min.insync.replicas` exceeds the replication factor. As in Kafka, the controller caps the
        // minimum at the replica count of partition 0, while a leader caps it at the replica count of its own partition.
        // The two caps differ while a reassignment adds a replica.
        let live = self
            .world
            .topics
            .live_topics()
            .into_iter()
            .find(|live| live.name == name);
        let is_capped = live.map_or(name.starts_with(STABLE), |live| live.min_insync_replicas > factor);
        let partition = self.random.below(topic.partitions.len() as u64) as i32;
        (!is_capped).then_some((name, partition))
    }

    async fn request(
        &mut self,
        topic: &str,
        partition: i32,
        replicas: Option<Vec<i32>>,
        counter: Coverage,
    ) -> Option<()> {
        self.world
            .verdict
            .trace(|| format!("reassign {topic}-{partition} to {replicas:?}"));
        let request = requests::reassign(topic, partition, replicas, 3000);
        let response = self.link.call(Route::Any, &request, NEWEST).await.ok()?;
        let code = response.responses.first()?.partitions.first()?.error_code;
        (code == 0).then(|| self.world.counters.hit(counter))
    }
}
