//! The admin client, which creates and deletes topics, adds partitions and alters configurations. It is the only client
//! that changes these topics, so their possible states follow from its requests and responses.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_builders::requests;
use klamm_client::ClientError;
use klamm_io::Random;
use klamm_io::sim::SimRandom;
use klamm_io::time;
use klamm_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use klamm_types::ErrorCode;

use crate::checkers::metadata::{self, TOPIC};
use crate::coverage::Coverage;
use crate::link::{Link, NEWEST, Route};
use crate::swarm;
use crate::topics::{Outcome, STABLE, Topic};
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreateOutcome {
    Exists,
    Unconfirmed,
}

pub async fn run(world: World, mut link: Link, random: SimRandom) {
    for index in 0..world.swarm.stable_topics {
        let name = format!("{STABLE}{index}");
        while create(&world, &mut link, &random, &name).await == CreateOutcome::Unconfirmed {
            settle(&world, &mut link, &name).await;
            time::sleep(Duration::from_millis(random.between(50, 500))).await;
        }
    }
    loop {
        time::sleep(Duration::from_millis(
            random.between(100, world.swarm.admin_pause_ms_max),
        ))
        .await;
        if world.phase.are_topics_frozen() {
            continue;
        }
        let name = match random.below(3) {
            0 => format!("{STABLE}{}", random.below(world.swarm.stable_topics)),
            _ => format!("churn-{}", random.below(CHURN_TOPICS)),
        };
        // A topic that is not among the live topics may still exist, if the last response about the topic was the response
        // to a retry.
        let exists = world.topics.live_topics().iter().any(|topic| topic.name == name);
        let is_stable = name.starts_with(STABLE);
        match (exists, random.below(6)) {
            (false, 0) if !is_stable => delete(&world, &mut link, &name).await,
            (false, _) => {
                create(&world, &mut link, &random, &name).await;
            }
            (true, 0) => {
                create(&world, &mut link, &random, &name).await;
            }
            (true, 1) if !is_stable => delete(&world, &mut link, &name).await,
            (true, 2 | 3) if !is_stable => recreate(&world, &mut link, &random, &name).await,
            (true, 2 | 3) => add_partitions(&world, &mut link, &random, &name).await,
            (true, _) => alter(&world, &mut link, &random, &name).await,
        }
        settle(&world, &mut link, &name).await;
    }
}

/// Resolves a topic's state after a lost response: waits until the request can no longer be in flight, then reads the metadata.
async fn settle(world: &World, link: &mut Link, name: &str) {
    while world.topics.definite(name).is_none() {
        let faults = &world.swarm.faults;
        time::sleep(match (faults.disk_full || faults.hang, faults.is_cluster) {
            _ if faults.damage => SETTLED_AFTER_OUTAGE,
            (true, _) => SETTLED_AFTER_BLOCKED_DISK,
            (false, true) => SETTLED_IN_CLUSTER_AFTER,
            (false, false) => SETTLED_AFTER,
        })
        .await;
        metadata::try_settle(world, link, name).await;
    }
}

