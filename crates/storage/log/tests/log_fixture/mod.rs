//! A test fixture with one log on a simulated disk, and batch builders.

use std::path::Path;
use std::sync::Arc;

use klamm_builders::batches;
use klamm_io::Disk;
use klamm_io::sim::{SimClock, SimDisk};
use klamm_log::{AppendInfo, ListedOffset, LogConfig, OpenState, PartitionLog, Result};
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_types::Timestamp;

use crate::simulated::{AppendFrom, env};

pub(crate) const NOW: Timestamp = Timestamp(1_700_000_000_000);
pub(crate) const DIR: &str = "/logs/orders-0";

/// A log on a simulated disk.
pub(crate) struct Fixture {
    pub(crate) disk: SimDisk,
    pub(crate) clock: SimClock,
    pub(crate) config: LogConfig,
    pub(crate) log: PartitionLog,
}

impl Fixture {
    pub(crate) fn new(config: LogConfig) -> Self {
        Self::seeded(1, config)
    }

    pub(crate) fn seeded(seed: u64, config: LogConfig) -> Self {
        let disk = SimDisk::new(seed);
        let clock = SimClock::manual(NOW);
        disk.create_dir_all(Path::new("/logs")).unwrap();
        let log = open(&disk, &clock, &config, OpenState::default()).unwrap();
        Self {
            disk,
            clock,
            config,
            log,
        }
    }

    /// Creates a log whose segments hold two batches each.
    pub(crate) fn small() -> Self {
        Self::new(LogConfig {
            segment_bytes: 200,
            index_interval_bytes: 50,
            ..config()
        })
    }

    pub(crate) fn reopen(&mut self, state: OpenState) {
        self.disk.restart();
        self.log = open(&self.disk, &self.clock, &self.config, state).unwrap();
        self.log.set_high_watermark(self.log.log_end_offset());
    }

    pub(crate) fn fill(&mut self, batches: i32) {
        for i in 0..batches {
            self.append(&mut batch(-1, -1, -1, NOW.plus_ms(i64::from(i)), false))
                .unwrap();
        }
        self.log.set_high_watermark(self.log.log_end_offset());
    }

    pub(crate) fn append(&mut self, batch: &mut [u8]) -> Result<AppendInfo> {
        self.log.append_from_client(batch)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        let entries = self.disk.list(Path::new(DIR)).unwrap();
        entries.into_iter().map(|entry| entry.name).collect()
    }
}

pub(crate) fn config() -> LogConfig {
    LogConfig {
        segment_index_bytes: 1_000,
        is_transaction_verification_enabled: false,
        ..LogConfig::default()
    }
}

pub(crate) fn open(disk: &SimDisk, clock: &SimClock, config: &LogConfig, state: OpenState) -> Result<PartitionLog> {
    let env = env(disk, clock);
    PartitionLog::open(env, Path::new(DIR), Arc::new(config.clone()), state)
}

/// Returns the first record at or after `timestamp`, or the record with the largest timestamp for `None`.
pub(crate) fn find_by_time(log: &PartitionLog, timestamp: Option<Timestamp>) -> Option<ListedOffset> {
    log.reader().start_time_lookup(timestamp).unwrap().run().unwrap()
}

/// Builds a batch of two records.
pub(crate) fn batch(producer: i64, epoch: i16, sequence: i32, timestamp: Timestamp, is_transactional: bool) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchSpec {
        is_transactional,
        ..batches::idempotent(producer, epoch, sequence)
    });
    builder.push(timestamp, None, Some(b"one"));
    builder.push(timestamp, None, Some(b"two"));
    builder.build()
}
