//! Checks that after all faults are healed, the cluster serves all existing and new partitions within a simulated time limit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_io::sim::SimRandom;
use klamm_io::time;
use klamm_protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use klamm_protocol::messages::consumer_group_describe_response::{Assignment, DescribedGroup};
use klamm_protocol::messages::describe_groups_request::DescribeGroupsRequest;
use klamm_types::ErrorCode;

use super::wait_reason::WaitReason;
use crate::actors::admin::{self, CreateOutcome};
use crate::actors::produce::{self, Batch, ProduceOutcome};
use crate::checkers::{balancer, deliveries, share_reset, transactions, unseen};
use crate::cluster::{Cluster, OutOfSync};
use crate::history::PartitionKey;
use crate::link::{Link, NEWEST, Route};
use crate::topics::{LiveTopic, STABLE};
use crate::world::World;

/// Creates a topic and writes to every partition while the clients keep running.
pub async fn check(world: &World, cluster: &Cluster, link: &mut Link, random: &SimRandom) {
    if world.swarm.operations.balancer {
        balancer::check_convergence(world, cluster, link.io().clone()).await;
    }
    wait_for_full_isr(world, cluster).await;
    let name = format!("{STABLE}liveness");
    let wait_reason = WaitReason::new(world.verdict.clone());
    // Like a follower, a consumer needs a round trip for each segment.
    let is_long = |topic: &LiveTopic| (0..topic.partitions).any(|index| has_many_segments(cluster, &topic.name, index));
    let has_long_log = world.topics.live_topics().iter().any(is_long);
    let limit = if has_long_log { LIMIT * 2 } else { LIMIT };
    let served = time::timeout(limit, async {
        wait_reason.set(format!("the creation of {name}"));
        while admin::create(world, link, random, &name).await != CreateOutcome::Exists {
            time::sleep(PAUSE).await;
        }
        let mut written = BTreeMap::new();
        for topic in world.topics.live_topics() {
            for partition in 0..topic.partitions {
                wait_reason.set(format!("writes to {}-{partition}", topic.name));
                if let Some((key, offset)) = write(world, link, random, &topic, partition).await {
                    written.insert(key, (topic.clone(), offset));
                }
            }
        }
        unseen::check(world, &written, &wait_reason).await;
        wait_reason.set("moves between log directories to finish");
        while cluster.nodes.iter().any(|node| node.moves_count() > 0) {
            time::sleep(PAUSE).await;
        }
        wait_reason.set("the groups");
        wait_for_commits(world, &wait_reason).await;
        wait_for_consumer_groups(world, link, &wait_reason).await;
        wait_for_mixed_groups(world, link, &wait_reason).await;
        transactions::check(world, link, &wait_reason).await;
        deliveries::check(world, link, &wait_reason).await;
    });
    if served.await.is_err() {
        let message = format!(
            "{} s after the faults stopped, still waiting for {}",
            limit.as_secs(),
            wait_reason.get()
        );
        return world.verdict.report("liveness", message);
    }
    share_reset::check(world, link, random).await;
}

/// Waits until every partition has a leader and a full ISR. The limit is extended only if a leader excludes a follower, or if a
/// partition has very many segments. That also reduces the load, because a follower needs a round trip for each segment.
async fn wait_for_full_isr(world: &World, cluster: &Cluster) {
    let is_long = |found: &OutOfSync| has_many_segments(cluster, &found.topic, found.partition);
    let started_ms = cluster.now_ms();
    if find_lasting_out_of_sync(cluster, IN_SYNC_LIMIT / 2).await.is_none() {
        return;
    }
    // Check in the middle of the wait, because a follower needs time to catch up after its exclusion.
    let has_exclusion = || {
        cluster
            .nodes
            .iter()
            .any(|node| node.has_positive_metric(EXCLUDED_FOLLOWERS))
    };
    let had_exclusion = has_exclusion();
    let mut missing = find_lasting_out_of_sync(cluster, IN_SYNC_LIMIT / 2).await;
    if let Some(found) = missing
        .as_ref()
        .filter(|found| had_exclusion || has_exclusion() || is_long(found))
    {
        world.phase.reduce_load(is_long(found));
        missing = find_lasting_out_of_sync(cluster, EXCLUSION_LIMIT).await;
        world.phase.reduce_load(false);
    }
    if let Some(missing) = missing {
        let seconds = (cluster.now_ms() - started_ms) / 1000;
        let message = format!("{seconds} s after the faults stopped, no leader or a partial ISR: {missing:?}");
        world.verdict.report("liveness", message);
    }
}

fn has_many_segments(cluster: &Cluster, topic: &str, partition: i32) -> bool {
    let mut nodes = cluster.nodes.iter();
    nodes.any(|node| node.segments(topic, partition).len() > MANY_SEGMENTS)
}

/// Returns a partition that is still out of sync after `limit`.
async fn find_lasting_out_of_sync(cluster: &Cluster, limit: Duration) -> Option<OutOfSync> {
    let all = time::timeout(limit, async {
        while cluster.out_of_sync().is_some() {
            time::sleep(PAUSE).await;
        }
    });
    all.await.err().and_then(|_| cluster.out_of_sync())
}

