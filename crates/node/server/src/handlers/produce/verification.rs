//! Stage 3 of Produce: transaction verification (KIP-890). Before a transaction's first write to a partition, the
//! coordinator must confirm that the partition belongs to the transaction. This prevents a delayed request from leaving a
//! hanging transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_config::keys;
use klamm_coordinator_runtime::TransactionClaim;
use klamm_log::VerificationGuard;
use klamm_records::BatchHeader;
use klamm_replica::PendingWrite;
use klamm_transactions::Producer;
use klamm_types::{ErrorCode, TopicPartition};

use super::state::RequestGroup;
use crate::broker::Broker;
use crate::error_code::{Failure, map_partition_error, map_verification_error};

/// A transactional batch whose partition may not belong to its transaction yet.
pub(super) struct StartedVerification {
    /// The index among the group's appends.
    index: usize,
    transactional_id: Arc<str>,
    producer: Producer,
    /// The version of the Produce request.
    version: i16,
    guard: Guard,
}

enum Guard {
    Known(VerificationGuard),
    /// The partition decides whether it needs a verification once its earlier writes have finished.
    Queued(PendingWrite<Option<VerificationGuard>>),
}

/// Returns the batches that may have to be verified before they are appended. The list is usually empty.
pub(super) fn start_verifications<'a>(
    group: &RequestGroup,
    broker: &Broker,
    records: impl Iterator<Item = &'a [u8]>,
) -> Vec<StartedVerification> {
    let mut started = Vec::new();
    let mut appends = group.appends.iter().zip(records).enumerate();
    for request in &group.requests {
        let request_appends = appends.by_ref().take(request.partitions_count());
        let Some(id) = &request.transactional_id else {
            request_appends.for_each(drop);
            continue;
        };
        let version = request.to.version;
        let adds_partitions = version >= FIRST_VERSION_ADDING_PARTITIONS;
        let is_verified = adds_partitions
            || broker
                .configs
                .node()
                .get(keys::TRANSACTION_PARTITION_VERIFICATION_ENABLE);
        for (index, (append, records)) in request_appends.filter(|_| is_verified) {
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
            started.push(StartedVerification {
                index,
                transactional_id: id.clone(),
                producer,
                version,
                guard,
            });
        }
    }
    started
}

/// Verifies the batches with the coordinators, and rejects the records of the partitions that fail.
pub(super) async fn verify_claims(group: &mut RequestGroup, broker: &Broker, started: Vec<StartedVerification>) {
    // Each producer's claim that partitions belong to its transaction, with the version of its request.
    let mut claims: Vec<(TransactionClaim, i16)> = Vec::new();
    for started in started {
        let append = &mut group.appends[started.index];
        append.verification = match started.guard {
            Guard::Known(guard) => Some(guard),
            Guard::Queued(pending) => pending.result().await.unwrap_or_else(|error| {
                // The broker may lead the partition again by the time of the append, which would then lack the guard.
                append.set_partition(Err(map_partition_error(&error)));
                None
            }),
        };
        let Some(partition) = append.partition.as_ref().filter(|_| append.verification.is_some()) else {
            continue;
        };
        let is_same = |(claim, version): &&mut (TransactionClaim, i16)| {
            *version == started.version && claim.producer == started.producer
        };
        match claims.iter_mut().find(is_same) {
            Some((claim, _)) => drop(claim.partitions.insert(partition.name().clone())),
            None => {
                let claim = TransactionClaim {
                    transactional_id: started.transactional_id,
                    producer: started.producer,
                    partitions: BTreeSet::from([partition.name().clone()]),
                    adds_partitions: started.version >= FIRST_VERSION_ADDING_PARTITIONS,
                };
                claims.push((claim, started.version));
            }
        }
    }
    for (claim, version) in claims {
        let errors = broker.resources.verify_transaction(&claim).await;
        if !errors.is_empty() {
            reject_unverified(group, &errors, version);
        }
    }
}

fn reject_unverified(group: &mut RequestGroup, errors: &BTreeMap<TopicPartition, ErrorCode>, version: i16) {
    for append in group.appends.iter_mut().filter(|append| append.verification.is_some()) {
        let error = append
            .partition
            .as_ref()
            .and_then(|partition| errors.get(partition.name()));
        if let Some(error) = error {
            append.set_partition(Err(to_failure(*error, version)));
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
