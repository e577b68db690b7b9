//! ShareFetch, versions 1 and 2 (KIP-932): a share group member acquires records from the partitions in its share session,
//! and acknowledges earlier records.
//!
//! Version 2 adds a strict record limit and lock renewal. A renewal request gets no records, so that it completes quickly.
//! Records are returned as whole batches, from which the member picks the records that it acquired. A member over its quota
//! receives its records and is then throttled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use klamm_authorizer::Acls;
use klamm_protocol::Records;
use klamm_protocol::messages::share_fetch_request::ShareFetchRequest;
use klamm_protocol::messages::share_fetch_response::{
    AcquiredRecords, NodeEndpoint, PartitionData, ShareFetchResponse, ShareFetchableTopicResponse,
};
use klamm_replica::{Partition, PartitionError, ReadyQueue};
use klamm_share::AcquireMode;
use klamm_share_partitions::{ShareFetch, SharePartitionError, ShareRead};
use klamm_types::{ErrorCode, TopicIdPartition};

use crate::authorization::Operation;
use crate::broker::{FINAL_EPOCH, INITIAL_EPOCH, PartitionSummary, ShareMember};
use crate::error_code::{Failure, map_share_partition_error};
use crate::handlers::current_leader::report_leader;
use crate::handlers::share_acknowledge::{
    Outcomes, PartitionAcknowledgements, RawAcknowledgementBatch, acknowledge, authorize_member, find_moved_leader,
    wait_until_persisted,
};
use crate::request::{HandlerOutcome, RecordsSlot, RequestError, ResponseBuffer};
use crate::session::{Session, ShareGroup};

/// A request whose share session has been resolved.
struct PendingShareFetch {
    member: ShareMember,
    epoch: i32,
    acknowledged: Outcomes,
    fetch: ShareFetch,
    /// The ACLs when the request arrived, or `None` if the request may not return records.
    acls: Option<Arc<Acls>>,
    /// Partitions that this broker leads.
    led: Vec<Arc<Partition>>,
    rejected: Vec<(TopicIdPartition, Failure)>,
    quota_throttle_ms: i32,
}

/// The result for one partition.
struct PartitionResult {
    partition: TopicIdPartition,
    read: Result<ShareRead, Failure>,
    acknowledged: Option<Failure>,
}

pub(crate) fn handle(
    session: &Session<'_>,
    body: &[u8],
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let call = session.call;
    let request: ShareFetchRequest = call.decode(body)?;
    let wait_max = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let error_response = |error: ErrorCode| ShareFetchResponse {
        error_code: error.0,
        ..Default::default()
    };
    match prepare(session, request, wait_max) {
        Ok(mut pending) => {
            let broker = session.broker.clone();
            let call = call.to_owned();
            Ok(HandlerOutcome::defer_releasing_buffers(async move {
                let reads = read(&Session::new(&broker, call.as_call()), &mut pending).await;
                let acknowledged = wait_until_persisted(std::mem::take(&mut pending.acknowledged)).await;
                respond(&Session::new(&broker, call.as_call()), pending, reads, acknowledged)
            }))
        }
        // Delay the error, or the client would retry immediately.
        Err(error @ ErrorCode::SHARE_SESSION_LIMIT_REACHED) => Ok(HandlerOutcome::defer(call.to, async move {
            klamm_io::time::sleep(wait_max).await;
            Ok(error_response(error))
        })),
        Err(error) => {
            out.reply(call.to, &error_response(error))?;
            Ok(HandlerOutcome::Done)
        }
    }
}

