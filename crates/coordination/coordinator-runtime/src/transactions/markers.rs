//! Sends the markers of decided transactions to the partition leaders, and retries until all markers are written.
//!
//! At most one request per leader is in flight. Markers that arrive in the meantime are batched into the next request, so
//! batching needs no timer. A duplicate marker is harmless unless the producer has started its next transaction under the
//! same epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use klamm_channels::BrokerChannels;
use klamm_io::metrics::{Gauge, Metric};
use klamm_io::{Backoff, Io, TaskKind, Tasks, time};
use klamm_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use klamm_protocol::messages::write_txn_markers_response::WriteTxnMarkersResponse;
use klamm_quorum::{MetadataCache, PublishedImage};
use klamm_transactions::{Markers, TransactionCall};
use klamm_types::{ErrorCode, NodeId, PartitionId, TopicPartition};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Marker, MarkerError, MarkerWriter, TRANSACTION_STATE_TOPIC, TransactionCoordinators};
use crate::shard::{CoordinatorEpoch, Outbox};

/// Collects the markers of this broker's transaction coordinators.
#[derive(Debug)]
pub struct MarkerOutbox {
    /// The markers that wait to be sent. The list has at most one entry for each transactional id that this broker
    /// coordinates.
    pending: Mutex<Vec<PendingMarkers>>,
    wakeup: Notify,
    /// How often the coordinator of each `__transaction_state` partition has been unloaded on this broker.
    unload_counts: Mutex<BTreeMap<PartitionId, u64>>,
    /// The number of transactions with unwritten markers.
    unfinished: Gauge,
}

/// A transaction and some of the partitions that still need its marker.
#[derive(Debug)]
struct PendingMarkers {
    transaction: Arc<EndingTransaction>,
    partitions: Vec<TopicPartition>,
}

#[derive(Debug)]
struct EndingTransaction {
    from: CoordinatorEpoch,
    /// The coordinator partition's unload count when the markers were queued. It identifies the coordinator instance.
    generation: u64,
    markers: Markers,
    /// The number of partitions that still need the marker.
    missing: AtomicUsize,
    unfinished: Gauge,
}

/// The result of writing a marker.
enum Outcome {
    Written,
    /// The write must be retried, possibly on another leader.
    Retry,
    /// A newer coordinator is responsible for the transaction.
    Fenced,
}

/// Sends markers to the partition leaders.
#[derive(Clone)]
pub(crate) struct MarkerSender {
    pub(crate) io: Io,
    pub(crate) node_id: NodeId,
    pub(crate) metadata: MetadataCache,
    pub(crate) writer: MarkerWriter,
    pub(crate) channels: BrokerChannels,
    pub(crate) coordinators: TransactionCoordinators,
}

/// The queue of markers that wait to be sent to one partition leader.
#[derive(Debug, Default)]
struct LeaderQueue {
    pending: Mutex<Vec<PendingMarkers>>,
    wakeup: Notify,
}

impl MarkerOutbox {
    pub(super) fn new(io: &Io) -> Arc<Self> {
        Arc::new(Self {
            pending: Mutex::default(),
            wakeup: Notify::new(),
            unload_counts: Mutex::default(),
            unfinished: io.metrics.gauge(&UNFINISHED, Vec::new()),
        })
    }

    fn push(&self, pending: PendingMarkers) {
        self.pending.lock().push(pending);
        self.wakeup.notify_one();
    }

    fn unload_count(&self, partition: PartitionId) -> u64 {
        self.unload_counts.lock().get(&partition).copied().unwrap_or(0)
    }

    /// Returns whether the coordinator instance that sent the markers is still loaded. A reloaded coordinator sends its own
    /// markers and completes the transaction. A marker that the old instance sent later could end the producer's next
    /// transaction.
    fn is_current(&self, transaction: &EndingTransaction) -> bool {
        transaction.generation == self.unload_count(transaction.from.partition)
    }
}

impl Outbox<Markers> for MarkerOutbox {
    fn send(&self, from: CoordinatorEpoch, outgoing: Vec<Markers>) {
        let generation = self.unload_count(from.partition);
        for markers in outgoing {
            self.unfinished.add(1);
            let partitions: Vec<_> = markers.transaction.partitions.iter().cloned().collect();
            self.push(PendingMarkers {
                transaction: Arc::new(EndingTransaction {
                    from,
                    generation,
                    missing: AtomicUsize::new(partitions.len()),
                    markers,
                    unfinished: self.unfinished.clone(),
                }),
                partitions,
            });
        }
    }

