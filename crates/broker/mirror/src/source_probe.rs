//! Lets a broker test its connection to a source, before a mirror is created.
//!
//! The request and the response are JSON in a tagged field of DescribeLogDirs (KIP-482), which Apache Kafka ignores. A
//! probe opens a connection, so it needs the same permission as creating a mirror: AlterConfigs on the cluster.

use klamm_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use klamm_protocol::private_tags::SOURCE_PROBE_TAG;

use crate::definition::SourceLocation;
use crate::record::to_json;

pub struct SourceProbe;

impl SourceProbe {
    pub fn request(source: &SourceLocation) -> DescribeLogDirsRequest {
        DescribeLogDirsRequest {
            topics: Some(Vec::new()),
            unknown_tagged_fields: vec![(SOURCE_PROBE_TAG, to_json(source))],
        }
    }

    pub fn requested(request: &DescribeLogDirsRequest) -> Option<SourceLocation> {
        let (_, field) = request
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == SOURCE_PROBE_TAG)?;
        serde_json::from_slice(field).ok()
    }

    /// Builds the response from the source's cluster ID, or from the reason why the broker cannot connect.
    pub fn to_response(outcome: &Result<String, String>) -> DescribeLogDirsResponse {
        DescribeLogDirsResponse {
            unknown_tagged_fields: vec![(SOURCE_PROBE_TAG, to_json(outcome))],
            ..Default::default()
        }
    }

    /// Returns the outcome in a response, or `None` if the broker sent none or an invalid one.
    pub fn of(response: &DescribeLogDirsResponse) -> Option<Result<String, String>> {
        let (_, field) = response
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == SOURCE_PROBE_TAG)?;
        serde_json::from_slice(field).ok()
    }
}
