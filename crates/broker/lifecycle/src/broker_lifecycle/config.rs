//! The configuration of the broker lifecycle.

use std::sync::Arc;
use std::time::Duration;

use klamm_types::{BrokerEpoch, NodeId, Uuid};

use crate::LogMailbox;
use crate::broker_session::BrokerSession;

/// The broker's registration data and its lifecycle timeouts.
#[derive(Clone, Debug)]
pub struct BrokerLifecycleConfig {
    pub node_id: NodeId,
    pub cluster_id: String,
    /// Identifies this run of the broker process.
    pub incarnation_id: Uuid,
    /// The advertised listeners, in configuration order.
    pub listeners: Vec<AdvertisedListener>,
    /// `broker.rack`
    pub rack: Option<String>,
    /// The directory IDs of the log directories in `log.dirs`.
    pub directories: Vec<Uuid>,
    /// The epoch from the clean shutdown file; `None` after an unclean shutdown (KIP-966).
    pub previous_epoch: Option<BrokerEpoch>,
    /// `broker.heartbeat.interval.ms`
    pub heartbeat_interval: Duration,
    /// `initial.broker.registration.timeout.ms`
    pub registration_timeout: Duration,
    /// `log.dir.failure.timeout.ms`
    pub directory_failure_timeout: Duration,
    /// The broker's view of its session, which heartbeats renew.
    pub session: BrokerSession,
    pub log_mailbox: Arc<LogMailbox>,
}

/// A listener's name, protocol and advertised address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdvertisedListener {
    pub name: String,
    pub host: String,
    pub port: u16,
    /// Kafka's id of the protocol: 0 PLAINTEXT, 1 SSL, 2 SASL_PLAINTEXT, 3 SASL_SSL.
    pub security_protocol: i16,
}
