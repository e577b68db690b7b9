//! The settings and counters of a connection.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::ThreadHandle;
use klamm_io::metrics::Counter;

use crate::{ClientSecurity, CloseTime, ClusterIdPin, PeerCheck};

/// The configuration of one connection.
#[derive(Clone, Debug)]
pub struct ConnectionConfig {
    pub client_id: String,
    pub connect_timeout: Duration,
    pub request_timeout: Duration,
    /// See [`klamm_io::ConnectOptions::dead_peer_timeout`].
    pub dead_peer_timeout: Option<Duration>,
    /// The maximum number of in-flight requests. Further requests wait.
    pub in_flight_max: usize,
    /// The read buffer's memory is released after a response that is larger than this number of bytes.
    pub retained_bytes_max: usize,
    /// The size above which a response fails the connection. By default there is none, because a fetch response holds at least
    /// one whole batch, and only the broker's configuration limits its size.
    pub response_bytes_max: usize,
    pub security: ClientSecurity,
    /// Whether ApiVersions precedes authentication. This costs a round trip, and only brokers before Kafka 2.2 need it.
    pub negotiates_sasl_version: bool,
    /// Whether the connection rejects every request that could change the cluster.
    pub is_read_only: bool,
    /// The cluster ID that a node must report before the connection is used.
    pub expected_cluster_id: Option<ClusterIdPin>,
    pub peer_check: PeerCheck,
    /// The counters to update, which several connections may share.
    pub counters: Option<Arc<ConnectionCounters>>,
    /// The thread that serves the connection, or `None` for the one that opens it. Set it for a connection that the network
    /// threads share, because a hung disk can block any of them.
    pub thread: Option<ThreadHandle>,
    pub close_time: Option<Arc<CloseTime>>,
}

/// Counts requests and responses and their bytes, excluding authentication and requests without a response.
#[derive(Debug)]
pub struct ConnectionCounters {
    pub requests: Counter,
    pub request_bytes: Counter,
    pub responses: Counter,
    pub response_bytes: Counter,
}

impl Default for ConnectionConfig {
    fn default() -> Self {
        Self {
            client_id: "klamm".to_owned(),
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(30),
            dead_peer_timeout: None,
            in_flight_max: 64,
            retained_bytes_max: 64 << 20,
            response_bytes_max: usize::MAX,
            security: ClientSecurity::default(),
            negotiates_sasl_version: false,
            is_read_only: false,
            expected_cluster_id: None,
            peer_check: PeerCheck::None,
            counters: None,
            thread: None,
            close_time: None,
        }
    }
}
