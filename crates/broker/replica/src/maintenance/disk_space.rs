//! Warns about nearly full disks. If a disk is full at startup, runs retention to free space before clients are accepted.
//!
//! Until retention has freed space, the node uses the disk space of the log directory's reserve file. If clients filled
//! that space, even a restart with a lower `log.retention.bytes` would fail. A directory that remains full therefore goes
//! offline with its reserve file intact.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_io::{Blocking, Monotonic};
use klamm_log::PartitionLog;
use klamm_types::TopicName;

use super::{LogDeleter, Retention};
use crate::context::BrokerContext;
use crate::directories::directory::Directory;
use crate::directories::failures::FailureHandler;
use crate::directories::log_directories::LogDirectories;
use crate::partition::Work;

/// Reacts to log directories that are full or nearly full.
#[derive(Debug)]
pub(crate) struct DiskSpaceMonitor {
    context: Arc<BrokerContext>,
    directories: Arc<LogDirectories>,
    retention: Arc<Retention>,
    deleter: Arc<LogDeleter>,
    failures: Arc<FailureHandler>,
}

impl DiskSpaceMonitor {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        directories: &Arc<LogDirectories>,
        retention: &Arc<Retention>,
        deleter: &Arc<LogDeleter>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            directories: directories.clone(),
            retention: retention.clone(),
            deleter: deleter.clone(),
            failures: failures.clone(),
        })
    }

    /// Logs each disk that has less free space than its reserve, together with its largest topics. Runs retention early if
    /// any disk is that full.
    pub(crate) fn check_free_space(&self, blocking: Blocking) {
        let mut is_scarce = false;
        for directory in self.directories.online().filter(|directory| !directory.is_hung()) {
            let Some(space) = directory.disk_guard().space_below_reserve() else {
                continue;
            };
            is_scarce = true;
            let mut topics: BTreeMap<TopicName, u64> = BTreeMap::new();
            for partition in self.context.work.partitions(Work::Stored) {
                if partition.directory_id() == directory.id()
                    && let Some((bytes, _)) = partition.size_and_lag()
                {
                    *topics.entry(partition.name().topic.clone()).or_default() += bytes;
                }
            }
            let mut topics: Vec<(u64, TopicName)> = topics.into_iter().map(|(topic, bytes)| (bytes, topic)).collect();
            topics.sort_unstable_by(|a, b| b.cmp(a));
            let largest = topics.iter().take(TOPICS_LOGGED_MAX);
            let largest: Vec<String> = largest
                .map(|(bytes, topic)| format!("{topic} {} MB", bytes / 1_000_000))
                .collect();
            let advice = if largest.is_empty() {
                "No log in this directory is open yet, so retention cannot free space".to_owned()
            } else {
                format!(
                    "The largest topics are {}; run `kafka-log-dirs.sh --explain` for the command that frees the most space",
                    largest.join(", ")
                )
            };
            tracing::warn!(
                "the disk of {} has {} MB of {} MB free, less than klamm.disk.reserve. Once free space is also below \
                 1 GiB, producers are throttled and then rejected. {advice}",
                directory.log_dir().path().display(),
                space.usable / 1_000_000,
                space.total / 1_000_000
            );
        }
        if is_scarce {
            self.retention.delete_expired_segments(blocking);
        }
    }

    /// Frees space if a log directory was full at startup. Call it after the logs have their newest settings and before
    /// accepting clients.
    pub(crate) async fn free_disk_space(self: &Arc<Self>) {
        let is_full = |directory: &&Arc<Directory>| directory.is_online() && directory.log_dir().is_reserve_released();
        let full: Vec<Arc<Directory>> = self.directories.all().iter().filter(is_full).cloned().collect();
        if full.is_empty() {
            return;
        }
        let monitor = self.clone();
        let free = move |blocking| {
            // Run retention in all log directories, because several directories may share the full disk.
            monitor.retention.delete_expired_segments(blocking);
            monitor.remove_deleted_now(blocking);
            full.iter().for_each(|directory| monitor.take_reserve_back(directory));
        };
        self.context.io.disk_threads.run_blocking(free).await;
    }

    /// Removes deleted files without the usual delay, because there are no readers yet.
    fn remove_deleted_now(&self, blocking: Blocking) {
        self.deleter.remove_due_dirs(Monotonic(u64::MAX));
        for partition in self.context.work.partitions(Work::Stored) {
            let deleted = partition.with_log(blocking, PartitionLog::take_deleted_files);
            if let Some(Err(e)) = deleted.map(|files| files.remove()) {
                self.failures.handle_maintenance_error(&partition, &e);
            }
        }
    }

    fn take_reserve_back(&self, directory: &Directory) {
        let path = directory.log_dir().path().display();
        match directory.log_dir().restore_reserve() {
            Ok(true) => tracing::warn!("{path} was full; retention deleted old segments and freed disk space"),
            Ok(false) => self.failures.fail_directory(directory.id(), FULL),
            Err(e) => self.failures.fail_directory(directory.id(), &e.to_string()),
        }
    }
}

const TOPICS_LOGGED_MAX: usize = 3;
const FULL: &str = "the disk is full, and the log.retention settings do not allow enough segments to be deleted";
