//! The quorum's settings, built from the node's configuration.

use std::path::PathBuf;
use std::time::Duration;

use klamm_client::ClientSecurity;
use klamm_config::{NodeConfig, keys};
use klamm_io::Io;
use klamm_raft::{Endpoint, RaftConfig, ReplicaKey, Timeouts, Voter, VoterSet};
use klamm_types::Uuid;

use crate::metadata_log::MetadataLogConfig;

/// The settings of a quorum.
#[derive(Clone, Debug)]
pub struct QuorumConfig {
    /// The parent of `__cluster_metadata-0`: `metadata.log.dir`, or the first of `log.dirs`.
    pub metadata_dir: PathBuf,
    /// The Raft settings. The seed is replaced by a random one at startup.
    pub raft: RaftConfig,
    pub log: MetadataLogConfig,
    /// The security settings for connections to other controllers.
    pub security: ClientSecurity,
    /// See [`NodeConfig::dead_peer_timeout`].
    pub dead_peer_timeout: Option<Duration>,
    /// `klamm.quorum.state.backup.enable`
    pub has_state_backup: bool,
}

impl QuorumConfig {
    /// Builds the settings from a node's configuration, its cluster id, the id of its metadata directory, and its
    /// advertised controller endpoints (with wildcard hosts resolved and ports bound).
    pub fn new(node: &NodeConfig, cluster_id: &str, directory_id: Uuid, endpoints: Vec<Endpoint>) -> Self {
        let listener = node.listeners().controller_names().first().map_or("", String::as_str);
        let voters = node.voters().iter();
        let voters = voters.map(|(id, address)| (*id, address.host.clone(), address.port));
        Self {
            metadata_dir: node.metadata_log_dir().into(),
            raft: RaftConfig {
                local: Voter::new(ReplicaKey::new(node.node_id(), directory_id), endpoints),
                cluster_id: cluster_id.to_owned(),
                listener: listener.to_owned(),
                static_voters: VoterSet::from_static_voters(listener, voters),
                bootstrap_servers: node
                    .bootstrap_servers()
                    .iter()
                    .map(|address| Endpoint::new(listener, &address.host, address.port))
                    .collect(),
                can_become_voter: node.is_controller(),
                auto_join: node.get(keys::CONTROLLER_QUORUM_AUTO_JOIN_ENABLE),
                timeouts: timeouts(node),
                fetch_max_bytes: node.get(keys::CONTROLLER_QUORUM_FETCH_MAX_BYTES),
                fetch_snapshot_max_bytes: node.get(keys::CONTROLLER_QUORUM_FETCH_SNAPSHOT_MAX_BYTES),
                seed: 0,
            },
            log: MetadataLogConfig::new(node),
            security: ClientSecurity::default(),
            dead_peer_timeout: node.dead_peer_timeout(keys::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS),
            has_state_backup: node.get(keys::KLAMM_QUORUM_STATE_BACKUP_ENABLE),
        }
    }
}

/// Returns the voter set entry of a controller that is not running.
pub(crate) fn local_voter(io: &Io, node: &NodeConfig, directory_id: Uuid) -> Voter {
    let endpoints = node.listeners().advertised_for_controllers().iter().map(|endpoint| {
        Endpoint::new(
            endpoint.listener.clone(),
            endpoint.host.clone().unwrap_or_else(|| io.net.local_host_name()),
            endpoint.port,
        )
    });
    Voter::new(ReplicaKey::new(node.node_id(), directory_id), endpoints.collect())
}

fn timeouts(node: &NodeConfig) -> Timeouts {
    let millis = |ms: i32| u64::try_from(ms).unwrap_or(0);
    Timeouts {
        election_timeout_ms: millis(node.get(keys::CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS)),
        fetch_timeout_ms: millis(node.get(keys::CONTROLLER_QUORUM_FETCH_TIMEOUT_MS)),
        election_backoff_max_ms: millis(node.get(keys::CONTROLLER_QUORUM_ELECTION_BACKOFF_MAX_MS)),
        request_timeout_ms: millis(node.get(keys::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS)),
        retry_backoff_ms: millis(node.get(keys::CONTROLLER_QUORUM_RETRY_BACKOFF_MS)),
    }
}
