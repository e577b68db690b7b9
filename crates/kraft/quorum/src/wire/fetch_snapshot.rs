//! FetchSnapshot, versions 0 and 1. Version 1 adds directory IDs and the leader's endpoint (KIP-630, KIP-853).

use bytes::Bytes;
use klamm_client::{ClientError, Connection};
use klamm_protocol::messages::fetch_snapshot_request::{self, FetchSnapshotRequest, PartitionSnapshot, TopicSnapshot};
use klamm_protocol::messages::fetch_snapshot_response::{self, FetchSnapshotResponse, LeaderIdAndEpoch, NodeEndpoint};
use klamm_protocol::{ApiKey, Records};
use klamm_raft::message::{self, FetchedChunk, Reply, Request, Response, SnapshotChunk};
use klamm_raft::{OffsetAndEpoch, ReplicaKey};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset};

use super::{METADATA_PARTITION, METADATA_TOPIC, Sender};
use crate::handle::{QuorumHandle, RequestOrigin};
use crate::peers::Payload;

pub(super) async fn send(
    connection: &Connection,
    sender: &Sender,
    request: &message::FetchSnapshotRequest,
) -> Result<(Response, Payload), ClientError> {
    let response = connection.send(&to_wire(sender, request)).await?;
    ClientError::check(response.error_code, None)?;
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    let partition = partition.ok_or_else(|| super::missing_partition_error(ApiKey::FetchSnapshot))?;
    let common = read_common_fields!(response, partition, partition.current_leader, sender);
    let bytes = match &partition.unaligned_records {
        Records::Bytes(bytes) => bytes.clone(),
        Records::External { .. } => Bytes::new(),
    };
    let chunk = FetchedChunk {
        id: OffsetAndEpoch::new(
            Offset(partition.snapshot_id.end_offset),
            LeaderEpoch(partition.snapshot_id.epoch),
        ),
        size_bytes: partition.size,
        position: partition.position,
        len: bytes.len() as u64,
    };
    let chunk = (common.error == ErrorCode::NONE).then_some(chunk);
    Ok((Response::FetchSnapshot { common, chunk }, Payload::Chunk(bytes)))
}

fn to_wire(sender: &Sender, request: &message::FetchSnapshotRequest) -> FetchSnapshotRequest {
    let partition = PartitionSnapshot {
        partition: METADATA_PARTITION,
        current_leader_epoch: request.epoch.0,
        snapshot_id: fetch_snapshot_request::SnapshotId {
            end_offset: request.id.offset.0,
            epoch: request.id.epoch.0,
            ..Default::default()
        },
        position: request.position,
        replica_directory_id: request.replica.directory_id_or_zero(),
        ..Default::default()
    };
    FetchSnapshotRequest {
        cluster_id: Some(sender.cluster_id.clone()),
        replica_id: request.replica.id.0,
        max_bytes: request.max_bytes,
        topics: vec![TopicSnapshot {
            name: METADATA_TOPIC.to_owned(),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    }
}

impl QuorumHandle {
    /// Handles a FetchSnapshot request.
    pub async fn fetch_snapshot(&self, origin: &RequestOrigin, request: FetchSnapshotRequest) -> FetchSnapshotResponse {
        let decoded = match from_wire(&request) {
            Ok(decoded) => decoded,
            Err(response) => return *response,
        };
        let Some(result) = self.request(request.cluster_id, Request::FetchSnapshot(decoded)).await else {
            return error_response!(FetchSnapshotResponse, ErrorCode::BROKER_NOT_AVAILABLE);
        };
        let Reply::FetchSnapshot { common, chunk } = &result.reply else {
            return error_response!(FetchSnapshotResponse, super::top_level_error(Some(&result.reply)));
        };
        let (leader_id, leader_epoch) = super::leader_id_and_epoch(common);
        let mut partition = fetch_snapshot_response::PartitionSnapshot {
            index: METADATA_PARTITION,
            error_code: common.error.0,
            current_leader: LeaderIdAndEpoch {
                leader_id,
                leader_epoch,
                ..Default::default()
            },
            ..Default::default()
        };
        if let Some(chunk) = chunk {
            set_chunk(&mut partition, chunk, result.bytes.clone());
        }
        let endpoint = super::leader_endpoint(common, origin, ENDPOINTS_SINCE).map(|(id, endpoint)| NodeEndpoint {
            node_id: id.0,
            host: endpoint.host.clone(),
            port: endpoint.port,
            ..Default::default()
        });
        FetchSnapshotResponse {
            topics: vec![fetch_snapshot_response::TopicSnapshot {
                name: METADATA_TOPIC.to_owned(),
                partitions: vec![partition],
                ..Default::default()
            }],
            node_endpoints: endpoint.into_iter().collect(),
            ..Default::default()
        }
    }
}

fn set_chunk(partition: &mut fetch_snapshot_response::PartitionSnapshot, chunk: &SnapshotChunk, bytes: Bytes) {
    partition.snapshot_id = fetch_snapshot_response::SnapshotId {
        end_offset: chunk.id.offset.0,
        epoch: chunk.id.epoch.0,
        ..Default::default()
    };
    partition.size = i64::try_from(chunk.size_bytes).unwrap_or(i64::MAX);
    partition.position = i64::try_from(chunk.position).unwrap_or(i64::MAX);
    partition.unaligned_records = Records::Bytes(bytes);
}

/// Converts the wire request. Unlike the other quorum APIs, FetchSnapshot reports an unknown partition as a partition-level
/// error.
fn from_wire(request: &FetchSnapshotRequest) -> Result<message::FetchSnapshotRequest, Box<FetchSnapshotResponse>> {
    let invalid = || Box::new(error_response!(FetchSnapshotResponse, ErrorCode::INVALID_REQUEST));
    let [topic] = request.topics.as_slice() else {
        return Err(invalid());
    };
    let [partition] = topic.partitions.as_slice() else {
        return Err(invalid());
    };
    if topic.name != METADATA_TOPIC || partition.partition != METADATA_PARTITION {
        let unknown = fetch_snapshot_response::PartitionSnapshot {
            index: partition.partition,
            error_code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0,
            ..Default::default()
        };
        return Err(Box::new(FetchSnapshotResponse {
            topics: vec![fetch_snapshot_response::TopicSnapshot {
                name: topic.name.clone(),
                partitions: vec![unknown],
                ..Default::default()
            }],
            ..Default::default()
        }));
    }
    Ok(message::FetchSnapshotRequest {
        replica: ReplicaKey::new(NodeId(request.replica_id), partition.replica_directory_id),
        epoch: LeaderEpoch(partition.current_leader_epoch),
        id: OffsetAndEpoch::new(
            Offset(partition.snapshot_id.end_offset),
            LeaderEpoch(partition.snapshot_id.epoch),
        ),
        position: partition.position,
        max_bytes: request.max_bytes,
    })
}

/// The first version whose response includes the leader's endpoint.
const ENDPOINTS_SINCE: i16 = 1;
