//! The state machine for the transactional IDs of one `__transaction_state` partition.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use klamm_machine::{Machine, Outcome, UndoLog, replace_entry};
use klamm_types::{ErrorCode, Offset, Timestamp};

use crate::leadership_check::needs_leadership_check;
use crate::listing::{describe, list};
use crate::step::{Step, end_transitions};
use crate::waiting::{WaitQueue, WaitingCall};
use crate::{
    Markers, Producer, Token, Transaction, TransactionCall, TransactionEvent, TransactionRecord, TransactionRequest,
    TransactionResponse, TransactionSend, TransactionState, TransactionVersion,
};

/// The transaction coordinator's configuration, shared by all its partitions.
#[derive(Clone, Copy, Debug)]
pub struct TransactionCoordinatorConfig {
    /// `transactional.id.expiration.ms`
    pub id_expiration_ms: i64,
    /// `add.partitions.to.txn.retry.backoff.max.ms`: the maximum time a call waits for the previous transaction to complete.
    pub wait_ms_max: i64,
}

/// The transaction coordinator for one partition of `__transaction_state`.
///
/// A new instance is created each time the node becomes the partition's leader. The runtime replays the log, submits
/// [`TransactionCall::Activate`], and then submits client requests.
pub struct TransactionCoordinator {
    config: TransactionCoordinatorConfig,
    transactions: BTreeMap<Arc<str>, Arc<Transaction>>,
    /// The value that each uncommitted record replaced, for rollback.
    undo: UndoLog<(Arc<str>, Option<Arc<Transaction>>)>,
    /// The next deadline of each transactional ID, derived from `transactions`.
    deadlines: BTreeSet<(Timestamp, Arc<str>)>,
    waiting: WaitQueue,
    /// Producers that tried to commit before writing any records and received a retriable error.
    early_commits: BTreeMap<Arc<str>, Producer>,
    /// Ongoing transactions whose start time was in the future when this coordinator became active.
    future_starts: BTreeSet<Arc<str>>,
    version: TransactionVersion,
    is_active: bool,
}

/// The side effects of a decision, apart from its response.
#[derive(Debug, Default)]
struct Effects {
    records: Vec<TransactionRecord>,
    sends: Vec<TransactionSend>,
    events: Vec<TransactionEvent>,
}

impl TransactionCoordinator {
    /// Creates an empty coordinator, ready to replay the log.
    pub fn new(config: TransactionCoordinatorConfig) -> Self {
        Self {
            config,
            transactions: BTreeMap::new(),
            undo: UndoLog::new(),
            deadlines: BTreeSet::new(),
            waiting: WaitQueue::default(),
            early_commits: BTreeMap::new(),
            future_starts: BTreeSet::new(),
            version: TransactionVersion::default(),
            is_active: false,
        }
    }

    pub fn transactions(&self) -> impl Iterator<Item = (&str, &Transaction)> {
        self.transactions
            .iter()
            .map(|(id, transaction)| (&**id, &**transaction))
    }

    fn decide_call(&mut self, now: Timestamp, token: Token, call: TransactionCall, effects: &mut Effects) {
        if let Some(id) = call.transactional_id().cloned() {
            let until = now.plus_ms(self.config.wait_ms_max);
            return self.apply_call(now, &id, WaitingCall { token, call, until }, effects);
        }
        let response = match call {
            TransactionCall::Describe(id) => {
                let transaction = self.transactions.get(id.as_str());
                TransactionResponse::Described(describe(id, transaction.map(|transaction| &**transaction)))
            }
            TransactionCall::List(filter) => TransactionResponse::Listed(list(now, &filter, self.transactions())),
            TransactionCall::VersionChanged(version) => {
                self.version = version;
                TransactionResponse::Done
            }
            TransactionCall::Activate(version) => {
                self.version = version;
                self.activate(now, effects);
                TransactionResponse::Done
            }
            _ => {
                self.waiting.expire(now, &mut effects.sends);
                self.handle_deadlines(now, effects);
                TransactionResponse::Done
            }
        };
        effects.sends.push(TransactionSend::Response(token, response));
    }

