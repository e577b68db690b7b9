//! Keeps the records that a replica removes although its leader may lack them, since they may be the only copy (decision 41).
//!
//! The files have the format of a segment, and are stored directly in the log directory, where Kafka ignores them:
//!
//! ```text
//! FIRST_OFFSET.TOPIC-PARTITION.TOPIC_ID.VERSION.committed.log      starts below the replica's high watermark
//! FIRST_OFFSET.TOPIC-PARTITION.TOPIC_ID.VERSION.uncommitted.log    every later election is known to have been clean
//! FIRST_OFFSET.TOPIC-PARTITION.TOPIC_ID.VERSION.reconciled.log     removed by a reconciliation, and every later election was clean
//! FIRST_OFFSET.TOPIC-PARTITION.TOPIC_ID.VERSION.unconfirmed.log    all others
//! ```
//! A checkpointed high watermark is seconds old, so unconfirmed records may have been committed too. A truncation waits for
//! space only if an election may have lost records, because an ordinary failover must never keep a replica out of the ISR.

mod files;
mod gap_file;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Blocking, Disk, Monotonic, OpenMode, TaskKind, is_out_of_space};
use klamm_log::{DiscardedSegment, LogError, LogSnapshot, TailPart, TruncationReason};
use klamm_types::{LeaderEpoch, Offset, TopicPartition, Uuid};
use parking_lot::Mutex;

pub(crate) use self::files::SetAsideKind;
use self::files::{SetAsideFiles, charge};
pub(crate) use self::gap_file::GapFile;
use crate::context::BrokerContext;
use crate::directories::log_directories::LogDirectories;
use crate::maintenance::{Schedule, Scheduler};
use crate::metadata::election_history::ElectionHistory;
use crate::metadata::metadata_state::MetadataState;
use crate::partition::{FetchPosition, Partition, PartitionError};

#[derive(Debug)]
pub(crate) struct SetAsideRecords {
    context: Arc<BrokerContext>,
    directories: Arc<LogDirectories>,
    metadata: Arc<MetadataState>,
    pub(crate) elections: Arc<ElectionHistory>,
    /// The followers that wait for space, each with the time of its last attempt and the description of its problem.
    blocked: Mutex<BTreeMap<TopicPartition, (Monotonic, String)>>,
    pub(crate) files: SetAsideFiles,
}

/// The planned copy of one segment's records. It holds no file descriptor, because a tail can have many segments.
struct PlannedFile {
    from: Offset,
    path: PathBuf,
    bytes: u64,
}

