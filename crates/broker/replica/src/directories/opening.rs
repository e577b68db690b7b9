//! Chooses log directories for partitions assigned to this broker, and opens their logs in parallel.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use klamm_config::keys;
use klamm_io::{Disk, TaskKind, watch};
use klamm_log::{LogError, MissingTopicId, PartitionLog, RecoveryEvent, partition_metadata};
use klamm_metadata::{MetadataImage, PartitionRegistration};
use klamm_types::{LeaderEpoch, NodeId, Offset, TopicPartition, Uuid};
use parking_lot::Mutex;

use crate::context::{BrokerContext, TopicSettings};
use crate::directories::copies::{self, PartitionCopy};
use crate::directories::directory::Directory;
use crate::directories::directory_removal::StrayReason;
use crate::directories::failures::FailureHandler;
use crate::directories::incomplete_logs::IncompleteLogs;
use crate::directories::loading::{LoadProgress, LoadingStatus, OpenOutcome};
use crate::directories::log_directories::LogDirectories;
use crate::directories::moves::DirectoryMoves;
use crate::directories::strays::StrayDirectories;
use crate::maintenance::Checkpointer;
use crate::metadata::metadata_state::MetadataState;
use crate::metadata::topic_table::TopicTable;
use crate::partition::{FlushQueue, Partition};

/// Collects the logs to open and chooses a log directory for each.
#[derive(Debug)]
pub(crate) struct OpenPlan<'a> {
    opener: &'a LogOpener,
    image: &'a MetadataImage,
    full_directories: &'a BTreeSet<Uuid>,
    /// The cordoned log directories, computed on first use.
    cordoned: Option<BTreeSet<Uuid>>,
    list: Vec<Opening>,
    settings: BTreeMap<Uuid, TopicSettings>,
    /// The partition count of each log directory, computed on first use.
    partition_counts: Option<BTreeMap<Uuid, usize>>,
    defers_directories: bool,
}

/// A log that is to be opened.
#[derive(Debug)]
pub(crate) struct Opening {
    pub(crate) name: TopicPartition,
    topic_id: Uuid,
    directory: Arc<Directory>,
    /// The directories where the partition was found. Empty unless one of them may hold a stale copy.
    found: Vec<Arc<Directory>>,
    /// The log directory that the metadata names.
    assigned: Option<Uuid>,
    /// The assigned directory, if it holds only a future log of the partition.
    destination: Option<Arc<Directory>>,
    /// The partition's leader epoch, used to detect a stale log. It is set only if opening a stale log would be unsafe,
    /// that is, if the assigned directory is missing and the controller relies on this replica's records.
    expected_epoch: Option<LeaderEpoch>,
    /// Whether the controller may elect this replica as leader on the assumption that it still has its records.
    is_electable: bool,
    /// Whether a missing partition directory is created only with the first record.
    defers_directory: bool,
    settings: TopicSettings,
}

/// The result of opening one log.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) name: TopicPartition,
    pub(crate) topic_id: Uuid,
    pub(crate) opened: Result<Arc<Partition>, OpenError>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenError {
    /// The partition directory of another topic already has this name, and it cannot be renamed until the metadata has
    /// caught up.
    Blocked,
    /// The log could not be opened, and the reason is already logged.
    Failed,
    /// The source of a move between log directories is unknown; the reason was logged. The directory assignment must stay as
    /// it is, because it is the only evidence that the future log is complete.
    UnfinishedMove,
    /// No file descriptor was free, or the disk chosen for a new partition failed. Opening is retried shortly.
    Postponed,
    /// The log directory with this ID is full. Opening is retried shortly, preferably in another directory.
    DiskFull(Uuid),
}

