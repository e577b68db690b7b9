//! A client that periodically sends DeleteRecords for a random partition.

use std::time::Duration;

use klamm_builders::requests;
use klamm_io::Random;
use klamm_io::sim::SimRandom;
use klamm_io::time;

use super::{list_offsets, pick};
use crate::coverage::Coverage;
use crate::history::Observation;
use crate::link::{Link, NEWEST, Route};
use crate::topics::LiveTopic;
use crate::world::World;

pub async fn run(world: World, mut link: Link, random: SimRandom) {
    loop {
        time::sleep(Duration::from_millis(random.between(500, 4000))).await;
        // DeleteRecords identifies topics by name, which is ambiguous for a topic that can be recreated.
        if let Some((topic, partition)) = pick(&world, &random).filter(|(topic, _)| topic.is_stable) {
            delete(&world, &mut link, &random, &topic, partition).await;
        }
    }
}

async fn delete(world: &World, link: &mut Link, random: &SimRandom, topic: &LiveTopic, partition: i32) {
    let key = world.history.open(topic, partition);
    let start = list_offsets::call(link, topic, partition, list_offsets::EARLIEST).await;
    let end = list_offsets::call(link, topic, partition, list_offsets::LATEST).await;
    let (Ok(start), Ok(end)) = (start, end) else {
        return;
    };
    let offset = start + random.below((end - start).unsigned_abs() + 1) as i64;
    world.history.may_delete_to(key, offset);
    let call = world.history.call();
    let request = requests::delete_records(&topic.name, partition, offset, 2000);
    let Ok(response) = link.call(Route::Leader(topic.id, partition), &request, NEWEST).await else {
        return;
    };
    let reply = response.topics.first().and_then(|topic| topic.partitions.first());
    let Some(reply) = reply.filter(|reply| reply.error_code == 0) else {
        world
            .verdict
            .trace(|| format!("DeleteRecords {}-{partition} to {offset}: {reply:?}", topic.name));
        return;
    };
    world.verdict.trace(|| {
        format!(
            "DeleteRecords {}-{partition} to {offset}: {}",
            topic.name, reply.low_watermark
        )
    });
    if reply.low_watermark < offset {
        let message = format!(
            "{}-{partition}: deleted to {offset}, now at {}",
            topic.name, reply.low_watermark
        );
        world.verdict.report("log start", message);
    }
    world.counters.hit(Coverage::RecordsDeleted);
    let node = link.last_responder();
    world
        .history
        .record_response(link.name(), key, node, call, Observation::Deleted { to: offset });
}
