//! Stage 5 of Produce: validates and appends the batches of requests that arrived together, partition by partition.

use std::mem;
use std::sync::Arc;

use klamm_log::AppendOrigin;
use klamm_records::validate::Budget;
use klamm_replica::{
    Append, AppendResult, AppendResults, Lease, Partition, PartitionError, PendingWrite, ProducerAppend, Submission,
    batch_fetch_wakeups,
};
use klamm_types::ErrorCode;

use super::state::{CopiedRecords, PartitionAppend, PendingCommit, PendingRequest, RequestGroup};
use crate::broker::Broker;
use crate::error_code::map_partition_error;

/// A partition, and whether the append uses acks=all. Appends with the same destination are merged.
type Destination = (*const Partition, bool);

/// An append that waits for the disk, with the indexes of its batches among the appends.
pub(super) struct QueuedAppend {
    indexes: Vec<usize>,
    write: PendingWrite<AppendResults>,
}

/// Returns the partition if its disk is so far behind that producers wait in line.
pub(super) fn backlogged(append: &PartitionAppend) -> Option<&Partition> {
    append.partition.as_deref().filter(|partition| partition.has_backlog())
}

/// Waits once in the line of each such disk. As for a queued write, the producer's timeout starts afterwards.
pub(super) async fn wait_for_backlogs(group: &mut RequestGroup, broker: &Broker, records: &[CopiedRecords]) {
    let mut disks: Vec<(&Partition, usize)> = Vec::new();
    for (append, (batches, _)) in group.appends.iter().zip(records) {
        let Some(partition) = backlogged(append) else { continue };
        match disks
            .iter_mut()
            .find(|(first, _)| first.directory_id() == partition.directory_id())
        {
            Some((_, bytes)) => *bytes += batches.len(),
            None => disks.push((partition, batches.len())),
        }
    }
    for (partition, bytes) in disks {
        partition.wait_for_backlog(bytes).await;
        group.arrived = broker.io.clock.monotonic();
    }
}

/// Validates the records on the network thread. Returns `false` if validation would exceed that thread's work budget.
pub(super) fn check_within(append: &PartitionAppend, budget: &mut Budget, records: &mut Submission<'_>) -> bool {
    if records.checked.is_some() {
        return true;
    }
    let partition = append.partition.as_ref();
    let Some(check) = partition.and_then(|partition| partition.batch_check().ok()) else {
        // Skip validation, because the partition has no log. The append reports that error later.
        return true;
    };
    records.checked = check.check_within_budget(budget, records.bytes, AppendOrigin::Client);
    records.checked.is_some()
}

/// Appends all records, with one write per partition, and stores the results in `group`. Returns the appends that
/// remain for [`finish_queued`].
pub(super) fn append_all(
    broker: &Broker,
    group: &mut RequestGroup,
    mut records: Vec<Submission<'_>>,
) -> Vec<QueuedAppend> {
    let mut queued = Vec::new();
    let bytes: usize = records.iter().map(|batch| batch.bytes.len()).sum();
    let append = describe_append(broker, group, bytes);
    let appends = group.appends.make_contiguous();
    if appends.len() == 1 {
        batch_fetch_wakeups(append, || {
            append_to_partition(broker, appends, &[(None, 0)], &mut records, &mut queued);
        });
        return queued;
    }
    let destinations = appends.iter().map(destination);
    let mut order: Vec<(Option<Destination>, usize)> = destinations.zip(0..).collect();
    // The sort is stable, so each partition's batches stay in order.
    order.sort_by_key(|(destination, _)| destination.map(|(partition, _)| partition));
    let mut append_each = || {
        let mut batches = Vec::new();
        for entries in order.chunk_by(|(a, _), (b, _)| a == b) {
            batches.clear();
            batches.extend(entries.iter().map(|(_, index)| mem::take(&mut records[*index])));
            append_to_partition(broker, appends, entries, &mut batches, &mut queued);
        }
    };
    if bytes <= BATCHED_WAKEUP_BYTES_MAX {
        batch_fetch_wakeups(append, append_each);
    } else {
        append_each();
    }
    queued
}

