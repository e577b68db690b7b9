//! Stage 6 of Produce: waits for the in-sync replicas, or with acks=1 for the leader's flush if `flush.messages`
//! requires one. A leader that may have been replaced early also waits for its followers with acks=1 (decision 37).

use std::time::Duration;

use klamm_io::time;
use klamm_replica::{Commit, Events, Wake};
use klamm_types::ErrorCode;

use super::state::{PartitionAppend, PendingCommit};
use crate::broker::Broker;

/// Waits until the append to each partition of a request has been committed or has failed. Appends that are still pending
/// at the timeout get an error.
pub(super) async fn wait_for_commits(appends: &mut [PartitionAppend], broker: &Broker, time_left: Duration) {
    let mut appends: Vec<&mut PartitionAppend> = appends.iter_mut().collect();
    appends.retain_mut(|append| !is_complete(append, broker));
    if appends.is_empty() {
        return;
    }
    let wake = Wake::with_slots(appends.len());
    let waits_for_replicas = appends.iter().any(|append| {
        append
            .pending_commit
            .is_some_and(|pending_commit| pending_commit.is_acks_all)
    });
    let events = if waits_for_replicas {
        Events::OF_COMMIT
    } else {
        Events::OF_LEADER_WRITE
    };
    let park = |(slot, append): (usize, &&mut PartitionAppend)| {
        let partition = append.partition.as_ref();
        partition.map(|partition| partition.wait_queue().park(&wake, slot, events))
    };
    let mut parked: Vec<_> = appends.iter().enumerate().map(park).collect();
    let all = async {
        let mut ready: Vec<usize> = (0..appends.len()).collect();
        loop {
            for slot in ready {
                if is_complete(appends[slot], broker) {
                    parked[slot] = None;
                }
            }
            if parked.iter().all(Option::is_none) {
                return;
            }
            ready = if waits_for_replicas {
                wake.woken().await;
                wake.take_ready()
            } else {
                // No event announces that the leadership was confirmed.
                let _ = time::timeout(LEADERSHIP_POLL_INTERVAL, wake.woken()).await;
                (0..appends.len()).collect()
            };
        }
    };
    // The producer's timeout applies only to replication. With acks=1, Kafka never times out.
    if !waits_for_replicas {
        return all.await;
    }
    if time::timeout(time_left, all).await.is_err() {
        for append in appends {
            if !is_complete(append, broker) {
                fail(append, ErrorCode::REQUEST_TIMED_OUT);
            }
        }
    }
}

/// Returns whether the append no longer has to wait for its commit. Queries the partition if the append is still pending.
pub(super) fn is_complete(append: &mut PartitionAppend, broker: &Broker) -> bool {
    let (Some(pending_commit), Some(partition)) = (append.pending_commit, &append.partition) else {
        return true;
    };
    let PendingCommit {
        is_acks_all,
        last_offset,
        leader_epoch,
    } = pending_commit;
    let commit = if is_acks_all {
        partition.commit_of(last_offset, leader_epoch)
    } else {
        partition.flush_of(last_offset, leader_epoch, broker.leader_status())
    };
    match commit {
        Commit::Waiting => false,
        Commit::Done => {
            append.pending_commit = None;
            true
        }
        Commit::Lost(error) => {
            fail(append, error);
            true
        }
    }
}

/// Stops waiting and sets the error. The records remain in the log at the reported offset and may still be committed.
fn fail(append: &mut PartitionAppend, error: ErrorCode) {
    append.pending_commit = None;
    append.reply.error_code = error.0;
}

const LEADERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(100);
