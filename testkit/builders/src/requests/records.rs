//! Requests that write, read and delete records.

use klamm_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};

use super::Topic;

pub fn produce(topic: impl Into<Topic>, index: i32, batch: Vec<u8>, acks: i16, timeout_ms: i32) -> ProduceRequest {
    produce_to_partitions(topic, vec![produce_partition(index, batch)], acks, timeout_ms)
}

pub fn produce_to_partitions(
    topic: impl Into<Topic>,
    partition_data: Vec<PartitionProduceData>,
    acks: i16,
    timeout_ms: i32,
) -> ProduceRequest {
    let topic: Topic = topic.into();
    ProduceRequest {
        acks,
        timeout_ms,
        topic_data: vec![TopicProduceData {
            name: topic.name,
            topic_id: topic.id,
            partition_data,
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub fn produce_partition(index: i32, batch: Vec<u8>) -> PartitionProduceData {
    PartitionProduceData {
        index,
        records: Some(batch.into()),
        ..Default::default()
    }
}

/// Builds a consumer's fetch that has no session and does not wait.
pub fn fetch(topic: impl Into<Topic>, partition: i32, fetch_offset: i64, partition_max_bytes: i32) -> FetchRequest {
    let topic: Topic = topic.into();
    FetchRequest {
        topics: vec![FetchTopic {
            topic: topic.name,
            topic_id: topic.id,
            partitions: vec![FetchPartition {
                partition,
                fetch_offset,
                partition_max_bytes,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub fn list_offsets(topic: &str, partition_index: i32, timestamp: i64) -> ListOffsetsRequest {
    ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: topic.to_owned(),
            partitions: vec![ListOffsetsPartition {
                partition_index,
                timestamp,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub fn delete_records(topic: &str, partition_index: i32, offset: i64, timeout_ms: i32) -> DeleteRecordsRequest {
    DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: topic.to_owned(),
            partitions: vec![DeleteRecordsPartition {
                partition_index,
                offset,
                ..Default::default()
            }],
            ..Default::default()
        }],
        timeout_ms,
        ..Default::default()
    }
}
