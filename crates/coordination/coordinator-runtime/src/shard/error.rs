//! Errors of a call to a shard.

use std::sync::Arc;

use klamm_protocol::EncodeError;
use klamm_replica::PartitionError;
use klamm_types::Offset;

#[derive(Clone, Debug, thiserror::Error)]
pub enum ShardError {
    /// This broker does not lead the partition, lost leadership while the call waited, or failed to load the partition.
    #[error("this broker is not the coordinator for the partition")]
    NotCoordinator,
    /// This broker may have missed an election. A listing must not assume that another broker reports the partition.
    #[error("this broker may no longer be the coordinator for the partition")]
    MayBeReplaced,
    /// The shard is still replaying the partition's log.
    #[error("the coordinator's partition is loading")]
    Loading,
    /// The records were not written; nothing has changed.
    #[error("the coordinator's records could not be appended: {0}")]
    Append(Arc<PartitionError>),
    /// The records were appended but not committed in time. They may still be committed later.
    #[error("the coordinator's records were not committed in time")]
    TimedOut,
    /// A record cannot be encoded, which indicates a bug.
    #[error("cannot encode a coordinator record: {0}")]
    Encode(EncodeError),
}

impl ShardError {
    /// Returns the retriable error of a call that depended on a batch at `offset`, which another call failed to write.
    pub(super) fn rolled_back(offset: Offset) -> Self {
        Self::Append(Arc::new(PartitionError::UnexpectedLogEnd(offset)))
    }

    /// Returns whether retrying the call on the same coordinator may succeed.
    pub(crate) fn is_retriable(&self) -> bool {
        matches!(self, Self::Append(_) | Self::TimedOut)
    }
}
