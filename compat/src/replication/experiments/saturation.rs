//! Background loads that saturate the CPUs or a node's disks.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::thread;

use anyhow::Result;

use super::workers::Workers;
use crate::node::Member;

const THREADS_PER_CORE: usize = 4;
const WRITERS_PER_DISK: usize = 2;
const BLOCK_BYTES: usize = 1 << 20;
const BLOCKS_PER_SYNC: usize = 64;

pub(super) fn saturate_cpus(workers: &mut Workers) -> Result<()> {
    for _ in 0..THREADS_PER_CORE * thread::available_parallelism()?.get() {
        workers.repeat(|| Ok(()));
    }
    Ok(())
}

/// Overwrites and syncs files on each disk of the node as fast as possible.
pub(super) fn saturate_disks(workers: &mut Workers, node: &Member) -> Result<()> {
    for disk in node.disks() {
        for writer in 0..WRITERS_PER_DISK {
            let file = File::create(disk.root().join(format!("saturation-{writer}")))?;
            let block = vec![0x5a; BLOCK_BYTES];
            workers.repeat(move || {
                for index in 0..BLOCKS_PER_SYNC {
                    file.write_all_at(&block, (index * BLOCK_BYTES) as u64)?;
                }
                Ok(file.sync_all()?)
            });
        }
    }
    Ok(())
}
