//! Moves replicas between the log directories of this broker (KIP-113, KIP-858). A future log replicates the current log
//! like a follower, and replaces it once it has caught up.
//!
//! ```text
//! <old>/orders-0        ─ copied to ─►  <new>/orders-0.<id>-future
//!                                       caught up: flushed, and the new directory is reported to the controller
//!                                       the metadata has the new directory, and no record is missing:
//! <old>/orders-0.<id>-delete            <new>/orders-0
//! ```
//! The controller is notified first, so that it knows the replica is offline if the new directory fails just after the
//! swap. A crash at any point leaves the replica in one of the two directories, and the next start resumes the move.

mod copying;
mod resuming;
mod source;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use klamm_config::{NodeConfig, keys};
use klamm_io::Blocking;
use klamm_log::{DirKind, LogError, OpenState, PartitionLog, marked_dir_name};
use klamm_types::{TopicPartition, Uuid};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use self::source::MoveSource;
use crate::context::BrokerContext;
use crate::directories::directory::Directory;
use crate::directories::directory_removal::{DeletionReason, StrayReason};
use crate::directories::failures::FailureHandler;
use crate::directories::log_directories::LogDirectories;
use crate::directories::move_table::{Move, MoveTable};
use crate::directories::strays::StrayDirectories;
use crate::fetcher::throttle::Throttles;
use crate::maintenance::{Checkpointer, Cleaner, Flusher, LogDeleter};
use crate::metadata::metadata_state::MetadataState;
use crate::metadata::topic_table::TopicTable;
use crate::partition::Partition;

/// The state that only [`DirectoryMoves`] uses.
#[derive(Debug)]
pub(crate) struct MoveState {
    /// Moves whose tasks have not started yet.
    new: Mutex<Vec<Arc<Move>>>,
    has_new: Notify,
    /// The log directories that administrators requested for partitions that this broker does not host yet. There is at
    /// most one entry per partition in the metadata, plus [`REQUESTED_DIRECTORIES_MAX`] entries for partitions that do not
    /// exist.
    requested: Mutex<BTreeMap<TopicPartition, Uuid>>,
    /// Held while a move is set up, so that no replica gets two concurrent moves.
    serial_lock: Mutex<()>,
    /// Limits concurrent copying to `num.replica.alter.log.dirs.threads`.
    permits: Semaphore,
}

/// Once this many log directory requests are stored, further requests for partitions that do not exist are not stored.
const REQUESTED_DIRECTORIES_MAX: usize = 10_000;

/// A future replica, as DescribeLogDirs reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovingReplica {
    pub name: TopicPartition,
    /// The ID of the destination log directory.
    pub directory: Uuid,
    pub size_bytes: u64,
    /// The offset lag behind the current replica.
    pub lag: i64,
}

/// The reason why a move was rejected.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error("the topic name is too long for the directory name of a future log")]
    NameTooLong,
    #[error("{0} is not among log.dirs")]
    UnknownDirectory(String),
    #[error("{0} is cordoned")]
    Cordoned(String),
    /// The source, the destination, or another directory that may hold an earlier future log is offline.
    #[error("a log directory is offline")]
    Offline,
    /// This broker has no replica of the partition. If the partition is assigned to this broker later, the replica is
    /// created in the requested directory.
    #[error("this broker holds no replica of the partition")]
    NoReplica,
    /// The partition does not exist. If it is created on this broker later, the replica is created in the requested
    /// directory.
    #[error("the partition does not exist")]
    UnknownPartition,
    #[error(transparent)]
    Log(#[from] LogError),
}

impl MoveState {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        let threads = config.get(keys::NUM_REPLICA_ALTER_LOG_DIRS_THREADS);
        let threads = threads.and_then(|threads| usize::try_from(threads).ok());
        Self {
            new: Mutex::default(),
            has_new: Notify::new(),
            requested: Mutex::default(),
            serial_lock: Mutex::default(),
            permits: Semaphore::new(threads.unwrap_or(config.log_dirs().len()).max(1)),
        }
    }
}

/// Starts, runs and resumes the moves of replicas between log directories.
#[derive(Debug)]
pub struct DirectoryMoves {
    pub(crate) context: Arc<BrokerContext>,
    pub(crate) table: Arc<TopicTable>,
    pub(crate) directories: Arc<LogDirectories>,
    pub(crate) metadata: Arc<MetadataState>,
    pub(crate) move_table: Arc<MoveTable>,
    pub(crate) throttles: Arc<Throttles>,
    pub(crate) failures: Arc<FailureHandler>,
    pub(crate) checkpointer: Arc<Checkpointer>,
    pub(crate) flusher: Arc<Flusher>,
    pub(crate) cleaner: Arc<Cleaner>,
    pub(crate) deleter: Arc<LogDeleter>,
    pub(crate) strays: Arc<StrayDirectories>,
    pub(crate) state: MoveState,
}

impl DirectoryMoves {
    /// Registers a move and queues the start of its task.
    fn enqueue_move(&self, replica: Arc<Partition>, copy: Arc<Partition>) {
        let moving = self.move_table.insert(replica, copy);
        self.state.new.lock().push(moving);
        self.state.has_new.notify_one();
    }

    pub(crate) fn requested_count(&self) -> usize {
        self.state.requested.lock().len()
    }

    /// Takes the log directory that an administrator requested for a new partition.
    pub(crate) fn take_requested_directory(&self, name: &TopicPartition) -> Option<Uuid> {
        self.state.requested.lock().remove(name)
    }

