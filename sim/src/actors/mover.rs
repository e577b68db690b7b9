//! A client that periodically moves replicas between log directories.

use std::time::Duration;

use klamm_builders::requests;
use klamm_io::Random;
use klamm_io::sim::SimRandom;
use klamm_io::time;
use klamm_types::ErrorCode;

use super::pick;
use crate::coverage::Coverage;
use crate::link::{Link, NEWEST, Route};
use crate::topics::LiveTopic;
use crate::world::World;

pub async fn run(world: World, mut link: Link, random: SimRandom) {
    while !world.phase.is_liveness() {
        time::sleep(Duration::from_millis(random.between(100, 4000))).await;
        if let Some((topic, partition)) = pick(&world, &random) {
            start_move(&world, &mut link, &random, &topic, partition).await;
        }
    }
}

/// Starts moving a replica, either on the leader or on an arbitrary broker.
async fn start_move(world: &World, link: &mut Link, random: &SimRandom, topic: &LiveTopic, partition: i32) {
    let dirs = &world.swarm.log_dirs;
    let path = dirs[random.below(dirs.len() as u64) as usize].clone();
    let request = requests::alter_replica_log_dir(&topic.name, partition, &path);
    let to = if random.one_in(2) {
        Route::Leader(topic.id, partition)
    } else {
        Route::Any
    };
    let reply = link.call(to, &request, NEWEST).await;
    let code = reply.map(|response| {
        let result = response.results.first().and_then(|topic| topic.partitions.first());
        result.map(|partition| ErrorCode(partition.error_code))
    });
    world
        .verdict
        .trace(|| format!("move {}-{partition} to {path}: {code:?}", topic.name));
    if matches!(code, Ok(Some(ErrorCode::NONE))) {
        world.counters.hit(Coverage::MoveStarted);
    }
}
