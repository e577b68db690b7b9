//! Renews a member's session, and detects that its client may have lost a heartbeat response.
//!
//! librdkafka uses the heartbeat interval as the heartbeat's request timeout. After a timeout, it reconnects and repeats
//! the request without its full state. Short intervals make that more likely than with Kafka, so a member that
//! reconnects returns to the configured interval for a while, and assignments that may have been lost are repeated.

use std::sync::Arc;

use klamm_types::Timestamp;

use super::{Decider, HeartbeatPace, ModernGroup};
use crate::RequestContext;
use crate::timers::MemberTimeout;

/// The soft state of a member with an adaptive heartbeat interval. It is stored with the member's session timer.
#[derive(Debug, Default)]
pub(crate) struct MemberSession {
    /// The client's port at the last heartbeat.
    client_port: Option<u16>,
    /// The number of backoffs so far, up to [`BACKOFF_STEPS_MAX`].
    backoffs: u8,
    /// The time until which the member receives the configured interval.
    backoff_until_ms: i64,
    /// Whether the assignment has changed since the member last reported that it owns exactly its assignment. Only consumer
    /// groups track this.
    pub(crate) is_assignment_unacknowledged: bool,
}

impl MemberSession {
    fn has_reconnected(&self, client_port: u16) -> bool {
        self.client_port.is_some_and(|last| last != client_port)
    }

    /// Records a heartbeat, and returns whether the member is backing off.
    fn record_heartbeat(&mut self, client_port: u16, now: Timestamp) -> bool {
        if self.has_reconnected(client_port) && now.0 >= self.backoff_until_ms {
            let backoff_ms = BACKOFF_MS_MIN * BACKOFF_FACTOR.pow(self.backoffs.into());
            self.backoff_until_ms = now.plus_ms(backoff_ms).0;
            self.backoffs = (self.backoffs + 1).min(BACKOFF_STEPS_MAX);
        }
        self.client_port = Some(client_port);
        now.0 < self.backoff_until_ms
    }
}

/// Restarts a member's session timeout after a heartbeat, and returns the interval until its next heartbeat.
pub(crate) fn renew_session<G: ModernGroup>(
    decider: &mut Decider<'_, G>,
    member_id: &Arc<str>,
    context: &RequestContext,
    pace: HeartbeatPace,
) -> i32 {
    let intervals = decider.intervals();
    let now = decider.decision.now;
    decider.schedule_timeout(MemberTimeout::Session, member_id, intervals.settings.session_timeout_ms);
    let session = adaptive_session(decider, member_id);
    let configured_ms = intervals.heartbeat_ms(HeartbeatPace::Configured);
    if session.is_some_and(|session| session.record_heartbeat(context.client_port, now)) {
        return configured_ms;
    }
    // A client whose heartbeats all time out can never receive a longer interval, so even the first must be long enough.
    let interval_ms_min = i32::from(context.handshake_ms) * HANDSHAKES_PER_INTERVAL;
    intervals.heartbeat_ms(pace).max(interval_ms_min).min(configured_ms)
}

/// Returns whether a member with an adaptive interval sent its previous heartbeat on another connection. Call this before
/// [`renew_session`].
pub(crate) fn has_reconnected<G: ModernGroup>(
    decider: &mut Decider<'_, G>,
    member_id: &Arc<str>,
    context: &RequestContext,
) -> bool {
    adaptive_session(decider, member_id).is_some_and(|session| session.has_reconnected(context.client_port))
}

/// Returns a member's session, or `None` if it has none or its heartbeat interval is fixed.
pub(crate) fn adaptive_session<'a, G: ModernGroup>(
    decider: &'a mut Decider<'_, G>,
    member_id: &Arc<str>,
) -> Option<&'a mut MemberSession> {
    if !decider.settings().heartbeat_interval.is_adaptive() {
        return None;
    }
    let key = decider.timer_key(MemberTimeout::Session, member_id);
    decider.decision.timers.session_mut(&key)
}

/// An interval covers a reconnect, the heartbeat itself, and a margin of the same length.
const HANDSHAKES_PER_INTERVAL: i32 = 3;
/// The backoff grows from one minute to about four hours, so that a distant client rarely times out.
const BACKOFF_MS_MIN: i64 = 60_000;
const BACKOFF_FACTOR: i64 = 4;
const BACKOFF_STEPS_MAX: u8 = 4;
