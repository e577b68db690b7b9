//! Clean shutdown: closes and flushes every log, writes the checkpoints, then writes the clean-shutdown marker.
//!
//! Logs are closed on all disk threads in parallel, because one thread is too slow for thousands of small files.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_io::Blocking;
use klamm_log::{ClosePlan, PartitionLog};
use klamm_types::{BrokerEpoch, Uuid};

use crate::context::BrokerContext;
use crate::directories::directory::Directory;
use crate::directories::failures::FailureHandler;
use crate::directories::log_directories::LogDirectories;
use crate::directories::move_table::MoveTable;
use crate::maintenance::Checkpointer;
use crate::metadata::topic_table::TopicTable;
use crate::partition::Partition;

/// Closes all logs at shutdown.
#[derive(Debug)]
pub(crate) struct LogCloser {
    context: Arc<BrokerContext>,
    table: Arc<TopicTable>,
    directories: Arc<LogDirectories>,
    move_table: Arc<MoveTable>,
    checkpointer: Arc<Checkpointer>,
    failures: Arc<FailureHandler>,
}

impl LogCloser {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        table: &Arc<TopicTable>,
        directories: &Arc<LogDirectories>,
        move_table: &Arc<MoveTable>,
        checkpointer: &Arc<Checkpointer>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            table: table.clone(),
            directories: directories.clone(),
            move_table: move_table.clone(),
            checkpointer: checkpointer.clone(),
            failures: failures.clone(),
        })
    }

    /// Closes all logs and writes the clean-shutdown marker in each log directory that has not failed.
    pub(crate) async fn close(self: &Arc<Self>, broker_epoch: BrokerEpoch) {
        let mut by_directory: BTreeMap<Uuid, Vec<Arc<Partition>>> = BTreeMap::new();
        for partition in self.table.all().into_iter().chain(self.move_table.copies()) {
            by_directory
                .entry(partition.directory_id())
                .or_default()
                .push(partition);
        }
        let mut jobs = Vec::new();
        for (directory, partitions) in by_directory {
            let each = partitions.len().div_ceil(self.context.io.disk_threads.threads());
            for part in partitions.chunks(each.max(LOGS_PER_JOB_MIN)) {
                let closer = self.clone();
                let part = part.to_vec();
                jobs.push(move |blocking| closer.close_batch(blocking, directory, &part));
            }
        }
        self.context.io.disk_threads.run_all(jobs).await;
        let closer = self.clone();
        self.context
            .io
            .disk_threads
            .run(move || closer.mark_clean(broker_epoch))
            .await;
    }

    /// Closes a batch of logs that belong to one log directory.
    fn close_batch(&self, blocking: Blocking, directory: Uuid, partitions: &[Arc<Partition>]) {
        let mut started: Vec<(&Arc<Partition>, ClosePlan)> = Vec::new();
        for partition in partitions {
            partition.stop_writes();
            match partition.with_log(blocking, PartitionLog::start_close) {
                Some(Ok(plan)) => started.push((partition, plan)),
                Some(Err(e)) => {
                    self.failures.handle_maintenance_error(partition, &e);
                    // If only disk space or file descriptors ran out, the directory's other logs are still closed.
                    if let Some(directory) = self.directories.get(directory) {
                        directory.mark_unclosed();
                    }
                }
                None => {}
            }
        }
        let (partitions, plans): (Vec<_>, Vec<_>) = started.into_iter().unzip();
        let Some(own) = self.directories.get(directory) else {
            return;
        };
        if let Err(e) = ClosePlan::run_all(&plans, own.log_dir().path()) {
            tracing::error!(error = %e, "cannot close the logs in a log directory");
            own.mark_unclosed();
            self.failures.handle_directory_error(directory, &e);
            return;
        }
        for (partition, plan) in partitions.into_iter().zip(&plans) {
            self.failures
                .run_on_log(blocking, partition, |log| log.finish_close(plan, Ok(())));
        }
    }

    fn mark_clean(&self, broker_epoch: BrokerEpoch) {
        self.checkpointer.checkpoint_all();
        // A shutdown during recovery is not clean: the next start must resume the recovery.
        let is_clean = |directory: &&Arc<Directory>| {
            directory.is_online()
                && !directory.has_unclosed()
                && !directory.is_unrecovered()
                && !directory.has_unwritten_checkpoints()
        };
        for directory in self.directories.all().iter().filter(is_clean) {
            if let Err(e) = directory.log_dir().write_clean_shutdown(broker_epoch) {
                tracing::error!(error = %e, "cannot write the clean shutdown file of a log directory");
            }
        }
    }
}

/// The minimum number of logs per job. A smaller job would finish before another thread could start, so splitting further
/// gains nothing.
const LOGS_PER_JOB_MIN: usize = 256;
