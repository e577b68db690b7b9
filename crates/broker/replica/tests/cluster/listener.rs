//! A minimal broker listener for followers: ApiVersions, Fetch and the offset queries. Its fetch sessions behave like Kafka's:
//! a partition's offsets are sent only once, whether or not the follower could apply them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::sim::serve_frames;
use klamm_io::{Io, time};
use klamm_protocol::header::{decode_request_header, encode_response_header};
use klamm_protocol::messages::api_versions_response::{ApiVersion, ApiVersionsResponse};
use klamm_protocol::messages::fetch_request::{FetchPartition, FetchRequest};
use klamm_protocol::messages::fetch_response::{EpochEndOffset, FetchResponse, FetchableTopicResponse, PartitionData};
use klamm_protocol::messages::list_offsets_request::ListOffsetsRequest;
use klamm_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use klamm_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderEpochRequest;
use klamm_protocol::messages::offset_for_leader_epoch_response::{
    self, OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};
use klamm_protocol::private_tags::COMPACTED_TAG;
use klamm_protocol::{ApiKey, Decoder, Encoder, Message, Records};
use klamm_replica::{
    Events, Isolation, OffsetQuery, Partition, PartitionError, Read, ReadBudget, ReadFrom, ReadRequest, ReplicaFetch,
    ReplicaManager, Wake,
};
use klamm_types::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Offset, PartitionId, Uuid};
use parking_lot::Mutex;

pub(crate) const PORT: u16 = 9092;

type PartitionKey = (Uuid, i32);

#[derive(Default)]
struct Sessions {
    last_id: i32,
    by_id: BTreeMap<i32, BTreeMap<PartitionKey, CachedPartition>>,
}

#[derive(Default)]
struct CachedPartition {
    requested: FetchPartition,
    /// The high watermark and log start offset last sent.
    last_sent: Option<(i64, i64)>,
}

impl Sessions {
    /// Updates the request's session and returns its ID with all its partitions.
    fn update(&mut self, request: &FetchRequest) -> (i32, Vec<(PartitionKey, FetchPartition)>) {
        let mut id = request.session_id;
        if request.session_epoch <= 0 {
            self.by_id.remove(&id);
            self.last_id += 1;
            id = self.last_id;
        }
        let session = self.by_id.entry(id).or_default();
        for topic in &request.topics {
            for requested in &topic.partitions {
                let cached = session.entry((topic.topic_id, requested.partition)).or_default();
                cached.requested = requested.clone();
            }
        }
        for topic in &request.forgotten_topics_data {
            for index in &topic.partitions {
                session.remove(&(topic.topic_id, *index));
            }
        }
        let all = session
            .iter()
            .map(|(replica, cached)| (*replica, cached.requested.clone()));
        (id, all.collect())
    }

    /// Returns whether an incremental fetch response must include this partition, and records the offsets as sent.
    fn must_respond(&mut self, id: i32, response: &FetchableTopicResponse) -> bool {
        let data = &response.partitions[0];
        let session = self.by_id.entry(id).or_default();
        let Some(cached) = session.get_mut(&(response.topic_id, data.partition_index)) else {
            return false;
        };
        let is_error = data.error_code != 0;
        let offsets = (data.high_watermark, data.log_start_offset);
        let has_changed = cached.last_sent.replace(offsets) != Some(offsets);
        if is_error {
            cached.last_sent = None;
        }
        let has_records = data.records.as_ref().is_some_and(|records| !records.bytes().is_empty());
        has_changed || has_records || is_error || data.diverging_epoch.end_offset >= 0
    }
}

pub(crate) fn serve(io: &Io, manager: &Arc<ReplicaManager>) {
    let manager = manager.clone();
    let sessions = Arc::<Mutex<Sessions>>::default();
    serve_frames(io, PORT, move |frame| {
        let manager = manager.clone();
        let sessions = sessions.clone();
        async move { Some(handle_request(&manager, &sessions, &frame).await) }
    });
}

