//! The time for which a broker knows that no controller has replaced it as a partition leader (decision 37).
//!
//! A Klamm controller fences a broker after a few seconds without a metadata fetch, and almost immediately after its
//! connections close. Without a lease, such a broker would acknowledge `acks=1` writes and then truncate them.

use std::time::Duration;

use klamm_types::Offset;

use crate::TICK_INTERVAL;

/// All times are those of the monotonic clock, because a lease must expire during a pause.
#[derive(Debug)]
pub struct LeaderLease {
    /// The time after a contact during which the controller cannot fence this broker.
    term: Duration,
    /// The number of checks without a renewal after which Kafka would have fenced this broker too.
    outage_checks: u32,
    /// The end of the lease that contacts with the controller have proven.
    expires_at: Duration,
    checked_at: Duration,
    /// The newest contact. The response may have waited in a socket during a pause, so it proves nothing by itself.
    contacted_at: Option<Duration>,
    disconnected_at: Option<Duration>,
    /// A time after which a request has reached the controller, and the log end offset that the broker must apply first.
    confirmation: Option<(Duration, Offset)>,
    /// The first confirmation since the lease expired.
    recovered_at: Option<Duration>,
    unconfirmed_checks: u32,
}

/// A broker's view of the quorum at one check.
#[derive(Clone, Copy, Debug)]
pub struct LeaseInput {
    pub now: Duration,
    pub contacted_at: Option<Duration>,
    /// The end offset of the local metadata log.
    pub log_end: Offset,
    /// The offset of the last metadata record that the partitions reflect.
    pub applied: Offset,
    /// The last time at which a connection to the active controller failed, or on that controller, one from another voter.
    pub disconnected_at: Option<Duration>,
    /// Whether this node is the only voter, so that no other controller can change the metadata.
    pub is_sole_voter: bool,
    /// See [`crate::BrokerHealth::is_left_behind`].
    pub is_left_behind: bool,
}

impl LeaderLease {
    /// Creates the lease of a broker that has not registered yet, and therefore cannot be fenced for a whole term.
    pub fn new(now: Duration, silence_timeout: Duration, session_timeout: Duration) -> Self {
        let term = silence_timeout.saturating_sub(SAFETY_MARGIN).max(TERM_MIN);
        Self {
            term,
            outage_checks: session_timeout.min(OUTAGE_WAIT_MAX).div_duration_f64(TICK_INTERVAL) as u32,
            expires_at: now + term,
            checked_at: now,
            contacted_at: None,
            disconnected_at: None,
            confirmation: None,
            recovered_at: None,
            unconfirmed_checks: 0,
        }
    }

    /// Returns the time at which the lease expires. Call it once per [`TICK_INTERVAL`], and after a disconnect.
    pub fn check(&mut self, input: LeaseInput) -> Duration {
        let was_paused = input
            .now
            .saturating_sub(std::mem::replace(&mut self.checked_at, input.now))
            >= self.term;
        self.unconfirmed_checks = if was_paused {
            0
        } else {
            self.unconfirmed_checks.saturating_add(1)
        };
        if input.disconnected_at > self.disconnected_at {
            self.disconnected_at = input.disconnected_at;
            self.expires_at = self.expires_at.min(input.now);
            self.contacted_at = None;
            self.confirmation = None;
            self.recovered_at = None;
        }
        if input.contacted_at > self.contacted_at.max(self.disconnected_at) {
            // The request with the newer response was sent after the previous response had arrived.
            let previous = std::mem::replace(&mut self.contacted_at, input.contacted_at);
            self.confirmation = self.confirmation.or(previous.map(|at| (at, input.log_end)));
        }
        if let Some((confirmed_at, _)) = self.confirmation.take_if(|(_, end)| input.applied + 1 >= *end) {
            self.renew(confirmed_at, input.now);
        }
        if input.is_sole_voter && !was_paused {
            self.expires_at = input.now + self.term;
        }
        // An isolated broker cannot tell its state from an outage of the quorum, during which Kafka keeps serving.
        let assumes_outage = self.unconfirmed_checks > self.outage_checks && !input.is_left_behind;
        if assumes_outage {
            input.now + self.term
        } else {
            self.expires_at
        }
    }

    /// Returns whether the lease held at the last check without the assumption of an outage.
    pub fn is_proven(&self) -> bool {
        self.checked_at < self.expires_at
    }

    fn renew(&mut self, confirmed_at: Duration, now: Duration) {
        let expires_at = confirmed_at + self.term;
        if expires_at <= now {
            self.recovered_at = None;
        } else if now < self.expires_at
            || confirmed_at.saturating_sub(*self.recovered_at.get_or_insert(confirmed_at)) >= RECOVERY
        {
            self.recovered_at = None;
            self.unconfirmed_checks = 0;
            self.expires_at = self.expires_at.max(expires_at);
        }
    }
}

