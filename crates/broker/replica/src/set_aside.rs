//! Keeps the records that a follower removes because its leader lacks them, since they may be the only copy (decision 41).
//!
//! The files have the format of a segment, and are stored directly in the log directory, where Kafka ignores them:
//!
//! ```text
//! FIRST_OFFSET.TOPIC-PARTITION.TOPIC_ID.VERSION.committed.log      starts below the replica's high watermark
//! FIRST_OFFSET.TOPIC-PARTITION.TOPIC_ID.VERSION.unconfirmed.log    all others
//! ```
//! A checkpointed high watermark is seconds old, so unconfirmed records may have been acknowledged too. Only unconfirmed files
//! expire or make way for newer ones.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use klamm_config::keys;
use klamm_io::{OpenMode, TaskKind};
use klamm_log::{LogError, TailPart, TruncationReason};
use klamm_types::{Offset, Timestamp};
use parking_lot::Mutex;

use crate::context::BrokerContext;
use crate::log_directories::LogDirectories;
use crate::maintenance::{Schedule, Scheduler};
use crate::partition::{FetchPosition, Partition, PartitionError};

#[derive(Debug)]
pub(crate) struct SetAsideRecords {
    context: Arc<BrokerContext>,
    directories: Arc<LogDirectories>,
    /// The files, including those that are being written.
    files: Mutex<BTreeMap<PathBuf, SetAsideFile>>,
    /// The log directories whose files are in `files`.
    scanned: Mutex<BTreeSet<PathBuf>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetAsideKind {
    Committed,
    Unconfirmed,
}

#[derive(Clone, Copy, Debug)]
struct SetAsideFile {
    kind: SetAsideKind,
    bytes: u64,
    /// `None` while the file is being written.
    written_at: Option<Timestamp>,
}

impl SetAsideKind {
    pub(crate) const ALL: [Self; 2] = [Self::Committed, Self::Unconfirmed];

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Unconfirmed => "unconfirmed",
        }
    }
}

