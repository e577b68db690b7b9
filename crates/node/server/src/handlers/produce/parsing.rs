//! Stage 1 of Produce: decodes a request, authorizes it, and finds its partitions.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use klamm_io::Monotonic;
use klamm_protocol::Decoder;
use klamm_protocol::frame::range_within;
use klamm_protocol::header::decode_request_header;
use klamm_protocol::messages::produce_request::ProduceRequestRef;
use klamm_records::validate::{ValidationError, check_produce};
use klamm_records::{BatchError, BatchHeader};
use klamm_replica::Partition;
use klamm_types::{ErrorCode, PartitionId, ProducerEpoch, ProducerId, Uuid};
use smallvec::SmallVec;

use super::state::{PartitionAppend, PendingProduce, RequestedTopic};
use crate::audit::AUDIT_CLIENT;
use crate::authorization::Operation;
use crate::error_code::Failure;
use crate::internal_topics::AUDIT_TOPIC;
use crate::request::{Client, RequestError, keep_last_records};
use crate::session::{Session, Topic};

/// Parses a request, and applies the checks that do not need the log.
pub(super) fn parse_request(session: &Session<'_>, body: &[u8]) -> Result<PendingProduce, RequestError> {
    let Session { broker, call } = *session;
    let quota_throttle_ms = broker.quotas.charge_produce(call, body.len() as f64);
    let mut parsed = ProduceRequestRef::decode(&mut Decoder::new(body), call.version)?;
    keep_last_records(&mut parsed.topic_data);
    let request_error = check_request(session, &parsed);
    let mut topics = SmallVec::with_capacity(parsed.topic_data.len());
    let partitions = parsed.topic_data.iter().map(|topic| topic.partition_data.len());
    let mut appends = Vec::with_capacity(partitions.sum());
    for topic in &parsed.topic_data {
        topics.push(RequestedTopic {
            name: topic.name.to_owned(),
            id: topic.topic_id,
            partitions_count: topic.partition_data.len(),
        });
        let authorized = authorize_topic(session, topic.name, topic.topic_id);
        for partition in &topic.partition_data {
            let bytes = partition.records.unwrap_or_default();
            let lookup = match request_error {
                Some(code) => Err(Failure::bare(code)),
                None => locate(session, authorized, partition.index),
            };
            let lookup = lookup.and_then(|replica| check_records(call.client, replica, call.version, bytes));
            let records = range_within(body, bytes).unwrap_or_default();
            appends.push(PartitionAppend::new(partition.index, body, records, lookup));
        }
    }
    Ok(PendingProduce {
        broker: broker.clone(),
        body: BytesMut::new(),
        body_bytes: body.len(),
        client: call.client.clone(),
        to: call.to,
        acks: parsed.acks,
        arrived: Monotonic::default(),
        timeout: Duration::from_millis(u64::try_from(parsed.timeout_ms).unwrap_or(0)),
        quota_throttle_ms,
        transactional_id: parsed
            .transactional_id
            .filter(|_| request_error.is_none())
            .map(Arc::from),
        topics,
        appends,
        waiting: None,
        logged: None,
        delay: None,
    })
}

/// Returns whether the request in `frame` names more than [`NAMES_MAX`] topics and partitions.
pub(crate) fn has_many_names(frame: &[u8]) -> bool {
    let mut d = Decoder::new(frame);
    let Ok((api, header)) = decode_request_header(&mut d) else {
        return false;
    };
    let version = header.request_api_version;
    if !api.supports(version) {
        return false;
    }
    let Ok(request) = ProduceRequestRef::decode(&mut d, version) else {
        return false;
    };
    let names = request.topic_data.iter().map(|topic| 1 + topic.partition_data.len());
    names.sum::<usize>() > NAMES_MAX
}

/// Like [`locate`], for a request that was parsed earlier.
pub(super) fn find_partition(
    session: &Session<'_>,
    topic: &RequestedTopic,
    partition: i32,
) -> Result<Arc<Partition>, Failure> {
    locate(session, authorize_topic(session, &topic.name, topic.id), partition)
}

