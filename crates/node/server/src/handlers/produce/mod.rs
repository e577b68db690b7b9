//! Produce, versions 3 to 13.
//!
//! By version: zstd from 7; record errors and an error message from 8; the current leader of a moved partition from 10;
//! topic IDs instead of names in 13. acks is 0 (no response; an error closes the connection), 1 (the leader has the
//! records) or -1 (all in-sync replicas have them).
//!
//! This file runs the stages in order. Each stage has its own file:
//!
//! | stage | action | skipped if |
//! |---|---|---|
//! | [`parsing`] | decodes, authorizes and finds the partitions | |
//! | [`metadata_wait`] | waits for partitions that this broker does not know yet | all are known |
//! | [`verification`] | verifies transactions with their coordinators | they have already written to the partitions |
//! | [`schemas`] | validates records against the schema registry | no topic enables it |
//! | [`mod@append`] | validates and appends the batches, and waits for a slow disk | |
//! | [`commit_wait`] | waits for replication or a flush | the records are already committed |
//! | [`response`] | encodes the response | |

mod append;
mod commit_wait;
mod metadata_wait;
mod parsing;
mod rejection_log;
mod response;
mod schemas;
mod state;
mod verification;

use std::sync::Arc;
use std::time::Duration;

use klamm_records::validate::Budget;
use klamm_registry_runtime::validation::Stage;
use klamm_replica::Submission;

use self::append::{QueuedAppend, append_all, backlogged, check_within, finish_queued, wait_for_backlogs};
use self::commit_wait::{is_complete, wait_for_commits};
use self::metadata_wait::{has_pending_partitions, wait_for_partitions};
use self::parsing::parse_request;
use self::response::respond;
use self::schemas::{fail_overtaking_batches, fail_remaining, has_validated_topics, run_stage};
use self::state::{CopiedRecords, PendingProduce};
use self::verification::{StartedVerification, start_verifications, verify_claims};
use crate::broker::Broker;
use crate::request::{Call, DeferredResponses, HandlerOutcome, RequestError, ResponseBuffer};
use crate::session::Session;

pub(crate) use parsing::has_many_names;

pub(crate) fn handle(
    session: &Session<'_>,
    body: &mut [u8],
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let broker = session.broker;
    let (request, records) = parse_request(session, body)?;
    let is_pending = has_pending_partitions(&request, broker);
    if request.acks != -1 && (is_pending || request.appends.iter().any(|append| append.partition.is_some())) {
        let early_failover = broker.lifecycle.session().early_failover();
        early_failover.record_write(|| describe_write(session.call, request.acks));
    }
    if is_pending {
        return Ok(HandlerOutcome::defer_responses(wait_and_append(
            request,
            broker.clone(),
            copy_records(records),
        )));
    }
    let started = start_verifications(&request, broker, records.iter().map(|submission| &*submission.bytes));
    if !started.is_empty() {
        let is_retried = request.is_retried();
        let appending = verify_and_append(request, broker.clone(), started, copy_records(records));
        return Ok(HandlerOutcome::defer_responses(appending).cancel_on_close(is_retried));
    }
    check_schemas_and_append(request, broker, records, out)
}

fn describe_write(call: Call<'_>, acks: i16) -> String {
    format!(
        "acks={acks} from the client {:?} of {} at {}",
        String::from_utf8_lossy(call.client_id.unwrap_or_default()),
        call.client.principal.to_string().escape_debug(),
        call.client.peer.ip()
    )
}

/// Waits until the metadata has all requested partitions or a timeout expires, and then continues with the append.
async fn wait_and_append(
    mut request: PendingProduce,
    broker: Arc<Broker>,
    records: Vec<CopiedRecords>,
) -> DeferredResponses {
    wait_for_partitions(&mut request, &broker, &records).await;
    let started = start_verifications(&request, &broker, records.iter().map(|(bytes, _)| bytes.as_slice()));
    verify_and_append(request, broker, started, records).await
}

/// Verifies with the coordinators that the partitions belong to their transactions, and appends the verified records.
async fn verify_and_append(
    mut request: PendingProduce,
    broker: Arc<Broker>,
    started: Vec<StartedVerification>,
    mut records: Vec<CopiedRecords>,
) -> DeferredResponses {
    verify_claims(&mut request, &broker, started).await;
    let mut responses = ResponseBuffer::default();
    let next = check_schemas_and_append(request, &broker, to_submissions(&mut records), &mut responses);
    DeferredResponses { responses, next }
}

/// Validates the schemas of the topics that require it, and continues with the append.
fn check_schemas_and_append(
    mut request: PendingProduce,
    broker: &Arc<Broker>,
    mut records: Vec<Submission<'_>>,
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    if has_validated_topics(&request) {
        fail_overtaking_batches(&mut request, broker, &records);
        if !run_stage(&mut request, broker, &mut records, Stage::Inline) {
            return Ok(offload_schemas(
                request,
                broker.clone(),
                copy_records(records),
                Stage::Offloaded,
            ));
        }
    }
    validate_and_append(request, broker, records, out)
}

