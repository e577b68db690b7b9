//! The decisions that the controller reports for logging, because neither their records nor their responses explain them.

use std::collections::BTreeSet;
use std::fmt;

use klamm_healing::{Remedy, Symptom};
use klamm_metadata::LogSummary;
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
    /// Elections have started to wait for the logs of these brokers.
    AwaitingLogs {
        partitions: usize,
        brokers: BTreeSet<NodeId>,
    },
    /// A leader was elected although no replica was known to be complete.
    LogsCompared {
        partition: String,
        leader: NodeId,
        logs: Vec<(NodeId, Option<LogSummary>)>,
    },
    /// Leaders were elected without the logs of these brokers.
    ElectedWithoutLogs {
        partitions: usize,
        brokers: BTreeSet<NodeId>,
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
            Self::AwaitingLogs { partitions, brokers } => write!(
                f,
                "No replica of {partitions} partition(s) is known to be complete. Waiting for the logs of broker(s) {}.",
                join(brokers)
            ),
            Self::LogsCompared {
                partition,
                leader,
                logs,
            } => {
                let logs = logs.iter().map(|(replica, log)| match log {
                    Some(log) => format!("broker {replica} {log}"),
                    None => format!("broker {replica} did not report its log"),
                });
                write!(f, "Electing broker {leader} for {partition}: {}.", join(logs))
            }
            Self::ElectedWithoutLogs { partitions, brokers } => write!(
                f,
                "Elected leaders for {partitions} partition(s) without the logs of broker(s) {}, which may have more records. \
                 When they return, run `klamm status` to see whether they have set records aside.",
                join(brokers)
            ),
        }
    }
}

fn join(items: impl IntoIterator<Item = impl ToString>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    items.join(", ")
}
