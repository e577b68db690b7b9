//! Measures the stray directories, and deletes those whose records the partition's replicas are proven to have.
//!
//! A full ISR alone is no proof: after an unclean election, or with metadata from a backup, the stray may have the only copy
//! of some records. Equal leader epochs and offsets are no proof either, because a restored backup reuses them. Every replica must
//! return the stray's last batch, and intact batches for all its earlier offsets, because its copy may be corrupt or have a gap.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use klamm_client::{Connection, fetch_partition, fetch_topic, fetched_bytes, fetched_partition};
use klamm_io::{Disk, TaskKind, Tasks, time};
use klamm_log::{DirName, GapScanner, LogTail, RemovedBatchReview, partition_metadata};
use klamm_metadata::PartitionRegistration;
use klamm_protocol::messages::fetch_request::{FetchPartition, FetchRequest};
use klamm_protocol::messages::fetch_response::PartitionData;
use klamm_records::{BatchHeader, Batches};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset, TopicPartition, Uuid};
use parking_lot::Mutex;

use super::LogDeleter;
use crate::context::BrokerContext;
use crate::directories::directory_removal::DeletionReason;
use crate::directories::log_directories::LogDirectories;
use crate::metadata::cluster::ClusterView;
use crate::metadata::metadata_state::MetadataState;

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

#[derive(Clone, Debug)]
struct Stray {
    bytes: u64,
    /// The topic ID and the end of the log, or `None` if the stray must be kept because they are unreadable or a replica
    /// lacks some of its records.
    log: Option<(Uuid, LogTail)>,
    /// The offset below which each replica has served the stray's offsets.
    verified_to: BTreeMap<NodeId, Offset>,
}

/// Reads the committed records of one partition from one replica.
struct ReplicaLog<'a> {
    context: &'a Arc<BrokerContext>,
    connection: Connection,
    name: &'a TopicPartition,
    topic_id: Uuid,
    leader_epoch: LeaderEpoch,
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
            if let Some((topic_id, tail)) = stray.log {
                self.delete_if_replicated(path, topic_id, tail).await;
            }
        }
    }

    /// Returns `None` if the check must be repeated later.
    async fn delete_if_replicated(self: &Arc<Self>, path: PathBuf, topic_id: Uuid, tail: LogTail) -> Option<()> {
        let name = DirName::parse(path.file_name()?.to_str()?)?.topic_partition;
        let registration = self.registration_with_full_isr(&name, topic_id)?;
        for replica in registration.replicas.iter().copied() {
            let Some(batch) = &tail.last_batch else { break };
            let log = ReplicaLog {
                context: &self.context,
                connection: self.cluster.connect(replica, "strays").await.ok()?,
                name: &name,
                topic_id,
                leader_epoch: registration.leader_epoch,
            };
            let verified_to = self.strays.lock().get(&path)?.verified_to.get(&replica).copied();
            let mut verified_to = verified_to.unwrap_or(tail.start);
            let is_replicated = log.has_records(&path, &mut verified_to, batch).await;
            self.strays
                .lock()
                .get_mut(&path)?
                .verified_to
                .insert(replica, verified_to);
            if !is_replicated? {
                tracing::warn!(
                    dir = %path.display(), %replica,
                    "keeping a stray directory, because it may have records that a replica lacks; remove it if they are not needed"
                );
                self.strays.lock().get_mut(&path)?.log = None;
                return Some(());
            }
        }
        let collector = self.clone();
        let reason = DeletionReason::Replicated {
            leader: registration.leader,
            end: tail.last_batch.map_or(tail.end.offset, |batch| batch.next_offset()),
        };
        let delete = move || collector.delete(&path, &name, &reason);
        self.context.io.disk_threads.run(delete).await;
        Some(())
    }

    fn registration_with_full_isr(&self, name: &TopicPartition, topic_id: Uuid) -> Option<PartitionRegistration> {
        let progress = self.metadata.lock();
        let registration = progress.image().topics.partition(topic_id, name.partition)?;
        let is_in_sync = registration.has_leader() && registration.isr.len() == registration.replicas.len();
        (progress.is_complete() && is_in_sync).then(|| PartitionRegistration::clone(registration))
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
        let tail = LogTail::read(disk, path)?;
        let is_comparable = !tail.has_unreadable_bytes && !RemovedBatchReview::has_files(disk, path)?;
        let topic_id = partition_metadata::read(disk, path).ok();
        // The indexes of an active segment are sparse files of 10 MiB each.
        let files = disk
            .list(path)?
            .into_iter()
            .filter(|file| !file.name.ends_with("index"));
        Ok(Self {
            bytes: files.map(|file| file.len).sum(),
            log: topic_id.filter(|_| is_comparable).map(|id| (id, tail)),
            verified_to: BTreeMap::new(),
        })
    }
}

