//! Queries other brokers for whether the controller has fenced this broker, or whether it reaches any of them.
//!
//! A broker without contact to the controllers cannot see that in its own metadata. The missing contact alone proves nothing,
//! because during a quorum outage no broker is fenced and all continue to lead their partitions.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use klamm_channels::BrokerChannels;
use klamm_client::{ClientError, software_version_request};
use klamm_healing::PeerContact;
use klamm_io::{Io, Monotonic, time};
use klamm_protocol::messages::metadata_request::MetadataRequest;
use klamm_quorum::MetadataCache;
use klamm_types::NodeId;

pub struct FencingCheck {
    io: Io,
    node_id: NodeId,
    metadata: MetadataCache,
    brokers: BrokerChannels,
    /// The highest metadata offset of a broker that has reported this broker as fenced.
    fenced_at: AtomicI64,
    /// The time of the last refresh. The mutex is held for the duration of a refresh.
    refreshed_at: tokio::sync::Mutex<Option<Monotonic>>,
}

impl FencingCheck {
    pub fn new(io: &Io, node_id: NodeId, metadata: MetadataCache, brokers: BrokerChannels) -> Self {
        Self {
            io: io.clone(),
            node_id,
            metadata,
            brokers,
            fenced_at: AtomicI64::new(i64::MIN),
            refreshed_at: tokio::sync::Mutex::default(),
        }
    }

    /// Returns whether this broker is known to be fenced in metadata that it has not applied yet.
    pub fn is_fenced(&self) -> bool {
        self.fenced_at.load(Ordering::Relaxed) > self.metadata.last_offset().0
    }

    /// Queries a few brokers, unless the last result is still fresh.
    pub async fn refresh(&self) {
        let mut refreshed_at = self.refreshed_at.lock().await;
        if refreshed_at.is_some_and(|at| self.io.clock.monotonic().since(at) < CACHE_DURATION) {
            return;
        }
        let mut queries = Vec::new();
        for peer in self.choose_peers(PEERS_MAX) {
            queries.push(time::timeout(QUERY_TIMEOUT, self.query(peer)));
        }
        for result in join_all(queries).await {
            if let Ok(Some(offset)) = result {
                self.fenced_at.fetch_max(offset, Ordering::Relaxed);
            }
        }
        *refreshed_at = Some(self.io.clock.monotonic());
    }

    /// Returns the best contact with another unfenced broker, or `None` if there is no such broker. Queries all brokers only
    /// if none of a few responds, because every broker runs this check during a quorum outage.
    pub async fn contact_peers(&self) -> Option<PeerContact> {
        match self.best_contact(PEERS_MAX).await? {
            PeerContact::Responsive => Some(PeerContact::Responsive),
            PeerContact::Silent | PeerContact::Refused => self.best_contact(usize::MAX).await,
        }
    }

    async fn best_contact(&self, count_max: usize) -> Option<PeerContact> {
        let mut queries = Vec::new();
        for peer in self.choose_peers(count_max) {
            queries.push(self.contact(peer));
        }
        join_all(queries).await.into_iter().max()
    }

    async fn contact(&self, peer: NodeId) -> PeerContact {
        let request = software_version_request();
        let result = time::timeout(SILENCE_TIMEOUT, self.brokers.send(peer, &request)).await;
        match result {
            Ok(Err(ClientError::Connect { error, .. } | ClientError::UnknownHost { error, .. })) => {
                match error.kind() {
                    ErrorKind::ConnectionRefused | ErrorKind::NotFound => PeerContact::Refused,
                    _ => PeerContact::Silent,
                }
            }
            Err(_) | Ok(Err(ClientError::Disconnected { .. } | ClientError::RequestTimeout { .. })) => {
                PeerContact::Silent
            }
            Ok(_) => PeerContact::Responsive,
        }
    }

    /// Chooses at random, because some of the brokers may be isolated too.
    fn choose_peers(&self, count_max: usize) -> Vec<NodeId> {
        let published = self.metadata.load();
        let cluster = &published.image.cluster;
        let mut peers: Vec<NodeId> = cluster.brokers.keys().copied().collect();
        peers.retain(|id| *id != self.node_id && cluster.is_active(*id));
        while peers.len() > count_max {
            let index = self.io.random.below(peers.len() as u64);
            peers.swap_remove(index as usize);
        }
        peers
    }

    /// Returns the peer's metadata offset if the peer omits this broker from the unfenced brokers.
    async fn query(&self, peer: NodeId) -> Option<i64> {
        // Read the offset first, so that the list of brokers is at least as recent.
        let versions = self.brokers.send(peer, &software_version_request()).await.ok()?;
        let request = MetadataRequest {
            topics: Some(Vec::new()),
            ..MetadataRequest::default()
        };
        let brokers = self.brokers.send(peer, &request).await.ok()?.brokers;
        let is_omitted = !brokers.is_empty() && brokers.iter().all(|broker| broker.node_id != self.node_id.0);
        is_omitted.then_some(versions.finalized_features_epoch)
    }
}

const PEERS_MAX: usize = 3;
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
const CACHE_DURATION: Duration = Duration::from_secs(1);
/// The limit is below one second, the default timeout of a Kubernetes probe.
const QUERY_TIMEOUT: Duration = Duration::from_millis(700);