/// Creates a topic. If the topic already exists, the outcome is the same as for a successful creation.
pub async fn create(world: &World, link: &mut Link, random: &SimRandom, name: &str) -> CreateOutcome {
    let mut configs = swarm::topic_configs(random, world.swarm.operations);
    if world.swarm.operations.tiering {
        crate::tiering::add_topic_configs(&mut configs, random);
    }
    let partitions = random.between(1, 3) as i32;
    let request = create_request(name, partitions, replication_factor(world, random), &configs);
    let reply = link.call(Route::Any, &request, NEWEST).await;
    let result = reply.as_ref().map(|response| response.topics.first());
    let code = match &result {
        Ok(Some(result)) => Ok(ErrorCode(result.error_code)),
        Ok(None) => Ok(ErrorCode::UNKNOWN_SERVER_ERROR),
        Err(e) => Err(*e),
    };
    let outcome = classify(world, code);
    world
        .verdict
        .trace(|| format!("create {name} with {partitions}: {code:?}"));
    let id = match &result {
        Ok(Some(result)) if outcome == Outcome::Applied => Some(result.topic_id),
        _ => None,
    };
    let topic = Topic {
        id: id.filter(|id| !id.is_zero()),
        partitions,
        configs,
    };
    let possible = world.topics.possible(name);
    let certainly_exists = !possible.contains(&None);
    if outcome == Outcome::Applied && certainly_exists {
        world
            .verdict
            .report("metadata", format!("{name} was created twice; it was {possible:?}"));
    }
    if outcome == Outcome::Rejected
        && !world.swarm.faults.is_cluster
        && matches!(code, Ok(ErrorCode::TOPIC_ALREADY_EXISTS))
        && possible == [None]
    {
        world
            .verdict
            .report("metadata", format!("{name} reportedly exists, but was never created"));
    }
    // Creating an existing topic does not change its state.
    world.topics.change(name, outcome, |state| match (outcome, state) {
        (Outcome::Unknown | Outcome::Pending, Some(state)) => Some(state.clone()),
        _ => Some(topic.clone()),
    });
    if outcome == Outcome::Applied {
        world.counters.hit(Coverage::TopicCreated);
    }
    let exists = outcome == Outcome::Applied || matches!(code, Ok(ErrorCode::TOPIC_ALREADY_EXISTS));
    if exists {
        CreateOutcome::Exists
    } else {
        CreateOutcome::Unconfirmed
    }
}

fn create_request(
    name: &str,
    partitions: i32,
    replication_factor: i16,
    configs: &BTreeMap<String, String>,
) -> CreateTopicsRequest {
    let topic = CreatableTopic {
        configs: configs
            .iter()
            .map(|(name, value)| requests::topic_config(name, value))
            .collect(),
        ..requests::new_topic(name, partitions, replication_factor)
    };
    requests::create_topic(topic, 3000)
}

fn replication_factor(world: &World, random: &SimRandom) -> i16 {
    let brokers = world.swarm.brokers().count() as u64;
    match random.below(6) {
        0 => 1,
        1 => random.between(1, brokers.min(3)) as i16,
        _ => -1,
    }
}

async fn delete(world: &World, link: &mut Link, name: &str) {
    let request = requests::delete_topic(name, 3000);
    // Collect every ID that the topic may have, because the checkers must ignore responses about a topic that may have been
    // deleted.
    let ids: Vec<_> = world
        .topics
        .possible(name)
        .into_iter()
        .flatten()
        .filter_map(|t| t.id)
        .collect();
    let reply = link.call(Route::Any, &request, NEWEST).await;
    let code = reply.map(|response| response.responses.first().map(|r| ErrorCode(r.error_code)));
    let code = code.map(|code| code.unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR));
    world.verdict.trace(|| format!("delete {name}: {code:?}"));
    let outcome = classify(world, code.as_ref().copied());
    if outcome == Outcome::Applied && world.topics.possible(name) == [None] {
        world
            .verdict
            .report("metadata", format!("{name} was deleted, but never created"));
    }
    if outcome != Outcome::Rejected {
        for id in ids {
            world.history.retire(id, true);
        }
    }
    if outcome == Outcome::Applied {
        world.counters.hit(Coverage::TopicDeleted);
    }
    world.topics.change(name, outcome, |_| None);
}

/// Deletes a topic and immediately creates it again, while the broker may still be removing the old one.
async fn recreate(world: &World, link: &mut Link, random: &SimRandom, name: &str) {
    delete(world, link, name).await;
    if world.topics.definite(name) == Some(None) {
        world.counters.hit(Coverage::TopicRecreated);
        create(world, link, random, name).await;
    }
}

