//! Producer checks for an append: sequence validation and transaction verification.

use std::collections::BTreeMap;

use klamm_records::control::{ControlRecord, EndTransactionMarker};
use klamm_records::{Batch, BatchHeader, DecompressionLimits, OffsetConditionError, check_offset_condition};
use klamm_types::{ProducerId, Timestamp};

use super::append::{AppendOrigin, PreparedAppend, corrupt};
use crate::error::{LogError, Result};
use crate::log_config::LogConfig;
use crate::producer_append::ProducerAppend;
use crate::producer_states::{CompletedTxn, ProducerStates, VerificationGuard};

/// The producer and transaction state changes of an append.
#[derive(Debug, Default)]
pub(super) struct ProducerChanges {
    /// The first producer, which is the only one in a leader's append and needs no allocation.
    first: Option<ProducerAppend>,
    others: BTreeMap<ProducerId, ProducerAppend>,
    pub(super) completed: Vec<CompletedTxn>,
}

impl ProducerChanges {
    pub(super) fn producers(&self) -> impl Iterator<Item = &ProducerAppend> {
        self.first.iter().chain(self.others.values())
    }

    /// Returns the producer's entry, and adds it if necessary.
    fn producer(&mut self, id: ProducerId, new: impl Fn() -> ProducerAppend) -> &mut ProducerAppend {
        let first = self.first.get_or_insert_with(&new);
        if first.producer_id() == id {
            first
        } else {
            self.others.entry(id).or_insert_with(new)
        }
    }
}

impl ProducerStates {
    /// Returns the producer state changes for the batches, which must be no duplicates.
    pub(super) fn check_append(&self, prepared: &PreparedAppend<'_>, config: &LogConfig) -> Result<ProducerChanges> {
        let origin = prepared.origin;
        let mut changes = ProducerChanges::default();
        for (header, bytes) in prepared.batches().filter(|(header, _)| header.has_producer_id()) {
            let header = &header;
            if origin == AppendOrigin::Client {
                check_offset_condition(header, bytes).map_err(|error| match error {
                    OffsetConditionError::Unmet(_) => LogError::OutOfOrderSequence(error.to_string()),
                    _ => corrupt(error),
                })?;
            }
            if matches!(origin, AppendOrigin::Client | AppendOrigin::Coordinator) {
                self.check_transaction(header, prepared.verification, config)?;
            }
            let producer = changes.producer(header.producer_id(), || {
                let id = header.producer_id();
                ProducerAppend::new(id, self.get(id), self.verification(id), origin)
            });
            if header.is_control() {
                if let Some(batch) = Batch::parse(bytes).map_err(corrupt)?
                    && let Some((marker, timestamp)) = end_txn_marker(&batch)?
                {
                    let completed = producer.append_marker(
                        marker,
                        header.producer_epoch(),
                        header.base_offset(),
                        timestamp,
                        prepared.transaction_version,
                    )?;
                    changes.completed.extend(completed);
                }
            } else {
                producer.append_data(header)?;
            }
        }
        Ok(changes)
    }

    /// Checks that transactional records belong to a transaction that the coordinator has opened on this partition
    /// (KIP-890). The transaction must either have records here already or have been verified for this request.
    fn check_transaction(
        &self,
        batch: &BatchHeader,
        guard: Option<VerificationGuard>,
        config: &LogConfig,
    ) -> Result<()> {
        let id = batch.producer_id();
        let epoch = batch.producer_epoch();
        if !batch.is_transactional() || self.has_ongoing_txn(id, epoch) {
            return Ok(());
        }
        if let Some(state) = self.get(id).filter(|state| epoch < state.producer_epoch) {
            return Err(LogError::InvalidProducerEpoch(format!(
                "Epoch of producer {id} is {epoch}, which is smaller than the last seen epoch {}",
                state.producer_epoch
            )));
        }
        let is_verified = match (self.verification(id), guard) {
            (Some(verification), Some(guard)) => verification.guard == guard,
            _ => false,
        };
        if config.is_transaction_verification_enabled && !batch.is_control() && !is_verified {
            return Err(LogError::InvalidTxnState(
                "Record was not part of an ongoing transaction".to_owned(),
            ));
        }
        Ok(())
    }

    /// Clears a producer's verification state once the transaction's records or marker are in the log. The state is kept if
    /// a transaction version 2 marker has the same producer epoch as the state, because the state then belongs to the next
    /// transaction.
    pub(super) fn end_verification(&mut self, batch: &BatchHeader) {
        let id = batch.producer_id();
        let is_next = self.verification(id).is_some_and(|verification| {
            verification.supports_epoch_bump && batch.is_control() && batch.producer_epoch() == verification.epoch
        });
        if !is_next {
            self.clear_verification(id);
        }
    }
}

/// The transaction marker in a control batch and its timestamp; `None` for other control records.
pub(super) fn end_txn_marker(batch: &Batch<'_>) -> Result<Option<(EndTransactionMarker, Timestamp)>> {
    let limits = DecompressionLimits::default();
    let mut records = batch.records(&limits).map_err(corrupt)?;
    let Some(record) = records.next_record().map_err(corrupt)? else {
        return Ok(None);
    };
    match ControlRecord::decode(&record).map_err(corrupt)? {
        ControlRecord::EndTransaction(marker) => Ok(Some((marker, record.timestamp))),
        _ => Ok(None),
    }
}
