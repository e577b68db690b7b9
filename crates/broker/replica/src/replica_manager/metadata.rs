//! Applies metadata changes to this broker's partitions: roles change immediately, and disk work follows.
//!
//! Before [`ReplicaManager::apply_metadata`] returns, hosted partitions have their new roles and unassigned partitions are
//! removed. Background tasks open logs and rename directories, and a later change waits for a task only if both concern the
//! same partition. A partition's name is marked as busy during its disk work, and afterwards the newest metadata determines
//! the next step. A partition in the table therefore always has its newest role and never coexists with the directory of an
//! earlier topic of the same name.
//!
//! Metadata from before this broker's own registration is ignored. That metadata can be older than the data on the disks,
//! for example while the metadata log is fetched again, and acting on it would delete or truncate live logs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use klamm_config::NodeConfig;
use klamm_io::{TaskKind, time, watch};
use klamm_metadata::{MetadataDelta, MetadataImage, PartitionRegistration, ResourceType};
use klamm_mirror::StoredState;
use klamm_types::{TopicPartition, Uuid};

use super::ReplicaManager;
use crate::context::TopicSettings;
use crate::directories::directory_removal::DeletionReason;
use crate::directories::opening::{OpenError, OpenPlan, Opening, Outcome};
use crate::metadata::log_settings::mirror_state;
use crate::metadata::metadata_state::{DirectoryAssignment, DiskJob, MetadataProgress};
use crate::metadata::removed_replica::RemovedReplica;
use crate::partition::{Partition, resignation};

/// Pending disk work.
#[derive(Debug, Default)]
struct DiskWork {
    /// Logs of partitions that are no longer assigned to this broker.
    removed_logs: Vec<RemovedReplica>,
    openings: Vec<Opening>,
    /// Whether this work retries a failed attempt and must therefore start with a backoff.
    is_retry: bool,
    settings_version: u64,
}

impl DiskWork {
    fn is_empty(&self) -> bool {
        self.removed_logs.is_empty() && self.openings.is_empty()
    }
}

impl ReplicaManager {
    /// Finishes the commits of the partitions that `delta` gives to another leader. Call it directly before [`Self::apply_metadata`].
    pub async fn finish_commits(&self, delta: &MetadataDelta) {
        let changes = delta.changed_partitions();
        let lost = changes.filter(|change| change.after.is_some_and(|after| after.leader != self.context.node_id));
        let partitions = lost.filter_map(|change| self.table.identified(change.topic.id, change.partition));
        let partitions = partitions.collect();
        resignation::resign(partitions).await;
    }

    /// Applies a metadata change. Calls must be sequential and in order. On return, every partition in the table has
    /// the role that `image` specifies. New partitions are delivered later by [`Self::new_partitions`].
    ///
    /// Returns the directory assignments to report to the controller.
    pub fn apply_metadata(self: &Arc<Self>, delta: &MetadataDelta, image: &MetadataImage) -> Vec<DirectoryAssignment> {
        let mut progress = self.metadata.lock();
        progress.image = image.clone();
        let awaited_registration = self.cluster.awaits_registration();
        let has_lost_broker = self.cluster.apply_metadata(delta, &image.cluster);
        let whole_image;
        let delta = if progress.is_registered {
            delta
        } else if self.cluster.awaits_registration() {
            return Vec::new();
        } else {
            progress.is_registered = true;
            whole_image = MetadataDelta::from_snapshot(MetadataImage::default(), image.clone());
            &whole_image
        };
        let removed_logs = self.remove_unassigned(delta, &mut progress);
        // Reconfigure first: a leader that is alone in the ISR must not commit under an outdated `min.insync.replicas`.
        self.reconfigure(delta, image, &mut progress);
        if awaited_registration && !self.cluster.awaits_registration() {
            self.assume_leaderships(&mut progress);
        }
        let mut new_partitions = Vec::new();
        for change in delta.changed_partitions() {
            let Some(registration) = change
                .after
                .filter(|after| after.replicas.contains(&self.context.node_id))
            else {
                continue;
            };
            match self.table.identified(change.topic.id, change.partition) {
                Some(partition) => self.assume_role(&partition, registration),
                None => new_partitions.push(TopicPartition {
                    topic: change.topic.name.clone(),
                    partition: change.partition,
                }),
            }
        }
        let openings = self.plan_openings(new_partitions, &mut progress, &BTreeSet::new());
        let settings_version = progress.settings_version;
        let work = DiskWork {
            removed_logs,
            openings,
            is_retry: false,
            settings_version,
        };
        self.readiness.update(&progress);
        drop(progress);
        self.start_disk_work(work);
        if has_lost_broker {
            self.isr.review_isrs_soon();
        }
        self.assignments.reassigned(delta, image)
    }

