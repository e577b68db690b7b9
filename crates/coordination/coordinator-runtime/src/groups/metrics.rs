//! Group and offset metrics, with Kafka's names.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_coordinator::{GroupCoordinator, GroupGauges, RebalanceCounts};
use klamm_io::Metrics;
use klamm_io::metrics::{Collect, GROUP_LABEL_BYTES_MAX, Labels, Metric, Sample};

use crate::shard::MetricValue;

/// Reports the rebalances of all coordinators of this broker.
pub(super) struct RebalanceMetrics(RebalanceCounts);

impl RebalanceMetrics {
    pub(super) fn register(metrics: &Metrics) -> Arc<Self> {
        let source = Arc::new(Self(RebalanceCounts::default()));
        metrics.register(&source);
        source
    }

    pub(super) fn counts(&self) -> RebalanceCounts {
        self.0.clone()
    }
}

impl Collect for RebalanceMetrics {
    fn collect(&self, samples: &mut Vec<Sample>) {
        samples.extend(TYPES.map(|(kind, _, metric)| Sample::counter(metric, Labels::new(), self.0.get(kind))));
    }
}

/// Returns the metric values of one partition of `__consumer_offsets`.
pub(crate) fn metric_values(coordinator: &GroupCoordinator) -> Vec<MetricValue> {
    let mut values = gauge_values(&coordinator.gauges());
    let groups = coordinator
        .member_counts()
        .filter(|(id, _)| id.len() <= GROUP_LABEL_BYTES_MAX);
    values.extend(groups.map(|(id, count)| MetricValue {
        metric: &MEMBERS,
        labels: vec![("consumergroup", id.to_owned())],
        count,
    }));
    values
}

fn gauge_values(gauges: &GroupGauges) -> Vec<MetricValue> {
    let classic = |state: Option<&str>| {
        let groups = gauges.groups.iter();
        let groups = groups.filter(|((kind, own), _)| *kind == "classic" && state.is_none_or(|state| state == *own));
        groups.map(|(_, count)| count).sum()
    };
    let totals = [
        (&CLASSIC_TOTAL, classic(None)),
        (&CLASSIC_PREPARING, classic(Some("PreparingRebalance"))),
        (&CLASSIC_COMPLETING, classic(Some("CompletingRebalance"))),
        (&CLASSIC_STABLE, classic(Some("Stable"))),
        (&CLASSIC_EMPTY, classic(Some("Empty"))),
        (&CLASSIC_DEAD, classic(Some("Dead"))),
        (&NUM_OFFSETS, gauges.offsets),
        (&OFFSETS, gauges.offsets),
        (&SESSIONS, gauges.sessions),
        (&DEFERRED_REBALANCES, gauges.deferred_rebalances),
        (&HELD_JOINS, gauges.held_joins),
        (&REMEMBERED_REBALANCES, gauges.remembered_rebalances),
        (&DESCRIPTION_BYTES, gauges.description_bytes),
    ];
    let mut values = Vec::from(totals.map(|(metric, count)| MetricValue {
        metric,
        labels: Labels::new(),
        count,
    }));
    // Also report the group types that have no groups, because alerts do not fire on a missing series.
    let mut by_type = BTreeMap::from(TYPES.map(|(kind, ..)| (kind, 0)));
    for ((kind, state), count) in &gauges.groups {
        *by_type.entry(*kind).or_default() += count;
        let by_state = TYPES.iter().find(|(name, ..)| name == kind);
        values.extend(by_state.map(|(_, metric, _)| MetricValue {
            metric,
            labels: vec![("state", (*state).to_owned())],
            count: *count,
        }));
    }
    values.extend(by_type.into_iter().map(|(kind, count)| MetricValue {
        metric: &GROUPS,
        labels: vec![("protocol", kind.to_owned())],
        count,
    }));
    values
}

/// Each group type, with its metrics for the groups by state and for the rebalances.
const TYPES: [(&str, &Metric, &Metric); 4] = [
    ("classic", &CLASSIC_GROUPS, &CLASSIC_REBALANCES),
    ("consumer", &CONSUMER_GROUPS, &CONSUMER_REBALANCES),
    ("share", &SHARE_GROUPS, &SHARE_REBALANCES),
    ("streams", &STREAMS_GROUPS, &STREAMS_REBALANCES),
];

macro_rules! metrics {
    ($($constant:ident $name:literal $mbean:expr, $help:literal;)*) => {
        $(static $constant: Metric = Metric { name: $name, mbean: $mbean, help: $help };)*
    };
}

