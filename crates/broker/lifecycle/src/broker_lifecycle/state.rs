//! Broker states, with the names and numbers used in Kafka's logs and metrics.

use klamm_types::BrokerEpoch;

/// A broker's lifecycle state. The numbers are those of Kafka's `BrokerState` metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BrokerState {
    NotRunning = 0,
    Starting = 1,
    Recovery = 2,
    Running = 3,
    PendingControlledShutdown = 6,
    ShuttingDown = 7,
}

/// The externally visible state of the lifecycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokerStatus {
    pub state: BrokerState,
    /// The broker epoch, or `None` until the broker is registered.
    pub epoch: Option<BrokerEpoch>,
}

impl BrokerState {
    /// Returns the name of the broker state as it appears in Kafka's logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::NotRunning => "NOT_RUNNING",
            Self::Starting => "STARTING",
            Self::Recovery => "RECOVERY",
            Self::Running => "RUNNING",
            Self::PendingControlledShutdown => "PENDING_CONTROLLED_SHUTDOWN",
            Self::ShuttingDown => "SHUTTING_DOWN",
        }
    }
}
