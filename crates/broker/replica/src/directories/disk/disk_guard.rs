//! Disk space protection for a log directory. A completely full disk takes the directory offline, so writes are rejected
//! before the disk fills up. When free space falls below `klamm.disk.reserve` (at most 1 GiB), producers are first
//! throttled and then rejected. Writes by followers and coordinators are rejected only when much less space is left. Reads,
//! retention and compaction continue, so space can be freed.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use klamm_io::sharding::Striped;
use klamm_io::{DiskSpace, Io, WriterThreads};
use klamm_log::LogDir;
use klamm_types::Uuid;

use crate::directories::disk::disk_health::DiskHealth;
use crate::directories::disk::sync_limit::SyncLimit;
use crate::directories::disk::write_backlog::WriteBacklog;
use crate::partition::PartitionQueue;

#[derive(Debug)]
pub(crate) struct DiskGuard {
    directory_id: Uuid,
    log_dir: Arc<LogDir>,
    reserve_percent: AtomicU64,
    /// Bytes that may be written before free space is checked again.
    allowance: AtomicI64,
    /// The bytes that each thread has admitted but not yet subtracted from `allowance`, which all threads share.
    uncharged: Striped<AtomicI64>,
    /// Whether the last check of free space found too little for producers.
    is_full: AtomicBool,
    health: DiskHealth,
    writers: OnceLock<WriterThreads>,
    backlog: WriteBacklog,
    sync_limit: SyncLimit,
    /// The leaders on this disk whose acknowledgements wait for a sync, each listed once.
    group_commits: PartitionQueue,
    /// The number of hosted replicas in the log directory.
    replicas: AtomicUsize,
    is_suspended: AtomicBool,
}

/// The origin of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writer {
    Producer,
    /// Replication and coordinator writes.
    Node,
}

impl DiskGuard {
    pub(crate) fn new(directory_id: Uuid, log_dir: Arc<LogDir>) -> Self {
        Self {
            directory_id,
            log_dir,
            reserve_percent: AtomicU64::new(0),
            allowance: AtomicI64::new(0),
            uncharged: Striped::default(),
            is_full: AtomicBool::new(false),
            health: DiskHealth::default(),
            writers: OnceLock::new(),
            backlog: WriteBacklog::default(),
            sync_limit: SyncLimit::default(),
            group_commits: PartitionQueue::default(),
            replicas: AtomicUsize::new(0),
            is_suspended: AtomicBool::new(false),
        }
    }

    pub(crate) fn directory_id(&self) -> Uuid {
        self.directory_id
    }

    pub(crate) fn path(&self) -> &std::path::Path {
        self.log_dir.path()
    }

    pub(crate) fn health(&self) -> &DiskHealth {
        &self.health
    }

    /// Provides the writer threads. Call it before the first partition is opened.
    pub(crate) fn create_writers(&self, io: &Io) {
        self.writers.get_or_init(|| WriterThreads::new(io, self.log_dir.path()));
    }

    pub(crate) fn writers(&self) -> &WriterThreads {
        self.writers
            .get()
            .expect("a log directory with partitions must have writer threads")
    }

    pub(crate) fn simulates_hang(&self) -> bool {
        self.writers.get().is_some_and(WriterThreads::simulates_hang)
    }

    pub(crate) async fn wait_out_simulated_hang(&self, io: &Io) {
        io.disk.wait_out_simulated_hang(self.log_dir.path()).await;
    }

    /// Returns whether the thread that receives a write may run it.
    pub(crate) fn is_quick(&self) -> bool {
        !self.health.is_slow() && !self.simulates_hang()
    }

    /// Returns whether the disk's replicas are reported as offline because the disk hangs or has just recovered.
    pub(crate) fn is_suspended(&self) -> bool {
        self.is_suspended.load(Ordering::SeqCst)
    }

    pub(crate) fn set_suspended(&self, is_suspended: bool) {
        self.is_suspended.store(is_suspended, Ordering::SeqCst);
    }

    pub(crate) fn sync_limit(&self) -> &SyncLimit {
        &self.sync_limit
    }

