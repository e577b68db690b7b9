//! Detects brokers that are silent or cannot follow the metadata, and limits the controller's reactions to them.
//!
//! Silence is measured in observed time, which advances only while this controller runs, commits its records and receives
//! requests from most brokers. A starved or isolated controller therefore blames no broker.
//! See docs/decisions/0031-self-healing.md.

use std::collections::BTreeMap;

use klamm_metadata::{ClusterImage, STAY_DEMOTED_TAG};
use klamm_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use klamm_types::{NodeId, Offset, Timestamp};

use crate::{ControllerConfig, Symptom};

/// The health of the current incarnation of each registered broker.
#[derive(Clone, Debug)]
pub(crate) struct ClusterHealth {
    own_id: NodeId,
    is_enabled: bool,
    silence_timeout_ms: Option<i64>,
    session_timeout_ms: i64,
    observed_at: Timestamp,
    brokers: BTreeMap<NodeId, BrokerHealth>,
}

#[derive(Clone, Debug, Default)]
struct BrokerHealth {
    /// Whether the broker runs Klamm in another process. Only such a broker is suspected without its own request.
    is_monitored: bool,
    contacted_at: Option<Timestamp>,
    /// The observed time since the last contact.
    silence_ms: i64,
    /// The time and the metadata offset of the last heartbeat.
    heartbeat: Option<(Timestamp, Offset)>,
    /// The metadata offset has advanced since this time.
    advanced_since: Option<Timestamp>,
    /// The metadata offset has been unchanged and below another broker's since this time.
    stalled_since: Option<Timestamp>,
    /// Whether the broker requests fencing for a reason other than its startup.
    requests_fencing: bool,
    /// Whether the controller has fenced or demoted the broker for a symptom that persists.
    has_open_incident: bool,
    incidents: u32,
    silence_incidents: u32,
    /// The last time at which replicas returned from a hung disk.
    disk_recovered_at: Option<Timestamp>,
    /// The last time at which the broker had a symptom, or `None` before its first incident.
    unstable_at: Option<Timestamp>,
    /// The last time at which the broker reported that its former followers cannot connect to it.
    unreachable_at: Option<Timestamp>,
}

impl BrokerHealth {
    fn count_incident(&mut self, now: Timestamp) {
        if !is_within(self.unstable_at, INCIDENT_MEMORY_MS, now) {
            self.incidents = 0;
            self.silence_incidents = 0;
        }
        self.incidents += 1;
        self.unstable_at = Some(now);
    }
}

impl ClusterHealth {
    pub(crate) fn new(config: &ControllerConfig) -> Self {
        let silence_timeout = config.self_healing.silence_timeout;
        Self {
            own_id: config.node_id,
            is_enabled: config.self_healing.is_enabled,
            silence_timeout_ms: silence_timeout.and_then(|timeout| i64::try_from(timeout.as_millis()).ok()),
            session_timeout_ms: config.session_timeout_ms,
            observed_at: Timestamp(0),
            brokers: BTreeMap::new(),
        }
    }

    pub(crate) fn clear(&mut self) {
        self.brokers.clear();
    }

    pub(crate) fn remove(&mut self, broker: NodeId) {
        self.brokers.remove(&broker);
    }

    /// Advances the observed time. Call this before each decision.
    pub(crate) fn observe(&mut self, now: Timestamp, is_log_committed: bool, cluster: &ClusterImage) {
        let elapsed_ms = now.0 - std::mem::replace(&mut self.observed_at, now).0;
        if elapsed_ms <= 0 {
            return;
        }
        let is_reliable = elapsed_ms <= OBSERVATION_GAP_MS_MAX && self.are_most_responsive(now, cluster);
        for health in self.brokers.values_mut() {
            if !is_reliable {
                health.silence_ms = health.silence_ms.min(FETCH_INTERVAL_MS);
            } else if is_log_committed {
                // A slow commit delays the response to a heartbeat, and therefore the next heartbeat.
                health.silence_ms += elapsed_ms;
            }
        }
    }

    /// Records a metadata fetch by a Klamm broker.
    pub(crate) fn on_fetch(&mut self, now: Timestamp, broker: NodeId) {
        let is_monitored = self.is_enabled && broker != self.own_id;
        self.record_contact(now, broker).is_monitored = is_monitored;
    }

    /// Starts monitoring the broker of the previous active controller, which may never contact this controller.
    pub(crate) fn on_replaced(&mut self, broker: NodeId) {
        let health = self.brokers.entry(broker).or_default();
        health.is_monitored = self.is_enabled;
        health.silence_ms = FETCH_INTERVAL_MS;
    }