fn prepare(
    session: &Session<'_>,
    request: ShareFetchRequest,
    wait_max: Duration,
) -> Result<PendingShareFetch, ErrorCode> {
    let (group, member) = authorize_member(session, request.group_id.as_deref(), request.member_id.as_deref())?;
    let is_renewal = request.is_renew_ack;
    let requests_records =
        request.max_bytes != 0 || request.min_bytes != 0 || request.max_records != 0 || request.max_wait_ms != 0;
    if is_renewal && requests_records {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    let epoch = request.share_session_epoch;
    let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|index| TopicIdPartition::new(topic.topic_id, *index))
    });
    let forgotten: BTreeSet<_> = forgotten.collect();
    let (requested, acknowledgements) = split_request(request.topics);
    if epoch == INITIAL_EPOCH && !acknowledgements.is_empty() {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    let (session_partitions, is_new) = update_session(session, group, &member, epoch, requested, &forgotten)?;
    let acknowledged = acknowledge(session, &member, is_renewal, acknowledgements);
    let (quota_throttle_ms, quota_bytes) = session.broker.quotas.check_fetch_quota(session.call);
    let max_bytes = request.max_bytes.min(session.broker.fetch_max_bytes).min(quota_bytes);
    let max_bytes = u32::try_from(max_bytes).unwrap_or(0);
    let may_fetch = !is_renewal && quota_throttle_ms == 0 && max_bytes > 0 && request.max_records > 0;
    let mode = match request.share_acquire_mode {
        0 => AcquireMode::BatchOptimized,
        1 => AcquireMode::RecordLimit,
        // Like Kafka, reject an unknown acquire mode only after the acknowledgements have been applied, and only if there
        // is a partition to fetch.
        _ if !is_renewal && session_partitions.iter().any(|id| is_fetchable(session, *id)) => {
            return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        }
        _ => AcquireMode::BatchOptimized,
    };
    let acls = may_fetch.then(|| session.acls());
    let mut led = Vec::with_capacity(session_partitions.len());
    let mut rejected = Vec::new();
    for partition in session_partitions {
        match locate(session, partition) {
            Ok(log) if may_fetch => led.push(log),
            Ok(_) => {}
            Err(_) if is_renewal => {}
            Err(error) => rejected.push((partition, error.into())),
        }
    }
    Ok(PendingShareFetch {
        fetch: ShareFetch {
            group: member.group.clone(),
            member: member.id.clone(),
            is_new_session: is_new,
            mode,
            batch_size: request.batch_size,
            records_max: request.max_records,
            min_bytes: usize::try_from(request.min_bytes).unwrap_or(0).min(max_bytes as usize),
            max_bytes,
            // Return errors without waiting.
            wait_max: if rejected.is_empty() { wait_max } else { Duration::ZERO },
        },
        member,
        epoch,
        acknowledged,
        acls,
        led,
        rejected,
        quota_throttle_ms,
    })
}

/// Updates the share session. Returns its active partitions and whether any is new.
fn update_session(
    session: &Session<'_>,
    group: ShareGroup<'_>,
    member: &ShareMember,
    epoch: i32,
    requested: Vec<TopicIdPartition>,
    forgotten: &BTreeSet<TopicIdPartition>,
) -> Result<(Vec<TopicIdPartition>, bool), ErrorCode> {
    let sessions = group.sessions();
    let connection = session.call.client.connection;
    let result = match epoch {
        INITIAL_EPOCH => sessions
            .open(member, connection, &requested)
            .map(|()| (requested, true)),
        FINAL_EPOCH => sessions.check(member).map(|()| (Vec::new(), false)),
        epoch => sessions.update(member, epoch, &requested, forgotten),
    };
    // Release the member's records, because after these errors the member starts a new session and never acknowledges those
    // records.
    if let Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED | ErrorCode::SHARE_SESSION_NOT_FOUND) = result {
        group.end_session(member);
    }
    result
}

/// Splits a request into its partitions and its acknowledgements.
fn split_request(
    topics: Vec<klamm_protocol::messages::share_fetch_request::FetchTopic>,
) -> (Vec<TopicIdPartition>, Vec<PartitionAcknowledgements>) {
    let mut requested = Vec::new();
    let mut acknowledgements = Vec::new();
    for topic in topics {
        for partition_request in topic.partitions {
            let partition = TopicIdPartition::new(topic.topic_id, partition_request.partition_index);
            requested.push(partition);
            let batches = partition_request
                .acknowledgement_batches
                .into_iter()
                .map(|batch| RawAcknowledgementBatch {
                    first: batch.first_offset,
                    last: batch.last_offset,
                    types: batch.acknowledge_types,
                });
            let batches: Vec<_> = batches.collect();
            if !batches.is_empty() {
                acknowledgements.push(PartitionAcknowledgements { partition, batches });
            }
        }
    }
    (requested, acknowledgements)
}

fn locate(session: &Session<'_>, partition: TopicIdPartition) -> Result<Arc<Partition>, ErrorCode> {
    let topic = session.topic_with_id(partition.topic_id, Operation::Read)?;
    topic.partition(partition.partition)
}

