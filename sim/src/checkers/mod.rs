//! The invariant checkers, one per file. Most read a partition's history after the run; some query a restarted node or
//! inspect its disk. All report to the verdict, and none modifies a node.

pub mod balancer;
pub mod deliveries;
pub mod duplicate;
pub mod high_watermark;
pub mod in_sync;
pub mod inconsistent_offsets;
pub mod leader_epochs;
pub mod leftovers;
pub mod live_logs;
pub mod liveness;
pub mod log_start;
pub mod lost_write;
pub mod metadata;
pub mod nonmonotonic_send;
pub mod out_of_range;
pub mod partition_history;
pub mod phantom;
#[cfg(test)]
mod planted;
#[cfg(test)]
mod planted_faults;
pub mod producers;
pub mod quorum;
pub mod recovery_reads;
pub mod remote_storage;
pub mod replaced_leader;
pub mod replicas;
pub mod share_reset;
pub mod skipped;
pub mod surviving_records;
pub mod transactions;
pub mod unacknowledged;
pub mod undeleted;
pub mod unseen;
pub mod wait_reason;
pub mod whole_log;
pub mod working_ahead;

use self::partition_history::PartitionHistory;
use self::quorum::QuorumHistory;
use crate::cluster::Cluster;
use crate::link::Link;
use crate::topics::LiveTopic;
use crate::world::World;

/// Checks one invariant on a partition's history. Returns the violation, or `None` if the invariant holds.
type Checker = fn(&PartitionHistory<'_>) -> Option<String>;

const HISTORY_CHECKERS: &[(&str, Checker)] = &[
    ("phantom", phantom::check),
    ("inconsistent offsets", inconsistent_offsets::check),
    ("duplicate", duplicate::check),
    ("lost write", lost_write::check),
    ("surviving records", surviving_records::check),
    ("unacknowledged write", unacknowledged::check),
    ("replaced leader", replaced_leader::check),
    ("working ahead", working_ahead::check),
    ("skipped", skipped::check),
    ("non-monotonic send", nonmonotonic_send::check),
    ("high watermark", high_watermark::check),
    ("out of range", out_of_range::check),
    ("log start", log_start::check),
    ("undeleted", undeleted::check),
];

/// Runs all history checkers. Returns the checker name and message of each violation.
pub fn find_violations(histories: &[PartitionHistory<'_>]) -> Vec<(&'static str, String)> {
    let mut found = Vec::new();
    for history in histories {
        for (name, check) in HISTORY_CHECKERS {
            if let Some(message) = check(history) {
                found.push((*name, format!("{}: {message}", history.partition.named)));
            }
        }
    }
    found
}

/// Reads and checks all data in the cluster after a node restart, while the clients keep running.
pub async fn after_restart(world: &World, link: &mut Link, cluster: &Cluster, history: &mut QuorumHistory) {
    for server in &cluster.nodes {
        quorum::check(world, server, history);
    }
    metadata::check(world, link).await;
    for topic in world.topics.live_topics() {
        for partition in 0..topic.partitions {
            if world.verdict.is_violated() {
                return;
            }
            check_partition(world, link, cluster, &topic, partition).await;
        }
    }
}

async fn check_partition(world: &World, link: &mut Link, cluster: &Cluster, topic: &LiveTopic, partition: i32) {
    if let Some(content) = whole_log::read(world, link, topic, partition).await {
        replicas::check(world, cluster, topic, partition, &content);
        leader_epochs::check(world, link, topic, partition, &content).await;
    }
}