    /// Applies a call to a transactional ID. If the call completes the transaction, also applies the calls that were
    /// waiting for the transaction to complete.
    fn apply_call(&mut self, now: Timestamp, id: &Arc<str>, call: WaitingCall, effects: &mut Effects) {
        let mut latest = self.transactions.get(id).cloned();
        let was_ending = latest.as_ref().is_some_and(|latest| latest.is_ending());
        let mut calls = VecDeque::from([call]);
        let mut must_write = false;
        while let Some(waiting) = calls.pop_front() {
            let mut step = waiting.call.step(now, latest.as_ref(), self.version);
            self.retry_early_commit(id, &waiting.call, latest.as_deref(), &mut step);
            if let Some(response) = &step.response {
                must_write |= needs_leadership_check(&waiting.call, latest.as_deref(), response);
            }
            effects.events.extend(step.event);
            for change in step.changes {
                latest = Some(self.push_record(id, change, effects));
            }
            match step.response {
                Some(response) => effects.sends.push(TransactionSend::Response(waiting.token, response)),
                // An aborted transaction without partitions completes immediately, so retry the call now.
                None if latest.as_ref().is_some_and(|latest| !latest.is_ending()) => calls.push_front(waiting),
                None => self.waiting.push(id, waiting),
            }
            let is_ending = latest.as_ref().is_some_and(|latest| latest.is_ending());
            if !is_ending {
                calls.append(&mut self.waiting.take(id));
            }
        }
        let is_unchanged = effects.records.is_empty();
        if let Some(latest) = &latest
            && latest.is_ending()
            && !(was_ending && is_unchanged)
        {
            effects.sends.push(markers(id, latest));
        }
        if must_write && is_unchanged {
            // Store the same `Arc` in the record, because in-flight markers identify their transaction by pointer.
            effects.records.push(TransactionRecord {
                transactional_id: id.clone(),
                transaction: latest,
                value_version: self.version.value_version(),
            });
        }
    }

    /// Turns the first `INVALID_TXN_STATE` response to an early commit into a retriable error.
    ///
    /// The Java producer may send the commit just before the transaction's only records, and it treats `INVALID_TXN_STATE`
    /// as fatal. After a retriable error, the producer sends the records first. If the retried commit still finds no
    /// transaction, it fails with `INVALID_TXN_STATE`.
    fn retry_early_commit(
        &mut self,
        id: &Arc<str>,
        call: &TransactionCall,
        current: Option<&Transaction>,
        step: &mut Step,
    ) {
        let is_invalid = matches!(
            step.event,
            Some(TransactionEvent::InvalidEndTxn { is_commit: true, .. })
        );
        let TransactionCall::EndTxn { producer, version, .. } = call else {
            self.early_commits.remove(id);
            return;
        };
        let is_same_producer = current.is_some_and(|current| current.producer == *producer);
        if is_invalid && is_same_producer && version.bumps_epochs() && self.early_commits.remove(id) != Some(*producer)
        {
            self.early_commits.insert(id.clone(), *producer);
            step.event = None;
            step.response = Some(TransactionResponse::Producer(Err(ErrorCode::CONCURRENT_TRANSACTIONS)));
        }
    }

    /// Activates the coordinator and resends the markers that the previous coordinator may not have written.
    ///
    /// Activation writes no records, because a failed append would also discard the resent markers.
    fn activate(&mut self, now: Timestamp, effects: &mut Effects) {
        self.is_active = true;
        let future_starts = self
            .transactions
            .iter()
            .filter(|(_, transaction)| starts_in_future(transaction, now));
        self.future_starts = future_starts.map(|(id, _)| id.clone()).collect();
        let ending = self
            .transactions
            .iter()
            .filter(|(_, transaction)| transaction.is_ending());
        let with_partitions = ending.filter(|(_, transaction)| !transaction.partitions.is_empty());
        effects
            .sends
            .extend(with_partitions.map(|(id, transaction)| markers(id, transaction)));
    }

    /// Restarts the timeout of transactions whose start time is in the future.
    ///
    /// A start time is in the future if the clock of this node or of the previous coordinator was set back. Without the
    /// restart, the timeout would be delayed by the size of the clock step, and consumers would wait for a producer that
    /// may be gone.
    fn restart_timeouts(&mut self, now: Timestamp, effects: &mut Effects) {
        let ids: Vec<_> = self.future_starts.iter().take(DEADLINES_MAX).cloned().collect();
        for id in ids {
            let transaction = self.transactions.get(&id).cloned();
            match transaction.filter(|transaction| starts_in_future(transaction, now)) {
                Some(transaction) => {
                    let restarted = Transaction {
                        started_at: now,
                        ..(*transaction).clone()
                    };
                    self.push_record(&id, restarted, effects);
                }
                // Remove the ID only in a later tick, when it is certain that the record with the new start time was not
                // rolled back.
                None => drop(self.future_starts.remove(&id)),
            }
        }
    }

    /// Aborts timed-out transactions, completes prepared transactions without partitions, and expires unused transactional IDs.
    fn handle_deadlines(&mut self, now: Timestamp, effects: &mut Effects) {
        self.restart_timeouts(now, effects);
        let due = self
            .deadlines
            .iter()
            .take_while(|(at, _)| *at <= now)
            .take(DEADLINES_MAX);
        for (_, id) in due.cloned().collect::<Vec<_>>() {
            let Some(transaction) = self.transactions.get(&id).cloned() else {
                continue;
            };
            if transaction.is_ending() {
                self.push_record(&id, transaction.completed(now), effects);
                continue;
            }
            if transaction.state != TransactionState::Ongoing {
                self.early_commits.remove(&id);
                effects.records.push(TransactionRecord {
                    transactional_id: id,
                    transaction: None,
                    value_version: self.version.value_version(),
                });
                continue;
            }
            effects.events.push(TransactionEvent::TimedOut {
                transactional_id: id.clone(),
            });
            let mut latest = transaction.clone();
            for change in end_transitions(now, transaction.fenced(now, self.version, None)) {
                latest = self.push_record(&id, change, effects);
            }
            if latest.is_ending() {
                effects.sends.push(markers(&id, &latest));
            }
        }
    }

