//! The clients that are connected to a broker, for the console. No Kafka API lists them.
//!
//! Only a broker with a console tracks its clients. Each open connection has one entry, so the connection limits also limit
//! this table. A console requests the list with a tagged field of DescribeLogDirs, like the broker's activity.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use klamm_client::requests;
use klamm_protocol::ApiKey;
use klamm_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use klamm_protocol::private_tags::CONNECTED_CLIENTS_TAG;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::client::{Client, ConnectionId};

/// The clients of one broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientList {
    /// The clients with the most requests, busiest first.
    pub clients: Vec<ClientSummary>,
    /// The number of clients, including those that are not listed.
    pub total: usize,
}

/// The open connections that share a client ID, principal, address and listener. The counts cover their whole lifetime.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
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

/// The table of a broker's open connections. Clones share the table.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectedClients(Arc<Mutex<BTreeMap<ConnectionId, Arc<ConnectionUsage>>>>);

/// A connection's entry in the table, which is removed on drop.
#[derive(Debug)]
pub(crate) struct ConnectionEntry {
    table: ConnectedClients,
    connection: ConnectionId,
    usage: Arc<ConnectionUsage>,
}

#[derive(Debug, Default)]
struct ConnectionUsage {
    /// The names of the client. The counts in this value stay zero.
    identity: Mutex<ClientSummary>,
    requests: AtomicU64,
    produce_requests: AtomicU64,
    fetch_requests: AtomicU64,
    request_bytes: AtomicU64,
}

impl ClientList {
    /// Builds a DescribeLogDirs request for the broker's clients that names no partitions.
    pub fn request() -> DescribeLogDirsRequest {
        requests::tagged_query(CONNECTED_CLIENTS_TAG, Bytes::new())
    }

    /// Extracts the clients. Returns `None` if the broker is Apache Kafka or has no console, or if the requester lacks
    /// ClusterAction.
    pub fn from_response(response: &DescribeLogDirsResponse) -> Option<Self> {
        let (_, json) = response
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == CONNECTED_CLIENTS_TAG)?;
        serde_json::from_slice(json).ok()
    }

    pub(crate) fn is_requested(request: &DescribeLogDirsRequest) -> bool {
        request
            .unknown_tagged_fields
            .iter()
            .any(|(tag, _)| *tag == CONNECTED_CLIENTS_TAG)
    }
}

impl ConnectedClients {
    /// Adds a new connection to the table.
    pub(crate) fn register(&self, client: &Client) -> Arc<ConnectionEntry> {
        let usage = Arc::new(ConnectionUsage::default());
        *usage.identity.lock() = ClientSummary {
            principal: client.principal.to_string(),
            address: client.peer.ip().to_canonical().to_string(),
            listener: client.listener.to_string(),
            ..ClientSummary::default()
        };
        self.0.lock().insert(client.connection, usage.clone());
        Arc::new(ConnectionEntry {
            table: self.clone(),
            connection: client.connection,
            usage,
        })
    }

    /// Encodes the clients as the tagged field of a DescribeLogDirs response.
    pub(crate) fn to_tagged_field(&self) -> Option<(u32, Bytes)> {
        Some((CONNECTED_CLIENTS_TAG, serde_json::to_vec(&self.list()).ok()?.into()))
    }

    fn list(&self) -> ClientList {
        // Copy the entries first, because network threads need the lock to accept and close connections.
        let connections: Vec<Arc<ConnectionUsage>> = self.0.lock().values().cloned().collect();
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut clients: BTreeMap<ClientSummary, ClientSummary> = BTreeMap::new();
        for usage in connections.iter().filter(|usage| read(&usage.requests) > 0) {
            let identity = usage.identity.lock().clone();
            let client = clients.entry(identity).or_insert_with_key(ClientSummary::clone);
            client.connections += 1;
            client.requests += read(&usage.requests);
            client.produce_requests += read(&usage.produce_requests);
            client.fetch_requests += read(&usage.fetch_requests);
            client.request_bytes += read(&usage.request_bytes);
        }
        let total = clients.len();
        let mut clients: Vec<ClientSummary> = clients.into_values().collect();
        clients.sort_by_key(|client| Reverse(client.requests));
        clients.truncate(LISTED_MAX);
        ClientList { clients, total }
    }
}

impl ConnectionEntry {
    /// Counts a request. The requests that set up a connection are not counted, so that a connection is listed only after
    /// authentication. The first counted request determines the client ID.
    pub(crate) fn record_request(&self, api: ApiKey, client_id: Option<&[u8]>, bytes: usize) {
        let usage = &*self.usage;
        match api {
            ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => return,
            ApiKey::Produce => increase(&usage.produce_requests, 1),
            ApiKey::Fetch | ApiKey::ShareFetch => increase(&usage.fetch_requests, 1),
            _ => {}
        }
        if usage.requests.load(Ordering::Relaxed) == 0 {
            usage.identity.lock().client_id = truncate(&String::from_utf8_lossy(client_id.unwrap_or_default()));
        }
        increase(&usage.requests, 1);
        increase(&usage.request_bytes, bytes as u64);
    }

    pub(crate) fn record_principal(&self, principal: &str) {
        self.usage.identity.lock().principal = truncate(principal);
    }

    pub(crate) fn record_software(&self, name: &str, version: &str) {
        if !name.is_empty() {
            self.usage.identity.lock().software = truncate(&format!("{name} {version}"));
        }
    }
}

impl Drop for ConnectionEntry {
    fn drop(&mut self) {
        self.table.0.lock().remove(&self.connection);
    }
}

/// Adds to a counter without a locked instruction. A connection parses one request at a time, so there is only one writer.
fn increase(counter: &AtomicU64, amount: u64) {
    counter.store(counter.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
}

fn truncate(text: &str) -> String {
    text[..text.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}

const LISTED_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_connections_are_summed_by_client_after_their_first_request() {
        let table = ConnectedClients::default();
        let connect = |port: u16| table.register(&Client::new("CLIENTS".into(), ([10, 0, 0, 7], port).into(), None));
        let [first, second, closed, unauthenticated] = [1, 2, 3, 4].map(connect);
        for entry in [&first, &second, &closed] {
            entry.record_principal("User:alice");
            entry.record_request(ApiKey::Produce, Some(b"till"), 100);
        }
        second.record_request(ApiKey::Fetch, Some(b"renamed"), 30);
        unauthenticated.record_request(ApiKey::SaslHandshake, Some(b"other"), 10);
        drop(closed);
        let expected = ClientSummary {
            client_id: "till".to_owned(),
            principal: "User:alice".to_owned(),
            address: "10.0.0.7".to_owned(),
            listener: "CLIENTS".to_owned(),
            software: String::new(),
            connections: 2,
            requests: 3,
            produce_requests: 2,
            fetch_requests: 1,
            request_bytes: 230,
        };
        assert_eq!(table.list().clients, [expected]);
    }
}