/// Checks that the records are valid for this request version, and records the batch in the client's traits. Returns `partition`.
pub(super) fn check_records(
    client: &Client,
    partition: Arc<Partition>,
    version: i16,
    records: &[u8],
) -> Result<Arc<Partition>, Failure> {
    let batch = check_produce(version, records).map_err(|e| map_validation_error(&e, records))?;
    client.traits.record_batch(&partition, batch.producer_id().0 >= 0);
    Ok(partition)
}

/// Returns the error that rejects the whole request, if there is one. The batch headers determine whether the request is
/// transactional.
fn check_request(session: &Session<'_>, request: &ProduceRequestRef<'_>) -> Option<ErrorCode> {
    let id = request.transactional_id;
    let is_allowed = id.is_some_and(|id| session.transactional_id(id, Operation::Write).is_ok());
    let mut producers = transactional_producers(request);
    if let Some(first) = producers.next() {
        if !is_allowed {
            return Some(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
        }
        if producers.any(|producer| producer != first) {
            return Some(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
        }
    }
    (!(-1..=1).contains(&request.acks)).then_some(ErrorCode::INVALID_REQUIRED_ACKS)
}

/// Returns the producer of each transactional batch.
fn transactional_producers(request: &ProduceRequestRef<'_>) -> impl Iterator<Item = (ProducerId, ProducerEpoch)> {
    let partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    partitions.filter_map(|partition| {
        let header = BatchHeader::parse(partition.records.unwrap_or_default()).ok()??;
        let is_transactional = header.magic() == 2 && header.is_transactional();
        is_transactional.then(|| (header.producer_id(), header.producer_epoch()))
    })
}

/// Authorizes writing to a topic by name or ID. Nodes that write audit events are authorized with ClusterAction.
fn authorize_topic<'t>(session: &'t Session<'_>, name: &'t str, id: Uuid) -> Result<Topic<'t>, ErrorCode> {
    match (session.call.version >= FIRST_VERSION_WITH_IDS, writes_audit(session)) {
        (true, false) => session.topic_with_id(id, Operation::Write),
        (false, false) => session.topic(name, Operation::Write),
        (true, true) => session.replicated_topic_with_id(id),
        (false, true) => session.replicated_topic(name),
    }
}

/// Returns whether the client claims to be a node writing audit events. [`authorize_topic`] verifies the claim.
fn writes_audit(session: &Session<'_>) -> bool {
    session.call.client_id == Some(AUDIT_CLIENT.as_bytes())
}

/// Returns the partition if this broker hosts it and the client may write to it.
fn locate(
    session: &Session<'_>,
    topic: Result<Topic<'_>, ErrorCode>,
    partition: i32,
) -> Result<Arc<Partition>, Failure> {
    let replica = topic?.partition(PartitionId(partition))?;
    let name = &replica.name().topic;
    let is_protected = session.broker.is_internal(name) && session.call.client_id != Some(INTERNAL_TOPICS_CLIENT);
    if is_protected || writes_audit(session) != (&**name == AUDIT_TOPIC) {
        return Err(Failure::new(
            ErrorCode::INVALID_TOPIC_EXCEPTION,
            format!("Cannot append to internal topic {name}"),
        ));
    }
    Ok(replica)
}

/// Maps a validation error. Only an unparsable first batch header gets an error message in the response.
fn map_validation_error(error: &ValidationError, records: &[u8]) -> Failure {
    let mut failure = Failure::from(error);
    if let Err(e @ (BatchError::SizeBelowMinimum { .. } | BatchError::Magic(_))) = BatchHeader::parse(records) {
        failure.message = Some(e.to_string());
    }
    failure
}

/// The maximum number of topics and partitions in a request that is handled on a network thread. A larger request would
/// stall the thread's other connections.
pub(super) const NAMES_MAX: usize = 10_000;

const FIRST_VERSION_WITH_IDS: i16 = 13;

/// The client id with which Kafka's admin tools may write to internal topics.
const INTERNAL_TOPICS_CLIENT: &[u8] = b"__admin_client";
