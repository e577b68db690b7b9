//! Queries the state of a broker that Kafka's protocol cannot describe.
//!
//! A [`BrokerQuery`] and its [`BrokerQueryResponse`] are JSON in one tagged field of DescribeLogDirs (KIP-482). Apache Kafka
//! ignores the field, and so does a release of Klamm that does not know the tag or the query. Such a broker only describes its
//! log directories, so a missing report means unknown, never healthy.
//!
//! Readers ignore unknown fields, so a later release can add one. It needs `#[serde(default)]`, because a missing field is an error.

mod activity;
mod reports;
mod telemetry;
mod usage;

use klamm_client::{BrokerSender, ClientError, ReachabilityProbe};
use klamm_mirror::{BrokerReport, SourceLocation};
use klamm_protocol::UnknownTaggedFields;
use klamm_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use klamm_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use klamm_protocol::private_tags::BROKER_QUERY_TAG;
use klamm_types::{ErrorCode, NodeId};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Serialize};

pub use activity::{Activity, Rates, RecentChange, Tiering};
pub use reports::{HealthReport, LoadReport, StorageReport, StrayData};
pub use telemetry::{ClientReport, GroupTelemetry, ReportedValue, TelemetryQuery};
pub use usage::{ClusterUsage, Grouping, Usage, UsageKey, UsageQuery, UsageReport};

/// A request for one report or probe. Like DescribeLogDirs itself, every query needs Describe on the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BrokerQuery {
    /// The broker responds from memory, because a disk may hang.
    Health,
    /// The response also describes the log directories.
    Storage,
    /// The response also describes the log directories.
    Load { includes_traffic: bool },
    /// Needs ClusterAction, and a broker with a console.
    Activity,
    /// The report names only the topics that the principal may describe.
    Usage(UsageQuery),
    /// Needs ClusterAction, and a broker that collects telemetry.
    Telemetry(TelemetryQuery),
    /// The report names only the topics and groups that the principal may describe.
    Mirrors,
    /// Connects to the registered inter-broker address of a broker.
    BrokerProbe { broker: i32, padding: String },
    /// Connects to the controller listener that the voter set lists for a voter.
    VoterProbe { voter: i32 },
    /// Connects to the source of a future mirror. The query chooses the address, so it needs AlterConfigs on the cluster.
    SourceProbe(SourceLocation),
}

/// The result of a [`BrokerQuery`]. A report is `None` unless it was requested, and the broker supports and permits it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BrokerQueryResponse {
    /// Kafka's part of the response.
    #[serde(skip)]
    pub log_dirs: Vec<DescribeLogDirsResult>,
    pub health: Option<HealthReport>,
    pub storage: Option<StorageReport>,
    pub load: Option<LoadReport>,
    pub activity: Option<Activity>,
    pub usage: Option<UsageReport>,
    pub telemetry: Option<GroupTelemetry>,
    pub mirrors: Option<BrokerReport>,
    /// Whether the probe has reached the broker or the voter.
    pub is_reachable: Option<bool>,
    /// The cluster ID of the probed source, or the reason why the broker cannot read it.
    pub source_cluster_id: Option<Result<String, String>>,
}

impl BrokerQuery {
    /// Builds a probe of `broker`. The padding makes the query fail if large packets are lost.
    pub fn broker_probe(broker: NodeId) -> Self {
        Self::BrokerProbe {
            broker: broker.0,
            padding: " ".repeat(ReachabilityProbe::PADDING_BYTES),
        }
    }

    /// Sends the query once to `broker`.
    pub async fn send(&self, brokers: &impl BrokerSender, broker: i32) -> Result<BrokerQueryResponse, ClientError> {
        BrokerQueryResponse::from_response(brokers.send_request(broker, &self.to_request(), i16::MAX).await?)
    }

    /// Builds a request that selects no partition, so that the response stays small.
    pub fn to_request(&self) -> DescribeLogDirsRequest {
        DescribeLogDirsRequest {
            topics: Some(Vec::new()),
            unknown_tagged_fields: encode(self),
        }
    }

    /// Returns `None` if the request has no query that this release can read.
    pub fn from_request(request: &DescribeLogDirsRequest) -> Option<Self> {
        decode(&request.unknown_tagged_fields, QUERY_BYTES_MAX)?.ok()
    }
}

