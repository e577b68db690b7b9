//! The decisions that the controller reports for logging, because neither their records nor their responses explain them.

use std::fmt;

use klamm_healing::{Remedy, Symptom};
use klamm_types::NodeId;

use crate::ApiError;

/// A decision to log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControllerEvent {
    /// A node's registration was rejected. The response to a broker has an error code, but no field for the reason.
    RegistrationRejected {
        /// `broker` or `controller`.
        role: &'static str,
        node: NodeId,
        error: ApiError,
    },
    /// A broker lost leaderships although its session had not timed out.
    EarlyFailover {
        broker: NodeId,
        remedy: Remedy,
        symptom: Symptom,
    },
}

impl fmt::Display for ControllerEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RegistrationRejected { role, node, error } => {
                let reason = error.message.as_deref().unwrap_or_default();
                write!(
                    f,
                    "Rejected the registration of {role} {node} with {}: {reason}",
                    error.code
                )
            }
            Self::EarlyFailover {
                broker,
                remedy,
                symptom,
            } => match remedy {
                Remedy::Fence => write!(f, "Fencing broker {broker} because {symptom}."),
                Remedy::Demote => write!(f, "Demoting broker {broker} because {symptom}."),
            },
        }
    }
}