async fn handle_request(manager: &Arc<ReplicaManager>, sessions: &Mutex<Sessions>, frame: &[u8]) -> Vec<u8> {
    let mut d = Decoder::new(frame);
    let (api, header) = decode_request_header(&mut d).unwrap();
    let version = header.request_api_version;
    let mut e = Encoder::new();
    e.i32(0);
    encode_response_header(&mut e, api, version, header.correlation_id).unwrap();
    match api {
        ApiKey::ApiVersions => api_versions().encode(&mut e, version),
        ApiKey::Fetch => {
            let request = FetchRequest::decode(&mut d, version).unwrap();
            fetch(manager, sessions, request).await.encode(&mut e, version)
        }
        ApiKey::ListOffsets => {
            let request = ListOffsetsRequest::decode(&mut d, version).unwrap();
            list_offsets(manager, &request).encode(&mut e, version)
        }
        ApiKey::OffsetForLeaderEpoch => {
            let request = OffsetForLeaderEpochRequest::decode(&mut d, version).unwrap();
            end_of_epoch(manager, &request).encode(&mut e, version)
        }
        other => panic!("unexpected request from a follower: {other}"),
    }
    .unwrap();
    e.set_i32(0, i32::try_from(e.size() - 4).unwrap());
    e.into_vec()
}

fn api_versions() -> ApiVersionsResponse {
    let offered = [
        ApiKey::ApiVersions,
        ApiKey::Fetch,
        ApiKey::ListOffsets,
        ApiKey::OffsetForLeaderEpoch,
    ]
    .map(|api| {
        let versions = api.advertised_versions(false).unwrap();
        ApiVersion {
            api_key: api as i16,
            min_version: *versions.start(),
            max_version: *versions.end(),
            ..ApiVersion::default()
        }
    });
    ApiVersionsResponse {
        api_keys: offered.to_vec(),
        ..ApiVersionsResponse::default()
    }
}

async fn fetch(manager: &Arc<ReplicaManager>, sessions: &Mutex<Sessions>, request: FetchRequest) -> FetchResponse {
    let (session_id, all) = sessions.lock().update(&request);
    let mut wanted = Vec::new();
    let mut responses = Vec::new();
    let is_consumer = request.replica_state.replica_id < 0;
    for ((topic_id, index), requested) in all {
        let read = ReadRequest {
            offset: Offset(requested.fetch_offset),
            max_bytes: requested.partition_max_bytes as u32,
            min_one_message: true,
            isolation: if is_consumer {
                Isolation::ReadUncommitted
            } else {
                Isolation::Replica
            },
            from: if is_consumer {
                ReadFrom::AnyReplica
            } else {
                ReadFrom::Leader
            },
            leader_epoch: LeaderEpoch(requested.current_leader_epoch),
            last_fetched_epoch: LeaderEpoch(requested.last_fetched_epoch),
        };
        let fetch = ReplicaFetch {
            replica: NodeId(request.replica_state.replica_id),
            broker_epoch: BrokerEpoch(request.replica_state.replica_epoch),
            offset: read.offset,
            start: Offset(requested.log_start_offset),
        };
        let partition = manager.partition_by_id(topic_id, PartitionId(index));
        let partition = partition.ok_or(PartitionError::NotLeader).and_then(|partition| {
            if is_consumer {
                return Ok(partition);
            }
            let noted = manager.isr().fetch_recorder(None)(&partition, fetch, &read);
            noted.map(|_| partition)
        });
        match partition {
            Ok(partition) => wanted.push((partition, read)),
            Err(error) => responses.push(response(topic_id, index, Err(error))),
        }
    }
    let max_wait_ms = if responses.is_empty() { request.max_wait_ms } else { 0 };
    responses.extend(read_all(&wanted, request.max_bytes, max_wait_ms).await);
    let mut sessions = sessions.lock();
    responses.retain(|response| sessions.must_respond(session_id, response));
    FetchResponse {
        session_id,
        responses,
        ..FetchResponse::default()
    }
}

