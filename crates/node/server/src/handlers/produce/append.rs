//! Stage 5 of Produce: validates and appends the batches of requests that arrived together, partition by partition.

use std::mem;
use std::sync::Arc;

use klamm_log::AppendOrigin;
use klamm_records::validate::Budget;
use klamm_replica::{Append, AppendResult, Partition, PartitionError, Submission, batch_fetch_wakeups};
use klamm_types::ErrorCode;

use super::state::{CopiedRecords, PartitionAppend, PendingCommit};
use crate::broker::Broker;
use crate::error_code::map_partition_error;

/// A partition, and whether the append uses acks=all. Appends with the same destination are merged.
type Destination = (*const Partition, bool);

/// The batches whose append needs a sync, each with its index among the appends. A partition's batches are adjacent
/// and in order.
pub(super) type PostponedBatches = Vec<(usize, CopiedRecords)>;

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

/// Appends all records, with one write per partition, and stores the results in `appends`. Returns the batches that
/// remain for [`append_postponed`].
pub(super) fn append_all(
    broker: &Broker,
    appends: &mut [PartitionAppend],
    mut records: Vec<Submission<'_>>,
) -> PostponedBatches {
    let mut postponed = Vec::new();
    if appends.len() == 1 {
        append_to_partition(broker, appends, &[(None, 0)], &mut records, &mut postponed);
        return postponed;
    }
    let destinations = appends.iter().map(destination);
    let mut order: Vec<(Option<Destination>, usize)> = destinations.zip(0..).collect();
    // The sort is stable, so each partition's batches stay in order.
    order.sort_by_key(|(destination, _)| destination.map(|(partition, _)| partition));
    let bytes: usize = records.iter().map(|batch| batch.bytes.len()).sum();
    let mut append_each = || {
        let mut batches = Vec::new();
        for entries in order.chunk_by(|(a, _), (b, _)| a == b) {
            batches.clear();
            batches.extend(entries.iter().map(|(_, index)| mem::take(&mut records[*index])));
            append_to_partition(broker, appends, entries, &mut batches, &mut postponed);
        }
    };
    if bytes <= BATCHED_WAKEUP_BYTES_MAX {
        batch_fetch_wakeups(append_each);
    } else {
        append_each();
    }
    postponed
}

/// Groups the postponed batches by partition, so that each group can run under the sync limit of its disk.
pub(super) fn split_by_partition(
    appends: &[PartitionAppend],
    postponed: PostponedBatches,
) -> Vec<(Arc<Partition>, PostponedBatches)> {
    let mut groups: Vec<(Arc<Partition>, PostponedBatches)> = Vec::new();
    for (index, records) in postponed {
        let Some(partition) = &appends[index].partition else {
            continue;
        };
        match groups.last_mut() {
            Some((last, batches)) if Arc::ptr_eq(last, partition) => batches.push((index, records)),
            _ => groups.push((partition.clone(), vec![(index, records)])),
        }
    }
    groups
}

/// Appends the batches that need a sync. Blocks on disk I/O.
pub(super) fn append_postponed(broker: &Broker, appends: &mut [PartitionAppend], postponed: PostponedBatches) {
    // After an error that is not specific to its batch, later batches must not be appended ahead of the retry.
    let mut failed: Option<(Arc<Partition>, PartitionError)> = None;
    for (index, (mut bytes, checked)) in postponed {
        let append = &mut appends[index];
        let Some(partition) = append.partition.clone() else {
            continue;
        };
        if let Some((_, error)) = failed.as_ref().filter(|(failed, _)| Arc::ptr_eq(failed, &partition)) {
            record_result(append, broker, Err(error));
        } else {
            let batch = Submission {
                bytes: &mut bytes,
                checked,
                verification: append.verification,
            };
            let appended = partition.sync_and_append(batch, append_options(append));
            record_result(append, broker, appended.as_ref());
            let error = appended.err().filter(|error| match error {
                PartitionError::Log(error) => error.is_shortage(),
                _ => true,
            });
            failed = error.map(|error| (partition.clone(), error));
        }
        broker
            .metrics
            .topics
            .count_produces(&partition, std::iter::once(append.reply.error_code));
    }
}

/// Appends the batches for one destination. `entries` holds their indexes in `appends`.
fn append_to_partition(
    broker: &Broker,
    appends: &mut [PartitionAppend],
    entries: &[(Option<Destination>, usize)],
    batches: &mut [Submission<'_>],
    postponed: &mut PostponedBatches,
) {
    let Some(first) = entries.first().map(|(_, index)| &appends[*index]) else {
        return;
    };
    let Some(partition) = first.partition.clone() else {
        return;
    };
    for ((_, index), batch) in entries.iter().zip(batches.iter_mut()) {
        batch.verification = appends[*index].verification;
    }
    // Batches with a different `acks` must not overtake the postponed batches of their partition.
    let last_postponed = postponed
        .last()
        .and_then(|(index, _)| appends[*index].partition.as_ref());
    let attempt = if last_postponed.is_some_and(|last| Arc::ptr_eq(last, &partition)) {
        Ok(None)
    } else {
        partition.try_append_all(batches, append_options(first))
    };
    match attempt {
        Ok(None) => {
            let copies = batches
                .iter_mut()
                .map(|batch| (batch.bytes.to_vec(), batch.checked.take()));
            postponed.extend(entries.iter().map(|(_, index)| *index).zip(copies));
            return;
        }
        Ok(Some(results)) => {
            for ((_, index), appended) in entries.iter().zip(&results) {
                record_result(&mut appends[*index], broker, appended.as_ref());
            }
        }
        Err(e) => entries
            .iter()
            .for_each(|(_, index)| record_result(&mut appends[*index], broker, Err(&e))),
    }
    let error_codes = entries.iter().map(|(_, index)| appends[*index].reply.error_code);
    broker.metrics.topics.count_produces(&partition, error_codes);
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
                failure.log_start_offset = append.partition.as_ref().and_then(|lookup| lookup.try_status()?.start);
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
        1 => !appended.is_flushed,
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
