//! The clients that are connected to a broker, for the console. No Kafka API lists them.
//!
//! Only a broker with a console tracks its clients. Each open connection has one entry, so the connection limits also limit
//! this table.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use klamm_channels::{ClientList, ClientSummary};
use klamm_protocol::ApiKey;
use parking_lot::Mutex;

use super::client::{Client, ConnectionId};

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

    pub(crate) fn list(&self) -> ClientList {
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
