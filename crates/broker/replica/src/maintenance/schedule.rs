//! The schedule of a periodic maintenance task: an initial delay, then a fixed interval from the end of one round to the
//! start of the next round.

use std::sync::Arc;
use std::time::Duration;

use klamm_config::{NodeConfig, keys};
use klamm_io::{Blocking, TaskKind, Tasks, time, watch};

use crate::context::BrokerContext;
use crate::directories::loading::LoadingStatus;
use crate::metadata::metadata_state::MetadataState;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    /// The delay before the first round; `None` if the task never runs.
    first: Option<Duration>,
    /// The interval between rounds, or `None` if the task does not repeat.
    interval: Option<Duration>,
    awaits_logs: bool,
    skips_hung_disks: bool,
}

impl Schedule {
    /// Returns a schedule that runs the task every `interval`, or never if the interval is zero or practically infinite.
    pub(crate) fn every(interval: Duration) -> Self {
        let interval = Some(interval).filter(|interval| !interval.is_zero() && *interval < NEVER);
        Self {
            first: interval,
            interval,
            awaits_logs: false,
            skips_hung_disks: false,
        }
    }

    /// Returns a schedule whose first round runs after `log.initial.task.delay.ms`, like the tasks of Kafka's `LogManager`.
    /// If that key is not set and `interval` is shorter, the first round runs after `interval`, so that a short flush
    /// interval also applies right after startup.
    pub(crate) fn after_initial_delay(config: &NodeConfig, interval: Duration) -> Self {
        let periodic = Self::every(interval);
        let delay = config.duration(keys::LOG_INITIAL_TASK_DELAY_MS);
        let is_set = config.properties().contains(keys::LOG_INITIAL_TASK_DELAY_MS.name());
        let first = match periodic.interval {
            Some(interval) if !is_set => delay.min(interval),
            _ => delay,
        };
        Self {
            first: Some(first).filter(|first| *first < NEVER),
            ..periodic
        }
    }

    /// Keeps to the schedule when a disk starts to hang during a round. Rounds must skip hung disks, and may overlap.
    pub(crate) fn skipping_hung_disks(self) -> Self {
        Self {
            skips_hung_disks: true,
            ..self
        }
    }

    /// Starts the initial delay only once the logs are loaded, because an earlier round would find no logs to work on.
    pub(crate) fn once_logs_are_loaded(self) -> Self {
        Self {
            awaits_logs: true,
            ..self
        }
    }
}

/// Starts periodic tasks. They stop with `tasks`.
#[derive(Clone, Debug)]
pub(crate) struct Scheduler {
    pub(crate) context: Arc<BrokerContext>,
    pub(crate) metadata: Arc<MetadataState>,
    pub(crate) loading: Arc<watch::Sender<LoadingStatus>>,
    pub(crate) tasks: Tasks,
}

impl Scheduler {
    /// Starts a task that calls `round` on `owner`, on a disk thread. A round that has started is completed.
    pub(crate) fn spawn<T>(&self, kind: TaskKind, schedule: Schedule, owner: &Arc<T>, round: fn(&T, Blocking))
    where
        T: Send + Sync + 'static,
    {
        self.tasks.spawn(kind, self.clone().run(schedule, owner.clone(), round));
    }

    async fn run<T: Send + Sync + 'static>(self, schedule: Schedule, owner: Arc<T>, round: fn(&T, Blocking)) {
        if schedule.awaits_logs {
            tokio::select! {
                biased;
                () = self.tasks.cancelled() => return,
                () = self.wait_for_logs() => {}
            }
        }
        let mut next = schedule.first;
        while let Some(delay) = next {
            tokio::select! {
                biased;
                () = self.tasks.cancelled() => return,
                () = time::sleep(delay) => {}
            }
            let owner = owner.clone();
            let job = move |blocking| round(&owner, blocking);
            if schedule.skips_hung_disks {
                self.context.run_until_disk_hangs(&self.tasks, vec![job]).await;
            } else {
                self.context.io.disk_threads.run_blocking(job).await;
            }
            next = schedule.interval;
        }
    }

    /// Waits until the metadata has first assigned partitions to this broker and their logs are open.
    async fn wait_for_logs(&self) {
        let mut loading = self.loading.subscribe();
        // The wait cannot fail, because the sender lives as long as `self`.
        let _ = loading.wait_for(|loading| loading.logs_total > 0).await;
        self.metadata.settled().await;
    }
}

/// Durations of at least this length count as infinite, such as Kafka's default flush interval of 2^63 - 1 ms.
const NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