/// The methods that take a partition or a path block on disk I/O.
impl SetAsideRecords {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        directories: &Arc<LogDirectories>,
        metadata: &Arc<MetadataState>,
        elections: &Arc<ElectionHistory>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            directories: directories.clone(),
            metadata: metadata.clone(),
            elections: elections.clone(),
            blocked: Mutex::default(),
            files: SetAsideFiles::new(context, directories),
        })
    }

    pub(crate) fn start(self: &Arc<Self>, scheduler: &Scheduler) {
        let schedule = Schedule::every(REFRESH_INTERVAL).skipping_hung_disks();
        scheduler.spawn(TaskKind::LogRetention, schedule, self, |records, _| records.refresh());
    }

    /// Truncates a follower that has fetched at `position`, after copying the records that may have been committed. Returns
    /// whether the checkpoints must be written. Fails with `DiskFull` while records that an election may have lost do not fit.
    pub(crate) fn truncate(
        &self,
        blocking: Blocking,
        partition: &Partition,
        position: FetchPosition,
        offset: Offset,
        reason: TruncationReason,
    ) -> Result<bool, PartitionError> {
        let name = partition.name();
        if self.files.bytes_max() > 0
            && let Some(kind) = self.classify(partition, position, offset, reason)?
            && !self.copy_tail(blocking, partition, offset, kind)?
        {
            if kind == SetAsideKind::Committed || self.has_unproven_election_after(partition, offset) {
                self.report_blocked(blocking, partition, offset, kind)?;
                return Err(PartitionError::DiskFull);
            }
            tracing::warn!(
                "discarding the diverging records of {name} from offset {offset} on; check the free disk space and \
                 klamm.set.aside.max.bytes"
            );
        }
        self.blocked.lock().remove(name);
        partition.follower_log(position).truncate(blocking, offset, reason)
    }

    /// Returns whether a follower has missed an unclean election, so that any of its records may be the only copy. Does not block.
    pub(crate) fn is_uncompared(&self, partition: &Partition, position: FetchPosition) -> bool {
        self.elections.is_uncompared(partition, position) && self.files.bytes_max() > 0
    }

    /// Copies the whole log of such a follower. Fails with `DiskFull` while it does not fit.
    pub(crate) fn copy_uncompared_log(
        &self,
        blocking: Blocking,
        partition: &Partition,
        position: FetchPosition,
    ) -> Result<(), PartitionError> {
        let start = partition
            .inspect(LogSnapshot::log_start_offset)
            .ok_or(PartitionError::Offline)?;
        if !self.copy_tail(blocking, partition, start, SetAsideKind::Unconfirmed)? {
            // The remedy is a restart, after which the metadata may no longer show the election.
            self.elections.write();
            self.report_blocked(blocking, partition, start, SetAsideKind::Unconfirmed)?;
            return Err(PartitionError::DiskFull);
        }
        self.elections.clear_uncompared(partition, position);
        self.blocked.lock().remove(partition.name());
        Ok(())
    }

    fn report_blocked(
        &self,
        blocking: Blocking,
        partition: &Partition,
        offset: Offset,
        kind: SetAsideKind,
    ) -> Result<(), PartitionError> {
        let name = partition.name();
        let dir = self.log_dir_of(partition).ok_or(PartitionError::Offline)?;
        let plan = plan_files(blocking, partition, dir, offset, kind)?;
        let bytes: u64 = plan.iter().map(|file| file.bytes).sum();
        let stored = self.files.files_in(dir).into_iter().map(|(_, file)| file.bytes);
        let sizes = stored.chain(plan.iter().map(|file| file.bytes));
        let charged_bytes: u64 = sizes.map(|size| charge(size, self.files.bytes_max())).sum();
        let remedy = if charged_bytes > self.files.bytes_max() {
            format!(
                "Move the older *.log files out of that directory, or raise klamm.set.aside.max.bytes from {} in the \
                 properties file and restart the broker",
                self.files.bytes_max()
            )
        } else {
            "Free that much space on the disk".to_owned()
        };
        let problem = format!(
            "cannot set aside the records of {name} from offset {offset} on, which need {bytes} bytes in {}. They may be the \
             only copy, so the replica stays out of the ISR, which can block acks=all. {remedy}. To discard them instead, \
             restart the broker with klamm.set.aside.max.bytes=0",
            dir.display()
        );
        if !self.is_blocked(partition) {
            tracing::error!("{problem}");
        }
        let now = self.context.io.clock.monotonic();
        self.blocked.lock().insert(name.clone(), (now, problem));
        Ok(())
    }

    /// Describes the followers that wait for space, in a clause whose subject is this broker. Returns `None` if there are none.
    pub(crate) fn describe_blocked(&self) -> Option<String> {
        let blocked = self.blocked.lock();
        let (_, problem) = blocked.values().next()?;
        Some(format!(
            "{problem}. Its log names all {} waiting partition(s)",
            blocked.len()
        ))
    }

    /// Returns whether the follower's truncation waits for space. Does not block.
    pub(crate) fn is_blocked(&self, partition: &Partition) -> bool {
        self.blocked.lock().contains_key(partition.name())
    }

    /// Returns whether an election after the record at `offset` was written may have lost committed records.
    pub(crate) fn has_unproven_election_after(&self, partition: &Partition, offset: Offset) -> bool {
        let epoch = partition.inspect(|log| log.epochs().epoch_for_offset(offset)).flatten();
        epoch.unwrap_or(LeaderEpoch::NONE) < self.elections.clean_since(partition)
    }

    /// Returns the kind of the records from `offset` on, or `None` if they need no copy.
    fn classify(
        &self,
        partition: &Partition,
        position: FetchPosition,
        offset: Offset,
        reason: TruncationReason,
    ) -> Result<Option<SetAsideKind>, PartitionError> {
        let found = partition.inspect(|log| (log.high_watermark(), log.epochs().epoch_for_offset(offset)));
        let (high_watermark, epoch) = found.ok_or(PartitionError::Offline)?;
        // The leader usually has the records after a suspected gap.
        let is_refetch = reason == TruncationReason::SuspectRange;
        if offset < high_watermark && !is_refetch {
            return Ok(Some(SetAsideKind::Committed));
        }
        // Every election that can lose committed records removes all followers from the ISR.
        if partition.is_in_sync_follower() {
            return Ok(None);
        }
        let topic_id = partition.topic_id();
        let progress = self.metadata.lock();
        let registration = progress.image().topics.partition(topic_id, partition.name().partition);
        let is_leader_complete = registration.zip(epoch).is_some_and(|(registration, epoch)| {
            registration.leader_epoch >= position.leader_epoch && registration.has_only_clean_elections_after(epoch)
        });
        if is_leader_complete {
            Ok((!is_refetch).then_some(SetAsideKind::Uncommitted))
        } else {
            Ok(Some(SetAsideKind::Unconfirmed))
        }
    }

    /// Copies the records from `offset` on. Returns `false` unless all of them fit.
    fn copy_tail(
        &self,
        blocking: Blocking,
        partition: &Partition,
        offset: Offset,
        kind: SetAsideKind,
    ) -> Result<bool, PartitionError> {
        let dir = self.log_dir_of(partition).ok_or(PartitionError::Offline)?;
        let plan = plan_files(blocking, partition, dir, offset, kind)?;
        self.files.scan(dir);
        // The files of an interrupted attempt are overwritten, so they need no further space.
        let mut added_bytes = 0;
        let mut charged_bytes = 0;
        for planned in &plan {
            let stored = self.files.size_of(&planned.path);
            let charged = stored.map_or(0, |bytes| charge(bytes, self.files.bytes_max()));
            added_bytes += planned.bytes.saturating_sub(stored.unwrap_or(0));
            charged_bytes += charge(planned.bytes, self.files.bytes_max()).saturating_sub(charged);
        }
        if added_bytes > 0
            && !(self.files.make_space(dir, charged_bytes) && partition.has_space_for(added_bytes as usize))
        {
            return Ok(false);
        }
        for PlannedFile { from, path, .. } in plan {
            let Some(part) = read_part(blocking, partition, from)? else {
                break;
            };
            if !self.files.reserve(&path, kind, part.size_bytes()) {
                return Ok(false);
            }
            let copied = part.copy_to(&*self.context.io.disk, &path);
            self.files.finish(&path, copied.is_ok());
            match copied {
                Err(LogError::OutOfSpace { .. }) => return Ok(false),
                copied => copied?,
            }
            tracing::warn!(
                "set aside the {} offsets {} to {} of {}, which the leader may lack; read them with kafka-dump-log.sh \
                 --print-data-log --files {}",
                kind.label(),
                part.offsets.start,
                part.offsets.end - 1,
                partition.name(),
                path.display()
            );
        }
        Ok(true)
    }

    /// Stores batches that another replica has in a gap of this log. Returns the reason for a failure.
    pub(crate) fn store(&self, partition: &Partition, offsets: Range<Offset>, records: &[u8]) -> Result<(), String> {
        let dir = self.log_dir_of(partition).ok_or("the log directory is offline")?;
        let kind = SetAsideKind::Unconfirmed;
        let bytes = records.len() as u64;
        let last = offsets.end - 1;
        let path = dir.join(file_name(
            partition,
            offsets.start,
            &GapFile::version(last, bytes),
            kind,
        ));
        self.files.scan(dir);
        if self.files.bytes_max() == 0 || self.files.size_of(&path).is_some() {
            return Ok(());
        }
        if !(self.files.make_space(dir, bytes)
            && partition.has_space_for(records.len())
            && self.files.reserve(&path, kind, bytes))
        {
            return Err("the disk is full, or klamm.set.aside.max.bytes is reached".to_owned());
        }
        let written = self.context.io.disk.replace(&path, records);
        self.files.finish(&path, written.is_ok());
        written.map_err(|error| error.to_string())?;
        tracing::warn!(
            "set aside the offsets {} to {last} of {}, which this replica lacked when it was elected, in {}",
            offsets.start,
            partition.name(),
            path.display()
        );
        Ok(())
    }

    /// Moves a file of batches that a reconciliation or repair has removed, and returns its new path. Returns `None` if it stays.
    pub(crate) fn adopt(&self, partition: &Partition, file: &Path) -> Option<PathBuf> {
        let disk = &self.context.io.disk;
        let bytes = disk.open(file, OpenMode::Read).ok()?.len().ok()?;
        let (base_offset, version) = file.file_stem()?.to_str()?.split_once('-')?;
        let dir = self.log_dir_of(partition)?;
        let base_offset = Offset(base_offset.parse().ok()?);
        let kind = if self.has_unproven_election_after(partition, base_offset) {
            SetAsideKind::Unconfirmed
        } else {
            SetAsideKind::Reconciled
        };
        let path = dir.join(file_name(partition, base_offset, version, kind));
        if !self.files.make_space(dir, bytes) || !self.files.reserve(&path, kind, bytes) {
            return None;
        }
        let is_moved = disk.rename(file, &path).is_ok();
        self.files.finish(&path, is_moved);
        is_moved.then_some(path)
    }

    /// Moves a segment that recovery is about to delete to the log directory `dir`, if it fits within the limit. The log must
    /// open in any case, because it may be the only replica.
    pub(crate) fn adopt_segment(
        &self,
        dir: &Path,
        (name, topic_id): (&TopicPartition, Uuid),
        segment: &DiscardedSegment,
    ) -> io::Result<()> {
        let io = &self.context.io;
        let kind = SetAsideKind::Unconfirmed;
        let base_offset = segment.base_offset;
        let version = format!("recovered{}", io.clock.wall().0);
        let path = dir.join(file_name_of((name, topic_id), base_offset, &version, kind));
        if self.files.make_space(dir, segment.size_bytes) && self.files.reserve(&path, kind, segment.size_bytes) {
            let moved = move_or_copy(&*io.disk, segment, &path);
            self.files.finish(&path, moved.is_ok());
            if !moved.as_ref().is_err_and(is_out_of_space) {
                moved?;
                tracing::warn!(
                    "set aside the segment of {name} at offset {base_offset}, which follows an invalid batch, in {}",
                    path.display()
                );
                return io.disk.sync_dir(dir);
            }
        }
        tracing::warn!(
            "discarding the segment of {name} at offset {base_offset}, which follows an invalid batch; check the free disk \
             space and klamm.set.aside.max.bytes"
        );
        Ok(())
    }

    /// Refreshes the files, and drops the followers that have stopped waiting for space. Blocks on disk I/O.
    pub(crate) fn refresh(&self) {
        let now = self.context.io.clock.monotonic();
        self.blocked
            .lock()
            .retain(|_, (tried_at, _)| now.since(*tried_at) < REFRESH_INTERVAL);
        self.files.refresh();
    }

    fn log_dir_of(&self, partition: &Partition) -> Option<&Path> {
        Some(self.directories.get(partition.directory_id())?.log_dir().path())
    }
}

