//! The quorum of this node: its configuration, its status, and the way to the task that runs it.
//!
//! The task owns the [`klamm_raft::Raft`], appends to the metadata log, and tells how far it is committed. The controller
//! and the publisher read the log by [`crate::MetadataReader`] when the high watermark has moved: the task hands out no
//! records, so that a slow reader delays no other.

mod held_back;
mod peers;
mod perform;
mod room;
mod task;
pub(crate) mod wire;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use klamm_client::ClientSecurity;
use klamm_config::{NodeConfig, keys};
use klamm_io::watch;
use klamm_io::{Io, Monotonic, time};
use klamm_raft::message::{Reply, Request};
use klamm_raft::{
    Endpoint, KRaftVersion, LeaderAndEpoch, OffsetAndEpoch, RaftConfig, ReplicaKey, ReplicaProgress, Timeouts,
    UpgradeError, Voter, VoterSet,
};
use klamm_types::{LeaderEpoch, NodeId, Offset, Uuid};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

pub use task::Quorum;

use crate::metadata_log::{MetadataLog, MetadataLogConfig};
use crate::snapshot::SnapshotCache;

/// What a quorum is opened with.
#[derive(Clone, Debug)]
pub struct QuorumConfig {
    /// `metadata.log.dir`, or the first of `log.dirs`: where `__cluster_metadata-0` lies.
    pub metadata_dir: PathBuf,
    /// Its seed is drawn at the start.
    pub raft: RaftConfig,
    pub log: MetadataLogConfig,
    /// For connections to other controllers.
    pub security: ClientSecurity,
}