/// Returns whether the partition exists, on any broker, and the client may read it.
fn is_fetchable(session: &Session<'_>, partition: TopicIdPartition) -> bool {
    matches!(
        locate(session, partition),
        Ok(_) | Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
    )
}

/// Waits for records. Thousands of members may be waiting at the same time, so this future borrows the request's state
/// instead of storing a second copy.
async fn read(session: &Session<'_>, pending: &mut PendingShareFetch) -> Vec<Result<ShareRead, SharePartitionError>> {
    let Ok(group) = session.share_group(&pending.member.group) else {
        return Vec::new();
    };
    let clock = &*session.broker.io.clock;
    let deadline = clock.monotonic().plus(pending.fetch.wait_max);
    loop {
        let idle = add_activated(session, group, pending);
        if pending.led.is_empty() && idle.is_none() {
            return Vec::new();
        }
        let _waiting = session.broker.metrics.waiting_share_fetches.increment_scoped();
        if let Some(reads) = group
            .partitions()
            .fetch(&pending.fetch, &pending.led, idle.as_ref())
            .await
        {
            return reads;
        }
        pending.fetch.wait_max = deadline.since(clock.monotonic());
        pending.fetch.is_new_session = false;
    }
}

/// Adds the idle partitions that have changed to the request. Returns the queue of the remaining idle partitions.
fn add_activated(session: &Session<'_>, group: ShareGroup<'_>, pending: &mut PendingShareFetch) -> Option<ReadyQueue> {
    let acls = pending.acls.as_deref().filter(|_| pending.epoch != FINAL_EPOCH)?;
    let now = session.broker.io.clock.monotonic();
    let (activated, idle) = group.sessions().activate_due(&pending.member, acls, now);
    for partition in activated {
        match locate(session, partition) {
            Ok(log) => pending.led.push(log),
            Err(error) => {
                pending.rejected.push((partition, error.into()));
                pending.fetch.wait_max = Duration::ZERO;
            }
        }
    }
    idle
}

/// Records the results in the share session, and removes those that the member already knows.
fn report(session: &Session<'_>, member: &ShareMember, acls: Option<&Acls>, results: &mut Vec<PartitionResult>) {
    let Ok(group) = session.share_group(&member.group) else {
        return;
    };
    let summaries = results.iter().map(|result| PartitionSummary {
        partition: result.partition,
        has_records: result.read.as_ref().is_ok_and(|read| read.region.is_some()),
        is_error: result.read.is_err(),
    });
    let now = session.broker.io.clock.monotonic();
    let mut is_included = group
        .sessions()
        .report(member, &summaries.collect::<Vec<_>>(), now)
        .into_iter();
    results.retain(|_| is_included.next() == Some(true));
    if let Some(acls) = acls {
        group
            .sessions()
            .deactivate_empty(member, acls, now, |partition, ready, slot| {
                group
                    .partitions()
                    .subscribe_if_empty(&member.group, partition, ready, slot)
            });
    }
}

fn respond(
    session: &Session<'_>,
    pending: PendingShareFetch,
    reads: Vec<Result<ShareRead, SharePartitionError>>,
    acknowledged: Vec<(TopicIdPartition, Result<(), Failure>)>,
) -> Result<ResponseBuffer, RequestError> {
    let PendingShareFetch {
        member,
        epoch,
        acls,
        led,
        rejected,
        quota_throttle_ms,
        ..
    } = pending;
    let read = led.iter().zip(reads).map(|(log, read)| {
        if let Err(SharePartitionError::Log(error)) = &read
            && let PartitionError::Log(error) = &**error
        {
            session.broker.resources.report_log_error(log, error);
        }
        let partition = TopicIdPartition::new(log.topic_id(), log.name().partition.0);
        (partition, read.map_err(|error| map_share_partition_error(&error)))
    });
    let rejected = rejected
        .into_iter()
        .map(|(partition, failure)| (partition, Err(failure)));
    let results = read.chain(rejected).map(|(partition, read)| PartitionResult {
        partition,
        read,
        acknowledged: None,
    });
    let mut results: Vec<_> = results.collect();
    if epoch != INITIAL_EPOCH {
        report(session, &member, acls.as_deref(), &mut results);
    }
    if epoch == FINAL_EPOCH
        && let Ok(group) = session.share_group(&member.group)
    {
        group.end_session(&member);
    }
    add_acknowledged(&mut results, acknowledged);
    let mut reply = ResponseBuffer::default();
    encode(session, &member, results, quota_throttle_ms, &mut reply)?;
    Ok(reply)
}

