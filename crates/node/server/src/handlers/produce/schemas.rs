//! Stage 4 of Produce: validates the batches of topics that have schema validation enabled.
//!
//! The same pass over the records applies Kafka's rules, and the append uses its result. The log reports a rejection,
//! because only the log knows whether the batch is a retry. No batch is appended until all batches have a result.

use klamm_records::BatchHeader;
use klamm_records::validate::Budget;
use klamm_registry_runtime::validation::{SchemaInspector, Stage, ValidatedTopic, ValidationPass};
use klamm_replica::{Partition, Submission};
use klamm_types::ErrorCode;

use super::state::{PartitionAppend, PendingProduce};
use crate::broker::Broker;
use crate::error_code::{Failure, map_partition_error};

enum Outcome {
    Checked,
    NeedsNextStage,
    /// The batch gets a retriable error.
    Failed(Failure),
}

pub(super) fn has_validated_topics(request: &PendingProduce) -> bool {
    let mut partitions = request.appends.iter().flat_map(|append| &append.partition);
    partitions.any(|partition| partition.validates_schemas())
}

/// Fails the batches that were already in flight when an earlier batch of their producer could not be validated.
pub(super) fn fail_overtaking_batches(request: &mut PendingProduce, broker: &Broker, records: &[Submission<'_>]) {
    let mut retries = request.client.expected_retries.lock();
    if retries.is_empty() {
        return;
    }
    for (append, batch) in request.appends.iter_mut().zip(records) {
        if let (Some(partition), Ok(Some(header))) = (&append.partition, BatchHeader::parse(batch.bytes))
            && !retries.admit(partition.name(), &header)
        {
            fail(
                append,
                broker,
                undecided("the producer must first retry an earlier batch"),
            );
        }
    }
}

/// Validates the batches that have no result yet. Returns `false` if any of them needs the next stage.
pub(super) fn run_stage(
    request: &mut PendingProduce,
    broker: &Broker,
    records: &mut [Submission<'_>],
    stage: Stage,
) -> bool {
    let pass = broker.schema_validator.start_pass(stage);
    let mut budget = (stage == Stage::Inline).then(Budget::default);
    let mut is_complete = true;
    decide_remaining(request, broker, records, |partition, batch| {
        if stage == Stage::Inline && !is_complete {
            return Outcome::NeedsNextStage;
        }
        let outcome = check_batch(&pass, budget.as_mut(), partition, batch);
        is_complete &= !matches!(outcome, Outcome::NeedsNextStage);
        outcome
    });
    is_complete
}

/// Fails the batches that have no result yet with a retriable error.
pub(super) fn fail_remaining(
    request: &mut PendingProduce,
    broker: &Broker,
    records: &mut [Submission<'_>],
    reason: &str,
) {
    decide_remaining(request, broker, records, |_, _| Outcome::Failed(undecided(reason)));
}

/// Calls `decide` for each batch that still needs schema validation.
fn decide_remaining(
    request: &mut PendingProduce,
    broker: &Broker,
    records: &mut [Submission<'_>],
    mut decide: impl FnMut(&Partition, &mut Submission<'_>) -> Outcome,
) {
    for (append, batch) in request.appends.iter_mut().zip(records) {
        let Some(partition) = &append.partition else {
            continue;
        };
        if batch.checked.is_none()
            && partition.validates_schemas()
            && let Outcome::Failed(failure) = decide(partition, batch)
        {
            if let (UNDECIDED, Ok(Some(header))) = (failure.code, BatchHeader::parse(batch.bytes)) {
                request.client.expected_retries.lock().insert(partition.name(), &header);
            }
            fail(append, broker, failure);
        }
    }
}

fn check_batch(
    pass: &ValidationPass<'_>,
    budget: Option<&mut Budget>,
    partition: &Partition,
    batch: &mut Submission<'_>,
) -> Outcome {
    let (validator, settings) = match partition.schema_check() {
        Ok((validator, Some(settings))) => (validator, settings),
        // Schema validation was disabled in the meantime.
        Ok((_, None)) => return Outcome::Checked,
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
    batch.checked = validator.check_and_inspect(budget, batch.bytes, &mut inspector);
    match (&batch.checked, inspector.undecided_reason()) {
        (Some(_), _) => Outcome::Checked,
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
        broker.metrics.topics.count_produce(&partition, failure.code);
    }
    append.reject(failure);
}

fn undecided(reason: &str) -> Failure {
    Failure::new(
        UNDECIDED,
        format!("Unable to validate the schemas of the records: {reason}"),
    )
}

/// Producers retry this error, and conclude that the batch was not written. Kafka also returns it for a transaction that
/// it cannot verify.
const UNDECIDED: ErrorCode = ErrorCode::NOT_ENOUGH_REPLICAS;
