//! Loads a share partition on its leader: reads the share coordinator's state and reconciles it with the log.
//!
//! Any adjustment to the state is persisted before a record is delivered. Otherwise the next leader would compute a
//! different adjustment from its own, later log, and would skip records that no member has acknowledged.

use std::sync::Arc;

use klamm_coordinator_runtime::ShareStateError;
use klamm_io::Io;
use klamm_replica::{Isolation, OffsetQuery, Partition, PartitionError, TieredReplica};
use klamm_share::{ShareCall, SharePartition, SharePartitionKey, ShareResponse, ShareStateUpdate, StateBatch};
use klamm_types::{ErrorCode, LeaderEpoch, Offset};

use crate::leader_partition::SharePartitionError;
use crate::manager::Shared;
use crate::settings::ShareSettings;
use crate::state_check::StateCheck;

pub(crate) async fn load(
    shared: &Shared,
    key: &SharePartitionKey,
    log: &Arc<Partition>,
) -> Result<(SharePartition, ShareSettings, StateCheck), SharePartitionError> {
    let leader_epoch = log.status().leader_epoch;
    // The replica has no leader epoch if it was stopped after the fetch looked it up. Fail now, because a share coordinator
    // would reject the negative epoch as invalid.
    if leader_epoch == LeaderEpoch::NONE {
        return Err(partition_error(PartitionError::NotLeader));
    }
    let call = ShareCall::Read {
        key: key.clone(),
        leader_epoch,
    };
    let ShareResponse::State(Some(state)) = shared.persister.call(call).await? else {
        return Err(load_error("the share coordinator has no state for the partition").into());
    };
    let mut check = StateCheck::new(&state, shared.io.clock.monotonic());
    let settings = shared.settings(&key.group);
    let settings = settings.ok_or_else(|| load_error("the group's configuration is outside the broker's limits"))?;
    let start = match state.start {
        Offset::UNKNOWN => initial_start_offset(&shared.io, log, settings).await?,
        // Clamp the start offset, because an administrator can set it to a negative value.
        start => start.max(Offset::ZERO),
    };
    let end = log
        .status()
        .end
        .ok_or_else(|| partition_error(PartitionError::Offline))?;
    // If the share state refers to offsets past the log end, the log was truncated, and those offsets will be reused for
    // different records.
    let is_truncated = start > end || state.batches.last().is_some_and(|batch| batch.last >= end);
    let start = start.min(end);
    let batches = clip_batches(&state.batches, start, end);
    let state_epoch = state.state_epoch;
    let partition = SharePartition::load(settings.partition, leader_epoch, state_epoch, start, &batches);
    let partition = partition.map_err(|error| load_error(&error.to_string()))?;
    if is_truncated {
        // Check that this broker is still the leader. A follower's log may also be shorter than the state, and the
        // Initialize call below is not fenced by a leader epoch.
        let status = log.status();
        if !status.is_leader || status.leader_epoch != leader_epoch {
            return Err(partition_error(PartitionError::NotLeader));
        }
        // Reinitialize the state on the coordinator, because an ordinary state write cannot undo an acknowledgement.
        let call = ShareCall::Initialize {
            key: key.clone(),
            state_epoch,
            start,
        };
        shared.persister.call(call).await?;
    }
    if is_truncated || start != state.start {
        let change = ShareStateUpdate {
            leader_epoch,
            start: partition.start_offset(),
            delivery_complete_count: partition.delivery_complete_count(),
            batches,
        };
        let written_start = change.start;
        let complete_count = change.delivery_complete_count;
        let call = ShareCall::Write {
            key: key.clone(),
            state_epoch,
            change,
        };
        shared.persister.call(call).await?;
        check.record_write(written_start, complete_count, true);
    }
    Ok((partition, settings, check))
}

/// Returns the start offset for a group that has not read the partition before.
async fn initial_start_offset(
    io: &Io,
    log: &Arc<Partition>,
    settings: ShareSettings,
) -> Result<Offset, SharePartitionError> {
    let replica = TieredReplica(log.clone());
    let isolation = Isolation::ReadUncommitted;
    let log = log.clone();
    let query = settings.reset.query(io.clock.wall());
    let search = move || {
        let find = |query| log.list_offset(query, isolation, LeaderEpoch::NONE);
        match find(query)? {
            // No record is recent enough, so start at the log end.
            None => find(OffsetQuery::Latest),
            found => Ok(found),
        }
    };
    let local = io.disk_threads.read_cold(search).await.map_err(partition_error)?;
    let found = replica
        .search_remote(query, isolation, local)
        .await
        .map_err(partition_error)?;
    Ok(found.map_or(Offset::ZERO, |found| found.offset))
}

/// Clips the state batches to the range from `start` to `end` (exclusive).
fn clip_batches(batches: &[StateBatch], start: Offset, end: Offset) -> Vec<StateBatch> {
    let clipped = batches.iter().map(|batch| StateBatch {
        first: batch.first.max(start),
        last: batch.last.min(end - 1),
        ..*batch
    });
    clipped.filter(|batch| batch.first <= batch.last).collect()
}

fn partition_error(error: PartitionError) -> SharePartitionError {
    SharePartitionError::Log(Arc::new(error))
}

fn load_error(reason: &str) -> ShareStateError {
    ShareStateError::Rejected {
        code: ErrorCode::UNKNOWN_SERVER_ERROR,
        message: reason.to_owned(),
    }
}
