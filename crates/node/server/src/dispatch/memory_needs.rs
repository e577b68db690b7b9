//! Determines the memory that a request needs before it is handled: its pool, and the size of a large response.

use klamm_protocol::header::decode_request_header;
use klamm_protocol::{ApiKey, Decoder};

use super::Apis;
use crate::authorization::{Operation, Resource};
use crate::quota::PoolKind;
use crate::request::{Client, peek_api_key};
use crate::session::{estimate_large_response, estimate_large_response_on_broker};

impl Apis {
    /// Returns the pool for a request of `frame_bytes`, of which `frame_start` has arrived.
    pub(crate) fn request_pool(&self, client: &Client, frame_start: &[u8], frame_bytes: usize) -> PoolKind {
        match peek_api_key(frame_start) {
            None | Some(ApiKey::Produce) => PoolKind::Requests,
            Some(api) if self.is_node_request(api, frame_start) && has_cluster_action(client, api) => {
                PoolKind::NodeRequests
            }
            Some(_) if frame_bytes <= SMALL_REQUEST_BYTES_MAX => PoolKind::SmallRequests,
            Some(_) => PoolKind::Requests,
        }
    }

    /// Returns the approximate size of the response in bytes if it may be far larger than the request, and otherwise `None`.
    pub(crate) fn estimate_large_response(&self, frame: &[u8]) -> Option<usize> {
        match self {
            Self::Broker(broker) => estimate_large_response_on_broker(&broker.resources, frame),
            Self::Controller(node) => estimate_large_response(&node.metadata, frame),
        }
    }

    fn is_node_request(&self, api: ApiKey, frame_start: &[u8]) -> bool {
        match (self, api) {
            // From version 15, the replica ID is at the end of a fetch, so only the client ID identifies a follower early.
            (Self::Broker(_), ApiKey::Fetch | ApiKey::ListOffsets | ApiKey::OffsetForLeaderEpoch) => {
                let header = decode_request_header(&mut Decoder::new(frame_start));
                header.is_ok_and(|(_, header)| header.client_id.is_some_and(|id| id.starts_with(BROKER_CLIENT_PREFIX)))
            }
            (Self::Controller(_), ApiKey::Fetch) => true,
            _ => NODE_APIS.contains(&api),
        }
    }
}

fn has_cluster_action(client: &Client, api: ApiKey) -> bool {
    let access = client.access.for_request(api, None);
    access.would_allow(Operation::ClusterAction, Resource::Cluster)
}

/// The APIs that only nodes use and whose requests grow with the number of partitions. The requests of elections and health
/// checks are too small to need a pool.
const NODE_APIS: [ApiKey; 10] = [
    ApiKey::AlterPartition,
    ApiKey::AssignReplicasToDirs,
    ApiKey::BrokerHeartbeat,
    ApiKey::BrokerRegistration,
    ApiKey::WriteTxnMarkers,
    ApiKey::InitializeShareGroupState,
    ApiKey::ReadShareGroupState,
    ApiKey::WriteShareGroupState,
    ApiKey::DeleteShareGroupState,
    ApiKey::ReadShareGroupStateSummary,
];
/// The start of the client ID of a replica fetcher, in Kafka and in Klamm.
const BROKER_CLIENT_PREFIX: &[u8] = b"broker-";
/// A fetch of this size names about 30,000 partitions.
const SMALL_REQUEST_BYTES_MAX: usize = 1024 * 1024;