/// Runs a stage of schema validation on another thread, and continues with the next stage or the append.
fn offload_schemas(
    mut request: PendingProduce,
    broker: Arc<Broker>,
    mut records: Vec<CopiedRecords>,
    stage: Stage,
) -> HandlerOutcome {
    let job_broker = broker.clone();
    let job = move || {
        let mut batches = to_submissions(&mut records);
        let is_complete = run_stage(&mut request, &job_broker, &mut batches, stage);
        let results: Vec<_> = batches.into_iter().map(|batch| batch.checked).collect();
        for ((_, checked), result) in records.iter_mut().zip(results) {
            *checked = result;
        }
        (request, records, is_complete)
    };
    HandlerOutcome::offload(async move {
        let (request, mut records, is_complete) = broker.io.disk_threads.compute(job).await;
        let mut responses = ResponseBuffer::default();
        let next = if is_complete {
            validate_and_append(request, &broker, to_submissions(&mut records), &mut responses)
        } else {
            assert_eq!(stage, Stage::Offloaded, "the last stage must give every batch a result");
            Ok(defer_until_registry_is_current(request, broker, records))
        };
        DeferredResponses { responses, next }
    })
}

/// Waits for the registry's barrier. The connection releases its request memory, which the registry's own requests need.
fn defer_until_registry_is_current(
    mut request: PendingProduce,
    broker: Arc<Broker>,
    mut records: Vec<CopiedRecords>,
) -> HandlerOutcome {
    // Half of the timeout remains for replication, and for the response to arrive before the producer stops waiting.
    let timeout = request.timeout / 2;
    HandlerOutcome::defer_responses(async move {
        let barrier = broker.schema_validator.barrier(timeout.max(BARRIER_TIMEOUT_MIN)).await;
        let mut responses = ResponseBuffer::default();
        let next = match barrier {
            Ok(()) => Ok(offload_schemas(request, broker, records, Stage::AfterBarrier)),
            Err(reason) => {
                let mut batches = to_submissions(&mut records);
                fail_remaining(&mut request, &broker, &mut batches, &reason);
                validate_and_append(request, &broker, batches, &mut responses)
            }
        };
        DeferredResponses { responses, next }
    })
}

/// Appends the records of all partitions and writes the response if it is ready.
fn validate_and_append(
    mut request: PendingProduce,
    broker: &Arc<Broker>,
    mut records: Vec<Submission<'_>>,
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let is_retried = request.is_retried();
    let mut budget = Budget::default();
    let mut appends = request.appends.iter().zip(&mut records);
    if !appends.all(|(append, records)| backlogged(append).is_none() && check_within(append, &mut budget, records)) {
        // The disk or the validation may be slow, so keep serving the other connections.
        let appending = append_offloaded(request, broker.clone(), copy_records(records));
        return Ok(HandlerOutcome::offload(appending).cancel_on_close(is_retried));
    }
    let queued = append_all(broker, &mut request, records);
    if !queued.is_empty() {
        let finishing = finish_appends(request, broker.clone(), queued);
        return Ok(HandlerOutcome::offload(finishing).cancel_on_close(is_retried));
    }
    write_response(request, broker, out)
}

/// Waits for saturated disks, and then validates and appends the records of all partitions on another thread.
async fn append_offloaded(
    mut request: PendingProduce,
    broker: Arc<Broker>,
    mut records: Vec<CopiedRecords>,
) -> DeferredResponses {
    wait_for_backlogs(&mut request, &broker, &records).await;
    let job_broker = broker.clone();
    let job = move || {
        let queued = append_all(&job_broker, &mut request, to_submissions(&mut records));
        (request, queued)
    };
    let (request, queued) = broker.io.disk_threads.compute(job).await;
    finish_appends(request, broker, queued).await
}

/// Waits for the queued appends, and writes the response if it is ready.
async fn finish_appends(
    mut request: PendingProduce,
    broker: Arc<Broker>,
    queued: Vec<QueuedAppend>,
) -> DeferredResponses {
    if !queued.is_empty() {
        finish_queued(&broker, &mut request, queued).await;
        // As in Kafka, the producer's timeout limits the wait for the followers, and not for the leader's disk.
        request.arrived = broker.io.clock.monotonic();
    }
    let mut responses = ResponseBuffer::default();
    let next = write_response(request, &broker, &mut responses);
    DeferredResponses { responses, next }
}

/// Writes the response, or defers it until the records are committed.
fn write_response(
    mut request: PendingProduce,
    broker: &Arc<Broker>,
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    if request.appends.iter_mut().all(|append| is_complete(append, broker)) {
        return respond(request, broker, out).map(|()| HandlerOutcome::Done);
    }
    let broker = broker.clone();
    let waiting = broker.metrics.waiting_produces.increment_scoped();
    Ok(HandlerOutcome::defer_responses(async move {
        let clock = &broker.io.clock;
        let time_left = request.arrived.plus(request.timeout).since(clock.monotonic());
        wait_for_commits(&mut request.appends, &broker, time_left).await;
        broker
            .metrics
            .commit_latency
            .record(clock.monotonic().since(request.arrived));
        drop(waiting);
        let mut responses = ResponseBuffer::default();
        let next = respond(request, &broker, &mut responses).map(|()| HandlerOutcome::Done);
        DeferredResponses { responses, next }
    }))
}

/// Copies records that must outlive their request.
fn copy_records(records: Vec<Submission<'_>>) -> Vec<CopiedRecords> {
    let copied = records
        .into_iter()
        .map(|submission| (submission.bytes.to_vec(), submission.checked));
    copied.collect()
}

/// Prepares copied records for the append, reusing their validation results.
fn to_submissions(records: &mut [CopiedRecords]) -> Vec<Submission<'_>> {
    let submissions = records.iter_mut().map(|(bytes, checked)| Submission {
        checked: checked.take(),
        ..Submission::from(bytes.as_mut_slice())
    });
    submissions.collect()
}

/// The minimum wait for the registry, because a producer that does not wait for replication may send a timeout of 0.
const BARRIER_TIMEOUT_MIN: Duration = Duration::from_secs(1);
