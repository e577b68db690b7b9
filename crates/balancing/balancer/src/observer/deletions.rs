//! Estimates the disk space that brokers are about to free.
//!
//! A broker keeps the files of a replica that has moved away for `log.segment.delete.delay.ms`, and does not report them.
//! Without the estimate, a disk that has just been relieved would still look full, and would be relieved again.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_planner::{Partition, Replica, Snapshot};
use klamm_types::TopicPartition;

#[derive(Default)]
pub(super) struct PendingDeletions {
    /// The replicas that may have moved since the previous observation, with their locations and sizes.
    watched: Vec<(TopicPartition, Location, u64)>,
    /// The bytes that left each log directory, for each observation within [`DELETION_TIME`] that found any.
    removed: VecDeque<(Monotonic, BTreeMap<Location, u64>)>,
}

/// A broker and the path of one of its log directories.
type Location = (i32, String);

impl PendingDeletions {
    /// Compares the snapshot with the previous one, and sets the `deleted_bytes` of its log directories. All partitions of
    /// a partial snapshot are watched, because a small move can start and complete between two observations.
    pub(super) fn fill_in(&mut self, now: Monotonic, snapshot: &mut Snapshot, is_partial: bool) {
        let mut removed: BTreeMap<Location, u64> = BTreeMap::new();
        for (name, location, bytes) in std::mem::take(&mut self.watched) {
            let partition = snapshot.partition(&name);
            if partition.is_some_and(|partition| has_left(snapshot, partition, &location)) {
                *removed.entry(location).or_default() += bytes;
            }
        }
        self.removed.retain(|(at, _)| now.since(*at) < DELETION_TIME);
        if !removed.is_empty() {
            self.removed.push_back((now, removed));
        }
        for partition in &snapshot.partitions {
            for replica in partition
                .replicas
                .iter()
                .filter(|_| is_partial || partition.is_moving())
            {
                if let Some(path) = find_path(snapshot, replica) {
                    let location = (replica.broker, path.to_owned());
                    self.watched.push((partition.name.clone(), location, replica.bytes));
                }
            }
        }
        for ((id, path), bytes) in self.removed.iter().flat_map(|(_, removed)| removed) {
            let broker = snapshot.brokers.iter_mut().find(|broker| broker.id == *id);
            let mut directories = broker.into_iter().flat_map(|broker| &mut broker.directories);
            if let Some(directory) = directories.find(|directory| directory.path == *path) {
                directory.deleted_bytes += bytes;
            }
        }
    }
}

fn has_left(snapshot: &Snapshot, partition: &Partition, (broker, path): &Location) -> bool {
    partition
        .replica(*broker)
        .is_none_or(|replica| find_path(snapshot, replica).is_some_and(|current| current != path.as_str()))
}

fn find_path<'a>(snapshot: &'a Snapshot, replica: &Replica) -> Option<&'a str> {
    let directories = &snapshot.broker(replica.broker)?.directories;
    Some(directories.get(replica.directory?)?.path.as_str())
}

/// The default of `log.segment.delete.delay.ms`, plus time for the deletion.
const DELETION_TIME: Duration = Duration::from_secs(90);

#[cfg(test)]
mod tests {
    use klamm_planner::{Broker, Directory};

    use super::*;

    /// Returns two brokers with two log directories each, and one replica of 100 bytes.
    fn snapshot(broker: i32, directory: usize) -> Snapshot {
        let directories = ["/a", "/b"].map(|path| Directory {
            path: path.to_owned(),
            ..Directory::default()
        });
        let brokers = [1, 2].map(|id| Broker {
            id,
            directories: directories.to_vec(),
            ..Broker::default()
        });
        let partition = Partition {
            name: TopicPartition::new("t", 0),
            replicas: vec![Replica {
                broker,
                directory: Some(directory),
                bytes: 100,
                ..Replica::default()
            }],
            leader: Some(broker),
            min_isr: 1,
            traffic: 0,
        };
        Snapshot {
            brokers: brokers.to_vec(),
            partitions: vec![partition],
            ..Snapshot::default()
        }
    }

    #[test]
    fn a_moved_replica_counts_as_deleted_until_its_files_are_gone() {
        let mut deletions = PendingDeletions::default();
        let mut check = |seconds: u64, broker: i32, directory: usize, expected: [u64; 4]| {
            let mut snapshot = snapshot(broker, directory);
            deletions.fill_in(Monotonic(seconds * 1_000_000_000), &mut snapshot, true);
            let directories = snapshot.brokers.iter().flat_map(|broker| &broker.directories);
            let deleted: Vec<u64> = directories.map(|directory| directory.deleted_bytes).collect();
            assert_eq!(deleted, expected);
        };
        check(0, 1, 0, [0, 0, 0, 0]);
        check(10, 1, 1, [100, 0, 0, 0]);
        check(20, 2, 0, [100, 100, 0, 0]);
        check(105, 2, 0, [0, 100, 0, 0]);
        check(115, 2, 0, [0, 0, 0, 0]);
    }
}
