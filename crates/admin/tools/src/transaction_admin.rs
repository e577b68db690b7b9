//! Admin requests for `kafka-transactions`. Errors carry the messages of Kafka's admin client, which the tool prints.

use std::collections::BTreeMap;

use klamm_client::{Admin, ClientError, ClusterNode, CoordinatorKey, LeaderCache, Target};
use klamm_protocol::messages::describe_producers_request::{DescribeProducersRequest, TopicRequest};
use klamm_protocol::messages::describe_producers_response::ProducerState;
use klamm_protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use klamm_protocol::messages::describe_transactions_response::{DescribeTransactionsResponse, TransactionState};
use klamm_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use klamm_protocol::messages::init_producer_id_response::InitProducerIdResponse;
use klamm_protocol::messages::list_transactions_request::ListTransactionsRequest;
use klamm_protocol::messages::list_transactions_response::{
    ListTransactionsResponse, TransactionState as ListedTransaction,
};
use klamm_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use klamm_types::{ErrorCode, TopicPartition};

use crate::java;

/// An open transaction in one partition, to be aborted without its coordinator.
#[derive(Clone, Debug)]
pub(crate) struct OpenTransaction {
    pub partition: TopicPartition,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub coordinator_epoch: i32,
}

impl std::fmt::Display for OpenTransaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "AbortTransactionSpec(topicPartition={}, producerId={}, producerEpoch={}, coordinatorEpoch={})",
            self.partition, self.producer_id, self.producer_epoch, self.coordinator_epoch
        )
    }
}

/// Lists the transactional IDs that each broker coordinates.
pub(crate) async fn list_transactions(
    admin: &Admin,
    request: &ListTransactionsRequest,
) -> Result<Vec<(i32, Vec<ListedTransaction>)>, ClientError> {
    let mut listed = Vec::new();
    let nodes = admin.client.nodes().await;
    for node in nodes.map_err(|error| error.with_call_name("listTransactions(api=METADATA)"))? {
        let code = |r: &ListTransactionsResponse| match ErrorCode(r.error_code) {
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            _ => ErrorCode::NONE,
        };
        let call = "listTransactions(api=LIST_TRANSACTIONS)";
        let response = admin.call(call, Target::Node(node.id), request, code).await?;
        let reason = match ErrorCode(response.error_code) {
            ErrorCode::COORDINATOR_NOT_AVAILABLE => "because the coordinator is shutting down",
            _ => "with an unexpected exception",
        };
        let message = format!("ListTransactions request sent to broker {} failed {reason}", node.id);
        ClientError::check(response.error_code, Some(&message))?;
        listed.push((node.id, response.transaction_states));
    }
    java::sort_in_hash_order(&mut listed, 16, |(node, _)| *node);
    Ok(listed)
}

/// Describes the transaction of a transactional ID. Returns the description and the ID's coordinator.
pub(crate) async fn describe_transaction(
    admin: &Admin,
    id: &str,
) -> Result<(ClusterNode, TransactionState), ClientError> {
    let key = CoordinatorKey::TransactionalId(id);
    let lookup_error = |error: ClientError| error.with_call_name("describeTransactions(api=FIND_COORDINATOR)");
    let coordinator = admin.client.coordinator(key).await.map_err(lookup_error)?;
    let request = DescribeTransactionsRequest {
        transactional_ids: vec![id.to_owned()],
        ..Default::default()
    };
    let code = |r: &DescribeTransactionsResponse| {
        let state = r.transaction_states.first();
        state.map_or(ErrorCode::NONE, |state| {
            retriable_coordinator_error(ErrorCode(state.error_code))
        })
    };
    let response = admin.client.send_to_coordinator(key, &request, code).await;
    let response = response.map_err(|error| error.with_call_name("describeTransactions(api=DESCRIBE_TRANSACTIONS)"))?;
    let state = response.transaction_states.into_iter().next();
    let state = state.ok_or(ClientError::Closed)?;
    let reason = match ErrorCode(state.error_code) {
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED => "failed due to authorization failure",
        ErrorCode::TRANSACTIONAL_ID_NOT_FOUND => "failed because the ID could not be found",
        _ => "failed due to unexpected error",
    };
    let message = format!("DescribeTransactions request for transactionalId `{id}` {reason}");
    ClientError::check(state.error_code, Some(&message))?;
    Ok((coordinator, state))
}