    fn on_unload(&self, partition: PartitionId) {
        *self.unload_counts.lock().entry(partition).or_default() += 1;
    }
}

impl Drop for EndingTransaction {
    fn drop(&mut self) {
        self.unfinished.add(-1);
    }
}

impl MarkerSender {
    /// Starts the task that drains `outbox`. It runs until `tasks` is cancelled.
    pub(crate) fn start(self, outbox: Arc<MarkerOutbox>, tasks: &Tasks) {
        let scope = tasks.clone();
        tasks.spawn(TaskKind::TransactionMarkers, async move {
            let mut leaders: BTreeMap<NodeId, Arc<LeaderQueue>> = BTreeMap::new();
            while !scope.is_cancelled() {
                outbox.wakeup.notified().await;
                let pending = std::mem::take(&mut *outbox.pending.lock());
                let mut by_leader = self.group_by_leader(pending, &outbox);
                let local = by_leader.remove(&self.node_id);
                for (leader, pending) in by_leader {
                    let queue = leaders.entry(leader).or_insert_with(|| {
                        let queue = Arc::new(LeaderQueue::default());
                        let sending = self
                            .clone()
                            .send_to_leader(leader, queue.clone(), outbox.clone(), scope.clone());
                        scope.spawn(TaskKind::TransactionMarkers, sending);
                        queue
                    });
                    queue.pending.lock().extend(pending);
                    queue.wakeup.notify_one();
                }
                if let Some(local) = local {
                    let sender = self.clone();
                    let outbox = outbox.clone();
                    scope.spawn(TaskKind::TransactionMarkers, async move {
                        let outcomes = sender.write_local(&local).await;
                        sender.handle_outcomes(local, outcomes, &outbox).await;
                    });
                }
            }
        });
    }

    /// Sends the markers for one remote leader, one request at a time.
    async fn send_to_leader(self, leader: NodeId, queue: Arc<LeaderQueue>, outbox: Arc<MarkerOutbox>, scope: Tasks) {
        while !scope.is_cancelled() {
            queue.wakeup.notified().await;
            let mut pending = queue.take();
            pending.retain(|pending| outbox.is_current(&pending.transaction));
            if pending.is_empty() {
                continue;
            }
            let outcomes = self.write_remote(leader, &pending).await;
            // Let the coordinator record the completed transactions while the next request is in flight.
            let sender = self.clone();
            let outbox = outbox.clone();
            scope.spawn(TaskKind::TransactionMarkers, async move {
                sender.handle_outcomes(pending, outcomes, &outbox).await;
            });
        }
    }

    /// Groups markers by the current leader of their partition. Markers for leaderless partitions are retried, and markers
    /// for deleted partitions are dropped.
    fn group_by_leader(
        &self,
        pending: Vec<PendingMarkers>,
        outbox: &Arc<MarkerOutbox>,
    ) -> BTreeMap<NodeId, Vec<PendingMarkers>> {
        let metadata = self.metadata.load();
        let mut by_leader: BTreeMap<NodeId, Vec<PendingMarkers>> = BTreeMap::new();
        let mut finished = Vec::new();
        for PendingMarkers {
            transaction,
            partitions,
        } in pending
        {
            if !outbox.is_current(&transaction) || !self.is_coordinator(&metadata, transaction.from) {
                continue;
            }
            let mut partitions_by_leader: BTreeMap<Option<NodeId>, Vec<TopicPartition>> = BTreeMap::new();
            for partition in partitions {
                partitions_by_leader
                    .entry(leader(&metadata, &partition))
                    .or_default()
                    .push(partition);
            }
            for (leader, partitions) in partitions_by_leader {
                let pending = PendingMarkers {
                    transaction: transaction.clone(),
                    partitions,
                };
                match leader {
                    Some(leader) => by_leader.entry(leader).or_default().push(pending),
                    None => finished.push(pending),
                }
            }
        }
        // Retry leaderless partitions as if the write had failed.
        for pending in by_leader.remove(&NodeId::NONE).unwrap_or_default() {
            self.retry(pending, outbox);
        }
        if !finished.is_empty() {
            let sender = self.clone();
            let outbox = outbox.clone();
            self.io.tasks.spawn(TaskKind::TransactionMarkers, async move {
                let outcomes = finished
                    .iter()
                    .map(|pending| pending.all(|| Outcome::Written))
                    .collect();
                sender.handle_outcomes(finished, outcomes, &outbox).await;
            });
        }
        by_leader
    }

