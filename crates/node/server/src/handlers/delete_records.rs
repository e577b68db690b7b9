//! DeleteRecords, versions 0 to 2: advances the log start offset of partitions (KIP-107).
//!
//! Responds when every live replica has advanced or the request times out; with one replica, immediately. Unlike in
//! Kafka, an acknowledged deletion survives a crash, because the log start offsets are checkpointed first.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::time;
use klamm_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use klamm_replica::{Events, Partition, Wake};
use klamm_types::{ErrorCode, Offset, PartitionId};

use crate::authorization::Operation;
use crate::broker::Broker;
use crate::error_code::map_partition_error;
use crate::session::Session;

pub(crate) fn handle(
    session: &Session<'_>,
    request: DeleteRecordsRequest,
) -> impl Future<Output = DeleteRecordsResponse> + use<> {
    let locate = |topic: &DeleteRecordsTopic| -> Vec<PartitionLookup> {
        let requested = topic.partitions.iter();
        requested
            .map(|requested| locate(session, &topic.name, requested))
            .collect()
    };
    let lookups: Vec<Vec<PartitionLookup>> = request.topics.iter().map(locate).collect();
    let broker = session.broker.clone();
    async move {
        let deadline = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
        let mut deleted = delete_all(&request, lookups).await;
        checkpoint(&broker, &mut deleted).await;
        let all_moved = async {
            for deleted in deleted.iter().flatten() {
                wait_for_replicas(&broker, deleted).await;
            }
        };
        let _ = time::timeout(deadline, all_moved).await;
        respond(&broker, &request, deleted)
    }
}

type PartitionLookup = Result<Arc<Partition>, ErrorCode>;
/// The partition and the offset before which records are deleted.
type Deletion = Result<(Arc<Partition>, Offset), ErrorCode>;

/// Waits until no live replica has the deleted records, or the partition's leader changes.
async fn wait_for_replicas(broker: &Broker, deleted: &Deletion) {
    let Ok((replica, before)) = deleted else { return };
    let wake = Wake::new();
    let _parked = replica.park(&wake, Events::OF_DELETION);
    while broker.resources.low_watermark(replica).is_ok_and(|low| low < *before) {
        wake.woken().await;
    }
}

fn locate(session: &Session<'_>, topic: &str, requested: &DeleteRecordsPartition) -> PartitionLookup {
    let replica = session.topic(topic, Operation::Delete)?;
    if session.broker.is_internal(topic) {
        return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
    }
    replica.partition(PartitionId(requested.partition_index))
}

async fn delete_all(request: &DeleteRecordsRequest, lookups: Vec<Vec<PartitionLookup>>) -> Vec<Vec<Deletion>> {
    let mut deleted = Vec::with_capacity(lookups.len());
    for (topic, lookups) in request.topics.iter().zip(lookups) {
        let mut partitions = Vec::with_capacity(lookups.len());
        for (requested, replica) in topic.partitions.iter().zip(lookups) {
            partitions.push(delete(replica, requested).await);
        }
        deleted.push(partitions);
    }
    deleted
}

/// Checkpoints the new log start offsets, however long a slow disk takes. A deletion fails if its directory is too full for the
/// checkpoint, because a crash would then restore the deleted records.
async fn checkpoint(broker: &Broker, deleted: &mut [Vec<Deletion>]) {
    let replicas = deleted.iter().flatten().flatten();
    let directories = replicas.map(|(replica, _)| replica.directory_id()).collect();
    let unwritten = broker.resources.checkpoint_log_starts(directories).await;
    for deleted in deleted.iter_mut().flatten() {
        if matches!(deleted, Ok((replica, _)) if unwritten.contains(&replica.directory_id())) {
            *deleted = Err(ErrorCode::KAFKA_STORAGE_ERROR);
        }
    }
}

fn respond(broker: &Broker, request: &DeleteRecordsRequest, deleted: Vec<Vec<Deletion>>) -> DeleteRecordsResponse {
    let topics = request
        .topics
        .iter()
        .zip(deleted)
        .map(|(topic, deleted)| DeleteRecordsTopicResult {
            name: topic.name.clone(),
            partitions: topic
                .partitions
                .iter()
                .zip(deleted)
                .map(|(requested, deleted)| to_partition_result(broker, requested, deleted))
                .collect(),
            ..Default::default()
        });
    DeleteRecordsResponse {
        topics: topics.collect(),
        ..Default::default()
    }
}

fn to_partition_result(
    broker: &Broker,
    requested: &DeleteRecordsPartition,
    deleted: Deletion,
) -> DeleteRecordsPartitionResult {
    let reached = deleted.and_then(|(replica, before)| {
        // The replica goes offline if its checkpoint could not be written.
        if !replica.is_online() {
            return Err(ErrorCode::KAFKA_STORAGE_ERROR);
        }
        let low_watermark = broker
            .resources
            .low_watermark(&replica)
            .map_err(|e| map_partition_error(&e).code)?;
        Ok((low_watermark, low_watermark >= before))
    });
    let (low_watermark, error) = match reached {
        Ok((low_watermark, true)) => (low_watermark, ErrorCode::NONE),
        Ok((low_watermark, false)) => (low_watermark, ErrorCode::REQUEST_TIMED_OUT),
        Err(error) => (Offset::UNKNOWN, error),
    };
    DeleteRecordsPartitionResult {
        partition_index: requested.partition_index,
        low_watermark: low_watermark.0,
        error_code: error.0,
        ..Default::default()
    }
}

async fn delete(replica: PartitionLookup, requested: &DeleteRecordsPartition) -> Deletion {
    let replica = replica?;
    let before = (requested.offset != HIGH_WATERMARK).then_some(Offset(requested.offset));
    let low_watermark = replica
        .delete_records(before)
        .result()
        .await
        .map_err(|e| map_partition_error(&e).code)?;
    Ok((replica, low_watermark))
}

/// The offset that requests deletion up to the partition's high watermark.
const HIGH_WATERMARK: i64 = -1;