/// Bumps the epoch of a transactional ID, which aborts its transaction and fences its producer.
pub(crate) async fn fence_producer(admin: &Admin, id: &str) -> Result<(), ClientError> {
    let timeout = admin.client.config().connection.request_timeout;
    let request = InitProducerIdRequest {
        transactional_id: Some(id.to_owned()),
        transaction_timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
        ..Default::default()
    };
    let code = |r: &InitProducerIdResponse| retriable_coordinator_error(ErrorCode(r.error_code));
    let sent = admin
        .client
        .send_to_coordinator(CoordinatorKey::TransactionalId(id), &request, code);
    let response = sent
        .await
        .map_err(|error| error.with_call_name("fenceProducer(api=FIND_COORDINATOR)"))?;
    let reason = match ErrorCode(response.error_code) {
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED => "cluster authorization failure",
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED => "transactional ID authorization failure",
        _ => "unexpected error",
    };
    let message = format!("InitProducerId request for transactionalId `{id}` failed due to {reason}");
    ClientError::check(response.error_code, Some(&message))
}

/// Returns the producer state of partitions, from their leaders or from the replicas on `broker`.
pub(crate) async fn describe_producers(
    admin: &Admin,
    partitions: &[TopicPartition],
    broker: Option<i32>,
) -> Result<Vec<(TopicPartition, Vec<ProducerState>)>, ClientError> {
    let mut retry = admin.client.retry();
    loop {
        let error = match describe_producers_once(admin, partitions, broker).await {
            Ok(mut described) => {
                java::sort_in_hash_order(&mut described, partitions.len(), |(tp, _)| java::hash_partition(tp));
                return Ok(described);
            }
            // Do not look for the leader if a specific broker was requested.
            Err(error) if broker.is_some() && error.code() == Some(ErrorCode::NOT_LEADER_OR_FOLLOWER) => {
                return Err(error);
            }
            Err(error) => error,
        };
        let api = if broker.is_some() {
            "DESCRIBE_PRODUCERS"
        } else {
            "METADATA"
        };
        let call = format!("describeProducers(api={api})");
        retry
            .backoff_after(error)
            .await
            .map_err(|error| error.with_call_name(&call))?;
    }
}

async fn describe_producers_once(
    admin: &Admin,
    partitions: &[TopicPartition],
    broker: Option<i32>,
) -> Result<Vec<(TopicPartition, Vec<ProducerState>)>, ClientError> {
    let by_node = match broker {
        Some(broker) => BTreeMap::from([(broker, partitions.to_vec())]),
        None => group_by_leader(admin, partitions).await?,
    };
    let mut described = Vec::new();
    for (node, partitions) in by_node {
        let topics = TopicPartition::by_topic(&partitions);
        let topics = topics.into_iter().map(|(topic, partition_indexes)| TopicRequest {
            name: topic.to_string(),
            partition_indexes,
            ..Default::default()
        });
        let request = DescribeProducersRequest {
            topics: topics.collect(),
            ..Default::default()
        };
        for topic in admin.client.send_once(Target::Node(node), &request).await?.topics {
            for partition in topic.partitions {
                let tp = TopicPartition::new(&topic.name, partition.partition_index);
                let message = match ErrorCode(partition.error_code) {
                    ErrorCode::NOT_LEADER_OR_FOLLOWER => {
                        format!("Failed to describe active producers for partition {tp} on brokerId {node}")
                    }
                    ErrorCode::TOPIC_AUTHORIZATION_FAILED => format!(
                        "Failed to describe active producers for partition {tp} due to authorization failure on \
                         topic `{}`",
                        tp.topic
                    ),
                    _ => format!("Failed to describe active producers for partition {tp} due to unexpected error"),
                };
                ClientError::check(partition.error_code, Some(&message))?;
                described.push((tp, partition.active_producers));
            }
        }
    }
    Ok(described)
}

