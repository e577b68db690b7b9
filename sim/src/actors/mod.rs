//! The simulated clients. Each is a task on its own host that sends Kafka requests and records the responses in the history.

pub mod admin;
pub mod balancer;
pub mod classic_consumer;
pub mod consumer_member;
pub mod dedicated_topic;
pub mod delete_records;
pub mod fetch;
pub mod fetch_session;
pub mod fetcher;
pub mod group_member;
pub mod heartbeat;
pub mod heartbeat_timer;
pub mod idempotent_producer;
pub mod java_consumer;
pub mod java_producer;
pub mod list_offsets;
pub mod membership;
pub mod mover;
pub mod offsets;
pub mod pipelining_producer;
pub mod plain_producer;
pub mod produce;
pub mod queue_producer;
pub mod rack_consumer;
pub mod read_committed;
pub mod reassigner;
pub mod rolling_member;
pub mod share_consumer;
pub mod throttler;
pub mod transactional_producer;
pub mod voter_changer;

use std::time::Duration;

use klamm_io::sim::{SimHost, SimRandom, Simulation};
use klamm_io::{Io, Random, TaskKind, time};

use classic_consumer::ClassicConsumer;
use consumer_member::ConsumerMember;
use rolling_member::RollingMember;

use crate::checkers;
use crate::link::Link;
use crate::topics::{LiveTopic, STABLE};
use crate::world::World;

/// The reason why a membership ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipEnd {
    /// The member left, crashed or was fenced.
    Ended,
    /// The group rejects members of this protocol.
    Rejected,
}

/// Starts the clients that the swarm specifies.
pub fn start(simulation: &Simulation, world: &World) -> Vec<SimHost> {
    let mut hosts = Vec::new();
    let mut host = |name: String| {
        hosts.push(simulation.host(&name));
        let io = hosts.last().expect("just pushed").io();
        (Link::new(&world.swarm, io.clone(), &name), world.random.fork(&name), io)
    };
    let swarm = &world.swarm;
    spawn(world, host("admin".to_owned()), admin::run);
    let (link, random, io) = host("java-producer".to_owned());
    let producer = java_producer::JavaProducer::new(world.clone(), link, random);
    io.tasks.spawn(TaskKind::Workload, producer.run());
    for index in 1..swarm.idempotent_producers {
        let (link, random, io) = host(format!("idempotent-{index}"));
        let producer = idempotent_producer::IdempotentProducer::new(world.clone(), link, random);
        io.tasks.spawn(TaskKind::Workload, producer.run());
    }
    for index in 0..swarm.plain_producers {
        spawn(world, host(format!("plain-{index}")), plain_producer::run);
    }
    for index in 0..swarm.fetchers {
        let (link, random, io) = host(format!("fetcher-{index}"));
        let fetcher = fetcher::Fetcher::new(world.clone(), link, random);
        io.tasks.spawn(TaskKind::Workload, fetcher.run());
    }
    for index in 0..swarm.java_consumers {
        let (link, _, io) = host(java_consumer::name(index));
        let consumer = java_consumer::JavaConsumer::new(world.clone(), link);
        io.tasks.spawn(TaskKind::Workload, consumer.run());
    }
    start_groups(world, &mut host);
    start_transactional_producers(world, &mut host);
    start_share_groups(world, &mut host);
    start_operations(world, &mut host);
    spawn(world, host("lister".to_owned()), list_offsets::run);
    if swarm.moves_replicas {
        spawn(world, host("mover".to_owned()), mover::run);
    }
    if swarm.deletes_records {
        spawn(world, host("deleter".to_owned()), delete_records::run);
    }
    hosts
}

/// Runs an actor on its own host.
fn spawn<F>(world: &World, (link, random, io): (Link, SimRandom, Io), actor: impl FnOnce(World, Link, SimRandom) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    io.tasks.spawn(TaskKind::Workload, actor(world.clone(), link, random));
}

/// Starts the clients for [`crate::operations::Operations`].
fn start_operations(world: &World, host: &mut impl FnMut(String) -> (Link, SimRandom, Io)) {
    let operations = world.swarm.operations;
    if operations.reassignments {
        spawn(world, host("reassigner".to_owned()), reassigner::run);
    }
    if operations.balancer {
        let (_, random, io) = host("operator".to_owned());
        io.tasks
            .spawn(TaskKind::Workload, balancer::run(world.clone(), io.clone(), random));
    }
    if operations.throttles {
        spawn(world, host("throttler".to_owned()), throttler::run);
    }
    if operations.voter_changes {
        spawn(world, host("voter-changer".to_owned()), voter_changer::run);
    }
    if operations.follower_fetching {
        spawn(world, host("rack-consumer".to_owned()), rack_consumer::run);
    }
}

