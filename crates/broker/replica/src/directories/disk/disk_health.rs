//! A disk's health, which is the age of its oldest job. The age decides who runs a write and when other replicas take over.
//! It never fails a request.
//!
//! Jobs are counted in two alternating generations, and a watchdog waits for the older one to become empty. The watchdog counts
//! its own checks instead of reading the clock, so a pause of the whole process adds at most one check.
//!
//! A sync can take many seconds on a healthy disk. It counts as a job only once the disk has completed no sync for
//! [`SYNC_CHECKS_MAX`] checks.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use klamm_io::sharding::Striped;
use klamm_io::time;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct DiskHealth {
    /// The index in `running` at which new jobs are counted.
    generation: AtomicUsize,
    running: Striped<[AtomicUsize; 2]>,
    /// Whether `job_started` was notified since the watchdog's last round started. An idle disk needs no timer.
    is_armed: AtomicBool,
    job_started: Notify,
    /// The age of the oldest job, in checks.
    age: AtomicU32,
    /// The age that a recently finished job had reached, in checks. A saturated disk completes its jobs, but late.
    recent_age: AtomicU32,
    /// The number of checks that found a late job.
    slow_checks: AtomicU64,
    running_syncs: AtomicUsize,
    /// Whether a sync has returned since the watchdog's last check.
    has_synced: AtomicBool,
    sync_started: Notify,
    /// Whether syncs are running, and none has returned for [`LATE_SYNC_CHECKS`] checks.
    has_late_sync: AtomicBool,
}

impl DiskHealth {
    /// Returns whether writes must be left to the writer threads, because they would delay other requests.
    pub(crate) fn is_slow(&self) -> bool {
        self.peak_age() > 0
    }

    /// Returns whether work that serves all disks must skip this one.
    pub(crate) fn is_stalled(&self) -> bool {
        self.peak_age() >= STALL_CHECKS
    }

    pub(crate) fn has_late_sync(&self) -> bool {
        self.has_late_sync.load(Ordering::Relaxed)
    }

    /// Returns whether the disk has stopped responding.
    pub(crate) fn is_hung(&self) -> bool {
        !self.hung_for().is_zero()
    }

    /// Returns whether a job is overdue and has still not returned.
    pub(crate) fn has_overdue_job(&self) -> bool {
        self.age.load(Ordering::Relaxed) >= STALL_CHECKS
    }

    /// Returns for how long the oldest job has been overdue, or zero if none is.
    pub(crate) fn hung_for(&self) -> Duration {
        let is_saturated = self.recent_age.load(Ordering::Relaxed) >= STALL_CHECKS;
        let overdue_checks = (self.age.load(Ordering::Relaxed) + 1).saturating_sub(STALL_CHECKS);
        (CHECK_INTERVAL * overdue_checks).saturating_sub(SATURATED_DISK_GRACE * u32::from(is_saturated))
    }

    /// Returns the total time for which jobs have been late. Unlike a gauge, it shows the delays between two scrapes.
    pub(crate) fn slow_ms(&self) -> u64 {
        self.slow_checks.load(Ordering::Relaxed) * CHECK_INTERVAL.as_millis() as u64
    }

    fn peak_age(&self) -> u32 {
        self.age
            .load(Ordering::Relaxed)
            .max(self.recent_age.load(Ordering::Relaxed))
    }

    /// Runs a job that a healthy disk completes within milliseconds.
    pub(crate) fn track<T>(&self, job: impl FnOnce() -> T) -> T {
        let _job = self.start_job();
        job()
    }

    /// Runs a job that may sync, so that the watchdog notices if syncs stop returning.
    pub(crate) fn track_sync<T>(&self, sync: impl FnOnce() -> T) -> T {
        self.record_sync_start();
        let _sync = ReturningSync(self);
        sync()
    }

    pub(crate) fn record_sync_start(&self) {
        self.running_syncs.fetch_add(1, Ordering::SeqCst);
        self.sync_started.notify_one();
    }

    pub(crate) fn record_sync_end(&self) {
        self.has_synced.store(true, Ordering::SeqCst);
        self.running_syncs.fetch_sub(1, Ordering::SeqCst);
    }

