//! The active controller's part of self-healing: detects brokers that are silent or cannot follow the metadata, and decides
//! which broker may be fenced or demoted.
//!
//! Silence is measured in observed time, which advances only while this controller runs, commits its records and receives
//! requests from most brokers. A starved or isolated controller therefore blames no broker. A broker that has not given its
//! [consent](crate::FailoverConsent) to this controller keeps Kafka's timeouts.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_config::SelfHealingConfig;
use klamm_metadata::ClusterImage;
use klamm_types::{NodeId, Offset, Timestamp};

use crate::backoff::Backoff;
use crate::{Remedy, STALL_PATIENCE, Symptom, outlier};

/// The health of the current incarnation of each registered broker.
#[derive(Clone, Debug)]
pub struct Arbiter {
    own_id: NodeId,
    is_enabled: bool,
    silence_timeout_ms: Option<i64>,
    session_timeout_ms: i64,
    observed_at: Timestamp,
    brokers: BTreeMap<NodeId, BrokerHistory>,
}

/// The fields of a broker heartbeat that concern self-healing.
#[derive(Clone, Copy, Debug)]
pub struct Heartbeat {
    pub broker: NodeId,
    pub metadata_offset: Offset,
    pub wants_fence: bool,
    /// The broker requests to be fenced even though its unreplicated partitions then go offline.
    pub forces_fence: bool,
    /// See [`crate::BrokerHealth::is_demoted`].
    pub is_demoted: bool,
    /// See [`crate::BrokerHealth::has_stalled_disk`].
    pub has_stalled_disk: bool,
    /// See [`crate::FailoverConsent`].
    pub allows_early_failover: bool,
    pub reports_directory_failure: bool,
}

/// A way in which some partition can depend on a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dependence {
    /// The broker leads a partition that no other in-sync replica could lead.
    OnlyLeader,
    /// Such a partition also has out-of-sync replicas, so an unclean election could follow.
    OnlyInSyncReplica,
    /// An ISR with other members would fall below its minimum.
    MinIsr,
    /// The broker has a replica of a partition that accepts no `acks=all` writes.
    UnwritablePartition,
}

type Probation = Backoff<60>;

#[derive(Clone, Debug, Default)]
struct BrokerHistory {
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
    probation: Probation,
    /// The number of silences since the probation was last reset.
    silences: u32,
    /// The last time at which the broker reported that its former followers cannot connect to it.
    unreachable_at: Option<Timestamp>,
    allows_early_failover: bool,
    /// The time of the last heartbeat without consent to early failover.
    consent_withheld_at: Option<Timestamp>,
    /// The last time at which the registered process was certainly running.
    proven_at: Option<Timestamp>,
    /// Whether the node has opened no connection since its last heartbeat, so that its fetches come from the registered process.
    has_proven_connections: bool,
    /// The time since which the other brokers must have proven that they are running, before they replace this broker.
    handover_requested_at: Option<Timestamp>,
}

impl BrokerHistory {
    /// One fault often has several symptoms in quick succession, which count as one incident.
    fn count_incident(&mut self, now: Timestamp) {
        if self.is_settling(now) {
            return self.probation.extend(to_duration(now));
        }
        self.probation.start_incident(to_duration(now));
        if self.probation.incidents() == 1 {
            self.silences = 0;
        }
    }

    fn is_silence_monitored(&self) -> bool {
        self.is_monitored && self.allows_early_failover
    }

    fn is_settling(&self, now: Timestamp) -> bool {
        self.probation.was_unstable_within(SETTLING_TIME, to_duration(now))
    }
}

impl Arbiter {
    pub fn new(own_id: NodeId, config: SelfHealingConfig, session_timeout_ms: i64) -> Self {
        let silence_timeout = config.silence_timeout;
        Self {
            own_id,
            is_enabled: config.is_enabled,
            silence_timeout_ms: silence_timeout.and_then(|timeout| i64::try_from(timeout.as_millis()).ok()),
            session_timeout_ms,
            observed_at: Timestamp(0),
            brokers: BTreeMap::new(),
        }
    }

    pub fn clear(&mut self) {
        self.brokers.clear();
    }

    pub fn remove(&mut self, broker: NodeId) {
        self.brokers.remove(&broker);
    }