/// Starts the transactional clients and the `read_committed` consumer that audits them.
fn start_transactional_producers(world: &World, host: &mut impl FnMut(String) -> (Link, SimRandom, Io)) {
    for number in 0..world.swarm.tellers {
        // Every second transactional ID has two clients, which fence each other.
        for instance in 0..=number % 2 {
            // Host names seed the random number streams, so renaming a host changes the run that every seed produces.
            let name = format!("teller-{number}-{instance}");
            let (link, random, io) = host(name.clone());
            let producer = transactional_producer::TransactionalProducer::new(
                world.clone(),
                link,
                random,
                &format!("teller-{number}"),
                &name,
            );
            io.tasks.spawn(TaskKind::Workload, producer.run());
        }
    }
    if world.swarm.tellers > 0 {
        let (link, _, io) = host("auditor".to_owned());
        io.tasks
            .spawn(TaskKind::Workload, read_committed::run(world.clone(), link));
    }
}

/// Starts the share consumers and the producer that fills their queue.
fn start_share_groups(world: &World, host: &mut impl FnMut(String) -> (Link, SimRandom, Io)) {
    for number in 0..world.swarm.shares.groups {
        let group = checkers::deliveries::name(number);
        for member in 0..world.swarm.shares.consumers {
            let name = format!("{group}-{member}");
            let (link, random, io) = host(name.clone());
            let consumer = share_consumer::ShareConsumer::new(world.clone(), link, random, &group, &name);
            io.tasks.spawn(TaskKind::Workload, consumer.run());
        }
    }
    if world.swarm.shares.groups > 0 {
        spawn(world, host("queue".to_owned()), queue_producer::run);
    }
}

/// Starts the members of classic, consumer, streams and mixed groups, each on its own host.
fn start_groups(world: &World, host: &mut impl FnMut(String) -> (Link, SimRandom, Io)) {
    let swarm = &world.swarm;
    for group in 0..swarm.groups {
        for member in 0..swarm.group_members {
            let (link, random, io) = host(format!("group-{group}-{member}"));
            let name = format!("group-{group}-{member}");
            let member = group_member::GroupMember::new(world.clone(), link, random, &format!("group-{group}"), &name);
            io.tasks.spawn(TaskKind::Workload, member.run());
        }
    }
    for group in 0..swarm.consumer_groups {
        for member in 0..swarm.consumer_members {
            let name = format!("consumer-{group}-{member}");
            let (link, random, io) = host(name.clone());
            let group = format!("consumers-{group}");
            let instance_id = random.one_in(3).then(|| format!("instance-{name}"));
            let member = ConsumerMember::new(world.clone(), link, random, &group, &name, instance_id);
            io.tasks.spawn(TaskKind::Workload, member.run());
        }
    }
    for group in 0..swarm.streams_groups {
        let group = format!("streams-{group}");
        let topics = swarm.stable_topics.min(1 + world.random.fork(&group).below(2));
        let topics: Vec<String> = (0..topics).map(|number| format!("{STABLE}{number}")).collect();
        for member in 0..swarm.streams_members {
            let name = format!("{group}-{member}");
            let (link, random, io) = host(name.clone());
            let instance_id = random.one_in(3).then(|| format!("instance-{name}"));
            let member = ConsumerMember::new(world.clone(), link, random, &group, &name, instance_id);
            io.tasks.spawn(TaskKind::Workload, member.with_topology(&topics).run());
        }
    }
    for group in 0..swarm.mixed_groups {
        let group = format!("mixed-{group}");
        let is_cooperative = world.random.fork(&group).one_in(2);
        for number in 0..swarm.mixed_members {
            let name = format!("{group}-{number}");
            let (link, random, io) = host(name.clone());
            let member = rolling_member(world, link, random, &group, &name, is_cooperative);
            io.tasks.spawn(TaskKind::Workload, member.run());
        }
    }
}

fn rolling_member(
    world: &World,
    link: Link,
    random: SimRandom,
    group: &str,
    name: &str,
    is_cooperative: bool,
) -> RollingMember {
    let instance_id = random.one_in(3).then(|| format!("instance-{name}"));
    let consumer_link = Link::new(&world.swarm, link.io().clone(), name);
    let classic_random = random.fork("classic");
    RollingMember {
        world: world.clone(),
        group: group.to_owned(),
        classic: ClassicConsumer::new(
            world.clone(),
            link,
            classic_random,
            group,
            name,
            instance_id.clone(),
            is_cooperative,
        ),
        consumer: ConsumerMember::new(
            world.clone(),
            consumer_link,
            random.fork("consumer"),
            group,
            name,
            instance_id,
        ),
        // Most members start with the classic protocol, as in a real migration.
        uses_classic: !random.one_in(3),
        random,
    }
}

/// Picks a random partition that is known to exist.
fn pick(world: &World, random: &SimRandom) -> Option<(LiveTopic, i32)> {
    let mut live_topics = world.topics.live_topics();
    if live_topics.is_empty() {
        return None;
    }
    let topic = live_topics.swap_remove(random.below(live_topics.len() as u64) as usize);
    let partition = random.below(topic.partitions.max(1) as u64) as i32;
    Some((topic, partition))
}

/// Sleeps for a random think time between two requests.
async fn think(random: &SimRandom, ms_max: u64) {
    time::sleep(Duration::from_millis(random.between(1, ms_max))).await;
}
