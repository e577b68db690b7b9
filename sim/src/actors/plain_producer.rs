//! A non-idempotent producer that sends each batch once, with a random `acks` setting and no retries.

use klamm_io::Random;
use klamm_io::sim::SimRandom;

use super::produce::{self, ACKS_ALL, Batch, ProduceOutcome};
use super::{pick, think};
use crate::coverage::Coverage;
use crate::link::Link;
use crate::world::World;

pub async fn run(world: World, mut link: Link, random: SimRandom) {
    loop {
        think(&random, world.swarm.think_ms_max).await;
        world.phase.wait_while_load_is_reduced().await;
        let Some((topic, partition)) = pick(&world, &random) else {
            continue;
        };
        let key = world.history.open(&topic, partition);
        let values = world.history.new_values(key, random.between(1, 5) as usize);
        let batch = Batch::plain(&random, &values, world.swarm.wall(link.io()));
        let acks = [0, 1, ACKS_ALL, ACKS_ALL][random.below(4) as usize];
        let call = world.history.call();
        let outcome = produce::call(&world, &mut link, &topic, partition, &batch, acks, &random).await;
        produce::record_outcome(&world, &link, key, call, &values, acks, outcome);
        match outcome {
            ProduceOutcome::Acked { .. } => world.counters.hit(Coverage::Acked),
            ProduceOutcome::Unknown(_) if acks == 0 => world.counters.hit(Coverage::SentWithoutAcks),
            ProduceOutcome::Rejected(_) | ProduceOutcome::Unknown(_) => {}
        }
    }
}