/// Sends an abort marker directly to the partition leader, regardless of the coordinator's state.
pub(crate) async fn abort_transaction(admin: &Admin, transaction: &OpenTransaction) -> Result<(), ClientError> {
    let mut retry = admin.client.retry();
    loop {
        let error = match abort_transaction_once(admin, transaction).await {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        let call = "abortTransaction(api=METADATA)";
        retry
            .backoff_after(error)
            .await
            .map_err(|error| error.with_call_name(call))?;
    }
}

async fn abort_transaction_once(admin: &Admin, transaction: &OpenTransaction) -> Result<(), ClientError> {
    let partition = &transaction.partition;
    let leaders = group_by_leader(admin, std::slice::from_ref(partition)).await?;
    let marker = WritableTxnMarker {
        producer_id: transaction.producer_id,
        producer_epoch: transaction.producer_epoch,
        transaction_result: false,
        topics: vec![WritableTxnMarkerTopic {
            name: partition.topic.to_string(),
            partition_indexes: vec![partition.partition.0],
            ..Default::default()
        }],
        coordinator_epoch: transaction.coordinator_epoch,
        ..Default::default()
    };
    let request = WriteTxnMarkersRequest {
        markers: vec![marker],
        ..Default::default()
    };
    for node in leaders.into_keys() {
        let response = admin.client.send_once(Target::Node(node), &request).await?;
        let topics = response.markers.iter().flat_map(|marker| &marker.topics);
        let written = topics.flat_map(|topic| &topic.partitions).next();
        let code = ErrorCode(written.ok_or(ClientError::Closed)?.error_code);
        let reason = match code {
            ErrorCode::CLUSTER_AUTHORIZATION_FAILED => "due to cluster authorization error".to_owned(),
            ErrorCode::INVALID_PRODUCER_EPOCH => "due an invalid producer epoch".to_owned(),
            ErrorCode::TRANSACTION_COORDINATOR_FENCED => format!(
                "since the provided coordinator epoch {} has been fenced by the active coordinator",
                transaction.coordinator_epoch
            ),
            _ => {
                let error = ClientError::Code { code, message: None };
                format!("due to unexpected error: {}", java::error_message(&error))
            }
        };
        let message = format!("WriteTxnMarkers request with {transaction} failed {reason}");
        ClientError::check(code.0, Some(&message))?;
    }
    Ok(())
}

/// Groups partitions by leader. A partition without a leader is an error, so that the caller can retry.
async fn group_by_leader(
    admin: &Admin,
    partitions: &[TopicPartition],
) -> Result<BTreeMap<i32, Vec<TopicPartition>>, ClientError> {
    let mut names: Vec<String> = partitions.iter().map(|tp| tp.topic.to_string()).collect();
    names.sort();
    names.dedup();
    let mut leaders = LeaderCache::default();
    leaders.update(&admin.client.metadata(Some(&names)).await?);
    let mut by_leader: BTreeMap<i32, Vec<TopicPartition>> = BTreeMap::new();
    for tp in partitions {
        let error = leaders.topic(&tp.topic).map(|topic| topic.error);
        let error = error.unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        let invalid = || {
            format!(
                "Failed to fetch metadata for partition {tp} due to invalid topic `{}`",
                tp.topic
            )
        };
        let message = (error == ErrorCode::INVALID_TOPIC_EXCEPTION).then(invalid);
        ClientError::check(error.0, message.as_deref())?;
        let leader = leaders.leader(&tp.topic, tp.partition.0);
        let leader = leader.ok_or(ClientError::from_code(ErrorCode::LEADER_NOT_AVAILABLE))?;
        by_leader.entry(leader.node).or_default().push(tp.clone());
    }
    Ok(by_leader)
}

/// Returns `code` if the request should be retried, and `NONE` otherwise. Coordinator errors are retried, and so is the
/// error for a transaction that is about to complete.
fn retriable_coordinator_error(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        | ErrorCode::COORDINATOR_NOT_AVAILABLE
        | ErrorCode::NOT_COORDINATOR
        | ErrorCode::CONCURRENT_TRANSACTIONS => code,
        _ => ErrorCode::NONE,
    }
}
