//! Fetch of the metadata log, versions 13 to 18, which identify the topic by ID. Version 16 adds the leader's endpoint,
//! version 17 directory IDs, and version 18 the replica's high watermark (KIP-595, KIP-853, KIP-1166). Fetch sessions are
//! not used.

use std::time::Duration;

use bytes::Bytes;
use klamm_client::{ClientError, Connection, fetch_topic};
use klamm_io::time;
use klamm_protocol::messages::fetch_request::{FetchPartition, FetchRequest, ReplicaState};
use klamm_protocol::messages::fetch_response::{
    EpochEndOffset, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint, PartitionData, SnapshotId,
};
use klamm_protocol::private_tags::COMBINED_CONSENT_TAG;
use klamm_protocol::{ApiKey, Records};
use klamm_raft::message::{self, FetchContent, FetchedBatch, FetchedContent, Reply, Request, Response};
use klamm_raft::{OffsetAndEpoch, ReplicaKey};
use klamm_records::Batches;
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset, Uuid};
use tracing::warn;

use super::{METADATA_PARTITION, METADATA_TOPIC, Sender};
use crate::handle::{QuorumHandle, RequestOrigin};
use crate::peers::Payload;
use crate::records::control_record::ControlMessage;
use crate::records::metadata_batch::MetadataBatch;

pub(super) async fn send(
    connection: &Connection,
    sender: &Sender,
    request: &message::FetchRequest,
) -> Result<(Response, Payload), ClientError> {
    let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let version = connection.negotiated_version::<FetchRequest>()?;
    let response = connection
        .send_with_extra_timeout(&to_wire(version, sender, request), wait)
        .await?;
    ClientError::check(response.error_code, None)?;
    let partition = response.responses.first().and_then(|topic| topic.partitions.first());
    let partition = partition.ok_or_else(|| super::missing_partition_error(ApiKey::Fetch))?;
    let leader = &partition.current_leader;
    let endpoints = response.node_endpoints.iter().filter_map(|node| {
        let port = u16::try_from(node.port).ok()?;
        Some((node.node_id, node.host.clone(), port))
    });
    let common = super::common_fields(
        partition.error_code,
        leader.leader_id,
        leader.leader_epoch,
        super::find_leader_endpoint(leader.leader_id, &sender.listener, endpoints),
    );
    if common.error == ErrorCode::NONE {
        let mut fields = response.unknown_tagged_fields.iter();
        let has_consent = fields.any(|(tag, _)| *tag == COMBINED_CONSENT_TAG);
        sender.combined_consent.record_response(common.leader, has_consent);
    }
    let diverging = &partition.diverging_epoch;
    let snapshot = &partition.snapshot_id;
    let (content, payload) = if diverging.epoch >= 0 {
        (
            FetchedContent::Diverging(offset_and_epoch(diverging.end_offset, diverging.epoch)),
            Payload::Empty,
        )
    } else if snapshot.epoch >= 0 || snapshot.end_offset >= 0 {
        (
            FetchedContent::Snapshot(offset_and_epoch(snapshot.end_offset, snapshot.epoch)),
            Payload::Empty,
        )
    } else {
        let bytes = match &partition.records {
            Some(Records::Bytes(bytes)) => bytes.clone(),
            _ => Bytes::new(),
        };
        let (batches, batch_bytes) = batches(&bytes);
        if batches.is_empty() && !bytes.is_empty() {
            // Back off: if the batch is corrupt on the leader's disk, the next response will be the same.
            time::sleep(CORRUPT_BATCH_BACKOFF).await;
        }
        (FetchedContent::Batches(batches), Payload::Batches(batch_bytes))
    };
    let high_watermark = (partition.high_watermark >= 0).then_some(Offset(partition.high_watermark));
    let response = Response::Fetch {
        common,
        high_watermark,
        content,
    };
    Ok((response, payload))
}

fn to_wire(version: i16, sender: &Sender, request: &message::FetchRequest) -> FetchRequest {
    let has_replica_state = version >= REPLICA_STATE_SINCE;
    let id = |is_used: bool| if is_used { request.replica.id.0 } else { NodeId::NONE.0 };
    let partition = FetchPartition {
        partition: METADATA_PARTITION,
        current_leader_epoch: request.epoch.0,
        fetch_offset: request.offset.0,
        last_fetched_epoch: request.last_fetched_epoch.0,
        replica_directory_id: request.replica.directory_id_or_zero(),
        high_watermark: request.high_watermark.0,
        ..Default::default()
    };
    FetchRequest {
        cluster_id: Some(sender.cluster_id.clone()),
        replica_id: id(!has_replica_state),
        replica_state: ReplicaState {
            replica_id: id(has_replica_state),
            ..Default::default()
        },
        max_wait_ms: request.max_wait_ms,
        max_bytes: request.max_bytes,
        topics: vec![fetch_topic(METADATA_TOPIC, Uuid::METADATA_TOPIC, vec![partition])],
        ..Default::default()
    }
}