    /// Applies the partition's role and starts fetching for a follower. No partition becomes a leader before this
    /// incarnation is registered.
    fn assume_role(&self, partition: &Arc<Partition>, registration: &PartitionRegistration) {
        if registration.leader == self.context.node_id && self.cluster.awaits_registration() {
            return;
        }
        let former_leader = partition.followed();
        // Notify the fetcher only if the leader or leader epoch changed, because a notification interrupts the fetch in
        // flight.
        if partition.assume_role(registration, self.context.io.clock.monotonic()) {
            self.fetchers.fetch(partition);
        }
        if let Some(former_leader) = former_leader.filter(|former_leader| partition.followed() != Some(*former_leader))
        {
            self.fetcher_table.remove_partition(partition, former_leader);
        }
    }

    fn assume_first_role(&self, partition: &Arc<Partition>, registration: &PartitionRegistration) {
        // Track the partition first, because a follower that truncates must be included in the next checkpoint.
        partition.start_tracking(&self.context.work);
        self.assume_role(partition, registration);
    }

    /// Assumes leadership of the assigned partitions once this incarnation is registered. Older controllers change no
    /// partition when a broker returns, so these partitions may be absent from the delta.
    fn assume_leaderships(&self, progress: &mut MetadataProgress) {
        for partition in self.table.all() {
            let topics = &progress.image.topics;
            let registration = topics.partition(partition.topic_id(), partition.name().partition);
            let Some(registration) = registration.filter(|now| now.leader == self.context.node_id) else {
                continue;
            };
            let was_leader = partition.is_leader();
            self.assume_role(&partition, registration);
            if !was_leader && partition.is_leader() {
                // Report the partition as new, so that coordinators load it as if it had just been opened.
                progress.new.push(partition);
            }
        }
        self.metadata.notify_new();
    }

    /// Removes deleted and reassigned partitions from the table and ends their roles.
    fn remove_unassigned(&self, delta: &MetadataDelta, progress: &mut MetadataProgress) -> Vec<RemovedReplica> {
        let mut removed_logs = Vec::new();
        let mut change = self.table.change();
        for topic in delta.deleted_topics() {
            removed_logs.extend(change.remove_topic(topic.id));
        }
        for changed in delta.changed_partitions() {
            let stays = changed
                .after
                .is_none_or(|after| after.replicas.contains(&self.context.node_id));
            if !stays {
                removed_logs.extend(change.remove(changed.topic.id, changed.partition));
            }
        }
        if removed_logs.is_empty() {
            return Vec::new();
        }
        change.publish();
        self.past_traffic.lock().add(&removed_logs, &progress.image);
        let resign = |partition: Arc<Partition>| {
            progress.busy.insert(partition.name().clone(), DiskJob::Remove);
            let leader = partition.followed();
            let removed = self.resign(&partition, &progress.image);
            if let Some(leader) = leader {
                self.fetcher_table.remove_partition(&partition, leader);
            }
            removed
        };
        removed_logs.into_iter().map(resign).collect()
    }

    fn resign(&self, partition: &Arc<Partition>, image: &MetadataImage) -> RemovedReplica {
        let replica = (partition.topic_id(), partition.name().partition);
        let reason = DeletionReason::of_former_replica(image, replica, self.context.node_id);
        RemovedReplica::new(partition, self.move_table.end(partition), reason)
    }

    /// Plans to open those partitions in `names` that are assigned to this broker and have no disk work in progress.
    fn plan_openings(
        &self,
        names: Vec<TopicPartition>,
        progress: &mut MetadataProgress,
        full_directories: &BTreeSet<Uuid>,
    ) -> Vec<Opening> {
        let image = progress.image.clone();
        let mut openings = OpenPlan::new(
            &self.opener,
            &image,
            full_directories,
            progress.busy.len() + names.len(),
        );
        for name in names {
            if progress.busy.contains_key(&name) {
                continue;
            }
            let Some((topic_id, registration)) = progress.assigned_partition(&name, self.context.node_id) else {
                continue;
            };
            let opening = progress.busy.values().filter_map(|job| match job {
                DiskJob::Open(directory) | DiskJob::Retry(directory) => Some(directory),
                DiskJob::Remove | DiskJob::StrayCheck => None,
            });
            match openings.add(name.clone(), topic_id, registration, opening) {
                Some(directory) => drop(progress.busy.insert(name, DiskJob::Open(directory))),
                None => self.report_unopened(&name, progress),
            }
        }
        openings.into_list()
    }

    fn report_unopened(&self, name: &TopicPartition, progress: &mut MetadataProgress) {
        let assignment = self.failures.report_unavailable(&progress.image, name);
        progress.add_assignments(assignment);
        self.metadata.notify_new();
    }

