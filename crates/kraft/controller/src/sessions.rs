//! Broker sessions: each broker's last heartbeat, connection state and metadata offset (KIP-631).
//!
//! As in Kafka, a session expires after `broker.session.timeout.ms` without a heartbeat. It expires sooner if the
//! broker loses its last connection to this controller, because the kernel closes the sockets of a crashed process. In
//! that case only a heartbeat or a new connection within `klamm.failure.detection.grace.ms` keeps it alive. If the
//! broker turns out to be alive after it was fenced this way, its disconnects do not expire its session for a while.
//! The session of a Klamm broker also expires early if the [`Arbiter`] finds the broker silent.
//!
//! Without the broker's consent to early failover, only proof that its process has exited expires its session early.
//!
//! Sessions are not in the metadata log. A newly active controller gives every unfenced broker a full session timeout
//! to send a heartbeat, and every fenced broker the same time to return before an unclean election replaces it.

use std::collections::{BTreeMap, BTreeSet};

use klamm_healing::Arbiter;
use klamm_metadata::{BrokerRegistration, ClusterImage, recognizes_every_retry};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use klamm_protocol::private_tags::SESSION_TIMEOUT_TAG;
use klamm_types::{BrokerEpoch, NodeId, Offset, Timestamp};

use crate::ControllerConfig;
use crate::broker_heartbeat::{has_field, read_symptoms};
use crate::request::{Connectivity, ConnectivityChange};

#[derive(Clone, Debug)]
pub(crate) struct BrokerSessions {
    own_id: NodeId,
    pub(crate) arbiter: Arbiter,
    timeout_ms: i64,
    /// `klamm.failure.detection.grace.ms`
    grace_ms: i64,
    /// `klamm.self.healing.silence.ms`
    silence_ms: i64,
    /// The sessions, keyed by broker ID and epoch so that an older incarnation's heartbeats do not keep a newer incarnation
    /// alive.
    sessions: BTreeMap<(NodeId, BrokerEpoch), Session>,
    /// Each broker's metadata offset from its last heartbeat.
    metadata_offsets: BTreeMap<NodeId, Offset>,
    /// For each broker in controlled shutdown, the offset of the last record that moved its leaderships.
    shutdown_offsets: BTreeMap<NodeId, Offset>,
    /// Brokers that should not lead but remain unfenced, because some partitions need them.
    stale_brokers: BTreeSet<NodeId>,
    /// Brokers whose last heartbeat reported a stalled disk, or that their former followers cannot connect to them.
    avoided_brokers: BTreeSet<NodeId>,
}

#[derive(Clone, Debug)]
struct Session {
    last_contact: Timestamp,
    /// Whether the broker has sent a heartbeat since this controller became active.
    has_sent_heartbeat: bool,
    /// Whether the broker has lost its last connection and has sent no heartbeat since.
    is_disconnected: bool,
    /// The time at which the session expires because of a lost connection.
    disconnect_expiry: Option<Timestamp>,
    /// Disconnects do not expire the session before this time, although the session timeout still does. The controller sets
    /// this time after a disconnect has fenced a broker that was still alive.
    ignore_disconnects_until: Option<Timestamp>,
    /// Whether the broker was fenced because of a lost connection and has sent no heartbeat since.
    is_fenced_by_disconnect: bool,
    /// Whether the broker was demoted instead of being fenced early, and has sent no heartbeat since.
    is_demoted: bool,
    /// Whether the last heartbeat came from a fenced broker that was not ready to be unfenced.
    is_starting: bool,
    /// Whether the last heartbeat came from Klamm 0.5.0.
    is_previous_release: bool,
}

impl Session {
    fn new(now: Timestamp) -> Self {
        Self {
            last_contact: now,
            has_sent_heartbeat: false,
            is_disconnected: false,
            disconnect_expiry: None,
            ignore_disconnects_until: None,
            is_fenced_by_disconnect: false,
            is_demoted: false,
            is_starting: false,
            is_previous_release: false,
        }
    }

    fn timeout_at(&self, timeout_ms: i64) -> Timestamp {
        self.last_contact.plus_ms(timeout_ms)
    }

