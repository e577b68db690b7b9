//! Lets a replaced leader acknowledge the writes whose confirmations are already in flight (decision 5).
//!
//! The successor has such records, so an error would make a producer without idempotence store them twice. Waiting is safe,
//! because the leader only acts as if the metadata had arrived later, except that it appends nothing more.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::time;

use super::{Leader, Partition};

/// Stops the appends to those partitions that this broker leads, and waits briefly for their commits. The caller must then
/// change their roles.
pub(crate) async fn resign(mut partitions: Vec<Arc<Partition>>) {
    partitions.retain(|partition| stop_appends(partition) && has_uncommitted_records(partition));
    let wait = async {
        while !partitions.is_empty() {
            partitions.retain(|partition| has_uncommitted_records(partition));
            // The last sleep lets the waiting requests see their commit.
            time::sleep(POLL_INTERVAL).await;
        }
    };
    // A follower that already knows the new leader confirms nothing more.
    let _ = time::timeout(COMMIT_WAIT_MAX, wait).await;
}

/// Returns whether this broker leads the partition.
fn stop_appends(partition: &Partition) -> bool {
    let mut state = partition.state.lock();
    state.role.leader_mut().map(Leader::resign).is_ok()
}

fn has_uncommitted_records(partition: &Partition) -> bool {
    let state = partition.state.lock();
    state.log().is_ok_and(|log| log.high_watermark() < log.log_end_offset())
}

/// Two round trips between zones. All other metadata changes wait this long too.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(5);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
