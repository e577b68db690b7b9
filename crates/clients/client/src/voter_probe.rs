//! Lets a tool find out whether a broker can connect to a voter's controller listener, which clients usually cannot reach.
//!
//! The tool sends the voter's ID (4 bytes, big-endian) in a tagged field of DescribeLogDirs (KIP-482), which Apache Kafka
//! ignores. The broker responds with one byte: 1 if it has connected.

use std::time::Duration;

use bytes::Bytes;
use klamm_io::{Io, time};
use klamm_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use klamm_protocol::private_tags::VOTER_PROBE_TAG;
use klamm_types::NodeId;

use crate::{Connection, ConnectionConfig, Endpoint, requests};

/// A connection attempt to the voter at `endpoint`.
pub struct VoterProbe {
    pub endpoint: Endpoint,
    pub config: ConnectionConfig,
}

impl VoterProbe {
    pub const TIMEOUT: Duration = Duration::from_secs(3);

    pub fn request(voter: NodeId) -> DescribeLogDirsRequest {
        requests::tagged_query(VOTER_PROBE_TAG, Bytes::copy_from_slice(&voter.0.to_be_bytes()))
    }

    /// Returns the voter to probe, or `None` for any other request.
    pub fn requested_voter(request: &DescribeLogDirsRequest) -> Option<NodeId> {
        let (_, field) = request
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == VOTER_PROBE_TAG)?;
        Some(NodeId(i32::from_be_bytes(*field.first_chunk::<4>()?)))
    }

    /// Returns whether the voter is reachable, or `None` if the broker ran no probe.
    pub fn read_result(response: &DescribeLogDirsResponse) -> Option<bool> {
        let (_, field) = response
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == VOTER_PROBE_TAG)?;
        field.first().map(|result| *result == 1)
    }

    pub async fn run(self, io: &Io) -> DescribeLogDirsResponse {
        let open = Connection::open(io, &self.endpoint.host, self.endpoint.port, self.config);
        let is_reachable = match time::timeout(Self::TIMEOUT, Box::pin(open)).await {
            Ok(Ok(_)) => true,
            // The listener has responded, and the other voters may have different credentials.
            Ok(Err(error)) => error.is_authentication_failure(),
            Err(_) => false,
        };
        DescribeLogDirsResponse {
            unknown_tagged_fields: vec![(VOTER_PROBE_TAG, Bytes::from(vec![u8::from(is_reachable)]))],
            ..Default::default()
        }
    }
}