    fn expires_at(&self, timeout_ms: i64) -> Timestamp {
        let timeout_at = self.timeout_at(timeout_ms);
        self.disconnect_expiry
            .map_or(timeout_at, |disconnect_expiry| disconnect_expiry.min(timeout_at))
    }

    fn touch(&mut self, now: Timestamp, is_fenced: bool) {
        let was_demoted = std::mem::take(&mut self.is_demoted) && self.is_disconnected;
        if (self.disconnect_expiry.take().is_some() && is_fenced) || was_demoted {
            self.ignore_disconnects_until = Some(now.plus_ms(IGNORE_DISCONNECTS_MS));
        }
        (self.last_contact, self.has_sent_heartbeat) = (now, true);
        (self.is_disconnected, self.is_fenced_by_disconnect) = (false, false);
    }

    fn on_connectivity_change(
        &mut self,
        now: Timestamp,
        connectivity: Connectivity,
        grace_ms: Option<i64>,
        is_fenced: bool,
    ) {
        match connectivity {
            Connectivity::Fetching | Connectivity::Replaced | Connectivity::ConnectionAdded => {}
            // Keep `disconnect_expiry` until the next heartbeat, because it shows why the broker was fenced.
            Connectivity::Connected if is_fenced => {}
            // The connection may come from a new process of the broker, so the old incarnation still counts as
            // disconnected.
            Connectivity::Connected => self.disconnect_expiry = None,
            Connectivity::Exited if !self.is_disconnected => {}
            Connectivity::Disconnected | Connectivity::Exited | Connectivity::Reset => {
                self.is_disconnected = true;
                if let Some(grace_ms) = grace_ms
                    && !is_fenced
                    && self.ignore_disconnects_until.is_none_or(|until| until <= now)
                {
                    self.disconnect_expiry.get_or_insert(now.plus_ms(grace_ms));
                }
            }
        }
    }
}

impl BrokerSessions {
    pub(crate) fn new(config: &ControllerConfig) -> Self {
        Self {
            own_id: config.node_id,
            arbiter: Arbiter::new(config.node_id, config.self_healing, config.session_timeout_ms),
            timeout_ms: config.session_timeout_ms,
            grace_ms: config
                .self_healing
                .disconnect_grace
                .map_or(config.session_timeout_ms, |grace| grace.as_millis() as i64),
            silence_ms: config
                .self_healing
                .silence_timeout
                .map_or(config.session_timeout_ms, |timeout| timeout.as_millis() as i64),
            sessions: BTreeMap::new(),
            metadata_offsets: BTreeMap::new(),
            shutdown_offsets: BTreeMap::new(),
            stale_brokers: BTreeSet::new(),
            avoided_brokers: BTreeSet::new(),
        }
    }

    pub(crate) fn clear(&mut self) {
        self.arbiter.clear();
        self.sessions.clear();
        self.metadata_offsets.clear();
        self.shutdown_offsets.clear();
        self.stale_brokers.clear();
        self.avoided_brokers.clear();
    }

    /// Starts the broker sessions when this controller becomes active. Unfenced brokers are treated as if they had just
    /// sent a heartbeat. Fenced brokers are treated as if a disconnect had just fenced them, because the actual reason for
    /// their fencing is unknown.
    pub(crate) fn start(&mut self, now: Timestamp, cluster: &ClusterImage) {
        self.clear();
        let sessions = cluster.brokers.values().map(|broker| {
            let session = Session {
                is_disconnected: broker.is_fenced,
                is_fenced_by_disconnect: broker.is_fenced,
                ..Session::new(now)
            };
            ((broker.id, broker.epoch), session)
        });
        self.sessions = sessions.collect();
    }