async fn add_partitions(world: &World, link: &mut Link, random: &SimRandom, name: &str) {
    let Some(Some(topic)) = world.topics.definite(name) else {
        return;
    };
    let count = topic.partitions + random.between(0, 2) as i32;
    if count > PARTITIONS_MAX {
        return;
    }
    let request = requests::create_partitions(name, count, 3000);
    let reply = link.call(Route::Any, &request, NEWEST).await;
    let code = reply.map(|response| response.results.first().map(|r| ErrorCode(r.error_code)));
    let code = code.map(|code| code.unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR));
    world
        .verdict
        .trace(|| format!("add partitions to {name}, {count}: {code:?}"));
    let outcome = classify(world, code.as_ref().copied());
    if outcome == Outcome::Applied {
        if count <= topic.partitions {
            world.verdict.report(
                "metadata",
                format!("{name} went from {} to {count} partitions", topic.partitions),
            );
        }
        world.counters.hit(Coverage::PartitionsAdded);
    }
    world.topics.change(name, outcome, |state| {
        state.clone().map(|topic| Topic {
            partitions: count,
            ..topic
        })
    });
}

async fn alter(world: &World, link: &mut Link, random: &SimRandom, name: &str) {
    let (key, value) = swarm::altered_config(random);
    if key == "compression.type" {
        world.history.lock().recompressed.insert(name.to_owned());
    }
    let config = requests::config_change(key, if value.is_some() { SET } else { DELETE }, value.as_deref());
    let request = requests::alter_configs(TOPIC, name, vec![config]);
    let reply = link.call(Route::Any, &request, NEWEST).await;
    let code = reply.map(|response| response.responses.first().map(|r| ErrorCode(r.error_code)));
    let code = code.map(|code| code.unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR));
    world
        .verdict
        .trace(|| format!("alter {name} {key}={value:?}: {code:?}"));
    let outcome = classify(world, code.as_ref().copied());
    if outcome == Outcome::Applied {
        world.counters.hit(Coverage::ConfigAltered);
    }
    world.topics.change(name, outcome, |state| {
        let mut topic = state.clone()?;
        set(&mut topic.configs, key, value.clone());
        Some(topic)
    });
}

fn set(configs: &mut BTreeMap<String, String>, key: &str, value: Option<String>) {
    match value {
        Some(value) => configs.insert(key.to_owned(), value),
        None => configs.remove(key),
    };
}

fn classify(world: &World, reply: Result<ErrorCode, &ClientError>) -> Outcome {
    match reply {
        Ok(ErrorCode::NONE) => Outcome::Applied,
        // A broker resends a forwarded request if its connection to the controller is reset. These errors can then mean
        // that the first attempt succeeded.
        Ok(ErrorCode::TOPIC_ALREADY_EXISTS | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::INVALID_PARTITIONS)
            if world.swarm.net.resets_one_in > 0 || world.swarm.faults.is_cluster =>
        {
            Outcome::Unknown
        }
        Ok(
            ErrorCode::REQUEST_TIMED_OUT
            | ErrorCode::NOT_CONTROLLER
            | ErrorCode::UNKNOWN_SERVER_ERROR
            | ErrorCode::BROKER_NOT_AVAILABLE
            | ErrorCode::NETWORK_EXCEPTION
            | ErrorCode::KAFKA_STORAGE_ERROR,
        )
        | Err(_) => Outcome::Pending,
        Ok(_) => Outcome::Rejected,
    }
}

const CHURN_TOPICS: u64 = 3;
/// The time to wait until a request without a response can no longer take effect. The wait exceeds the maximum network
/// delay.
const SETTLED_AFTER: Duration = Duration::from_secs(5);
/// The time to wait in a multi-node cluster until a request without a response can no longer take effect. The wait exceeds
/// the longest network partition or process pause.
const SETTLED_IN_CLUSTER_AFTER: Duration = Duration::from_secs(16);
/// The time to wait for a request without a response in runs where a disk can fill up or hang. While its disk does,
/// the controller holds the request and responds to no client.
const SETTLED_AFTER_BLOCKED_DISK: Duration = Duration::from_secs(25);
/// The time to wait for a request without a response in runs with outages. A broker keeps forwarding the request while the
/// controllers stop and start one after another.
const SETTLED_AFTER_OUTAGE: Duration = Duration::from_secs(65);
const PARTITIONS_MAX: i32 = 6;
/// `AlterConfigOp.OpType`
const SET: i8 = 0;
const DELETE: i8 = 1;
