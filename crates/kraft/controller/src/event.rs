//! The decisions that the controller reports for logging, because neither their records nor their responses explain them.

use std::fmt;

use klamm_types::{NodeId, Offset};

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

/// The way in which the controller moves leadership away from a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    Fence,
    /// The broker stays unfenced. It keeps the partitions without a successor, and stays in the ISRs that need it.
    Demote,
}

/// The evidence that a broker cannot lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Symptom {
    Disconnected,
    Silent { duration_ms: i64 },
    StaleMetadata { offset: Offset, duration_ms: i64 },
    FencingRequested,
    HungDisk,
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

impl fmt::Display for Symptom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disconnected => f.write_str("it has lost its connections to the controller"),
            Self::Silent { duration_ms } => {
                write!(f, "it has sent no heartbeat or metadata fetch for {duration_ms} ms")
            }
            Self::StaleMetadata { offset, duration_ms } => {
                write!(f, "its metadata has been stuck at offset {offset} for {duration_ms} ms")
            }
            Self::HungDisk => f.write_str("a disk hangs; only the replicas on that disk are affected"),
            Self::FencingRequested => f.write_str("it reports that it cannot lead; see its log for the cause"),
        }
    }
}
