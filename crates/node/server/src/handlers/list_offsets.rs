//! ListOffsets, versions 1 to 11.
//!
//! Version 4 adds leader epochs. Up to version 4, OFFSET_NOT_AVAILABLE is reported as LEADER_NOT_AVAILABLE. Later versions
//! add special timestamps: version 7 the maximum timestamp (-3), version 8 the earliest local offset (-4), version 9 the
//! latest tiered offset (-5), and version 11 the earliest offset pending upload (-6). Version 10 adds a timeout for
//! searches of remote storage. Unlike in Kafka, the search for the maximum timestamp also covers remote storage.
//!
//! Every replica ID needs only Describe on the topic, as in Kafka 4.4. Requiring ClusterAction for IDs other than -1 would break
//! the consumer of kafka-python 3.0.0 to 3.0.11, which sends 0, and `klamm mirror promote`, which sends -2 to its source.
//!
//! A tool can request a summary of the log in a tagged field, to compare the replicas of a leaderless partition.
//!
//! Timestamp lookups must read and decompress batches, so they do not run on a network thread.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_client::WaitTime;
use klamm_io::time;
use klamm_log::ListedOffset;
use klamm_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest};
use klamm_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use klamm_protocol::private_tags::{COMPACTED_TAG, LOG_SUMMARY_TAG, WAIT_TIMES_TAG};
use klamm_protocol::{Encoder, UnknownTaggedFields};
use klamm_replica::{Arrivals, Isolation, OffsetQuery, Partition, PartitionError, ReadFrom, TieredReplica};
use klamm_types::{ErrorCode, LeaderEpoch, Offset, PartitionId, Timestamp};

use crate::authorization::Operation;
use crate::error_code::map_partition_error;
use crate::request::{HandlerOutcome, RequestError, ResponseBuffer};
use crate::session::Session;

pub(crate) fn handle(
    session: &Session<'_>,
    body: &[u8],
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let Session { broker, call } = *session;
    let request: ListOffsetsRequest = call.decode(body)?;
    let mut requested = request.topics.iter().flat_map(|topic| &topic.partitions);
    if !requested.any(|partition| reads_records(partition.timestamp) || requested_offsets(partition).is_some()) {
        out.reply(call.to, &list(session, &request).0)?;
        return Ok(HandlerOutcome::Done);
    }
    let to = call.to;
    let broker = broker.clone();
    let call = call.to_owned();
    Ok(HandlerOutcome::defer(to, async move {
        let io = broker.io.clone();
        let version = call.as_call().version;
        let timeout = match u64::try_from(request.timeout_ms) {
            Ok(timeout_ms @ 1..) => Duration::from_millis(timeout_ms),
            _ => broker.resources.remote_list_offsets_timeout(),
        };
        let deadline = io.clock.monotonic().plus(timeout);
        let expired = broker.metrics.expired_remote_lookups.clone();
        let list = move || list(&Session::new(&broker, call.as_call()), &request);
        let (mut response, searches) = io.disk_threads.search(list).await;
        let remaining = deadline.since(io.clock.monotonic());
        for ((topic, partition), found) in join_all(searches.into_iter().map(|search| search.run(remaining))).await {
            expired.add(matches!(found, Err(ErrorCode::REQUEST_TIMED_OUT)).into());
            let result = &mut response.topics[topic].partitions[partition];
            *result = respond(result.partition_index, version, found);
        }
        Ok(response)
    }))
}

/// The indexes of a topic and of one of its partitions in the response.
type ResponseSlot = (usize, usize);

/// A timestamp lookup that has searched the local segments and may have to search remote storage.
struct RemoteSearch {
    slot: ResponseSlot,
    replica: TieredReplica,
    query: OffsetQuery,
    isolation: Isolation,
    local: Option<ListedOffset>,
}

impl RemoteSearch {
    async fn run(self, timeout: Duration) -> (ResponseSlot, Result<Option<ListedOffset>, ErrorCode>) {
        let search = self.replica.search_remote(self.query, self.isolation, self.local);
        let found = match time::timeout(timeout, search).await {
            Ok(found) => found.map_err(|error| map_partition_error(&error).code),
            Err(_) => Err(ErrorCode::REQUEST_TIMED_OUT),
        };
        (self.slot, found)
    }
}

