//! Duplicate partition directories: decides which copy is the replica when several log directories contain the same
//! partition.
//!
//! Duplicates arise when a directory is removed from `log.dirs` and added again, when a disk was full while a partition was
//! created on it, or when an old disk is reinstalled. Kafka fails to start if it finds duplicates. Klamm chooses a copy by
//! the topic ID and the directory assignment in the metadata, and leaves in place any directory that may hold the only copy
//! of a record.

use std::path::Path;

use klamm_io::Disk;
use klamm_log::{EpochEntry, FileKind, FileName, FileState, LogEnd, partition_metadata};
use klamm_types::{LeaderEpoch, Offset, Uuid};

/// One of the directories in which a partition was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartitionCopy {
    /// The ID of the log directory.
    pub(crate) directory: Uuid,
    /// The topic ID of this copy, or `None` if `partition.metadata` is missing or empty.
    pub(crate) topic_id: Option<Uuid>,
    /// Whether this copy has ever held a record.
    pub(crate) was_written: bool,
    /// The leader epoch of this copy's last valid batch, or `None` if it has no such batch or is the only copy.
    pub(crate) last_epoch: Option<LeaderEpoch>,
}

impl PartitionCopy {
    /// Reads the properties that distinguish copies. `path` is the partition's directory within the log directory.
    pub(crate) fn read(disk: &dyn Disk, directory: Uuid, path: &Path) -> std::io::Result<Self> {
        let is_written = |name: &str, len: u64| {
            FileName::parse(name).is_some_and(|file| {
                let is_log = file.kind == FileKind::Log && file.state == FileState::Live;
                is_log && (len > 0 || file.offset > Offset::ZERO)
            })
        };
        let files = disk.list(path)?;
        Ok(Self {
            directory,
            topic_id: partition_metadata::read(disk, path).ok(),
            was_written: files.iter().any(|file| is_written(&file.name, file.len)),
            last_epoch: None,
        })
    }

    /// Reads a copy that must be compared with others, including its last epoch.
    pub(crate) fn read_duplicate(disk: &dyn Disk, directory: Uuid, path: &Path) -> std::io::Result<Self> {
        Ok(Self {
            last_epoch: LogEnd::read_verified_epoch(disk, path)?,
            ..Self::read(disk, directory, path)?
        })
    }
}

/// Returns the log directory whose copy is the replica. `assigned` is the log directory in the metadata.
///
/// Returns `None` if several copies hold records and the assigned copy is either not among them or older than another copy.
/// Each copy may then have records that the others lack.
pub(crate) fn choose(copies: &[PartitionCopy], topic_id: Uuid, assigned: Option<Uuid>) -> Option<Uuid> {
    let is_assigned = |copy: &&PartitionCopy| Some(copy.directory) == assigned;
    let topic_copies = || {
        copies
            .iter()
            .filter(|copy| copy.topic_id.is_none_or(|id| id == topic_id))
    };
    let written: Vec<&PartitionCopy> = topic_copies().filter(|copy| copy.was_written).collect();
    let chosen = match written[..] {
        // A copy with records wins over copies that were never written, regardless of the assignment.
        [only] => Some(only),
        [] => topic_copies()
            .find(is_assigned)
            .or_else(|| topic_copies().next())
            .or_else(|| copies.iter().find(is_assigned))
            .or(copies.first()),
        _ => {
            // The directory assignment in the metadata is outdated if the broker stopped before the controller had recorded
            // a new directory.
            let newest = written.iter().filter_map(|copy| copy.last_epoch).max();
            let is_newest = |copy: &&PartitionCopy| copy.last_epoch.is_none() || copy.last_epoch == newest;
            written.into_iter().find(is_assigned).filter(is_newest)
        }
    };
    chosen.map(|copy| copy.directory)
}

/// Returns whether the partition has had a leader with a different copy of the log since this copy was last used.
/// `expected` is the current leader epoch.
///
/// A leader persists its epoch even if it appends no record. The broker's own shutdown increments the leader epoch once, so
/// a difference of one epoch does not count.
pub(crate) fn is_behind(disk: &dyn Disk, path: &Path, expected: LeaderEpoch) -> bool {
    let entries = EpochEntry::read_all(disk, path).unwrap_or_default();
    let latest = entries.last().map_or(LeaderEpoch::NONE, |entry| entry.epoch);
    latest.0 + 1 < expected.0
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: Uuid = Uuid::from_u64_pair(1, 1);
    const EARLIER: Uuid = Uuid::from_u64_pair(1, 2);

    fn copy(directory: u64, topic_id: Option<Uuid>, was_written: bool) -> PartitionCopy {
        PartitionCopy {
            directory: Uuid::from_u64_pair(9, directory),
            topic_id,
            was_written,
            last_epoch: was_written.then_some(LeaderEpoch(3)),
        }
    }

    #[test]
    fn the_metadata_and_the_records_select_the_copy() {
        let written = |directory| copy(directory, Some(TOPIC), true);
        let empty = |directory| copy(directory, Some(TOPIC), false);
        let earlier = |directory| copy(directory, Some(EARLIER), true);
        let old = |directory| PartitionCopy {
            last_epoch: Some(LeaderEpoch(2)),
            ..written(directory)
        };
        for (copies, assigned, expected) in [
            (vec![old(1), written(2)], 2, Some(2)),
            (vec![old(1), written(2)], 1, None),
            (vec![written(1), written(2)], 2, Some(2)),
            (vec![written(1), written(2)], 1, Some(1)),
            (vec![written(1), written(2)], 3, None),
            (vec![written(1), empty(2)], 2, Some(1)),
            (vec![empty(1), written(2)], 3, Some(2)),
            (vec![empty(1), empty(2)], 2, Some(2)),
            (vec![empty(1), empty(2)], 3, Some(1)),
            (vec![earlier(1), written(2)], 1, Some(2)),
            (vec![earlier(1), empty(2)], 1, Some(2)),
            (vec![earlier(1), copy(2, None, false)], 1, Some(2)),
            (vec![earlier(1), earlier(2)], 2, Some(2)),
        ] {
            let chosen = choose(&copies, TOPIC, Some(Uuid::from_u64_pair(9, assigned)));
            assert_eq!(
                chosen,
                expected.map(|number| Uuid::from_u64_pair(9, number)),
                "{copies:?}, {assigned}"
            );
        }
    }
}
