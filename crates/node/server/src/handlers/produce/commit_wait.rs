//! Stage 6 of Produce: waits for the in-sync replicas, or with acks=1 for the leader's flush if `flush.messages`
//! requires one. A leader that may have been replaced early also waits for its followers with acks=1 (decision 37).

use std::time::Duration;

use klamm_io::time;
use klamm_replica::{Commit, Events, LeaderStatus, Wake};
use klamm_types::ErrorCode;

use super::state::{PartitionAppend, PendingCommit};
use crate::broker::Broker;
use crate::request::Delay;

/// Waits until the append to each partition of a request has been committed or has failed. Appends that are still pending
/// at the timeout get an error. Returns the cause of a long wait.
pub(super) async fn wait_for_commits(
    appends: &mut [PartitionAppend],
    broker: &Broker,
    time_left: Duration,
) -> Option<Box<Delay>> {
    let mut pending = appends.iter().filter_map(|append| append.pending_commit.as_ref());
    let waits_for_replicas = pending.next()?.is_acks_all;
    let events = if waits_for_replicas {
        Events::OF_COMMIT
    } else {
        Events::OF_LEADER_WRITE
    };
    let wake = Wake::with_slots(appends.len());
    for (slot, append) in appends.iter_mut().enumerate() {
        if let (Some(pending), Some(partition)) = (&mut append.pending_commit, &append.partition) {
            pending.parked = Some(partition.wait_queue().park(&wake, slot, events));
        }
    }
    let mut remaining = count_pending(appends, broker);
    let mut delay = None;
    if !waits_for_replicas {
        // With acks=1, Kafka never times out. No event announces that the leadership was confirmed.
        while remaining > 0 {
            if time::timeout(LEADERSHIP_POLL_INTERVAL, wake.woken()).await.is_err() {
                delay = find_delay(appends, broker);
            }
            remaining = count_pending(appends, broker);
        }
        return delay;
    }
    // After the commit, the follower that has delayed it can no longer be found.
    let first_part = time_left.min(broker.slow_requests.threshold / 2);
    for part in [first_part, time_left.saturating_sub(first_part)] {
        let all = async {
            while remaining > 0 {
                wake.woken().await;
                for slot in wake.take_ready() {
                    let append = &mut appends[slot];
                    remaining -= usize::from(append.pending_commit.is_some() && is_complete(append, broker));
                }
            }
        };
        if time::timeout(part, all).await.is_ok() {
            return delay;
        }
        delay = find_delay(appends, broker).or(delay);
    }
    for append in appends {
        if !is_complete(append, broker) {
            fail(append, ErrorCode::REQUEST_TIMED_OUT);
        }
    }
    delay
}

fn find_delay(appends: &[PartitionAppend], broker: &Broker) -> Option<Box<Delay>> {
    let (pending, partition) = appends
        .iter()
        .find_map(|append| append.pending_commit.as_ref().zip(append.partition.as_ref()))?;
    let needs_followers = pending.is_acks_all || broker.leader_status() != LeaderStatus::Confirmed;
    let followers = needs_followers.then(|| partition.awaited_followers(pending.last_offset));
    Some(Delay::new(partition, followers.unwrap_or_default()))
}

fn count_pending(appends: &mut [PartitionAppend], broker: &Broker) -> usize {
    let are_complete = appends.iter_mut().map(|append| is_complete(append, broker));
    are_complete.filter(|is_complete| !is_complete).count()
}

/// Returns whether the append no longer has to wait for its commit. Queries the partition if the append is still pending.
pub(super) fn is_complete(append: &mut PartitionAppend, broker: &Broker) -> bool {
    let (Some(pending_commit), Some(partition)) = (&append.pending_commit, &append.partition) else {
        return true;
    };
    let PendingCommit {
        is_acks_all,
        last_offset,
        leader_epoch,
        ..
    } = *pending_commit;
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
