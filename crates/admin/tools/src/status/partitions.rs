//! Counts the partitions by their health, and finds those that stopping a node would affect.
//!
//! Only counters and a few examples are kept. A replica counts as in sync only if it is in the ISR and its broker has
//! responded, because the ISR still contains a broker that has just crashed. The node to stop is the exception: it may be
//! serving clients although this tool cannot reach it.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{Admin, ClientError, ClusterView, Reassignment};
use klamm_types::{ErrorCode, TopicPartition};
use serde::Serialize;

use super::brokers::ReplicaCounts;
use super::gaps::{GapFindings, ReportedGaps};
use super::verdict::Unknowns;
use crate::config_overrides::read_min_isr;
use crate::topic_scan::{PartitionState, TopicScan};

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PartitionSummary {
    pub(super) topics: usize,
    pub(super) total: u64,
    pub(super) offline: PartitionGroup,
    /// The partitions that reject producers with `acks=all`, excluding the offline partitions.
    pub(super) under_min_isr: PartitionGroup,
    pub(super) under_replicated: PartitionGroup,
    pub(super) reassigning: usize,
    /// The first partitions that have no leader although a replica is online.
    #[serde(skip)]
    pub(super) leaderless: BTreeSet<TopicPartition>,
    #[serde(skip)]
    pub(super) by_broker: BTreeMap<i32, ReplicaCounts>,
    /// For each responding broker, the responding leaders whose ISRs lack one of its online replicas.
    #[serde(skip)]
    pub(super) lagging_followers: BTreeMap<i32, BTreeSet<i32>>,
    /// For each responding broker, the partitions whose replica on that broker is offline.
    #[serde(skip)]
    pub(super) offline_replicas: BTreeMap<i32, PartitionGroup>,
    #[serde(skip)]
    pub(super) gaps: GapFindings,
    /// The effect of the stop on partitions that have a replica out of sync, so that waiting can help.
    #[serde(skip)]
    pub(super) stop_when_degraded: StopImpact,
    /// The effect of the stop on partitions whose replicas are all in sync.
    #[serde(skip)]
    pub(super) stop_when_in_sync: StopImpact,
    /// The unavailable partitions that the node to stop has a replica of, and could restore by catching up.
    #[serde(skip)]
    pub(super) stop_delays_recovery: PartitionGroup,
}

/// A number of partitions, and the names of the first few.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PartitionGroup {
    pub(super) count: u64,
    pub(super) examples: Vec<String>,
}

/// The partitions that would go offline or fall below `min.insync.replicas` without the node to stop.
#[derive(Debug, Default)]
pub(super) struct StopImpact {
    pub(super) offline: PartitionGroup,
    pub(super) under_min_isr: PartitionGroup,
}

/// The cluster state against which the partitions are evaluated.
#[derive(Debug, Default)]
pub(super) struct PartitionContext {
    pub(super) live_brokers: BTreeSet<i32>,
    /// The brokers that may still serve and be in ISRs, but on which a stop must not rely.
    pub(super) impaired_brokers: BTreeSet<i32>,
    pub(super) gaps: ReportedGaps,
    pub(super) reassignments: BTreeMap<TopicPartition, Reassignment>,
    pub(super) node_to_stop: Option<i32>,
}

impl PartitionSummary {
    /// Reads all partitions, and adds to `unknowns` whatever is missing. `admin` belongs to `view`, if there is one.
    pub(super) async fn read(
        admin: &Admin,
        view: Option<&ClusterView>,
        context: &PartitionContext,
        unknowns: &mut Unknowns,
    ) -> Self {
        let mut summary = Self {
            reassigning: context.reassignments.len(),
            ..Self::default()
        };
        let mut scan = TopicScan::new(admin);
        if let Err(error) = summary.add_pages(admin, &mut scan, context, unknowns).await {
            unknowns.add_failed_request("describe all partitions", &error);
        } else if let Some(view) = view
            && let Err(unknown) = scan.prove_complete(view).await
        {
            unknowns.add_failed_proof(&unknown);
        }
        summary.topics = scan.topic_count();
        summary
    }

