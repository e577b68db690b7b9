//! Defers the announcement of a rebalance that could only wait for a member that is probably dead (decision 45).
//!
//! The group enters `PreparingRebalance`, but heartbeats still succeed, so the survivors keep their partitions. A newcomer's first
//! JoinGroup request is held outside the group, and its response makes the client join again.
//!
//! Only eager groups are deferred. The members of a cooperative group read during the join phase, so a deferral could only delay them.
//!
//! Invariant: a deferral lasts only while Kafka's join phase could not have completed. No request therefore waits longer than on
//! Kafka, whatever the client's timeout is.

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_protocol::messages::JoinGroupResponse;
use klamm_types::ErrorCode;

use super::{ClassicGroup, ClassicMember, ClassicState};
use crate::decision::DecisionContext;
use crate::rejection::join_error;
use crate::{ClientConnection, Completion, GroupResponse, Token};

#[derive(Debug)]
pub(super) struct Deferral {
    /// The members that were probably dead at the start, and have neither returned nor been removed.
    pub(super) suspects: BTreeSet<Arc<str>>,
    pub(super) held_joins: Vec<HeldJoin>,
}

#[derive(Debug)]
pub(super) struct HeldJoin {
    pub(super) token: Token,
    /// The ID to issue, or `None` if the client joins without requesting one.
    pub(super) member_id: Option<Arc<str>>,
    pub(super) connection: Option<Arc<dyn ClientConnection>>,
}

impl Deferral {
    /// Returns `None` if a rebalance that starts now should be announced immediately.
    pub(super) fn plan(group: &ClassicGroup, decision: &DecisionContext<'_>) -> Option<Self> {
        let is_eligible = group.state == ClassicState::Stable && is_eager(group);
        // A full group rejects the members that join last, and those would be the survivors.
        let is_limited = i32::try_from(decision.config.group_size_max).is_ok_and(|max| max < i32::MAX);
        if !is_eligible || is_limited || !decision.config.defers_rebalances {
            return None;
        }
        // With a longer session, one of these timeouts would end Kafka's wait first.
        let session_ms_max = group
            .rebalance_timeout_ms()
            .min(decision.config.new_member_join_timeout_ms.into());
        let mut suspects = BTreeSet::new();
        for (id, member) in &group.members {
            if i64::from(member.session_timeout_ms) > session_ms_max {
                return None;
            }
            let remaining_ms = decision.timers.deadline(&group.session_key(id))?.0 - decision.now.0;
            if is_probably_dead(member, remaining_ms) {
                suspects.insert(id.clone());
            }
        }
        let deferral = Self {
            suspects,
            held_joins: Vec::new(),
        };
        deferral.is_useful(group).then_some(deferral)
    }

    /// A member that has rejoined on its own has already given up its partitions, and must not wait longer than on Kafka.
    pub(super) fn is_useful(&self, group: &ClassicGroup) -> bool {
        (1..group.members.len()).contains(&self.suspects.len()) && group.joined_count == 0
    }

    pub(super) fn can_hold_join(&self) -> bool {
        self.held_joins.len() < HELD_JOINS_MAX
    }

    /// Responds to the held requests. The join phase waits for the IDs that this issues.
    pub(super) fn release(self, group: &mut ClassicGroup, decision: &mut DecisionContext<'_>) {
        for join in self.held_joins {
            let response = match join.member_id.filter(|_| !is_closed(join.connection.as_ref())) {
                Some(id) => group.issue_member_id(id, RETURN_TIMEOUT_MS, decision),
                None => join_error(ErrorCode::UNKNOWN_MEMBER_ID),
            };
            decision.effects.sends.push(complete(join.token, response));
        }
    }

    pub(super) fn fail_joins(self, error: ErrorCode, sends: &mut Vec<Completion>) {
        sends.extend(
            self.held_joins
                .iter()
                .map(|join| complete(join.token, join_error(error))),
        );
    }
}

/// Returns whether the members are known to revoke all their partitions when a rebalance starts. No request states that, but every
/// member supports the selected assignor, and a client with an assignor that is not cooperative uses the eager protocol (KIP-429).
fn is_eager(group: &ClassicGroup) -> bool {
    group.uses_consumer_protocol_type() && group.protocol().is_some_and(|name| EAGER_ASSIGNORS.contains(&name))
}

/// A lost host closes no connection. Clients send a heartbeat at least three times per session, so a longer silence counts too.
fn is_probably_dead(member: &ClassicMember, remaining_session_ms: i64) -> bool {
    let session_ms = i64::from(member.session_timeout_ms);
    is_closed(member.connection.as_ref()) || session_ms - remaining_session_ms > SILENCE_MS_MIN.max(session_ms * 2 / 5)
}

fn is_closed(connection: Option<&Arc<dyn ClientConnection>>) -> bool {
    connection.is_some_and(|connection| connection.is_closed())
}

fn complete(token: Token, response: JoinGroupResponse) -> Completion {
    let response = GroupResponse::JoinGroup(response.into());
    Completion { token, response }
}

/// Kafka's eager assignors, whose names most clients share, followed by those of kafkajs and kafka-go.
const EAGER_ASSIGNORS: [&str; 5] = ["range", "roundrobin", "sticky", "RoundRobinAssigner", "rack-affinity"];
/// The limit per group. A further newcomer joins as on Kafka, which ends the deferral.
const HELD_JOINS_MAX: usize = 10_000;
/// The client of a held request may have gone unnoticed. One that returns later only starts its join again.
const RETURN_TIMEOUT_MS: i32 = 3_000;
/// Exceeds the clients' default heartbeat interval, which users keep when they shorten the session.
const SILENCE_MS_MIN: i64 = 5_000;