impl QuorumConfig {
    /// From a node's configuration, its cluster, the id of its metadata directory, and the endpoints of its controller
    /// listeners as others reach them: wildcard hosts resolved, ports bound.
    pub fn new(node: &NodeConfig, cluster_id: &str, directory_id: Uuid, endpoints: Vec<Endpoint>) -> Self {
        let listener = node.listeners().controller_names().first().map_or("", String::as_str);
        let voters = node.voters().iter();
        let voters = voters.map(|(id, at)| (*id, at.host.clone(), at.port));
        Self {
            metadata_dir: node.metadata_log_dir().into(),
            raft: RaftConfig {
                local: Voter {
                    key: ReplicaKey::new(node.node_id(), directory_id),
                    endpoints,
                    kraft_versions: KRaftVersion::SUPPORTED,
                },
                cluster_id: cluster_id.to_owned(),
                listener: listener.to_owned(),
                static_voters: VoterSet::of_static(listener, voters),
                bootstrap_servers: node
                    .bootstrap_servers()
                    .iter()
                    .map(|at| Endpoint {
                        listener: listener.to_owned(),
                        host: at.host.clone(),
                        port: at.port,
                    })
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
        }
    }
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

/// Where the quorum stands.
#[derive(Clone, Debug, PartialEq)]
pub struct QuorumStatus {
    pub leader: LeaderAndEpoch,
    /// Where the leader listens; empty while there is none.
    pub leader_endpoints: Arc<Vec<Endpoint>>,
    pub is_leader: bool,
    /// This node leads, or has lately heard from the one that does.
    pub(crate) is_led: bool,
    /// Everything below is committed; unknown until a leader's epoch has a committed record.
    pub high_watermark: Option<Offset>,
    /// End of what is written or promised.
    pub end: OffsetAndEpoch,
    pub kraft_version: KRaftVersion,
    pub voters: Arc<VoterSet>,
    /// Nodes that have refused a connection in this epoch: no process listens there.
    pub(crate) unreachable: Arc<BTreeSet<NodeId>>,
    /// What was wrong with the node that was asked last, while no leader is known.
    pub(crate) obstacle: Option<Arc<str>>,
    /// A change of the voters waits to be written: the controller decides nothing more before it is, and says so. The
    /// number tells one such time from another.
    pub(crate) hold: Option<u64>,
    /// Since when newer metadata has not come to its disk, which is full or does not answer: this node hears of none.
    pub(crate) without_room_since: Option<Monotonic>,
}

impl QuorumStatus {
    /// Why this node knows of no leader, in words for an operator; nothing if it knows one.
    pub(crate) fn reason_without_leader(&self) -> Option<String> {
        if self.leader.leader.is_some() {
            return None;
        }
        if let Some(obstacle) = &self.obstacle {
            return Some(format!("no active controller was found; {obstacle}"));
        }
        if self.voters.is_empty() {
            return Some(
                "no node of controller.quorum.bootstrap.servers names a leader. If this node is a controller, its metadata \
                 log is empty: restore __cluster_metadata-0 in metadata.log.dir, or format a new cluster with --standalone. \
                 If it is a broker only, its node.id must not be that of a controller"
                    .to_owned(),
            );
        }
        let ids: Vec<String> = self.voters.iter().map(|voter| voter.key.id.to_string()).collect();
        Some(format!("the controllers {} have elected no leader yet", ids.join(", ")))
    }

    /// Since when this node has heard nothing of what the controller decides, for want of room on the metadata's disk. The only
    /// voter decides nothing either; in place of another the others have elected a leader.
    pub(crate) fn without_news_since(&self) -> Option<Monotonic> {
        let may_have_successor = !self.is_leader || self.voters.len() > 1;
        self.without_room_since.filter(|_| may_have_successor)
    }

    /// Whether there is an active controller, as far as this node can tell. Without one the metadata says nothing of now.
    pub fn has_controller(&self) -> bool {
        self.is_led && !self.is_at_a_standstill()
    }

    /// Whether the metadata cannot change: so many voters refuse connections that the others cannot elect a leader, or the
    /// leader is this node, and has no room for records.
    pub fn is_at_a_standstill(&self) -> bool {
        let is_there = |voter: &&Voter| !self.unreachable.contains(&voter.key.id);
        let lacks_majority = 2 * self.voters.iter().filter(is_there).count() <= self.voters.len();
        let lacks_room = self.is_leader && self.without_room_since.is_some();
        !self.voters.is_empty() && (lacks_majority || lacks_room)
    }
}

/// How far the replicas have come, as the leader knows it.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct QuorumProgress {
    pub voters: Vec<ReplicaProgress>,
    pub observers: Vec<ReplicaProgress>,
    /// The time of the quorum's events, in which the replicas' times are: milliseconds.
    pub now_ms: u64,
}

/// A way to the quorum's task. Clones share it.
#[derive(Clone, Debug)]
pub struct QuorumHandle {
    commands: mpsc::Sender<Command>,
    /// What the controller says has a queue of its own, which others cannot fill.
    controller_messages: mpsc::Sender<ControllerMessage>,
    /// Whether there is a controller that must be waited for.
    has_controller: Arc<AtomicBool>,
    status: watch::Receiver<QuorumStatus>,
    log: Arc<Mutex<MetadataLog>>,
    snapshots: Arc<SnapshotCache>,
    io: Io,
}

/// How another node's request came.
#[derive(Clone, Debug)]
pub struct Via {
    pub listener: Arc<str>,
    /// Of the request's API.
    pub version: i16,
}

/// A batch that the leader of `epoch` wants to append at `base_offset`.
#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) epoch: LeaderEpoch,
    pub(crate) base_offset: Offset,
    /// Encoded, so that nothing that cannot be written gets this far.
    pub(crate) records: Vec<Vec<u8>>,
}

/// The answer to another node's request, with the bytes that it speaks of.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) reply: Reply,
    pub(crate) bytes: Bytes,
}

/// What the controller says, in its order.
#[derive(Debug)]
pub(crate) enum ControllerMessage {
    Append(Append),
    /// All that was decided before this hold has been handed over.
    Held(u64),
}

#[derive(Debug)]
pub(crate) enum Command {
    /// What a snapshot that ends at this offset must say of the quorum.
    VotersBefore(Offset, oneshot::Sender<(KRaftVersion, Option<VoterSet>)>),
    /// This node wrote a snapshot.
    SnapshotTaken(OffsetAndEpoch, u64),
    /// Another node asks.
    Request(Option<String>, Request, oneshot::Sender<Answer>),
    Progress(oneshot::Sender<QuorumProgress>),
    /// This node is about to stop: answered once the quorum needs it no more.
    HandOver(oneshot::Sender<()>),
    /// Raises kraft.version, or only checks whether that can be done.
    UpgradeKRaftVersion {
        version: KRaftVersion,
        validate_only: bool,
        reply: oneshot::Sender<Result<bool, UpgradeError>>,
    },
}

