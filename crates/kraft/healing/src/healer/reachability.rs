//! A broker from which no follower can replicate hands over its leaderships, and stays demoted until a probe reaches it.
//!
//! ```text
//! Reachable ─ no replication, Klamm controller ─ HandingOver ─ fenced ─ Fenced ─ 10 s ─┐
//!     │                                               └─ demoted, or recovered ────────┤
//!     └─ startup, or no handover possible ─ Probing ─ two probes fail ────────────── Demoted ─ a probe succeeds ─ Reachable
//! ```
//! A demoted broker can still be elected, for example when another broker fails, and then hands over again.
//!
//! A broker that takes writes without `acks=all` never hands over, because its followers lack those writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_types::NodeId;

use super::context::{Context, Kind};
use super::replication::Replication;
use crate::outlier::is_common_endpoint;
use crate::{Event, PeerStatus, Query, Software};

#[derive(Debug, Default)]
pub(super) struct Reachability {
    phase: Phase,
    /// The brokers that failed to reach this one, or that are about to try.
    witnesses: BTreeSet<NodeId>,
    /// The position among the witnesses at which the next probes start.
    next_witness: usize,
    /// No handover starts before this time, so that followers can resume after another fault that explained their stall.
    excused_until: Duration,
    /// The time at which a handover starts if the fault persists until then.
    hand_over_at: Option<Duration>,
    has_checked_listener: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Reachable,
    Probing,
    HandingOver,
    /// A fenced broker has no followers that could show a recovery, so it rejoins as a follower after a fixed time.
    Fenced {
        until: Duration,
    },
    Demoted,
}

impl Reachability {
    pub(super) fn is_handing_over(&self) -> bool {
        matches!(self.phase, Phase::HandingOver | Phase::Fenced { .. })
    }

    pub(super) fn is_demoted(&self) -> bool {
        !matches!(self.phase, Phase::Reachable | Phase::Probing)
    }

    pub(super) fn advance(&mut self, context: &mut Context, replication: &Replication) {
        self.confirm_handover(context, replication);
        match (self.phase, replication.unreached_followers()) {
            (Phase::Fenced { until }, _) if context.now >= until => self.phase = Phase::Demoted,
            (Phase::Fenced { .. }, _) | (Phase::Probing | Phase::Demoted, None) => {}
            (_, Some(followers)) if context.heals_replication() && context.tick.allows_early_failover => {
                context.query(Kind::Handover, |_| Query::Handover(followers.clone()));
            }
            (_, Some(followers)) => self.report(followers, replication),
            (Phase::HandingOver, None) => self.end_handover(context),
            (Phase::Reachable, None) => self.check_listener_at_startup(context),
        }
        if matches!(self.phase, Phase::Probing | Phase::Demoted) {
            self.witnesses.retain(|id| context.tick.peers.contains_key(id));
            if self.witnesses.is_empty() {
                self.become_reachable(context);
            } else if !replication.loses_large_packets() {
                context.query(Kind::Probes, |_| Query::Probes(self.choose_probers()));
            }
        }
    }

    pub(super) fn on_handover_check(
        &mut self,
        context: &mut Context,
        replication: &Replication,
        statuses: &BTreeMap<NodeId, PeerStatus>,
        controller: Option<Software>,
    ) {
        if self.phase == Phase::HandingOver && controller != Some(Software::Klamm) {
            return self.end_handover(context);
        }
        let Some(followers) = replication.unreached_followers().filter(|_| !self.is_handing_over()) else {
            return;
        };
        let unexplained = followers
            .iter()
            .filter(|id| statuses.get(id) != Some(&PeerStatus::BlockedDisk));
        let are_disks_blocked = !is_common_endpoint(unexplained.count());
        let is_excused = context.now < self.excused_until;
        if are_disks_blocked && !is_excused {
            context.log(Event::FollowerDisksBlocked(followers.clone()));
        }
        match controller.filter(|_| !are_disks_blocked) {
            None => {
                self.hand_over_at = None;
                self.excused_until = context.now + context.stall_timeout();
            }
            Some(_) if is_excused => {}
            Some(Software::Klamm) => self.hand_over_at = self.hand_over_at.or(Some(context.now + CONFIRMATION_TIME)),
            // A Kafka controller would fence this broker even if the followers have failed instead.
            Some(Software::Kafka) => self.report(followers, replication),
        }
    }

    pub(super) fn on_probes(&mut self, context: &mut Context, results: &BTreeMap<NodeId, bool>) {
        let is_reached = results.values().any(|is_reached| *is_reached);
        match self.phase {
            Phase::Probing if !is_reached && is_common_endpoint(results.len()) && context.tick.is_active => {
                self.phase = Phase::Demoted;
                context.log(Event::ProbesFailed(results.keys().copied().collect()));
            }
            Phase::Probing => self.become_reachable(context),
            Phase::Demoted if is_reached => self.become_reachable(context),
            Phase::Reachable | Phase::HandingOver | Phase::Fenced { .. } | Phase::Demoted => {}
        }
    }

    /// A response of the controller can be the first sign that a pause of the other nodes has ended, so a handover needs evidence
    /// that is newer than the response.
    fn confirm_handover(&mut self, context: &mut Context, replication: &Replication) {
        let unreached = replication.unreached_followers();
        let Some(followers) = unreached.filter(|_| context.tick.allows_early_failover) else {
            self.hand_over_at = None;
            return;
        };
        if self.hand_over_at.take_if(|at| *at <= context.now).is_some() {
            self.phase = Phase::HandingOver;
            self.witnesses = followers.clone();
            context.log(Event::HandoverStarted(followers.clone()));
        }
    }

    /// Checks the listener of a broker that has no followers yet, before a rolling restart makes it a leader.
    fn check_listener_at_startup(&mut self, context: &Context) {
        let is_due = context
            .now
            .as_millis()
            .is_multiple_of(Kind::Probes.interval().as_millis());
        if self.has_checked_listener || !is_due || !context.tick.is_active {
            return;
        }
        self.has_checked_listener = true;
        self.witnesses = context.tick.active_peers();
        if is_common_endpoint(self.witnesses.len()) && context.tick.followers.is_empty() {
            self.phase = Phase::Probing;
        }
    }

    /// Reports the fault without a handover, once probes have confirmed it. Lost large packets need no confirmation.
    fn report(&mut self, followers: &BTreeSet<NodeId>, replication: &Replication) {
        if !self.is_demoted() {
            self.witnesses = followers.clone();
            self.phase = if replication.loses_large_packets() {
                Phase::Demoted
            } else {
                Phase::Probing
            };
        }
    }

    fn end_handover(&mut self, context: &Context) {
        let until = context.now + FENCED_PERIOD;
        self.phase = if context.tick.is_active {
            Phase::Demoted
        } else {
            Phase::Fenced { until }
        };
    }

    fn become_reachable(&mut self, context: &mut Context) {
        if std::mem::take(&mut self.phase) == Phase::Demoted {
            context.log(Event::DemotionEnded);
        }
    }

    /// Takes turns, because some witnesses may be down.
    fn choose_probers(&mut self) -> Vec<NodeId> {
        let count = self.witnesses.len().min(PROBES_MAX);
        let first = self.next_witness % self.witnesses.len();
        self.next_witness = first + count;
        self.witnesses.iter().cycle().skip(first).take(count).copied().collect()
    }
}

const FENCED_PERIOD: Duration = Duration::from_secs(10);
/// Includes a progress check that starts after the followers have had time to fetch.
const CONFIRMATION_TIME: Duration = Duration::from_millis(1500);
const PROBES_MAX: usize = 3;