    /// Starts removals and openings in parallel, because they may be on different disks.
    fn start_disk_work(self: &Arc<Self>, work: DiskWork) {
        let removal = DiskWork {
            removed_logs: work.removed_logs,
            openings: Vec::new(),
            ..work
        };
        let opening = DiskWork {
            removed_logs: Vec::new(),
            ..work
        };
        self.spawn_disk_work(removal);
        self.spawn_disk_work(opening);
    }

    /// Spawns a task for `work`. The caller must not hold the metadata lock, because a runtime that is shutting down drops
    /// the task immediately, and dropping the task takes that lock.
    fn spawn_disk_work(self: &Arc<Self>, work: DiskWork) {
        if work.is_empty() {
            return;
        }
        let guard = self.metadata.register_task();
        let manager = self.clone();
        self.context.io.tasks.spawn(TaskKind::LogRecovery, async move {
            let _guard = guard;
            let mut work = work;
            while !work.is_empty() {
                work = manager.run_disk_work(work).await;
                if work.is_retry && manager.context.io.tasks.is_cancelled() {
                    // Stop retrying at shutdown, because disk space may never become available. The next start opens these
                    // logs.
                    work.openings.clear();
                }
            }
        });
    }

    /// Performs the disk work and returns any follow-up work, because the metadata may have changed in the meantime.
    async fn run_disk_work(&self, work: DiskWork) -> DiskWork {
        let names = work.removed_logs.iter().map(|removed| removed.name().clone()).collect();
        RemovedReplica::delete_logs(work.removed_logs, &self.maintenance.deleter, &self.context.io).await;
        if work.is_retry {
            time::sleep(RETRY_BACKOFF).await;
        }
        let outcomes = self.opener.open(work.openings).await;
        self.finish_disk_work(names, outcomes, work.settings_version)
    }

    /// Marks these partitions as no longer busy and opens those that are assigned to this broker.
    pub(super) fn release_partitions(self: &Arc<Self>, free: Vec<TopicPartition>) {
        let work = self.finish_disk_work(free, Vec::new(), 0);
        self.start_disk_work(work);
    }

    /// Applies the results of disk work: opened logs get their newest role and are published together.
    fn finish_disk_work(
        &self,
        mut free: Vec<TopicPartition>,
        outcomes: Vec<Outcome>,
        settings_version: u64,
    ) -> DiskWork {
        let mut progress = self.metadata.lock();
        let mut opened = Vec::new();
        let mut removed_logs = Vec::new();
        let mut postponed = Vec::new();
        let mut full_directories = BTreeSet::new();
        for outcome in outcomes {
            let name = outcome.name;
            let assigned = progress
                .assigned_partition(&name, self.context.node_id)
                .filter(|(id, _)| *id == outcome.topic_id);
            match (outcome.opened, assigned) {
                (Ok(partition), Some(_)) if self.was_created_in_failed_directory(&partition) => free.push(name),
                (Ok(partition), Some((_, registration))) => {
                    self.assume_first_role(&partition, registration);
                    progress.busy.remove(&name);
                    opened.push(partition);
                }
                // The partition was removed while its log was being opened. A recreated topic must not inherit its offsets.
                (Ok(partition), None) => {
                    if let Some(directory) = self.directories.get(partition.directory_id()) {
                        directory.clear_startup_state(&name);
                    }
                    removed_logs.push(self.resign(&partition, &progress.image));
                }
                (Err(OpenError::Failed), Some(_)) => {
                    progress.busy.remove(&name);
                    self.report_unopened(&name, &mut progress);
                }
                (Err(OpenError::UnfinishedMove), Some(_)) => {
                    progress.busy.remove(&name);
                }
                (Err(OpenError::Blocked), Some(_)) if !progress.is_complete => {
                    progress.busy.remove(&name);
                }
                (Err(error), _) => {
                    if let OpenError::DiskFull(directory) = error {
                        full_directories.insert(directory);
                    }
                    if let OpenError::DiskFull(_) | OpenError::Postponed = error {
                        postponed.push(name.clone());
                    }
                    free.push(name);
                }
            }
        }
        if settings_version != progress.settings_version {
            self.configure_all(&opened, &progress.image);
        }
        self.publish(&opened);
        if !opened.is_empty() {
            progress.new.append(&mut opened);
            self.metadata.notify_new();
        }
        for name in &free {
            progress.busy.remove(name);
        }
        free.retain(|name| self.table.named(&name.topic, name.partition).is_none());
        let openings = self.plan_openings(free, &mut progress, &full_directories);
        progress.mark_retries(&postponed);
        self.readiness.update(&progress);
        DiskWork {
            removed_logs,
            openings,
            is_retry: !postponed.is_empty(),
            settings_version: progress.settings_version,
        }
    }

