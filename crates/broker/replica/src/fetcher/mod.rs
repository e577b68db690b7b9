//! Follower replication, as in Kafka's `ReplicaFetcherThread`. Each leader has several tasks that fetch its partitions,
//! and up to `num.replica.fetchers` catch-up tasks for throttled replicas that lag (decision 23). There is one thread per task,
//! up to the number of cores. Log directories share neither tasks nor threads, because an append may never return.
//!
//! A task is notified when a partition starts following its leader, changes leader epoch, or stops following. It exits
//! when it has no partitions. It never waits for a single partition: `jobs` runs such work, and `pause` lists the reasons.

mod awaited_commits;
pub(crate) mod copy_budget;
pub(crate) mod epoch_query;
mod failure;
mod fetch_size;
pub(crate) mod fetcher_table;
mod jobs;
mod leader_check;
mod leader_offsets;
mod log_updater;
mod max_wait;
mod pacer;
pub(crate) mod pause;
mod paused_partitions;
mod reconciler;
mod record_memory;
pub(crate) mod session;
pub(crate) mod set_aside;
mod stall_check;
mod task;
pub(crate) mod throttle;
mod truncation_checkpoints;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use klamm_client::Connection;
use klamm_config::keys;
use klamm_io::{NetworkThreads, TaskKind, ThreadHandle};
use klamm_protocol::messages::fetch_request::FetchRequest;
use klamm_types::NodeId;
use parking_lot::Mutex;

use crate::context::BrokerContext;
use crate::directories::disk::disk_guard::DiskGuard;
use crate::directories::failures::FailureHandler;
use crate::directories::log_directories::LogDirectories;
use crate::fetcher::fetcher_table::{FetcherId, FetcherTable};
use crate::fetcher::set_aside::SetAsideRecords;
use crate::fetcher::throttle::Throttles;
use crate::maintenance::{Checkpointer, Cleaner, Flusher};
use crate::metadata::cluster::ClusterView;
use crate::partition::{FetcherKind, Partition};
use failure::FetchFailure;
use fetch_size::FetchSize;
use pause::PauseReason;
use reconciler::Reconciler;
use task::Fetcher;

/// Assigns follower partitions to fetcher tasks, and starts the tasks.
#[derive(Debug)]
pub(crate) struct Fetchers {
    context: Arc<BrokerContext>,
    cluster: Arc<ClusterView>,
    directories: Arc<LogDirectories>,
    fetcher_table: Arc<FetcherTable>,
    throttles: Arc<Throttles>,
    catch_up_size: Arc<Mutex<FetchSize>>,
    flusher: Arc<Flusher>,
    checkpointer: Arc<Checkpointer>,
    failures: Arc<FailureHandler>,
    reconciler: Reconciler,
    /// The size of the fetched records that wait in the jobs of all fetchers.
    queued_bytes: AtomicUsize,
    pub(crate) set_aside: Arc<SetAsideRecords>,
    /// The network threads on which the fetcher tasks run. The reference is weak because dropping the last strong reference
    /// stops the threads, and a fetcher task that did so would deadlock waiting for its own thread.
    threads: OnceLock<Weak<NetworkThreads>>,
}

