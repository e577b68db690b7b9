//! A controller for tests that records registrations and heartbeats and responds as its script specifies.

use std::collections::VecDeque;
use std::sync::Arc;

use klamm_io::sim::{self, SimHost};
use klamm_protocol::header::{decode_request_header, encode_response_header};
use klamm_protocol::messages::api_versions_response::{ApiVersion, ApiVersionsResponse};
use klamm_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use klamm_protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use klamm_protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use klamm_protocol::messages::broker_registration_response::BrokerRegistrationResponse;
use klamm_protocol::messages::{ApiVersionsRequest, AssignReplicasToDirsRequest, AssignReplicasToDirsResponse};
use klamm_protocol::{ApiKey, Decoder, Encoder, Message};
use klamm_quorum::QuorumStatus;
use klamm_raft::{Endpoint, KRaftVersion, LeaderAndEpoch, OffsetAndEpoch};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset, Uuid};
use parking_lot::Mutex;

pub(crate) const PORT: u16 = 9093;
pub(crate) const EPOCH: i64 = 7;

/// The requests that the controller received, and its next responses.
#[derive(Default)]
pub(crate) struct Script {
    /// The controller keeps reading requests but no longer responds.
    pub(crate) is_frozen: bool,
    pub(crate) is_kafka: bool,
    /// The directories of all AssignReplicasToDirs requests.
    pub(crate) assigned_directories: Vec<Uuid>,
    pub(crate) registrations: Vec<BrokerRegistrationRequest>,
    pub(crate) heartbeats: Vec<BrokerHeartbeatRequest>,
    pub(crate) registration_codes: VecDeque<ErrorCode>,
    pub(crate) leads_partitions: bool,
    pub(crate) declines_fencing: bool,
    /// The cordoned directories in the broker's configuration.
    pub(crate) cordoned: Vec<Uuid>,
    /// The number of times that the broker has resigned its leaderships.
    pub(crate) resignations: usize,
}

pub(crate) type Shared = Arc<Mutex<Script>>;

pub(crate) fn quorum_with_leader() -> QuorumStatus {
    let endpoint = Endpoint::new("CONTROLLER", "c", PORT);
    QuorumStatus {
        leader: LeaderAndEpoch {
            leader: Some(NodeId(9)),
            epoch: LeaderEpoch(1),
        },
        leader_endpoints: vec![endpoint].into(),
        is_leader: false,
        has_resigned: false,
        has_live_leader: true,
        contacted_at: None,
        high_watermark: None,
        reported_high_watermark: Offset::ZERO,
        end: OffsetAndEpoch::default(),
        kraft_version: KRaftVersion::V0,
        // A broker that is configured with only bootstrap servers knows no voters.
        voters: Arc::default(),
        unreachable: Arc::default(),
        close_times: klamm_quorum::CloseTimes::default(),
        combined_consent: klamm_quorum::CombinedConsent::default(),
        last_peer_error: None,
        hold: None,
        disk_blocked_since: None,
        has_disk_shortage: false,
    }
}

pub(crate) fn serve(host: &SimHost, script: &Shared) {
    let script = script.clone();
    sim::serve_frames(&host.io(), PORT, move |frame| {
        let is_frozen = script.lock().is_frozen;
        std::future::ready((!is_frozen).then(|| respond(&script, &frame)))
    });
}

fn respond(script: &Shared, frame: &[u8]) -> Vec<u8> {
    let mut d = Decoder::new(frame);
    let (api, header) = decode_request_header(&mut d).unwrap();
    let version = header.request_api_version;
    let mut e = Encoder::new();
    e.i32(0);
    encode_response_header(&mut e, api, version, header.correlation_id).unwrap();
    match api {
        ApiKey::ApiVersions => {
            let request = ApiVersionsRequest::decode(&mut d, version).unwrap();
            let mut response = versions();
            if !script.lock().is_kafka {
                response
                    .unknown_tagged_fields
                    .extend(klamm_client::software_version_field(&request));
            }
            response.encode(&mut e, version).unwrap();
        }
        ApiKey::AssignReplicasToDirs => {
            let request = AssignReplicasToDirsRequest::decode(&mut d, version).unwrap();
            let directories = request.directories.iter().map(|directory| directory.id);
            script.lock().assigned_directories.extend(directories);
            AssignReplicasToDirsResponse::default().encode(&mut e, version).unwrap();
        }
        ApiKey::BrokerRegistration => {
            let request = BrokerRegistrationRequest::decode(&mut d, version).unwrap();
            script.lock().register(request).encode(&mut e, version).unwrap();
        }
        _ => {
            let request = BrokerHeartbeatRequest::decode(&mut d, version).unwrap();
            script.lock().heartbeat(request).encode(&mut e, version).unwrap();
        }
    }
    let length = i32::try_from(e.size() - 4).unwrap();
    e.set_i32(0, length);
    e.into_vec()
}

fn versions() -> ApiVersionsResponse {
    let keys = [
        ApiKey::ApiVersions,
        ApiKey::BrokerRegistration,
        ApiKey::BrokerHeartbeat,
        ApiKey::AssignReplicasToDirs,
    ];
    let supported = keys.map(|key| ApiVersion {
        api_key: key as i16,
        max_version: *key.valid_versions().end(),
        ..ApiVersion::default()
    });
    ApiVersionsResponse {
        api_keys: supported.to_vec(),
        ..ApiVersionsResponse::default()
    }
}

impl Script {
    fn register(&mut self, request: BrokerRegistrationRequest) -> BrokerRegistrationResponse {
        self.registrations.push(request);
        let code = self.registration_codes.pop_front().unwrap_or(ErrorCode::NONE);
        BrokerRegistrationResponse {
            error_code: code.0,
            broker_epoch: if code == ErrorCode::NONE { EPOCH } else { -1 },
            ..BrokerRegistrationResponse::default()
        }
    }

    /// Responds to a heartbeat as Kafka's controller would.
    fn heartbeat(&mut self, request: BrokerHeartbeatRequest) -> BrokerHeartbeatResponse {
        let is_caught_up = request.current_metadata_offset >= EPOCH;
        let should_shut_down = request.want_shut_down && !self.leads_partitions;
        let is_fenced = (request.want_fence && !self.declines_fencing) || !is_caught_up || should_shut_down;
        self.heartbeats.push(request);
        BrokerHeartbeatResponse {
            is_caught_up,
            is_fenced,
            should_shut_down,
            unknown_tagged_fields: vec![(
                klamm_protocol::private_tags::SESSION_TIMEOUT_TAG,
                30_000_i64.to_be_bytes().to_vec().into(),
            )],
            ..BrokerHeartbeatResponse::default()
        }
    }
}