    /// Returns whether this broker still leads the coordinator partition. A new leader sends its own markers.
    fn is_coordinator(&self, metadata: &PublishedImage, from: CoordinatorEpoch) -> bool {
        let topic = metadata.image.topics.get_by_name(TRANSACTION_STATE_TOPIC);
        let partition = topic.and_then(|topic| topic.partition(from.partition));
        partition.is_some_and(|partition| partition.leader == self.node_id)
    }

    async fn write_local(&self, pending: &[PendingMarkers]) -> Vec<Vec<Outcome>> {
        let markers = pending.iter().flat_map(|pending| {
            let marker_for = |partition: &TopicPartition| pending.transaction.marker(partition.clone());
            pending.partitions.iter().map(marker_for)
        });
        let results = self.writer.write(&markers.collect::<Vec<_>>()).await;
        let mut results = results.into_iter().map(|result| match result {
            Ok(()) => Outcome::Written,
            Err(error) => local_outcome(&error),
        });
        let take_outcomes = |pending: &PendingMarkers| results.by_ref().take(pending.partitions.len()).collect();
        pending.iter().map(take_outcomes).collect()
    }

    async fn write_remote(&self, leader: NodeId, pending: &[PendingMarkers]) -> Vec<Vec<Outcome>> {
        let request = WriteTxnMarkersRequest {
            markers: pending.iter().map(PendingMarkers::request).collect(),
            ..Default::default()
        };
        match self.channels.send(leader, &request).await {
            Ok(response) => pending.iter().map(|pending| pending.outcomes(&response)).collect(),
            Err(error) => {
                tracing::info!(target: TARGET, "Failed to send transaction markers to broker {leader}: {error}. Retrying.");
                pending.iter().map(|pending| pending.all(|| Outcome::Retry)).collect()
            }
        }
    }

    /// Reports completed transactions to their coordinators and requeues the failed markers.
    async fn handle_outcomes(
        &self,
        pending: Vec<PendingMarkers>,
        outcomes: Vec<Vec<Outcome>>,
        outbox: &Arc<MarkerOutbox>,
    ) {
        let mut completed = Vec::new();
        for (pending, outcomes) in pending.into_iter().zip(outcomes) {
            let written = outcomes
                .iter()
                .filter(|outcome| matches!(outcome, Outcome::Written))
                .count();
            if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Fenced)) {
                tracing::info!(target: TARGET, "Dropping the transaction markers of {}: this coordinator is fenced",
                    pending.transaction.markers.transactional_id);
                continue;
            }
            let missing = pending.transaction.missing.fetch_sub(written, Ordering::AcqRel) - written;
            if missing == 0 {
                completed.push(pending.transaction);
                continue;
            }
            let retries = pending.partitions.into_iter().zip(outcomes);
            let retries = retries.filter(|(_, outcome)| matches!(outcome, Outcome::Retry));
            let partitions: Vec<_> = retries.map(|(partition, _)| partition).collect();
            if !partitions.is_empty() {
                let transaction = pending.transaction;
                self.retry(
                    PendingMarkers {
                        transaction,
                        partitions,
                    },
                    outbox,
                );
            }
        }
        let submitted = completed.into_iter().map(|transaction| {
            let call = TransactionCall::MarkersWritten(transaction.markers.clone());
            (self.coordinators.submit(transaction.from.partition, call), transaction)
        });
        let mut submitted: Vec<_> = submitted.collect();
        // Yield as `PendingCall::response` does, so that calls submitted in the meantime share one batch with these calls.
        time::yield_now().await;
        for (submitted, _) in &mut submitted {
            // Start all appends first, so that one coordinator's wait for replication does not delay the others.
            submitted.flush().await;
        }
        for (submitted, transaction) in submitted {
            // Other errors need no retry: a new or reloaded coordinator finds the pending markers in its log.
            if submitted.response().await.is_err_and(|error| error.is_retriable()) {
                let sender = self.clone();
                let retrying = async move { sender.retry_markers_written(&transaction).await };
                self.io.tasks.spawn(TaskKind::TransactionMarkers, retrying);
            }
        }
    }

    /// Repeatedly notifies the coordinator, with backoff, that the markers are written, until the coordinator has recorded
    /// the transaction as complete.
    async fn retry_markers_written(&self, transaction: &EndingTransaction) {
        let mut backoff = Backoff::without_jitter(RETRY_BACKOFF, RETRY_BACKOFF_MAX);
        loop {
            backoff.wait().await;
            let call = TransactionCall::MarkersWritten(transaction.markers.clone());
            match self.coordinators.call(transaction.from.partition, call).await {
                Err(error) if error.is_retriable() => {}
                _ => return,
            }
        }
    }

    fn retry(&self, pending: PendingMarkers, outbox: &Arc<MarkerOutbox>) {
        let outbox = outbox.clone();
        self.io.tasks.spawn(TaskKind::TransactionMarkers, async move {
            time::sleep(RETRY_BACKOFF).await;
            outbox.push(pending);
        });
    }
}