/// Returns whether the query may have to read and decompress a batch.
fn reads_records(timestamp: i64) -> bool {
    timestamp >= 0 || timestamp == MAX_TIMESTAMP
}

fn list(session: &Session<'_>, request: &ListOffsetsRequest) -> (ListOffsetsResponse, Vec<RemoteSearch>) {
    let version = session.call.version;
    let isolation = match (request.replica_id, request.isolation_level) {
        (CONSUMER, 1) => Isolation::ReadCommitted,
        (CONSUMER, _) => Isolation::ReadUncommitted,
        _ => Isolation::Replica,
    };
    let from = if request.replica_id == DEBUGGER {
        ReadFrom::AnyReplica
    } else {
        ReadFrom::Leader
    };
    let duplicates = duplicates(request);
    let mut response = ListOffsetsResponse::default();
    let mut reported = BTreeSet::new();
    let mut searches = Vec::new();
    for (topic_index, topic) in request.topics.iter().enumerate() {
        let to_result = |(index, partition): (usize, &ListOffsetsPartition)| {
            let key = (topic.name.as_str(), partition.partition_index);
            let found = if duplicates.contains(&key) {
                Err(ErrorCode::INVALID_REQUEST)
            } else {
                look_up(session, &topic.name, partition, from, isolation)
            };
            let mut unknown_tagged_fields = UnknownTaggedFields::new();
            let found = found.map(|(replica, query, local)| {
                unknown_tagged_fields = requested_summary(partition, &replica.0);
                if let Some(offsets) = requested_offsets(partition) {
                    let waits = encode_wait_times(offsets, &replica.0, session.broker.io.clock.wall());
                    unknown_tagged_fields.push((WAIT_TIMES_TAG, waits.into()));
                }
                if has_field(partition, COMPACTED_TAG) && replica.0.was_compacted() {
                    unknown_tagged_fields.push((COMPACTED_TAG, Default::default()));
                }
                if reads_records(partition.timestamp) && replica.has_remote_records() {
                    searches.push(RemoteSearch {
                        slot: (topic_index, index),
                        replica,
                        query,
                        isolation,
                        local,
                    });
                }
                local
            });
            ListOffsetsPartitionResponse {
                unknown_tagged_fields,
                ..respond(partition.partition_index, version, found)
            }
        };
        response.topics.push(ListOffsetsTopicResponse {
            name: topic.name.clone(),
            // A duplicated partition gets a single error.
            partitions: topic
                .partitions
                .iter()
                .filter(|partition| duplicates.is_empty() || reported.insert((&topic.name, partition.partition_index)))
                .enumerate()
                .map(to_result)
                .collect(),
            ..Default::default()
        });
    }
    (response, searches)
}

/// Returns the offsets whose wait time a query for consumer lag requests.
fn requested_offsets(requested: &ListOffsetsPartition) -> Option<&[[u8; 8]]> {
    let (_, bytes) = requested
        .unknown_tagged_fields
        .iter()
        .find(|(tag, _)| *tag == WAIT_TIMES_TAG)?;
    Some(bytes.as_chunks().0)
}

fn encode_wait_times(offsets: &[[u8; 8]], replica: &Partition, now: Timestamp) -> Vec<u8> {
    let waits = offsets
        .iter()
        .take(WAIT_TIMES_MAX)
        .map(|offset| Arrivals(replica).wait_time(Offset(i64::from_be_bytes(*offset)), now));
    waits
        .flat_map(|wait| {
            WaitTime {
                ms: wait.ms,
                is_lower_limit: wait.is_lower_limit,
            }
            .encode()
        })
        .collect()
}

/// The maximum number of offsets per partition that get a wait time. Each can cost a read.
const WAIT_TIMES_MAX: usize = 20_000;

