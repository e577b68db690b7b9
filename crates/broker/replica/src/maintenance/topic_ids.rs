//! Syncs the topic IDs of new partitions in batches, shortly after their creation.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use klamm_io::{Blocking, OpenMode, is_out_of_descriptors};
use klamm_log::PartitionLog;
use klamm_types::Uuid;
use parking_lot::Mutex;

use crate::context::BrokerContext;
use crate::directories::directory::Directory;
use crate::directories::failures::FailureHandler;
use crate::directories::log_directories::LogDirectories;
use crate::partition::{Partition, Work};

/// Makes the `partition.metadata` files of new partitions durable.
#[derive(Debug)]
pub(crate) struct TopicIdSyncer {
    context: Arc<BrokerContext>,
    directories: Arc<LogDirectories>,
    failures: Arc<FailureHandler>,
    /// One lock per log directory. Rounds overlap after a hang, and one must not rewrite a file that another has just synced.
    syncing: BTreeMap<Uuid, Mutex<()>>,
}

impl TopicIdSyncer {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        directories: &Arc<LogDirectories>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            directories: directories.clone(),
            failures: failures.clone(),
            syncing: directories
                .all()
                .iter()
                .map(|directory| (directory.id(), Mutex::default()))
                .collect(),
        })
    }

    /// Makes the topic IDs of new partitions durable. A partition whose sync cannot finish stays queued for the next call.
    pub(crate) fn sync_topic_ids(&self, blocking: Blocking) {
        let partitions = self.context.work.partitions(Work::TopicIdSync);
        for directory in self.directories.all() {
            let own = partitions
                .iter()
                .filter(|partition| partition.disk().directory_id() == directory.id());
            let own: Vec<_> = own.cloned().collect();
            if !own.is_empty()
                && let Some(_syncing) = self.syncing[&directory.id()].try_lock()
                && directory.is_responsive()
            {
                self.sync_directory(blocking, directory, own);
            }
        }
    }

    fn sync_directory(&self, blocking: Blocking, directory: &Directory, partitions: Vec<Arc<Partition>>) {
        let mut written = Vec::new();
        for partition in partitions {
            match partition.with_log(blocking, PartitionLog::start_topic_id_sync) {
                Some(Ok(Some(path))) => written.push((partition, path)),
                Some(Ok(None)) | None => {}
                Some(Err(e)) => self.failures.log_failed(&partition, &e),
            }
        }
        if let Err(e) = self.sync_files(directory, &written) {
            if !is_out_of_descriptors(&e) {
                self.failures
                    .fail_directory(directory.id(), &format!("cannot sync topic ids: {e}"));
            }
            return;
        }
        for (partition, _) in written {
            if let Some(Err(e)) = partition.with_log(blocking, PartitionLog::finish_topic_id_sync) {
                self.failures.log_failed(&partition, &e);
            }
        }
    }

    /// Syncs each file. If there are many files, the whole file system is synced first, which makes the individual syncs
    /// cheap.
    fn sync_files(&self, directory: &Directory, files: &[(Arc<Partition>, PathBuf)]) -> io::Result<()> {
        let health = directory.disk_guard().health();
        if files.len() > INDIVIDUAL_SYNCS_MAX {
            health.track_sync(|| self.context.io.disk.sync_file_system(directory.log_dir().path()))?;
        }
        files.iter().try_for_each(|(_, path)| {
            let file = self.context.io.disk.open(path, OpenMode::ReadWrite);
            match file.and_then(|file| health.track_sync(|| file.sync_all())) {
                // An append has renamed the file, or the partition was deleted.
                Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
                result => result,
            }
        })
    }
}

/// If more than this many files need a sync, it is faster to sync the whole file system first.
const INDIVIDUAL_SYNCS_MAX: usize = 64;