    pub(crate) fn on_heartbeat(&mut self, now: Timestamp, request: &BrokerHeartbeatRequest, is_fenced: bool) {
        let offset = Offset(request.current_metadata_offset);
        let is_ahead = |other: &BrokerHealth| other.heartbeat.is_some_and(|(_, reached)| reached > offset);
        let is_unreachable = self.is_unreachable(request);
        let is_lagging = self.brokers.values().any(is_ahead);
        let health = self.record_contact(now, NodeId(request.broker_id));
        let previous = health.heartbeat.replace((now, offset));
        let advanced_since = previous.filter(|(_, before)| *before < offset).map(|(at, _)| at);
        health.advanced_since = advanced_since.or(health.advanced_since);
        let is_stalled = health.is_monitored && is_lagging && advanced_since.is_none() && !request.want_fence;
        health.stalled_since = is_stalled.then_some(health.stalled_since.unwrap_or(now));
        health.requests_fencing = request.want_fence && (!is_fenced || health.has_open_incident);
        if is_unreachable {
            health.unreachable_at = Some(now);
        }
        if health.has_open_incident {
            health.unstable_at = Some(now);
            health.has_open_incident = health.requests_fencing || is_stalled;
        }
    }

    /// Returns whether elections must avoid the broker, because it reports that other brokers cannot connect to it.
    pub(crate) fn is_unreachable(&self, heartbeat: &BrokerHeartbeatRequest) -> bool {
        let mut fields = heartbeat.unknown_tagged_fields.iter();
        self.is_enabled && fields.any(|(tag, _)| *tag == STAY_DEMOTED_TAG)
    }

    fn record_contact(&mut self, now: Timestamp, broker: NodeId) -> &mut BrokerHealth {
        let health = self.brokers.entry(broker).or_default();
        let was_silent = self.silence_timeout_ms.is_some_and(|ms| health.silence_ms >= ms);
        if was_silent && health.silence_incidents > 0 {
            health.unstable_at = Some(now);
        }
        health.contacted_at = Some(now);
        health.silence_ms = 0;
        health
    }

    /// Returns the earliest time at which the broker can count as silent, or `None` if it is not monitored.
    pub(crate) fn silent_at(&self, broker: NodeId) -> Option<Timestamp> {
        let health = self.brokers.get(&broker).filter(|health| health.is_monitored)?;
        Some(match self.silence_timeout_ms? - health.silence_ms {
            ..=0 => self.observed_at,
            remaining_ms => self.observed_at.plus_ms(remaining_ms.max(RECHECK_MS_MIN)),
        })
    }

    /// Returns the evidence if the broker is silent.
    pub(crate) fn silence(&self, broker: NodeId) -> Option<Symptom> {
        let health = self.brokers.get(&broker).filter(|health| health.is_monitored)?;
        let duration_ms = health.silence_ms;
        (duration_ms >= self.silence_timeout_ms?).then_some(Symptom::Silent { duration_ms })
    }

    /// Returns the evidence if the broker's heartbeats show no metadata progress for a session timeout.
    pub(crate) fn metadata_stall(&self, broker: NodeId) -> Option<Symptom> {
        let health = self.brokers.get(&broker)?;
        let (reported_at, offset) = health.heartbeat?;
        let duration_ms = reported_at.0 - health.stalled_since?.0;
        let is_overdue = duration_ms >= self.session_timeout_ms.max(METADATA_STALL_MS_MIN);
        is_overdue.then_some(Symptom::StaleMetadata { offset, duration_ms })
    }

    /// Returns whether the broker would learn of a demotion, because it follows the log that ends at `log_end`.
    pub(crate) fn can_be_demoted(&self, now: Timestamp, broker: NodeId, log_end: Offset) -> bool {
        let period_ms = METADATA_PROGRESS_MS_MAX.min(self.session_timeout_ms / 2);
        let follows_log = |health: &BrokerHealth| {
            is_within(health.advanced_since, period_ms, now)
                || health.heartbeat.is_some_and(|(_, offset)| offset.0 >= log_end.0 - 1)
        };
        self.is_enabled && self.brokers.get(&broker).is_some_and(follows_log)
    }

    /// Returns whether the fault is probably this broker's: all other unfenced brokers are responsive, at least half of
    /// the brokers have no symptom, and no broker of another rack has an open incident.
    pub(crate) fn is_outlier(&self, now: Timestamp, broker: NodeId, cluster: &ClusterImage) -> bool {
        let rack = |id: NodeId| {
            cluster
                .broker(id)
                .and_then(|registered| registered.rack.clone())
                .filter(|rack| !rack.is_empty())
        };
        let mut running = 0;
        let mut impaired = 0;
        for (id, health) in &self.brokers {
            if !is_within(health.contacted_at, self.session_timeout_ms, now) {
                continue;
            }
            if health.has_open_incident && *id != broker && (rack(*id).is_none() || rack(*id) != rack(broker)) {
                return false;
            }
            running += 1;
            impaired += usize::from(health.requests_fencing || self.metadata_stall(*id).is_some());
        }
        2 * impaired <= running && unfenced_ids(cluster).all(|id| self.is_responsive(now, id))
    }

