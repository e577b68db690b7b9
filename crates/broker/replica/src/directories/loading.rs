//! Reports the progress of log loading, both with Kafka's log messages and as counts for a progress bar.
//!
//! Thousands of logs open within a second, so a message is printed only for the last log of each directory, and whenever no
//! message has been printed for a while.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Clock, Monotonic, watch};
use klamm_log::{PartitionLog, RecoveryProgress};
use klamm_types::TopicPartition;
use parking_lot::Mutex;

/// The progress of a set of logs that are opened together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadingStatus {
    pub logs_done: usize,
    pub logs_total: usize,
    /// The number of segments that remain to be recovered in the logs that are being opened right now.
    pub segments_remaining: usize,
}

/// Tracks the logs that one metadata change opens.
#[derive(Debug)]
pub(crate) struct LoadProgress {
    clock: Arc<dyn Clock>,
    watch: Arc<watch::Sender<LoadingStatus>>,
    state: Mutex<ProgressState>,
}

#[derive(Debug)]
struct ProgressState {
    loading: LoadingStatus,
    directories: BTreeMap<PathBuf, LoadingStatus>,
    /// The remaining segments of each log that is being recovered. There is at most one entry per disk thread.
    recovering: BTreeMap<TopicPartition, usize>,
    logged_at: Monotonic,
}

/// The outcome of opening one log.
#[derive(Debug)]
pub(crate) enum OpenOutcome<'a> {
    /// An existing log, and the time when loading started.
    Found(&'a PartitionLog, Monotonic),
    Created,
    Failed,
}

impl LoadingStatus {
    pub fn is_done(self) -> bool {
        self.logs_done >= self.logs_total
    }

    fn advance(&mut self) {
        self.logs_done += 1;
    }
}

impl LoadProgress {
    /// `directories` holds the log directory of each log that will be opened.
    pub(crate) fn new<'a>(
        clock: Arc<dyn Clock>,
        watch: Arc<watch::Sender<LoadingStatus>>,
        directories: impl Iterator<Item = &'a Path>,
    ) -> Self {
        let mut by_directory: BTreeMap<PathBuf, LoadingStatus> = BTreeMap::new();
        let mut loading = LoadingStatus::default();
        for directory in directories {
            loading.logs_total += 1;
            match by_directory.get_mut(directory) {
                Some(known) => known.logs_total += 1,
                None => {
                    let first = LoadingStatus {
                        logs_total: 1,
                        ..LoadingStatus::default()
                    };
                    by_directory.insert(directory.to_owned(), first);
                }
            }
        }
        watch.send_replace(loading);
        let logged_at = clock.monotonic();
        Self {
            clock,
            watch,
            state: Mutex::new(ProgressState {
                loading,
                directories: by_directory,
                recovering: BTreeMap::new(),
                logged_at,
            }),
        }
    }

    /// Records that a log has opened or failed. Returns the line to log, if any.
    pub(crate) fn opened(&self, directory: &Path, name: &TopicPartition, opened: &OpenOutcome<'_>) -> Option<String> {
        let now = self.clock.monotonic();
        let mut state = self.state.lock();
        state.loading.advance();
        state.recovering.remove(name);
        state.loading.segments_remaining = state.recovering.values().sum();
        self.watch.send_replace(state.loading);
        let in_directory = state.directories.get_mut(directory)?;
        in_directory.advance();
        let count = *in_directory;
        let is_last = count.is_done() && !matches!(opened, OpenOutcome::Created);
        if !is_last && !state.is_message_due(now) {
            return None;
        }
        state.logged_at = now;
        let shown = directory.display();
        let of = format!("({}/{} completed in {shown})", count.logs_done, count.logs_total);
        Some(match opened {
            OpenOutcome::Found(log, started) => format!(
                "Completed load of {name} with {} segments, local-log-start-offset {} and log-end-offset {} in {}ms {of}",
                log.segments().count(),
                log.log_start_offset(),
                log.log_end_offset(),
                now.since(*started).as_millis()
            ),
            OpenOutcome::Created => format!("Created log for partition {name} in {shown}/{name} {of}"),
            OpenOutcome::Failed => format!("Error while loading logs in {shown}/{name} {of}"),
        })
    }

    /// Records that a segment is about to be recovered. Returns the line to log, if any.
    pub(crate) fn recovering(&self, name: &TopicPartition, progress: RecoveryProgress) -> Option<String> {
        let now = self.clock.monotonic();
        let mut state = self.state.lock();
        let remaining = progress.segments_total.saturating_sub(progress.segments_done);
        state.recovering.insert(name.clone(), remaining);
        state.loading.segments_remaining = state.recovering.values().sum();
        self.watch.send_replace(state.loading);
        if !state.is_message_due(now) {
            return None;
        }
        state.logged_at = now;
        let RecoveryProgress {
            base_offset,
            segments_done,
            segments_total,
        } = progress;
        Some(format!(
            "Recovering unflushed segment {base_offset}. {segments_done}/{segments_total} recovered for {name}."
        ))
    }
}

