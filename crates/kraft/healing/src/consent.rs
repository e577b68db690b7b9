//! A broker's consent to early failover, which it withdraws while it takes writes without `acks=all` (decision 37).
//!
//! ```text
//! Given ─ a write ─ Withdrawing ─ the controller's record is applied ─ Withdrawn ─ 10 minutes without a write ─ Given
//!                        └──────────── the connection to the controller breaks ──┘
//! ```
//! The controller confirms a withdrawal with a record. Any early failover precedes that record in the metadata log, so a broker
//! that has applied it knows every partition that it has lost. Until then, its `acks=1` writes wait for the followers.

use std::time::Duration;

use klamm_types::Offset;

use crate::TICK_INTERVAL;

/// All durations are sums of tick intervals, so a pause of the process expires nothing.
#[derive(Debug)]
pub struct FailoverConsent {
    phase: Phase,
    /// The time since the last write without `acks=all`.
    idle_for: Duration,
    /// The time for which heartbeats have had no response, or `None` if the last one had.
    unanswered_for: Option<Duration>,
    outage_wait: Duration,
}

/// The state of the consent that a heartbeat reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    Given,
    /// The broker requests a confirmation.
    Withdrawing,
    Withdrawn,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Given,
    /// No heartbeat has reported the withdrawal yet.
    Unreported,
    Reported,
    /// The broker must apply the metadata up to this offset.
    Confirmed(Offset),
    Withdrawn,
}

impl FailoverConsent {
    pub fn new(session_timeout: Duration) -> Self {
        Self {
            phase: Phase::Given,
            idle_for: Duration::ZERO,
            unanswered_for: None,
            outage_wait: session_timeout.min(OUTAGE_WAIT_MAX),
        }
    }

    pub fn is_given(&self) -> bool {
        self.phase == Phase::Given
    }

    /// Returns whether a heartbeat must be sent immediately.
    pub fn needs_heartbeat(&self) -> bool {
        self.phase == Phase::Unreported
    }

    pub fn awaits_metadata(&self) -> bool {
        matches!(self.phase, Phase::Confirmed(_))
    }

    /// Returns whether the broker may acknowledge `acks=1` writes without its followers. An isolated broker cannot distinguish its
    /// state from an outage of the quorum, so it does that once Kafka would have replaced it too.
    pub fn may_acknowledge(&self) -> bool {
        self.phase == Phase::Withdrawn || self.unanswered_for >= Some(self.outage_wait)
    }

    /// Records a write without `acks=all`.
    pub fn on_write(&mut self) {
        self.idle_for = Duration::ZERO;
        if self.is_given() {
            self.phase = Phase::Unreported;
        }
    }

    /// Records that a connection to the active controller broke, which that controller may have taken for a crash.
    pub fn on_disconnect(&mut self) {
        if !self.is_given() {
            self.phase = Phase::Unreported;
        }
    }

    /// Advances the time by [`TICK_INTERVAL`].
    pub fn tick(&mut self) {
        self.unanswered_for = self.unanswered_for.map(|elapsed| elapsed + TICK_INTERVAL);
        self.idle_for += TICK_INTERVAL;
        if self.idle_for > WRITE_MEMORY {
            self.phase = Phase::Given;
        }
    }

    /// Returns the state to report in the heartbeat that is sent now. At most one heartbeat may be in flight.
    pub fn start_heartbeat(&mut self) -> Consent {
        self.unanswered_for.get_or_insert_default();
        match self.phase {
            Phase::Given => Consent::Given,
            Phase::Unreported | Phase::Reported => {
                self.phase = Phase::Reported;
                Consent::Withdrawing
            }
            Phase::Confirmed(_) | Phase::Withdrawn => Consent::Withdrawn,
        }
    }

    /// Records a successful heartbeat. A Kafka controller never fails over early, and its response has no `confirmation`.
    pub fn finish_heartbeat(&mut self, confirmation: Option<Offset>) {
        self.unanswered_for = None;
        if self.phase == Phase::Reported {
            self.phase = confirmation.map_or(Phase::Withdrawn, Phase::Confirmed);
        }
    }

    /// Records the offset of the last metadata record that the partitions reflect.
    pub fn on_applied(&mut self, applied: Offset) {
        if matches!(self.phase, Phase::Confirmed(offset) if offset <= applied) {
            self.phase = Phase::Withdrawn;
        }
    }
}

/// The time for which a broker without consent keeps its leaderships while a disk or its metadata is stalled. It is the default
/// request timeout of the common clients, so their writes start to fail on Kafka too.
pub const STALL_PATIENCE: Duration = Duration::from_secs(30);
/// The default of `connections.max.idle.ms`. A producer that has been idle for longer must connect again before it can write.
const WRITE_MEMORY: Duration = Duration::from_secs(600);
/// The default session timeout. A longer wait would exceed the request timeouts of clients.
const OUTAGE_WAIT_MAX: Duration = Duration::from_secs(9);

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the steps on a new broker. Returns whether it consents, and whether it may acknowledge on its own.
    fn run(steps: &str) -> (bool, bool) {
        let mut consent = FailoverConsent::new(Duration::from_secs(9));
        for step in steps.split_whitespace() {
            match step {
                "write" => consent.on_write(),
                "disconnect" => consent.on_disconnect(),
                "send" => drop(consent.start_heartbeat()),
                "confirm" => consent.finish_heartbeat(Some(Offset(7))),
                "respond" => consent.finish_heartbeat(None),
                "stale" => consent.on_applied(Offset(6)),
                "apply" => consent.on_applied(Offset(7)),
                seconds => (0..4 * seconds.parse::<u32>().unwrap()).for_each(|_| consent.tick()),
            }
        }
        (consent.is_given(), consent.may_acknowledge())
    }

    #[test]
    fn a_broker_acknowledges_on_its_own_only_after_a_confirmed_withdrawal_or_in_an_outage() {
        for (steps, expected) in [
            ("", (true, false)),
            ("disconnect send respond", (true, false)),
            ("write", (false, false)),
            ("write send confirm stale 60", (false, false)),
            ("write send confirm apply", (false, true)),
            ("write send respond", (false, true)),
            ("send write respond", (false, false)),
            ("write send disconnect confirm apply", (false, false)),
            ("write send confirm apply disconnect", (false, false)),
            ("write send confirm apply disconnect send confirm apply", (false, true)),
            ("write send confirm apply 600 write 600", (false, true)),
            ("write send confirm apply 601", (true, false)),
            ("write send 4 send 4", (false, false)),
            ("write send 4 send 5", (false, true)),
            ("write send 9 confirm", (false, false)),
        ] {
            assert_eq!(run(steps), expected, "{steps}");
        }
    }
}
