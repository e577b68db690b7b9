//! Tracks why a broker is not registered yet, and when to log the reason (with exponential backoff).

use std::time::Duration;

use klamm_io::{Backoff, Monotonic};
use klamm_types::{ErrorCode, NodeId};

use crate::controller_channel::ControllerChannel;

pub(super) struct RegistrationFailure {
    next_warning_at: Monotonic,
    backoff: Backoff,
    /// The failure reason of the last completed request.
    last_reason: Option<String>,
}

impl RegistrationFailure {
    pub(super) fn new(now: Monotonic) -> Self {
        let mut backoff = Backoff::unlimited(FIRST_WARNING_DELAY);
        Self {
            next_warning_at: now.plus(backoff.next_delay()),
            backoff,
            last_reason: None,
        }
    }

    pub(super) fn next_warning_at(&self) -> Monotonic {
        self.next_warning_at
    }

    /// Returns whether it is time to log why the broker is not registered. If so, doubles the interval until the next log
    /// message.
    pub(super) fn is_due(&mut self, now: Monotonic) -> bool {
        if now < self.next_warning_at {
            return false;
        }
        self.next_warning_at = now.plus(self.backoff.next_delay());
        true
    }

    pub(super) fn on_rejection(&mut self, id: NodeId, code: ErrorCode) {
        self.last_reason = Some(match code {
            ErrorCode::DUPLICATE_BROKER_REGISTRATION => format!(
                "broker {id} is already registered by another running process ({code}); give each broker a unique \
                 node.id, or stop the other process"
            ),
            _ => {
                format!("the controller rejected the registration with {code}; see the controller's log for the reason")
            }
        });
    }

    pub(super) fn on_failure(&mut self, reason: String) {
        self.last_reason = Some(reason);
    }

    /// Returns the reason why the broker is not registered. The lack of an active controller takes precedence over any
    /// other reason.
    pub(super) fn reason(&self, channel: &ControllerChannel) -> String {
        let reason = channel.reason_without_controller().or_else(|| self.last_reason.clone());
        reason.unwrap_or_else(|| "the active controller has not responded yet".to_owned())
    }
}

/// The delay before the first warning. Nodes that start together normally find each other within this time.
const FIRST_WARNING_DELAY: Duration = Duration::from_secs(3);