    fn start_job(&self) -> RunningJob<'_> {
        let count = &self.running.local()[self.generation.load(Ordering::SeqCst)];
        count.fetch_add(1, Ordering::SeqCst);
        if !self.is_armed.load(Ordering::SeqCst) {
            self.is_armed.store(true, Ordering::SeqCst);
            self.job_started.notify_one();
        }
        RunningJob(count)
    }

    fn has_jobs(&self) -> bool {
        self.has_jobs_in(0) || self.has_jobs_in(1)
    }

    fn has_jobs_in(&self, generation: usize) -> bool {
        self.running
            .iter()
            .any(|counts| counts[generation].load(Ordering::SeqCst) > 0)
    }

    /// Runs the watchdog, which takes no lock and never returns. Calls `on_hang` when the disk starts to hang.
    /// Only one task may call this.
    pub(crate) async fn run_watchdog(&self, on_hang: impl Fn(), simulates_hang: impl Fn() -> bool) {
        let _watching = Watching(self);
        tokio::select! {
            biased;
            () = self.watch_jobs(on_hang, simulates_hang) => {}
            () = self.watch_syncs() => {}
        }
    }

    async fn watch_syncs(&self) {
        loop {
            if self.running_syncs.load(Ordering::SeqCst) == 0 {
                self.sync_started.notified().await;
            }
            let mut checks = 0;
            while checks < SYNC_CHECKS_MAX && self.are_syncs_blocked().await {
                checks += 1;
                self.has_late_sync.store(checks >= LATE_SYNC_CHECKS, Ordering::Relaxed);
            }
            if checks == SYNC_CHECKS_MAX {
                let _hung_job = self.start_job();
                while self.are_syncs_blocked().await {}
            }
            self.has_late_sync.store(false, Ordering::Relaxed);
        }
    }

    /// Waits for the next check, and returns whether a sync is running and none has returned since the previous check.
    async fn are_syncs_blocked(&self) -> bool {
        time::sleep(SYNC_CHECK_INTERVAL).await;
        !self.has_synced.swap(false, Ordering::SeqCst) && self.running_syncs.load(Ordering::SeqCst) > 0
    }

    async fn watch_jobs(&self, on_hang: impl Fn(), simulates_hang: impl Fn() -> bool) {
        let mut remembered_checks = 0_u32;
        loop {
            if remembered_checks == 0 && !self.has_jobs() {
                self.job_started.notified().await;
            }
            self.is_armed.store(false, Ordering::SeqCst);
            let closed = self.generation.fetch_xor(1, Ordering::SeqCst);
            time::sleep(CHECK_INTERVAL).await;
            let mut age = 0;
            while self.has_jobs_in(closed) || simulates_hang() {
                let was_hung = self.is_hung();
                age += 1;
                self.slow_checks.fetch_add(1, Ordering::Relaxed);
                self.age.store(age, Ordering::Relaxed);
                if !was_hung && self.is_hung() {
                    on_hang();
                }
                time::sleep(CHECK_INTERVAL).await;
            }
            remembered_checks = remembered_checks.saturating_sub(1);
            if remembered_checks == 0 || age >= self.recent_age.load(Ordering::Relaxed).min(STALL_CHECKS) {
                self.recent_age.store(age, Ordering::Relaxed);
                remembered_checks = if age > 0 { MEMORY_CHECKS } else { 0 };
            }
            self.age.store(0, Ordering::Relaxed);
        }
    }
}

/// Clears the age when the watchdog stops. Otherwise, a shutdown just after a stall would skip its checkpoints and be unclean.
struct Watching<'a>(&'a DiskHealth);

impl Drop for Watching<'_> {
    fn drop(&mut self) {
        self.0.age.store(0, Ordering::Relaxed);
        self.0.recent_age.store(0, Ordering::Relaxed);
    }
}

/// Ends a sync when it returns or panics.
struct ReturningSync<'a>(&'a DiskHealth);

impl Drop for ReturningSync<'_> {
    fn drop(&mut self) {
        self.0.record_sync_end();
    }
}

/// Counts a job until it returns or panics.
struct RunningJob<'a>(&'a AtomicUsize);

impl Drop for RunningJob<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The age from which a job is overdue. A healthy disk never blocks a write to the page cache for this long.
const STALL_CHECKS: u32 = 5;
/// The number of checks for which a late job still counts after it has returned.
const MEMORY_CHECKS: u32 = 10;
/// The additional time that a job may take if a recent one returned late, because the disk is probably only saturated.
const SATURATED_DISK_GRACE: Duration = Duration::from_secs(15);
const SYNC_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LATE_SYNC_CHECKS: u32 = 2;
const SYNC_CHECKS_MAX: u32 = 30;

#[cfg(test)]
mod tests {
    use klamm_io::sim;

    use super::*;

