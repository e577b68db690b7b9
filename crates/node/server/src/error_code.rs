//! Maps internal errors to Kafka error codes. All such mappings are in this module. The matches have no `_` arms, so a new
//! error variant does not compile until it is given a code.

use klamm_coordinator_runtime::shard::ShardError;
use klamm_coordinator_runtime::{MarkerError, ShareStateError};
use klamm_log::LogError;
use klamm_quorum::ControllerError;
use klamm_records::validate::{RejectedRecord, ValidationError};
use klamm_records::{CompressionError, DecompressionLimits};
use klamm_replica::PartitionError;
use klamm_share_partitions::SharePartitionError;
use klamm_types::{ErrorCode, Offset};

/// An error as reported to a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: ErrorCode,
    /// Kafka sends a message for only a few errors; clients supply their own for the rest.
    pub(crate) message: Option<String>,
    /// The invalid records of a batch (KIP-467).
    pub(crate) record_errors: Vec<RejectedRecord>,
    pub(crate) log_start_offset: Option<Offset>,
    /// The reason for the broker's log, which the client does not receive.
    pub(crate) cause: Option<Box<str>>,
}

impl Failure {
    /// Creates an error without a message.
    pub(crate) fn bare(code: ErrorCode) -> Self {
        Self {
            code,
            ..Self::default()
        }
    }

    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: Some(message.into()),
            ..Self::default()
        }
    }
}

impl From<ErrorCode> for Failure {
    fn from(code: ErrorCode) -> Self {
        Self::bare(code)
    }
}

impl From<&ValidationError> for Failure {
    fn from(error: &ValidationError) -> Self {
        Self {
            code: error.code(),
            message: error.response_message(),
            record_errors: error.record_errors().to_vec(),
            log_start_offset: None,
            cause: Some(explain_validation_error(error).into()),
        }
    }
}

/// Returns the reason for rejecting a batch. The limit on decompression is explained, because no configuration key shows it.
fn explain_validation_error(error: &ValidationError) -> String {
    if !matches!(error, ValidationError::Compression(CompressionError::TooLarge { .. })) {
        return error.to_string();
    }
    let limits = DecompressionLimits::default();
    format!(
        "{error}. A batch may decompress to {} MiB or to {} times its compressed size, whichever is larger, and to at most \
         {} MiB. Send smaller batches or use gzip",
        limits.bytes_always_allowed >> 20,
        limits.ratio_max,
        limits.bytes_max >> 20
    )
}

/// Maps a partition error.
pub(crate) fn map_partition_error(error: &PartitionError) -> Failure {
    match error {
        PartitionError::NotLeader => ErrorCode::NOT_LEADER_OR_FOLLOWER.into(),
        PartitionError::FencedLeaderEpoch { .. } => ErrorCode::FENCED_LEADER_EPOCH.into(),
        PartitionError::UnknownLeaderEpoch { .. } => ErrorCode::UNKNOWN_LEADER_EPOCH.into(),
        PartitionError::Offline => ErrorCode::KAFKA_STORAGE_ERROR.into(),
        // Use an error code that clients retry.
        PartitionError::DiskFull | PartitionError::SlowDisk | PartitionError::UnexpectedLogEnd(_) => {
            Failure::new(ErrorCode::KAFKA_STORAGE_ERROR, error.to_string())
        }
        PartitionError::NotEnoughReplicas { .. } => ErrorCode::NOT_ENOUGH_REPLICAS.into(),
        PartitionError::OffsetOutOfRange { .. } => ErrorCode::OFFSET_OUT_OF_RANGE.into(),
        PartitionError::OffsetNotAvailable => ErrorCode::OFFSET_NOT_AVAILABLE.into(),
        PartitionError::DeletionNotAllowed => ErrorCode::POLICY_VIOLATION.into(),
        PartitionError::ReadOnlyMirror | PartitionError::MirrorFenced => {
            Failure::new(ErrorCode::POLICY_VIOLATION, error.to_string())
        }
        PartitionError::OffsetMovedToTieredStorage { log_start_offset } => Failure {
            log_start_offset: Some(*log_start_offset),
            ..ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE.into()
        },
        // Kafka returns UNKNOWN_SERVER_ERROR, which many clients do not retry.
        PartitionError::Remote(_) => ErrorCode::KAFKA_STORAGE_ERROR.into(),
        PartitionError::Log(error) => map_log_error(error),
    }
}

/// Maps a coordinator error (`CoordinatorOperationExceptionHelper` in Kafka).
pub(crate) fn map_coordinator_error(error: &ShardError) -> ErrorCode {
    match error {
        ShardError::NotCoordinator | ShardError::MayBeReplaced => ErrorCode::NOT_COORDINATOR,
        ShardError::Loading => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        ShardError::TimedOut => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        ShardError::Encode(_) => ErrorCode::UNKNOWN_SERVER_ERROR,
        ShardError::Append(error) => match map_partition_error(error).code {
            ErrorCode::NOT_ENOUGH_REPLICAS => ErrorCode::COORDINATOR_NOT_AVAILABLE,
            ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::KAFKA_STORAGE_ERROR => ErrorCode::NOT_COORDINATOR,
            ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE => ErrorCode::UNKNOWN_SERVER_ERROR,
            code => code,
        },
    }
}