    pub(crate) fn backlog(&self) -> &WriteBacklog {
        &self.backlog
    }

    /// Returns whether the disk is too slow or too full to take over another disk's work. Makes no disk call.
    pub(crate) fn blocks_appends(&self) -> bool {
        let is_saturated = self.health.has_late_sync() || self.backlog.throttle_ms() > 0;
        self.health.is_stalled() || is_saturated || self.is_full.load(Ordering::Relaxed)
    }

    pub(crate) fn group_commits(&self) -> &PartitionQueue {
        &self.group_commits
    }

    pub(crate) fn replicas_count(&self) -> usize {
        self.replicas.load(Ordering::Relaxed)
    }

    pub(crate) fn add_replica(&self) {
        self.replicas.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn remove_replica(&self) {
        self.replicas.fetch_sub(1, Ordering::Relaxed);
    }

    /// Sets `klamm.disk.reserve`, as a percentage of the disk size.
    pub(crate) fn set_reserve(&self, percent: i32) {
        let percent = u64::try_from(percent).unwrap_or(0);
        self.reserve_percent.store(percent, Ordering::Relaxed);
    }

    /// Returns the writer's throttle time in milliseconds, or `None` if there is no space for `bytes`. Queries the file
    /// system's free space only occasionally while there is plenty, and on every call once free space is low.
    pub(crate) fn admit(&self, bytes: usize, writer: Writer) -> Option<u32> {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        let uncharged = self.uncharged.local();
        let uncharged_max = self.allowance.load(Ordering::Relaxed) / UNCHARGED_DIVISOR;
        if uncharged.load(Ordering::Relaxed).saturating_add(bytes) < uncharged_max {
            uncharged.fetch_add(bytes, Ordering::Relaxed);
            return Some(0);
        }
        let charge = uncharged.swap(0, Ordering::Relaxed).saturating_add(bytes);
        if self.allowance.fetch_sub(charge, Ordering::Relaxed) >= charge {
            Some(0)
        } else {
            self.check_space(bytes.unsigned_abs(), writer)
        }
    }

    /// Forces a new check of free space, because other writers have filled the disk since the last check.
    pub(crate) fn record_out_of_space(&self) {
        self.allowance.store(0, Ordering::Relaxed);
    }

    /// Returns the disk's total and usable space if the free space is below the reserve, and `None` otherwise.
    pub(crate) fn space_below_reserve(&self) -> Option<DiskSpace> {
        let space = self.health.track(|| self.log_dir.space()).ok()?;
        (space.usable < self.reserve(space)).then_some(space)
    }

    fn reserve(&self, space: DiskSpace) -> u64 {
        space.total / 100 * self.reserve_percent.load(Ordering::Relaxed)
    }

    #[cold]
    fn check_space(&self, bytes: u64, writer: Writer) -> Option<u32> {
        let Ok(space) = self.health.track(|| self.log_dir.space()) else {
            // Free space cannot be read, so admit the write and let it report any error.
            return Some(0);
        };
        if !space.is_known() {
            // This file system does not report its free space, so only a failed write can reveal that it is full.
            self.allowance.store(CHECK_INTERVAL_BYTES, Ordering::Relaxed);
            return Some(0);
        }
        let threshold = self.reserve(space).min(THROTTLE_THRESHOLD_BYTES_MAX);
        let is_full = throttle_ms(space.usable, threshold, bytes, Writer::Producer).is_none();
        self.is_full.store(is_full, Ordering::Relaxed);
        let spare_bytes = i64::try_from(space.usable.saturating_sub(threshold)).unwrap_or(i64::MAX);
        // Allow at most half of the spare space before the next check, because other writers may share the disk.
        self.allowance
            .store((spare_bytes / 2).min(CHECK_INTERVAL_BYTES), Ordering::Relaxed);
        match spare_bytes {
            0 => throttle_ms(space.usable, threshold, bytes, writer),
            _ => Some(0),
        }
    }
}

/// Counts a job that may sync towards a disk's health until it is dropped.
pub(crate) struct RunningSync(Arc<DiskGuard>);

impl RunningSync {
    pub(crate) fn start(disk: Arc<DiskGuard>) -> Self {
        disk.health.record_sync_start();
        Self(disk)
    }
}

impl Drop for RunningSync {
    fn drop(&mut self) {
        self.0.health.record_sync_end();
    }
}

/// Computes the result of [`DiskGuard::admit`] when at most `threshold` bytes are free.
fn throttle_ms(free_bytes: u64, threshold: u64, bytes: u64, writer: Writer) -> Option<u32> {
    let floor = match writer {
        Writer::Producer => threshold / 5,
        Writer::Node => threshold / 50,
    };
    let free_bytes = free_bytes.checked_sub(floor + bytes)?;
    let fill_ratio = 1.0 - free_bytes as f64 / (threshold - floor).max(1) as f64;
    Some(match writer {
        // Throttle gently at first, because many disks are always nearly full.
        Writer::Producer => (fill_ratio.clamp(0.0, 1.0).powi(2) * f64::from(THROTTLE_MS_MAX)) as u32,
        Writer::Node => 0,
    })
}

/// The upper limit on the free space threshold at which throttling starts. On a large disk, a reserve of a few percent is
/// more space than other writers need, and the disk may operate below that percentage for years.
const THROTTLE_THRESHOLD_BYTES_MAX: u64 = 1 << 30;
const CHECK_INTERVAL_BYTES: i64 = 64 << 20;
/// Twice the maximum number of stripes, so that all uncharged bytes together stay below half of an allowance.
const UNCHARGED_DIVISOR: i64 = 512;
const _: () = assert!(UNCHARGED_DIVISOR >= 2 * klamm_io::sharding::STRIPES_MAX as i64);
const THROTTLE_MS_MAX: u32 = 1000;

#[cfg(test)]
mod tests {
    use klamm_io::sim::SimDisk;