    /// Starts moving a replica to the log directory at `path`, which must be spelled as in DescribeLogDirs responses. Does
    /// nothing if the replica is already in that directory or moving to it.
    pub fn move_replica(&self, blocking: Blocking, name: &TopicPartition, path: &str) -> Result<(), MoveError> {
        if marked_dir_name(name, DirKind::Future, Uuid::ZERO).len() > FILE_NAME_LENGTH_MAX {
            return Err(MoveError::NameTooLong);
        }
        let directory = self.directory_at(path)?;
        let _serial_lock = self.state.serial_lock.lock();
        let Some(replica) = self.table.named(&name.topic, name.partition) else {
            let exists = self.metadata.lock().has_partition(name);
            let mut requested = self.state.requested.lock();
            if exists || requested.len() < REQUESTED_DIRECTORIES_MAX || requested.contains_key(name) {
                requested.insert(name.clone(), directory.id());
            }
            return Err(if exists {
                MoveError::NoReplica
            } else {
                MoveError::UnknownPartition
            });
        };
        if !replica.is_online() {
            return Err(MoveError::Offline);
        }
        if let Some(moving) = self.move_table.of(&replica) {
            if moving.copy.directory_id() == directory.id() {
                return Ok(());
            }
            self.cancel_move(&moving);
            let logs = moving.take_logs(blocking).into_iter();
            let current = replica.directory_id();
            let logs = logs.map(|log| (log, DeletionReason::MoveAbandoned { current }));
            self.deleter.delete_logs(logs.collect());
        }
        if replica.directory_id() == directory.id() {
            return Ok(());
        }
        if self.directories.has_offline() {
            return Err(MoveError::Offline);
        }
        if self
            .context
            .io
            .disk
            .exists(&directory.log_dir().partition_dir(name))
            .is_ok_and(|exists| exists)
        {
            // The existing directory must be a stale copy, because the replica resides in another log directory.
            let current = replica.directory_id();
            self.strays
                .rename_to_stray(directory, name, StrayReason::Duplicate { current });
        }
        Ok(self.begin_move(blocking, replica, directory)?)
    }

    /// Creates a future log and starts filling it.
    fn begin_move(&self, blocking: Blocking, replica: Arc<Partition>, directory: &Directory) -> Result<(), LogError> {
        if replica.inspect(|log| log.status().has_dir) == Some(false) {
            // After a crash, the source directory of an interrupted move must exist.
            replica.with_log(blocking, PartitionLog::create_dir).transpose()?;
            self.flusher.flush(blocking, &replica);
        }
        let state = OpenState {
            topic_id: Some(replica.topic_id()),
            ..OpenState::default()
        };
        let copy = self.open_copy(&replica, directory, &self.future_path(&replica, directory), state)?;
        self.enqueue_move(replica, copy);
        Ok(())
    }

    /// Generates a path in `directory` for a new future log.
    fn future_path(&self, replica: &Partition, directory: &Directory) -> PathBuf {
        let source = MoveSource::of_directory(replica.directory_id());
        let name = source.future_name(replica.name(), self.context.io.random.next_u64());
        directory.log_dir().path().join(name)
    }

    /// Returns the future replicas of all moves in progress.
    pub fn moving_replicas(&self) -> Vec<MovingReplica> {
        let running = self.move_table.all();
        let describe = |moving: Arc<Move>| {
            let (size_bytes, _) = moving.copy.size_and_lag()?;
            let lag = moving.replica.log_end_offset()? - moving.copy.log_end_offset()?;
            Some(MovingReplica {
                name: moving.replica.name().clone(),
                directory: moving.copy.directory_id(),
                size_bytes,
                lag: lag.max(0),
            })
        };
        running.into_iter().filter_map(describe).collect()
    }

    fn directory_at(&self, path: &str) -> Result<&Arc<Directory>, MoveError> {
        let is_requested = |own: &Path| self.context.io.disk.absolute(own) == Path::new(path);
        let mut usable = self.directories.all().iter();
        let Some(directory) = usable.find(|directory| is_requested(directory.log_dir().path())) else {
            let is_known = self.directories.unusable().iter().any(|own| is_requested(own));
            return Err(if is_known {
                MoveError::Offline
            } else {
                MoveError::UnknownDirectory(path.to_owned())
            });
        };
        if !directory.is_online() {
            return Err(MoveError::Offline);
        }
        if self.directories.cordoned().contains(&directory.id()) {
            Err(MoveError::Cordoned(path.to_owned()))
        } else {
            Ok(directory)
        }
    }

    fn open_copy(
        &self,
        replica: &Partition,
        directory: &Directory,
        path: &Path,
        state: OpenState,
    ) -> Result<Arc<Partition>, LogError> {
        let image = self.metadata.lock().image().clone();
        let (config, _) = self.context.settings(&replica.name().topic, &image);
        directory.remove_clean_shutdown_marker()?;
        let log = PartitionLog::open(self.context.log_env(), path, config, state)?;
        Ok(Arc::new(replica.copy_into(log, directory.disk_guard().clone())))
    }

    /// Cancels a move. The replica stays in its directory.
    fn cancel_move(&self, moving: &Move) {
        self.move_table.end(&moving.replica);
        if moving.was_caught_up.load(Ordering::Relaxed) {
            self.metadata
                .report_directory(&moving.replica, moving.replica.directory_id());
        }
    }
}

const FILE_NAME_LENGTH_MAX: usize = 255;