impl Fetchers {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        (cluster, set_aside): (&Arc<ClusterView>, &Arc<SetAsideRecords>),
        directories: &Arc<LogDirectories>,
        fetcher_table: &Arc<FetcherTable>,
        throttles: &Arc<Throttles>,
        (flusher, checkpointer, cleaner): (&Arc<Flusher>, &Arc<Checkpointer>, &Arc<Cleaner>),
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            cluster: cluster.clone(),
            directories: directories.clone(),
            fetcher_table: fetcher_table.clone(),
            throttles: throttles.clone(),
            catch_up_size: Arc::default(),
            flusher: flusher.clone(),
            checkpointer: checkpointer.clone(),
            failures: failures.clone(),
            reconciler: Reconciler::new(cleaner),
            queued_bytes: AtomicUsize::new(0),
            set_aside: set_aside.clone(),
            threads: OnceLock::new(),
        })
    }

    /// Enables fetcher tasks on `threads`, whose owner stops them.
    pub(crate) fn start(&self, threads: &Arc<NetworkThreads>) {
        let is_first = self.threads.set(Arc::downgrade(threads));
        assert!(is_first.is_ok(), "the replica fetchers were already started");
    }

    /// Returns the number of running fetcher tasks.
    pub(crate) fn count(&self) -> usize {
        self.fetcher_table.count()
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of paused partitions for each reason.
    pub(crate) fn paused_counts(&self) -> impl Iterator<Item = (PauseReason, usize)> {
        let paused = self.fetcher_table.paused_partitions();
        let count = move |reason| (reason, paused.iter().filter(|paused| paused.reason == reason).count());
        PauseReason::ALL.into_iter().map(count)
    }

    /// Describes the long pauses, in clauses whose subject is this broker.
    pub(crate) fn describe_pauses(&self) -> Vec<String> {
        paused_partitions::describe(
            &self.fetcher_table.paused_partitions(),
            self.context.io.clock.monotonic(),
        )
    }

    /// Assigns the partition to a fetcher if it follows a leader.
    pub(crate) fn fetch(self: &Arc<Self>, partition: &Arc<Partition>) {
        let Some((leader, kind)) = partition.fetcher() else {
            return;
        };
        let Some(threads) = self.threads.get().and_then(Weak::upgrade) else {
            return;
        };
        let id = self.fetcher_of(partition, leader, kind);
        if let Some(inbox) = self.fetcher_table.assign(id, partition) {
            let fetchers = self.clone();
            self.thread_for(id, &threads).spawn(TaskKind::ReplicaFetcher, |scope| {
                Fetcher::new(fetchers, id, inbox, scope.clone()).run(scope)
            });
        }
    }

    /// Chooses a thread for the work of a fetcher, and starts the thread if necessary.
    fn thread_for(&self, id: FetcherId, threads: &NetworkThreads) -> ThreadHandle {
        let disks = self.directories.all().len();
        let cpu_count = self.context.io.cpu_count;
        let index = (disks > 1).then(|| thread_index(id, disks, cpu_count));
        if let Err(error) = threads.grow(index.map_or(self.count().min(cpu_count), |index| index + 1)) {
            tracing::warn!(%error, "cannot start a replica fetcher thread; the fetcher shares an existing thread");
        }
        index.map_or_else(|| threads.least_loaded(), |index| threads.thread(index))
    }

    fn disk_of(&self, id: FetcherId) -> &DiskGuard {
        let directories = self.directories.all();
        directories[id.number % directories.len()].disk_guard()
    }

    /// Returns whether a fetcher must wait for its disk, because a fetch would add idle replicas to their ISRs again.
    fn is_suspended(&self, id: FetcherId) -> bool {
        let disk = self.disk_of(id);
        disk.is_suspended() && disk.health().has_overdue_job()
    }

    /// Returns the number of followers whose reconciliation is running or queued.
    pub(crate) fn reconciling_count(&self) -> usize {
        self.reconciler.count()
    }

    /// Starts an attempt to reconcile the partition, unless one is running.
    fn reconcile(self: &Arc<Self>, partition: &Arc<Partition>, fetcher: FetcherId) {
        if let Some(threads) = self.threads.get().and_then(Weak::upgrade)
            && self.reconciler.register(partition)
        {
            let task = |scope| Reconciler::run(self.clone(), partition.clone(), scope);
            self.thread_for(fetcher, &threads).spawn(TaskKind::ReplicaFetcher, task);
        }
    }

    /// Returns an empty request that identifies this broker as a follower.
    fn replica_request(&self, connection: &Connection) -> Result<FetchRequest, FetchFailure> {
        let epoch = self.cluster.own_epoch().ok_or(FetchFailure::NotRegistered)?;
        let version = connection.negotiated_version::<FetchRequest>();
        let mut request = FetchRequest::default();
        if version.map_err(FetchFailure::Failed)? >= FIRST_VERSION_WITH_EPOCHS {
            request.replica_state.replica_id = self.context.node_id.0;
            request.replica_state.replica_epoch = epoch.0;
        } else {
            request.replica_id = self.context.node_id.0;
        }
        Ok(request)
    }

    /// Returns the fetcher responsible for the partition under the current `num.replica.fetchers`.
    fn fetcher_of(&self, partition: &Partition, leader: NodeId, kind: FetcherKind) -> FetcherId {
        let count = usize::try_from(self.context.config().get(keys::NUM_REPLICA_FETCHERS)).unwrap_or(1);
        let index = partition.name().partition.0.unsigned_abs();
        // The throttle, not the CPU, limits a catch-up fetcher.
        let cpu_count = if kind == FetcherKind::Regular {
            self.context.io.cpu_count
        } else {
            1
        };
        let directories = self.directories.all();
        let directory_id = partition.disk().directory_id();
        let disk = directories.iter().position(|directory| directory.id() == directory_id);
        let disks = directories.len().max(1);
        let number = fetcher_number(partition.topic_id().0[15], index, count, cpu_count / disks);
        FetcherId {
            leader,
            number: number * disks + disk.unwrap_or(0),
            kind,
        }
    }

    /// Returns whether a regular fetcher must pause a throttled replica, which has fallen behind after it caught up.
    fn exceeds_throttle(&self, partition: &Partition) -> bool {
        partition.lacks_records() && self.throttles.follower.is_exceeded(self.context.io.clock.monotonic())
    }

    /// Counts fetched bytes against the throttle. A catch-up fetcher charges the copy budget itself.
    fn count_fetched(&self, partition: &Partition, kind: FetcherKind, bytes: u64) {
        if self.throttles.follower.is_throttled(partition.name()) {
            let now = self.context.io.clock.monotonic();
            self.throttles.follower.count(partition.name(), bytes, || now);
            if kind == FetcherKind::Regular {
                self.throttles.copy_budget.lock().charge(bytes, now);
            }
        }
    }
}

