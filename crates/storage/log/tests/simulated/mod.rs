//! Helpers for opening a log on a simulated disk and appending to it as the leader.

use std::path::Path;
use std::sync::Arc;

use klamm_io::Disk;
use klamm_io::sim::{SimClock, SimDisk, SimRandom};
use klamm_log::{AppendOrigin, LeaderAppend, LogConfig, LogEnv, OpenState, PartitionLog};
use klamm_types::{LeaderEpoch, Timestamp};

/// Returns an empty log in `dir`, with its disk and clock.
pub(crate) fn new_log(dir: &Path, now: Timestamp, config: LogConfig) -> (PartitionLog, SimDisk, SimClock) {
    let (disk, clock) = (SimDisk::new(1), SimClock::manual(now));
    disk.create_dir_all(dir.parent().unwrap()).unwrap();
    let log = PartitionLog::open(env(&disk, &clock), dir, Arc::new(config), OpenState::default());
    (log.unwrap(), disk, clock)
}

pub(crate) fn env(disk: &SimDisk, clock: &SimClock) -> LogEnv {
    LogEnv {
        disk: Arc::new(disk.clone()),
        clock: Arc::new(clock.clone()),
        random: Arc::new(SimRandom::new(7)),
        files: Arc::default(),
        removals: Arc::default(),
        tail_cache: Arc::default(),
    }
}

/// Returns the parameters of a leader append in epoch 0.
pub(crate) fn leader(origin: AppendOrigin) -> LeaderAppend {
    LeaderAppend {
        leader_epoch: LeaderEpoch(0),
        origin,
        verification: None,
        transaction_version: 0,
    }
}
