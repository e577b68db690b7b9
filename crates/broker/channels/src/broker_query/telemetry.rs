//! The telemetry (KIP-714) of a group's clients.
//!
//! A client pushes to only one broker, which need not be its group coordinator, so the console queries every broker.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Selects the values that the clients of one group have pushed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TelemetryQuery {
    pub group_id: String,
    /// Text that the client ID, the metric name or a label value must contain.
    pub search: String,
}

/// One broker's response to a [`TelemetryQuery`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupTelemetry {
    pub clients: Vec<ClientReport>,
    /// Whether more than [`GroupTelemetry::VALUES_MAX`] values matched.
    pub is_truncated: bool,
}

/// The latest telemetry of one client instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientReport {
    pub client_instance_id: String,
    /// The time since the instance's last push.
    pub age_ms: u64,
    /// The labels of `klamm_client_telemetry_info`, such as `client_id`, `client_software_name` and `group_member_id`.
    pub labels: BTreeMap<String, String>,
    /// The values, sorted by metric name and labels.
    pub values: Vec<ReportedValue>,
}

/// The latest value of one series. The client chose all of the text.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ReportedValue {
    /// The client's name for the metric, such as `org.apache.kafka.consumer.coordinator.rebalance.latency.avg`.
    pub metric: String,
    /// The labels that distinguish the series of one metric: `topic`, `partition`, `node_id` and `attributes`.
    pub labels: BTreeMap<String, String>,
    pub value: f64,
    pub is_counter: bool,
}

impl GroupTelemetry {
    /// The maximum number of values that one broker returns.
    pub const VALUES_MAX: usize = 2_000;
}