impl ProgressState {
    /// Returns whether the next progress message is due.
    fn is_message_due(&self, now: Monotonic) -> bool {
        now.since(self.logged_at) >= MESSAGE_INTERVAL
    }
}

/// The interval between progress messages.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use klamm_io::sim::SimClock;
    use klamm_types::{Offset, Timestamp};

    use super::*;

    fn partition(number: i32) -> TopicPartition {
        TopicPartition::new("orders", number)
    }

    #[test]
    fn the_remaining_segments_of_all_recovering_logs_are_counted() {
        let watch = Arc::new(watch::Sender::new(LoadingStatus::default()));
        let clock = Arc::new(SimClock::manual(Timestamp(0)));
        let directory = Path::new("/a");
        let progress = LoadProgress::new(clock, watch.clone(), [directory; 2].into_iter());
        for (number, segments_done, expected) in [(0, 0, 5), (1, 0, 10), (0, 4, 6)] {
            let recovery = RecoveryProgress {
                base_offset: Offset::ZERO,
                segments_done,
                segments_total: 5,
            };
            progress.recovering(&partition(number), recovery);
            assert_eq!(watch.borrow().segments_remaining, expected);
        }
        progress.opened(directory, &partition(1), &OpenOutcome::Failed);
        assert_eq!(watch.borrow().segments_remaining, 1);
    }

    #[test]
    fn progress_is_logged_once_a_second_and_at_the_end_of_each_directory() {
        let clock = SimClock::manual(Timestamp(0));
        let watch = Arc::new(watch::Sender::new(LoadingStatus::default()));
        let a = Path::new("/a");
        let b = Path::new("/b");
        let progress = LoadProgress::new(Arc::new(clock.clone()), watch.clone(), [a, a, b, a].into_iter());
        let message = |directory, number, opened| progress.opened(directory, &partition(number), &opened);

        assert_eq!(message(a, 0, OpenOutcome::Failed), None);
        clock.advance(Duration::from_secs(1));
        let line = "Error while loading logs in /a/orders-1 (2/3 completed in /a)";
        assert_eq!(message(a, 1, OpenOutcome::Failed).as_deref(), Some(line));
        let line = "Error while loading logs in /b/orders-2 (1/1 completed in /b)";
        assert_eq!(message(b, 2, OpenOutcome::Failed).as_deref(), Some(line));
        assert_eq!(
            *watch.borrow(),
            LoadingStatus {
                logs_done: 3,
                logs_total: 4,
                segments_remaining: 0,
            }
        );
        assert_eq!(
            message(a, 3, OpenOutcome::Created),
            None,
            "who creates a topic does not wait for it"
        );
        assert!(watch.borrow().is_done());
    }

    #[test]
    fn a_long_recovery_logs_its_segments() {
        let clock = SimClock::manual(Timestamp(0));
        let watch = Arc::new(watch::Sender::new(LoadingStatus::default()));
        let progress = LoadProgress::new(Arc::new(clock.clone()), watch, [Path::new("/a")].into_iter());
        let at = |segments_done| RecoveryProgress {
            base_offset: Offset(70),
            segments_done,
            segments_total: 9,
        };
        assert_eq!(progress.recovering(&partition(0), at(2)), None);
        clock.advance(Duration::from_millis(1_500));
        let line = "Recovering unflushed segment 70. 3/9 recovered for orders-0.";
        assert_eq!(progress.recovering(&partition(0), at(3)).as_deref(), Some(line));
        assert_eq!(progress.recovering(&partition(0), at(4)), None);
    }
}