    /// Returns whether another unfenced broker may have crashed. It may then have lost records, and must not replace `broker` as
    /// a leader. A metadata fetch alone proves nothing, because it can come from a restarted process that has not registered yet.
    pub(crate) fn may_have_crashed_peer(&self, now: Timestamp, broker: NodeId, cluster: &ClusterImage) -> bool {
        let is_running = |id: NodeId| {
            let heartbeat = self.brokers.get(&id).and_then(|health| health.heartbeat);
            self.is_responsive(now, id) && is_within(heartbeat.map(|(at, _)| at), HEARTBEAT_GAP_MS_MAX, now)
        };
        self.is_enabled && unfenced_ids(cluster).any(|id| id != broker && !is_running(id))
    }

    fn are_most_responsive(&self, now: Timestamp, cluster: &ClusterImage) -> bool {
        let responsive = || unfenced_ids(cluster).filter(|id| self.is_responsive(now, *id));
        2 * responsive().count() >= unfenced_ids(cluster).count() && responsive().any(|id| id != self.own_id)
    }

    fn is_responsive(&self, now: Timestamp, broker: NodeId) -> bool {
        let has_recent_contact = |health: &BrokerHealth| {
            let period_ms = if health.is_monitored {
                FETCH_GAP_MS_MAX
            } else {
                HEARTBEAT_GAP_MS_MAX
            };
            is_within(health.contacted_at, period_ms, now)
        };
        broker == self.own_id || self.brokers.get(&broker).is_some_and(has_recent_contact)
    }

    pub(crate) fn has_open_incident(&self, broker: NodeId) -> bool {
        self.brokers.get(&broker).is_some_and(|health| health.has_open_incident)
    }

    /// Records that the controller fences or demotes the broker.
    pub(crate) fn open_incident(&mut self, now: Timestamp, broker: NodeId, symptom: Symptom) {
        let health = self.brokers.entry(broker).or_default();
        if !self.is_enabled || health.has_open_incident {
            return;
        }
        health.count_incident(now);
        health.silence_incidents += u32::from(matches!(symptom, Symptom::Silent { .. }));
        health.has_open_incident = true;
    }

    /// Starts the probation of a broker whose hung disk responds again.
    pub(crate) fn on_disk_recovery(&mut self, now: Timestamp, broker: NodeId) {
        let health = self.brokers.entry(broker).or_default();
        if !is_within(health.disk_recovered_at.replace(now), DISK_RECOVERY_MS, now) {
            health.count_incident(now);
        }
    }

    /// Returns whether the broker has been silent repeatedly and recently. Each return to an ISR would stall writes again.
    pub(crate) fn is_flapping(&self, now: Timestamp, broker: NodeId) -> bool {
        let health = self.brokers.get(&broker);
        health.is_some_and(|health| health.silence_incidents > 1 && is_within(health.unstable_at, FLAPPING_MS, now))
    }

    /// Returns whether automatic leader rebalancing must skip the broker. The period quadruples with each incident.
    pub(crate) fn is_on_probation(&self, now: Timestamp, broker: NodeId) -> bool {
        self.brokers.get(&broker).is_some_and(|health| {
            let period_ms = PROBATION_MS * 4_i64.pow(health.incidents.clamp(1, 4) - 1);
            is_within(health.unstable_at, period_ms, now) || is_within(health.unreachable_at, PROBATION_MS, now)
        })
    }
}

fn unfenced_ids(cluster: &ClusterImage) -> impl Iterator<Item = NodeId> {
    let unfenced = cluster.brokers.values().filter(|broker| !broker.is_fenced);
    unfenced.map(|broker| broker.id)
}

fn is_within(event: Option<Timestamp>, period_ms: i64, now: Timestamp) -> bool {
    event.is_some_and(|at| now < at.plus_ms(period_ms))
}

/// The maximum wait of a metadata fetch.
const FETCH_INTERVAL_MS: i64 = 500;
const FETCH_GAP_MS_MAX: i64 = 1_200;
/// Slightly more than the default `broker.heartbeat.interval.ms`, and less than the silence timeout.
const HEARTBEAT_GAP_MS_MAX: i64 = 2_300;
/// A longer gap between two decisions shows that the controller was starved, because each metadata fetch is a decision.
const OBSERVATION_GAP_MS_MAX: i64 = 1_000;
const RECHECK_MS_MIN: i64 = 50;
const METADATA_PROGRESS_MS_MAX: i64 = 3_000;
/// A short session timeout does not shorten the time that a broker needs to apply a large change.
const METADATA_STALL_MS_MIN: i64 = 9_000;
/// Replicas that return from a hung disk within this time of each other belong to one incident.
const DISK_RECOVERY_MS: i64 = 5_000;
const FLAPPING_MS: i64 = 15_000;
const PROBATION_MS: i64 = 60_000;
/// The stable period after which earlier incidents no longer count. It exceeds the longest probation.
const INCIDENT_MEMORY_MS: i64 = 2 * 3_600_000;
