//! The segments that are known or suspected to be corrupt. Readers and failure handling add to them, and the scrubber checks
//! and repairs them.

use std::collections::{BTreeMap, BTreeSet};

use klamm_io::Monotonic;
use klamm_log::Corruption;
use klamm_types::{Offset, PartitionId, Uuid};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::partition::Partition;

/// The topic ID, partition and base offset of a segment.
pub(crate) type SegmentKey = (Uuid, PartitionId, Offset);

#[derive(Debug, Default)]
pub(crate) struct CorruptSegments {
    /// Segments known to be corrupt, each with the time of its next repair attempt.
    confirmed: Mutex<BTreeMap<SegmentKey, (Monotonic, Corruption)>>,
    /// Segments in which a reader found invalid data.
    suspects: Mutex<BTreeSet<SegmentKey>>,
    has_new: Notify,
}

impl CorruptSegments {
    /// Requests an immediate check of a segment in which a reader found invalid data.
    pub(crate) fn add_suspect(&self, partition: &Partition, segment: Offset) {
        let key = (partition.topic_id(), partition.name().partition, segment);
        if self.confirmed.lock().contains_key(&key) {
            return;
        }
        self.suspects.lock().insert(key);
        self.has_new.notify_one();
    }

    pub(crate) fn take_suspects(&self) -> BTreeSet<SegmentKey> {
        std::mem::take(&mut *self.suspects.lock())
    }

    /// Requests an immediate repair of a corrupt segment.
    pub(crate) fn add_confirmed(&self, key: SegmentKey, damage: Corruption) {
        self.schedule_repair(key, damage, Monotonic(0));
        self.has_new.notify_one();
    }

    /// Sets the time of a segment's next repair attempt.
    pub(crate) fn schedule_repair(&self, key: SegmentKey, damage: Corruption, at: Monotonic) {
        self.confirmed.lock().insert(key, (at, damage));
    }

    /// Removes a segment that was repaired or no longer exists.
    pub(crate) fn remove(&self, key: &SegmentKey) {
        self.confirmed.lock().remove(key);
    }

    /// Returns the segments whose next repair attempt is due at `now`.
    pub(crate) fn due_repairs(&self, now: Monotonic) -> Vec<(SegmentKey, Corruption)> {
        let confirmed = self.confirmed.lock();
        let due = confirmed.iter().filter(|(_, (at, _))| *at <= now);
        due.map(|(key, (_, damage))| (*key, damage.clone())).collect()
    }

    /// Returns the time of the earliest repair attempt.
    pub(crate) fn next_repair(&self) -> Option<Monotonic> {
        self.confirmed.lock().values().map(|(at, _)| *at).min()
    }

    /// Waits until a segment has been added since the last call.
    pub(crate) async fn wait_for_new(&self) {
        self.has_new.notified().await;
    }

    pub(crate) fn confirmed_keys(&self) -> Vec<SegmentKey> {
        self.confirmed.lock().keys().copied().collect()
    }
}