    async fn add_pages(
        &mut self,
        admin: &Admin,
        scan: &mut TopicScan<'_>,
        context: &PartitionContext,
        unknowns: &mut Unknowns,
    ) -> Result<(), ClientError> {
        while let Some(page) = scan.next_page().await? {
            let mut at_risk = Vec::new();
            for topic in &page {
                if topic
                    .partitions
                    .iter()
                    .any(|partition| context.needs_min_isr(partition))
                {
                    at_risk.push(topic.name.as_str());
                }
            }
            let min_isr = match read_min_isr(admin, &at_risk).await {
                Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
                    unknowns.add_denial("read min.insync.replicas", "DescribeConfigs on all topics");
                    BTreeMap::new()
                }
                result => result?,
            };
            for topic in &page {
                // The minimum is missing only if it is irrelevant, if the topic was deleted, or after the denial above.
                let min_isr = min_isr.get(&topic.name).copied().unwrap_or(1);
                for partition in &topic.partitions {
                    self.add(&topic.name, partition, min_isr, context);
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, topic: &str, partition: &PartitionState, min_isr: usize, context: &PartitionContext) {
        self.total += 1;
        let adding = context.adding_replicas(topic, partition.index);
        let mut in_sync = 0;
        let mut is_degraded = false;
        for &replica in &partition.replicas {
            let is_in_sync = context.is_in_sync(partition, replica);
            // As in `kafka-topics.sh`, a replica that a reassignment is adding does not make a partition under-replicated.
            let is_missing = !is_in_sync && !adding.contains(&replica);
            let counts = self.by_broker.entry(replica).or_default();
            counts.replicas += 1;
            counts.leaders += u64::from(partition.leader == Some(replica));
            counts.out_of_sync_replicas += u64::from(is_missing);
            in_sync += usize::from(is_in_sync);
            is_degraded |= is_missing;
            if context.live_brokers.contains(&replica) && partition.offline_replicas.contains(&replica) {
                self.offline_replicas.entry(replica).or_default().add(topic, partition);
            }
            if is_missing
                && context.is_online(partition, replica)
                && let Some(leader) = partition.leader.filter(|id| context.is_online(partition, *id))
            {
                self.lagging_followers.entry(replica).or_default().insert(leader);
            }
        }
        // Brokers limit the minimum to the replication factor.
        let min_isr = min_isr.min(partition.replicas.len());
        let is_offline = partition.leader.is_none() || in_sync == 0;
        if is_offline {
            self.offline.add(topic, partition);
        } else if in_sync < min_isr {
            self.under_min_isr.add(topic, partition);
        }
        let has_candidate = || partition.replicas.iter().any(|id| context.is_online(partition, *id));
        if partition.leader.is_none() && has_candidate() {
            self.add_leaderless(TopicPartition::new(topic, partition.index));
        }
        if is_degraded {
            self.under_replicated.add(topic, partition);
        }
        let incomplete = context
            .gaps
            .evaluate(topic, partition.index, &partition.replicas, &mut self.gaps);
        if context.is_affected_by_stop(partition) {
            let is_other = |id: i32| context.node_to_stop != Some(id);
            let is_impaired =
                |id: i32| is_other(id) && (context.impaired_brokers.contains(&id) || incomplete.contains(&id));
            let has_impaired_replica = partition.replicas.iter().any(|id| is_impaired(*id));
            // A replica that a reassignment is adding counts here, because the stop may be safe once it has caught up.
            let impact = if in_sync < partition.replicas.len() || has_impaired_replica {
                &mut self.stop_when_degraded
            } else {
                &mut self.stop_when_in_sync
            };
            let remains = |id: &&i32| is_other(**id) && !is_impaired(**id) && context.is_in_sync(partition, **id);
            let remaining = partition.replicas.iter().filter(remains).count();
            if remaining == 0 {
                impact.offline.add(topic, partition);
            } else if remaining < min_isr {
                impact.under_min_isr.add(topic, partition);
            }
        } else if (is_offline || in_sync < min_isr)
            && context
                .node_to_stop
                .is_some_and(|node| partition.replicas.contains(&node))
        {
            self.stop_delays_recovery.add(topic, partition);
        }
    }

    fn add_leaderless(&mut self, partition: TopicPartition) {
        self.leaderless.insert(partition);
        if self.leaderless.len() > LEADERLESS_MAX {
            let least_relevant = self.leaderless.iter().max_by_key(|name| is_internal(&name.topic));
            let least_relevant = least_relevant.cloned();
            self.leaderless.retain(|name| Some(name) != least_relevant.as_ref());
        }
    }
}

impl PartitionGroup {
    fn add(&mut self, topic: &str, partition: &PartitionState) {
        self.count += 1;
        if self.examples.len() == EXAMPLES_MAX
            && !is_internal(topic)
            && let Some(index) = self.examples.iter().rposition(|name| is_internal(name))
        {
            self.examples.remove(index);
        }
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(format!("{topic}-{}", partition.index));
        }
    }

    /// Describes the partitions as a sentence, or returns `None` if there are none.
    pub(super) fn describe(&self, condition: &str) -> Option<String> {
        let more = self.count.saturating_sub(self.examples.len() as u64);
        let more = if more > 0 {
            format!(" and {more} more")
        } else {
            String::new()
        };
        let noun = if self.count == 1 { "partition" } else { "partitions" };
        (self.count > 0).then(|| format!("{} {noun} {condition}: {}{more}", self.count, self.examples.join(", ")))
    }
}

impl PartitionContext {
    fn is_in_sync(&self, partition: &PartitionState, replica: i32) -> bool {
        partition.isr.contains(&replica) && self.is_online(partition, replica)
    }