    pub(crate) fn touch(&mut self, now: Timestamp, heartbeat: &BrokerHeartbeatRequest, cluster: &ClusterImage) {
        let broker = NodeId(heartbeat.broker_id);
        let incarnation = (broker, BrokerEpoch(heartbeat.broker_epoch));
        if let Some(current) = cluster.broker(broker).filter(|current| current.epoch == incarnation.1) {
            self.arbiter
                .on_heartbeat(now, read_symptoms(heartbeat), current.is_fenced);
        }
        let is_reconnecting = self
            .sessions
            .get(&incarnation)
            .is_some_and(|session| session.is_disconnected);
        if is_reconnecting && self.is_isolated(cluster) {
            // The controller's network has recovered, and the other brokers may still be in their reconnect backoff.
            for expiry in self
                .sessions
                .values_mut()
                .filter_map(|session| session.disconnect_expiry.as_mut())
            {
                *expiry = now.plus_ms(RECONNECT_MS.max(self.grace_ms)).max(*expiry);
            }
        }
        let session = self.sessions.entry(incarnation);
        let is_fenced = unfenced(cluster, broker, incarnation.1).is_none();
        let session = session.or_insert_with(|| Session::new(now));
        session.touch(now, is_fenced);
        session.is_starting = is_fenced && heartbeat.want_fence && !heartbeat.want_shut_down;
        let is_unmarked = |broker: &BrokerRegistration| !recognizes_every_retry(broker.incarnation_id);
        session.is_previous_release =
            has_field(heartbeat, SESSION_TIMEOUT_TAG) && cluster.broker(broker).is_some_and(is_unmarked);
        self.metadata_offsets
            .insert(broker, Offset(heartbeat.current_metadata_offset));
        // A broker also requests fencing while it starts up. A starting broker is already fenced, so its request does not
        // mark it as having stale metadata.
        if heartbeat.want_fence && !is_fenced {
            self.stale_brokers.insert(broker);
        } else {
            self.stale_brokers.remove(&broker);
        }
        if self.arbiter.is_avoided(read_symptoms(heartbeat)) {
            self.avoided_brokers.insert(broker);
        } else {
            self.avoided_brokers.remove(&broker);
        }
    }

    /// Returns whether a combined node of Klamm 0.5.0 could succeed this controller. It would ignore a withdrawn consent.
    pub(crate) fn may_have_successor_that_ignores_consent(&self, cluster: &ClusterImage) -> bool {
        let mut previous = self.sessions.iter().filter(|(_, session)| session.is_previous_release);
        cluster.broker(self.own_id).is_some()
            && previous.any(|((broker, epoch), _)| unfenced(cluster, *broker, *epoch).is_some())
    }

    /// Applies a node's connectivity change to the session of its current broker incarnation, if it has one.
    pub(crate) fn on_connectivity_change(
        &mut self,
        now: Timestamp,
        change: ConnectivityChange,
        cluster: &ClusterImage,
    ) {
        let Some(broker) = cluster.broker(change.node) else {
            return;
        };
        match change.connectivity {
            Connectivity::Fetching => self.arbiter.on_fetch(now, broker.id),
            Connectivity::Replaced => self.arbiter.on_replaced(broker.id),
            Connectivity::Connected | Connectivity::ConnectionAdded => self.arbiter.on_connection(broker.id),
            Connectivity::Disconnected | Connectivity::Reset => self.arbiter.on_disconnect(broker.id),
            Connectivity::Exited => {}
        }
        let has_consent = self.arbiter.allows_early_failover(broker.id);
        let grace_ms = match change.connectivity {
            Connectivity::Reset => has_consent.then_some(self.grace_ms.max(self.silence_ms)),
            Connectivity::Disconnected if !has_consent => None,
            // Skip the failure detection grace period, because the voters already waited for that period before they
            // elected this controller.
            _ if self.grace_ms < self.timeout_ms && !self.has_sent_heartbeat(broker.id, broker.epoch) => Some(0),
            _ => Some(self.grace_ms),
        };
        if let Some(session) = self.sessions.get_mut(&(broker.id, broker.epoch)) {
            session.on_connectivity_change(now, change.connectivity, grace_ms, broker.is_fenced);
        }
    }

    /// Returns whether the broker incarnation may still be running. An incarnation that has lost all its connections and
    /// has sent no heartbeat since can be replaced immediately.
    pub(crate) fn is_valid(&self, now: Timestamp, broker: NodeId, epoch: BrokerEpoch) -> bool {
        let session = self.sessions.get(&(broker, epoch));
        session.is_some_and(|session| !session.is_disconnected && now < session.expires_at(self.timeout_ms))
    }

    /// Returns whether the broker is running but not ready to be unfenced, for example because it is recovering its logs.
    pub(crate) fn is_starting(&self, now: Timestamp, broker: &BrokerRegistration) -> bool {
        let session = self.sessions.get(&(broker.id, broker.epoch));
        session.is_some_and(|session| session.is_starting) && self.is_valid(now, broker.id, broker.epoch)
    }

