//! The telemetry of a group's clients, for the console.
//!
//! No Kafka API returns telemetry, so a console requests it with a tagged field of DescribeLogDirs. A client pushes to only
//! one broker, which need not be its group coordinator, so the console asks every broker.

use std::collections::BTreeMap;

use bytes::Bytes;
use klamm_client::requests;
use klamm_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use klamm_protocol::private_tags::TELEMETRY_REPORT_TAG;
use serde::{Deserialize, Serialize};

/// Selects the values that the clients of one group have pushed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TelemetryQuery {
    pub group_id: String,
    /// Text that the client ID, the metric name or a label value must contain.
    pub search: String,
}

/// One broker's response to a [`TelemetryQuery`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupTelemetry {
    pub clients: Vec<ClientReport>,
    /// Whether more than [`GroupTelemetry::VALUES_MAX`] values matched.
    pub is_truncated: bool,
}

/// The latest telemetry of one client instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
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
#[serde(default)]
pub struct ReportedValue {
    /// The client's name for the metric, such as `org.apache.kafka.consumer.coordinator.rebalance.latency.avg`.
    pub metric: String,
    /// The labels that distinguish the series of one metric: `topic`, `partition`, `node_id` and `attributes`.
    pub labels: BTreeMap<String, String>,
    pub value: f64,
    pub is_counter: bool,
}

impl TelemetryQuery {
    /// Builds a DescribeLogDirs request that carries this query and names no partitions.
    pub fn to_request(&self) -> DescribeLogDirsRequest {
        requests::tagged_query(
            TELEMETRY_REPORT_TAG,
            serde_json::to_vec(self).unwrap_or_default().into(),
        )
    }

    pub(crate) fn from_request(request: &DescribeLogDirsRequest) -> Option<Self> {
        serde_json::from_slice(tagged_field(&request.unknown_tagged_fields)?).ok()
    }
}

impl GroupTelemetry {
    /// The maximum number of values that one broker returns.
    pub const VALUES_MAX: usize = 2_000;

    /// Extracts the telemetry. Returns `None` if the broker is Apache Kafka or has telemetry disabled, or if the requester
    /// lacks ClusterAction.
    pub fn from_response(response: &DescribeLogDirsResponse) -> Option<Self> {
        serde_json::from_slice(tagged_field(&response.unknown_tagged_fields)?).ok()
    }

    pub(crate) fn to_tagged_field(&self) -> Option<(u32, Bytes)> {
        Some((TELEMETRY_REPORT_TAG, serde_json::to_vec(self).ok()?.into()))
    }
}

fn tagged_field(fields: &[(u32, Bytes)]) -> Option<&Bytes> {
    fields
        .iter()
        .find(|(tag, _)| *tag == TELEMETRY_REPORT_TAG)
        .map(|(_, json)| json)
}