/// Covers the difference between the rates of two clocks, and the way from the last check to the response.
const SAFETY_MARGIN: Duration = Duration::from_millis(250);
/// Metadata fetches could not renew a shorter lease in time. Only a session timeout is ever shorter, and Kafka has no lease for it.
const TERM_MIN: Duration = Duration::from_millis(1500);
/// The default session timeout. A longer wait would exceed the request timeouts of clients.
const OUTAGE_WAIT_MAX: Duration = Duration::from_secs(9);
/// The contact that an expired lease needs, because the controller may have decided just before it, and still be writing.
const RECOVERY: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    /// A broker whose metadata fetches return every 500 ms.
    struct Broker {
        lease: LeaderLease,
        input: LeaseInput,
        expires_at: Duration,
    }

    impl Broker {
        fn running() -> Self {
            let input = LeaseInput {
                now: Duration::ZERO,
                contacted_at: None,
                log_end: Offset(10),
                applied: Offset(9),
                disconnected_at: None,
                is_sole_voter: false,
                is_left_behind: false,
            };
            let lease = LeaderLease::new(input.now, Duration::from_millis(2500), Duration::from_secs(9));
            let mut broker = Self {
                lease,
                input,
                expires_at: Duration::ZERO,
            };
            assert_eq!(broker.run(60_000, true), 0);
            broker
        }

        fn has_lease(&self) -> bool {
            self.input.now < self.expires_at
        }

        fn pause(&mut self, ms: u64) {
            self.input.now += Duration::from_millis(ms);
        }

        /// Runs for `ms`, and returns for how many of them the broker had no lease.
        fn run(&mut self, ms: u64, has_contact: bool) -> u64 {
            let mut ms_without_lease = 0;
            for check in 0..ms / 250 {
                if has_contact && check % 2 == 0 {
                    self.input.contacted_at = Some(self.input.now);
                }
                self.expires_at = self.lease.check(self.input);
                self.pause(250);
                ms_without_lease += 250 * u64::from(!self.has_lease());
            }
            ms_without_lease
        }
    }

    #[test]
    fn a_short_pause_keeps_the_lease_and_a_long_one_ends_it_before_any_check() {
        for (pause_ms, keeps_lease) in [(700, true), (2250, false), (5000, false), (60_000, false)] {
            let mut broker = Broker::running();
            broker.pause(pause_ms);
            assert_eq!(broker.has_lease(), keeps_lease, "{pause_ms}");
            assert_eq!(
                broker.run(10_000, true),
                if keeps_lease { 0 } else { 1000 },
                "{pause_ms}"
            );
        }
    }

    #[test]
    fn a_response_that_waited_in_the_socket_renews_nothing() {
        let mut broker = Broker::running();
        broker.pause(5000);
        assert_eq!(broker.run(250, true) + broker.run(5000, false), 5250);
    }

    #[test]
    fn the_lease_returns_only_after_the_fetched_metadata_is_applied() {
        let mut broker = Broker::running();
        broker.pause(5000);
        broker.input.log_end = Offset(20);
        assert_eq!(broker.run(6000, true), 6000);
        broker.input.applied = Offset(19);
        broker.run(2000, true);
        assert!(broker.has_lease());
    }

    #[test]
    fn a_broker_that_is_left_behind_assumes_no_outage() {
        let mut broker = Broker::running();
        broker.run(3000, false);
        broker.input.is_left_behind = true;
        assert_eq!(broker.run(60_000, false), 60_000);
        assert_eq!(broker.run(10_000, true), 1000);
    }

    #[test]
    fn a_disconnect_ends_the_lease_immediately() {
        let mut broker = Broker::running();
        broker.input.disconnected_at = Some(broker.input.now);
        assert_eq!(broker.run(500, false) + broker.run(10_000, true), 1500);
    }

    #[test]
    fn a_tiny_timeout_still_allows_a_lease() {
        let mut broker = Broker::running();
        broker.lease = LeaderLease::new(broker.input.now, Duration::ZERO, Duration::from_secs(9));
        assert_eq!(broker.run(60_000, true), 0);
    }

    #[test]
    fn a_broker_serves_through_an_outage_of_the_quorum_but_not_through_a_pause() {
        for (is_sole_voter, expected_ms) in [(true, 0), (false, 7750)] {
            let mut broker = Broker::running();
            broker.input.is_sole_voter = is_sole_voter;
            assert_eq!(broker.run(60_000, false), expected_ms);
            broker.pause(5000);
            assert_eq!(broker.run(250, false), 250);
        }
    }
}