    /// Returns whether the session expired through missed heartbeats rather than a lost connection.
    pub(crate) fn has_timed_out(&self, now: Timestamp, broker: NodeId, epoch: BrokerEpoch) -> bool {
        let session = self.sessions.get(&(broker, epoch));
        session.is_none_or(|session| session.timeout_at(self.timeout_ms) <= now)
    }

    /// Records that the broker is demoted instead of being fenced early, so only the session timeout applies to it.
    pub(crate) fn mark_demoted(&mut self, broker: NodeId, epoch: BrokerEpoch) {
        if let Some(session) = self.sessions.get_mut(&(broker, epoch)) {
            session.is_demoted = true;
            self.stale_brokers.insert(broker);
        }
    }

    /// Records that the broker is being fenced because of a lost connection or silence.
    pub(crate) fn mark_fenced_by_disconnect(&mut self, broker: NodeId, epoch: BrokerEpoch) {
        if let Some(session) = self.sessions.get_mut(&(broker, epoch)) {
            session.is_fenced_by_disconnect = true;
        }
    }

    /// Returns whether the broker was fenced because of a lost connection and its session timeout has not passed. It
    /// may still return with records that no other replica has.
    pub(crate) fn is_fenced_by_disconnect(&self, broker: NodeId, cluster: &ClusterImage) -> bool {
        let session = cluster
            .broker(broker)
            .and_then(|registered| self.sessions.get(&(broker, registered.epoch)));
        session.is_some_and(|session| session.is_fenced_by_disconnect)
    }

    /// Returns whether the broker has sent a heartbeat since this controller became active.
    pub(crate) fn has_sent_heartbeat(&self, broker: NodeId, epoch: BrokerEpoch) -> bool {
        self.sessions
            .get(&(broker, epoch))
            .is_some_and(|session| session.has_sent_heartbeat)
    }

    /// Removes the expired sessions that need no fencing: those of fenced, unknown and superseded incarnations.
    pub(crate) fn remove_expired(&mut self, now: Timestamp, cluster: &ClusterImage) {
        let timeout_ms = self.timeout_ms;
        self.sessions.retain(|(broker, epoch), session| {
            now < session.timeout_at(timeout_ms) || unfenced(cluster, *broker, *epoch).is_some()
        });
        let registered = |broker: &NodeId| cluster.brokers.contains_key(broker);
        self.metadata_offsets.retain(|broker, _| registered(broker));
        self.shutdown_offsets.retain(|broker, _| registered(broker));
    }

    /// Returns the unfenced broker whose session expired first, if any has expired.
    pub(crate) fn expired(&self, now: Timestamp, cluster: &ClusterImage) -> Option<NodeId> {
        let (expired_at, broker) = self.next_to_expire(cluster)?;
        (expired_at <= now).then_some(broker)
    }

    /// Returns the earliest session expiry time among the unfenced brokers.
    pub(crate) fn next_expiry(&self, cluster: &ClusterImage) -> Option<Timestamp> {
        self.next_to_expire(cluster).map(|(expiry, _)| expiry)
    }

    fn next_to_expire(&self, cluster: &ClusterImage) -> Option<(Timestamp, NodeId)> {
        // Sessions expire early only if other brokers can take over. A broker that has sent no heartbeat yet cannot,
        // because it may have stopped together with the suspected brokers. Fencing them early would leave that broker as
        // the only ISR member of their partitions.
        let is_unknown = |session: &Session| !session.has_sent_heartbeat && !session.is_disconnected;
        let unknown = self
            .unfenced_sessions(cluster)
            .filter(|(_, session)| is_unknown(session))
            .count();
        let is_isolated = self.is_isolated(cluster);
        let expiry = |broker: NodeId, session: &Session| {
            let is_another_unknown = unknown > usize::from(is_unknown(session));
            if is_isolated || is_another_unknown || session.is_demoted {
                return session.timeout_at(self.timeout_ms);
            }
            let expires_at = session.expires_at(self.timeout_ms);
            // The rules for disconnects have their own grace period and backoff.
            let silent_at = self.arbiter.silent_at(broker).filter(|_| !session.is_disconnected);
            silent_at.map_or(expires_at, |at| at.min(expires_at))
        };
        self.unfenced_sessions(cluster)
            .map(|(broker, session)| (expiry(broker, session), broker))
            .min()
    }

