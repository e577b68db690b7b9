//! The reasons for which a partition stops copying, classified by whether it may start again.

use klamm_client::ClientError;
use klamm_log::LogError;
use klamm_mirror::FailureKind;
use klamm_mirror::batch::InvalidBatch;
use klamm_replica::PartitionError;
use klamm_types::{ErrorCode, Offset};

pub(super) type Result<T> = std::result::Result<T, Interruption>;

#[derive(Clone, Debug)]
pub(super) enum Interruption {
    /// The task reports this problem and starts over after a backoff.
    Retry(String),
    /// The source's metadata shows a failure. It may be stale, so the task keeps checking and stores nothing.
    Suspect(FailureKind, String),
    /// The failure is stored, and only the operator can resume the partition.
    Fail(FailureKind, String),
}

impl Interruption {
    /// Reports an empty fetch below the source's high watermark, which proves nothing about the offset.
    pub(super) fn no_records(offset: Offset) -> Self {
        Self::Retry(format!(
            "the source returns no records at offset {offset}; check its disk and its remote storage. If compaction has removed \
             the end of the partition, produce one more record to it"
        ))
    }
}

impl From<ClientError> for Interruption {
    fn from(error: ClientError) -> Self {
        Self::Retry(if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) {
            "the source denies access to the topic; grant Read and Describe to the mirror's principal".to_owned()
        } else {
            format!("cannot read the source: {error}")
        })
    }
}

impl From<PartitionError> for Interruption {
    fn from(error: PartitionError) -> Self {
        let message = format!("cannot update the local partition: {error}");
        match error {
            PartitionError::Log(LogError::InvalidTxnState(_)) => Self::Fail(FailureKind::InvalidBatch, message),
            _ => Self::Retry(message),
        }
    }
}

impl From<InvalidBatch> for Interruption {
    fn from(error: InvalidBatch) -> Self {
        Self::Fail(
            FailureKind::InvalidBatch,
            format!("a record batch at the end of the copy is invalid: {error}"),
        )
    }
}