impl<'a> OpenPlan<'a> {
    /// Creates an empty plan. New partitions go to the log directories in `full_directories` only as a last resort.
    /// `unopened_count` is the number of assigned replicas that are not in the topic table yet.
    pub(crate) fn new(
        opener: &'a LogOpener,
        image: &'a MetadataImage,
        full_directories: &'a BTreeSet<Uuid>,
        unopened_count: usize,
    ) -> Self {
        let threshold = opener.context.config().get(keys::KLAMM_LAZY_PARTITION_THRESHOLD);
        Self {
            defers_directories: opener.table.partitions_count() + unopened_count > threshold.unsigned_abs() as usize,
            opener,
            image,
            full_directories,
            cordoned: None,
            list: Vec::new(),
            settings: BTreeMap::new(),
            partition_counts: None,
        }
    }

    /// Adds a partition to the plan and returns its log directory, or `None` if the partition may reside in an offline
    /// directory. `opening` yields the directories of logs that are already being opened.
    pub(crate) fn add<'b>(
        &mut self,
        name: TopicPartition,
        topic_id: Uuid,
        registration: &PartitionRegistration,
        opening: impl Iterator<Item = &'b Uuid>,
    ) -> Option<Uuid> {
        let assigned = registration.directory(self.opener.context.node_id);
        let assigned = assigned.map(|id| self.opener.directories.resolve_alias(id));
        let mut found: Vec<_> = self
            .online()
            .filter(|directory| directory.has(&name))
            .cloned()
            .collect();
        let Some(directory) = self.choose_directory(&name, &found, assigned, opening) else {
            tracing::error!(partition = %name, "cannot open the partition: it may be stored in an offline log directory");
            return None;
        };
        let is_missing = assigned.is_some_and(|id| !id.is_reserved() && self.opener.directories.get(id).is_none());
        let is_electable = is_electable_replica(registration, self.opener.context.node_id);
        let expected_epoch = (is_missing && is_electable).then_some(registration.leader_epoch);
        let destination = self.online().find(|directory| Some(directory.id()) == assigned);
        let destination = destination
            .filter(|directory| directory.has_future(&name) && !directory.has(&name))
            .cloned();
        if found.len() < 2 && expected_epoch.is_none() && destination.is_none() {
            found = Vec::new();
        }
        let settings = self.settings.entry(topic_id);
        let settings = settings.or_insert_with(|| self.opener.context.settings(&name.topic, self.image));
        let directory_id = directory.id();
        self.list.push(Opening {
            name,
            topic_id,
            directory,
            found,
            assigned,
            destination,
            expected_epoch,
            is_electable,
            defers_directory: self.defers_directories,
            settings: settings.clone(),
        });
        Some(directory_id)
    }

    pub(crate) fn into_list(self) -> Vec<Opening> {
        self.list
    }

    fn online(&self) -> impl Iterator<Item = &'a Arc<Directory>> + use<'a> {
        let all = self.opener.directories.all().iter();
        all.filter(|directory| directory.is_online())
    }

    /// Chooses a log directory. In order of preference, this is the directory where the partition was found, the
    /// administrator's choice, the controller's assignment, or the directory with the fewest partitions. The last option
    /// avoids cordoned, slow and full directories. Returns `None` if the partition may reside in a failed directory,
    /// because any other copy would then be stale.
    fn choose_directory<'b>(
        &mut self,
        name: &TopicPartition,
        found: &[Arc<Directory>],
        assigned: Option<Uuid>,
        opening: impl Iterator<Item = &'b Uuid>,
    ) -> Option<Arc<Directory>> {
        let assigned_directory = self.online().find(|directory| Some(directory.id()) == assigned);
        let preferred = self.opener.moves.take_requested_directory(name);
        let preferred = self.online().find(|directory| Some(directory.id()) == preferred);
        let is_open = match assigned {
            None | Some(Uuid::UNASSIGNED_DIRECTORY) => true,
            Some(Uuid::MIGRATING_DIRECTORY) => !found.is_empty(),
            Some(_) => assigned_directory.is_some(),
        };
        if !is_open && self.opener.directories.has_offline() {
            return None;
        }
        if let Some(directory) = found.first().or(preferred).or(assigned_directory) {
            return Some(directory.clone());
        }
        let online = self.online();
        let partition_counts = self.partition_counts.get_or_insert_with(|| {
            let count = |directory: &Arc<Directory>| (directory.id(), directory.disk_guard().replicas_count());
            let mut partition_counts: BTreeMap<_, _> = self.opener.directories.all().iter().map(count).collect();
            for id in opening {
                *partition_counts.entry(*id).or_default() += 1;
            }
            partition_counts
        });
        let cordoned = self.cordoned.get_or_insert_with(|| self.opener.directories.cordoned());
        let emptiest = online.min_by_key(|directory| {
            let is_slow_or_full = directory.is_stalled() || self.full_directories.contains(&directory.id());
            (
                cordoned.contains(&directory.id()),
                is_slow_or_full,
                partition_counts.get(&directory.id()).copied().unwrap_or(0),
            )
        })?;
        *partition_counts.entry(emptiest.id()).or_default() += 1;
        Some(emptiest.clone())
    }
}

