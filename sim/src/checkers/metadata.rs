//! Checks topic metadata after a restart: every acknowledged change is present, and no rejected or unrequested change
//! is. A change whose response was lost is applied completely or not at all.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_builders::requests;
use klamm_io::time;

use crate::actors::dedicated_topic;
use crate::coverage::Coverage;
use crate::link::{Link, NEWEST, Route};
use crate::topics::Topic;
use crate::world::World;

/// Compares the cluster's topics with their possible states. Retries, because the admin client keeps changing topics.
pub async fn check(world: &World, link: &mut Link) {
    let mut reason = String::new();
    for _ in 0..ATTEMPTS_MAX {
        match observe(link).await {
            Ok(observed) => match find_mismatch(world, &observed) {
                None => return,
                Some(mismatch) => reason = mismatch,
            },
            Err(failed) => reason = failed,
        }
        if world.verdict.is_violated() {
            return;
        }
        time::sleep(RETRY_BACKOFF).await;
    }
    world.verdict.report("metadata", reason);
}

async fn observe(link: &mut Link) -> Result<BTreeMap<String, Topic>, String> {
    let request = klamm_client::requests::metadata(None::<Vec<String>>, false);
    let response = link
        .call(Route::Any, &request, NEWEST)
        .await
        .map_err(|e| e.to_string())?;
    if response.brokers.is_empty() {
        return Err("no broker is alive".to_owned());
    }
    let mut topics = BTreeMap::new();
    for topic in response.topics {
        let name = topic.name.unwrap_or_default();
        // Internal and dedicated topics are created on first use, not by the admin client.
        let is_dedicated =
            dedicated_topic::NAMES.contains(&name.as_str()) || name.starts_with(crate::operator::TOPIC_PREFIX);
        if topic.is_internal || name == "__remote_log_metadata" || is_dedicated {
            continue;
        }
        let mut indexes: Vec<i32> = topic.partitions.iter().map(|p| p.partition_index).collect();
        indexes.sort_unstable();
        if topic.error_code != 0 || !indexes.iter().copied().eq(0..indexes.len() as i32) {
            return Err(format!("{name}: error {}, partitions {indexes:?}", topic.error_code));
        }
        let state = Topic {
            id: Some(topic.topic_id),
            partitions: indexes.len() as i32,
            configs: configs(link, &name).await?,
        };
        topics.insert(name, state);
    }
    Ok(topics)
}

/// Returns the topic-level configuration overrides, without the throttles of the balancer.
pub async fn configs(link: &mut Link, topic: &str) -> Result<BTreeMap<String, String>, String> {
    let request = requests::describe_configs(TOPIC, topic);
    let response = link
        .call(Route::Any, &request, NEWEST)
        .await
        .map_err(|e| e.to_string())?;
    let result = response
        .results
        .into_iter()
        .next()
        .ok_or("DescribeConfigs returned no result")?;
    if result.error_code != 0 {
        return Err(format!("configs of {topic}: error {}", result.error_code));
    }
    let overrides = result
        .configs
        .into_iter()
        .filter(|c| c.config_source == DYNAMIC_TOPIC_CONFIG && !c.name.ends_with(".throttled.replicas"));
    Ok(overrides.map(|c| (c.name, c.value.unwrap_or_default())).collect())
}

fn find_mismatch(world: &World, observed: &BTreeMap<String, Topic>) -> Option<String> {
    let known = world.topics.names();
    if let Some(name) = observed.keys().find(|name| !known.contains(name)) {
        return Some(format!("topic {name} exists, but was never requested"));
    }
    for name in known {
        let state = observed.get(&name);
        let possible = world.topics.possible(&name);
        if !possible.iter().any(|expected| matches_state(expected.as_ref(), state)) {
            return Some(format!(
                "topic {name} is {state:?}, but can only be one of {possible:?}"
            ));
        }
    }
    None
}

fn matches_state(expected: Option<&Topic>, observed: Option<&Topic>) -> bool {
    match (expected, observed) {
        (None, None) => true,
        (Some(expected), Some(observed)) => {
            (expected.id.is_none() || expected.id == observed.id)
                && expected.partitions == observed.partitions
                && expected.configs == observed.configs
        }
        _ => false,
    }
}

/// Replaces a topic's uncertain state with the state in the current metadata, if that state is one of the possible states.
/// The caller must ensure that no request for the topic is still in flight.
pub async fn try_settle(world: &World, link: &mut Link, name: &str) {
    if let Ok(observed) = observe(link).await
        && find_mismatch(world, &observed).is_none()
    {
        settle(world, name, observed.get(name));
    }
}

/// Records the observed topic state as definite. The caller must ensure that no earlier request can still take effect.
fn settle(world: &World, name: &str, state: Option<&Topic>) {
    let possible = world.topics.possible(name);
    if possible.len() > 1 {
        world.counters.hit(Coverage::UnknownOutcome);
    }
    let live_id = state.and_then(|topic| topic.id);
    for id in possible.into_iter().flatten().filter_map(|topic| topic.id) {
        world.history.retire(id, Some(id) != live_id);
    }
    world.topics.settle(name, state.cloned());
}

/// `ConfigResource.Type.TOPIC`
pub const TOPIC: i8 = 2;
/// `DescribeConfigsResponse.ConfigSource.DYNAMIC_TOPIC_CONFIG`
const DYNAMIC_TOPIC_CONFIG: i8 = 1;
const ATTEMPTS_MAX: usize = 100;
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
