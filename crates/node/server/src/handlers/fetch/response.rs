//! Builds the Fetch response, omitting partitions that are unchanged within the session.

use std::sync::Arc;

use klamm_log::FileRegion;
use klamm_protocol::messages::fetch_response::{
    AbortedTransaction, EpochEndOffset, FetchResponse, FetchableTopicResponse, NodeEndpoint, PartitionData,
};
use klamm_protocol::{EncodeError, Records};
use klamm_replica::{Partition, Read};
use klamm_types::{ErrorCode, PartitionId, Uuid};

use crate::authorization::Operation;
use crate::broker::Broker;
use crate::error_code::Failure;
use crate::fetch_session::{FetchContext, PartitionRequest, ReportedState, Subscription, TopicRef};
use crate::handlers::current_leader::{CurrentLeader, report_leader};
use crate::request::{RecordsSlot, ReplyTo, ResponseBuffer};
use crate::session::Session;

/// The results of a fetch, ready to be encoded.
pub(super) struct FetchResults {
    pub(super) context: FetchContext,
    pub(super) fetched: Vec<PartitionResult>,
    /// Whether this is a follower fetch.
    pub(super) is_follower: bool,
    /// Whether the reader is in another rack, or `None` if either rack is unknown.
    pub(super) crosses_racks: Option<bool>,
    /// The quota throttle time. A throttled fetch has read nothing.
    pub(super) throttle_ms: i32,
}

/// One partition of a fetch.
#[derive(Debug)]
pub(super) struct PartitionResult {
    pub(super) request: PartitionRequest,
    /// The local partition, or `None` if this broker cannot read the partition.
    pub(super) partition: Option<Arc<Partition>>,
    pub(super) read: Result<Read, Failure>,
    /// The subscription to the partition's next change. It is present if this result brings the client up to date, so that
    /// the session can treat the partition as idle.
    pub(super) subscription: Option<Subscription>,
}

impl PartitionResult {
    pub(super) fn region(&self) -> Option<&FileRegion> {
        self.read.as_ref().ok().and_then(|read| read.region.as_ref())
    }

    /// Returns whether the records can be sent without waiting for the disk.
    pub(super) fn is_cached(&self) -> bool {
        self.region().is_none_or(FileRegion::is_ready)
    }

    /// Returns whether the partition does not exist in the cluster.
    pub(super) fn is_unknown(&self) -> bool {
        self.read.as_ref().is_err_and(|failure| is_unknown(failure.code))
    }

    /// Returns whether this result should complete the fetch immediately, even without records.
    pub(super) fn is_urgent(&self) -> bool {
        match &self.read {
            Ok(read) => read.preferred_replica.is_some() || read.diverging.is_some(),
            Err(_) => !self.is_unknown(),
        }
    }

    fn reported(&self) -> ReportedState {
        match &self.read {
            Ok(read) => ReportedState {
                high_watermark: read.high_watermark.0,
                log_start_offset: read.log_start_offset.0,
                has_records: read.region.is_some(),
                is_error: false,
                has_redirect_or_divergence: read.diverging.is_some() || read.preferred_replica.is_some(),
            },
            Err(_) => ReportedState {
                high_watermark: -1,
                log_start_offset: -1,
                has_records: false,
                is_error: true,
                has_redirect_or_divergence: false,
            },
        }
    }
}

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

fn record_bytes(fetched: &[PartitionResult]) -> f64 {
    let regions = fetched.iter().filter_map(PartitionResult::region);
    regions.map(|region| f64::from(region.len)).sum()
}

/// Encodes the results that are new to the client.
pub(super) fn respond(
    session: &Session<'_>,
    results: FetchResults,
    out: &mut ResponseBuffer,
) -> Result<(), EncodeError> {
    let Session { broker, call } = session;
    let FetchResults {
        context,
        mut fetched,
        is_follower,
        crosses_racks,
        mut throttle_ms,
    } = results;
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
    let mut slots = Vec::with_capacity(fetched.iter().filter_map(PartitionResult::region).count());
    for one in fetched {
        (broker.metrics.topics).count_fetch(one.partition.as_deref(), one.read.as_ref().err());
        if let (Some(partition), Some(region)) = (&one.partition, one.region())
            && !is_inspection
        {
            session.record_bytes_out(partition, u64::from(region.len), is_follower);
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
    fetched: &mut Vec<PartitionResult>,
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
                fetched.retain_mut(|one| session.record_result(&one.request, one.reported(), one.subscription.take()));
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
    fetched: PartitionResult,
    slots: &mut Vec<RecordsSlot>,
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

pub(super) fn is_unknown(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID
    )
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