/// Copies the segment if its partition directory is a link to another file system.
fn move_or_copy(disk: &dyn Disk, segment: &DiscardedSegment, path: &Path) -> io::Result<()> {
    match disk.rename(&segment.path, path) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
        moved => return moved,
    }
    let source = disk.open(&segment.path, OpenMode::Read)?;
    let target = disk.open(path, OpenMode::Create)?;
    for position in (0..segment.size_bytes).step_by(COPY_CHUNK_BYTES) {
        let length = COPY_CHUNK_BYTES.min((segment.size_bytes - position) as usize);
        target.write_all_at(&source.read_to_vec(position, length)?, position)?;
    }
    target.sync_all()
}

fn plan_files(
    blocking: Blocking,
    partition: &Partition,
    dir: &Path,
    mut from: Offset,
    kind: SetAsideKind,
) -> Result<Vec<PlannedFile>, PartitionError> {
    let mut plan = Vec::new();
    while let Some(part) = read_part(blocking, partition, from)? {
        let last = part.offsets.end - 1;
        let epoch = partition.inspect(|log| log.epochs().epoch_for_offset(last)).flatten();
        let version = format!("{last}-{}", epoch.map_or(0, |epoch| epoch.0));
        let path = dir.join(file_name(partition, part.offsets.start, &version, kind));
        let bytes = part.size_bytes();
        plan.push(PlannedFile { from, path, bytes });
        from = part.offsets.end;
    }
    Ok(plan)
}

fn read_part(blocking: Blocking, partition: &Partition, from: Offset) -> Result<Option<TailPart>, PartitionError> {
    if partition.log_end_offset().is_some_and(|end| from >= end) {
        return Ok(None);
    }
    let part = partition.read_log(blocking, |log| TailPart::first_from(log, from));
    Ok(part.ok_or(PartitionError::Offline)??)
}

fn file_name(partition: &Partition, first: Offset, version: &str, kind: SetAsideKind) -> String {
    file_name_of((partition.name(), partition.topic_id()), first, version, kind)
}

/// The offset comes first, because `kafka-dump-log.sh` parses it. `version` distinguishes different records at that offset.
fn file_name_of((name, topic_id): (&TopicPartition, Uuid), first: Offset, version: &str, kind: SetAsideKind) -> String {
    format!(
        "{:020}.{:.TOPIC_CHARS_MAX$}-{}.{topic_id}.{version}.{}.log",
        first.0,
        name.topic.as_str(),
        name.partition,
        kind.label()
    )
}

/// Keeps a file name within 255 bytes.
const TOPIC_CHARS_MAX: usize = 140;
const COPY_CHUNK_BYTES: usize = 1 << 20;
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
