//! The errors of tiered storage.

use klamm_client::ClientError;
use klamm_io::object_store::{StoreError, StoreErrorKind};
use klamm_replica::PartitionError;

pub(crate) type Result<T> = std::result::Result<T, TieringError>;

#[derive(Clone, Debug, thiserror::Error)]
pub enum TieringError {
    /// A setting is invalid.
    #[error("{0}")]
    Config(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An object does not have the contents that its metadata describes.
    #[error("{key} is corrupt: {reason}")]
    Corrupt { key: String, reason: String },
    /// A request to the cluster failed.
    #[error("{0}")]
    Cluster(String),
    /// The metadata of some remote records is missing.
    #[error("__remote_log_metadata has lost the segments of these offsets; run klamm remote verify")]
    MetadataLost,
    /// The local replica cannot be read or changed.
    #[error("{0}")]
    Replica(String),
    /// The leadership changed during the operation.
    #[error("this broker no longer leads the partition")]
    NotLeader,
}

impl TieringError {
    pub(crate) fn corrupt(key: &str, reason: impl ToString) -> Self {
        Self::Corrupt {
            key: key.to_owned(),
            reason: reason.to_string(),
        }
    }

    /// Returns the error for a copy of the metadata that is not current, as after a startup or after the metadata topic was
    /// truncated or recreated.
    pub(crate) fn replaying() -> Self {
        Self::Cluster("the remote log metadata is being replayed".to_owned())
    }

    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Store(error) if error.kind == StoreErrorKind::NotFound)
    }

    /// Returns whether the error persists until an operator intervenes.
    pub(crate) fn is_permanent(&self) -> bool {
        self.is_not_found() || matches!(self, Self::Corrupt { .. } | Self::Config(_) | Self::MetadataLost)
    }

    /// Returns whether the bucket has already logged the error, or the error needs no message.
    pub(crate) fn is_reported(&self) -> bool {
        matches!(self, Self::Store(_) | Self::NotLeader) && !self.is_not_found()
    }
}

impl From<ClientError> for TieringError {
    fn from(error: ClientError) -> Self {
        Self::Cluster(error.to_string())
    }
}

impl From<PartitionError> for TieringError {
    fn from(error: PartitionError) -> Self {
        match error {
            PartitionError::NotLeader
            | PartitionError::FencedLeaderEpoch { .. }
            | PartitionError::UnknownLeaderEpoch { .. }
            | PartitionError::Offline => Self::NotLeader,
            error => Self::Replica(error.to_string()),
        }
    }
}
