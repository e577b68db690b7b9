//! Builds the Fetch response, omitting partitions that are unchanged within the session.

use klamm_protocol::messages::fetch_response::{
    AbortedTransaction, EpochEndOffset, FetchResponse, FetchableTopicResponse, NodeEndpoint, PartitionData,
};
use klamm_protocol::{EncodeError, Records};
use klamm_types::{ErrorCode, PartitionId, Uuid};
use smallvec::SmallVec;

use super::partition::{PartitionFetch, is_unknown};
use super::read::Fetch;
use crate::authorization::Operation;
use crate::broker::Broker;
use crate::fetch_session::{FetchContext, TopicRef};
use crate::handlers::current_leader::{CurrentLeader, report_leader};
use crate::request::{RecordsSlot, ReplyTo, ResponseBuffer};
use crate::session::Session;

/// The records of a response, which usually concern few partitions.
type RecordsSlots = SmallVec<RecordsSlot, 4>;

/// Writes a response with only a top-level error.
pub(super) fn respond_error(to: ReplyTo, error: ErrorCode, out: &mut ResponseBuffer) -> Result<(), EncodeError> {
    out.reply(
        to,
        &FetchResponse {
            error_code: error.0,
            ..Default::default()
        },
    )
}

fn record_bytes(fetched: &[PartitionFetch]) -> f64 {
    let regions = fetched.iter().filter_map(PartitionFetch::region);
    regions.map(|region| f64::from(region.len)).sum()
}

/// Encodes the results that are new to the client.
pub(super) fn respond(session: &Session<'_>, mut fetch: Fetch, out: &mut ResponseBuffer) -> Result<(), EncodeError> {
    let Session { broker, call } = session;
    fetch.finish(session);
    let is_follower = fetch.options.is_follower();
    let Fetch {
        context,
        partitions: mut fetched,
        crosses_racks,
        mut throttle_ms,
        ..
    } = fetch;
    let is_inspection = session.is_inspection();
    if !is_follower && !is_inspection && throttle_ms == 0 {
        // Check the quota again, because other clients that share the quota may have used it up since this fetch started.
        throttle_ms = broker.quotas.charge_fetch(*call, record_bytes(&fetched));
    }
    if throttle_ms > 0 {
        fetched.clear();
        out.mute(throttle_ms);
    }
    let mut response = FetchResponse {
        throttle_time_ms: throttle_ms,
        ..Default::default()
    };
    update_session(broker, &context, &mut fetched, &mut response);
    if let Some(crosses_racks) = crosses_racks {
        broker.metrics.rack_bytes[usize::from(is_follower)][usize::from(crosses_racks)]
            .add(record_bytes(&fetched) as u64);
    }
    let mut slots = RecordsSlots::new();
    for one in fetched {
        (broker.metrics.topics).count_fetch(one.partition.as_deref(), one.read.as_ref().err());
        if let Some(partition) = one.partition.as_ref().filter(|_| !is_inspection) {
            session.record_read(
                partition,
                one.region().map_or(0, |region| region.len),
                one.read.is_err(),
                is_follower,
            );
        }
        let topic = one.request.topic.clone();
        let partition = one.request.partition;
        let data = partition_data(session, one, &mut slots, &mut response.node_endpoints);
        debug_assert_eq!(data.partition_index, partition.0);
        push(&mut response, topic, data);
    }
    out.reply_with_regions(call.to, &response, &slots)?;
    if is_follower {
        // Client quotas do not throttle replication.
        out.exempt_from_request_quota();
    }
    Ok(())
}

/// Opens or updates the fetch session, and removes the results that the client already has.
fn update_session(
    broker: &Broker,
    context: &FetchContext,
    fetched: &mut Vec<PartitionFetch>,
    response: &mut FetchResponse,
) {
    match context {
        FetchContext::Sessionless => {}
        // Do not create a session for a throttled fetch. The fetch has read no partitions, so the session would be empty.
        FetchContext::Full { .. } if response.throttle_time_ms > 0 => {}
        FetchContext::Full {
            is_follower,
            uses_topic_ids,
        } => {
            let results = fetched.iter().map(|one| (one.request.clone(), one.reported()));
            let now = broker.io.clock.wall();
            let random = &*broker.io.random;
            response.session_id =
                broker
                    .fetch_sessions
                    .open(now, random, *is_follower, *uses_topic_ids, results.collect());
        }
        FetchContext::Incremental { id, epoch, session } => {
            response.session_id = *id;
            let mut session = session.lock();
            if session.epoch() == *epoch {
                fetched.retain_mut(|one| session.record_result(one.slot, one.reported(), one.subscription.take()));
            } else {
                // A later request of the same session arrived on another connection before this request completed.
                response.error_code = ErrorCode::INVALID_FETCH_SESSION_EPOCH.0;
                fetched.clear();
            }
        }
    }
}

