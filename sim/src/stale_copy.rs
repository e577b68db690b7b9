//! A stale copy of a partition in another log directory, as an interrupted move or an operator might leave it.

use std::path::{Path, PathBuf};

use klamm_io::{Disk, OpenMode};
use klamm_metadata::MetadataImage;
use klamm_types::{NodeId, PartitionId, Uuid};

use crate::server::{self, Server};

pub(crate) struct StaleCopy {
    node: NodeId,
    topic: String,
    partition: i32,
    path: PathBuf,
}

impl StaleCopy {
    /// Copies `partition.metadata` and the first half of a partition's first segment to the next of the log directories.
    pub(crate) fn create(server: &Server, dirs: &[String], topic: &str, partition: i32) -> Option<Self> {
        let disk = server.disk();
        let (number, from) = server.partition_dir(topic, partition)?;
        let to = Path::new(&dirs[(number + 1) % dirs.len()]).join(from.file_name()?);
        // Never overwrite the destination: it may be the real log, and the source may be an earlier copy.
        if disk.exists(&to).unwrap_or(true) {
            return None;
        }
        disk.create_dir_all(&to).ok()?;
        let segment = server::segments(disk, &from).into_iter().next()?;
        for path in [segment, from.join("partition.metadata")] {
            let mut bytes = disk.read(&path).ok()?;
            if path.extension().is_some_and(|extension| extension == "log") {
                bytes.truncate(bytes.len() / 2);
            }
            let copy = disk.open(&to.join(path.file_name()?), OpenMode::Create).ok()?;
            copy.write_all_at(&bytes, 0).ok()?;
            copy.sync_all().ok()?;
        }
        disk.sync_dir(&to).ok()?;
        disk.sync_dir(to.parent()?).ok()?;
        Some(Self {
            node: server.id(),
            topic: topic.to_owned(),
            partition,
            path: to,
        })
    }

    /// Removes the copy from a stopped node if a reassignment has erased the directory assignment. The node could not tell
    /// the copy from the real log, and would keep the replica offline until an operator removes one of them.
    pub(crate) fn remove_if_ambiguous(&self, server: &Server, dirs: &[String], image: &MetadataImage) {
        let topic = image.topics.get_by_name(&self.topic);
        let assigned = topic.and_then(|topic| topic.partition(PartitionId(self.partition))?.directory(self.node));
        let (Some(parent), Some(name)) = (self.path.parent(), self.path.file_name()) else {
            return;
        };
        if server.id() != self.node || assigned != Some(Uuid::UNASSIGNED_DIRECTORY) {
            return;
        }
        let disk = server.disk();
        let mut paths = dirs.iter().map(|dir| Path::new(dir).join(name));
        let is_duplicate = paths.any(|path| path != self.path && disk.exists(&path).unwrap_or(false));
        // More files show that the copy has since become the node's log.
        if is_duplicate && disk.list(&self.path).is_ok_and(|files| files.len() <= COPIED_FILES) {
            // An injected disk fault leaves the copy until the next start.
            let _ = disk.remove_dir_all(&self.path).and_then(|()| disk.sync_dir(parent));
        }
    }
}

const COPIED_FILES: usize = 2;