    fn is_online(&self, partition: &PartitionState, replica: i32) -> bool {
        self.live_brokers.contains(&replica) && !partition.offline_replicas.contains(&replica)
    }

    fn is_affected_by_stop(&self, partition: &PartitionState) -> bool {
        // The ISR of an offline partition may still list its last replica.
        partition.leader.is_some() && self.node_to_stop.is_some_and(|node| partition.isr.contains(&node))
    }

    /// Returns whether the evaluation of a partition depends on its `min.insync.replicas`.
    fn needs_min_isr(&self, partition: &PartitionState) -> bool {
        let is_complete = partition.replicas.iter().all(|id| self.is_in_sync(partition, *id));
        !is_complete || self.is_affected_by_stop(partition)
    }

    fn adding_replicas(&self, topic: &str, index: i32) -> &[i32] {
        if self.reassignments.is_empty() {
            return &[];
        }
        let reassignment = self.reassignments.get(&TopicPartition::new(topic, index));
        reassignment.map_or(&[], |reassignment| &reassignment.adding)
    }
}

/// Internal topics sort first and have many partitions, so they would hide the users' topics in a short list.
fn is_internal(topic: &str) -> bool {
    topic.starts_with("__")
}

const EXAMPLES_MAX: usize = 3;
const LEADERLESS_MAX: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn internal_topics_do_not_hide_the_others() {
        let context = PartitionContext {
            live_brokers: [1].into(),
            ..PartitionContext::default()
        };
        let mut summary = PartitionSummary::default();
        for (topic, index) in (0..50)
            .map(|index| ("__consumer_offsets", index))
            .chain([("orders", 0)])
        {
            let partition = PartitionState {
                index,
                leader: None,
                replicas: vec![1],
                isr: Vec::new(),
                offline_replicas: Vec::new(),
            };
            summary.add(topic, &partition, 1, &context);
        }
        assert_eq!(summary.offline.examples[2], "orders-0");
        assert_eq!(summary.leaderless.len(), LEADERLESS_MAX);
        assert!(summary.leaderless.contains(&TopicPartition::new("orders", 0)));
    }

    /// Evaluates one partition for a stop of broker 1. Brokers 1 to 3 respond, broker 6 is impaired, and
    /// a reassignment adds broker 5. Broker 7 responds, but its replica is offline.
    #[track_caller]
    fn check(replicas: &[i32], isr: &[i32], min_isr: usize, expected: &[&str]) {
        check_stop(1, replicas, isr, min_isr, expected);
    }

