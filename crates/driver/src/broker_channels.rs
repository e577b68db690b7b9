//! The way from this broker to others, by the listener between brokers: few connections to each, opened by the first request
//! that needs them, and shared.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_client::{
    AllUnread, AskBrokers, ClientError, Connection, ConnectionConfig, GroupPosition, ReadPosition, find_unread,
};
use klamm_io::{Io, Monotonic, Seldom, time};
use klamm_protocol::Request;
use klamm_types::{NodeId, TopicPartition, Uuid};
use parking_lot::Mutex;

use crate::publisher::MetadataCache;

/// Clones share the connections.
#[derive(Clone, Debug)]
pub struct BrokerChannels(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    io: Io,
    metadata: MetadataCache,
    listener: String,
    connection: ConnectionConfig,
    /// At most one for each lane to a broker.
    channels: Mutex<BTreeMap<(NodeId, u8), Arc<Channel>>>,
    distrust: Seldom,
    /// When leaders last let a question for what is unread run out of time.
    silent: Mutex<BTreeMap<i32, Monotonic>>,
}

/// Held while a connection is opened, so that one is enough for all who want it.
type Channel = tokio::sync::Mutex<Option<(Address, Connection)>>;
type Address = (String, u16);

impl BrokerChannels {
    /// `listener` is the name of the one between brokers.
    pub fn new(io: &Io, metadata: MetadataCache, listener: &str, connection: ConnectionConfig) -> Self {
        Self(Arc::new(Shared {
            io: io.clone(),
            metadata,
            listener: listener.to_owned(),
            connection,
            channels: Mutex::default(),
            distrust: Seldom::new(),
            silent: Mutex::default(),
        }))
    }

    /// Sends once; who wants to try again looks first whether the broker is still the one to ask.
    pub async fn send<R: Request>(&self, to: NodeId, request: &R) -> Result<R::Response, ClientError> {
        self.send_by(0, to, request).await
    }

    /// As [`Self::send`]; each lane has a connection of its own. A broker answers what comes by one in its order, also where an
    /// answer waits for a commit.
    pub async fn send_by<R: Request>(&self, lane: u8, to: NodeId, request: &R) -> Result<R::Response, ClientError> {
        self.0.connection(to, lane).await?.send(request).await
    }

    /// The leader of a partition and the id of its topic, by the newest metadata; nothing while it has no leader.
    fn leader_of(&self, partition: &TopicPartition) -> Option<(NodeId, Uuid)> {
        let published = self.0.metadata.load();
        let topic = published.image.topics.named(&partition.topic)?;
        let registration = topic
            .partition(partition.partition)
            .filter(|found| found.has_leader())?;
        Some((registration.leader, topic.id))
    }

    /// What lies before groups that have read so far. Partitions whose leader does not tell in time are left out, and keep
    /// no other waiting. That leader is not asked again at once: who asks in parts would wait for it in each.
    pub async fn unread(&self, read: &[GroupPosition]) -> AllUnread {
        let offsets = read.iter().map(|read| (&read.partition, read.offset));
        let place = |partition: &TopicPartition| self.leader_of(partition).map(|(leader, id)| (leader.0, id));
        let of_leader = |(leader, positions)| async move {
            let found = time::timeout(UNREAD_TIME_MAX, find_unread(self, leader, &positions)).await;
            if found.is_err() {
                self.0.silent.lock().insert(leader, self.0.io.clock.monotonic());
            }
            // Its partitions will have another leader soon.
            found.ok().and_then(Result::ok).unwrap_or_default()
        };
        let mut leaders = ReadPosition::by_leader(offsets, place);
        leaders.retain(|leader, _| !self.0.is_silent(*leader));
        join_all(leaders.into_iter().map(of_leader))
            .await
            .into_iter()
            .flatten()
            .collect()
    }
}

impl AskBrokers for BrokerChannels {
    async fn ask<R: Request + Sync>(
        &self,
        broker: i32,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        let connection = self.0.connection(NodeId(broker), 0).await?;
        connection.send_up_to(request, version_max).await
    }
}

impl Shared {
    fn is_silent(&self, leader: i32) -> bool {
        let (mut silent, now) = (self.silent.lock(), self.io.clock.monotonic());
        silent.retain(|_, since| now.since(*since) < UNREAD_TIME_MAX);
        silent.contains_key(&leader)
    }

    async fn connection(&self, to: NodeId, lane: u8) -> Result<Connection, ClientError> {
        let address = self.address(to).ok_or(ClientError::UnknownNode(to.0))?;
        let channel = self.channels.lock().entry((to, lane)).or_default().clone();
        let mut open = channel.lock().await;
        if let Some((known, connection)) = &*open
            && *known == address
            && !connection.is_closed()
        {
            return Ok(connection.clone());
        }
        let connection = Connection::open(&self.io, &address.0, address.1, self.connection.clone()).await;
        let connection = connection.inspect_err(|error| {
            // Callers try again without a word, as after any failure.
            if error.is_distrust() && self.distrust.is_due(self.io.clock.monotonic()) {
                tracing::warn!(broker = %to, listener = self.listener, %error, "this broker and another do not come to terms");
            }
        })?;
        *open = Some((address, connection.clone()));
        Ok(connection)
    }

    /// Nothing if the broker is fenced, or unknown.
    fn address(&self, broker: NodeId) -> Option<Address> {
        let published = self.metadata.load();
        let registration = published
            .image
            .cluster
            .broker(broker)
            .filter(|broker| !broker.is_fenced)?;
        let endpoint = registration
            .listeners
            .iter()
            .find(|endpoint| endpoint.name == self.listener)?;
        Some((endpoint.host.clone(), endpoint.port))
    }
}

/// For one leader; well within the ten seconds that a scrape commonly has.
const UNREAD_TIME_MAX: Duration = Duration::from_secs(4);