impl LeaderQueue {
    /// Takes the markers for the next request. A request has at most one marker per producer, because the response is keyed
    /// by producer id. The queue can hold two markers for a producer if its coordinator was reloaded.
    fn take(&self) -> Vec<PendingMarkers> {
        let mut producers = BTreeSet::new();
        let mut pending = self.pending.lock();
        let all = std::mem::take(&mut *pending).into_iter();
        let (next, later) =
            all.partition(|pending| producers.insert(pending.transaction.markers.transaction.producer.id));
        *pending = later;
        if !pending.is_empty() {
            self.wakeup.notify_one();
        }
        next
    }
}

impl EndingTransaction {
    fn marker(&self, partition: TopicPartition) -> Marker {
        Marker {
            partition,
            producer_id: self.markers.transaction.producer.id,
            producer_epoch: self.markers.transaction.producer.epoch,
            is_commit: self.markers.is_commit(),
            coordinator_epoch: self.from.leader_epoch.0,
            transaction_version: self.markers.transaction.version.0,
        }
    }
}

impl PendingMarkers {
    fn all(&self, outcome: impl Fn() -> Outcome) -> Vec<Outcome> {
        self.partitions.iter().map(|_| outcome()).collect()
    }

    fn request(&self) -> WritableTxnMarker {
        let EndingTransaction { from, markers, .. } = &*self.transaction;
        let topics = TopicPartition::by_topic(&self.partitions);
        let topics = topics
            .into_iter()
            .map(|(topic, partition_indexes)| WritableTxnMarkerTopic {
                name: topic.to_string(),
                partition_indexes,
                ..Default::default()
            });
        WritableTxnMarker {
            producer_id: markers.transaction.producer.id.0,
            producer_epoch: markers.transaction.producer.epoch.0,
            transaction_result: markers.is_commit(),
            topics: topics.collect(),
            coordinator_epoch: from.leader_epoch.0,
            transaction_version: i8::try_from(markers.transaction.version.0).unwrap_or(0),
            ..Default::default()
        }
    }

    fn outcomes(&self, response: &WriteTxnMarkersResponse) -> Vec<Outcome> {
        let id = self.transaction.markers.transaction.producer.id.0;
        let producer_markers = response.markers.iter().filter(|marker| marker.producer_id == id);
        let topics: Vec<_> = producer_markers.flat_map(|marker| &marker.topics).collect();
        let outcome = |partition: &TopicPartition| {
            let topics = topics.iter().filter(|topic| topic.name == *partition.topic);
            let mut partitions = topics.flat_map(|topic| &topic.partitions);
            let result = partitions.find(|result| result.partition_index == partition.partition.0);
            result.map_or(Outcome::Retry, |result| remote_outcome(ErrorCode(result.error_code)))
        };
        self.partitions.iter().map(outcome).collect()
    }
}

