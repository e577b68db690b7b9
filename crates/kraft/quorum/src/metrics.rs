//! The metrics that this crate registers, apart from its queue depths.

use std::sync::Arc;

use klamm_client::ConnectionCounters;
use klamm_controller::Controller;
use klamm_io::Metrics;
use klamm_io::metrics::{Gauge, Metric};
use klamm_metadata::LeaderRecoveryState;
use klamm_protocol::MetadataRecord;

/// The gauges for the partitions that wait for an election.
pub(crate) struct ElectionGauges {
    lost_replica_candidates: Gauge,
    delayed_elections: Gauge,
}

impl ElectionGauges {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        Self {
            lost_replica_candidates: metrics.gauge(&LOST_REPLICA_CANDIDATES, Vec::new()),
            delayed_elections: metrics.gauge(&DELAYED_ELECTIONS, Vec::new()),
        }
    }

    pub(crate) fn update(&self, controller: &Controller) {
        let set = |gauge: &Gauge, count: usize| gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
        set(
            &self.lost_replica_candidates,
            controller.lost_replica_candidates_count(),
        );
        set(&self.delayed_elections, controller.delayed_elections_count());
    }
}

/// Returns the counters for this node's connections to the other quorum nodes.
pub(crate) fn channel_counters(metrics: &Metrics) -> Arc<ConnectionCounters> {
    let counter = |metric| metrics.counter(metric, Vec::new());
    Arc::new(ConnectionCounters {
        requests: counter(&CHANNEL_REQUESTS),
        request_bytes: counter(&CHANNEL_BYTES_OUT),
        responses: counter(&CHANNEL_RESPONSES),
        response_bytes: counter(&CHANNEL_BYTES_IN),
    })
}

/// Counts the unclean leader elections in `records`. As in Kafka, an election is unclean if it starts a leader recovery.
pub(crate) fn count_unclean_elections(records: &[MetadataRecord]) -> u64 {
    let recovering = LeaderRecoveryState::Recovering.value();
    let is_unclean = |record: &&MetadataRecord| match record {
        MetadataRecord::PartitionChange(change) => change.leader >= 0 && change.leader_recovery_state == recovering,
        _ => false,
    };
    records.iter().filter(is_unclean).count() as u64
}

macro_rules! metrics {
    ($($constant:ident $name:literal $mbean:expr, $help:literal;)*) => {
        $(pub(crate) static $constant: Metric = Metric { name: $name, mbean: $mbean, help: $help };)*
    };
}

metrics! {
    LOST_REPLICA_CANDIDATES "klamm_controller_lost_replica_candidates" None,
        "Leaderless partitions with a damaged replica that the controller will elect if no intact eligible replica remains";
    DELAYED_ELECTIONS "klamm_controller_delayed_elections" None,
        "Leaderless partitions whose election waits for replicas to report their logs";
    SELF_HEALING_ACTIONS "klamm_controller_self_healing_actions_total" None,
        "Times that this controller fenced or demoted a broker that was silent, had stale metadata or could not lead";
    UNCLEAN_ELECTIONS "kafka_controller_controllerstats_uncleanleaderelections_total"
        Some("kafka.controller:type=ControllerStats,name=UncleanLeaderElectionsPerSec"),
        "Unclean leader elections by this controller, each of which may have lost records";
    REPLICA_INFO "klamm_quorum_replica_info" None,
        "Always 1; the labels are the cluster ID, the node ID and the ID of the metadata log's directory";
    STATE "kafka_server_raftmetrics_current_state"
        Some("kafka.server:type=raft-metrics,name=current-state"), "Always 1; the label is this node's role in the metadata quorum";
    LEADER "kafka_server_raftmetrics_current_leader"
        Some("kafka.server:type=raft-metrics,name=current-leader"), "Node ID of the metadata quorum leader, -1 if there is none";
    VOTE "kafka_server_raftmetrics_current_vote"
        Some("kafka.server:type=raft-metrics,name=current-vote"),
        "Node ID of the candidate that this node voted for in the current epoch, -1 if it has not voted";
    EPOCH "kafka_server_raftmetrics_current_epoch"
        Some("kafka.server:type=raft-metrics,name=current-epoch"), "Current epoch of the metadata quorum";
    HIGH_WATERMARK "kafka_server_raftmetrics_high_watermark"
        Some("kafka.server:type=raft-metrics,name=high-watermark"), "High watermark of the metadata log, -1 if unknown";
    LOG_END "kafka_server_raftmetrics_log_end_offset"
        Some("kafka.server:type=raft-metrics,name=log-end-offset"), "Log end offset of the metadata log";
    APPEND_RATE "kafka_server_raftmetrics_append_records_rate"
        Some("kafka.server:type=raft-metrics,name=append-records-rate"),
        "Metadata records per second that this node recently appended as the leader";
    FETCH_RATE "kafka_server_raftmetrics_fetch_records_rate"
        Some("kafka.server:type=raft-metrics,name=fetch-records-rate"),
        "Metadata records per second that this node recently fetched from the leader";
    COMMIT_LATENCY "kafka_server_raftmetrics_commit_latency_avg"
        Some("kafka.server:type=raft-metrics,name=commit-latency-avg"),
        "Average time in milliseconds to commit this node's recent appends to the metadata log, 0 if there were none";
    CHANNEL_REQUESTS "kafka_server_raftchannelmetrics_request_total"
        Some("kafka.server:type=raft-channel-metrics,name=request-total"), "Requests sent to other quorum nodes";
    CHANNEL_RESPONSES "kafka_server_raftchannelmetrics_response_total"
        Some("kafka.server:type=raft-channel-metrics,name=response-total"), "Responses received from other quorum nodes";
    CHANNEL_BYTES_OUT "kafka_server_raftchannelmetrics_outgoing_byte_total"
        Some("kafka.server:type=raft-channel-metrics,name=outgoing-byte-total"), "Bytes of requests sent to other quorum nodes";
    CHANNEL_BYTES_IN "kafka_server_raftchannelmetrics_incoming_byte_total"
        Some("kafka.server:type=raft-channel-metrics,name=incoming-byte-total"),
        "Bytes of responses received from other quorum nodes";
}