impl ReplicaLog<'_> {
    /// Returns whether the replica serves a batch with the header `last`, which includes the checksum of the records, and
    /// intact batches from `next` to it, with no gap in which `stray` has a batch.
    /// Returns `None` if the check must continue later from the new `next`.
    async fn has_records(&self, stray: &Path, next: &mut Offset, last: &BatchHeader) -> Option<bool> {
        // The first batch of a response is always complete.
        let data = self.fetch(last.last_offset(), 1).await?;
        let is_unavailable = matches!(
            ErrorCode(data.error_code),
            ErrorCode::OFFSET_OUT_OF_RANGE | ErrorCode::TOPIC_AUTHORIZATION_FAILED
        );
        if is_unavailable || batches(&data).next()?.ok()?.header() != last {
            return Some(false);
        }
        *next = Offset(data.log_start_offset).max(*next);
        let mut scanner = GapScanner::new(stray);
        for _ in 0..FETCHES_PER_CHECK_MAX {
            let data = self.fetch(*next, FETCH_BYTES).await?;
            let Some((gaps, end)) = find_gaps(&data, *next..last.next_offset()) else {
                return Some(false);
            };
            if !gaps.is_empty() {
                let context = self.context.clone();
                let scan = move || {
                    let found = scanner.has_batches_in(&*context.io.disk, &gaps);
                    (scanner, found)
                };
                let (advanced, has_batches) = self.context.io.disk_threads.run(scan).await;
                scanner = advanced;
                if has_batches.ok()? {
                    return Some(false);
                }
            }
            if end >= last.next_offset() {
                *next = last.last_offset();
                return Some(true);
            }
            if end == *next {
                break;
            }
            *next = end;
            time::sleep(FETCH_INTERVAL).await;
        }
        None
    }

    async fn fetch(&self, offset: Offset, max_bytes: i32) -> Option<PartitionData> {
        let wanted = FetchPartition {
            current_leader_epoch: self.leader_epoch.0,
            ..fetch_partition(self.name.partition.0, offset.0, max_bytes)
        };
        let request = FetchRequest {
            topics: vec![fetch_topic(&self.name.topic, self.topic_id, vec![wanted])],
            ..FetchRequest::default()
        };
        fetched_partition(self.connection.send(&request).await.ok()?)
    }
}

/// Returns the gaps before the fetched batches in `offsets`, and the end of those batches. Returns `None` if one is corrupt.
fn find_gaps(data: &PartitionData, offsets: Range<Offset>) -> Option<(Vec<Range<Offset>>, Offset)> {
    let mut gaps = Vec::new();
    let mut next = offsets.start;
    for batch in batches(data) {
        let batch = batch.ok()?;
        batch.verify_crc().ok()?;
        if batch.first_offset() > next {
            gaps.push(next..batch.first_offset());
        }
        next = next.max(batch.next_offset());
        if next >= offsets.end {
            break;
        }
    }
    Some((gaps, next))
}

/// Returns the fetched batches. An error response has none.
fn batches(data: &PartitionData) -> Batches<'_> {
    Batches::new(fetched_bytes(data))
}

const INTERVAL: Duration = Duration::from_secs(10);
const FETCH_BYTES: i32 = 1 << 20;
/// Limits the reads from replicas to 20 MiB per second.
const FETCH_INTERVAL: Duration = Duration::from_millis(50);
/// A large stray takes several checks, each of which requires a full ISR.
const FETCHES_PER_CHECK_MAX: usize = 200;
