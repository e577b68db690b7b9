//! A broker's consent to early failover, which it withdraws while it takes writes without `acks=all` (decision 37).
//!
//! ```text
//! Given ─ a write ─ Withdrawing ─ the controller's record is applied ─ Withdrawn ─ 10 minutes without a write ─ Given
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
    is_ignored: bool,
}

/// The state of the consent that a heartbeat reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    Given,
    /// The broker requests a confirmation.
    Withdrawing,
    Withdrawn,
}

/// The way in which the active controller treats the consent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsentResponse {
    /// The controller replaces no running broker without its consent. That includes Kafka's, which needs no confirmation.
    Honored,
    /// The record at this offset confirms a withdrawal.
    Confirmed(Offset),
    /// The controller or a possible successor runs Klamm 0.5.0, which replaces any silent broker early.
    Ignored,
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
            is_ignored: false,
        }
    }

    pub fn is_given(&self) -> bool {
        self.phase == Phase::Given
    }

    /// Returns whether the last response was [`ConsentResponse::Ignored`], so that no confirmation will arrive.
    pub fn is_ignored(&self) -> bool {
        self.is_ignored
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

    /// Records a successful heartbeat.
    pub fn finish_heartbeat(&mut self, response: ConsentResponse) {
        self.unanswered_for = None;
        self.is_ignored = response == ConsentResponse::Ignored;
        self.phase = match (self.phase, response) {
            (Phase::Confirmed(_) | Phase::Withdrawn, ConsentResponse::Ignored) => Phase::Reported,
            (Phase::Reported, ConsentResponse::Honored) => Phase::Withdrawn,
            (Phase::Reported, ConsentResponse::Confirmed(offset)) => Phase::Confirmed(offset),
            (phase, _) => phase,
        };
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
                "ignore" => consent.finish_heartbeat(ConsentResponse::Ignored),
                "send" => drop(consent.start_heartbeat()),
                "confirm" => consent.finish_heartbeat(ConsentResponse::Confirmed(Offset(7))),
                "respond" => consent.finish_heartbeat(ConsentResponse::Honored),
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
            ("send ignore", (true, false)),
            ("write", (false, false)),
            ("write send confirm stale 60", (false, false)),
            ("write send confirm apply", (false, true)),
            ("write send respond", (false, true)),
            ("send write respond", (false, false)),
            ("write send ignore 60 send ignore", (false, false)),
            ("write send confirm apply send ignore", (false, false)),
            ("write send confirm apply send ignore send confirm apply", (false, true)),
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