/// Maps a share partition's fetch or acknowledgement error.
pub(crate) fn map_share_partition_error(error: &SharePartitionError) -> Failure {
    match error {
        SharePartitionError::Log(error) => map_partition_error(error),
        SharePartitionError::State(error) => map_share_state_error(error),
        SharePartitionError::Rejected(rejection) => Failure::new(rejection.code, rejection.message),
        SharePartitionError::NotLoaded => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.into(),
    }
}

/// Maps a share coordinator error. If the partition leader is fenced, members get NOT_LEADER_OR_FOLLOWER.
pub(crate) fn map_share_state_error(error: &ShareStateError) -> Failure {
    let code = match error {
        ShareStateError::NoCoordinator(_) => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        ShareStateError::Rejected { code, .. } => match *code {
            ErrorCode::FENCED_LEADER_EPOCH | ErrorCode::FENCED_STATE_EPOCH => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            code @ (ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => code,
            _ => ErrorCode::UNKNOWN_SERVER_ERROR,
        },
    };
    Failure::new(code, error.to_string())
}

/// Maps a controller error.
pub(crate) fn map_controller_error(error: ControllerError) -> ErrorCode {
    match error {
        ControllerError::NotController => ErrorCode::NOT_CONTROLLER,
        ControllerError::TimedOut => ErrorCode::REQUEST_TIMED_OUT,
        ControllerError::InvalidRecords => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}

/// Maps an error from writing a transaction marker. An unavailable group coordinator is reported to the transaction
/// coordinator as NOT_LEADER_OR_FOLLOWER.
pub(crate) fn map_marker_error(error: &MarkerError) -> ErrorCode {
    match error {
        MarkerError::UnknownPartition => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        MarkerError::Partition(error) => map_partition_error(error).code,
        MarkerError::Uncommitted(error) => *error,
        MarkerError::Group(error) => match map_coordinator_error(error) {
            ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::NOT_COORDINATOR => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            error => error,
        },
    }
}

/// Replaces PRODUCER_FENCED with INVALID_PRODUCER_EPOCH for old producers.
pub(crate) fn downgrade_producer_fenced(error: ErrorCode, supports_fenced: bool) -> ErrorCode {
    match error {
        ErrorCode::PRODUCER_FENCED if !supports_fenced => ErrorCode::INVALID_PRODUCER_EPOCH,
        error => error,
    }
}

/// Translates the transaction coordinator's error code into the error code that the partition leader returns to the
/// producer.
pub(crate) fn map_verification_error(error: ErrorCode, supports_abortable: bool) -> ErrorCode {
    match error {
        ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH,
        ErrorCode::TRANSACTION_ABORTABLE if !supports_abortable => ErrorCode::INVALID_TXN_STATE,
        error => error,
    }
}

/// Maps a log error.
pub(crate) fn map_log_error(error: &LogError) -> Failure {
    match error {
        LogError::Disk { .. } | LogError::Failed(_) | LogError::OutOfDescriptors { .. } => {
            ErrorCode::KAFKA_STORAGE_ERROR.into()
        }
        // Use an error code that clients retry.
        LogError::OutOfSpace { .. } => Failure::new(ErrorCode::KAFKA_STORAGE_ERROR, error.to_string()),
        // The log's files are corrupt: the partition stops, and the client looks for another replica.
        LogError::Corrupt { .. } | LogError::InvariantViolated(_) => ErrorCode::KAFKA_STORAGE_ERROR.into(),
        LogError::OffsetOutOfRange { .. } => ErrorCode::OFFSET_OUT_OF_RANGE.into(),
        LogError::Invalid(error) => error.into(),
        LogError::CorruptRecord(_) => ErrorCode::CORRUPT_MESSAGE.into(),
        LogError::RecordBatchTooLarge { .. } => ErrorCode::RECORD_LIST_TOO_LARGE.into(),
        LogError::UnexpectedAppendOffset { .. } | LogError::OffsetsOutOfOrder | LogError::Unjustified(_) => {
            ErrorCode::UNKNOWN_SERVER_ERROR.into()
        }
        LogError::OutOfOrderSequence(_) => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER.into(),
        LogError::InvalidProducerEpoch(_) => ErrorCode::INVALID_PRODUCER_EPOCH.into(),
        LogError::InvalidTxnState(_) => ErrorCode::INVALID_TXN_STATE.into(),
        LogError::TransactionCoordinatorFenced(_) => ErrorCode::TRANSACTION_COORDINATOR_FENCED.into(),
        LogError::InvalidRecord(_) => ErrorCode::INVALID_RECORD.into(),
        LogError::InconsistentTopicId { .. } => ErrorCode::INCONSISTENT_TOPIC_ID.into(),
    }
}