metrics! {
    SESSIONS "klamm_group_member_sessions" None,
        "Members of consumer, share and streams groups that share this broker's heartbeat budget";
    DEFERRED_REBALANCES "klamm_group_deferred_rebalances" None,
        "Classic groups whose members keep their partitions until a member that is probably dead returns or expires";
    HELD_JOINS "klamm_group_held_joins" None,
        "New members that wait for the end of a deferred rebalance; at most 10,000 per group";
    REMEMBERED_REBALANCES "klamm_group_rebalance_history_entries" None,
        "Past rebalances held by this broker; at most 200 per partition of __consumer_offsets";
    DESCRIPTION_BYTES "klamm_streams_topology_description_bytes" None,
        "Bytes of streams topology descriptions held by this broker; at most 2 MiB per partition of __consumer_offsets";
    MEMBERS "kafka_consumergroup_members" None,
        "Number of members of a group that this broker coordinates";
    OFFSETS "kafka_server_group_coordinator_metrics_offset_count"
        Some("kafka.server:type=group-coordinator-metrics,name=offset-count"),
        "Offsets that groups have committed";
    GROUPS "kafka_server_group_coordinator_metrics_group_count"
        Some("kafka.server:type=group-coordinator-metrics,name=group-count"),
        "Groups that this broker coordinates";
    CLASSIC_GROUPS "kafka_server_group_coordinator_metrics_classic_group_count"
        Some("kafka.server:type=group-coordinator-metrics,name=classic-group-count"),
        "Number of classic groups, by state";
    CONSUMER_GROUPS "kafka_server_group_coordinator_metrics_consumer_group_count"
        Some("kafka.server:type=group-coordinator-metrics,name=consumer-group-count"),
        "Number of consumer groups, by state";
    SHARE_GROUPS "kafka_server_group_coordinator_metrics_share_group_count"
        Some("kafka.server:type=group-coordinator-metrics,name=share-group-count"),
        "Number of share groups, by state";
    STREAMS_GROUPS "kafka_server_group_coordinator_metrics_streams_group_count"
        Some("kafka.server:type=group-coordinator-metrics,name=streams-group-count"),
        "Number of streams groups, by state";
    CLASSIC_REBALANCES "kafka_server_group_coordinator_metrics_group_completed_rebalance_count"
        Some("kafka.server:type=group-coordinator-metrics,name=group-completed-rebalance-count"),
        "Number of completed rebalances of classic groups";
    CONSUMER_REBALANCES "kafka_server_group_coordinator_metrics_consumer_group_rebalance_count"
        Some("kafka.server:type=group-coordinator-metrics,name=consumer-group-rebalance-count"),
        "Number of rebalances of consumer groups, except those after the removal of a member";
    SHARE_REBALANCES "kafka_server_group_coordinator_metrics_share_group_rebalance_count"
        Some("kafka.server:type=group-coordinator-metrics,name=share-group-rebalance-count"),
        "Number of rebalances of share groups, except those after the removal of a member";
    STREAMS_REBALANCES "kafka_server_group_coordinator_metrics_streams_group_rebalance_count"
        Some("kafka.server:type=group-coordinator-metrics,name=streams-group-rebalance-count"),
        "Number of rebalances of streams groups, except those after the removal of a member";
    NUM_OFFSETS "kafka_coordinator_group_groupmetadatamanager_numoffsets"
        Some("kafka.coordinator.group:type=GroupMetadataManager,name=NumOffsets"),
        "Offsets that groups have committed";
    CLASSIC_TOTAL "kafka_coordinator_group_groupmetadatamanager_numgroups"
        Some("kafka.coordinator.group:type=GroupMetadataManager,name=NumGroups"),
        "Number of classic groups";
    CLASSIC_PREPARING "kafka_coordinator_group_groupmetadatamanager_numgroupspreparingrebalance"
        Some("kafka.coordinator.group:type=GroupMetadataManager,name=NumGroupsPreparingRebalance"),
        "Number of classic groups that wait for their members to rejoin";
    CLASSIC_COMPLETING "kafka_coordinator_group_groupmetadatamanager_numgroupscompletingrebalance"
        Some("kafka.coordinator.group:type=GroupMetadataManager,name=NumGroupsCompletingRebalance"),
        "Number of classic groups that wait for their leader's assignment";
    CLASSIC_STABLE "kafka_coordinator_group_groupmetadatamanager_numgroupsstable"
        Some("kafka.coordinator.group:type=GroupMetadataManager,name=NumGroupsStable"),
        "Number of stable classic groups";
    CLASSIC_EMPTY "kafka_coordinator_group_groupmetadatamanager_numgroupsempty"
        Some("kafka.coordinator.group:type=GroupMetadataManager,name=NumGroupsEmpty"),
        "Number of classic groups without members";
    CLASSIC_DEAD "kafka_coordinator_group_groupmetadatamanager_numgroupsdead"
        Some("kafka.coordinator.group:type=GroupMetadataManager,name=NumGroupsDead"),
        "Always 0, because a deleted group is removed immediately";
}
