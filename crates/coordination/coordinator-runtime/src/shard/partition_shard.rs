//! Runs the state machine of one partition: handles calls, replays and appends their records, responds once those are
//! committed, and rolls back what could not be appended.
//!
//! Invariants: the machine has replayed exactly the log, the unwritten batches and the open batch; no call completes before all earlier
//! records are committed; each call completes once, with a response or an error. A shard in which an assertion failed
//! is reloaded.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_lifecycle::BrokerSession;
use klamm_log::AppendOrigin;
use klamm_machine::OutcomeOf;
use klamm_records::Compression;
use klamm_records::control::EndTransactionMarker;
use klamm_replica::{Append, Events, ParkGuard, Partition, PartitionError, Submission, Wake};
use klamm_types::{LeaderEpoch, NodeId, Offset, Timestamp};

use super::batch::OpenBatch;
use super::contract::{CoordinatorEpoch, Delivery, EndOfTransaction, Outbox, ShardMachine, Ticket, Writer};
use super::encoded_records::EncodedRecords;
use super::error::ShardError;
use super::loader::LoadedMachine;
use super::machine_metrics::MetricValue;
use super::metrics::ShardMetrics;
use super::pending_responses::{PendingResponses, Reply, fail, send};
use super::unwritten_batches::{BatchInfo, FailedBatch, UnwrittenBatches};

/// The state machine of one partition whose log has been replayed, with the calls that wait for a response.
pub(super) struct PartitionShard<M: ShardMachine> {
    machine: M,
    partition: Arc<Partition>,
    leader_epoch: LeaderEpoch,
    batch: OpenBatch,
    /// Whether the open batch continues a decision whose first records are already in the log.
    is_torn: bool,
    /// The encoded records of the current decision.
    encoded: EncodedRecords,
    /// Responses whose records are in the open batch.
    open: Vec<PendingResponses<M::CallResponse>>,
    unwritten: UnwrittenBatches<M::CallResponse>,
    /// Responses whose records are written but not committed, in log order, each with the time by which they must be.
    uncommitted: VecDeque<(Monotonic, PendingResponses<M::CallResponse>)>,
    /// The committed offset as known to the machine.
    committed: Offset,
    /// Messages to other nodes, ordered by the offset that must be committed before they are sent.
    outgoing: VecDeque<(Offset, M::Outgoing)>,
    outbox: Arc<dyn Outbox<M::Outgoing>>,
    /// The parked calls, whose responses a later decision will deliver.
    parked: BTreeMap<Ticket, Reply<M::CallResponse>>,
    next_ticket: u64,
    /// The subscription to writes and high watermark changes, present while records are uncommitted.
    subscription: Option<ParkGuard>,
    /// Whether the shard is being modified. If the flag is already set when a modification starts, a panic interrupted the
    /// previous modification.
    is_modifying: bool,
    /// The reason why the last batch was rolled back.
    failure: Option<ShardError>,
    /// The end of the backoff that delays the machine's timers after a failed append.
    not_before: Option<Timestamp>,
    settings: ShardSettings,
}

/// The settings shared by all shards of a worker.
#[derive(Clone)]
pub(super) struct ShardSettings {
    pub(super) node_id: NodeId,
    pub(super) session: BrokerSession,
    pub(super) compression: Compression,
    /// `offsets.commit.timeout.ms`
    pub(super) commit_timeout: Duration,
    pub(super) wake: Wake,
    pub(super) metrics: ShardMetrics,
}

/// An error indicating that the shard's state no longer matches its log, so the shard must be reloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OutOfSync;

/// The current time on each clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    /// The steady clock, which state machines use for their deadlines.
    pub(super) wall: Timestamp,
    /// The time on the system clock. Records use this time because the log validates record timestamps against that clock.
    pub(super) system: Timestamp,
    pub(super) monotonic: Monotonic,
}

impl<M: ShardMachine> PartitionShard<M> {
    pub(super) fn new(
        loaded: LoadedMachine<M>,
        partition: Arc<Partition>,
        leader_epoch: LeaderEpoch,
        outbox: Arc<dyn Outbox<M::Outgoing>>,
        settings: ShardSettings,
    ) -> Result<Self, PartitionError> {
        let bytes_max = partition.batch_bytes_max()?;
        let mut machine = loaded.machine;
        let committed = loaded.high_watermark.min(loaded.end);
        machine.commit(committed);
        Ok(Self {
            machine,
            partition,
            leader_epoch,
            batch: OpenBatch::new(loaded.end, settings.compression, bytes_max),
            is_torn: false,
            encoded: EncodedRecords::default(),
            open: Vec::new(),
            unwritten: UnwrittenBatches::new(),
            uncommitted: VecDeque::new(),
            committed,
            outgoing: VecDeque::new(),
            outbox,
            parked: BTreeMap::new(),
            next_ticket: 0,
            subscription: None,
            is_modifying: false,
            failure: None,
            not_before: None,
            settings,
        })
    }