    /// Returns whether the log was created in a log directory that has since failed. Such a log has no records yet, so it
    /// can be recreated in another directory. If it were not recreated, the replica would be offline without the controller
    /// knowing.
    fn was_created_in_failed_directory(&self, partition: &Partition) -> bool {
        let directory = self.directories.get(partition.directory_id());
        directory.is_some_and(|directory| !directory.is_online() && !directory.has(partition.name()))
    }

    fn publish(&self, opened: &[Arc<Partition>]) {
        if opened.is_empty() {
            return;
        }
        let mut change = self.table.change();
        opened.iter().for_each(|partition| change.insert(partition.clone()));
        change.publish();
        self.notify_mirrors(opened.iter().map(|partition| partition.topic_id()));
        for partition in opened {
            // Queue a flush, because the records that recovery read after a crash may not be durable yet.
            partition.queue_flush_if_needed();
            let Some(directory) = self.directories.get(partition.directory_id()) else {
                continue;
            };
            // From now on, the partition's checkpoint entries come from the open log instead of the startup state.
            directory.clear_startup_state(partition.name());
            if !directory.is_online() {
                // The directory failed before this partition was in the table.
                partition.go_offline();
                self.failures.stop_fetching(partition);
            }
        }
    }

    /// Applies the configuration changes in `delta` to open logs. Logs that are being opened receive them afterwards.
    fn reconfigure(&self, delta: &MetadataDelta, image: &MetadataImage, progress: &mut MetadataProgress) {
        self.throttles.apply_metadata(delta, image, self.context.node_id);
        let topics = delta
            .changed_configs()
            .filter(|resource| resource.kind == ResourceType::Topic);
        let topics = topics.map(|resource| image.topics.get_by_name(&resource.name));
        let mirrored = self.update_mirrors(delta, progress);
        for topic in topics.chain(mirrored.into_iter().map(|id| image.topics.get(id))) {
            progress.settings_version += 1;
            let Some(topic) = topic else { continue };
            let hosted = topic
                .partitions
                .keys()
                .filter_map(|id| self.table.identified(topic.id, *id));
            let hosted: Vec<Arc<Partition>> = hosted.collect();
            self.configure_all(&hosted, image);
        }
    }

    /// Returns a watch on the mirror state. It also signals every change to a partition of a mirrored topic.
    pub fn watch_mirrors(&self) -> watch::Receiver<Arc<StoredState>> {
        self.context.mirrors.subscribe()
    }

    /// Returns the metadata that the partitions reflect.
    pub fn applied_image(&self) -> MetadataImage {
        self.metadata.lock().image.clone()
    }

    /// Reads the mirror state if it may have changed, and returns the IDs of the topics whose state differs.
    fn update_mirrors(&self, delta: &MetadataDelta, progress: &mut MetadataProgress) -> BTreeSet<Uuid> {
        self.notify_mirrors(delta.changed_partitions().map(|change| change.topic.id));
        self.notify_mirrors(delta.deleted_topics().map(|topic| topic.id));
        if !progress.mirrors.update(&progress.image) {
            return BTreeSet::new();
        }
        let next = progress.mirrors.state();
        let previous = self.context.mirrors.send_replace(next.clone());
        let topics = previous.topic_ids().chain(next.topic_ids());
        topics
            .filter(|id| mirror_state(&previous, *id) != mirror_state(next, *id))
            .collect()
    }

    fn notify_mirrors(&self, mut changed_topics: impl Iterator<Item = Uuid>) {
        let mirrors = self.context.mirrors.borrow().clone();
        if !mirrors.is_empty() && changed_topics.any(|id| mirror_state(&mirrors, id).is_some()) {
            self.context.mirrors.send_modify(|_| {});
        }
    }

    /// Replaces the node configuration, including dynamic values, and applies it to all logs.
    pub fn set_node_config(&self, config: Arc<NodeConfig>, image: &MetadataImage) {
        let mut progress = self.metadata.lock();
        progress.settings_version += 1;
        self.context.store_config(config);
        self.maintenance.cleaner.reconfigure();
        // The new configuration may have enlarged the disk pool.
        self.maintenance.flusher.limit_syncs(self.directories.all());
        self.configure_all(&self.table.all(), image);
    }

    /// Applies the current configuration to `partitions`, which must be grouped by topic.
    fn configure_all(&self, partitions: &[Arc<Partition>], image: &MetadataImage) {
        for topic_partitions in partitions.chunk_by(|a, b| a.topic_id() == b.topic_id()) {
            let settings = self.context.settings(&topic_partitions[0].name().topic, image);
            for partition in topic_partitions {
                self.configure(partition, settings.clone());
            }
        }
    }

    fn configure(&self, partition: &Partition, (log_config, config): TopicSettings) {
        partition.configure(log_config.clone(), config);
        if let Some(copy) = self.move_table.copy_of(partition) {
            copy.configure(log_config, config);
        }
    }
}

/// The backoff before reopening logs that lacked a file descriptor or disk space.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