/// Returns which of its leader's fetchers has partition `index` of a topic. `topic_byte` is a part of the topic ID, which
/// spreads topics with few partitions. A large host has more fetchers than `configured`.
fn fetcher_number(topic_byte: u8, index: u32, configured: usize, cpu_count: usize) -> usize {
    let derived = (cpu_count / CORES_PER_FETCHER).min(DERIVED_FETCHERS_MAX);
    if configured >= derived {
        return (usize::from(topic_byte) + index as usize) % configured.max(1);
    }
    // Use Fibonacci hashing. One of four brokers may lead every fourth partition, which a remainder maps to one fetcher.
    let slot = (u64::from(index.wrapping_mul(0x9E37_79B9)) * derived as u64) >> 32;
    (usize::from(topic_byte) + slot as usize) % derived
}

/// Returns the thread of a fetcher. Both the fetcher's number and the result, modulo `disks`, are the log directory's index.
fn thread_index(id: FetcherId, disks: usize, cpu_count: usize) -> usize {
    let slot = id.leader.0.unsigned_abs() as usize + 3 * (id.number / disks);
    slot % (cpu_count / disks).max(1) * disks + id.number % disks
}

const DISK_POLL_INTERVAL: Duration = Duration::from_millis(100);
const CORES_PER_FETCHER: usize = 4;
/// Each fetcher needs a connection, a response buffer and one of the leader's fetch sessions.
const DERIVED_FETCHERS_MAX: usize = 4;
const FIRST_VERSION_WITH_EPOCHS: i16 = 15;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn fetchers_of_different_disks_share_no_thread() {
        for (disks, cpu_count) in [(2, 1), (3, 2), (2, 16), (5, 16)] {
            for (leader, number) in (0..40).map(NodeId).zip((0..11).cycle()) {
                let kind = FetcherKind::Regular;
                let index = thread_index(FetcherId { leader, number, kind }, disks, cpu_count);
                assert_eq!(index % disks, number % disks);
                assert!(index < cpu_count.max(disks));
            }
        }
    }

    #[test]
    fn the_partitions_of_one_leader_spread_over_fetchers_on_a_large_host() {
        for (brokers, configured, cpu_count, expected) in [
            (3, 1, 2, 1),
            (3, 2, 2, 2),
            (2, 1, 8, 2),
            (3, 1, 16, 4),
            (4, 1, 16, 4),
            (3, 2, 64, 4),
            (3, 8, 16, 8),
        ] {
            let numbers = (0..16).map(|led| fetcher_number(7, led * brokers, configured, cpu_count));
            assert_eq!(
                numbers.collect::<BTreeSet<_>>().len(),
                expected,
                "{brokers} {configured} {cpu_count}"
            );
        }
    }
}