/// Waits until every group has stabilized, as shown by a new commit for each subscribed partition.
async fn wait_for_commits(world: &World, wait_reason: &WaitReason) {
    let before = world.groups.acked_counts();
    let offset_keys = || world.subscriptions.offset_keys(&world.topics.live_topics());
    for offset_key in offset_keys() {
        let count = before.get(&offset_key).copied().unwrap_or(0);
        wait_reason.set(format!("commits for {offset_key:?}"));
        // A client that rolls back its protocol may rejoin with a different subscription.
        while offset_keys().contains(&offset_key)
            && world
                .groups
                .acked_counts()
                .get(&offset_key)
                .is_none_or(|now| *now <= count)
        {
            time::sleep(PAUSE).await;
        }
    }
}

/// Waits until every consumer group is `Stable`, and checks that its members have converged.
async fn wait_for_consumer_groups(world: &World, link: &mut Link, wait_reason: &WaitReason) {
    for number in 0..world.swarm.consumer_groups {
        let group = format!("consumers-{number}");
        while !is_stable_consumer_group(world, link, &group, wait_reason).await {
            time::sleep(PAUSE).await;
        }
    }
}

/// Waits until every group with migrating members is stable under either protocol.
async fn wait_for_mixed_groups(world: &World, link: &mut Link, wait_reason: &WaitReason) {
    for number in 0..world.swarm.mixed_groups {
        let group = format!("mixed-{number}");
        while !is_stable_consumer_group(world, link, &group, wait_reason).await
            && !is_stable_classic_group(link, &group, wait_reason).await
        {
            time::sleep(PAUSE).await;
        }
    }
}

async fn is_stable_consumer_group(world: &World, link: &mut Link, group: &str, wait_reason: &WaitReason) -> bool {
    let request = ConsumerGroupDescribeRequest {
        group_ids: vec![group.to_owned()],
        ..Default::default()
    };
    let described = link.call(Route::Coordinator(group), &request, NEWEST).await;
    let groups = described.map(|response| response.groups).unwrap_or_default();
    link.handle_error(ErrorCode(groups.first().map_or(0, |group| group.error_code)));
    let Some(group) = groups.first().filter(|group| group.error_code == 0) else {
        wait_reason.set(format!("a description of {group}"));
        return false;
    };
    if group.group_state == STABLE_STATE {
        check_converged(world, group);
        return true;
    }
    wait_reason.set(format!("a stable state of {group:?}"));
    false
}

async fn is_stable_classic_group(link: &mut Link, group: &str, wait_reason: &WaitReason) -> bool {
    let request = DescribeGroupsRequest {
        groups: vec![group.to_owned()],
        ..Default::default()
    };
    let described = link.call(Route::Coordinator(group), &request, NEWEST).await;
    let groups = described.map(|response| response.groups).unwrap_or_default();
    link.handle_error(ErrorCode(groups.first().map_or(0, |group| group.error_code)));
    match groups.first().filter(|group| group.error_code == 0) {
        Some(group) if group.group_state == STABLE_STATE => true,
        Some(group) => {
            wait_reason.set(format!("a stable state of {group:?}"));
            false
        }
        None => false,
    }
}

fn check_converged(world: &World, group: &DescribedGroup) {
    let mut owners = BTreeMap::new();
    for member in &group.members {
        let is_reconciled = member.member_epoch == group.assignment_epoch;
        let topics = |assignment: &Assignment| {
            let partitions = assignment.topic_partitions.iter();
            let partitions = partitions.flat_map(|topic| topic.partitions.iter().map(|p| (topic.topic_id, *p)));
            partitions.collect::<BTreeSet<_>>()
        };
        let assigned = topics(&member.assignment);
        if !is_reconciled || assigned != topics(&member.target_assignment) {
            let message = format!("{member:?} has not reconciled, although its group is stable: {group:?}");
            world.verdict.report("groups", message);
        }
        for partition in assigned {
            if let Some(other) = owners.insert(partition, &member.member_id) {
                let message = format!(
                    "{partition:?} is assigned to both {other} and {} in {group:?}",
                    member.member_id
                );
                world.verdict.report("groups", message);
            }
        }
    }
}

/// Writes one record and returns its partition and offset, or `None` if the topic is deleted first.
async fn write(
    world: &World,
    link: &mut Link,
    random: &SimRandom,
    topic: &LiveTopic,
    partition: i32,
) -> Option<(PartitionKey, i64)> {
    loop {
        // The admin client may delete the topic concurrently.
        if !world.topics.is_live(topic) {
            return None;
        }
        let key = world.history.open(topic, partition);
        let values = world.history.new_values(key, 1);
        let batch = Batch::plain(random, &values, world.swarm.wall(link.io()));
        let call = world.history.call();
        let outcome = produce::call(world, link, topic, partition, &batch, produce::ACKS_ALL, random).await;
        produce::record_outcome(world, link, key, call, &values, produce::ACKS_ALL, outcome);
        if let ProduceOutcome::Acked { base_offset } = outcome {
            return Some((key, base_offset));
        }
        time::sleep(PAUSE).await;
    }
}

const EXCLUDED_FOLLOWERS: &str = "klamm_replica_excluded_followers";
const STABLE_STATE: &str = "Stable";
const IN_SYNC_LIMIT: Duration = Duration::from_secs(30);
/// The longest backoff of a follower that a leader excludes from its ISRs.
const EXCLUSION_LIMIT: Duration = Duration::from_secs(80);
/// About the number of round trips that a slow simulated network allows in [`IN_SYNC_LIMIT`].
pub(super) const MANY_SEGMENTS: usize = 1000;
const LIMIT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(300);