    fn push_record(&self, id: &Arc<str>, transaction: Transaction, effects: &mut Effects) -> Arc<Transaction> {
        let transaction = Arc::new(transaction);
        effects.records.push(TransactionRecord {
            transactional_id: id.clone(),
            transaction: Some(transaction.clone()),
            value_version: self.version.value_version(),
        });
        transaction
    }

    /// Sets or removes the state of a transactional ID, and returns the previous state.
    fn put(&mut self, id: Arc<str>, transaction: Option<Arc<Transaction>>) -> Option<Arc<Transaction>> {
        let next = transaction.as_ref().and_then(|transaction| self.deadline(transaction));
        let before = replace_entry(&mut self.transactions, &id, transaction);
        if let Some(at) = before.as_ref().and_then(|before| self.deadline(before)) {
            self.deadlines.remove(&(at, id.clone()));
        }
        if let Some(at) = next {
            self.deadlines.insert((at, id));
        }
        before
    }

    fn deadline(&self, transaction: &Transaction) -> Option<Timestamp> {
        match transaction.state {
            // As in Kafka, a transaction expires when the timeout is exceeded, not when it is reached.
            TransactionState::Ongoing => Some(transaction.started_at.plus_ms(i64::from(transaction.timeout_ms) + 1)),
            // A prepared transaction without partitions needs no markers. It exists only if the previous coordinator failed
            // between writing the prepare record and the complete record.
            TransactionState::PrepareCommit | TransactionState::PrepareAbort => {
                transaction.partitions.is_empty().then_some(transaction.updated_at)
            }
            TransactionState::Empty | TransactionState::CompleteCommit | TransactionState::CompleteAbort => {
                Some(transaction.updated_at.plus_ms(self.config.id_expiration_ms))
            }
        }
    }
}

impl Machine for TransactionCoordinator {
    type Request = TransactionRequest;
    type Response = TransactionResponse;
    type Record = TransactionRecord;
    type Send = TransactionSend;
    type Event = TransactionEvent;

    fn decide(
        &mut self,
        now: Timestamp,
        request: TransactionRequest,
    ) -> Outcome<TransactionRecord, TransactionResponse, TransactionSend, TransactionEvent> {
        let mut effects = Effects::default();
        let TransactionRequest { token, call } = request;
        self.decide_call(now, token, call, &mut effects);
        let is_for_caller =
            |send: &TransactionSend| matches!(send, TransactionSend::Response(recipient, _) if *recipient == token);
        let caller_send = effects
            .sends
            .iter()
            .position(is_for_caller)
            .map(|index| effects.sends.remove(index));
        let response = match caller_send {
            Some(TransactionSend::Response(_, response)) => response,
            _ => TransactionResponse::Parked,
        };
        Outcome {
            records: effects.records,
            response,
            sends: effects.sends,
            events: effects.events,
        }
    }

    fn replay(&mut self, offset: Offset, record: &TransactionRecord) {
        let id = record.transactional_id.clone();
        let before = self.put(id.clone(), record.transaction.clone());
        self.undo.push(offset, (id, before));
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        let earliest = self.deadlines.first().map(|(at, _)| *at);
        let restart = (!self.future_starts.is_empty()).then_some(Timestamp(0));
        let next = earliest
            .into_iter()
            .chain(restart)
            .chain(self.waiting.next_deadline())
            .min();
        next.filter(|_| self.is_active)
    }

    fn commit(&mut self, up_to: Offset) {
        self.undo.commit(up_to);
    }

    fn roll_back_to(&mut self, offset: Offset) {
        while let Some((id, before)) = self.undo.pop_from(offset) {
            self.put(id, before);
        }
    }
}

fn starts_in_future(transaction: &Transaction, now: Timestamp) -> bool {
    transaction.state == TransactionState::Ongoing && transaction.started_at > now
}

fn markers(id: &Arc<str>, transaction: &Arc<Transaction>) -> TransactionSend {
    TransactionSend::Markers(Markers {
        transactional_id: id.clone(),
        transaction: transaction.clone(),
    })
}

/// The maximum number of transactional IDs that one decision handles. The limit ensures that the decision's records fit in
/// one batch.
const DEADLINES_MAX: usize = 100;
