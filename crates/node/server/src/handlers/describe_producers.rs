//! DescribeProducers, version 0: the active idempotent producers of partitions (KIP-664).

use klamm_log::ActiveProducer;
use klamm_protocol::messages::describe_producers_request::DescribeProducersRequest;
use klamm_protocol::messages::describe_producers_response::{
    DescribeProducersResponse, PartitionResponse, ProducerState, TopicResponse,
};
use klamm_replica::PendingWrite;
use klamm_types::{ErrorCode, PartitionId, validate_topic_name};

use crate::authorization::Operation;
use crate::error_code::{Failure, map_partition_error};
use crate::request::keep_first_two;
use crate::session::Session;

type PendingProducers = Result<PendingWrite<Vec<ActiveProducer>>, Failure>;

pub(crate) fn handle(
    session: &Session<'_>,
    mut request: DescribeProducersRequest,
) -> impl Future<Output = DescribeProducersResponse> + use<> {
    let mut is_retained = keep_first_two(request.topics.iter().map(|topic| &topic.name));
    request.topics.retain(|_| is_retained.next() == Some(true));
    let mut topics = Vec::new();
    for mut topic in request.topics {
        let mut is_retained = keep_first_two(topic.partition_indexes.iter());
        topic.partition_indexes.retain(|_| is_retained.next() == Some(true));
        let start = |index: &i32| (*index, look_up(session, &topic.name, PartitionId(*index)));
        let partitions: Vec<_> = topic.partition_indexes.iter().map(start).collect();
        topics.push((topic.name, partitions));
    }
    async move {
        let mut response = DescribeProducersResponse::default();
        for (name, pending) in topics {
            let mut partitions = Vec::with_capacity(pending.len());
            for (index, producers) in pending {
                partitions.push(describe(index, producers).await);
            }
            response.topics.push(TopicResponse {
                name,
                partitions,
                ..Default::default()
            });
        }
        response
    }
}

async fn describe(partition_index: i32, producers: PendingProducers) -> PartitionResponse {
    let producers = match producers {
        Ok(pending) => pending.result().await.map_err(|error| map_partition_error(&error)),
        Err(failure) => Err(failure),
    };
    match producers {
        Ok(producers) => PartitionResponse {
            partition_index,
            active_producers: producers.iter().map(to_producer_state).collect(),
            ..Default::default()
        },
        Err(failure) => PartitionResponse {
            partition_index,
            error_code: failure.code.0,
            error_message: failure.message,
            ..Default::default()
        },
    }
}

fn look_up(session: &Session<'_>, topic: &str, partition: PartitionId) -> PendingProducers {
    if let Err(invalid) = validate_topic_name(topic) {
        return Err(Failure::new(ErrorCode::INVALID_TOPIC_EXCEPTION, invalid.to_string()));
    }
    // Kafka sends a message for an unknown topic, but not for an unknown partition.
    if let Err(error) = session.metadata().topic(topic, Operation::Read) {
        let mut failure = Failure::bare(error);
        if error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION {
            failure.message = Some("This server does not host this topic-partition.".to_owned());
        }
        return Err(failure);
    }
    let replica = session.topic(topic, Operation::Read)?.partition(partition)?;
    Ok(replica.active_producers())
}

fn to_producer_state(producer: &ActiveProducer) -> ProducerState {
    ProducerState {
        producer_id: producer.producer_id.0,
        producer_epoch: i32::from(producer.producer_epoch.0),
        last_sequence: producer.last_sequence.0,
        last_timestamp: producer.last_timestamp.0,
        coordinator_epoch: producer.coordinator_epoch,
        current_txn_start_offset: producer.current_txn_start_offset.map_or(-1, |offset| offset.0),
        ..Default::default()
    }
}
