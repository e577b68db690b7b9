//! Replicas that move to another log directory of this broker (KIP-113, KIP-858): a copy is filled beside the replica, as a
//! follower fills its log, and takes its place once it has everything.
//!
//! ```text
//! <old>/orders-0        ─ copied to ─►  <new>/orders-0.<id>-future
//!                                       caught up: flushed, and the controller is told of the new directory
//!                                       the metadata has it, and nothing is missing:
//! <old>/orders-0.<id>-delete            <new>/orders-0
//! ```
//! The controller is told first: should the new directory fail just after the exchange, the replica is known to be gone with
//! it. A kill at any point leaves the replica in one of both places, and the next start goes on with the move.

mod copying;
mod resuming;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use klamm_config::{NodeConfig, keys};
use klamm_io::Seldom;
use klamm_log::{DirKind, LogError, OpenState, PartitionLog, marked_dir_name};
use klamm_types::{PartitionId, TopicPartition, Uuid};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use self::source::MoveSource;
use crate::directory::Directory;
use crate::partition::Partition;
use crate::replica_manager::ReplicaManager;
use crate::waiting::Wake;

#[derive(Debug)]
pub(crate) struct Moves {
    /// At most one for each replica of this broker.
    running: Mutex<BTreeMap<(Uuid, PartitionId), Arc<Move>>>,
    /// Those among them whose tasks are still to start.
    new: Mutex<Vec<Arc<Move>>>,
    has_new: Notify,
    /// Where partitions are to lie that this broker is to hold soon. At most one entry for each partition of the metadata.
    wanted: Mutex<BTreeMap<TopicPartition, Uuid>>,
    /// Held while a move is set up, so that no replica gets two.
    one_at_a_time: Mutex<()>,
    /// `num.replica.alter.log.dirs.threads`: as many copy at once.
    turns: Semaphore,
}

/// One replica on its way.
#[derive(Debug)]
struct Move {
    replica: Arc<Partition>,
    /// What is to take its place.
    copy: Arc<Partition>,
    /// The log whose place the copy has taken, until it has another name.
    replaced: Mutex<Option<PartitionLog>>,
    /// Whether it has had everything once; the controller knows of the new directory since then.
    was_caught_up: AtomicBool,
    /// The controller of that.
    telling: Seldom,
    wake: Wake,
}

/// A copy as DescribeLogDirs shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovingReplica {
    pub name: TopicPartition,
    /// Id of the log directory that it goes to.
    pub directory: Uuid,
    pub size_bytes: u64,
    /// Offsets that it lacks of the replica.
    pub lag: i64,
}

/// Why a replica does not move.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error("the topic's name leaves no room for that of a future log's directory")]
    NameTooLong,
    #[error("{0} is not among log.dirs")]
    UnknownDirectory(String),
    #[error("{0} is cordoned")]
    Cordoned(String),
    /// The replica's, the one that it is to go to, or another, in which an earlier copy may lie.
    #[error("a log directory is offline")]
    Offline,
    /// If this broker is to hold the partition soon, it will lie where it was to be moved.
    #[error("this broker holds no replica of the partition")]
    NoReplica,
    #[error(transparent)]
    Log(#[from] LogError),
}

impl Moves {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        let threads = config.get(keys::NUM_REPLICA_ALTER_LOG_DIRS_THREADS);
        let threads = threads.and_then(|threads| usize::try_from(threads).ok());
        Self {
            running: Mutex::default(),
            new: Mutex::default(),
            has_new: Notify::new(),
            wanted: Mutex::default(),
            one_at_a_time: Mutex::default(),
            turns: Semaphore::new(threads.unwrap_or(config.log_dirs().len()).max(1)),
        }
    }

    fn start(&self, replica: Arc<Partition>, copy: Arc<Partition>) {
        let key = key(&replica);
        let moving = Arc::new(Move {
            replica,
            copy,
            replaced: Mutex::default(),
            was_caught_up: AtomicBool::new(false),
            telling: Seldom::new(),
            wake: Wake::new(),
        });
        self.running.lock().insert(key, moving.clone());
        self.new.lock().push(moving);
        self.has_new.notify_one();
    }

    /// Ends the replica's move, if there is one, and gives the logs that it leaves.
    pub(crate) fn end_with_logs(&self, replica: &Partition) -> Vec<PartitionLog> {
        let ended = self.end(replica);
        ended.map(|ended| ended.take_logs()).unwrap_or_default()
    }

    /// Takes the replica's move out, if there is one.
    fn end(&self, replica: &Partition) -> Option<Arc<Move>> {
        let ended = self.running.lock().remove(&key(replica))?;
        ended.wake.wake();
        Some(ended)
    }

    /// Takes out this very move. The replica may have another one by now.
    fn end_this(&self, moving: &Move) {
        let (mut running, key) = (self.running.lock(), key(&moving.replica));
        if running.get(&key).is_some_and(|known| std::ptr::eq(&**known, moving)) {
            running.remove(&key);
        }
    }

    fn of(&self, replica: &Partition) -> Option<Arc<Move>> {
        self.running.lock().get(&key(replica)).cloned()
    }

    /// What is to take the replica's place, if it is moved.
    pub(crate) fn copy_of(&self, replica: &Partition) -> Option<Arc<Partition>> {
        self.of(replica).map(|moving| moving.copy.clone())
    }

    /// Where the controller is to believe that a replica lies: in its new place as soon as the copy has had everything.
    pub(crate) fn told_directory(&self, replica: &Partition) -> Uuid {
        let moving = self
            .of(replica)
            .filter(|moving| moving.was_caught_up.load(Ordering::Relaxed));
        moving.map_or_else(|| replica.directory_id(), |moving| moving.copy.directory_id())
    }

    pub(crate) fn copies(&self) -> Vec<Arc<Partition>> {
        self.running.lock().values().map(|moving| moving.copy.clone()).collect()
    }

    /// The log directory in which an administrator wants a partition that is new here. It is asked for once.
    pub(crate) fn take_wanted(&self, name: &TopicPartition) -> Option<Uuid> {
        self.wanted.lock().remove(name)
    }
}

