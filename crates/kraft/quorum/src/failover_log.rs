//! Logs and counts the controller's failovers, so that operators can find out why a broker lost its leaderships.

use klamm_controller::{ControllerEvent, Symptom};
use klamm_io::Metrics;
use klamm_io::metrics::Counter;
use klamm_protocol::MetadataRecord;

use crate::metrics::SELF_HEALING_ACTIONS;

pub(crate) struct FailoverLog {
    self_healing_actions: Counter,
}

impl FailoverLog {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        Self {
            self_healing_actions: metrics.counter(&SELF_HEALING_ACTIONS, Vec::new()),
        }
    }

    pub(crate) fn log(&self, events: &[ControllerEvent]) {
        for event in events {
            match event {
                ControllerEvent::RegistrationRejected { .. } => {}
                ControllerEvent::AwaitingLogs { .. } | ControllerEvent::LogsCompared { .. } => {
                    tracing::info!(target: TARGET, "{event}")
                }
                ControllerEvent::ElectedWithoutLogs { .. } => tracing::warn!(target: TARGET, "{event}"),
                ControllerEvent::EarlyFailover {
                    symptom: Symptom::Disconnected,
                    ..
                } => tracing::info!(target: TARGET, "{event}"),
                ControllerEvent::EarlyFailover { .. } => {
                    tracing::warn!(target: TARGET, "{event}");
                    self.self_healing_actions.add(1);
                }
            }
        }
    }

    /// Logs Kafka's line if the records of a periodic task fence a broker.
    pub(crate) fn log_session_timeout(records: &[MetadataRecord]) {
        if let Some(MetadataRecord::BrokerRegistrationChange(change)) = records.last() {
            tracing::info!(
                target: TARGET,
                "Fencing broker {} at epoch {} because its session has expired. Changing {} partition(s).",
                change.broker_id,
                change.broker_epoch,
                records.len() - 1
            );
        }
    }
}

const TARGET: &str = "org.apache.kafka.controller.ReplicationControlManager";