/// The methods that take a partition or a path block on disk I/O.
impl SetAsideRecords {
    pub(crate) fn new(context: &Arc<BrokerContext>, directories: &Arc<LogDirectories>) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            directories: directories.clone(),
            files: Mutex::default(),
            scanned: Mutex::default(),
        })
    }

    pub(crate) fn start(self: &Arc<Self>, scheduler: &Scheduler) {
        let schedule = Schedule::every(REFRESH_INTERVAL).skipping_hung_disks();
        scheduler.spawn(TaskKind::LogRetention, schedule, self, Self::refresh);
    }

    /// Truncates a follower that has fetched at `position`, after copying the records that may have been committed. Returns
    /// whether the checkpoints must be written.
    pub(crate) fn truncate(
        &self,
        partition: &Partition,
        position: FetchPosition,
        offset: Offset,
        reason: TruncationReason,
    ) -> Result<bool, PartitionError> {
        let offsets = partition.inspect(|log| (log.high_watermark(), log.log_end_offset()));
        let (high_watermark, end) = offsets.ok_or(PartitionError::Offline)?;
        // The leader usually has the records after a suspected gap.
        let is_committed = offset < high_watermark && reason != TruncationReason::SuspectRange;
        let kind = if is_committed {
            SetAsideKind::Committed
        } else {
            SetAsideKind::Unconfirmed
        };
        // Every election that can lose committed records removes all followers from the ISR.
        if (is_committed || !partition.is_in_sync_follower()) && self.bytes_max() > 0 {
            let mut next = offset;
            // Without a budget, a long tail of unconfirmed records would displace its own start.
            let mut budget_bytes = self.bytes_max();
            while next < end
                && let Some(copied_to) = self.copy_part(partition, next, kind, &mut budget_bytes)?
            {
                next = copied_to;
            }
            if next < end {
                tracing::error!(
                    "cannot set aside the {} offsets {next} to {} of {}, so they are discarded; check the free disk space \
                     and klamm.set.aside.max.bytes",
                    kind.label(),
                    end - 1,
                    partition.name()
                );
            }
        }
        partition.follower_log(position).truncate(offset, reason)
    }

    /// Copies the records of one segment, and returns the next offset. Returns `None` if there is no space.
    fn copy_part(
        &self,
        partition: &Partition,
        from: Offset,
        kind: SetAsideKind,
        budget_bytes: &mut u64,
    ) -> Result<Option<Offset>, PartitionError> {
        let part = partition.read_log(|log| TailPart::first_from(log, from));
        let Some(mut part) = part.ok_or(PartitionError::Offline)?? else {
            return Ok(partition.log_end_offset().filter(|end| *end > from));
        };
        let dir = self.log_dir_of(partition).ok_or(PartitionError::Offline)?;
        part.shorten(*budget_bytes);
        part.shorten(self.make_space(dir, part.size_bytes()));
        let last = part.offsets.end - 1;
        let epoch = partition.inspect(|log| log.epochs().epoch_for_offset(last)).flatten();
        let version = format!("{last}-{}", epoch.map_or(0, |epoch| epoch.0));
        let path = dir.join(file_name(partition, part.offsets.start, &version, kind));
        let bytes = part.size_bytes();
        if bytes == 0 || last < from || !partition.has_space_for(bytes as usize) {
            return Ok(None);
        }
        if !self.reserve(&path, kind, bytes) {
            // Another fetcher has taken the space, so plan this part again.
            return Ok(Some(from));
        }
        *budget_bytes -= bytes;
        let copied = part.copy_to(&*self.context.io.disk, &path);
        self.finish(&path, copied.is_ok());
        match copied {
            Err(LogError::OutOfSpace { .. }) => return Ok(None),
            copied => copied?,
        }
        tracing::warn!(
            "set aside the {} offsets {} to {last} of {}, which the leader may lack; read them with kafka-dump-log.sh \
             --print-data-log --files {}",
            kind.label(),
            part.offsets.start,
            partition.name(),
            path.display()
        );
        Ok(Some(part.offsets.end))
    }

    /// Moves a file of batches that a reconciliation has removed, and returns its new path. Returns `None` if it stays.
    pub(crate) fn adopt(&self, partition: &Partition, file: &Path) -> Option<PathBuf> {
        let disk = &self.context.io.disk;
        let bytes = disk.open(file, OpenMode::Read).ok()?.len().ok()?;
        let (base_offset, version) = file.file_stem()?.to_str()?.split_once('-')?;
        let dir = self.log_dir_of(partition)?;
        let kind = SetAsideKind::Unconfirmed;
        let path = dir.join(file_name(partition, Offset(base_offset.parse().ok()?), version, kind));
        if bytes > self.bytes_max() || self.make_space(dir, bytes) < bytes || !self.reserve(&path, kind, bytes) {
            return None;
        }
        let is_moved = disk.rename(file, &path).is_ok();
        self.finish(&path, is_moved);
        is_moved.then_some(path)
    }

    /// Finds the files of an earlier process, deletes the expired ones, and drops the entries of those that an operator has
    /// removed. Blocks on disk I/O.
    pub(crate) fn refresh(&self) {
        let io = &self.context.io;
        let retention_ms = self.context.config().get(keys::KLAMM_SET_ASIDE_RETENTION_MS);
        for directory in self
            .directories
            .online()
            .filter(|directory| !directory.disk_guard().health().is_hung())
        {
            let dir = directory.log_dir().path();
            self.scan(dir);
            for (path, file) in self.files_in(dir) {
                let Some(written_at) = file.written_at else { continue };
                let is_expired =
                    file.kind == SetAsideKind::Unconfirmed && io.clock.wall().ms_since(written_at) > retention_ms;
                if is_expired || io.disk.exists(&path).is_ok_and(|exists| !exists) {
                    self.remove(&path);
                }
            }
        }
    }

    pub(crate) fn bytes(&self, kind: SetAsideKind) -> u64 {
        self.files
            .lock()
            .values()
            .filter(|file| file.kind == kind)
            .map(|file| file.bytes)
            .sum()
    }

    /// Returns one clause for each log directory and kind of file.
    pub(crate) fn describe(&self) -> Vec<String> {
        let mut clauses = Vec::new();
        for dir in self
            .directories
            .all()
            .iter()
            .map(|directory| directory.log_dir().path())
        {
            let files = self.files_in(dir);
            for kind in SetAsideKind::ALL {
                let bytes: u64 = files
                    .iter()
                    .filter(|(_, file)| file.kind == kind)
                    .map(|(_, file)| file.bytes)
                    .sum();
                let advice = match kind {
                    SetAsideKind::Committed => "Read them with kafka-dump-log.sh, and then delete the files",
                    SetAsideKind::Unconfirmed => {
                        "They may have been acknowledged with acks=1, or before an unclean election. The files expire"
                    }
                };
                let label = kind.label();
                clauses.extend((bytes > 0).then(|| format!(
                    "has set aside {bytes} bytes of {label} records that their leaders lack, in {}/*.{label}.log. {advice}",
                    dir.display()
                )));
            }
        }
        clauses
    }

    fn bytes_max(&self) -> u64 {
        self.context
            .config()
            .get(keys::KLAMM_SET_ASIDE_MAX_BYTES)
            .unsigned_abs()
    }

    fn log_dir_of(&self, partition: &Partition) -> Option<&Path> {
        Some(self.directories.get(partition.directory_id())?.log_dir().path())
    }

    fn files_in(&self, dir: &Path) -> Vec<(PathBuf, SetAsideFile)> {
        let files = self.files.lock();
        let own = files.iter().filter(|(path, _)| path.parent() == Some(dir));
        own.map(|(path, file)| (path.clone(), *file)).collect()
    }

    /// Lists a log directory once. A failed listing is repeated by the next call.
    fn scan(&self, dir: &Path) {
        if self.scanned.lock().contains(dir) {
            return;
        }
        let Ok(entries) = self.context.io.disk.list(dir) else {
            return;
        };
        for entry in entries.into_iter().filter(|entry| !entry.is_dir) {
            let has_kind = |kind: &SetAsideKind| entry.name.ends_with(&format!(".{}.log", kind.label()));
            if let Some(kind) = SetAsideKind::ALL.into_iter().find(has_kind) {
                let written_at = Some(if entry.modified.0 < 0 {
                    self.context.io.clock.wall()
                } else {
                    entry.modified
                });
                let file = SetAsideFile {
                    kind,
                    bytes: entry.len,
                    written_at,
                };
                self.files.lock().entry(dir.join(&entry.name)).or_insert(file);
            }
        }
        self.scanned.lock().insert(dir.to_owned());
    }

    /// Deletes the oldest unconfirmed files until `bytes` fit, and returns the size that a new file may have.
    fn make_space(&self, dir: &Path, bytes: u64) -> u64 {
        self.scan(dir);
        loop {
            let files = self.files.lock();
            let free_bytes = free_bytes(&files, Some(dir), self.bytes_max());
            if free_bytes >= bytes {
                return free_bytes;
            }
            let unconfirmed = files
                .iter()
                .filter(|(path, file)| file.kind == SetAsideKind::Unconfirmed && path.parent() == Some(dir));
            let oldest = unconfirmed
                .filter_map(|(path, file)| Some((file.written_at?, path)))
                .min();
            let oldest = oldest.map(|(_, path)| path.clone());
            drop(files);
            if !oldest.is_some_and(|path| self.remove(&path)) {
                return free_bytes;
            }
        }
    }

    fn reserve(&self, path: &Path, kind: SetAsideKind, bytes: u64) -> bool {
        let mut files = self.files.lock();
        let fits = free_bytes(&files, path.parent(), self.bytes_max()) >= bytes;
        if fits {
            files.insert(
                path.to_owned(),
                SetAsideFile {
                    kind,
                    bytes,
                    written_at: None,
                },
            );
        }
        fits
    }

    fn finish(&self, path: &Path, is_written: bool) {
        if let Some(file) = self.files.lock().get_mut(path) {
            file.written_at = Some(self.context.io.clock.wall());
        }
        if !is_written {
            self.remove(path);
        }
    }

    /// Returns whether the file is gone.
    fn remove(&self, path: &Path) -> bool {
        match self.context.io.disk.remove_file(path) {
            Ok(()) => tracing::info!(path = %path.display(), "deleted a file of set-aside records"),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot delete a file of set-aside records; check the disk");
                return false;
            }
        }
        self.files.lock().remove(path);
        true
    }
}

fn free_bytes(files: &BTreeMap<PathBuf, SetAsideFile>, dir: Option<&Path>, bytes_max: u64) -> u64 {
    let own = files.iter().filter(|(path, _)| path.parent() == dir);
    bytes_max.saturating_sub(own.map(|(_, file)| file.bytes.max(bytes_max / FILES_MAX)).sum())
}

/// The offset comes first, because `kafka-dump-log.sh` parses it. `version` distinguishes different records at that offset.
fn file_name(partition: &Partition, first: Offset, version: &str, kind: SetAsideKind) -> String {
    let name = partition.name();
    format!(
        "{:020}.{:.TOPIC_CHARS_MAX$}-{}.{}.{version}.{}.log",
        first.0,
        name.topic.as_str(),
        name.partition,
        partition.topic_id(),
        kind.label()
    )
}

/// The maximum number of files per log directory, which holds because each file counts as at least its share of the space.
const FILES_MAX: u64 = 16_384;
/// Keeps a file name within 255 bytes.
const TOPIC_CHARS_MAX: usize = 140;
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
