//! Finds the holes that damage has left in the middle of a log. A power loss must leave none.
//!
//! A replica keeps the records after a hole, as in Kafka. Readers may therefore miss these offsets whenever the loss of committed
//! records is permitted.

use std::path::Path;

use klamm_io::Disk;
use klamm_io::sim::SimDisk;
use klamm_log::{DirName, FileName};
use klamm_records::Batches;

use crate::coverage::Coverage;
use crate::server;
use crate::world::World;

/// Adds the holes in the logs of a stopped node to the history.
pub fn record(world: &World, disk: &SimDisk) {
    // Read a fork of the disk, because reading the original would fill its page cache.
    let disk = disk.fork(0);
    for log_dir in world.swarm.log_dirs.iter().map(Path::new) {
        for entry in disk.list(log_dir).unwrap_or_default() {
            let Some(name) = DirName::parse(&entry.name) else {
                continue;
            };
            for pair in server::segments(&disk, &log_dir.join(&entry.name)).windows(2) {
                let bytes = disk.read(&pair[0]).unwrap_or_default();
                let last = Batches::new(&bytes).map_while(Result::ok).last();
                let end = last.map_or(base_offset(&pair[0]), |batch| batch.next_offset().0);
                if end < base_offset(&pair[1]) {
                    world
                        .history
                        .record_hole(&name.topic_partition, end..base_offset(&pair[1]));
                    world.counters.hit(Coverage::HoleLeft);
                }
            }
        }
    }
}

pub(crate) fn base_offset(segment: &Path) -> i64 {
    let name = segment.file_name().and_then(|name| FileName::parse(name.to_str()?));
    name.map_or(0, |name| name.offset.0)
}
