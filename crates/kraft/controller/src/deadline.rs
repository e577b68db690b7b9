//! The controller's periodic tasks: fencing brokers with expired sessions, preferred leader elections, unclean
//! elections where enabled, comparing logs, removing expired delegation tokens, and writing no-op records to an idle log.
//!
//! Each decision runs one task, so that every task sees the effects of the previous one. The deadline stays in the past
//! until all due tasks have run.

use klamm_healing::Dependence;
use klamm_machine::Outcome;
use klamm_metadata::BrokerRegistration;
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::no_op_record::NoOpRecord;
use klamm_types::{NodeId, Timestamp};

use crate::controller::Decision;
use crate::delegation_tokens::{DelegationTokens, REMOVALS_MAX};
use crate::leadership::partitions_of;
use crate::partition_change::Election;
use crate::{Controller, ControllerConfig, ControllerEvent, ControllerResponse, Remedy, unclean_recovery};

/// The next due times of the periodic tasks, other than broker session expiry.
#[derive(Clone, Default)]
pub(crate) struct Timers {
    no_op_at: Option<Timestamp>,
    rebalance_at: Option<Timestamp>,
    unclean_election_at: Option<Timestamp>,
    token_check_at: Option<Timestamp>,
}

impl Timers {
    pub(crate) fn start(now: Timestamp, config: &ControllerConfig) -> Self {
        let after = |ms: i64| (ms > 0).then(|| now.plus_ms(ms));
        // Schedule the first unclean election early, because the previous controller may have fenced a disconnected broker
        // and then failed before it ran the deferred election.
        let unclean_election_ms = config.unclean_election_interval_ms.min(config.session_timeout_ms);
        Self {
            no_op_at: after(config.idle_interval_ms),
            rebalance_at: after(config.rebalance_interval_ms),
            unclean_election_at: after(unclean_election_ms),
            token_check_at: after(config.token_check_interval_ms),
        }
    }

    pub(crate) fn next(&self) -> Option<Timestamp> {
        let all = [
            self.no_op_at,
            self.rebalance_at,
            self.unclean_election_at,
            self.token_check_at,
        ];
        all.into_iter().flatten().min()
    }
}

impl Controller {
    pub(crate) fn run_due_task(&mut self, now: Timestamp, wall_time: Timestamp) -> Decision {
        let image = self.image().clone();
        self.sessions.remove_expired(now, &image.cluster);
        let expired = self.sessions.expired(now, &image.cluster);
        let is_due = |at: Option<Timestamp>| at.is_some_and(|at| at <= now);
        if let Some(broker) = expired.and_then(|id| image.cluster.broker(id)) {
            return self.fail_over(now, broker);
        }
        let records = if is_due(self.timers.rebalance_at) {
            let elections = self.run_elections(now, Election::Preferred);
            self.timers.rebalance_at = Some(next_round(now, &elections, self.config.rebalance_interval_ms));
            elections
        } else if is_due(self.timers.unclean_election_at) {
            self.log_reports.request_review();
            let elections = self.run_elections(now, Election::Unclean);
            let interval_ms = self.config.unclean_election_interval_ms;
            self.timers.unclean_election_at = Some(next_round(now, &elections, interval_ms));
            elections
        } else if is_due(self.timers.token_check_at) {
            let removals = DelegationTokens::remove_expired(&image, wall_time);
            let wait_ms = match removals.len() {
                REMOVALS_MAX.. => 0,
                _ => self.config.token_check_interval_ms,
            };
            self.timers.token_check_at = Some(now.plus_ms(wait_ms));
            removals
        } else if is_due(self.timers.no_op_at) {
            self.timers.no_op_at = Some(now.plus_ms(self.config.idle_interval_ms));
            vec![MetadataRecord::NoOp(NoOpRecord::default())]
        } else if is_due(self.log_reports.next_review()) {
            return unclean_recovery::review(self, now);
        } else {
            Vec::new()
        };
        Outcome::new(records, ControllerResponse::Deadline)
    }

    /// Moves leadership away from a broker whose session has expired. A broker that is only disconnected or silent may
    /// return with records that no other replica has, so unclean elections wait for the session timeout. So does a
    /// fencing that would take an ISR below its minimum.
    fn fail_over(&mut self, now: Timestamp, broker: &BrokerRegistration) -> Decision {
        if self.sessions.has_timed_out(now, broker.id, broker.epoch) {
            return Outcome::new(self.fence(broker.id, broker.epoch), ControllerResponse::Deadline);
        }
        let is_needed = self.is_needed(broker.id, Dependence::MinIsr);
        let (remedy, symptom) = self.sessions.arbiter.judge_absence(now, broker.id, is_needed);
        let records = match remedy {
            Remedy::Demote => {
                self.sessions.mark_demoted(broker.id, broker.epoch);
                self.demote(broker.id, true)
            }
            Remedy::Fence => {
                self.sessions.mark_fenced_by_disconnect(broker.id, broker.epoch);
                self.timers.unclean_election_at = Some(now.plus_ms(self.config.session_timeout_ms));
                self.fence(broker.id, broker.epoch)
            }
        };
        let mut decision = Decision::new(records, ControllerResponse::Deadline);
        decision.events.push(ControllerEvent::EarlyFailover {
            broker: broker.id,
            remedy,
            symptom,
        });
        decision
    }

    /// Runs preferred or unclean elections for the partitions that need them, up to the limit for one decision.
    fn run_elections(&self, now: Timestamp, election: Election) -> Vec<MetadataRecord> {
        let counts = self.image().topics.counts();
        let candidates = match election {
            Election::Unclean => counts.offline,
            Election::Preferred | Election::Online => counts.imbalanced,
        };
        if candidates == 0 {
            return Vec::new();
        }
        let may_lead = |broker: NodeId| self.image().cluster.is_active(broker);
        let topics = self.image().topics.iter().filter(|topic| match election {
            Election::Unclean => self.unclean_election_enabled(&topic.name),
            Election::Preferred | Election::Online => true,
        });
        let changes = partitions_of(topics).filter_map(|(topic, id, partition)| {
            let is_unnecessary = match election {
                Election::Unclean => partition.has_leader(),
                Election::Preferred | Election::Online => {
                    let is_on_probation = |preferred: &NodeId| self.sessions.arbiter.is_on_probation(now, *preferred);
                    partition.has_preferred_leader() || partition.replicas.first().is_some_and(is_on_probation)
                }
            };
            if is_unnecessary {
                return None;
            }
            let mut change = self.partition_change(&may_lead, topic, id, partition);
            change.election = election;
            change.build().map(MetadataRecord::PartitionChange)
        });
        changes.take(ELECTIONS_MAX).collect()
    }
}

/// Returns the time of the next round of elections. The next round is due immediately if the current round reached the
/// maximum number of elections.
fn next_round(now: Timestamp, elections: &[MetadataRecord], interval_ms: i64) -> Timestamp {
    match elections.len() {
        ELECTIONS_MAX.. => now,
        _ => now.plus_ms(interval_ms),
    }
}

/// The maximum number of elections in one decision.
const ELECTIONS_MAX: usize = 1_000;
