//! Stage 4 of Produce: validates the batches of topics that have schema validation enabled.
//!
//! The same pass over the records applies Kafka's rules, and the append uses its result. The log reports a rejection,
//! because only the log knows whether the batch is a retry. No batch is appended until all batches have a result.

use std::time::Duration;

use klamm_records::BatchHeader;
use klamm_records::validate::{Budget, CheckedBatch};
use klamm_registry_runtime::validation::{SchemaInspector, Stage, ValidatedTopic, ValidationPass};
use klamm_replica::Partition;
use klamm_types::ErrorCode;

use super::compute;
use super::state::{PartitionAppend, PendingProduce};
use crate::broker::Broker;
use crate::error_code::{Failure, map_partition_error};
use crate::quota::MemoryPool;

enum Outcome {
    /// The result is `None` if schema validation was disabled in the meantime.
    Checked(Option<klamm_log::Result<CheckedBatch>>),
    NeedsNextStage,
    /// The batch gets a retriable error.
    Failed(Failure),
}

pub(super) fn has_validated_topics(request: &PendingProduce) -> bool {
    let mut partitions = request.appends.iter().flat_map(|append| &append.partition);
    partitions.any(|partition| partition.validates_schemas())
}

/// Validates the batches on the network thread. Returns `false` if that is too expensive, or needs a schema that is not cached.
pub(super) fn validate_schemas_inline(request: &mut PendingProduce) -> bool {
    fail_overtaking_batches(request);
    run_stage(request, Stage::Inline)
}

/// Validates the remaining batches on a compute thread, and repeats that for unknown schemas once the registry is up to date.
pub(super) async fn validate_schemas(request: Box<PendingProduce>, pool: Option<&MemoryPool>) -> Box<PendingProduce> {
    let (mut request, is_complete) = compute(request, pool, |request| run_stage(request, Stage::Offloaded)).await;
    if is_complete {
        return request;
    }
    // Half of the timeout remains for replication, and for the response to arrive before the producer stops waiting. The request
    // is not charged in the meantime, because the registry's own requests need that memory.
    let timeout = BARRIER_TIMEOUT_MIN.max(request.timeout / 2);
    if let Err(reason) = request.broker.schema_validator.barrier(timeout).await {
        decide_remaining(&mut request, |_, _| Outcome::Failed(undecided(&reason)));
        return request;
    }
    let (request, is_complete) = compute(request, pool, |request| run_stage(request, Stage::AfterBarrier)).await;
    assert!(is_complete, "the last stage must give every batch a result");
    request
}

/// Fails the batches that were already in flight when an earlier batch of their producer could not be validated.
fn fail_overtaking_batches(request: &mut PendingProduce) {
    let mut retries = request.client.expected_retries.lock();
    if retries.is_empty() {
        return;
    }
    for append in &mut request.appends {
        if let (Some(partition), Ok(Some(header))) =
            (&append.partition, BatchHeader::parse(append.records(&request.body)))
            && !retries.admit(partition.name(), &header)
        {
            fail(
                append,
                &request.broker,
                undecided("the producer must first retry an earlier batch"),
            );
        }
    }
}

/// Validates the batches that have no result yet. Returns `false` if any of them needs the next stage.
fn run_stage(request: &mut PendingProduce, stage: Stage) -> bool {
    let broker = request.broker.clone();
    let pass = broker.schema_validator.start_pass(stage);
    let mut budget = (stage == Stage::Inline).then(Budget::default);
    let mut is_complete = true;
    decide_remaining(request, |partition, records| {
        if stage == Stage::Inline && !is_complete {
            return Outcome::NeedsNextStage;
        }
        let outcome = check_batch(&pass, budget.as_mut(), partition, records);
        is_complete &= !matches!(outcome, Outcome::NeedsNextStage);
        outcome
    });
    is_complete
}

/// Calls `decide` for each batch that still needs schema validation.
fn decide_remaining(request: &mut PendingProduce, mut decide: impl FnMut(&Partition, &mut [u8]) -> Outcome) {
    for append in request.appends.iter_mut().filter(|append| append.checked.is_none()) {
        let Some(partition) = append
            .partition
            .as_ref()
            .filter(|partition| partition.validates_schemas())
        else {
            continue;
        };
        let records = append.records_mut(&mut request.body);
        match decide(partition, records) {
            Outcome::Checked(checked) => append.checked = checked,
            Outcome::NeedsNextStage => {}
            Outcome::Failed(failure) => {
                if let (UNDECIDED, Ok(Some(header))) = (failure.code, BatchHeader::parse(records)) {
                    request.client.expected_retries.lock().insert(partition.name(), &header);
                }
                fail(append, &request.broker, failure);
            }
        }
    }
}

fn check_batch(
    pass: &ValidationPass<'_>,
    budget: Option<&mut Budget>,
    partition: &Partition,
    records: &mut [u8],
) -> Outcome {
    let (validator, settings) = match partition.schema_check() {
        Ok((validator, Some(settings))) => (validator, settings),
        Ok((_, None)) => return Outcome::Checked(None),
        Err(error) => return Outcome::Failed(map_partition_error(&error)),
    };
    let topic = ValidatedTopic {
        name: &partition.name().topic,
        id: partition.topic_id(),
        settings,
    };
    let Some(mut inspector) = SchemaInspector::new(pass, topic) else {
        return Outcome::NeedsNextStage;
    };
    let checked = validator.check_and_inspect(budget, records, &mut inspector);
    match (checked, inspector.undecided_reason()) {
        (Some(checked), _) => Outcome::Checked(Some(checked)),
        (None, None) => Outcome::NeedsNextStage,
        (None, Some(reason)) => Outcome::Failed(undecided(reason)),
    }
}

fn fail(append: &mut PartitionAppend, broker: &Broker, failure: Failure) {
    if failure.code == UNDECIDED {
        broker.schema_validator.count_undecided();
    }
    // The append keeps no partition after a failure, so that later stages skip it.
    if let Some(partition) = append.partition.take() {
        broker
            .metrics
            .topics
            .count_produce(&partition, append.records.len(), Err(failure.code));
    }
    append.reject(failure);
}

fn undecided(reason: &str) -> Failure {
    Failure::new(
        UNDECIDED,
        format!("Unable to validate the schemas of the records: {reason}"),
    )
}

/// The minimum wait for the registry, because a producer that does not wait for replication may send a timeout of 0.
const BARRIER_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Producers retry this error, and conclude that the batch was not written. Kafka also returns it for a transaction that
/// it cannot verify.
const UNDECIDED: ErrorCode = ErrorCode::NOT_ENOUGH_REPLICAS;
