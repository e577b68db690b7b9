//! A client that sets, changes and removes follower throttles, so that replicas are handed over between the regular and the
//! catch-up fetchers while they recover from faults.

use std::time::Duration;

use klamm_builders::requests;
use klamm_io::sim::SimRandom;
use klamm_io::time;
use klamm_protocol::messages::incremental_alter_configs_request::IncrementalAlterConfigsRequest;

use crate::coverage::Coverage;
use crate::link::{Link, NEWEST, Route};
use crate::world::World;

pub async fn run(world: World, mut link: Link, random: SimRandom) {
    while !world.phase.is_liveness() {
        let rate = 1_u64 << random.between(12, 22);
        let mut request = requests::set_config(BROKER, "", RATE, &rate.to_string());
        for topic in world.topics.live_topics().iter().filter(|topic| topic.is_stable) {
            let replicas = if random.one_in(4) { "" } else { "*" };
            let change = requests::set_config(TOPIC, &topic.name, REPLICAS, replicas);
            request.resources.extend(change.resources);
        }
        if alter(&mut link, request).await {
            world.counters.hit(Coverage::FollowersThrottled);
        }
        time::sleep(Duration::from_millis(random.between(100, 2000))).await;
    }
    // The replicas stay listed, so the catch-up fetchers must complete the recovery.
    while !alter(&mut link, requests::set_config(BROKER, "", RATE, "100000000")).await {
        time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns whether all settings were applied.
async fn alter(link: &mut Link, request: IncrementalAlterConfigsRequest) -> bool {
    let response = link.call(Route::Any, &request, NEWEST).await;
    response.is_ok_and(|response| response.responses.iter().all(|result| result.error_code == 0))
}

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const RATE: &str = "follower.replication.throttled.rate";
const REPLICAS: &str = "follower.replication.throttled.replicas";