/// Opens the logs of the partitions that are assigned to this broker.
#[derive(Debug)]
pub(crate) struct LogOpener {
    pub(crate) context: Arc<BrokerContext>,
    pub(crate) table: Arc<TopicTable>,
    pub(crate) directories: Arc<LogDirectories>,
    pub(crate) metadata: Arc<MetadataState>,
    pub(crate) moves: Arc<DirectoryMoves>,
    pub(crate) strays: Arc<StrayDirectories>,
    pub(crate) incomplete_logs: Arc<IncompleteLogs>,
    pub(crate) flush_queue: Arc<FlushQueue>,
    pub(crate) checkpointer: Arc<Checkpointer>,
    pub(crate) failures: Arc<FailureHandler>,
    pub(crate) loading: Arc<watch::Sender<LoadingStatus>>,
}

impl LogOpener {
    /// Opens logs on all disk threads in parallel, keeping the given order within each chunk.
    pub(crate) async fn open(self: &Arc<Self>, openings: Vec<Opening>) -> Vec<Outcome> {
        let started = self.context.io.clock.monotonic();
        let mut outcomes = Vec::with_capacity(openings.len());
        let openings = self.resolve_duplicates(openings, &mut outcomes).await;
        if openings.is_empty() {
            return outcomes;
        }
        self.warn_about_empty_replacements(&openings);
        let total = openings.len();
        let were_found = openings.iter().any(|opening| opening.directory.has(&opening.name));
        let progress = Arc::new(LoadProgress::new(
            self.context.io.clock.clone(),
            self.loading.clone(),
            openings.iter().map(|opening| opening.directory.log_dir().path()),
        ));
        let opened: Arc<Mutex<Vec<Outcome>>> = Arc::default();
        let mut running = Vec::new();
        let mut openings = openings.into_iter();
        loop {
            let chunk: Vec<Opening> = openings.by_ref().take(LOGS_PER_JOB).collect();
            if chunk.is_empty() {
                break;
            }
            let opener = self.clone();
            let opened = opened.clone();
            let progress = progress.clone();
            running.push(self.context.io.tasks.spawn(TaskKind::LogRecovery, async move {
                let io = opener.context.io.clone();
                for opening in &chunk {
                    opening.directory.disk_guard().wait_out_simulated_hang(&io).await;
                }
                let done = io.disk_threads.run(move || opener.open_chunk(chunk, &progress)).await;
                opened.lock().extend(done);
            }));
        }
        for task in running {
            task.join().await;
        }
        outcomes.append(&mut opened.lock());
        if were_found || total > LOGS_PER_JOB {
            let ms = self.context.io.clock.monotonic().since(started).as_millis();
            let verb = if were_found { "Loaded" } else { "Created" };
            let unclean = if were_found {
                self.unclean_directories()
            } else {
                String::new()
            };
            tracing::info!(target: "kafka.log.LogManager", "{verb} {total} logs in {ms}ms{unclean}");
        }
        outcomes
    }