impl BrokerQueryResponse {
    pub fn into_response(self) -> DescribeLogDirsResponse {
        DescribeLogDirsResponse {
            unknown_tagged_fields: encode(&self),
            results: self.log_dirs,
            ..Default::default()
        }
    }

    /// Fails if the response has an error code or an invalid report, which may hide a problem.
    pub fn from_response(response: DescribeLogDirsResponse) -> Result<Self, ClientError> {
        ClientError::check(response.error_code, None)?;
        let reports = decode(&response.unknown_tagged_fields, RESPONSE_BYTES_MAX).transpose();
        let reports = reports.map_err(|error| ClientError::Code {
            code: ErrorCode::UNKNOWN_SERVER_ERROR,
            message: Some(format!(
                "cannot read the broker's report: {error}; use the same release of Klamm as the broker"
            )),
        })?;
        Ok(Self {
            log_dirs: response.results,
            ..reports.unwrap_or_default()
        })
    }

    /// Returns whether a log directory is offline. Klamm also describes a hung directory as offline.
    pub fn has_offline_log_dir(&self) -> bool {
        self.log_dirs.iter().any(|log_dir| log_dir.error_code != 0)
    }
}

fn encode(value: &impl Serialize) -> UnknownTaggedFields {
    let json = serde_json::to_vec(value).expect("all map keys are strings or integers");
    vec![(BROKER_QUERY_TAG, json.into())]
}

/// Returns `None` if the field is missing.
fn decode<T: DeserializeOwned>(fields: &UnknownTaggedFields, bytes_max: usize) -> Option<serde_json::Result<T>> {
    let (_, json) = fields.iter().find(|(tag, _)| *tag == BROKER_QUERY_TAG)?;
    Some(if json.len() <= bytes_max {
        serde_json::from_slice(json)
    } else {
        Err(serde_json::Error::custom(format!("it exceeds {bytes_max} bytes")))
    })
}

const QUERY_BYTES_MAX: usize = 256 << 10;
/// The largest response is the mirror report, with about 500 bytes per partition.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
const _: () = assert!(QUERY_BYTES_MAX > 2 * ReachabilityProbe::PADDING_BYTES);

#[cfg(test)]
mod tests {
    use super::*;

    fn read_query(json: &str) -> Option<BrokerQuery> {
        BrokerQuery::from_request(&DescribeLogDirsRequest {
            unknown_tagged_fields: vec![(BROKER_QUERY_TAG, json.to_owned().into())],
            ..Default::default()
        })
    }

    fn read_response(json: &str) -> Result<BrokerQueryResponse, ClientError> {
        BrokerQueryResponse::from_response(DescribeLogDirsResponse {
            unknown_tagged_fields: vec![(BROKER_QUERY_TAG, json.to_owned().into())],
            ..Default::default()
        })
    }

    #[test]
    fn fields_of_a_later_release_are_ignored() {
        let query = read_query(r#"{"voter_probe":{"voter":3,"later":[1]}}"#);
        assert_eq!(query, Some(BrokerQuery::VoterProbe { voter: 3 }));
        let json = r#"{"later":{},"health":{"has_blocked_disk":true,"hung_directories":["/a"],"later":1}}"#;
        let health = read_response(json).unwrap().health.unwrap();
        assert_eq!(health.problems(), ["the disk of the log directory /a hangs"]);
    }

    #[test]
    fn an_unknown_invalid_or_oversized_query_is_ignored() {
        let oversized = format!("\"health\"{}", " ".repeat(QUERY_BYTES_MAX));
        for json in ["\"later\"", "", "{", &"[".repeat(100_000), &oversized] {
            assert_eq!(read_query(json), None);
        }
        assert_eq!(read_query("\"health\""), Some(BrokerQuery::Health));
    }

    #[test]
    fn a_missing_or_incomplete_report_is_not_healthy() {
        let kafka = BrokerQueryResponse::from_response(DescribeLogDirsResponse::default());
        assert_eq!(kafka.unwrap().health, None);
        for json in ["", r#"{"health":{}}"#, r#"{"storage":{"notes":[]}}"#] {
            let message = read_response(json).unwrap_err().to_string();
            assert!(message.starts_with("cannot read the broker's report"), "{message}");
        }
    }

    #[test]
    fn a_broker_probe_needs_large_packets() {
        let request = BrokerQuery::broker_probe(NodeId(1)).to_request();
        assert!(request.unknown_tagged_fields[0].1.len() > ReachabilityProbe::PADDING_BYTES);
    }
}
