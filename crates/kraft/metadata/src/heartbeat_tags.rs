//! The tagged fields (KIP-482) that Klamm brokers add to BrokerHeartbeat. Apache Kafka ignores them.

/// An empty field by which a broker requests that automatic leader rebalancing skips it.
pub const STAY_DEMOTED_TAG: u32 = 0x4b54;

/// An empty field by which a broker requests to be fenced even though its unreplicated partitions then go offline.
pub const FORCE_FENCING_TAG: u32 = 0x4b55;

/// An empty field by which a broker requests the controller's `broker.session.timeout.ms`. The response has it as an INT64.
pub const SESSION_TIMEOUT_TAG: u32 = 0x4b56;
