//! A client that queries the earliest and latest offsets of partitions.

use klamm_builders::requests;
use klamm_io::sim::SimRandom;
use klamm_types::ErrorCode;

use super::{pick, think};
use crate::history::Observation;
use crate::link::{Link, NEWEST, Route};
use crate::topics::LiveTopic;
use crate::world::World;

pub async fn run(world: World, mut link: Link, random: SimRandom) {
    loop {
        think(&random, world.swarm.think_ms_max * 2).await;
        let Some((topic, partition)) = pick(&world, &random).filter(|(topic, _)| topic.is_stable) else {
            continue;
        };
        let key = world.history.open(&topic, partition);
        let called_at = world.history.call();
        let start = call(&mut link, &topic, partition, EARLIEST).await;
        let first = link.last_responder();
        let end = call(&mut link, &topic, partition, LATEST).await;
        if let (Ok(log_start), Ok(high_watermark), true) = (start, end, first == link.last_responder()) {
            let observation = Observation::ListedBounds {
                log_start,
                high_watermark,
            };
            let node = link.last_responder();
            world
                .history
                .record_response(link.name(), key, node, called_at, observation);
        }
    }
}

/// Returns the offset for `timestamp`, which is [`EARLIEST`] or [`LATEST`].
pub async fn call(link: &mut Link, topic: &LiveTopic, partition: i32, timestamp: i64) -> Result<i64, String> {
    let request = requests::list_offsets(&topic.name, partition, timestamp);
    let response = link
        .call(Route::Leader(topic.id, partition), &request, NEWEST)
        .await
        .map_err(|e| e.to_string())?;
    let reply = response.topics.first().and_then(|topic| topic.partitions.first());
    match reply {
        Some(reply) if reply.error_code == 0 => Ok(reply.offset),
        Some(reply) => {
            link.handle_error(ErrorCode(reply.error_code));
            Err(format!("ListOffsets: {}", ErrorCode(reply.error_code)))
        }
        None => Err("ListOffsets: an empty response".to_owned()),
    }
}

/// `ListOffsetsRequest.EARLIEST_TIMESTAMP`
pub const EARLIEST: i64 = -2;
/// `ListOffsetsRequest.LATEST_TIMESTAMP`
pub const LATEST: i64 = -1;
