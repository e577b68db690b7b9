//! Connections to other brokers over the inter-broker listener. They are opened on first use and shared.
//!
//! A connection belongs to one registration of its broker. It closes, and its requests fail, when the metadata shows that
//! the broker is fenced or has registered again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::join_all;
use klamm_client::{
    BrokerSender, ClientError, Connection, ConnectionConfig, GroupPosition, PartitionClient, PeerCheck,
    UnreadByPosition, find_unread, positions_by_leader,
};
use klamm_io::{BoxFuture, Io, LogRateLimiter, Monotonic, time};
use klamm_protocol::Request;
use klamm_quorum::{MetadataCache, PublishedImage};
use klamm_types::{BrokerEpoch, NodeId, PartitionId, TopicPartition};
use parking_lot::Mutex;

/// A pool of connections to other brokers. Clones share it.
#[derive(Clone, Debug)]
pub struct BrokerChannels(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    io: Io,
    metadata: MetadataCache,
    listener: String,
    connection: ConnectionConfig,
    /// The connections, keyed by broker ID and lane. A lane is one of several independent connections to the same broker.
    channels: Mutex<BTreeMap<(NodeId, u8), Arc<Channel>>>,
    rejection_warnings: LogRateLimiter,
    /// The time at which a query for unread records last timed out, for each leader.
    timed_out_leaders: Mutex<BTreeMap<i32, Monotonic>>,
}

/// A connection slot. Its lock is held while connecting, so that concurrent callers share one connection.
type Channel = tokio::sync::Mutex<Option<(Destination, Connection)>>;

/// The inter-broker address of one registration of a broker.
#[derive(Debug, PartialEq, Eq)]
struct Destination {
    epoch: BrokerEpoch,
    host: String,
    port: u16,
}

impl BrokerChannels {
    /// Creates an empty pool. `listener` is the name of the inter-broker listener.
    pub fn new(io: &Io, metadata: MetadataCache, listener: &str, connection: ConnectionConfig) -> Self {
        Self(Arc::new(Shared {
            io: io.clone(),
            metadata,
            listener: listener.to_owned(),
            connection,
            channels: Mutex::default(),
            rejection_warnings: LogRateLimiter::new(),
            timed_out_leaders: Mutex::default(),
        }))
    }

    /// Creates an empty connection pool with the same settings and another client ID. Requests on the new pool never wait
    /// for requests on the original pool.
    pub fn with_client_id(&self, client_id: String) -> Self {
        let connection = ConnectionConfig {
            client_id,
            ..self.0.connection.clone()
        };
        Self::new(&self.0.io, self.0.metadata.clone(), &self.0.listener, connection)
    }

    /// Sends a request once. Before retrying, the caller should check that the broker is still the right destination.
    pub async fn send<R: Request>(&self, to: NodeId, request: &R) -> Result<R::Response, ClientError> {
        self.send_on_lane(0, to, request).await
    }

    /// Like [`Self::send`], but on the given lane. Each lane has its own connection, because a broker responds in request
    /// order, so a response that waits for a commit blocks all later responses on the connection.
    pub async fn send_on_lane<R: Request>(
        &self,
        lane: u8,
        to: NodeId,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        self.0.connection(to, lane).await?.send(request).await
    }

    /// Returns the current connection to a broker, for requests that must all reach the same process.
    pub async fn connection(&self, to: NodeId) -> Result<Connection, ClientError> {
        self.0.connection(to, 0).await
    }

    /// Returns a client for the partition's leader in the latest metadata, or `None` if it has no leader.
    pub fn locate<'a>(&'a self, topic: &'a str, partition: PartitionId) -> Option<PartitionClient<'a, Self>> {
        let published = self.0.metadata.load();
        let image = published.image.topics.get_by_name(topic)?;
        let registration = image.partition(partition).filter(|found| found.has_leader())?;
        Some(PartitionClient {
            brokers: self,
            leader: registration.leader.0,
            topic,
            topic_id: image.id,
            partition: partition.0,
        })
    }