fn describe_append(broker: &Broker, group: &RequestGroup, bytes: usize) -> Option<ProducerAppend> {
    // A leader change loses the acks=1 records that no follower has, and the end of a transaction waits for its records.
    let is_urgent = |request: &PendingRequest| request.acks != -1 || request.transactional_id.is_some();
    Some(ProducerAppend {
        at: group.arrived,
        producer: group.client.connection.0,
        bytes: bytes / group.appends.len().max(1),
        batch: broker
            .batch_schedule
            .as_ref()?
            .record_appends(group.arrived, group.appends.len()),
        is_urgent: group.client.waits_for_response || group.requests.iter().any(is_urgent),
    })
}

/// Waits for the queued appends, however long their disks take, and stores the results in `appends`.
pub(super) async fn finish_queued(broker: &Broker, appends: &mut [PartitionAppend], queued: Vec<QueuedAppend>) {
    for QueuedAppend { indexes, write } in queued {
        let results = write.result().await;
        record_results(broker, appends, indexes.into_iter(), &results);
    }
}

/// Appends the batches for one destination. `entries` holds their indexes in `appends`.
fn append_to_partition(
    broker: &Broker,
    appends: &mut [PartitionAppend],
    entries: &[(Option<Destination>, usize)],
    batches: &mut [Submission<'_>],
    queued: &mut Vec<QueuedAppend>,
) {
    let Some(first) = entries.first().map(|(_, index)| &appends[*index]) else {
        return;
    };
    let Some(partition) = &first.partition else {
        return;
    };
    let options = append_options(first);
    for ((_, index), batch) in entries.iter().zip(batches.iter_mut()) {
        batch.verification = appends[*index].verification;
    }
    let indexes = entries.iter().map(|(_, index)| *index);
    let mut write = partition.append(batches, options);
    match write.try_result() {
        Some(results) => record_results(broker, appends, indexes, &results),
        None => queued.push(QueuedAppend {
            indexes: indexes.collect(),
            write,
        }),
    }
}

/// Records the results of one partition's write, whose batches have these `indexes` in `appends`.
fn record_results(
    broker: &Broker,
    appends: &mut [PartitionAppend],
    indexes: impl Iterator<Item = usize> + Clone,
    results: &Result<AppendResults, PartitionError>,
) {
    for (position, index) in indexes.clone().enumerate() {
        let result = results.as_ref().and_then(|results| results[position].as_ref());
        record_result(&mut appends[index], broker, result);
    }
    if let Some(partition) = indexes
        .clone()
        .next()
        .and_then(|index| appends[index].partition.as_ref())
    {
        let error_codes = indexes.map(|index| appends[index].reply.error_code);
        broker.metrics.topics.count_produces(partition, error_codes);
    }
}

fn append_options(append: &PartitionAppend) -> Append {
    Append {
        needs_in_sync_min: append.acks == -1,
        origin: AppendOrigin::Client,
        transaction_version: 0,
    }
}

/// Returns the destination, or `None` if there is nothing to append.
fn destination(append: &PartitionAppend) -> Option<Destination> {
    let partition = append.partition.as_ref()?;
    Some((Arc::as_ptr(partition), append.acks == -1))
}

/// Records the result of the append.
fn record_result(append: &mut PartitionAppend, broker: &Broker, appended: Result<&AppendResult, &PartitionError>) {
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
    let must_wait = match append.acks {
        -1 => !appended.is_committed,
        1 => !appended.is_flushed || broker.lease() != Lease::Valid,
        _ => false,
    };
    if must_wait {
        append.pending_commit = Some(PendingCommit {
            is_acks_all: append.acks == -1,
            last_offset: appended.info.last_offset,
            leader_epoch: appended.leader_epoch,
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
