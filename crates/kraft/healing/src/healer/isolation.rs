//! A broker that the rest of the cluster has probably replaced without its knowledge disconnects its clients.
//!
//! A closed connection fails the waiting requests of every API, and makes the client refresh its metadata. An error response
//! would let the client refresh it from this broker. The listeners stay open, because an isolated broker cannot rule out
//! that it is the last one running.

use std::time::Duration;

use super::TICK_INTERVAL;
use super::context::{Context, Kind};
use crate::{Action, Event, PeerContact, Query};

/// The findings since the broker last had contact with the active controller.
#[derive(Debug, Default)]
pub(super) struct Isolation {
    lost_for: Duration,
    /// The time for which no other broker has responded.
    unanswered_for: Duration,
    is_isolated: bool,
    is_replaced: bool,
    is_logged: bool,
}

impl Isolation {
    pub(super) fn is_isolated(&self) -> bool {
        self.is_isolated
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.is_replaced
    }

    pub(super) fn tick(&mut self, context: &mut Context) {
        if !context.tick.has_lost_controller {
            *self = Self::default();
            return;
        }
        self.lost_for += TICK_INTERVAL;
        if self.may_be_replaced(context) {
            context.query(Kind::Contact, |_| Query::Contact);
        }
    }

    pub(super) fn on_contact(&mut self, context: &mut Context, best: Option<PeerContact>, is_fenced: bool) {
        if !self.may_be_replaced(context) {
            return;
        }
        self.unanswered_for = match best {
            Some(PeerContact::Silent | PeerContact::Refused) => self.unanswered_for + Kind::Contact.interval(),
            Some(PeerContact::Responsive) | None => Duration::ZERO,
        };
        let is_silent = best == Some(PeerContact::Silent);
        // Refusals usually mean that the other brokers are stopped, so they are reported late and disconnect no client.
        self.is_isolated = is_silent || self.unanswered_for > context.tick.session_timeout;
        self.is_replaced = is_fenced;
        if context.config.is_enabled && (is_silent || is_fenced) {
            if !std::mem::replace(&mut self.is_logged, true) {
                context.log(Event::ProbablyReplaced {
                    is_isolated: is_silent,
                    is_fenced,
                });
            }
            context.apply_remedy(Action::DisconnectClients);
        }
    }

    fn may_be_replaced(&self, context: &Context) -> bool {
        self.lost_for >= context.config.silence_timeout.unwrap_or(context.tick.session_timeout)
    }
}
