//! The outputs of the [`crate::Arbiter`].

use std::fmt;

use klamm_types::Offset;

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