    pub(super) fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    pub(super) fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// Returns whether another broker may lead the partition, in which case the machine's state may be stale.
    ///
    /// Returns `true` if the local replica is no longer the leader but the shard has not been unloaded yet, or if this
    /// broker may have missed a leader election. The broker assumes a missed election when two conditions hold. First, an
    /// in-sync replica has stopped fetching. Second, the controllers are unreachable or have been asked to fence this
    /// broker.
    pub(super) fn may_be_replaced(&self, now: Now) -> bool {
        if self.partition.high_watermark_under(self.leader_epoch).is_err() {
            return true;
        }
        let silence = self.settings.session.follower_silence_threshold(now.monotonic);
        silence.is_some_and(|silence| !self.partition.is_followed(now.monotonic, silence))
    }

    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        let deadline = self.machine.next_deadline()?;
        Some(self.not_before.map_or(deadline, |at| at.max(deadline)))
    }

    /// Returns whether a call needs much CPU time.
    pub(super) fn is_expensive(&self, now: Now, call: &M::Call) -> bool {
        self.machine.is_expensive(now.wall, call)
    }

    /// Handles a call. Its records stay in the open batch until [`Self::append`].
    pub(super) fn call(&mut self, now: Now, call: M::Call, reply: Reply<M::CallResponse>) -> Result<(), OutOfSync> {
        if self.unwritten.is_full() {
            send(reply, Err(ShardError::TimedOut));
            return Ok(());
        }
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.modify(|shard| {
            let writer = M::writer(&call);
            match writer {
                Writer::Coordinator => {}
                Writer::Transaction(transaction) => {
                    shard.append_batch(now)?;
                    shard.batch.begin_transaction(transaction);
                }
                Writer::EndOfTransaction(end) => {
                    if let Err(error) = shard.write_marker(now, end)? {
                        send(reply, Err(error));
                        return Ok(());
                    }
                }
            }
            shard.decide(now, M::request(ticket, call), Some((ticket, reply)), true)?;
            if let Writer::Transaction(_) = writer {
                // Append the open batch now, because a transactional batch must not contain the records of other writers.
                shard.append_batch(now)?;
                shard.batch.restart_at(shard.batch.next_offset());
            }
            if shard.machine.needs_tick() && shard.next_deadline().is_some_and(|at| at <= now.wall) {
                shard.decide(now, M::tick(), None, false)?;
            }
            Ok(())
        })
    }

    /// Appends a transaction marker, then replays it into the machine.
    fn write_marker(&mut self, now: Now, marker: EndOfTransaction) -> Result<Result<(), ShardError>, OutOfSync> {
        self.append_batch(now)?;
        let end = marker.end;
        let batch = EndTransactionMarker {
            is_commit: end.is_commit,
            coordinator_epoch: marker.coordinator_epoch,
        }
        .batch(end.producer_id, end.producer_epoch, now.system);
        let mut bytes = match batch {
            Ok(bytes) => bytes,
            Err(error) => return Ok(Err(ShardError::Encode(error))),
        };
        let append = Append {
            transaction_version: marker.transaction_version,
            ..APPEND
        };
        let offset = self.batch.base_offset();
        let info = BatchInfo {
            base_offset: offset,
            is_transactional: true,
            needs_reload: false,
        };
        let batch = Submission::from(bytes.as_mut_slice());
        self.unwritten
            .submit(&self.partition, (batch, append), info, Vec::new());
        if !self.collect_writes(now)? {
            return Ok(Err(self.failure.take().unwrap_or(ShardError::NotCoordinator)));
        }
        self.unwritten.mark_as_replayed_marker();
        self.machine.replay_end_of_transaction(offset, end);
        self.batch.restart_at(offset + 1);
        Ok(Ok(()))
    }

    pub(super) fn activate(&mut self, now: Now, update: &M::Update) -> Result<(), OutOfSync> {
        self.modify(|shard| shard.decide(now, M::activate(update), None, false))
    }

    pub(super) fn notify(&mut self, now: Now, update: &M::Update) -> Result<(), OutOfSync> {
        // The update may have changed the topic's configuration.
        if let Ok(bytes_max) = self.partition.batch_bytes_max() {
            self.batch.set_bytes_max(bytes_max);
        }
        self.modify(|shard| shard.decide(now, M::notify(update), None, false))
    }

    pub(super) fn tick(&mut self, now: Now) -> Result<(), OutOfSync> {
        self.modify(|shard| shard.decide(now, M::tick(), None, false))
    }

    /// Appends the open batch, and sends the responses whose records are committed.
    pub(super) fn append(&mut self, now: Now) -> Result<(), OutOfSync> {
        self.modify(|shard| shard.append_batch(now).map(|_| ()))
    }

    fn modify(&mut self, action: impl FnOnce(&mut Self) -> Result<(), OutOfSync>) -> Result<(), OutOfSync> {
        if std::mem::replace(&mut self.is_modifying, true) {
            return Err(OutOfSync);
        }
        action(self)?;
        self.is_modifying = false;
        Ok(())
    }

    fn decide(
        &mut self,
        now: Now,
        request: M::Request,
        caller: Option<(Ticket, Reply<M::CallResponse>)>,
        is_atomic: bool,
    ) -> Result<(), OutOfSync> {
        let outcome = self.machine.decide(now.wall, request);
        if let Err(error) = self.encoded.encode::<M>(&outcome.records) {
            tracing::error!(coordinator = M::NAME, partition = %self.partition.name(), %error,
                "cannot encode a coordinator record");
            self.reject(outcome, caller, &ShardError::Encode(error));
            return Ok(());
        }
        let mut encoded = std::mem::take(&mut self.encoded);
        let is_replayed = self.replay(now, &outcome.records, &encoded, is_atomic);
        encoded.clear();
        self.encoded = encoded;
        if !is_replayed? {
            // The state that this decision was based on has been rolled back.
            let error = self.failure.take().unwrap_or(ShardError::NotCoordinator);
            self.reject(outcome, caller, &error);
            return Ok(());
        }
        self.log(outcome.events);
        self.await_commit(outcome.response, outcome.sends, caller);
        if self.batch.is_overfull() {
            // Append the batch now, so that later decisions are not rolled back too if the log rejects the batch as too
            // large.
            self.append_batch(now)?;
        }
        Ok(())
    }

    /// Replays records and adds them to the open batch, first appending that batch if they do not fit. Returns `false`
    /// if the append failed.
    fn replay(
        &mut self,
        now: Now,
        records: &[M::Record],
        encoded: &EncodedRecords,
        is_atomic: bool,
    ) -> Result<bool, OutOfSync> {
        if is_atomic {
            if !self.batch.has_space_for(encoded.size_bytes_max()) && !self.append_batch(now)? {
                return Ok(false);
            }
            self.batch.reserve(encoded.size_bytes_max());
        }
        for (index, (record, encoded)) in records.iter().zip(encoded.iter()).enumerate() {
            if !is_atomic && !self.batch.has_space_for(encoded.size_bytes_max()) {
                if !self.append_batch(now)? {
                    return Ok(false);
                }
                self.is_torn = index > 0;
            }
            let offset = self.batch.next_offset();
            match self.batch.transaction() {
                Some(transaction) => self
                    .machine
                    .replay_transactional(offset, transaction.producer_id, record),
                None => self.machine.replay(offset, record),
            }
            self.batch.push(now.system, encoded);
        }
        Ok(true)
    }

    /// Logs the events of an accepted decision immediately, although the decision's records may still be rolled back.
    fn log(&self, events: Vec<M::Event>) {
        for event in events {
            M::log(self.settings.node_id, self.partition.name(), event);
        }
    }

    fn await_commit(
        &mut self,
        response: M::Response,
        sends: Vec<M::Send>,
        caller: Option<(Ticket, Reply<M::CallResponse>)>,
    ) {
        let direct = match (caller, M::call_response(response)) {
            (Some((_, reply)), Some(call_response)) => Some((reply, call_response)),
            (Some((ticket, reply)), None) => {
                self.parked.insert(ticket, reply);
                self.settings.metrics.parked.add(1);
                None
            }
            (None, _) => None,
        };
        let completed: Vec<_> = sends.into_iter().filter_map(|send| self.take_parked(send)).collect();
        if direct.is_some() || !completed.is_empty() {
            self.open.push(PendingResponses {
                end: self.batch.next_offset(),
                direct,
                completed,
            });
        }
    }

    /// Removes and returns the parked caller that `send` responds to, or `None` if that call has already completed. If
    /// `send` is a message to other nodes, it is queued until the preceding records are committed.
    fn take_parked(&mut self, send: M::Send) -> Option<(Reply<M::CallResponse>, M::CallResponse)> {
        let (ticket, response) = match M::delivery(send) {
            Delivery::Response(ticket, response) => (ticket, response),
            Delivery::Outgoing(outgoing) => {
                self.outgoing.push_back((self.batch.next_offset(), outgoing));
                return None;
            }
        };
        let reply = self.parked.remove(&ticket)?;
        self.settings.metrics.parked.add(-1);
        Some((reply, response))
    }

    /// Fails a decision's callers. The decision's records are replayed and then rolled back, so that the machine learns
    /// that they were not written.
    fn reject(&mut self, outcome: OutcomeOf<M>, caller: Option<(Ticket, Reply<M::CallResponse>)>, error: &ShardError) {
        let base = self.batch.next_offset();
        for (offset, record) in (base.0..).map(Offset).zip(&outcome.records) {
            self.machine.replay(offset, record);
        }
        self.machine.roll_back_to(base);
        if let Some((_, reply)) = caller {
            send(reply, Err(error.clone()));
        }
        let retained = self.outgoing.len();
        for completion in outcome.sends {
            if let Some((reply, _)) = self.take_parked(completion) {
                send(reply, Err(error.clone()));
            }
        }
        self.outgoing.truncate(retained);
    }

    /// Submits the open batch, and sends the responses whose records are committed. Returns `false` if this batch or an earlier
    /// one has failed and was rolled back.
    fn append_batch(&mut self, now: Now) -> Result<bool, OutOfSync> {
        let records_count = self.batch.records_count();
        // If a decision was split across batches, a rollback would leave its earlier records in the log but lose its outgoing
        // messages. A reload recreates those messages.
        let needs_reload = std::mem::take(&mut self.is_torn);
        if records_count > 0 {
            let transaction = self.batch.transaction();
            let (base_offset, mut bytes) = self.batch.take();
            let batch = Submission {
                verification: transaction.and_then(|transaction| transaction.verification),
                ..Submission::from(bytes.as_mut_slice())
            };
            let info = BatchInfo {
                base_offset,
                is_transactional: transaction.is_some(),
                needs_reload,
            };
            let responses = std::mem::take(&mut self.open);
            self.unwritten.submit(&self.partition, (batch, APPEND), info, responses);
            self.settings.metrics.batch_records.record(records_count);
        }
        self.unwritten.attach(&mut self.open);
        let is_written = self.collect_writes(now)?;
        let deadline = now.monotonic.plus(self.settings.commit_timeout);
        self.uncommitted
            .extend(self.open.drain(..).map(|pending| (deadline, pending)));
        if self.is_uncommitted() {
            self.commit();
        }
        self.respond_to_committed();
        Ok(is_written)
    }

    /// Processes the results of the finished writes. Returns `false` if one has failed and was rolled back. The commit timeout
    /// starts only now, because it limits the wait for the followers and not for the local disk.
    fn collect_writes(&mut self, now: Now) -> Result<bool, OutOfSync> {
        let deadline = now.monotonic.plus(self.settings.commit_timeout);
        let mut newest_error = None;
        loop {
            match self.unwritten.pop_written() {
                Ok(Some(mut responses)) => {
                    self.uncommitted
                        .extend(responses.drain(..).map(|pending| (deadline, pending)));
                    if self.open.is_empty() {
                        // Reuse the allocation.
                        self.open = responses;
                    }
                }
                Ok(None) if self.unwritten.is_empty() || self.subscription.is_some() => break,
                Ok(None) => self.subscribe(),
                Err(FailedBatch { error, .. }) if matches!(*error, PartitionError::UnexpectedLogEnd(_)) => {
                    tracing::error!(coordinator = M::NAME, partition = %self.partition.name(), %error,
                        "another writer has appended to the coordinator's log; reloading the partition");
                    return Err(OutOfSync);
                }
                Err(failed) if failed.info.needs_reload => return Err(OutOfSync),
                Err(failed) => {
                    self.roll_back(now, &failed);
                    newest_error.get_or_insert(failed.newest_error);
                }
            }
        }
        self.failure = newest_error;
        Ok(self.failure.is_none())
    }

    fn subscribe(&mut self) {
        self.subscription = Some(self.partition.park(&self.settings.wake, Events::OF_QUEUED_COMMIT));
    }

    /// Rolls back a failed append. The failure of a transactional batch is not logged or counted, because the cause may
    /// simply be a fenced producer. Nor is a failure during an election.
    fn roll_back(&mut self, now: Now, failed: &FailedBatch) {
        let base_offset = failed.info.base_offset;
        if !failed.info.is_transactional {
            if !matches!(*failed.error, PartitionError::NotLeader) {
                tracing::warn!(coordinator = M::NAME, partition = %self.partition.name(), error = %failed.error,
                    "cannot append records to the coordinator's log");
                self.settings.metrics.appends_failed.add(1);
            }
            self.not_before = Some(now.wall.plus_ms(RETRY_MS));
        }
        self.machine.roll_back_to(base_offset);
        // Refresh the size limit, because the batch may have been too large. The cached limit can be stale because
        // coordinators are notified of a configuration change before their partitions apply it.
        if let Ok(bytes_max) = self.partition.batch_bytes_max() {
            self.batch.set_bytes_max(bytes_max);
        }
        self.batch.restart_at(base_offset);
        self.outgoing.retain(|(end, _)| *end <= base_offset);
    }

    /// Advances the committed offset to the high watermark, and sends the responses whose records are now committed.
    /// Subscribes to high watermark changes if uncommitted records remain.
    pub(super) fn commit(&mut self) {
        // If this broker has lost leadership, the shard will soon be unloaded, and unloading fails the waiting calls.
        let Ok(mut high_watermark) = self.partition.high_watermark_under(self.leader_epoch) else {
            return;
        };
        let end = self.batch.base_offset();
        if high_watermark < end && self.subscription.is_none() {
            self.subscribe();
            high_watermark = self
                .partition
                .high_watermark_under(self.leader_epoch)
                .unwrap_or(high_watermark);
        }
        if high_watermark >= end && self.unwritten.is_empty() {
            self.subscription = None;
        }
        let committed = high_watermark.min(self.unwritten.first_offset().unwrap_or(end));
        if committed > self.committed {
            self.committed = committed;
            self.machine.commit(committed);
        }
        self.respond_to_committed();
    }

    fn respond_to_committed(&mut self) {
        while let Some((_, pending)) = self
            .uncommitted
            .pop_front_if(|(_, pending)| pending.end <= self.committed)
        {
            pending.send_all();
        }
        self.send_committed();
    }

    fn send_committed(&mut self) {
        let committed = self
            .outgoing
            .iter()
            .take_while(|(end, _)| *end <= self.committed)
            .count();
        if committed > 0 {
            let outgoing = self.outgoing.drain(..committed).map(|(_, outgoing)| outgoing);
            let from = CoordinatorEpoch {
                partition: self.partition.name().partition,
                leader_epoch: self.leader_epoch,
            };
            self.outbox.send(from, outgoing.collect());
        }
    }

    /// Returns the earliest commit deadline.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.uncommitted.front().map(|(deadline, _)| *deadline)
    }

    /// Fails the calls whose commit deadline has passed. Their records stay in the log.
    pub(super) fn time_out(&mut self, now: Monotonic) {
        while self.next_timeout().is_some_and(|deadline| deadline <= now) {
            fail(
                self.uncommitted.pop_front().map(|(_, pending)| pending),
                &ShardError::TimedOut,
            );
        }
    }

    pub(super) fn metric_values(&self) -> Vec<MetricValue> {
        self.machine.metric_values()
    }

    /// Returns whether the open batch has records.
    pub(super) fn has_open_records(&self) -> bool {
        !self.batch.is_empty()
    }

    pub(super) fn has_unwritten_batches(&self) -> bool {
        !self.unwritten.is_empty()
    }

    pub(super) fn is_uncommitted(&self) -> bool {
        self.committed < self.batch.base_offset()
    }

    /// Updates the leader epoch after an election in which this broker remained the leader.
    pub(super) fn set_leader_epoch(&mut self, leader_epoch: LeaderEpoch) {
        self.leader_epoch = leader_epoch;
    }

    /// Unloads the shard and fails all waiting calls with `NotCoordinator`.
    pub(super) fn unload(mut self) {
        self.outbox.on_unload(self.partition.name().partition);
        let error = ShardError::NotCoordinator;
        let parked = i64::try_from(self.parked.len()).unwrap_or(i64::MAX);
        self.settings.metrics.parked.add(-parked);
        fail(self.uncommitted.into_iter().map(|(_, pending)| pending), &error);
        self.unwritten.fail_all(&error);
        fail(self.open, &error);
        for reply in self.parked.into_values() {
            send(reply, Err(error.clone()));
        }
    }
}

const APPEND: Append = Append {
    needs_in_sync_min: true,
    origin: AppendOrigin::Coordinator,
    transaction_version: 0,
};
/// The backoff for the machine's timers after a failed append.
const RETRY_MS: i64 = 100;