/// Reads all partitions again after each event, until one has records or the time is up.
async fn read_all(
    wanted: &[(Arc<Partition>, ReadRequest)],
    max_bytes: i32,
    max_wait_ms: i32,
) -> Vec<FetchableTopicResponse> {
    let wake = Wake::new();
    let park = |(partition, read): &(Arc<Partition>, ReadRequest)| match read.isolation {
        Isolation::Replica => partition.park(&wake, Events::OF_FOLLOWER),
        Isolation::ReadUncommitted | Isolation::ReadCommitted => partition.park(&wake, Events::OF_CONSUMER),
    };
    let _parked = Vec::from_iter(wanted.iter().map(park));
    let read_once = || {
        let mut budget = ReadBudget::new(1, max_bytes as usize);
        let reads = wanted.iter().map(|(partition, read)| {
            response(
                partition.topic_id(),
                partition.name().partition.0,
                budget.read(partition, *read),
            )
        });
        (Vec::from_iter(reads), budget.is_enough())
    };
    let waiting = async {
        while max_wait_ms > 0 && !read_once().1 {
            wake.woken().await;
        }
    };
    let _ = time::timeout(Duration::from_millis(max_wait_ms as u64), waiting).await;
    read_once().0
}

fn response(topic_id: Uuid, index: i32, read: Result<Read, PartitionError>) -> FetchableTopicResponse {
    let data = match read {
        Ok(read) => PartitionData {
            partition_index: index,
            high_watermark: read.high_watermark.0,
            log_start_offset: read.log_start_offset.0,
            diverging_epoch: read
                .diverging
                .map_or_else(EpochEndOffset::default, |diverging| EpochEndOffset {
                    epoch: diverging.epoch.0,
                    end_offset: diverging.end_offset.0,
                    ..EpochEndOffset::default()
                }),
            records: Some(Records::Bytes(read.region.map_or_else(Default::default, |region| {
                let mut bytes = vec![0; region.len as usize];
                region.file.read_exact_at(&mut bytes, region.position).unwrap();
                bytes.into()
            }))),
            ..PartitionData::default()
        },
        Err(error) => PartitionData {
            partition_index: index,
            error_code: match error {
                PartitionError::OffsetOutOfRange { .. } => ErrorCode::OFFSET_OUT_OF_RANGE,
                _ => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            }
            .0,
            ..PartitionData::default()
        },
    };
    FetchableTopicResponse {
        topic_id,
        partitions: vec![data],
        ..FetchableTopicResponse::default()
    }
}

fn list_offsets(manager: &ReplicaManager, request: &ListOffsetsRequest) -> ListOffsetsResponse {
    let topic = &request.topics[0];
    let requested = &topic.partitions[0];
    let partition = manager
        .partition_by_name(&topic.name, PartitionId(requested.partition_index))
        .unwrap();
    let query = match requested.timestamp {
        -1 => OffsetQuery::Latest,
        _ => OffsetQuery::Earliest,
    };
    let listed = partition.list_offset(query, Isolation::Replica, LeaderEpoch(requested.current_leader_epoch));
    let partition_response = ListOffsetsPartitionResponse {
        partition_index: requested.partition_index,
        offset: listed.ok().flatten().map_or(-1, |listed| listed.offset.0),
        unknown_tagged_fields: Vec::from_iter(partition.was_compacted().then(|| (COMPACTED_TAG, Default::default()))),
        ..ListOffsetsPartitionResponse::default()
    };
    ListOffsetsResponse {
        topics: vec![ListOffsetsTopicResponse {
            name: topic.name.clone(),
            partitions: vec![partition_response],
            ..ListOffsetsTopicResponse::default()
        }],
        ..ListOffsetsResponse::default()
    }
}

fn end_of_epoch(manager: &ReplicaManager, request: &OffsetForLeaderEpochRequest) -> OffsetForLeaderEpochResponse {
    let topic = &request.topics[0];
    let requested = &topic.partitions[0];
    let partition = manager
        .partition_by_name(&topic.topic, PartitionId(requested.partition))
        .unwrap();
    let mut result = offset_for_leader_epoch_response::EpochEndOffset::default();
    match partition.end_offset_for_epoch(
        LeaderEpoch(requested.leader_epoch),
        LeaderEpoch(requested.current_leader_epoch),
    ) {
        Ok(Some(end)) => {
            result.leader_epoch = end.epoch.0;
            result.end_offset = end.end_offset.0;
        }
        Ok(None) => {}
        Err(_) => result.error_code = ErrorCode::NOT_LEADER_OR_FOLLOWER.0,
    }
    OffsetForLeaderEpochResponse {
        topics: vec![OffsetForLeaderTopicResult {
            topic: topic.topic.clone(),
            partitions: vec![result],
            ..OffsetForLeaderTopicResult::default()
        }],
        ..OffsetForLeaderEpochResponse::default()
    }
}
