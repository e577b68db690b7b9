//! This broker's view of the registered brokers: which brokers are active, how to connect to them, and whether this broker
//! process has registered yet.

use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, Guard};
use klamm_client::{ClientSecurity, Connection, ConnectionConfig, PeerCheck};
use klamm_config::keys;
use klamm_io::watch;
use klamm_metadata::{ClusterImage, MetadataDelta, recognizes_every_retry};
use klamm_types::{BrokerEpoch, NodeId, Uuid};

use crate::context::BrokerContext;
use crate::partition::ActiveBrokers;

/// A copy of the broker registrations. Reading it takes no lock, because a metadata change may be blocked on a slow disk.
#[derive(Debug)]
pub(crate) struct ClusterView {
    context: Arc<BrokerContext>,
    active: ArcSwap<ActiveBrokers>,
    cluster: ArcSwap<ClusterImage>,
    /// Publishes `cluster` to the connections that close when their broker is fenced.
    updates: watch::Sender<Arc<ClusterImage>>,
    /// The identity of this broker process, which is set when replication starts.
    identity: OnceLock<Identity>,
}

impl ClusterView {
    pub(crate) fn new(context: &Arc<BrokerContext>) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            active: ArcSwap::default(),
            cluster: ArcSwap::default(),
            updates: watch::Sender::new(Arc::default()),
            identity: OnceLock::new(),
        })
    }

    /// Sets the incarnation ID that this process registers with, and the security settings of the inter-broker listener.
    pub(crate) fn set_identity(&self, cluster_id: &str, incarnation: Uuid, security: ClientSecurity) {
        let is_first = self.identity.set(Identity {
            cluster_id: cluster_id.into(),
            incarnation,
            security,
        });
        assert!(is_first.is_ok(), "the replica fetchers were already started");
    }

    pub(crate) fn active_brokers(&self) -> Guard<Arc<ActiveBrokers>> {
        self.active.load()
    }

    /// Updates the registered and active brokers. Returns `true` if a broker is no longer active.
    pub(crate) fn apply_metadata(&self, delta: &MetadataDelta, cluster: &ClusterImage) -> bool {
        if delta.changed_brokers().next().is_none() {
            return false;
        }
        let active = cluster.brokers.values().filter(|broker| broker.is_active());
        let active: Arc<ActiveBrokers> = Arc::new(active.map(|broker| (broker.id, broker.epoch)).collect());
        let before = self.active.swap(active.clone());
        self.cluster.store(Arc::new(cluster.clone()));
        self.updates.send_replace(self.cluster.load_full());
        before.iter().any(|(id, epoch)| active.get(id) != Some(epoch))
    }

    pub(crate) fn recognizes_every_retry(&self, broker: NodeId) -> bool {
        let cluster = self.cluster.load();
        let registration = cluster.broker(broker);
        registration.is_some_and(|registration| recognizes_every_retry(registration.incarnation_id))
    }

    /// Returns the address of another broker's inter-broker listener.
    pub(crate) fn address_of(&self, broker: NodeId) -> Option<(String, u16)> {
        let config = self.context.config();
        let (listener, _) = config.listeners().inter_broker();
        let cluster = self.cluster.load_full();
        let endpoint = cluster.broker(broker)?.listener(listener)?;
        Some((endpoint.host.clone(), endpoint.port))
    }

    /// Returns a future that completes when the broker's current registration becomes fenced, or is replaced or removed.
    pub(crate) fn next_fencing(&self, broker: NodeId) -> impl Future<Output = ()> + Send + use<> {
        let state = move |cluster: &ClusterImage| cluster.broker(broker).map(|found| (found.epoch, found.is_fenced));
        let mut updates = self.updates.subscribe();
        let mut known = state(&updates.borrow_and_update());
        async move {
            while updates.changed().await.is_ok() {
                let current = state(&updates.borrow_and_update());
                let unfenced = known.map(|(epoch, _)| (epoch, false));
                if current != known && current != unfenced {
                    return;
                }
                known = current;
            }
            std::future::pending::<()>().await;
        }
    }

    /// Opens a connection for a maintenance task, which `purpose` names in the client ID. The error is a message for the log.
    pub(crate) async fn connect(&self, broker: NodeId, purpose: &str) -> Result<Connection, String> {
        let fenced = self.next_fencing(broker);
        let (host, port) = self.address_of(broker).ok_or("the broker is not registered")?;
        let config = ConnectionConfig {
            client_id: format!("broker-{}-{purpose}", self.context.node_id),
            security: self.client_security(),
            peer_check: self.peer_check(broker),
            dead_peer_timeout: self.context.config().dead_peer_timeout(keys::REPLICA_SOCKET_TIMEOUT_MS),
            ..ConnectionConfig::default()
        };
        let connection = Connection::open_until_fenced(&self.context.io, &host, port, config, fenced).await;
        connection.map_err(|error| error.to_string())
    }

    /// Returns the name of the inter-broker listener if `broker` is registered without it.
    pub(crate) fn missing_listener_of(&self, broker: NodeId) -> Option<String> {
        let config = self.context.config();
        let (listener, _) = config.listeners().inter_broker();
        let is_missing = self.cluster.load_full().broker(broker)?.listener(listener).is_none();
        is_missing.then(|| listener.to_owned())
    }

    /// Returns the security settings for connections to other brokers.
    pub(crate) fn client_security(&self) -> ClientSecurity {
        self.identity
            .get()
            .map(|identity| identity.security.clone())
            .unwrap_or_default()
    }

    /// Returns the check that a connection reaches `broker`.
    pub(crate) fn peer_check(&self, broker: NodeId) -> PeerCheck {
        PeerCheck::for_broker(self.identity.get().map(|identity| &identity.cluster_id), broker)
    }

    /// Returns the broker epoch of this incarnation, or `None` if it is not registered yet.
    pub(crate) fn own_epoch(&self) -> Option<BrokerEpoch> {
        let incarnation = self.identity.get()?.incarnation;
        let cluster = self.cluster.load_full();
        let own = cluster.broker(self.context.node_id)?;
        (own.incarnation_id == incarnation).then_some(own.epoch)
    }

    /// Returns whether the metadata still lacks the registration of this broker process (incarnation). Until then, any
    /// leadership that the metadata assigns to this broker belongs to the previous incarnation, whose log may have been
    /// longer.
    pub(crate) fn awaits_registration(&self) -> bool {
        self.identity.get().is_some() && self.own_epoch().is_none()
    }
}

/// The identity of this broker process towards other brokers.
#[derive(Debug)]
struct Identity {
    cluster_id: Arc<str>,
    incarnation: Uuid,
    security: ClientSecurity,
}
