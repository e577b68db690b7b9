//! Builders of the records in the metadata log.

use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::{ConfigRecord, PartitionChangeRecord, PartitionRecord, TopicRecord};
use klamm_types::Uuid;

pub fn topic(name: &str, topic_id: Uuid) -> MetadataRecord {
    MetadataRecord::Topic(TopicRecord {
        name: name.to_owned(),
        topic_id,
        ..Default::default()
    })
}

/// Builds a partition whose only replica is on broker 1.
pub fn unreplicated_partition(topic_id: Uuid, partition_id: i32) -> MetadataRecord {
    MetadataRecord::Partition(PartitionRecord {
        partition_id,
        topic_id,
        replicas: vec![1],
        isr: vec![1],
        leader: 1,
        ..Default::default()
    })
}

/// Builds the record that sets a partition's leader and ISR. Leader -1 means no leader, and -2 means no change.
pub fn leader_and_isr(topic_id: Uuid, partition_id: i32, leader: i32, isr: &[i32]) -> MetadataRecord {
    MetadataRecord::PartitionChange(PartitionChangeRecord {
        partition_id,
        topic_id,
        leader,
        isr: Some(isr.to_vec()),
        ..Default::default()
    })
}

/// Builds the record that sets a dynamic config, or deletes it if `value` is `None`.
pub fn config(resource_type: i8, resource: &str, key: &str, value: Option<&str>) -> MetadataRecord {
    MetadataRecord::Config(ConfigRecord {
        resource_type,
        resource_name: resource.to_owned(),
        name: key.to_owned(),
        value: value.map(str::to_owned),
        ..Default::default()
    })
}
