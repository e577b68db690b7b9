//! Checks that the balancer never costs a partition its redundancy, and that it converges after the faults stop.

use std::time::Duration;

use klamm_balancer::{Monitor, Report, RunHolder, Settings};
use klamm_client::ClientError;
use klamm_io::{Io, time};
use klamm_metadata::{ConfigResource, MetadataImage, PartitionRegistration};
use klamm_quorum::PublishedImage;

use super::liveness::MANY_SEGMENTS;
use crate::actors::balancer::Operator;
use crate::cluster::Cluster;
use crate::coverage::Coverage;
use crate::server::Server;
use crate::topics::LiveTopic;
use crate::world::World;

/// Checks the changes between two images that a node has published one after the other.
pub fn check_changes(world: &World, before: &PublishedImage, after: &PublishedImage) {
    for topic in after.image.topics.iter() {
        let min_isr = after
            .image
            .configs
            .get(&ConfigResource::topic(&topic.name), "min.insync.replicas");
        let min_isr = min_isr.and_then(|min| min.parse().ok()).unwrap_or(1);
        for (id, next) in &topic.partitions {
            let Some(known) = before.image.topics.partition(topic.id, *id) else {
                continue;
            };
            if let Some(violation) = check_transition(known, next, min_isr) {
                let message = format!("{}-{}: {violation}: {next:?} after {known:?}", topic.name, id.0);
                return world.verdict.report("balancer", message);
            }
            if known.is_reassigning() && !next.is_reassigning() {
                world.counters.hit(Coverage::BalancerMoveEnded);
            } else if known.is_reassigning() && before.last_epoch != after.last_epoch {
                world.counters.hit(Coverage::BalancerFailedOver);
            }
        }
    }
}

fn check_transition(
    known: &PartitionRegistration,
    next: &PartitionRegistration,
    min_isr: usize,
) -> Option<&'static str> {
    if next.replicas.len() - next.removing_replicas.len()
        < known.replicas.len() - known.removing_replicas.len().max(known.adding_replicas.len())
    {
        return Some("the replication factor fell");
    }
    let follows = next.partition_epoch.0 == known.partition_epoch.0 + 1;
    let removes_in_sync_replica = known.isr.iter().any(|replica| !next.replicas.contains(replica));
    let min_isr = min_isr.min(next.replicas.len());
    let falls_below_min = known.isr.len() >= min_isr && next.isr.len() < min_isr;
    (follows && removes_in_sync_replica && falls_below_min)
        .then_some("removing a replica took the ISR below its minimum")
}

/// Withdraws the operator's requests, and waits until the cluster is balanced and the balancer has left nothing behind.
pub async fn check_convergence(world: &World, cluster: &Cluster, io: Io) {
    tokio::select! {
        biased;
        () = wait_for_convergence(world, cluster, io) => {}
        () = reduce_load_of_long_logs(world, cluster) => {}
    }
    world.phase.reduce_load(false);
}

/// Pauses the producers once a slow convergence has left very many segments, each of which costs a copy a round trip.
async fn reduce_load_of_long_logs(world: &World, cluster: &Cluster) {
    loop {
        time::sleep(EXTENSION).await;
        let is_long = |topic: &LiveTopic| {
            cluster
                .nodes
                .iter()
                .any(|node| node.segments(&topic.name, 0).len() > MANY_SEGMENTS)
        };
        if world.topics.live_topics().iter().any(is_long) {
            world.phase.reduce_load(true);
        }
    }
}

async fn wait_for_convergence(world: &World, cluster: &Cluster, io: Io) {
    let mut operator = Operator::new(world, io.clone());
    let mut reason = "the first report".to_owned();
    world.phase.freeze_topics(true);
    let started_at = io.clock.monotonic();
    let elapsed = || io.clock.monotonic().since(started_at);
    let mut deadline = ConvergenceDeadline::new();
    let has_converged = loop {
        let poll = async {
            time::sleep(PAUSE).await;
            Box::pin(find_unfinished_work(&mut operator)).await
        };
        let polled_at = elapsed();
        match time::timeout(deadline.end().saturating_sub(polled_at), poll).await {
            Ok(Ok(Some(report))) => {
                deadline.update(
                    elapsed(),
                    report.moves.iter().map(|ongoing| ongoing.remaining_bytes).sum(),
                );
                if lacks_only_elections(&report) && has_incident(world, cluster) {
                    deadline.wait_for_elections(elapsed().saturating_sub(polled_at));
                }
                reason = format!("{report:?}");
            }
            Ok(Ok(None)) => match find_leftover(cluster) {
                Some(leftover) => reason = leftover,
                None => break true,
            },
            Ok(Err(error)) => reason = error.to_string(),
            Err(_) => break false,
        }
    };
    if has_converged {
        world.counters.hit(Coverage::BalancerConverged);
    } else {
        let seconds = elapsed().as_secs();
        world.verdict.report(
            "balancer",
            format!("{seconds} s after the faults stopped, not converged: {reason}"),
        );
    }
    world.phase.freeze_topics(false);
}