/// Appends a partition in serving order. Consecutive partitions of one topic share an entry.
fn push(response: &mut FetchResponse, topic: TopicRef, data: PartitionData) {
    let (name, id) = match topic {
        TopicRef::Name(name) => (name.to_string(), Uuid::ZERO),
        TopicRef::Id(id) => (String::new(), id),
    };
    match response.responses.last_mut() {
        Some(last) if last.topic == name && last.topic_id == id => last.partitions.push(data),
        _ => response.responses.push(FetchableTopicResponse {
            topic: name,
            topic_id: id,
            partitions: vec![data],
            ..Default::default()
        }),
    }
}

fn partition_data(
    session: &Session<'_>,
    fetched: PartitionFetch,
    slots: &mut RecordsSlots,
    endpoints: &mut Vec<NodeEndpoint>,
) -> PartitionData {
    let index = fetched.request.partition;
    match fetched.read {
        Ok(read) => {
            let records = match read.region {
                None => Records::default(),
                Some(region) => {
                    let len = region.len;
                    let slot = slots.len() as u32;
                    let directory = Some(read.directory_id);
                    slots.push(RecordsSlot { region, directory });
                    Records::External { len, slot }
                }
            };
            let aborted = read.aborted.map(|aborted| {
                let transactions = aborted.iter().map(|txn| AbortedTransaction {
                    producer_id: txn.producer_id.0,
                    first_offset: txn.first_offset.0,
                    ..Default::default()
                });
                transactions.collect()
            });
            PartitionData {
                partition_index: index.0,
                high_watermark: read.high_watermark.0,
                last_stable_offset: read.last_stable_offset.0,
                log_start_offset: read.log_start_offset.0,
                aborted_transactions: aborted,
                diverging_epoch: read
                    .diverging
                    .map_or_else(EpochEndOffset::default, |diverging| EpochEndOffset {
                        epoch: diverging.epoch.0,
                        end_offset: diverging.end_offset.0,
                        ..Default::default()
                    }),
                preferred_read_replica: read.preferred_replica.map_or(-1, |replica| replica.0),
                records: Some(records),
                ..Default::default()
            }
        }
        Err(failure) => {
            let version = session.call.version;
            let mut data = failed(version, index, failure.code);
            if failure.code == ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE {
                // Followers of older Kafka releases take the leader's log start offset from this response.
                data.log_start_offset = failure.log_start_offset.map_or(-1, |start| start.0);
            }
            if version >= FIRST_VERSION_WITH_LEADERS && is_leader_change(failure.code) {
                add_current_leader(session, &fetched.request.topic, &mut data, endpoints);
            }
            data
        }
    }
}

fn failed(version: i16, index: PartitionId, error: ErrorCode) -> PartitionData {
    // Old clients do not know the storage error and would not retry.
    let code = match error {
        ErrorCode::KAFKA_STORAGE_ERROR if version <= 5 => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        error => error,
    };
    // Kafka returns an empty aborted transaction list for an unknown partition, and null for other errors.
    PartitionData {
        partition_index: index.0,
        error_code: code.0,
        high_watermark: -1,
        aborted_transactions: is_unknown(error).then(Vec::new),
        records: Some(Records::default()),
        ..Default::default()
    }
}

fn is_leader_change(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH
    )
}

fn add_current_leader(
    session: &Session<'_>,
    topic: &TopicRef,
    data: &mut PartitionData,
    endpoints: &mut Vec<NodeEndpoint>,
) {
    let index = PartitionId(data.partition_index);
    let Some(leader) = CurrentLeader::find(session, topic, index, Operation::Read) else {
        return;
    };
    report_leader!(leader, data, endpoints, NodeEndpoint);
}

const FIRST_VERSION_WITH_LEADERS: i16 = 16;