fn add_acknowledged(results: &mut Vec<PartitionResult>, acknowledged: Vec<(TopicIdPartition, Result<(), Failure>)>) {
    let outcomes = acknowledged.into_iter();
    let outcomes = outcomes.map(|(partition, outcome)| (partition, outcome.err().unwrap_or_default()));
    let mut outcomes: BTreeMap<_, _> = outcomes.collect();
    for results in &mut *results {
        results.acknowledged = outcomes.remove(&results.partition);
    }
    results.extend(outcomes.into_iter().map(|(partition, failure)| PartitionResult {
        partition,
        read: Ok(ShareRead::default()),
        acknowledged: Some(failure),
    }));
}

fn encode(
    session: &Session<'_>,
    member: &ShareMember,
    results: Vec<PartitionResult>,
    mut quota_throttle_ms: i32,
    out: &mut ResponseBuffer,
) -> Result<(), RequestError> {
    let mut response = ShareFetchResponse {
        acquisition_lock_timeout_ms: session.record_lock_ms(&member.group),
        ..Default::default()
    };
    let mut slots = Vec::new();
    let mut bytes = 0.0;
    let mut positions = BTreeMap::new();
    for results in results {
        let region = results.read.as_ref().ok().and_then(|read| read.region.as_ref());
        bytes += region.map_or(0.0, |region| f64::from(region.len));
        let partition = results.partition;
        let data = partition_data(session, results, &mut slots, &mut response.node_endpoints);
        let topics = &mut response.responses;
        let position = *positions.entry(partition.topic_id).or_insert(topics.len());
        match topics.get_mut(position) {
            Some(topic) => topic.partitions.push(data),
            None => topics.push(ShareFetchableTopicResponse {
                topic_id: partition.topic_id,
                partitions: vec![data],
                ..Default::default()
            }),
        }
    }
    if quota_throttle_ms == 0 && bytes > 0.0 {
        quota_throttle_ms = session.broker.quotas.charge_fetch(session.call, bytes);
    }
    if quota_throttle_ms > 0 {
        response.throttle_time_ms = quota_throttle_ms;
        out.mute(quota_throttle_ms);
    }
    out.reply_with_regions(session.call.to, &response, &slots)?;
    Ok(())
}

fn partition_data(
    session: &Session<'_>,
    result: PartitionResult,
    slots: &mut Vec<RecordsSlot>,
    endpoints: &mut Vec<NodeEndpoint>,
) -> PartitionData {
    let acknowledged = result.acknowledged.unwrap_or_default();
    let mut data = PartitionData {
        partition_index: result.partition.partition.0,
        acknowledge_error_code: acknowledged.code.0,
        acknowledge_error_message: acknowledged.message,
        ..Default::default()
    };
    match result.read {
        Ok(ShareRead { region, records }) => {
            if let Some(region) = region {
                let partition = locate(session, result.partition).ok();
                if let Some(partition) = &partition {
                    session.record_read(partition, region.len, false, false);
                }
                let len = region.len;
                let slot = slots.len() as u32;
                let directory = partition.map(|partition| partition.directory_id());
                slots.push(RecordsSlot { region, directory });
                data.records = Records::External { len, slot };
            }
            let records = records.iter().map(|records| AcquiredRecords {
                first_offset: records.first.0,
                last_offset: records.last.0,
                delivery_count: records.delivery_count,
                ..Default::default()
            });
            data.acquired_records = records.collect();
        }
        Err(failure) => {
            data.error_code = failure.code.0;
            data.error_message = failure.message;
            if let Some(leader) = find_moved_leader(session, result.partition, failure.code) {
                report_leader!(leader, data, endpoints, NodeEndpoint);
            }
        }
    }
    data
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size_of_future<A, B, F: Future>(_: impl FnOnce(A, B) -> F) -> usize {
        size_of::<F>()
    }

    /// The future must stay small, because thousands of members may be waiting in it at the same time.
    #[test]
    fn a_waiting_fetch_uses_little_memory() {
        let size = size_of_future(
            |session: &'static Session<'static>, pending: &'static mut PendingShareFetch| read(session, pending),
        );
        assert!(size <= 768, "{size} bytes");
    }
}
