//! Stage 5 of Produce: validates and appends the batch of each partition.

use std::sync::Arc;

use klamm_log::AppendOrigin;
use klamm_records::validate::Budget;
use klamm_replica::{
    Append, AppendResult, LeaderStatus, Partition, PartitionError, PendingWrite, Submission, batch_fetch_wakeups,
};
use klamm_types::ErrorCode;

use super::state::{PartitionAppend, PendingCommit, PendingProduce};
use crate::broker::Broker;
use crate::error_code::map_partition_error;
use crate::request::{Client, Delay};
use crate::usage::Counts;

/// An append that waits for the disk.
pub(super) struct QueuedAppend {
    /// The index among the request's appends.
    index: usize,
    write: PendingWrite<AppendResult>,
}

/// Returns the partition if its disk is so far behind that producers wait in line.
fn backlogged(append: &PartitionAppend) -> Option<&Arc<Partition>> {
    append.partition.as_ref().filter(|partition| partition.has_backlog())
}

/// Waits once in the line of each such disk. As for a queued write, the producer's timeout starts afterwards.
pub(super) async fn wait_for_backlogs(request: &mut PendingProduce) {
    let mut disks: Vec<(&Arc<Partition>, usize)> = Vec::new();
    for append in &request.appends {
        let Some(partition) = backlogged(append) else { continue };
        match disks
            .iter_mut()
            .find(|(first, _)| first.directory_id() == partition.directory_id())
        {
            Some((_, bytes)) => *bytes += append.records.len(),
            None => disks.push((partition, append.records.len())),
        }
    }
    for (partition, bytes) in disks {
        partition.wait_for_backlog(bytes).await;
        request.delay = Some(Delay::new(partition, Vec::new()));
        request.arrived = request.broker.io.clock.monotonic();
    }
}

/// Validates the records on the network thread. Returns `false` if a disk has a backlog, or if validation would exceed that
/// thread's work budget.
pub(super) fn validate_inline(request: &mut PendingProduce) -> bool {
    let mut budget = Budget::default();
    request.appends.iter_mut().all(|append| {
        if backlogged(append).is_some() {
            return false;
        }
        // A partition without a log needs no validation, because its append fails.
        let partition = append.partition.as_ref().filter(|_| append.checked.is_none());
        let Some(check) = partition.and_then(|partition| partition.batch_check().ok()) else {
            return true;
        };
        append.checked =
            check.check_within_budget(&mut budget, append.records_mut(&mut request.body), AppendOrigin::Client);
        append.checked.is_some()
    })
}

/// Appends all records, and stores the results in `request`. Returns the appends that remain for [`finish_queued`].
pub(super) fn append_all(request: &mut PendingProduce) -> Vec<QueuedAppend> {
    let mut queued = Vec::new();
    let batches_wakeups = request.appends.len() == 1 || request.body_bytes <= BATCHED_WAKEUP_BYTES_MAX;
    let options = Append {
        needs_in_sync_min: request.acks == -1,
        origin: AppendOrigin::Client,
        transaction_version: 0,
    };
    let mut append_each = || {
        for (index, append) in request.appends.iter_mut().enumerate() {
            let Some(partition) = &append.partition else { continue };
            let batch = Submission {
                bytes: append.records_mut(&mut request.body),
                checked: append.checked.take(),
                verification: append.verification,
                expected_offset: None,
            };
            let mut write = partition.append(batch, options);
            match write.try_result() {
                Some(result) => record_result(append, &request.broker, &request.client, request.acks, &result),
                None => queued.push(QueuedAppend { index, write }),
            }
        }
    };
    if batches_wakeups {
        batch_fetch_wakeups(append_each);
    } else {
        append_each();
    }
    queued
}

/// Waits for the queued appends, however long their disks take, and stores the results in `request`.
pub(super) async fn finish_queued(request: &mut PendingProduce, queued: Vec<QueuedAppend>) {
    for QueuedAppend { index, write } in queued {
        let result = write.result().await;
        let append = &mut request.appends[index];
        record_result(append, &request.broker, &request.client, request.acks, &result);
        if request.delay.is_none()
            && request.broker.io.clock.monotonic().since(request.arrived) >= request.broker.slow_requests.threshold / 2
        {
            request.delay = append
                .partition
                .as_ref()
                .map(|partition| Delay::new(partition, Vec::new()));
        }
    }
    // As in Kafka, the producer's timeout limits the wait for the followers, and not for the leader's disk.
    request.arrived = request.broker.io.clock.monotonic();
}

/// Stores the result of an append in the partition's reply, and counts it.
fn record_result(
    append: &mut PartitionAppend,
    broker: &Broker,
    client: &Client,
    acks: i16,
    result: &Result<AppendResult, PartitionError>,
) {
    set_reply(append, broker, acks, result.as_ref());
    if let Some(partition) = &append.partition {
        let error = ErrorCode(append.reply.error_code);
        let result = result.as_ref().map(|appended| &appended.info).map_err(|_| error);
        broker
            .metrics
            .topics
            .count_produce(partition, append.records.len(), result);
        let appended = result.ok().filter(|info| !info.is_duplicate);
        let counts = Counts {
            requests: 1,
            records_in: appended.map_or(0, |info| (info.last_offset - info.first_offset + 1).unsigned_abs()),
            bytes_in: appended.map_or(0, |_| append.records.len() as u64),
            ..Counts::default()
        };
        client.count_for_topic(partition, &counts);
    }
}

fn set_reply(
    append: &mut PartitionAppend,
    broker: &Broker,
    acks: i16,
    appended: Result<&AppendResult, &PartitionError>,
) {
    let appended = match appended {
        Ok(appended) => appended,
        Err(e) => {
            if let (PartitionError::Log(e), Some(partition)) = (e, &append.partition) {
                broker.resources.report_log_error(partition, e);
            }
            let mut failure = map_partition_error(e);
            failure.cause.get_or_insert_with(|| e.to_string().into());
            if includes_log_start(failure.code) {
                failure.log_start_offset = append.partition.as_ref().and_then(|lookup| lookup.log_start_offset());
            }
            return append.reject(failure);
        }
    };
    append.throttle_ms = appended.throttle_ms;
    append.reply.base_offset = appended.info.first_offset.0;
    append.reply.log_append_time_ms = appended.info.log_append_time.map_or(-1, |time| time.0);
    append.reply.log_start_offset = appended.info.log_start_offset.0;
    let must_wait = match acks {
        -1 => !appended.is_committed,
        1 => !appended.is_flushed || broker.leader_status() != LeaderStatus::Confirmed,
        _ => false,
    };
    if must_wait {
        append.pending_commit = Some(PendingCommit {
            is_acks_all: acks == -1,
            last_offset: appended.info.last_offset,
            leader_epoch: appended.leader_epoch,
            parked: None,
        });
    }
}

/// Returns whether Kafka includes the log start offset with this append error.
fn includes_log_start(error: ErrorCode) -> bool {
    !matches!(
        error,
        ErrorCode::CORRUPT_MESSAGE
            | ErrorCode::MESSAGE_TOO_LARGE
            | ErrorCode::RECORD_LIST_TOO_LARGE
            | ErrorCode::KAFKA_STORAGE_ERROR
            | ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::UNKNOWN_TOPIC_ID
    )
}

/// Larger appends wake waiting fetches after each partition, so that replication overlaps with the remaining writes.
const BATCHED_WAKEUP_BYTES_MAX: usize = 128 << 10;