impl QuorumHandle {
    pub fn status(&self) -> QuorumStatus {
        self.status.borrow().clone()
    }

    /// Sees every later status, though not every one between two.
    pub fn watch(&self) -> watch::Receiver<QuorumStatus> {
        self.status.clone()
    }

    pub(crate) fn io(&self) -> &Io {
        &self.io
    }

    pub(crate) fn log(&self) -> &Arc<Mutex<MetadataLog>> {
        &self.log
    }

    pub(crate) fn snapshots(&self) -> &Arc<SnapshotCache> {
        &self.snapshots
    }

    /// Queues a batch. False if the queue is full or the task has ended; the controller keeps fewer in flight than the
    /// queue holds, so that only the latter happens.
    pub(crate) fn append(&self, append: Append) -> bool {
        self.controller_messages
            .try_send(ControllerMessage::Append(append))
            .is_ok()
    }

    /// The node has a controller from now on: before voters are changed it is asked to hold.
    pub(crate) fn attach_controller(&self) {
        self.has_controller.store(true, Ordering::Release);
    }

    /// Answers [`QuorumStatus::hold`]: nothing more is appended before it ends.
    pub(crate) fn held(&self, hold: u64) {
        // Without the task nothing is written any more; the queue has room for one answer beside the batches in flight.
        let _ = self.controller_messages.try_send(ControllerMessage::Held(hold));
    }

    /// kraft.version and voters as of `end`; nothing if the task has ended.
    pub(crate) async fn voters_before(&self, end: Offset) -> Option<(KRaftVersion, Option<VoterSet>)> {
        let (reply, answer) = oneshot::channel();
        self.commands.send(Command::VotersBefore(end, reply)).await.ok()?;
        answer.await.ok()
    }

    pub(crate) async fn snapshot_taken(&self, id: OffsetAndEpoch, size_bytes: u64) {
        // Without the task no snapshots are asked for any more.
        let _ = self.commands.send(Command::SnapshotTaken(id, size_bytes)).await;
    }

    /// Resigns if this node leads, and waits until its successor has announced itself, though not for long. Other nodes must
    /// still reach this one by its listeners: that is how the successor does it.
    pub async fn hand_over(&self) {
        let (reply, done) = oneshot::channel();
        let handed_over = async {
            if self.commands.send(Command::HandOver(reply)).await.is_ok() {
                // If the task has ended there is nothing to wait for.
                let _ = done.await;
            }
        };
        // The task gives up by itself, but not while it waits for room on its disk: only the end of the node ends that.
        let _ = time::timeout(HAND_OVER_WAIT_MAX, handed_over).await;
    }

    /// How far the replicas have come; empty on a node that does not lead, nothing if the task has ended.
    pub async fn progress(&self) -> Option<QuorumProgress> {
        let (reply, answer) = oneshot::channel();
        self.commands.send(Command::Progress(reply)).await.ok()?;
        answer.await.ok()
    }

    /// Raises kraft.version, or only checks whether that can be done. True once the records are written, false if there
    /// is nothing to do, nothing if the task has ended.
    pub async fn upgrade_kraft_version(
        &self,
        version: KRaftVersion,
        validate_only: bool,
    ) -> Option<Result<bool, UpgradeError>> {
        let (reply, answer) = oneshot::channel();
        let upgrade = Command::UpgradeKRaftVersion {
            version,
            validate_only,
            reply,
        };
        self.commands.send(upgrade).await.ok()?;
        answer.await.ok()
    }

    /// Another node's request; nothing if the task has ended.
    pub(crate) async fn request(&self, cluster_id: Option<String>, request: Request) -> Option<Answer> {
        let (reply, answer) = oneshot::channel();
        self.commands
            .send(Command::Request(cluster_id, request, reply))
            .await
            .ok()?;
        answer.await.ok()
    }
}

/// Longer than the quorum's task waits for a successor.
const HAND_OVER_WAIT_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests;
