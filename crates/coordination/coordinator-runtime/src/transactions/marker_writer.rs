//! Writes the markers that end transactions into the partitions that this broker leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_coordinator::GroupCoordinator;
use klamm_io::{Io, time};
use klamm_log::{AppendOrigin, LogError};
use klamm_records::control::EndTransactionMarker;
use klamm_replica::{
    Append, AppendResult, AppendResults, Commit, Events, Partition, PartitionError, PendingWrite, ReplicaManager,
    Submission, Wake,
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

/// The markers of one partition after they were submitted.
enum SubmittedMarkers {
    Writing(Arc<Partition>, Box<PendingWrite<AppendResults>>),
    Decided(Vec<AppendState>),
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

    /// Writes markers, batched by partition, and waits until they are committed. Returns one result for each marker.
    pub async fn write(&self, markers: &[Marker]) -> Vec<Result<(), MarkerError>> {
        let mut written: BTreeMap<usize, AppendState> = BTreeMap::new();
        let mut order: Vec<usize> = (0..markers.len()).collect();
        // The sort is stable, so the markers for one partition keep their order.
        order.sort_by(|a, b| key(&markers[*a]).cmp(&key(&markers[*b])));
        let mut submitted = Vec::new();
        for run in order.chunk_by(|a, b| key(&markers[*a]) == key(&markers[*b])) {
            let run_markers: Vec<&Marker> = run.iter().map(|index| &markers[*index]).collect();
            submitted.push((run, self.append(&run_markers)));
        }
        for (run, submitted) in submitted {
            written.extend(run.iter().copied().zip(submitted.into_states(run.len()).await));
        }
        self.await_commit(written).await
    }

    /// Appends markers that all have the same partition and transaction version.
    fn append(&self, markers: &[&Marker]) -> SubmittedMarkers {
        let Some(first) = markers.first() else {
            return SubmittedMarkers::Decided(Vec::new());
        };
        if *first.partition.topic == *GROUP_METADATA_TOPIC {
            let submit = |marker: &&Marker| {
                let call = GroupTask::EndTransaction(marker.to_end_of_transaction());
                AppendState::Group(self.groups.submit(marker.partition.partition, call))
            };
            return SubmittedMarkers::Decided(markers.iter().map(submit).collect());
        }
        let Some(partition) = self
            .replicas
            .partition_by_name(&first.partition.topic, first.partition.partition)
        else {
            let unknown = |_: &&Marker| AppendState::Done(Err(MarkerError::UnknownPartition));
            return SubmittedMarkers::Decided(markers.iter().map(unknown).collect());
        };
        let now = self.io.clock.wall();
        let batches = markers.iter().map(|marker| {
            let batch = EndTransactionMarker {
                is_commit: marker.is_commit,
                coordinator_epoch: marker.coordinator_epoch,
            };
            batch.batch(marker.producer_id, marker.producer_epoch, now)
        });
        let mut batches: Vec<Vec<u8>> = match batches.collect() {
            Ok(batches) => batches,
            Err(error) => {
                let failed = |_: &&Marker| AppendState::Done(Err(ShardError::Encode(error.clone()).into()));
                return SubmittedMarkers::Decided(markers.iter().map(failed).collect());
            }
        };
        let append = Append {
            needs_in_sync_min: true,
            origin: AppendOrigin::Coordinator,
            transaction_version: first.transaction_version,
        };
        let submissions = batches.iter_mut().map(|batch| Submission::from(batch.as_mut_slice()));
        let write = partition.append(&mut submissions.collect::<Vec<_>>(), append);
        SubmittedMarkers::Writing(partition, Box::new(write))
    }

    async fn await_commit(&self, written: BTreeMap<usize, AppendState>) -> Vec<Result<(), MarkerError>> {
        let wake = Wake::new();
        let waits = written.values().filter_map(|written| match written {
            AppendState::Partition(partition, _) => Some(partition.park(&wake, Events::OF_COMMIT)),
            AppendState::Group(_) | AppendState::Done(_) => None,
        });
        let _parked: Vec<_> = waits.collect();
        let deadline = self.io.clock.monotonic().plus(self.timeout);
        let mut results = Vec::with_capacity(written.len());
        for written in written.into_values() {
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

impl SubmittedMarkers {
    /// Waits for the write, and returns the state of each of the `count` markers.
    async fn into_states(self, count: usize) -> Vec<AppendState> {
        let (partition, write) = match self {
            Self::Decided(states) => return states,
            Self::Writing(partition, write) => (partition, write),
        };
        let failed = |error| AppendState::Done(Err(MarkerError::Partition(error)));
        match write.result().await {
            Ok(appended) => {
                let states = appended.into_iter().map(|appended| match appended {
                    Ok(appended) if appended.is_committed => AppendState::Done(Ok(())),
                    Ok(appended) => AppendState::Partition(partition.clone(), appended),
                    Err(error) => failed(Arc::new(error)),
                });
                states.collect()
            }
            Err(error) => std::iter::repeat_n(Arc::new(error), count).map(failed).collect(),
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

/// Returns the key that markers must share to be appended together.
fn key(marker: &Marker) -> (&TopicPartition, i16) {
    (&marker.partition, marker.transaction_version)
}
