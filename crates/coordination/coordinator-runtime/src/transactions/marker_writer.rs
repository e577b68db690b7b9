//! Writes the markers that end transactions into the partitions that this broker leads.

use std::sync::Arc;
use std::time::Duration;

use klamm_coordinator::GroupCoordinator;
use klamm_io::{Io, time};
use klamm_log::{AppendOrigin, LogError};
use klamm_records::control::EndTransactionMarker;
use klamm_replica::{
    Append, AppendResult, Commit, Events, Partition, PartitionError, PendingWrite, ReplicaManager, Submission, Wake,
};
use klamm_types::{ErrorCode, ProducerEpoch, ProducerId, TopicPartition};

use crate::groups::{GROUP_METADATA_TOPIC, GroupCoordinators, GroupTask};
use crate::shard::{EndOfTransaction, PendingCall, ShardError, TransactionEnd};

/// A commit or abort marker for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marker {
    pub partition: TopicPartition,
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    pub is_commit: bool,
    /// The epoch of the transaction coordinator that decided the outcome.
    pub coordinator_epoch: i32,
    /// The transaction version of the request that carries the marker.
    pub transaction_version: i16,
}

/// The reason why writing a marker failed.
#[derive(Debug, thiserror::Error)]
pub enum MarkerError {
    /// This broker has no such partition.
    #[error("this broker does not host the partition")]
    UnknownPartition,
    #[error(transparent)]
    Partition(Arc<PartitionError>),
    #[error(transparent)]
    Group(#[from] ShardError),
    /// The marker was appended but not committed, so it may still be lost.
    #[error("the marker was not committed: {0}")]
    Uncommitted(ErrorCode),
}

/// Writes transaction markers to local partitions. Clones write to the same partitions.
#[derive(Clone)]
pub struct MarkerWriter {
    io: Io,
    replicas: Arc<ReplicaManager>,
    groups: GroupCoordinators,
    timeout: Duration,
}

/// A marker after it was submitted.
enum SubmittedMarker {
    Writing(Arc<Partition>, PendingWrite<AppendResult>),
    Decided(AppendState),
}

/// The state of a marker after the attempt to append it.
enum AppendState {
    Partition(Arc<Partition>, AppendResult),
    Group(PendingCall<GroupCoordinator>),
    Done(Result<(), MarkerError>),
}

impl MarkerWriter {
    /// Creates a writer that waits up to `timeout` for replication.
    pub fn new(io: &Io, replicas: Arc<ReplicaManager>, groups: GroupCoordinators, timeout: Duration) -> Self {
        Self {
            io: io.clone(),
            replicas,
            groups,
            timeout,
        }
    }

    /// Writes markers in order, and waits until they are committed. Returns one result for each marker.
    pub async fn write(&self, markers: &[Marker]) -> Vec<Result<(), MarkerError>> {
        let submitted: Vec<_> = markers.iter().map(|marker| self.append(marker)).collect();
        let mut written = Vec::with_capacity(submitted.len());
        for marker in submitted {
            written.push(marker.into_state().await);
        }
        self.await_commit(written).await
    }

    fn append(&self, marker: &Marker) -> SubmittedMarker {
        let name = &marker.partition;
        if *name.topic == *GROUP_METADATA_TOPIC {
            let call = GroupTask::EndTransaction(marker.to_end_of_transaction());
            return SubmittedMarker::Decided(AppendState::Group(self.groups.submit(name.partition, call)));
        }
        let failed = |error| SubmittedMarker::Decided(AppendState::Done(Err(error)));
        let Some(partition) = self.replicas.partition_by_name(&name.topic, name.partition) else {
            return failed(MarkerError::UnknownPartition);
        };
        let record = EndTransactionMarker {
            is_commit: marker.is_commit,
            coordinator_epoch: marker.coordinator_epoch,
        };
        let mut batch = match record.batch(marker.producer_id, marker.producer_epoch, self.io.clock.wall()) {
            Ok(batch) => batch,
            Err(error) => return failed(ShardError::Encode(error).into()),
        };
        let append = Append {
            needs_in_sync_min: true,
            origin: AppendOrigin::Coordinator,
            transaction_version: marker.transaction_version,
        };
        let write = partition.append(Submission::from(batch.as_mut_slice()), append);
        SubmittedMarker::Writing(partition, write)
    }

    async fn await_commit(&self, written: Vec<AppendState>) -> Vec<Result<(), MarkerError>> {
        let wake = Wake::new();
        let waits = written.iter().filter_map(|written| match written {
            AppendState::Partition(partition, _) => Some(partition.park(&wake, Events::OF_COMMIT)),
            AppendState::Group(_) | AppendState::Done(_) => None,
        });
        let _parked: Vec<_> = waits.collect();
        let deadline = self.io.clock.monotonic().plus(self.timeout);
        let mut results = Vec::with_capacity(written.len());
        for written in written {
            results.push(match written {
                AppendState::Done(result) => result,
                AppendState::Group(submitted) => submitted.response().await.map(drop).map_err(MarkerError::from),
                AppendState::Partition(partition, appended) => loop {
                    match partition.commit_of(appended.info.last_offset, appended.leader_epoch) {
                        Commit::Done => break Ok(()),
                        Commit::Lost(error) => break Err(MarkerError::Uncommitted(error)),
                        Commit::Waiting => {}
                    }
                    tokio::select! {
                        biased;
                        () = wake.woken() => {}
                        () = time::sleep_until(&*self.io.clock, deadline) => {
                            break Err(MarkerError::Uncommitted(ErrorCode::REQUEST_TIMED_OUT));
                        }
                    }
                },
            });
        }
        results
    }
}

impl SubmittedMarker {
    /// Waits for the write.
    async fn into_state(self) -> AppendState {
        match self {
            Self::Decided(state) => state,
            Self::Writing(partition, write) => match write.result().await {
                Ok(appended) if appended.is_committed => AppendState::Done(Ok(())),
                Ok(appended) => AppendState::Partition(partition, appended),
                Err(error) => AppendState::Done(Err(MarkerError::Partition(Arc::new(error)))),
            },
        }
    }
}

impl Marker {
    fn to_end_of_transaction(&self) -> EndOfTransaction {
        EndOfTransaction {
            end: TransactionEnd {
                producer_id: self.producer_id,
                producer_epoch: self.producer_epoch,
                is_commit: self.is_commit,
            },
            coordinator_epoch: self.coordinator_epoch,
            transaction_version: self.transaction_version,
        }
    }
}

impl MarkerError {
    /// Returns whether a newer coordinator has fenced the marker.
    pub(super) fn is_fenced(&self) -> bool {
        matches!(self.log_error(), Some(LogError::TransactionCoordinatorFenced(_)))
    }

    /// Returns whether the partition has a later producer epoch and so no longer needs this marker.
    pub(super) fn is_outdated(&self) -> bool {
        matches!(self.log_error(), Some(LogError::InvalidProducerEpoch(_)))
    }

    fn log_error(&self) -> Option<&LogError> {
        let error = match self {
            Self::Partition(error) | Self::Group(ShardError::Append(error)) => error,
            Self::UnknownPartition | Self::Group(_) | Self::Uncommitted(_) => return None,
        };
        match &**error {
            PartitionError::Log(error) => Some(error),
            _ => None,
        }
    }
}