impl Move {
    /// The copy, or the log whose place it has just taken.
    fn take_logs(&self) -> Vec<PartitionLog> {
        // First: an exchange that is under way keeps it until it is done.
        let copy = self.copy.resign();
        let replaced = self.replaced.lock().take();
        copy.into_iter().chain(replaced).collect()
    }
}

fn key(replica: &Partition) -> (Uuid, PartitionId) {
    (replica.topic_id(), replica.name().partition)
}

impl ReplicaManager {
    /// Begins to move a replica of this broker to the log directory at `path`, as it stands in DescribeLogDirs; nothing happens
    /// if it lies or goes there. Blocks on the disk.
    pub fn move_replica(&self, name: &TopicPartition, path: &str) -> Result<(), MoveError> {
        if marked_dir_name(name, DirKind::Future, Uuid::ZERO).len() > FILE_NAME_LENGTH_MAX {
            return Err(MoveError::NameTooLong);
        }
        let directory = self.directory_at(path)?;
        let _one_at_a_time = self.moves.one_at_a_time.lock();
        let Some(replica) = self.named(&name.topic, name.partition) else {
            if self.following.lock().knows(name) {
                self.moves.wanted.lock().insert(name.clone(), directory.id());
            }
            return Err(MoveError::NoReplica);
        };
        if !replica.is_online() {
            return Err(MoveError::Offline);
        }
        if let Some(moving) = self.moves.of(&replica) {
            if moving.copy.directory_id() == directory.id() {
                return Ok(());
            }
            self.give_up(&moving);
            self.delete_logs(moving.take_logs());
        }
        if replica.directory_id() == directory.id() {
            return Ok(());
        }
        if self.has_offline_directories() {
            return Err(MoveError::Offline);
        }
        if self
            .io
            .disk
            .exists(&directory.log_dir().partition_dir(name))
            .is_ok_and(|exists| exists)
        {
            // An old copy, or it would be the replica.
            self.set_aside(directory, name);
        }
        Ok(self.begin_move(replica, directory)?)
    }

    /// Has a new copy filled.
    fn begin_move(&self, replica: Arc<Partition>, directory: &Directory) -> Result<(), LogError> {
        let state = OpenState {
            topic_id: Some(replica.topic_id()),
            ..OpenState::default()
        };
        let copy = self.open_copy(&replica, directory, &self.future_path(&replica, directory), state)?;
        self.moves.start(replica, copy);
        Ok(())
    }

    /// A new name in `directory` for a copy of the replica.
    fn future_path(&self, replica: &Partition, directory: &Directory) -> PathBuf {
        let source = MoveSource::of_directory(replica.directory_id());
        let name = source.future_name(replica.name(), self.io.random.next_u64());
        directory.log_dir().path().join(name)
    }

    /// The copies on their way to other log directories.
    pub fn moving_replicas(&self) -> Vec<MovingReplica> {
        let running: Vec<Arc<Move>> = self.moves.running.lock().values().cloned().collect();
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
        let is_asked = |own: &Path| self.io.disk.absolute(own) == Path::new(path);
        let mut usable = self.directories().iter();
        let Some(directory) = usable.find(|directory| is_asked(directory.log_dir().path())) else {
            let is_known = self.unusable_directories().iter().any(|own| is_asked(own));
            return Err(match is_known {
                true => MoveError::Offline,
                false => MoveError::UnknownDirectory(path.to_owned()),
            });
        };
        if !directory.is_online() {
            return Err(MoveError::Offline);
        }
        match self.cordoned_directories().contains(&directory.id()) {
            true => Err(MoveError::Cordoned(path.to_owned())),
            false => Ok(directory),
        }
    }

    /// Those that get no new partitions (KIP-1066).
    pub(crate) fn cordoned_directories(&self) -> BTreeSet<Uuid> {
        let absolute = |path: &Path| self.io.disk.absolute(path);
        let cordoned: Vec<_> = self
            .config()
            .cordoned_log_dirs()
            .iter()
            .map(|own| absolute(Path::new(own)))
            .collect();
        let directories = self.directories().iter();
        let is_cordoned = |directory: &&Arc<Directory>| cordoned.contains(&absolute(directory.log_dir().path()));
        directories
            .filter(is_cordoned)
            .map(|directory| directory.id())
            .collect()
    }

    fn open_copy(
        &self,
        replica: &Partition,
        directory: &Directory,
        path: &Path,
        state: OpenState,
    ) -> Result<Arc<Partition>, LogError> {
        let image = self.following.lock().image().clone();
        let (config, _) = self.settings(&replica.name().topic, &image);
        directory.begin()?;
        let log = PartitionLog::open(self.log_env(), path, config, state)?;
        Ok(Arc::new(
            replica.copy_into(log, (directory.id(), directory.room().clone())),
        ))
    }

    /// Takes a move out that does not come to its end. The replica stays where it is.
    fn give_up(&self, moving: &Move) {
        self.moves.end(&moving.replica);
        if moving.was_caught_up.load(Ordering::Relaxed) {
            self.tell_relocated(&moving.replica, moving.replica.directory_id());
        }
    }
}

const FILE_NAME_LENGTH_MAX: usize = 255;
