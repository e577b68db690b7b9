//! A producer that sends several batches for one partition without waiting, like librdkafka, shortly before a leader change.

use futures_util::future::join_all;
use klamm_io::Random;
use klamm_io::sim::SimRandom;
use klamm_types::{ErrorCode, NodeId};

use super::produce::{self, ACKS_ALL, Batch, ProduceOutcome, ProducerSequence};
use crate::coverage::Coverage;
use crate::history::Observation;
use crate::link::Link;
use crate::topics::LiveTopic;
use crate::world::World;

/// Sends the batches on a new connection of `link`. Returns `None` if `leader` is not known to lead the partition.
pub async fn send(
    world: &World,
    mut link: Link,
    random: &SimRandom,
    (topic, partition): (&LiveTopic, i32),
    leader: NodeId,
) -> Option<()> {
    let history = &world.history;
    let key = history.open(topic, partition);
    link.open(leader).await.ok()?;
    let cached_leader = link.leader(topic.id, partition).await.ok()?;
    let call = history.call();
    if cached_leader != leader || !history.leads_since(key, leader, call) {
        return None;
    }
    let producer_id = random.one_in(2).then(|| 1_000_000 + (random.next_u64() >> 24) as i64);
    let sends = (0..BATCHES_COUNT).map(|base_sequence| {
        let mut link = link.fork(base_sequence as u64);
        let values = history.new_values(key, 1);
        let now = world.swarm.wall(link.io());
        let batch = match producer_id {
            Some(producer_id) => {
                let sequence = ProducerSequence {
                    producer_id,
                    epoch: 0,
                    base_sequence,
                };
                Batch::idempotent(random, &values, now, sequence)
            }
            None => Batch::plain(random, &values, now),
        };
        async move {
            let outcome = produce::call(world, &mut link, topic, partition, &batch, ACKS_ALL, random).await;
            produce::record_outcome(world, &link, key, call, &values, ACKS_ALL, outcome);
            let is_deposed = outcome == ProduceOutcome::Unknown(Some(ErrorCode::NOT_LEADER_OR_FOLLOWER));
            is_deposed.then_some(values[0])
        }
    });
    let values: Vec<_> = join_all(sends).await.into_iter().flatten().collect();
    let is_replica = |node| history.is_replica_since(key, node, call);
    let may_work_ahead = producer_id.is_some() && !world.swarm.foreign_broker.is_some_and(is_replica);
    if values.len() > 1 && !may_work_ahead && !history.is_elected_since(key, leader, call) {
        world.counters.hit(Coverage::PipelinedBeforeLeaderChange);
        history.record_response(link.name(), key, leader, call, Observation::Deposed { values });
    }
    Some(())
}

const BATCHES_COUNT: i32 = 4;
