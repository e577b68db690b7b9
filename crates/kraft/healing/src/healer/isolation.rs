//! A broker that the rest of the cluster has probably replaced without its knowledge disconnects its clients.
//!
//! A closed connection fails the waiting requests of every API, and makes the client refresh its metadata. An error response
//! would let the client refresh it from this broker. The listeners stay open, because an isolated broker cannot rule out
//! that it is the last one running.

use std::time::Duration;

use super::context::{Context, Kind};
use super::{TICK_INTERVAL, count_while};
use crate::{Action, Event, PeerContact, Query};

/// The findings since the broker last had both current metadata and contact with the active controller.
#[derive(Debug, Default)]
pub(super) struct Isolation {
    /// The time for which the broker has lacked either.
    doubted_for: Duration,
    /// The time for which the broker has had no contact.
    lost_for: Duration,
    /// The time for which no other broker has responded.
    unanswered_for: Duration,
    is_isolated: bool,
    is_logged: bool,
}

impl Isolation {
    pub(super) fn is_isolated(&self) -> bool {
        self.is_isolated
    }

    pub(super) fn tick(&mut self, context: &mut Context) {
        if !context.tick.has_lost_controller && !context.tick.has_stale_metadata {
            *self = Self::default();
            return;
        }
        self.doubted_for += TICK_INTERVAL;
        self.lost_for = count_while(context.tick.has_lost_controller, self.lost_for);
        self.is_isolated &= context.tick.has_lost_controller;
        if self.doubted_for >= DOUBT_TIMEOUT {
            context.query(Kind::Contact, |_| Query::Contact);
        }
    }

    pub(super) fn on_contact(&mut self, context: &mut Context, best: Option<PeerContact>, is_fenced: bool) {
        if self.doubted_for < DOUBT_TIMEOUT {
            return;
        }
        // The other brokers' silence matters only once the controller has had the time to replace this one.
        let early_timeout = context
            .config
            .silence_timeout
            .filter(|_| context.tick.allows_early_failover);
        let timeout = early_timeout.unwrap_or(context.tick.session_timeout);
        let best = best.filter(|_| self.lost_for >= timeout);
        self.unanswered_for = match best {
            Some(PeerContact::Silent | PeerContact::Refused) => self.unanswered_for + Kind::Contact.interval(),
            Some(PeerContact::Responsive) | None => Duration::ZERO,
        };
        let is_silent = best == Some(PeerContact::Silent);
        // Refusals usually mean that the other brokers are stopped, so they are reported late and disconnect no client.
        self.is_isolated = is_silent || self.unanswered_for > context.tick.session_timeout;
        // A disconnect loses `acks=0` writes, which survive if the other nodes were only paused.
        if context.config.is_enabled && (is_fenced || (is_silent && context.tick.allows_early_failover)) {
            if !std::mem::replace(&mut self.is_logged, true) {
                context.log(Event::ProbablyReplaced {
                    is_isolated: is_silent,
                    is_fenced,
                });
            }
            context.apply_remedy(Action::DisconnectClients);
        }
    }
}

/// Longer than a controller failover, so that one causes no queries.
const DOUBT_TIMEOUT: Duration = Duration::from_millis(2500);
