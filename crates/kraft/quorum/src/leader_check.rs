//! Checks that a leader has this node's last committed batch, before the first Fetch response of a connection is used.
//!
//! The check is an ordinary Fetch without a replica ID, which Kafka also serves and which does not count as progress.
//! One check per connection is enough, because the process at the other end never discards committed records.

use std::sync::Arc;

use klamm_client::{ClientError, Connection};
use klamm_io::Io;
use klamm_raft::ReplicaKey;
use klamm_raft::message::{FetchRequest, FetchedContent, Request, Response};
use klamm_types::{LeaderEpoch, NodeId, Offset, Uuid};
use parking_lot::Mutex;

use crate::error::QuorumError;
use crate::metadata_log::MetadataLog;
use crate::metadata_log::history::BatchFingerprint;
use crate::peers::Payload;
use crate::wire::{self, Sender};

pub(crate) enum LeaderCheckError {
    /// The check has no result, and must be repeated on a new connection.
    Request(ClientError),
    /// The node must stop if it is still in the leader's epoch.
    Fatal(QuorumError),
}

pub(crate) async fn check_leader(
    io: &Io,
    log: &Arc<Mutex<MetadataLog>>,
    connection: &Connection,
    sender: &Sender,
    epoch: LeaderEpoch,
) -> Result<(), LeaderCheckError> {
    let shared = log.clone();
    let read = io
        .disk_threads
        .run_for_quorum(move || shared.lock().last_committed_batch());
    let local = match read.await {
        Ok(Some(local)) => local,
        Ok(None) => return Ok(()),
        Err(error) if error.is_shortage() => {
            return Err(LeaderCheckError::Request(ClientError::Timeout(error.to_string())));
        }
        Err(error) => return Err(LeaderCheckError::Fatal(error)),
    };
    if is_contradicted(connection, sender, epoch, local)
        .await
        .map_err(LeaderCheckError::Request)?
    {
        let offset = local.base_offset;
        let evidence =
            format!("the leader of epoch {epoch} has another record, or none, at the committed offset {offset}");
        return Err(LeaderCheckError::Fatal(log.lock().conflict(evidence)));
    }
    Ok(())
}

/// Returns whether the leader's log proves that it lacks the batch. If the leader has only a snapshot of that offset, the
/// snapshot is checked before it is installed.
async fn is_contradicted(
    connection: &Connection,
    sender: &Sender,
    epoch: LeaderEpoch,
    local: BatchFingerprint,
) -> Result<bool, ClientError> {
    let request = Request::Fetch(FetchRequest {
        replica: ReplicaKey::new(NodeId::NONE, Uuid::ZERO),
        epoch,
        offset: local.base_offset,
        last_fetched_epoch: local.epoch,
        high_watermark: Offset::UNKNOWN,
        max_wait_ms: 0,
        max_bytes: 1,
    });
    let (Response::Fetch { common, content, .. }, payload) = wire::send(connection, sender, &request).await? else {
        unreachable!("a Fetch request has a Fetch response");
    };
    ClientError::check(common.error.0, None)?;
    Ok(match payload {
        Payload::Batches(batches) => batches
            .first()
            .is_some_and(|bytes| BatchFingerprint::parse(bytes) != Some(local)),
        _ => matches!(content, FetchedContent::Diverging(_)),
    })
}