/// Returns the complete batches of a Fetch response that precede the first corrupt batch, together with the bytes of each
/// batch.
fn batches(bytes: &Bytes) -> (Vec<FetchedBatch>, Vec<Bytes>) {
    let mut batches = Vec::new();
    let mut batch_bytes = Vec::new();
    let mut position = 0;
    for batch in Batches::new(bytes) {
        let decoded = batch.map_err(|e| e.to_string()).and_then(|batch| {
            let decoded = MetadataBatch::decode(&batch).map_err(|e| e.to_string())?;
            Ok((decoded, batch.size_bytes()))
        });
        let (batch, size) = match decoded {
            Ok(decoded) => decoded,
            Err(reason) => {
                warn!(reason, "the leader of the quorum sent a corrupt batch");
                break;
            }
        };
        let control = batch.control.into_iter().filter_map(|(offset, message)| match message {
            ControlMessage::Quorum(record) => Some((offset, record)),
            ControlMessage::SnapshotHeader { .. } | ControlMessage::SnapshotFooter => None,
        });
        batches.push(FetchedBatch {
            base_offset: batch.base_offset,
            next_offset: batch.next_offset,
            epoch: batch.epoch,
            control: control.collect(),
        });
        batch_bytes.push(bytes.slice(position..position + size));
        position += size;
    }
    (batches, batch_bytes)
}

impl QuorumHandle {
    /// Handles a Fetch of the metadata log. The response may wait until there is data to fetch.
    pub async fn fetch(&self, origin: &RequestOrigin, request: FetchRequest) -> FetchResponse {
        let Some(decoded) = from_wire(&request) else {
            return error_response!(FetchResponse, ErrorCode::INVALID_REQUEST);
        };
        let Some(result) = self.request(request.cluster_id, Request::Fetch(decoded)).await else {
            return error_response!(FetchResponse, ErrorCode::BROKER_NOT_AVAILABLE);
        };
        let Reply::Fetch {
            common,
            high_watermark,
            log_start,
            content,
        } = &result.reply
        else {
            return error_response!(FetchResponse, super::top_level_error(Some(&result.reply)));
        };
        let (leader_id, leader_epoch) = super::leader_id_and_epoch(common);
        let mut partition = PartitionData {
            partition_index: METADATA_PARTITION,
            error_code: common.error.0,
            high_watermark: high_watermark.unwrap_or(Offset::UNKNOWN).0,
            log_start_offset: log_start.0,
            current_leader: LeaderIdAndEpoch {
                leader_id,
                leader_epoch,
                ..Default::default()
            },
            records: Some(Records::Bytes(result.bytes.clone())),
            ..Default::default()
        };
        match content {
            FetchContent::Diverging(end) => {
                partition.diverging_epoch = EpochEndOffset {
                    epoch: end.epoch.0,
                    end_offset: end.offset.0,
                    ..Default::default()
                };
            }
            FetchContent::Snapshot(id) => {
                partition.snapshot_id = SnapshotId {
                    epoch: id.epoch.0,
                    end_offset: id.offset.0,
                    ..Default::default()
                };
            }
            FetchContent::Empty | FetchContent::Records { .. } => {}
        }
        let endpoint = super::leader_endpoint(common, origin, ENDPOINTS_SINCE).map(|(id, endpoint)| NodeEndpoint {
            node_id: id.0,
            host: endpoint.host.clone(),
            port: endpoint.port.into(),
            ..Default::default()
        });
        // Read the consent after the records, so that it is at least as new.
        let has_consent = self.status.borrow().combined_consent.is_given();
        FetchResponse {
            unknown_tagged_fields: Vec::from_iter(has_consent.then_some((COMBINED_CONSENT_TAG, Bytes::new()))),
            responses: vec![FetchableTopicResponse {
                topic: METADATA_TOPIC.to_owned(),
                topic_id: Uuid::METADATA_TOPIC,
                partitions: vec![partition],
                ..Default::default()
            }],
            node_endpoints: endpoint.into_iter().collect(),
            ..Default::default()
        }
    }
}