    /// Queries the partition leaders for the records that remain unread after the given group positions.
    ///
    /// If a leader times out, its partitions are omitted and do not delay the other partitions. That leader is then skipped
    /// for a while, because a caller that queries in chunks would otherwise wait for the timeout in every chunk.
    pub async fn find_unread_records(&self, positions: &[GroupPosition]) -> UnreadByPosition {
        let locate = |name: &TopicPartition| Some(self.locate(&name.topic, name.partition)?.leader);
        let query_leader = |(leader, positions)| async move {
            let found = time::timeout(UNREAD_QUERY_TIMEOUT, find_unread(self, leader, &positions)).await;
            if found.is_err() {
                self.0
                    .timed_out_leaders
                    .lock()
                    .insert(leader, self.0.io.clock.monotonic());
            }
            // Ignore a failed query, because the partitions of a failed leader will soon have another leader.
            found.ok().and_then(Result::ok).unwrap_or_default()
        };
        let mut leaders = positions_by_leader(positions, locate);
        leaders.retain(|leader, _| !self.0.has_timed_out(*leader));
        join_all(leaders.into_iter().map(query_leader))
            .await
            .into_iter()
            .flatten()
            .collect()
    }
}

impl BrokerSender for BrokerChannels {
    async fn send_request<R: Request + Sync>(
        &self,
        broker: i32,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        let connection = self.0.connection(NodeId(broker), 0).await?;
        connection.send_with_max_version(request, version_max).await
    }
}

impl Shared {
    fn has_timed_out(&self, leader: i32) -> bool {
        let mut timed_out_leaders = self.timed_out_leaders.lock();
        let now = self.io.clock.monotonic();
        timed_out_leaders.retain(|_, since| now.since(*since) < UNREAD_QUERY_TIMEOUT);
        timed_out_leaders.contains_key(&leader)
    }

    async fn connection(&self, to: NodeId, lane: u8) -> Result<Connection, ClientError> {
        let destination = self.destination(to).ok_or(ClientError::UnknownNode(to.0))?;
        let channel = self.channels.lock().entry((to, lane)).or_default().clone();
        let mut open = channel.lock().await;
        if let Some((connected_to, connection)) = &*open
            && *connected_to == destination
            && !connection.is_closed()
        {
            return Ok(connection.clone());
        }
        let connection = self.connect(to, &destination).await?;
        *open = Some((destination, connection.clone()));
        Ok(connection)
    }

    fn connect<'a>(
        &'a self,
        to: NodeId,
        destination: &'a Destination,
    ) -> BoxFuture<'a, Result<Connection, ClientError>> {
        let fenced = wait_until_fenced(self.metadata.clone(), to, destination.epoch);
        let config = ConnectionConfig {
            peer_check: PeerCheck::for_broker(self.metadata.cluster_id(), to),
            ..self.connection.clone()
        };
        let opening = Connection::open_until_fenced(&self.io, &destination.host, destination.port, config, fenced);
        Box::pin(opening.inspect_err(move |error| {
            // Log rejections here, because callers retry silently after any failure.
            let is_due = || self.rejection_warnings.is_due(self.io.clock.monotonic());
            if error.is_wrong_broker() && is_due() {
                tracing::warn!(broker = %to, listener = self.listener, %error, "cannot connect to another broker");
            } else if error.is_authentication_failure() && is_due() {
                tracing::warn!(
                    broker = %to, listener = self.listener, %error,
                    "the TLS handshake or authentication with another broker failed"
                );
            }
        }))
    }

    /// Returns `None` if the broker is fenced or unknown, or lacks the inter-broker listener.
    fn destination(&self, broker: NodeId) -> Option<Destination> {
        let published = self.metadata.load();
        let registration = published
            .image
            .cluster
            .broker(broker)
            .filter(|broker| !broker.is_fenced)?;
        let endpoint = registration.listener(&self.listener)?;
        Some(Destination {
            epoch: registration.epoch,
            host: endpoint.host.clone(),
            port: endpoint.port,
        })
    }
}

/// Waits until the broker's registration with this epoch is fenced, replaced or removed.
async fn wait_until_fenced(metadata: MetadataCache, broker: NodeId, epoch: BrokerEpoch) {
    let is_fenced = move |published: &PublishedImage| {
        let registration = published.image.cluster.broker(broker);
        registration.is_none_or(|registration| registration.is_fenced || registration.epoch != epoch)
    };
    metadata.wait_for(is_fenced).await;
}

/// The timeout for querying one leader for unread records. It is well below the usual metrics scrape timeout of ten
/// seconds.
pub const UNREAD_QUERY_TIMEOUT: Duration = Duration::from_secs(4);
