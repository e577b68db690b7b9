//! The clients that are connected to a broker.

use serde::{Deserialize, Serialize};

/// The clients of one broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientList {
    /// The clients with the most requests, busiest first.
    pub clients: Vec<ClientSummary>,
    /// The number of clients, including those that are not listed.
    pub total: usize,
}

/// The open connections that share a client ID, principal, address and listener. The counts cover their whole lifetime.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientSummary {
    pub client_id: String,
    pub principal: String,
    pub address: String,
    pub listener: String,
    /// The name and version of the client library (KIP-511), or an empty string if the client did not send them.
    pub software: String,
    pub connections: u64,
    pub requests: u64,
    pub produce_requests: u64,
    pub fetch_requests: u64,
    pub request_bytes: u64,
}
