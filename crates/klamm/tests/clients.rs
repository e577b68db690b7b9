//! Clients, and the input that tests give to clients and tools.

use klamm_client::{Client, ClientConfig, Endpoint, EndpointKind, ProducerConfig, ProducerRecord};
use klamm_io::Io;

pub(crate) fn broker_client(io: Io, host: &str, port: u16) -> Client {
    let config = ClientConfig::new(vec![Endpoint::new(host, port)], EndpointKind::Brokers);
    Client::new(io, config)
}

pub(crate) fn transactional_config(id: &str) -> ProducerConfig {
    ProducerConfig {
        transactional_id: Some(id.to_owned()),
        ..ProducerConfig::default()
    }
}

/// Returns a record without a key. If `partition` is `None`, the producer chooses one.
pub(crate) fn keyless_record(topic: &str, partition: Option<i32>, value: Option<Vec<u8>>) -> ProducerRecord {
    ProducerRecord {
        topic: topic.to_owned(),
        partition,
        value: value.map(Into::into),
        ..ProducerRecord::default()
    }
}

/// Returns the content of a reassignment file for partition 0 of a topic.
pub(crate) fn reassignment_json(topic: &str, replicas: &[i32]) -> String {
    serde_json::json!({"partitions": [{"topic": topic, "partition": 0, "replicas": replicas}]}).to_string()
}
