//! The tagged fields (KIP-482) that Klamm brokers add to BrokerHeartbeat. Apache Kafka ignores them.

/// An empty field by which a broker requests that automatic leader rebalancing skips it.
pub const STAY_DEMOTED_TAG: u32 = 0x4b54;
