//! Reports the logs that lack a sealed segment, whose records consumers would otherwise skip without notice.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use klamm_client::MissingSegment;
use klamm_io::Blocking;
use klamm_log::{LogSnapshot, MissingOffsets};
use klamm_types::TopicPartition;
use parking_lot::Mutex;

use crate::partition::Partition;

/// The first missing offsets of each affected replica.
#[derive(Debug, Default)]
pub(crate) struct MissingSegments(Mutex<BTreeMap<TopicPartition, (Weak<Partition>, MissingOffsets)>>);

impl MissingSegments {
    /// Checks one log. The scrubber reports the segments that cannot be read.
    pub(crate) fn check(&self, blocking: Blocking, partition: &Arc<Partition>) {
        let suspected = partition.inspect(LogSnapshot::clone).and_then(|log| {
            let missing = MissingOffsets::find(&log).ok()?;
            missing.filter(|missing| !matches!(missing.is_due_to_compaction(&log), Ok(true)))
        });
        // Retention, compaction or a move may have replaced files during the first search.
        let confirmed = suspected
            .and_then(|_| partition.read_log(blocking, |log| MissingOffsets::find(&LogSnapshot::of(log)).ok()?)?);
        let name = partition.name();
        let Some(missing) = confirmed else {
            self.0.lock().remove(name);
            return;
        };
        let description = describe(name, &missing);
        if self
            .0
            .lock()
            .insert(name.clone(), (Arc::downgrade(partition), missing))
            .is_none()
        {
            tracing::error!("this broker {description}. If another replica has them, replace this one");
        }
    }

    /// Returns one entry for each affected replica, unless retention has passed its missing offsets.
    pub(crate) fn list(&self) -> Vec<MissingSegment> {
        let mut found = self.0.lock();
        found.retain(|_, (partition, missing)| {
            let start = partition
                .upgrade()
                .and_then(|partition| partition.inspect(LogSnapshot::local_start_offset));
            start.is_some_and(|start| start < missing.offsets.end)
        });
        found
            .iter()
            .map(|(name, (_, missing))| describe(name, missing))
            .collect()
    }
}

fn describe(name: &TopicPartition, missing: &MissingOffsets) -> MissingSegment {
    MissingSegment {
        topic: name.topic.to_string(),
        partition: name.partition.0,
        first_offset: missing.offsets.start.0,
        last_offset: missing.offsets.end.0 - 1,
        count: missing.count,
        is_file_lost: missing.is_file_lost,
    }
}
