//! Measures the stray directories, and deletes those whose records the partition's replicas are proven to have.
//!
//! A full ISR alone is no proof: after an unclean election, or with metadata from a backup, the stray may have the only copy
//! of some records. The leader must also confirm that its log continues the stray's last leader epoch and offset.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Disk, TaskKind, Tasks, time};
use klamm_log::{DirName, LogEnd, partition_metadata};
use klamm_types::{LeaderEpoch, NodeId, TopicPartition, Uuid};
use parking_lot::Mutex;

use super::LogDeleter;
use crate::cluster::ClusterView;
use crate::context::BrokerContext;
use crate::directory_removal::DeletionReason;
use crate::epoch_query::EpochQuery;
use crate::log_directories::LogDirectories;
use crate::metadata_state::MetadataState;

/// The stray directories of one log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrayUsage {
    pub log_dir: PathBuf,
    pub directories: usize,
    pub bytes: u64,
}

#[derive(Debug)]
pub(crate) struct StrayCollector {
    context: Arc<BrokerContext>,
    directories: Arc<LogDirectories>,
    metadata: Arc<MetadataState>,
    cluster: Arc<ClusterView>,
    deleter: Arc<LogDeleter>,
    /// One entry for each stray directory on the disks.
    strays: Mutex<BTreeMap<PathBuf, Stray>>,
}

#[derive(Clone, Copy, Debug)]
struct Stray {
    bytes: u64,
    /// The topic ID and the end of the log, or `None` if the stray must be kept because they are unreadable or the leader
    /// lacks some of its records.
    log: Option<(Uuid, LogEnd)>,
}

impl StrayCollector {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        directories: &Arc<LogDirectories>,
        metadata: &Arc<MetadataState>,
        cluster: &Arc<ClusterView>,
        deleter: &Arc<LogDeleter>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            directories: directories.clone(),
            metadata: metadata.clone(),
            cluster: cluster.clone(),
            deleter: deleter.clone(),
            strays: Mutex::default(),
        })
    }

    /// Returns the log directories that had strays at the last measurement.
    pub(crate) fn usage(&self) -> Vec<StrayUsage> {
        let strays = self.strays.lock();
        let all = self.directories.all().iter().map(|directory| {
            let log_dir = directory.log_dir().path();
            let own = || strays.iter().filter(|(path, _)| path.parent() == Some(log_dir));
            StrayUsage {
                log_dir: log_dir.to_owned(),
                directories: own().count(),
                bytes: own().map(|(_, stray)| stray.bytes).sum(),
            }
        });
        all.filter(|usage| usage.directories > 0).collect()
    }

    pub(crate) fn start(self: &Arc<Self>, tasks: &Tasks) {
        tasks.spawn(TaskKind::Survey, self.clone().run());
    }

    async fn run(self: Arc<Self>) {
        loop {
            time::sleep(INTERVAL).await;
            self.collect().await;
        }
    }

    /// Measures the new strays, and drops the entries of strays that were removed. Blocks on disk I/O.
    pub(crate) fn measure(&self) {
        let disk = &*self.context.io.disk;
        let mut removed: Vec<PathBuf> = self.strays.lock().keys().cloned().collect();
        removed.retain(|path| disk.exists(path).is_ok_and(|exists| !exists));
        for path in removed {
            self.strays.lock().remove(&path);
        }
        for directory in self.directories.online() {
            for path in directory.take_strays() {
                match Stray::read(disk, &path) {
                    Ok(stray) => {
                        self.strays.lock().insert(path, stray);
                    }
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(_) => directory.add_stray(path),
                }
            }
        }
    }

    async fn collect(self: &Arc<Self>) {
        let collector = self.clone();
        self.context.io.disk_threads.run(move || collector.measure()).await;
        let strays = self.strays.lock().clone();
        for (path, stray) in strays {
            if let Some((topic_id, end)) = stray.log {
                self.delete_if_replicated(path, topic_id, end).await;
            }
        }
    }

    /// Returns `None` if the check must be repeated later.
    async fn delete_if_replicated(self: &Arc<Self>, path: PathBuf, topic_id: Uuid, end: LogEnd) -> Option<()> {
        let name = DirName::parse(path.file_name()?.to_str()?)?.topic_partition;
        let (leader, leader_epoch) = self.leader_with_full_isr(&name, topic_id)?;
        if let Some(epoch) = end.epoch {
            let query = EpochQuery {
                node_id: self.context.node_id,
                name: &name,
                leader_epoch,
            };
            let connection = self.cluster.connect(leader, "strays").await.ok()?;
            let (shared_epoch, shared_end) = query.end_of(epoch, &connection).await?;
            // An empty replica that was elected reports any earlier epoch as ending at its own log start offset.
            if shared_epoch != epoch || shared_end < end.offset {
                tracing::warn!(
                    dir = %path.display(), %leader,
                    "keeping a stray directory, because it may have records that the leader lacks; remove it if they are not needed"
                );
                self.strays.lock().get_mut(&path)?.log = None;
                return Some(());
            }
        }
        let collector = self.clone();
        let reason = DeletionReason::Replicated {
            leader,
            end: end.offset,
        };
        let delete = move || collector.delete(&path, &name, &reason);
        self.context.io.disk_threads.run(delete).await;
        Some(())
    }

    fn leader_with_full_isr(&self, name: &TopicPartition, topic_id: Uuid) -> Option<(NodeId, LeaderEpoch)> {
        let progress = self.metadata.lock();
        let registration = progress.image().topics.partition(topic_id, name.partition)?;
        let is_in_sync = registration.has_leader() && registration.isr.len() == registration.replicas.len();
        (progress.is_complete() && is_in_sync).then_some((registration.leader, registration.leader_epoch))
    }

    fn delete(&self, path: &Path, name: &TopicPartition, reason: &DeletionReason) {
        match self.deleter.delete_unopened(name, path, reason) {
            Ok(()) => {
                self.strays.lock().remove(path);
            }
            Err(error) => tracing::warn!(dir = %path.display(), %error, "cannot delete a stray directory"),
        }
    }
}

impl Stray {
    fn read(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let end = LogEnd::read(disk, path)?;
        Ok(Self {
            bytes: disk.list(path)?.iter().map(|file| file.len).sum(),
            log: partition_metadata::read(disk, path).ok().map(|id| (id, end)),
        })
    }
}

const INTERVAL: Duration = Duration::from_secs(10);