fn local_outcome(error: &MarkerError) -> Outcome {
    match error {
        error if error.is_fenced() => Outcome::Fenced,
        error if error.is_outdated() => Outcome::Written,
        _ => Outcome::Retry,
    }
}

/// Classifies a remote leader's error code. No marker is needed if the partition has a later producer epoch or its
/// message format has no markers.
fn remote_outcome(error: ErrorCode) -> Outcome {
    match error {
        ErrorCode::NONE
        | ErrorCode::INVALID_PRODUCER_EPOCH
        | ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT
        | ErrorCode::UNSUPPORTED_VERSION => Outcome::Written,
        ErrorCode::TRANSACTION_COORDINATOR_FENCED => Outcome::Fenced,
        _ => Outcome::Retry,
    }
}

/// Returns a partition's leader, [`NodeId::NONE`] if it currently has none, or `None` if the partition was deleted.
fn leader(metadata: &PublishedImage, partition: &TopicPartition) -> Option<NodeId> {
    let topic = metadata.image.topics.get_by_name(&partition.topic)?;
    Some(topic.partition(partition.partition)?.leader)
}

static UNFINISHED: Metric = Metric {
    name: "klamm_transactions_without_all_markers",
    mbean: Some("kafka.coordinator.transaction:type=TransactionMarkerChannelManager,name=UnknownDestinationQueueSize"),
    help: "Committing or aborting transactions whose markers have not been written to all partitions yet",
};
const TARGET: &str = "kafka.coordinator.transaction.TransactionMarkerChannelManager";
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use klamm_io::sim;
    use klamm_transactions::{Producer, Transaction, TransactionState, TransactionVersion};
    use klamm_types::{LeaderEpoch, ProducerEpoch, ProducerId, Timestamp};

    use super::*;

    fn markers(producer: i64) -> Markers {
        let transaction = Transaction {
            producer: Producer::new(producer, 0),
            last_producer_epoch: ProducerEpoch::NONE,
            previous_producer_id: ProducerId::NONE,
            next_producer_id: ProducerId::NONE,
            timeout_ms: 60_000,
            state: TransactionState::PrepareCommit,
            partitions: [TopicPartition::new("orders", 0)].into(),
            started_at: Timestamp(1),
            updated_at: Timestamp(1),
            version: TransactionVersion(2),
        };
        Markers {
            transactional_id: format!("transfers-{producer}").into(),
            transaction: transaction.into(),
        }
    }

    #[test]
    fn a_request_has_at_most_one_marker_per_producer() {
        sim::run(1, |simulation| async move {
            let outbox = MarkerOutbox::new(&simulation.host("broker").io());
            // Two successive coordinators send markers for the same transaction.
            for (leader_epoch, producers) in [(5, vec![7, 8]), (7, vec![7])] {
                let from = CoordinatorEpoch {
                    partition: PartitionId(0),
                    leader_epoch: LeaderEpoch(leader_epoch),
                };
                outbox.send(from, producers.into_iter().map(markers).collect());
            }
            let queue = LeaderQueue::default();
            queue.pending.lock().append(&mut outbox.pending.lock());
            let requests = [(); 3].map(|()| queue.take());
            let epochs = requests.map(|pending| {
                let epochs = pending.iter().map(|pending| pending.transaction.from.leader_epoch.0);
                epochs.collect::<Vec<_>>()
            });
            assert_eq!(epochs, [vec![5, 5], vec![7], vec![]]);
        });
    }

    /// The old and the reloaded coordinator use the same epoch, so no partition would reject the old coordinator's leftover
    /// markers.
    #[test]
    fn only_the_markers_of_a_reloaded_coordinator_are_current() {
        sim::run(2, |simulation| async move {
            let outbox = MarkerOutbox::new(&simulation.host("broker").io());
            let from = CoordinatorEpoch {
                partition: PartitionId(3),
                leader_epoch: LeaderEpoch(5),
            };
            outbox.send(from, vec![markers(7)]);
            outbox.on_unload(from.partition);
            outbox.send(from, vec![markers(7)]);
            outbox.on_unload(PartitionId(4));
            let pending = std::mem::take(&mut *outbox.pending.lock());
            let are_current = pending.iter().map(|pending| outbox.is_current(&pending.transaction));
            assert_eq!(are_current.collect::<Vec<_>>(), [false, true]);
        });
    }
}
