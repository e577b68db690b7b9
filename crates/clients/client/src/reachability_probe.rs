//! Lets a broker find out whether another broker can connect to it.
//!
//! The broker sends a query with its ID. The recipient connects to that broker's registered address, and sends ApiVersions.
//! Both requests are padded, so the probe fails if large packets are lost in either direction.

use std::time::Duration;

use bytes::Bytes;
use klamm_io::{Io, time};
use klamm_protocol::messages::ApiVersionsRequest;
use klamm_protocol::private_tags::PADDING_TAG;

use crate::{Connection, ConnectionConfig, Endpoint, software_version_request};

/// A connection attempt on behalf of the broker at `endpoint`.
pub struct ReachabilityProbe {
    pub endpoint: Endpoint,
    pub config: ConnectionConfig,
}

impl ReachabilityProbe {
    pub const TIMEOUT: Duration = Duration::from_secs(3);
    /// The size of the padding, which exceeds a jumbo frame.
    pub const PADDING_BYTES: usize = 10_000;

    /// Returns whether the broker is reachable.
    pub async fn run(self, io: &Io) -> bool {
        let result = time::timeout(Self::TIMEOUT, Box::pin(self.is_reachable(io))).await;
        result.unwrap_or(false)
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
            .push((PADDING_TAG, Bytes::from(vec![0_u8; Self::PADDING_BYTES])));
        request
    }

    /// Returns the padding for the response to `request`, or `None` if the request has none.
    pub fn response_padding(request: &ApiVersionsRequest) -> Option<(u32, Bytes)> {
        let mut fields = request.unknown_tagged_fields.iter();
        fields
            .find(|(tag, field)| *tag == PADDING_TAG && field.len() <= Self::PADDING_BYTES)
            .cloned()
    }
}