    /// For each partition that exists in several log directories, decides which copy is the replica.
    async fn resolve_duplicates(self: &Arc<Self>, openings: Vec<Opening>, outcomes: &mut Vec<Outcome>) -> Vec<Opening> {
        if openings
            .iter()
            .all(|opening| opening.found.is_empty() && opening.destination.is_none())
        {
            return openings;
        }
        let opener = self.clone();
        let settle = move || {
            let settled = openings.into_iter().map(|opening| opening.resolve_duplicate(&opener));
            let settled: Vec<_> = settled.collect();
            let are_new = settled.iter().flatten().map(Opening::record_stale_copies);
            if are_new.fold(false, |any, is_new| any | is_new) {
                // Checkpoint the entries of the stale copies before the partition receives new records.
                opener.checkpointer.checkpoint_logs();
            }
            settled
        };
        let settled = self.context.io.disk_threads.run(settle).await;
        let mut openings = Vec::with_capacity(settled.len());
        for opening in settled {
            match opening {
                Ok(opening) => openings.push(opening),
                Err(outcome) => outcomes.push(outcome),
            }
        }
        openings
    }

    /// Warns about partitions that start empty because their log directory left `log.dirs` or its disk was replaced.
    /// Clients see this as data loss.
    fn warn_about_empty_replacements(&self, openings: &[Opening]) {
        let mut by_missing_directory: BTreeMap<Uuid, Vec<&TopicPartition>> = BTreeMap::new();
        for opening in openings.iter().filter(|opening| !opening.directory.has(&opening.name)) {
            let known = |id: &Uuid| id.is_reserved() || self.directories.get(*id).is_some();
            if let Some(id) = opening.assigned.filter(|id| !known(id)) {
                by_missing_directory.entry(id).or_default().push(&opening.name);
            }
        }
        for (id, names) in by_missing_directory {
            let first = names.first().map(ToString::to_string).unwrap_or_default();
            tracing::warn!(target: "kafka.log.LogManager", "Creating {} empty replicas, including {first}, because their log \
                directory {id} is not among log.dirs. If that directory still exists, stop this node and add it back before \
                clients write. Otherwise only the other replicas have the records", names.len());
        }
    }

    fn unclean_directories(&self) -> String {
        let unclean = self
            .directories
            .all()
            .iter()
            .filter(|dir| dir.clean_shutdown().is_none());
        let paths: Vec<String> = unclean.map(|dir| dir.log_dir().path().display().to_string()).collect();
        if paths.is_empty() {
            return String::new();
        }
        format!(" (unclean log dirs = {})", paths.join(", "))
    }

    fn open_chunk(&self, chunk: Vec<Opening>, progress: &LoadProgress) -> Vec<Outcome> {
        let open = |opening: Opening| {
            let opened = self.open_one(&opening, progress);
            opening.into_outcome(opened)
        };
        chunk.into_iter().map(open).collect()
    }

