//! The handle to the quorum task, and the messages that it sends to that task.
//!
//! The methods that serve the quorum's APIs are in [`crate::wire`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use klamm_io::{Io, time, watch};
use klamm_raft::message::{Reply, Request};
use klamm_raft::{KRaftVersion, OffsetAndEpoch, UpgradeError, VoterSet};
use klamm_types::{LeaderEpoch, Offset};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::metadata_log::MetadataLog;
use crate::snapshot::SnapshotCache;
use crate::status::{QuorumProgress, QuorumStatus};

/// A handle to the quorum task. Clones share it.
#[derive(Clone, Debug)]
pub struct QuorumHandle {
    pub(crate) commands: mpsc::Sender<Command>,
    /// A separate queue for the controller's messages, so that other senders cannot use up its capacity.
    pub(crate) controller_messages: mpsc::Sender<ControllerMessage>,
    /// Whether this node has a controller, which must then acknowledge a pause (a hold) before each voter change.
    pub(crate) has_controller: Arc<AtomicBool>,
    pub(crate) status: watch::Receiver<QuorumStatus>,
    pub(crate) log: Arc<Mutex<MetadataLog>>,
    pub(crate) snapshots: Arc<SnapshotCache>,
    pub(crate) io: Io,
}

/// The listener and API version of another node's request.
#[derive(Clone, Debug)]
pub struct RequestOrigin {
    pub listener: Arc<str>,
    /// The request's API version.
    pub version: i16,
}

/// A batch that the leader of `epoch` wants to append at `base_offset`.
#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) epoch: LeaderEpoch,
    pub(crate) base_offset: Offset,
    /// The records, which are already encoded so that encoding errors surface before the append.
    pub(crate) records: Vec<Vec<u8>>,
}

/// The response to another node's request, with the log or snapshot bytes that it refers to.
#[derive(Debug)]
pub(crate) struct ReplyWithBytes {
    pub(crate) reply: Reply,
    pub(crate) bytes: Bytes,
}

/// A message from the controller. Messages are processed in order.
#[derive(Debug)]
pub(crate) enum ControllerMessage {
    Append(Append),
    /// The controller acknowledges a hold (a pause for a voter change) and confirms that it has submitted all earlier
    /// records.
    HoldAcknowledged(u64),
}

#[derive(Debug)]
pub(crate) enum Command {
    /// Requests the kraft.version and voters for a snapshot that ends at this offset.
    VotersBefore(Offset, oneshot::Sender<(KRaftVersion, Option<VoterSet>)>),
    /// This node wrote a snapshot.
    SnapshotTaken(OffsetAndEpoch, u64),
    /// A request from another node.
    Request(Option<String>, Request, oneshot::Sender<ReplyWithBytes>),
    Progress(oneshot::Sender<QuorumProgress>),
    /// Requests a leadership handover because this node is about to stop. The reply is sent once the quorum no longer needs
    /// this node.
    Handover(oneshot::Sender<()>),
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

    /// Returns a receiver for status changes. It may skip intermediate values.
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

    /// Queues a batch. Returns `false` if the task has exited. The queue is never full, because its capacity exceeds the
    /// controller's limit on in-flight batches.
    pub(crate) fn append(&self, append: Append) -> bool {
        self.controller_messages
            .try_send(ControllerMessage::Append(append))
            .is_ok()
    }

    /// Registers this node's controller with the quorum task, so that each later voter change first waits for the
    /// controller to pause.
    pub(crate) fn attach_controller(&self) {
        self.has_controller.store(true, Ordering::Release);
    }

    /// Acknowledges [`QuorumStatus::hold`]. The controller appends nothing more until the hold is cleared.
    pub(crate) fn acknowledge_hold(&self, hold: u64) {
        // Sending fails only if the quorum task has exited, because the queue has capacity for this message plus all
        // in-flight batches.
        let _ = self
            .controller_messages
            .try_send(ControllerMessage::HoldAcknowledged(hold));
    }

    /// Returns the kraft.version and voters as of `end`, or `None` if the task has exited.
    pub(crate) async fn voters_before(&self, end: Offset) -> Option<(KRaftVersion, Option<VoterSet>)> {
        let (reply, receiver) = oneshot::channel();
        self.commands.send(Command::VotersBefore(end, reply)).await.ok()?;
        receiver.await.ok()
    }

    pub(crate) async fn snapshot_taken(&self, id: OffsetAndEpoch, size_bytes: u64) {
        // Ignore a send error, because no node can fetch the snapshot after the quorum task has exited.
        let _ = self.commands.send(Command::SnapshotTaken(id, size_bytes)).await;
    }

    /// Resigns if this node leads, and waits briefly for the new leader to announce itself. The listeners must stay
    /// open, because the announcement arrives through them.
    pub async fn hand_over_leadership(&self) {
        let (reply, done) = oneshot::channel();
        let handed_over = async {
            if self.commands.send(Command::Handover(reply)).await.is_ok() {
                // If the task has exited, there is nothing to wait for.
                let _ = done.await;
            }
        };
        // Apply a timeout here as well, because the quorum task's own handover timeout does not fire while that task waits
        // for disk space.
        let _ = time::timeout(HANDOVER_WAIT_MAX, handed_over).await;
    }

    /// Returns the replication progress of all replicas, or `None` if the quorum task has exited. The progress is empty
    /// unless this node is the leader.
    pub async fn progress(&self) -> Option<QuorumProgress> {
        let (reply, receiver) = oneshot::channel();
        self.commands.send(Command::Progress(reply)).await.ok()?;
        receiver.await.ok()
    }

    /// Upgrades kraft.version, or only validates the upgrade. Returns `true` once the records are written, `false` if
    /// there is nothing to do, and `None` if the task has exited.
    pub async fn upgrade_kraft_version(
        &self,
        version: KRaftVersion,
        validate_only: bool,
    ) -> Option<Result<bool, UpgradeError>> {
        let (reply, receiver) = oneshot::channel();
        let upgrade = Command::UpgradeKRaftVersion {
            version,
            validate_only,
            reply,
        };
        self.commands.send(upgrade).await.ok()?;
        receiver.await.ok()
    }

    /// Handles another node's request. Returns `None` if the task has exited.
    pub(crate) async fn request(&self, cluster_id: Option<String>, request: Request) -> Option<ReplyWithBytes> {
        let (reply, receiver) = oneshot::channel();
        self.commands
            .send(Command::Request(cluster_id, request, reply))
            .await
            .ok()?;
        receiver.await.ok()
    }
}

/// The timeout for a leadership handover. It is longer than the quorum task's own wait for a successor.
pub(crate) const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(5);
