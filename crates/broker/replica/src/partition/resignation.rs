//! Lets a replaced leader acknowledge the writes whose confirmations are already in flight (decision 5).
//!
//! The successor has such records, so an error would make a producer without idempotence store them twice. Waiting is safe,
//! because the leader only acts as if the metadata had arrived later, except that it appends nothing more.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::time;
use klamm_types::{LeaderEpoch, Offset};

use super::Partition;

/// The records that were committed when this broker last resigned.
#[derive(Debug)]
pub(super) struct Resignation {
    epochs: RangeInclusive<LeaderEpoch>,
    high_watermark: Offset,
}

impl Resignation {
    pub(super) fn has_committed(&self, last_offset: Offset, leader_epoch: LeaderEpoch) -> bool {
        self.epochs.contains(&leader_epoch) && last_offset < self.high_watermark
    }
}

/// Stops the appends to those partitions that this broker leads, and waits briefly for their commits. The caller must then
/// change their roles.
pub(crate) async fn resign(mut partitions: Vec<Arc<Partition>>) {
    partitions.retain(|partition| record_resignation(partition));
    let wait = async {
        while !partitions.is_empty() {
            time::sleep(POLL_INTERVAL).await;
            partitions.retain(|partition| record_resignation(partition));
        }
    };
    // A follower that already knows the new leader confirms nothing more.
    let _ = time::timeout(COMMIT_WAIT_MAX, wait).await;
}

/// Stops a leader's appends and records its resignation. Returns whether it has uncommitted records.
fn record_resignation(partition: &Partition) -> bool {
    let mut state = partition.state.lock();
    let offsets = state.log().map(|log| (log.high_watermark(), log.log_end_offset()));
    let (Ok((high_watermark, end)), Ok(leader)) = (offsets, state.role.leader_mut()) else {
        return false;
    };
    let epochs = leader.resign();
    state.resignation = Some(Box::new(Resignation { epochs, high_watermark }));
    high_watermark < end
}

/// Two round trips between zones. All other metadata changes wait this long too.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(5);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
