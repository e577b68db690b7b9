//! The tagged fields (KIP-482) that Klamm brokers add to BrokerHeartbeat. Apache Kafka ignores them.

/// An empty field by which a broker requests that automatic leader rebalancing skips it.
pub const STAY_DEMOTED_TAG: u32 = 0x4b54;

/// An empty field by which a broker requests to be fenced even though its unreplicated partitions then go offline.
pub const FORCE_FENCING_TAG: u32 = 0x4b55;
