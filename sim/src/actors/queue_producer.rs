//! Produces the records that share consumers process.

use std::time::Duration;

use klamm_builders::requests;
use klamm_io::sim::SimRandom;
use klamm_io::{Random, time};
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_types::{ErrorCode, Uuid};

use super::{dedicated_topic, think};
use crate::deliveries::{PARTITIONS, TOPIC};
use crate::link::{Link, Route};
use crate::world::World;

pub async fn run(world: World, mut link: Link, random: SimRandom) {
    let topic = loop {
        match dedicated_topic::open(&mut link, TOPIC, PARTITIONS).await {
            Some(topic) => break topic,
            None => time::sleep(PAUSE).await,
        }
    };
    world.deliveries.set_topic(topic);
    while world.deliveries.try_start_work() {
        write(&world, &mut link, &random, topic).await;
        world.deliveries.finish_work();
        think(&random, world.swarm.think_ms_max * 3).await;
    }
}

async fn write(world: &World, link: &mut Link, random: &SimRandom, topic: Uuid) {
    let partition = random.below(PARTITIONS as u64) as i32;
    let count = random.between(1, 8) as usize;
    let mut batch = BatchBuilder::new(BatchSpec::default());
    for _ in 0..count {
        batch.push(world.swarm.wall(link.io()), None, Some(b"to do"));
    }
    let request = requests::produce(TOPIC, partition, batch.build(), -1, 2000);
    let Ok(reply) = link
        .call(Route::Leader(topic, partition), &request, TOPIC_NAME_VERSION)
        .await
    else {
        return;
    };
    let partitions = reply
        .responses
        .first()
        .and_then(|topic| topic.partition_responses.first());
    let Some(written) = partitions else { return };
    link.handle_error(ErrorCode(written.error_code));
    if written.error_code == 0 {
        world.deliveries.record_write(partition, written.base_offset, count);
    }
}

/// The last Produce version with topic names.
const TOPIC_NAME_VERSION: i16 = 12;
const PAUSE: Duration = Duration::from_millis(50);
