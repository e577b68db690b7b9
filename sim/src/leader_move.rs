//! Moves some leaders while a follower is paused. A Produce request for several partitions then keeps waiting at the old
//! leader, while the new leader already has its batches and accepts further ones.

use std::time::Duration;

use futures_util::future::join_all;
use klamm_builders::requests;
use klamm_io::time;
use klamm_protocol::messages::{AlterPartitionReassignmentsRequest, ElectLeadersRequest};
use klamm_types::NodeId;

use crate::actors::pipelining_producer;
use crate::coverage::Coverage;
use crate::link::{Link, NEWEST, Route};
use crate::scenario::Scenario;
use crate::topics::STABLE;

/// Pauses `node` for `duration`, and moves leaders between the other brokers during the first half of the pause.
pub(crate) async fn inject(scenario: &mut Scenario, node: usize, duration: Duration) {
    let paused = scenario.cluster.nodes[node].id();
    let reorderings = draw_reorderings(scenario, paused);
    let writes = write_pipelined(scenario, paused);
    let world = scenario.world.clone();
    let mut link = scenario.checker.clone();
    let delay = Duration::from_millis(scenario.random.between(150, duration.as_millis() as u64 / 2));
    let move_leaders = async move {
        time::sleep(delay).await;
        let broker = world.swarm.brokers().find(|broker| broker.id != paused)?.id;
        let connection = link.open(broker).await.ok()?;
        join_all(reorderings.iter().map(|request| connection.send(request))).await;
        let election = ElectLeadersRequest {
            topic_partitions: None,
            timeout_ms: TIMEOUT_MS,
            ..Default::default()
        };
        let response = link.call(Route::Node(broker), &election, NEWEST).await.ok()?;
        let topics = response.replica_election_results.iter();
        let results = topics.flat_map(|topic| &topic.partition_result);
        let moved_count = results.filter(|result| result.error_code == 0).count();
        world.counters.add(Coverage::LeaderMovedDuringPause, moved_count as u64);
        Some(())
    };
    // A fault may fail any of these requests, so the result is ignored.
    let _ = tokio::join!(
        scenario.pause(node, duration),
        time::timeout(duration, move_leaders),
        time::timeout(duration, writes)
    );
}

/// Returns a future that sends pipelined batches to each partition of the stable topics. They wait for the `paused` follower.
fn write_pipelined(scenario: &Scenario, paused: NodeId) -> impl Future<Output = ()> + use<> {
    let world = scenario.world.clone();
    let io = scenario.checker.io().clone();
    let random = scenario.random.fork(&format!("pipelining {}", world.history.call()));
    async move {
        let topics = world.topics.live_topics();
        let stable = topics.iter().filter(|topic| topic.is_stable);
        let partitions = stable.flat_map(|topic| (0..topic.partitions).map(move |partition| (topic, partition)));
        let sends = partitions.filter_map(|(topic, partition)| {
            let leader = world.history.registered(world.history.open(topic, partition))?.leader;
            let link = Link::new(
                &world.swarm,
                io.clone(),
                &format!("pipelining-{}", world.history.call()),
            );
            (leader != paused).then(|| pipelining_producer::send(&world, link, &random, (topic, partition), leader))
        });
        join_all(sends).await;
    }
}

/// Returns reassignments that keep the replicas of about half of the partitions, and prefer a follower that is not paused.
fn draw_reorderings(scenario: &Scenario, paused: NodeId) -> Vec<AlterPartitionReassignmentsRequest> {
    let mut reorderings = Vec::new();
    let Some(newest) = scenario.cluster.newest_metadata() else {
        return reorderings;
    };
    for topic in newest
        .image
        .topics
        .iter()
        .filter(|topic| topic.name.starts_with(STABLE))
    {
        for (id, partition) in &topic.partitions {
            let mut replicas = Vec::from_iter(partition.replicas.iter().map(|id| id.0));
            replicas.sort_by_key(|id| [partition.leader, paused].contains(&NodeId(*id)));
            if partition.adding_replicas.is_empty() && scenario.random.one_in(2) {
                reorderings.push(requests::reassign(&topic.name, id.0, Some(replicas), TIMEOUT_MS));
            }
        }
    }
    reorderings
}

const TIMEOUT_MS: i32 = 1000;
