//! Lets a broker find out whether another broker can connect to it.
//!
//! The broker sends its ID (4 bytes, big-endian) in a tagged field of DescribeLogDirs (KIP-482), which Apache Kafka ignores.
//! The recipient connects to that broker's registered address, sends ApiVersions, and responds with one byte: 1 if that
//! succeeded. Both requests are padded, so the probe fails if large packets are lost in either direction.

use std::time::Duration;

use bytes::Bytes;
use klamm_io::{Io, time};
use klamm_protocol::messages::{ApiVersionsRequest, DescribeLogDirsRequest, DescribeLogDirsResponse};
use klamm_protocol::private_tags::{PADDING_TAG, REACHABILITY_PROBE_TAG};
use klamm_types::NodeId;

use crate::{Connection, ConnectionConfig, Endpoint, requests, software_version_request};

/// A connection attempt on behalf of the broker at `endpoint`.
pub struct ReachabilityProbe {
    pub endpoint: Endpoint,
    pub config: ConnectionConfig,
}

impl ReachabilityProbe {
    pub const TIMEOUT: Duration = Duration::from_secs(3);

    pub fn request(broker: NodeId) -> DescribeLogDirsRequest {
        let mut field = broker.0.to_be_bytes().to_vec();
        field.resize(PADDED_BYTES, 0);
        requests::tagged_query(REACHABILITY_PROBE_TAG, Bytes::from(field))
    }

    /// Returns the broker to probe, or `None` for any other request.
    pub fn requested_broker(request: &DescribeLogDirsRequest) -> Option<NodeId> {
        let (_, field) = request
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == REACHABILITY_PROBE_TAG)?;
        Some(NodeId(i32::from_be_bytes(*field.first_chunk::<4>()?)))
    }

    /// Returns whether the probe succeeded, or `None` if the recipient ran none.
    pub fn read_result(response: &DescribeLogDirsResponse) -> Option<bool> {
        let (_, field) = response
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == REACHABILITY_PROBE_TAG)?;
        field.first().map(|result| *result == 1)
    }

    pub async fn run(self, io: &Io) -> DescribeLogDirsResponse {
        let result = time::timeout(Self::TIMEOUT, Box::pin(self.is_reachable(io))).await;
        let field = vec![u8::from(result.unwrap_or(false))];
        DescribeLogDirsResponse {
            unknown_tagged_fields: vec![(REACHABILITY_PROBE_TAG, Bytes::from(field))],
            ..Default::default()
        }
    }

    async fn is_reachable(&self, io: &Io) -> bool {
        let opened = Connection::open(io, &self.endpoint.host, self.endpoint.port, self.config.clone()).await;
        let Ok(connection) = opened else {
            return false;
        };
        connection.send(&Self::padded_request()).await.is_ok()
    }

    /// Returns a request that needs full-size packets. A Klamm broker echoes the padding.
    pub fn padded_request() -> ApiVersionsRequest {
        let mut request = software_version_request();
        request
            .unknown_tagged_fields
            .push((PADDING_TAG, Bytes::from(vec![0_u8; PADDED_BYTES])));
        request
    }

    /// Returns the padding for the response to `request`, or `None` if the request has none.
    pub fn response_padding(request: &ApiVersionsRequest) -> Option<(u32, Bytes)> {
        let mut fields = request.unknown_tagged_fields.iter();
        fields
            .find(|(tag, field)| *tag == PADDING_TAG && field.len() <= PADDED_BYTES)
            .cloned()
    }
}

/// The size exceeds a jumbo frame.
const PADDED_BYTES: usize = 10_000;