fn has_field(requested: &ListOffsetsPartition, wanted: u32) -> bool {
    requested.unknown_tagged_fields.iter().any(|(tag, _)| *tag == wanted)
}

fn requested_summary(requested: &ListOffsetsPartition, replica: &Partition) -> UnknownTaggedFields {
    if has_field(requested, LOG_SUMMARY_TAG)
        && let Some(summary) = replica.summarize_log(LeaderEpoch(requested.current_leader_epoch))
    {
        let mut field = Encoder::new();
        summary.encode(&mut field);
        return vec![(LOG_SUMMARY_TAG, field.into_vec().into())];
    }
    UnknownTaggedFields::new()
}

fn duplicates(request: &ListOffsetsRequest) -> BTreeSet<(&str, i32)> {
    let mut seen = BTreeSet::new();
    let keys = request.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|partition| (topic.name.as_str(), partition.partition_index))
    });
    keys.filter(|key| !seen.insert(*key)).collect()
}

fn look_up(
    session: &Session<'_>,
    topic: &str,
    partition: &ListOffsetsPartition,
    from: ReadFrom,
    isolation: Isolation,
) -> Result<(TieredReplica, OffsetQuery, Option<ListedOffset>), ErrorCode> {
    let version = session.call.version;
    let topic = session.topic(topic, Operation::Describe)?;
    let query = query(partition.timestamp, version)?;
    let replica = topic.partition(PartitionId(partition.partition_index))?;
    let leader_epoch = LeaderEpoch(partition.current_leader_epoch);
    let found = replica.list_offset_from(from, query, isolation, leader_epoch);
    // Retention may delete a segment during the lookup.
    if let Err(PartitionError::Log(error)) = &found
        && !error.is_missing_file()
    {
        session.broker.resources.report_log_error(&replica, error);
    }
    let found = found.map(|found| (TieredReplica(replica), query, found));
    found.map_err(|e| match map_partition_error(&e).code {
        ErrorCode::OFFSET_NOT_AVAILABLE if version < 5 => ErrorCode::LEADER_NOT_AVAILABLE,
        code => code,
    })
}

/// Converts a timestamp or sentinel value to a query, if this version supports it.
fn query(timestamp: i64, version: i16) -> Result<OffsetQuery, ErrorCode> {
    let since = |first: i16, query| {
        if version >= first {
            Ok(query)
        } else {
            Err(ErrorCode::UNSUPPORTED_VERSION)
        }
    };
    match timestamp {
        -1 => Ok(OffsetQuery::Latest),
        -2 => Ok(OffsetQuery::Earliest),
        MAX_TIMESTAMP => since(7, OffsetQuery::MaxTimestamp),
        -4 => since(8, OffsetQuery::EarliestLocal),
        -5 => since(9, OffsetQuery::LatestTiered),
        -6 => since(11, OffsetQuery::EarliestPendingUpload),
        ..=-7 => Err(ErrorCode::UNSUPPORTED_VERSION),
        0.. => Ok(OffsetQuery::At(Timestamp(timestamp))),
    }
}

fn respond(index: i32, version: i16, found: Result<Option<ListedOffset>, ErrorCode>) -> ListOffsetsPartitionResponse {
    let unknown = ListOffsetsPartitionResponse {
        partition_index: index,
        timestamp: -1,
        offset: -1,
        ..Default::default()
    };
    match found {
        Ok(None) => unknown,
        Err(error) => ListOffsetsPartitionResponse {
            error_code: error.0,
            ..unknown
        },
        Ok(Some(found)) => ListOffsetsPartitionResponse {
            timestamp: found.timestamp.0,
            offset: found.offset.0,
            leader_epoch: found.leader_epoch.filter(|_| version >= 4).map_or(-1, |epoch| epoch.0),
            ..unknown
        },
    }
}

/// The sentinel timestamp that requests the record with the highest timestamp.
const MAX_TIMESTAMP: i64 = -3;
/// The `replica_id` of clients that are not brokers.
const CONSUMER: i32 = -1;
/// The `replica_id` of tools that compare replicas. Followers also respond to requests with this ID.
const DEBUGGER: i32 = -2;
