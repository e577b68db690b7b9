//! The partitions that one fetcher has paused, for the metrics and for `klamm status`.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_types::TopicPartition;
use parking_lot::Mutex;

use super::pause::PauseReason;
use super::session::Replica;
use crate::partition::Partition;

#[derive(Debug, Default)]
pub(crate) struct PausedPartitions(Mutex<BTreeMap<Replica, PausedPartition>>);

#[derive(Clone, Debug)]
pub(crate) struct PausedPartition {
    name: TopicPartition,
    pub(crate) reason: PauseReason,
    since: Monotonic,
}

impl PausedPartitions {
    /// Records a pause. One that continues for the same reason keeps its start time.
    pub(super) fn insert(&self, replica: Replica, partition: &Partition, reason: PauseReason, now: Monotonic) {
        let mut paused = self.0.lock();
        if paused.get(&replica).is_none_or(|known| known.reason != reason) {
            let entry = PausedPartition {
                name: partition.name().clone(),
                reason,
                since: now,
            };
            paused.insert(replica, entry);
        }
    }

    pub(super) fn remove(&self, replica: Replica) {
        self.0.lock().remove(&replica);
    }

    pub(super) fn list(&self) -> Vec<PausedPartition> {
        self.0.lock().values().cloned().collect()
    }
}

/// Returns one clause for each reason that has paused a partition for long. Its subject is this broker.
pub(super) fn describe(paused: &[PausedPartition], now: Monotonic) -> Vec<String> {
    let describe_reason = |reason: PauseReason| {
        let is_listed =
            |paused: &&PausedPartition| paused.reason == reason && now.since(paused.since) >= REPORTED_AGE_MIN;
        let listed = paused.iter().filter(is_listed);
        let oldest = listed.clone().min_by_key(|paused| (paused.since, &paused.name))?;
        let partitions = match listed.count() {
            1 => oldest.name.to_string(),
            count => format!("{count} partitions, such as {},", oldest.name),
        };
        let seconds = now.since(oldest.since).as_secs();
        Some(format!(
            "has paused the replication of {partitions} for {seconds} s, because {}",
            reason.explanation()
        ))
    };
    PauseReason::ALL.into_iter().filter_map(describe_reason).collect()
}

/// Shorter pauses are normal under load.
const REPORTED_AGE_MIN: Duration = Duration::from_secs(2);