    /// Returns whether this controller's own network is the likely cause of the disconnects. The broker in this process
    /// stays connected in that case, so it outweighs only a single disconnected broker.
    fn is_isolated(&self, cluster: &ClusterImage) -> bool {
        let mut disconnected = 0;
        let mut has_own_broker = false;
        for (broker, session) in self.unfenced_sessions(cluster) {
            if session.is_disconnected {
                disconnected += 1;
            } else if broker == self.own_id {
                has_own_broker = true;
            } else {
                return false;
            }
        }
        disconnected > usize::from(has_own_broker)
    }

    fn unfenced_sessions<'a>(&'a self, cluster: &'a ClusterImage) -> impl Iterator<Item = (NodeId, &'a Session)> {
        let sessions = self.sessions.iter();
        let live = sessions.filter(move |((broker, epoch), _)| unfenced(cluster, *broker, *epoch).is_some());
        live.map(|((broker, _), session)| (*broker, session))
    }

    /// Returns the offset that other brokers must reach before this broker can finish its controlled shutdown.
    pub(crate) fn shutdown_offset(&self, broker: NodeId) -> Option<Offset> {
        self.shutdown_offsets.get(&broker).copied()
    }

    pub(crate) fn stale_brokers(&self) -> &BTreeSet<NodeId> {
        &self.stale_brokers
    }

    pub(crate) fn avoided_brokers(&self) -> &BTreeSet<NodeId> {
        &self.avoided_brokers
    }

    /// Returns the lowest metadata offset among the active brokers that are receiving metadata.
    pub(crate) fn lowest_active_offset(&self, cluster: &ClusterImage) -> Option<Offset> {
        let is_reading_metadata =
            |id: &NodeId| !self.shutdown_offsets.contains_key(id) && !self.stale_brokers.contains(id);
        let brokers = cluster.brokers.values();
        let active = brokers.filter(|broker| !broker.is_fenced && is_reading_metadata(&broker.id));
        let offset = |broker: NodeId| self.metadata_offsets.get(&broker).copied().unwrap_or(Offset::UNKNOWN);
        active.map(|broker| offset(broker.id)).min()
    }

    /// Records that all leaderships of the broker have moved as of the metadata offset `offset`. The broker's shutdown
    /// waits until all other brokers have read the metadata log up to that offset.
    pub(crate) fn start_controlled_shutdown(&mut self, broker: NodeId, offset: Offset) {
        self.shutdown_offsets.entry(broker).or_insert(offset);
    }

    pub(crate) fn replay(&mut self, record: &MetadataRecord) {
        match record {
            MetadataRecord::BrokerRegistrationChange(change) if change.fenced == FENCED => {
                self.shutdown_offsets.remove(&NodeId(change.broker_id));
            }
            MetadataRecord::RegisterBroker(registration) => self.remove_broker(NodeId(registration.broker_id)),
            MetadataRecord::UnregisterBroker(registration) => self.remove_broker(NodeId(registration.broker_id)),
            _ => {}
        }
    }

    fn remove_broker(&mut self, broker: NodeId) {
        self.arbiter.remove(broker);
        self.metadata_offsets.remove(&broker);
        self.shutdown_offsets.remove(&broker);
        self.stale_brokers.remove(&broker);
        self.avoided_brokers.remove(&broker);
    }
}

fn unfenced(cluster: &ClusterImage, broker: NodeId, epoch: BrokerEpoch) -> Option<&BrokerRegistration> {
    let registration = cluster.broker(broker)?;
    (registration.epoch == epoch && !registration.is_fenced).then_some(registration)
}

/// The value of `BrokerRegistrationChangeRecord::fenced` that fences a broker.
const FENCED: i8 = 1;
/// How long a broker's disconnects are ignored after a disconnect fenced the broker while it was alive. The session timeout
/// still applies.
const IGNORE_DISCONNECTS_MS: i64 = 600_000;
/// The time that brokers get to reconnect after the controller was isolated. It exceeds the default heartbeat interval.
const RECONNECT_MS: i64 = 3_000;
