//! Stage 3 of Produce: transaction verification (KIP-890). Before a transaction's first write to a partition, the
//! coordinator must confirm that the partition belongs to the transaction. This prevents a delayed request from leaving a
//! hanging transaction.

use std::collections::BTreeSet;

use klamm_config::keys;
use klamm_coordinator_runtime::TransactionClaim;
use klamm_log::VerificationGuard;
use klamm_records::BatchHeader;
use klamm_replica::PendingWrite;
use klamm_transactions::Producer;
use klamm_types::ErrorCode;

use super::state::PendingProduce;
use crate::error_code::{Failure, map_partition_error, map_verification_error};

/// A transactional batch whose partition may not belong to its transaction yet.
pub(super) struct StartedVerification {
    /// The index among the request's appends.
    index: usize,
    producer: Producer,
    guard: Guard,
}

enum Guard {
    Known(VerificationGuard),
    /// The partition decides whether it needs a verification once its earlier writes have finished.
    Queued(PendingWrite<Option<VerificationGuard>>),
}

/// Returns the batches that may have to be verified before they are appended. The list is usually empty.
pub(super) fn start_verifications(request: &PendingProduce) -> Vec<StartedVerification> {
    let mut started = Vec::new();
    let adds_partitions = request.to.version >= FIRST_VERSION_ADDING_PARTITIONS;
    let is_enabled = || {
        request
            .broker
            .configs
            .node()
            .get(keys::TRANSACTION_PARTITION_VERIFICATION_ENABLE)
    };
    if request.transactional_id.is_none() || !(adds_partitions || is_enabled()) {
        return started;
    }
    for (index, append) in request.appends.iter().enumerate() {
        let records = append.records(&request.body);
        let (Some(partition), Ok(Some(header))) = (&append.partition, BatchHeader::parse(records)) else {
            continue;
        };
        if !header.is_transactional() {
            continue;
        }
        let producer = Producer {
            id: header.producer_id(),
            epoch: header.producer_epoch(),
        };
        let first = (producer.id, producer.epoch, header.base_sequence());
        let mut pending = partition.start_verification(first, adds_partitions);
        let guard = match pending.try_result() {
            Some(Ok(Some(guard))) => Guard::Known(guard),
            // An error can be ignored, because the append to that partition then fails too.
            Some(Ok(None) | Err(_)) => continue,
            None => Guard::Queued(pending),
        };
        started.push(StartedVerification { index, producer, guard });
    }
    started
}

/// Verifies the batches with the coordinator, and rejects the records of the partitions that fail.
pub(super) async fn verify_claims(request: &mut PendingProduce, started: Vec<StartedVerification>) {
    // Parsing has rejected a request whose transactional batches have different producers.
    let (Some(transactional_id), Some(first)) = (request.transactional_id.clone(), started.first()) else {
        return;
    };
    let mut claim = TransactionClaim {
        transactional_id,
        producer: first.producer,
        partitions: BTreeSet::new(),
        adds_partitions: request.to.version >= FIRST_VERSION_ADDING_PARTITIONS,
    };
    for started in started {
        let append = &mut request.appends[started.index];
        append.verification = match started.guard {
            Guard::Known(guard) => Some(guard),
            Guard::Queued(pending) => pending.result().await.unwrap_or_else(|error| {
                // The broker may lead the partition again by the time of the append, which would then lack the guard.
                append.set_partition(Err(map_partition_error(&error)));
                None
            }),
        };
        if let Some(partition) = append.partition.as_ref().filter(|_| append.verification.is_some()) {
            claim.partitions.insert(partition.name().clone());
        }
    }
    if claim.partitions.is_empty() {
        return;
    }
    let errors = request.broker.resources.verify_transaction(&claim).await;
    for append in &mut request.appends {
        let partition = append.partition.as_ref();
        if let Some(error) = partition.and_then(|partition| errors.get(partition.name())) {
            append.set_partition(Err(to_failure(*error, request.to.version)));
        }
    }
}

/// Maps a verification error for the producer. Transient errors are mapped to a code that old producers also retry.
fn to_failure(error: ErrorCode, version: i16) -> Failure {
    match map_verification_error(error, version >= FIRST_VERSION_WITH_ABORTABLE) {
        ErrorCode::INVALID_TXN_STATE => Failure::new(
            ErrorCode::INVALID_TXN_STATE,
            "Partition was not added to the transaction",
        ),
        ErrorCode::CONCURRENT_TRANSACTIONS if version >= FIRST_VERSION_ADDING_PARTITIONS => {
            ErrorCode::CONCURRENT_TRANSACTIONS.into()
        }
        transient @ (ErrorCode::NETWORK_EXCEPTION
        | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        | ErrorCode::COORDINATOR_NOT_AVAILABLE
        | ErrorCode::NOT_COORDINATOR
        | ErrorCode::CONCURRENT_TRANSACTIONS) => Failure::new(
            ErrorCode::NOT_ENOUGH_REPLICAS,
            format!("Unable to verify the partition has been added to the transaction. Underlying error: {transient}"),
        ),
        error => error.into(),
    }
}

const FIRST_VERSION_WITH_ABORTABLE: i16 = 11;
const FIRST_VERSION_ADDING_PARTITIONS: i16 = 12;