    use super::*;

    #[test]
    fn a_file_system_that_reports_no_size_accepts_records() {
        let disk = Arc::new(SimDisk::new(1));
        let log_dir = LogDir::open(disk.clone(), "/log".as_ref()).unwrap();
        disk.set_capacity(Some(0));
        let space = DiskGuard::new(Uuid::ZERO, Arc::new(log_dir));
        space.set_reserve(5);
        assert_eq!(space.admit(100, Writer::Producer), Some(0));
        assert_eq!(space.space_below_reserve(), None);
    }

    #[test]
    fn a_large_disk_accepts_records_until_it_is_nearly_full() {
        let threshold = (252_000_000_000 / 100 * 5).min(THROTTLE_THRESHOLD_BYTES_MAX);
        let throttle_ms = |free_bytes, writer| throttle_ms(free_bytes, threshold, 100, writer);
        assert_eq!(throttle_ms(threshold, Writer::Producer), Some(0));
        assert!(throttle_ms(287_000_000, Writer::Producer).is_some_and(|ms| (500..1000).contains(&ms)));
        assert_eq!(throttle_ms(200_000_000, Writer::Producer), None);
        assert_eq!(throttle_ms(200_000_000, Writer::Node), Some(0));
        assert_eq!(throttle_ms(20_000_000, Writer::Node), None);
    }

    #[test]
    fn small_writes_are_charged_in_batches_and_none_is_lost() {
        let log_dir = LogDir::open(Arc::new(SimDisk::new(1)), "/log".as_ref()).unwrap();
        let guard = DiskGuard::new(Uuid::ZERO, Arc::new(log_dir));
        guard.allowance.store(CHECK_INTERVAL_BYTES, Ordering::Relaxed);
        let charged = || CHECK_INTERVAL_BYTES - guard.allowance.load(Ordering::Relaxed);
        let write = || assert_eq!(guard.admit(100, Writer::Producer), Some(0));
        write();
        assert_eq!(charged(), 0);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..10_000).for_each(|_| write()));
            }
        });
        let uncharged: i64 = guard.uncharged.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum();
        assert_eq!(charged() + uncharged, 4_000_100);
        assert!(charged() > 3_000_000);
    }
}