/// Returns whether a controller may have a broker on probation, because it has healed a fault or a disk has hung.
fn has_incident(world: &World, cluster: &Cluster) -> bool {
    let has_healed = |node: &Server| node.has_positive_metric("klamm_controller_self_healing_actions_total");
    cluster.nodes.iter().any(has_healed) || world.counters.get(Coverage::DiskHung) > 0
}

/// The time within which the balancer must converge. Progress extends it, because at the lowest adaptive rate a copy gains
/// only a few kilobytes per second on the producers.
struct ConvergenceDeadline {
    limit: Duration,
    /// The time during which only elections remained. It does not count toward `limit`.
    election_wait: Duration,
    remaining_bytes: u64,
}

impl ConvergenceDeadline {
    fn new() -> Self {
        Self {
            limit: CONVERGENCE_LIMIT,
            election_wait: Duration::ZERO,
            remaining_bytes: 0,
        }
    }

    fn end(&self) -> Duration {
        self.limit + self.election_wait
    }

    fn wait_for_elections(&mut self, duration: Duration) {
        self.election_wait = (self.election_wait + duration).min(ELECTION_WAIT_MAX);
    }

    fn update(&mut self, elapsed: Duration, remaining_bytes: u64) {
        if remaining_bytes < self.remaining_bytes {
            self.limit =
                (elapsed.saturating_sub(self.election_wait) + EXTENSION).clamp(CONVERGENCE_LIMIT, EXTENDED_LIMIT_MAX);
        }
        self.remaining_bytes = remaining_bytes;
    }
}

/// Returns whether only preferred leader elections remain, which the balancer leaves to the controller.
fn lacks_only_elections(report: &Report) -> bool {
    let mut planned = report.plan.moves.iter();
    report.state() == "unbalanced"
        && report.moves.is_empty()
        && planned.all(|planned| planned.from == planned.to && planned.copies.is_empty())
}

async fn find_unfinished_work(operator: &mut Operator) -> Result<Option<Report>, ClientError> {
    let journal = operator.withdraw_requests().await?;
    let settings = Settings::of_cluster(&operator.cluster).await?;
    let report = Monitor::new(operator.cluster.clone()).report(&settings).await?;
    // The continuous balancer waits for minutes after a command was killed, and for an hour after a cancellation.
    if report.suspension.is_some() || journal.run().is_some_and(|run| run.holder == RunHolder::Tool) {
        operator.execute(false).await?;
    }
    let is_done = report.state() == "balanced" && report.moves.is_empty();
    Ok((!is_done).then_some(report))
}

/// Describes a reassignment, a throttle, a cordon or a record of the balancer in the newest metadata.
fn find_leftover(cluster: &Cluster) -> Option<String> {
    let newest = cluster.newest_metadata()?;
    let MetadataImage {
        topics,
        configs,
        cluster: registrations,
        ..
    } = &newest.image;
    let brokers = registrations.brokers.keys().map(|id| ConfigResource::broker(*id));
    let resources = topics.iter().map(|topic| ConfigResource::topic(&topic.name));
    let mut resources = resources.chain(brokers).chain([ConfigResource::default_broker()]);
    let config = resources.find_map(|resource| {
        let is_leftover = |key: &str| {
            ["throttled", "cordoned", "alter.log.dirs", "balancer"]
                .iter()
                .any(|word| key.contains(word))
        };
        // Subtracting entries can leave an empty list of throttled replicas, which is the default.
        let is_empty_list = |key: &str, value: &str| key.ends_with("throttled.replicas") && value.is_empty();
        let mut entries = configs.for_resource(&resource);
        let (key, value) = entries.find(|(key, value)| is_leftover(key) && !is_empty_list(key, value))?;
        Some(format!("{resource:?} has {key}={value}"))
    });
    let moving = topics
        .iter()
        .find(|topic| topic.partitions.values().any(|partition| partition.is_reassigning()));
    config.or(moving.map(|topic| format!("{} is being reassigned", topic.name)))
}

const CONVERGENCE_LIMIT: Duration = Duration::from_secs(180);
const EXTENSION: Duration = Duration::from_secs(30);
const EXTENDED_LIMIT_MAX: Duration = Duration::from_secs(600);
/// Automatic leader rebalancing skips a broker for at most this time after an incident.
const ELECTION_WAIT_MAX: Duration = Duration::from_mins(8);
const PAUSE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_extends_the_deadline() {
        let mut deadline = ConvergenceDeadline::new();
        let polls = [(10, 900), (20, 800), (160, 800), (170, 850), (175, 700), (590, 600)];
        let limits = polls.map(|(seconds, remaining_bytes)| {
            deadline.update(Duration::from_secs(seconds), remaining_bytes);
            deadline.limit.as_secs()
        });
        assert_eq!(limits, [180, 180, 180, 180, 205, 600]);
    }

    #[test]
    fn the_wait_for_elections_has_its_own_limit() {
        let mut deadline = ConvergenceDeadline::new();
        let ends = [60, 3_600].map(|seconds| {
            deadline.wait_for_elections(Duration::from_secs(seconds));
            deadline.end().as_secs()
        });
        assert_eq!(ends, [240, 660]);
    }
}
