//! Builds the topic and partition requests that several test files send.

pub(crate) use klamm_builders::requests::{assigned_topic as assigned, new_topic as topic};
use klamm_protocol::messages::alter_partition_request::{PartitionData, TopicData};
use klamm_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use klamm_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use klamm_protocol::messages::{AlterPartitionReassignmentsRequest, AlterPartitionRequest, CreatePartitionsRequest};
use klamm_types::{ErrorCode, Uuid};

pub(crate) fn configured(name: &str, config: &str, value: Option<&str>) -> CreatableTopic {
    let config = CreatableTopicConfig {
        name: config.to_owned(),
        value: value.map(str::to_owned),
        ..Default::default()
    };
    CreatableTopic {
        configs: vec![config],
        ..topic(name, 1, 1)
    }
}

pub(crate) fn format_result(code: i16, message: &Option<String>) -> String {
    let name = ErrorCode(code).name().unwrap_or_default();
    match message {
        Some(message) => format!("{name}: {message}"),
        None => name.to_owned(),
    }
}

/// Builds a request that expands each topic to its partition count.
pub(crate) fn create_partitions(topics: &[(&str, i32)]) -> CreatePartitionsRequest {
    let topics = topics.iter().map(|(name, count)| CreatePartitionsTopic {
        name: (*name).to_owned(),
        count: *count,
        assignments: None,
        ..Default::default()
    });
    CreatePartitionsRequest {
        topics: topics.collect(),
        ..Default::default()
    }
}

pub(crate) fn reassign(name: &str, index: i32, replicas: Option<Vec<i32>>) -> AlterPartitionReassignmentsRequest {
    klamm_builders::requests::reassign(name, index, replicas, 60_000)
}

pub(crate) fn alter_isr(leader: i32, broker_epoch: i64, topic_id: Uuid, data: PartitionData) -> AlterPartitionRequest {
    let topic = TopicData {
        topic_id,
        partitions: vec![data],
        ..Default::default()
    };
    AlterPartitionRequest {
        broker_id: leader,
        broker_epoch,
        topics: vec![topic],
        ..Default::default()
    }
}