    /// A duration in milliseconds, and whether a job runs during it.
    type Period = (u64, bool);

    /// Returns whether the disk is slow, stalled and hung just before the last period ends.
    fn health_after(periods: &[Period]) -> [bool; 3] {
        sim::run(1, |_| async {
            let health = DiskHealth::default();
            let mut watchdog = std::pin::pin!(health.run_watchdog(|| {}, || false));
            for (ms, is_job) in periods {
                let _job = is_job.then(|| health.start_job());
                assert!(
                    time::timeout(Duration::from_millis(*ms), watchdog.as_mut())
                        .await
                        .is_err()
                );
            }
            [health.is_slow(), health.is_stalled(), health.is_hung()]
        })
    }

    #[test]
    fn health_follows_the_age_of_the_oldest_job() {
        let cases: [(&[Period], [bool; 3]); 9] = [
            (&[(50, true), (50, true), (50, true), (50, true)], [false, false, false]),
            (&[(250, true)], [true, false, false]),
            (&[(250, true), (500, false)], [true, false, false]),
            (&[(250, true), (1500, false)], [false, false, false]),
            (&[(2000, true)], [true, true, true]),
            (&[(2000, true), (500, false)], [true, true, false]),
            (&[(2000, true), (1500, false)], [false, false, false]),
            (&[(2050, true), (14_000, true)], [true, true, false]),
            (&[(2050, true), (17_000, true)], [true, true, true]),
        ];
        for (periods, expected) in cases {
            assert_eq!(health_after(periods), expected, "{periods:?}");
        }
    }

    #[test]
    fn only_late_jobs_count_as_slow_time() {
        for (job_ms, expected) in [(50, 0..=0), (500, 3000..=5000)] {
            sim::run(1, |_| async {
                let health = DiskHealth::default();
                let mut watchdog = std::pin::pin!(health.run_watchdog(|| {}, || false));
                for (ms, is_job) in [(job_ms, true), (1030, false)].repeat(10) {
                    let _job = is_job.then(|| health.start_job());
                    let elapsed = time::timeout(Duration::from_millis(ms), watchdog.as_mut()).await;
                    assert!(elapsed.is_err());
                }
                assert!(expected.contains(&health.slow_ms()), "{}", health.slow_ms());
            });
        }
    }

    #[test]
    fn a_stall_does_not_outlive_the_watchdog() {
        sim::run(1, |_| async {
            let health = DiskHealth::default();
            let _job = health.start_job();
            let mut watchdog = Box::pin(health.run_watchdog(|| {}, || false));
            assert!(time::timeout(Duration::from_secs(2), watchdog.as_mut()).await.is_err());
            assert!(health.is_stalled());
            drop(watchdog);
            assert!(!health.is_slow());
        });
    }

    #[test]
    fn a_pause_of_the_process_is_no_hang() {
        sim::run(1, |_| async {
            let health = DiskHealth::default();
            let mut watchdog = std::pin::pin!(health.run_watchdog(|| {}, || false));
            let _job = health.start_job();
            for _ in 0..3 {
                time::sleep(Duration::from_secs(60)).await;
                assert!(time::timeout(CHECK_INTERVAL / 2, watchdog.as_mut()).await.is_err());
            }
            assert!(health.is_slow() && !health.is_stalled());
        });
    }

    #[test]
    fn concurrent_jobs_are_counted_across_generations() {
        let health = DiskHealth::default();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..10_000 {
                        let _job = health.start_job();
                        health.generation.fetch_xor(1, Ordering::SeqCst);
                        assert!(health.has_jobs());
                    }
                });
            }
        });
        assert!(!health.has_jobs());
    }

    #[test]
    fn a_long_sync_is_a_hang_only_if_no_other_sync_returns() {
        sim::run(1, |_| async {
            let health = DiskHealth::default();
            let mut watchdog = std::pin::pin!(health.run_watchdog(|| {}, || false));
            let period = Duration::from_secs(20);
            health.record_sync_start();
            for _ in 0..3 {
                health.track_sync(|| ());
                assert!(time::timeout(period, watchdog.as_mut()).await.is_err());
                assert!(!health.is_slow() && health.has_late_sync());
            }
            health.track(|| ());
            assert!(time::timeout(period, watchdog.as_mut()).await.is_err());
            assert!(health.is_hung());
            health.record_sync_end();
            assert!(time::timeout(3 * SYNC_CHECK_INTERVAL, watchdog.as_mut()).await.is_err());
            assert!(!health.is_slow() && !health.has_late_sync());
        });
    }
}