    #[track_caller]
    fn check_stop(node: i32, replicas: &[i32], isr: &[i32], min_isr: usize, expected: &[&str]) {
        let reassignment = Reassignment {
            adding: vec![5],
            ..Reassignment::default()
        };
        let context = PartitionContext {
            live_brokers: [1, 2, 3, 6, 7].into(),
            impaired_brokers: [6].into(),
            gaps: ReportedGaps::default(),
            reassignments: [(TopicPartition::new("t", 0), reassignment)].into(),
            node_to_stop: Some(node),
        };
        let partition = PartitionState {
            index: 0,
            leader: isr.first().copied(),
            replicas: replicas.to_vec(),
            isr: isr.to_vec(),
            offline_replicas: vec![7],
        };
        let mut summary = PartitionSummary::default();
        summary.add("t", &partition, min_isr, &context);
        let groups = [
            ("offline", &summary.offline),
            ("under min ISR", &summary.under_min_isr),
            ("under-replicated", &summary.under_replicated),
            ("stop: offline", &summary.stop_when_degraded.offline),
            ("stop: under min ISR", &summary.stop_when_degraded.under_min_isr),
            ("stop: delays", &summary.stop_delays_recovery),
            ("always: offline", &summary.stop_when_in_sync.offline),
            ("always: under min ISR", &summary.stop_when_in_sync.under_min_isr),
        ];
        let found = groups.iter().filter(|(_, group)| group.count > 0);
        assert_eq!(found.map(|(name, _)| *name).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn only_a_running_follower_is_reported_as_lagging() {
        let context = PartitionContext {
            live_brokers: [1, 2, 3].into(),
            ..PartitionContext::default()
        };
        let partition = PartitionState {
            index: 0,
            leader: Some(1),
            replicas: vec![1, 2, 3, 4],
            isr: vec![1, 2],
            offline_replicas: Vec::new(),
        };
        let mut summary = PartitionSummary::default();
        summary.add("t", &partition, 1, &context);
        assert_eq!(summary.lagging_followers, BTreeMap::from([(3, BTreeSet::from([1]))]));
    }

    #[test]
    fn partitions_are_classified() {
        check(&[1, 2, 3], &[1, 2, 3], 2, &[]);
        check(&[1, 2, 3], &[1, 2], 1, &["under-replicated"]);
        check(&[1, 2, 3], &[1, 2], 2, &["under-replicated", "stop: under min ISR"]);
        check(&[1, 2, 3], &[2, 3], 2, &["under-replicated"]);
        check(
            &[1, 2, 3],
            &[1],
            2,
            &["under min ISR", "under-replicated", "stop: offline"],
        );
        check(&[1, 2, 3], &[], 2, &["offline", "under-replicated", "stop: delays"]);
        check(&[1, 2], &[1, 2], 2, &["always: under min ISR"]);
        check(&[1], &[1], 2, &["always: offline"]);
    }

    #[test]
    fn a_broker_that_does_not_respond_is_not_in_sync() {
        check(&[1, 2, 4], &[1, 2, 4], 2, &["under-replicated", "stop: under min ISR"]);
        check(&[4], &[4], 1, &["offline", "under-replicated"]);
    }

    #[test]
    fn a_stop_does_not_rely_on_an_offline_replica_in_the_isr() {
        check(&[1, 7], &[1, 7], 1, &["under-replicated", "stop: offline"]);
    }

    #[test]
    fn a_stop_does_not_rely_on_an_impaired_broker() {
        check(&[1, 2, 6], &[1, 2, 6], 2, &["stop: under min ISR"]);
        check_stop(6, &[1, 2, 6], &[1, 2, 6], 2, &[]);
        check_stop(6, &[6], &[6], 1, &["always: offline"]);
    }

    #[test]
    fn a_replica_that_can_end_an_outage_is_needed_while_it_catches_up() {
        let outage = ["under min ISR", "under-replicated", "stop: delays"];
        check_stop(2, &[1, 2, 4], &[1], 2, &outage);
        check_stop(3, &[1, 2, 4], &[1], 2, &outage[..2]);
        check_stop(2, &[1, 2, 4], &[1], 1, &["under-replicated"]);
    }

    #[test]
    fn a_reassignment_does_not_make_a_partition_under_replicated() {
        check(&[1, 2, 3, 5], &[1, 2, 3], 2, &[]);
    }

    #[test]
    fn an_outage_is_avoidable_while_a_reassignment_adds_a_replica() {
        check(&[1, 5], &[1], 1, &["stop: offline"]);
    }

    #[test]
    fn a_broker_that_does_not_respond_may_still_be_needed() {
        check_stop(4, &[4], &[4], 1, &["offline", "under-replicated", "stop: offline"]);
        let expected = ["under min ISR", "under-replicated", "stop: under min ISR"];
        check_stop(4, &[4, 1, 2], &[4, 1], 2, &expected);
        check_stop(4, &[4, 1, 2], &[4, 1, 2], 2, &["under-replicated"]);
    }
}