    /// Advances the observed time. Call this before each decision.
    pub fn observe(&mut self, now: Timestamp, is_log_committed: bool, cluster: &ClusterImage) {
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
    pub fn on_fetch(&mut self, now: Timestamp, broker: NodeId) {
        let is_monitored = self.is_enabled && broker != self.own_id;
        let health = self.record_contact(now, broker);
        health.is_monitored = is_monitored;
        if health.has_proven_connections {
            health.proven_at = Some(now);
        }
    }

    /// Records a new connection, which can come from a restarted process that has not registered yet.
    pub fn on_connection(&mut self, broker: NodeId) {
        self.brokers.entry(broker).or_default().has_proven_connections = false;
    }

    pub fn on_disconnect(&mut self, broker: NodeId) {
        self.brokers.entry(broker).or_default().proven_at = None;
    }

    /// Records that leaderships should move away from a running broker. Its repeated requests share one proof until that expires.
    pub fn request_handover(&mut self, now: Timestamp, broker: NodeId) {
        let requested_at = &mut self.brokers.entry(broker).or_default().handover_requested_at;
        if !is_within(*requested_at, HANDOVER_PROOF_MS, now) {
            *requested_at = Some(now);
        }
    }

    /// Returns whether the broker has requested a handover, and another broker has not proven since that it is running.
    pub fn awaits_proof(&self, now: Timestamp, broker: NodeId, cluster: &ClusterImage) -> bool {
        let requested_at = self
            .brokers
            .get(&broker)
            .and_then(|health| health.handover_requested_at);
        let is_proven = |id: NodeId| {
            id == self.own_id
                || self
                    .brokers
                    .get(&id)
                    .is_some_and(|health| health.proven_at >= requested_at)
        };
        self.is_enabled
            && is_within(requested_at, HANDOVER_PROOF_MS, now)
            && unfenced_ids(cluster).any(|id| id != broker && !is_proven(id))
    }

    /// Starts monitoring the broker of the previous active controller, which has given its consent and may never contact this controller.
    pub fn on_replaced(&mut self, broker: NodeId) {
        let health = self.brokers.entry(broker).or_default();
        health.is_monitored = self.is_enabled;
        health.allows_early_failover = true;
        health.silence_ms = FETCH_INTERVAL_MS;
    }

    pub fn on_heartbeat(&mut self, now: Timestamp, heartbeat: Heartbeat, is_fenced: bool) {
        let offset = heartbeat.metadata_offset;
        let is_ahead = |other: &BrokerHistory| other.heartbeat.is_some_and(|(_, reached)| reached > offset);
        let is_unreachable = self.is_enabled && heartbeat.is_demoted;
        let is_lagging = self.brokers.values().any(is_ahead);
        let session_timeout_ms = self.session_timeout_ms;
        let health = self.record_contact(now, heartbeat.broker);
        health.proven_at = Some(now);
        health.has_proven_connections = true;
        let previous = health.heartbeat.replace((now, offset));
        let advanced_since = previous.filter(|(_, before)| *before < offset).map(|(at, _)| at);
        health.advanced_since = advanced_since.or(health.advanced_since);
        let is_stalled = health.is_monitored && is_lagging && advanced_since.is_none() && !heartbeat.wants_fence;
        health.stalled_since = is_stalled.then_some(health.stalled_since.unwrap_or(now));
        health.requests_fencing = heartbeat.wants_fence && (!is_fenced || health.has_open_incident);
        if !heartbeat.allows_early_failover {
            health.consent_withheld_at = Some(now);
        }
        // A heartbeat that has timed out can arrive after a newer one.
        health.allows_early_failover =
            heartbeat.allows_early_failover && !is_within(health.consent_withheld_at, session_timeout_ms, now);
        if is_unreachable {
            health.unreachable_at = Some(now);
        }
        if health.has_open_incident {
            health.probation.extend(to_duration(now));
            health.has_open_incident = health.requests_fencing || is_stalled;
        }
        if !is_fenced && (heartbeat.wants_fence || self.metadata_stall(heartbeat.broker).is_some()) {
            self.request_handover(now, heartbeat.broker);
        }
    }

    pub fn allows_early_failover(&self, broker: NodeId) -> bool {
        self.brokers
            .get(&broker)
            .is_some_and(|health| health.allows_early_failover)
    }

    /// Returns whether elections prefer other replicas, because the broker is unreachable or may lack the newest records.
    pub fn is_avoided(&self, heartbeat: Heartbeat) -> bool {
        self.is_enabled && (heartbeat.is_demoted || heartbeat.has_stalled_disk)
    }

    /// Decides whether the unfenced broker of a heartbeat loses its leaderships. Apache Kafka brokers never do, because they are
    /// not monitored and request fencing only during startup. `is_needed` visits all partitions, so it is called only after a symptom.
    pub fn judge_heartbeat(
        &self,
        now: Timestamp,
        heartbeat: Heartbeat,
        cluster: &ClusterImage,
        log_end: Offset,
        is_needed: &dyn Fn(Dependence) -> bool,
    ) -> Option<(Remedy, Symptom)> {
        let broker = heartbeat.broker;
        let request = heartbeat.wants_fence.then_some(Symptom::FencingRequested);
        let symptom = request.or_else(|| self.metadata_stall(broker))?;
        if self.may_have_crashed_peer(now, broker, cluster) {
            // The next heartbeats repeat the symptom until the peer has sent a heartbeat or is fenced.
            return None;
        }
        let is_outlier = self.is_outlier(now, broker, cluster);
        let remedy = if !heartbeat.wants_fence {
            // A broker with stuck metadata still serves the partitions that it knows.
            let may_fence = is_outlier && !is_needed(Dependence::OnlyInSyncReplica) && !is_needed(Dependence::MinIsr);
            may_fence.then_some(Remedy::Fence)?
        } else if !self.can_be_demoted(now, broker, log_end) {
            // Unless it also hangs or is unreachable, a leader with stale metadata is better than no leader.
            let obstacle = if heartbeat.forces_fence {
                Dependence::OnlyInSyncReplica
            } else {
                Dependence::OnlyLeader
            };
            (!is_needed(obstacle)).then_some(Remedy::Fence)?
        } else if !is_outlier || heartbeat.reports_directory_failure {
            // A directory failure changes the same partitions, so the request waits for the next heartbeat.
            return None;
        } else if is_needed(Dependence::OnlyLeader) || is_needed(Dependence::MinIsr) {
            Remedy::Demote
        } else {
            Remedy::Fence
        };
        Some((remedy, symptom))
    }

    /// Chooses the remedy for a broker that is silent or disconnected, but whose session has not timed out.
    pub fn judge_absence(&mut self, now: Timestamp, broker: NodeId, is_needed_for_min_isr: bool) -> (Remedy, Symptom) {
        let silence = self.silence(broker);
        if let Some(symptom) = silence {
            self.open_incident(now, broker, symptom);
        }
        let remedy = if is_needed_for_min_isr {
            Remedy::Demote
        } else {
            Remedy::Fence
        };
        (remedy, silence.unwrap_or(Symptom::Disconnected))
    }

    /// Returns whether a broker must stay fenced, because its metadata is stuck or because it keeps falling silent. Each return to
    /// an ISR would stall writes again.
    pub fn must_stay_fenced(&self, now: Timestamp, broker: NodeId, is_needed: &dyn Fn(Dependence) -> bool) -> bool {
        let health = self.brokers.get(&broker);
        let is_flapping = health.is_some_and(|health| health.silences > 1 && health.is_settling(now));
        self.metadata_stall(broker).is_some() || (is_flapping && !is_needed(Dependence::UnwritablePartition))
    }

    fn record_contact(&mut self, now: Timestamp, broker: NodeId) -> &mut BrokerHistory {
        let health = self.brokers.entry(broker).or_default();
        let was_silent = self.silence_timeout_ms.is_some_and(|ms| health.silence_ms >= ms);
        if was_silent && health.silences > 0 {
            health.probation.extend(to_duration(now));
        }
        health.contacted_at = Some(now);
        health.silence_ms = 0;
        health
    }

    /// Returns the earliest time at which the broker can count as silent, or `None` if only its session timeout applies.
    pub fn silent_at(&self, broker: NodeId) -> Option<Timestamp> {
        let health = self
            .brokers
            .get(&broker)
            .filter(|health| health.is_silence_monitored())?;
        Some(match self.silence_timeout_ms? - health.silence_ms {
            ..=0 => self.observed_at,
            remaining_ms => self.observed_at.plus_ms(remaining_ms.max(RECHECK_MS_MIN)),
        })
    }

    /// Returns the evidence if the broker is silent.
    fn silence(&self, broker: NodeId) -> Option<Symptom> {
        let health = self
            .brokers
            .get(&broker)
            .filter(|health| health.is_silence_monitored())?;
        let duration_ms = health.silence_ms;
        (duration_ms >= self.silence_timeout_ms?).then_some(Symptom::Silent { duration_ms })
    }

    /// Returns the evidence if the broker's heartbeats show no metadata progress for a session timeout.
    fn metadata_stall(&self, broker: NodeId) -> Option<Symptom> {
        let health = self.brokers.get(&broker)?;
        let (reported_at, offset) = health.heartbeat?;
        let duration_ms = reported_at.0 - health.stalled_since?.0;
        let minimum_ms = if health.allows_early_failover {
            METADATA_STALL_MS_MIN
        } else {
            STALL_PATIENCE.as_millis() as i64
        };
        let is_overdue = duration_ms >= self.session_timeout_ms.max(minimum_ms);
        is_overdue.then_some(Symptom::StaleMetadata { offset, duration_ms })
    }

    /// Returns whether the broker would learn of a demotion, because it follows the log that ends at `log_end`.
    fn can_be_demoted(&self, now: Timestamp, broker: NodeId, log_end: Offset) -> bool {
        let period_ms = METADATA_PROGRESS_MS_MAX.min(self.session_timeout_ms / 2);
        let follows_log = |health: &BrokerHistory| {
            is_within(health.advanced_since, period_ms, now)
                || health.heartbeat.is_some_and(|(_, offset)| offset.0 >= log_end.0 - 1)
        };
        self.is_enabled && self.brokers.get(&broker).is_some_and(follows_log)
    }

    /// Returns whether the fault is probably this broker's: all other unfenced brokers are responsive, at least half of
    /// the brokers have no symptom, and no broker of another rack has an open incident.
    fn is_outlier(&self, now: Timestamp, broker: NodeId, cluster: &ClusterImage) -> bool {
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
        outlier::is_outlier(running - impaired, running) && unfenced_ids(cluster).all(|id| self.is_responsive(now, id))
    }

    /// Returns whether another unfenced broker may have crashed. It may then have lost records, and must not replace `broker` as
    /// a leader. Call [`Self::request_handover`] first.
    pub fn may_have_crashed_peer(&self, now: Timestamp, broker: NodeId, cluster: &ClusterImage) -> bool {
        let is_running = |id: NodeId| {
            let heartbeat = self.brokers.get(&id).and_then(|health| health.heartbeat);
            self.is_responsive(now, id) && is_within(heartbeat.map(|(at, _)| at), HEARTBEAT_GAP_MS_MAX, now)
        };
        let has_silent_peer = unfenced_ids(cluster).any(|id| id != broker && !is_running(id));
        (self.is_enabled && has_silent_peer) || self.awaits_proof(now, broker, cluster)
    }

    fn are_most_responsive(&self, now: Timestamp, cluster: &ClusterImage) -> bool {
        let responsive = || unfenced_ids(cluster).filter(|id| self.is_responsive(now, *id));
        outlier::is_outlier(responsive().count(), unfenced_ids(cluster).count())
            && responsive().any(|id| id != self.own_id)
    }

    fn is_responsive(&self, now: Timestamp, broker: NodeId) -> bool {
        let has_recent_contact = |health: &BrokerHistory| {
            let period_ms = if health.is_monitored {
                FETCH_GAP_MS_MAX
            } else {
                HEARTBEAT_GAP_MS_MAX
            };
            is_within(health.contacted_at, period_ms, now)
        };
        broker == self.own_id || self.brokers.get(&broker).is_some_and(has_recent_contact)
    }

    pub fn has_open_incident(&self, broker: NodeId) -> bool {
        self.brokers.get(&broker).is_some_and(|health| health.has_open_incident)
    }

    /// Records that the controller fences or demotes the broker.
    pub fn open_incident(&mut self, now: Timestamp, broker: NodeId, symptom: Symptom) {
        let health = self.brokers.entry(broker).or_default();
        if !self.is_enabled || health.has_open_incident {
            return;
        }
        health.count_incident(now);
        health.silences += u32::from(matches!(symptom, Symptom::Silent { .. }));
        health.has_open_incident = true;
    }

    /// Starts the probation of a broker whose hung disk responds again.
    pub fn on_disk_recovery(&mut self, now: Timestamp, broker: NodeId) {
        self.brokers.entry(broker).or_default().count_incident(now);
    }

    /// Returns whether automatic leader rebalancing must skip the broker.
    pub fn is_on_probation(&self, now: Timestamp, broker: NodeId) -> bool {
        self.brokers.get(&broker).is_some_and(|health| {
            health.probation.is_running(to_duration(now))
                || is_within(health.unreachable_at, Probation::BASE.as_millis() as i64, now)
        })
    }
}

fn to_duration(time: Timestamp) -> Duration {
    Duration::from_millis(time.0.try_into().unwrap_or(0))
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
/// Long enough for the next heartbeat of a Kafka broker, and for the repetition of the request.
const HANDOVER_PROOF_MS: i64 = 3_500;
/// A longer gap between two decisions shows that the controller was starved, because each metadata fetch is a decision.
const OBSERVATION_GAP_MS_MAX: i64 = 1_000;
const _: () = assert!(FETCH_INTERVAL_MS < FETCH_GAP_MS_MAX);
const _: () = assert!(FETCH_INTERVAL_MS < OBSERVATION_GAP_MS_MAX);
const _: () = assert!(HEARTBEAT_GAP_MS_MAX < HANDOVER_PROOF_MS);
const RECHECK_MS_MIN: i64 = 50;
const METADATA_PROGRESS_MS_MAX: i64 = 3_000;
/// A short session timeout does not shorten the time that a broker needs to apply a large change.
const METADATA_STALL_MS_MIN: i64 = 9_000;
/// The time without a symptom after which an incident is over.
const SETTLING_TIME: Duration = Duration::from_secs(15);