    fn open_one(&self, opening: &Opening, progress: &LoadProgress) -> Result<Arc<Partition>, OpenError> {
        let Opening { name, directory, .. } = opening;
        let started = self.context.io.clock.monotonic();
        let was_found = directory.has(name);
        let mut opened = self.open_log(opening, progress);
        if let Err(LogError::InconsistentTopicId { .. }) = opened {
            if !self.metadata.lock().is_complete() {
                return Err(OpenError::Blocked);
            }
            let expected = opening.topic_id;
            self.strays
                .rename_to_stray(directory, name, StrayReason::OtherTopic { expected });
            opened = self.open_log(opening, progress);
        }
        let parent = directory.log_dir().path();
        // Startup waits for every opening, and a log that is assigned to this directory cannot choose another one.
        let may_wait_for_space = || opening.assigned != Some(directory.id()) || self.metadata.lock().is_complete();
        let mut log = match opened {
            Ok(log) => log,
            // Do not log this error: running out of file descriptors is already logged where it occurs.
            Err(LogError::OutOfDescriptors { .. }) => return Err(OpenError::Postponed),
            Err(e) if e.is_out_of_space() && !was_found && may_wait_for_space() => {
                self.directories.warn_disk_full(&e);
                return Err(OpenError::DiskFull(directory.id()));
            }
            Err(e) => {
                tracing::error!(partition = %name, error = %e, "cannot open the log");
                log_progress(progress.opened(parent, name, &OpenOutcome::Failed));
                if e.is_disk_failure() {
                    self.failures.fail_directory(directory.id(), &e.to_string());
                    if !was_found {
                        return Err(OpenError::Postponed);
                    }
                }
                return Err(OpenError::Failed);
            }
        };
        let end = log.log_end_offset();
        let is_incomplete = self.incomplete_logs.has_lost_records(directory, name, end)
            || self.incomplete_logs.may_have_been_removed(end);
        if is_incomplete && opening.is_electable {
            self.incomplete_logs.add(opening.topic_id, name.partition);
        }
        let found = if was_found {
            OpenOutcome::Found(&log, started)
        } else {
            OpenOutcome::Created
        };
        log_progress(progress.opened(parent, name, &found));
        // After a crash, the checkpointed high watermark may be outside the log's range.
        let known = directory.high_watermark(name);
        log.set_high_watermark(known.max(log.log_start_offset()).min(log.log_end_offset()));
        let config = opening.settings.1;
        let partition = Partition::new(
            name.clone(),
            opening.topic_id,
            self.context.node_id,
            directory.disk_guard().clone(),
            log,
            config,
            self.flush_queue.clone(),
        );
        Ok(Arc::new(partition))
    }

    fn open_log(&self, opening: &Opening, progress: &LoadProgress) -> Result<PartitionLog, LogError> {
        let Opening { name, directory, .. } = opening;
        directory.remove_clean_shutdown_marker()?;
        let path: PathBuf = directory.log_dir().partition_dir(name);
        if !directory.has(name) {
            self.moves
                .adopt_future(directory, name, opening.topic_id, opening.assigned)?;
        }
        let env = self.context.log_env();
        let log_config = opening.settings.0.clone();
        let mut state = directory.state_of(name, opening.topic_id);
        state.defers_directory = opening.defers_directory;
        if !opening.is_electable {
            // Reject records without a topic ID: the topic may have been recreated while this broker was down, and the
            // records can be fetched from the leader again.
            state.missing_topic_id = MissingTopicId::Reject;
        } else if state.recovery_point > Offset::ZERO {
            // `partition.metadata` was synced with the first flush, so a power loss cannot explain its absence.
            state.missing_topic_id = MissingTopicId::Assign;
        }
        PartitionLog::open_with_progress(env, &path, log_config, state, &mut |event| {
            if let RecoveryEvent::Reading(recovery) = event {
                log_progress(progress.recovering(name, recovery));
            }
        })
    }
}

impl Opening {
    fn into_outcome(self, opened: Result<Arc<Partition>, OpenError>) -> Outcome {
        Outcome {
            name: self.name,
            topic_id: self.topic_id,
            opened,
        }
    }