/// Converts the wire request. The topic is identified by either name or id, depending on the version.
fn from_wire(request: &FetchRequest) -> Option<message::FetchRequest> {
    let topic = super::only_element(&request.topics)?;
    let partition = super::only_element(&topic.partitions)?;
    let is_topic = topic.topic == METADATA_TOPIC || topic.topic_id == Uuid::METADATA_TOPIC;
    let id = request.replica_id.max(request.replica_state.replica_id);
    (is_topic && partition.partition == METADATA_PARTITION).then(|| message::FetchRequest {
        replica: ReplicaKey::new(NodeId(id), partition.replica_directory_id),
        epoch: LeaderEpoch(partition.current_leader_epoch),
        offset: Offset(partition.fetch_offset),
        last_fetched_epoch: LeaderEpoch(partition.last_fetched_epoch),
        high_watermark: Offset(partition.high_watermark),
        max_wait_ms: request.max_wait_ms,
        max_bytes: request.max_bytes,
    })
}

fn offset_and_epoch(offset: i64, epoch: i32) -> OffsetAndEpoch {
    OffsetAndEpoch::new(Offset(offset), LeaderEpoch(epoch))
}

/// The first version that carries the replica id in `ReplicaState` (KIP-903).
const REPLICA_STATE_SINCE: i16 = 15;

/// The first version whose response includes the leader's endpoint.
const ENDPOINTS_SINCE: i16 = 16;

/// The backoff before refetching a corrupt batch: half of the default fetch timeout.
const CORRUPT_BATCH_BACKOFF: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use klamm_client::ConnectionConfig;
    use klamm_io::sim;
    use klamm_protocol::header::{decode_request_header, encode_response_header};
    use klamm_protocol::messages::api_versions_response::{ApiVersion, ApiVersionsResponse};
    use klamm_protocol::{Decoder, Encoder, Message};

    use super::*;

    /// Responds like a leader whose log contains only zeros at the fetch offset.
    fn respond(frame: &[u8]) -> Vec<u8> {
        let (api, header) = decode_request_header(&mut Decoder::new(frame)).unwrap();
        let version = header.request_api_version;
        let mut e = Encoder::new();
        e.i32(0);
        encode_response_header(&mut e, api, version, header.correlation_id).unwrap();
        match api {
            ApiKey::ApiVersions => {
                let offered = [ApiKey::ApiVersions, ApiKey::Fetch].map(|key| ApiVersion {
                    api_key: key as i16,
                    max_version: *key.valid_versions().end(),
                    ..Default::default()
                });
                let response = ApiVersionsResponse {
                    api_keys: offered.to_vec(),
                    ..Default::default()
                };
                response.encode(&mut e, version).unwrap();
            }
            _ => {
                let partition = PartitionData {
                    records: Some(Records::Bytes(Bytes::from_static(&[0; 100]))),
                    ..Default::default()
                };
                let topic = FetchableTopicResponse {
                    topic_id: Uuid::METADATA_TOPIC,
                    partitions: vec![partition],
                    ..Default::default()
                };
                let response = FetchResponse {
                    responses: vec![topic],
                    ..Default::default()
                };
                response.encode(&mut e, version).unwrap();
            }
        }
        let length = i32::try_from(e.size() - 4).unwrap();
        e.set_i32(0, length);
        e.into_vec()
    }

    #[test]
    fn a_corrupt_batch_is_fetched_again_only_after_a_backoff() {
        sim::run(1, |simulation| async move {
            let leader = simulation.host("leader");
            let follower = simulation.host("follower");
            sim::serve_frames(&leader.io(), 9093, |frame| std::future::ready(Some(respond(&frame))));
            let io = follower.io();
            let config = ConnectionConfig::default();
            let connection = Connection::open(&io, "leader", 9093, config).await.unwrap();
            let sender = Sender {
                cluster_id: "cluster".to_owned(),
                listener: "CONTROLLER".to_owned(),
                combined_consent: Default::default(),
            };
            let request = message::FetchRequest {
                replica: ReplicaKey::new(NodeId(1), Uuid::from_u64_pair(1, 1)),
                epoch: LeaderEpoch(1),
                offset: Offset(5),
                last_fetched_epoch: LeaderEpoch(1),
                high_watermark: Offset(5),
                max_wait_ms: 0,
                max_bytes: 1 << 20,
            };
            let started_at = io.clock.monotonic();
            let (response, _) = send(&connection, &sender, &request).await.unwrap();
            let Response::Fetch { content, .. } = response else {
                panic!("{response:?}");
            };
            assert_eq!(content, FetchedContent::Batches(Vec::new()));
            assert!(io.clock.monotonic().since(started_at) >= CORRUPT_BATCH_BACKOFF);
        });
    }
}
