//! A test voter with only the quorum, the controller, the metadata publisher and a listener for the other voters.

use std::path::Path;
use std::sync::Arc;

use klamm_config::{NodeConfig, Properties};
use klamm_controller::{Activation, ControllerConfig};
use klamm_io::Io;
use klamm_metadata::MetadataVersion;
use klamm_protocol::header::{decode_request_header, encode_response_header};
use klamm_protocol::messages::api_versions_response::{ApiVersion, ApiVersionsResponse, SupportedFeatureKey};
use klamm_protocol::{ApiKey, Decoder, Encoder, Message};
use klamm_quorum::{
    BootstrapMetadata, ControllerHandle, FormatOptions, MetadataCache, MetadataPublisher, Quorum, QuorumConfig,
    QuorumHandle, RequestOrigin, SnapshotConfig, format,
};
use klamm_raft::Endpoint;
use klamm_types::{NodeId, Uuid};

pub(crate) const CLUSTER_ID: &str = "NRKYJUxCS0SPNH2sUVRQLg";
pub(crate) const PORT: u16 = 9093;
pub(crate) const DIR: &str = "/data";
/// Properties that trigger frequent snapshots and segment deletions.
const PROPERTIES: &str = "metadata.log.max.record.bytes.between.snapshots=3000\nmetadata.max.retention.bytes=1\n\
                          internal.metadata.log.segment.bytes=20000\n";
/// The properties of a node that is not a voter, and whose requests time out long after
/// `controller.quorum.fetch.timeout.ms`.
const OBSERVER: &str = "process.roles=broker\nlisteners=PLAINTEXT://localhost:9092\n\
                        controller.quorum.request.timeout.ms=20000\n";

#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) quorum: QuorumHandle,
    pub(crate) controller: ControllerHandle,
    pub(crate) metadata: MetadataCache,
}

pub(crate) fn host_name(id: i32) -> String {
    format!("voter-{id}")
}

fn config(id: i32, voters: i32) -> Arc<NodeConfig> {
    let all: Vec<String> = (1..=voters)
        .map(|id| format!("{id}@{}:{PORT}", host_name(id)))
        .collect();
    let role = if id <= voters {
        format!("process.roles=controller\nlisteners=CONTROLLER://:{PORT}\n")
    } else {
        OBSERVER.to_owned()
    };
    let text = format!(
        "{role}node.id={id}\ncontroller.quorum.voters={}\n\
         controller.listener.names=CONTROLLER\nlog.dirs={DIR}\n{PROPERTIES}",
        all.join(",")
    );
    let properties = Properties::parse(text.as_bytes()).unwrap();
    Arc::new(NodeConfig::from_properties(&properties, &[]).unwrap())
}

pub(crate) fn format_disk(io: &Io, id: i32) {
    let options = FormatOptions {
        release_version: Some(MetadataVersion::V4_3_IV0),
        ..FormatOptions::new(NodeId(id), CLUSTER_ID, DIR.into())
    };
    format(io, &options).unwrap();
}

impl Node {
    /// Starts the node, or returns the reason why it cannot start.
    pub(crate) async fn start(io: &Io, id: i32, voters: i32) -> Result<Self, String> {
        Self::start_with(io, config(id, voters), Uuid::from_u64_pair(9, id.unsigned_abs().into())).await
    }

    pub(crate) async fn start_with(io: &Io, config: Arc<NodeConfig>, directory_id: Uuid) -> Result<Self, String> {
        let endpoint = Endpoint::new("CONTROLLER", host_name(config.node_id().0), PORT);
        let quorum = QuorumConfig::new(&config, CLUSTER_ID, directory_id, vec![endpoint]);
        let quorum = Quorum::start(io, quorum).await.map_err(|error| error.to_string())?;
        let activation = Activation {
            bootstrap_records: BootstrapMetadata::read(&*io.disk, Path::new(DIR)).unwrap().records,
        };
        let controller_config = ControllerConfig::new(config.clone(), CLUSTER_ID);
        let controller = ControllerHandle::start(io, quorum.clone(), controller_config, activation).unwrap();
        let publisher = MetadataPublisher::new();
        let metadata = publisher.cache();
        publisher.start(io, &quorum, SnapshotConfig::new(&config));
        listen(io, &quorum);
        Ok(Self {
            quorum,
            controller,
            metadata,
        })
    }
}

fn listen(io: &Io, quorum: &QuorumHandle) {
    let quorum = quorum.clone();
    klamm_io::sim::serve_frames(io, PORT, move |frame| {
        let quorum = quorum.clone();
        async move { Some(respond(&quorum, &frame).await) }
    });
}

async fn respond(quorum: &QuorumHandle, frame: &[u8]) -> Vec<u8> {
    let mut d = Decoder::new(frame);
    let (api, header) = decode_request_header(&mut d).unwrap();
    let version = header.request_api_version;
    let origin = RequestOrigin {
        listener: "CONTROLLER".into(),
        version,
    };
    let mut e = Encoder::new();
    e.i32(0);
    encode_response_header(&mut e, api, version, header.correlation_id).unwrap();
    macro_rules! respond {
        ($method:ident) => {{
            let request = Message::decode(&mut d, version).unwrap();
            quorum.$method(&origin, request).await.encode(&mut e, version)
        }};
    }
    let encoded = match api {
        ApiKey::Vote => respond!(vote),
        ApiKey::BeginQuorumEpoch => respond!(begin_quorum_epoch),
        ApiKey::EndQuorumEpoch => respond!(end_quorum_epoch),
        ApiKey::Fetch => respond!(fetch),
        ApiKey::FetchSnapshot => respond!(fetch_snapshot),
        ApiKey::UpdateRaftVoter => respond!(update_raft_voter),
        ApiKey::AddRaftVoter => quorum
            .add_raft_voter(Message::decode(&mut d, version).unwrap())
            .await
            .encode(&mut e, version),
        ApiKey::RemoveRaftVoter => quorum
            .remove_raft_voter(Message::decode(&mut d, version).unwrap())
            .await
            .encode(&mut e, version),
        _ => versions().encode(&mut e, version),
    };
    encoded.unwrap();
    let length = i32::try_from(e.size() - 4).unwrap();
    e.set_i32(0, length);
    e.into_vec()
}

fn versions() -> ApiVersionsResponse {
    let keys = [
        ApiKey::ApiVersions,
        ApiKey::Vote,
        ApiKey::BeginQuorumEpoch,
        ApiKey::EndQuorumEpoch,
        ApiKey::Fetch,
        ApiKey::FetchSnapshot,
        ApiKey::UpdateRaftVoter,
        ApiKey::AddRaftVoter,
        ApiKey::RemoveRaftVoter,
    ];
    let offered = keys.map(|key| ApiVersion {
        api_key: key as i16,
        min_version: *key.valid_versions().start(),
        max_version: *key.valid_versions().end(),
        ..ApiVersion::default()
    });
    ApiVersionsResponse {
        api_keys: offered.to_vec(),
        supported_features: vec![SupportedFeatureKey {
            name: "kraft.version".to_owned(),
            max_version: 1,
            ..Default::default()
        }],
        ..ApiVersionsResponse::default()
    }
}