    /// Resolves which directory holds the replica. Returns a failed outcome if that cannot be determined.
    fn resolve_duplicate(mut self, opener: &LogOpener) -> Result<Self, Outcome> {
        let disk = &*opener.context.io.disk;
        if let Some((destination, future)) = self.finished_copy(disk) {
            return match opener
                .moves
                .locate_moving_replica(&self.name, (destination, &future), &self.found)
            {
                Ok(directory) => Ok(Self { directory, ..self }),
                Err(reason) => {
                    tracing::error!(
                        target: "kafka.log.LogManager",
                        "{} stays offline. Its move to {} was interrupted: {reason}", self.name, future.display()
                    );
                    Err(self.into_outcome(Err(OpenError::UnfinishedMove)))
                }
            };
        }
        if self.found.is_empty() {
            return Ok(self);
        }
        let path = |directory: &Arc<Directory>| directory.log_dir().partition_dir(&self.name);
        let read = |directory: &Arc<Directory>| match self.found.len() {
            1 => PartitionCopy::read(disk, directory.id(), &path(directory)),
            _ => PartitionCopy::read_duplicate(disk, directory.id(), &path(directory)),
        };
        let copies: Result<Vec<PartitionCopy>, _> = self.found.iter().map(read).collect();
        if let Ok(copies) = &copies
            && let Some(old) = self.find_old(disk, copies)
        {
            tracing::error!(target: "kafka.log.LogManager", "{} holds a stale copy of {}: the metadata assigns the \
                replica to log directory {}, which is not among log.dirs. Add that directory back to log.dirs. \
                Alternatively, stop the node, either delete {} from the stale copy to use it or delete the whole copy \
                to start with an empty replica, and restart the node",
                path(old).display(), self.name, self.assigned.unwrap_or_default(), partition_metadata::FILE_NAME);
            return Err(self.into_outcome(Err(OpenError::Failed)));
        }
        let chosen = copies.map(|copies| copies::choose(&copies, self.topic_id, self.assigned));
        let directory = match chosen {
            Ok(chosen) => self.found.iter().find(|directory| Some(directory.id()) == chosen),
            Err(error) => {
                tracing::error!(partition = %self.name, %error, "cannot read the partition's directories");
                None
            }
        };
        let Some(directory) = directory.cloned() else {
            let paths: Vec<String> = self
                .found
                .iter()
                .map(|directory| path(directory).display().to_string())
                .collect();
            tracing::error!(target: "kafka.log.LogManager", "Duplicate log directories for {} are found in {}. Each \
                holds records, and the metadata does not identify the newest: stop the broker, move all but one out \
                of log.dirs, and keep them until you have checked the records",
                self.name, paths.join(" and "));
            return Err(self.into_outcome(Err(OpenError::Failed)));
        };
        self.directory = directory;
        Ok(self)
    }

    /// Returns the destination directory and future log of a move that was almost complete.
    fn finished_copy(&self, disk: &dyn Disk) -> Option<(&Arc<Directory>, PathBuf)> {
        let destination = self.destination.as_ref()?;
        Some((destination, destination.find_future(disk, &self.name, self.topic_id)?))
    }

    /// Records the copies in all other directories as stale, so that they are not mistaken for a manually moved log if
    /// the chosen directory goes missing. Returns `true` if any was newly recorded.
    fn record_stale_copies(&self) -> bool {
        let others = self
            .found
            .iter()
            .filter(|directory| directory.id() != self.directory.id());
        others.fold(false, |any, other| other.record_stale_copy(&self.name) | any)
    }

    /// Returns the chosen directory if its log is stale, because the partition continued in a directory that is now
    /// missing.
    fn find_old(&self, disk: &dyn Disk, copies: &[PartitionCopy]) -> Option<&Arc<Directory>> {
        let expected = self.expected_epoch?;
        let chosen = copies::choose(copies, self.topic_id, self.assigned)?;
        let copy = copies.iter().find(|copy| copy.directory == chosen)?;
        let directory = self.found.iter().find(|directory| directory.id() == chosen)?;
        let is_old = copy.was_written
            && copy.topic_id == Some(self.topic_id)
            && directory.has_checkpointed(&self.name)
            && copies::is_behind(disk, &directory.log_dir().partition_dir(&self.name), expected);
        is_old.then_some(directory)
    }
}

/// Returns whether the controller may elect this replica on the assumption that it has its records.
fn is_electable_replica(registration: &PartitionRegistration, node: NodeId) -> bool {
    let PartitionRegistration {
        replicas,
        isr,
        elr,
        last_known_elr,
        ..
    } = registration;
    replicas.len() == 1 || isr.contains(&node) || elr.contains(&node) || last_known_elr.contains(&node)
}

fn log_progress(line: Option<String>) {
    if let Some(line) = line {
        tracing::info!(target: "kafka.log.LogManager", "{line}");
    }
}

/// The number of logs that one disk thread opens before it takes other work.
const LOGS_PER_JOB: usize = 64;
