//! Keeps a copy of the records that a replica removes although its leader lacks them (decision 41).
//!
//! The copy is a courtesy: no failure to make it stops the replica, and every file expires. The files have the format of a segment,
//! and are stored directly in the log directory, where Kafka ignores them.

mod fate;
mod file_name;
mod files;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_config::keys;
use klamm_io::{Blocking, OpenMode, TaskKind};
use klamm_log::TailPart;
use klamm_types::{Offset, Timestamp};

pub(crate) use self::fate::SetAsideKind;
use self::fate::{Fate, Records};
use self::file_name::SetAsideName;
pub use self::file_name::rewrite_set_aside_name;
use self::files::SetAsideFiles;
use crate::context::BrokerContext;
use crate::directories::log_directories::LogDirectories;
use crate::maintenance::{Schedule, Scheduler};
use crate::metadata::metadata_state::MetadataState;
use crate::metadata::topic_table::TopicTable;
use crate::partition::{FetchPosition, Partition};

#[derive(Debug)]
pub(crate) struct SetAsideRecords {
    context: Arc<BrokerContext>,
    directories: Arc<LogDirectories>,
    metadata: Arc<MetadataState>,
    table: Arc<TopicTable>,
    pub(crate) files: SetAsideFiles,
    committed_discards: AtomicU64,
}

impl SetAsideRecords {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        directories: &Arc<LogDirectories>,
        metadata: &Arc<MetadataState>,
        table: &Arc<TopicTable>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            directories: directories.clone(),
            metadata: metadata.clone(),
            table: table.clone(),
            files: SetAsideFiles::new(context),
            committed_discards: AtomicU64::default(),
        })
    }

    /// Returns the number of truncations whose committed records were not all set aside.
    pub(crate) fn committed_discards_count(&self) -> u64 {
        self.committed_discards.load(Ordering::Relaxed)
    }

    pub(crate) fn start(self: &Arc<Self>, scheduler: &Scheduler) {
        let schedule = Schedule::every(REFRESH_INTERVAL).skipping_hung_disks();
        scheduler.spawn(TaskKind::LogRetention, schedule, self, |records, _| records.refresh());
    }

    /// Copies the records from `offset` on, before a follower that has fetched at `position` truncates them.
    pub(crate) fn copy_tail(
        &self,
        blocking: Blocking,
        partition: &Partition,
        position: FetchPosition,
        offset: Offset,
        leader_start: Offset,
    ) {
        let Some(status) = partition.inspect(|log| *log.status()) else {
            return;
        };
        let mut from = offset.max(status.log_start_offset);
        let tail = Records::Tail {
            is_below_high_watermark: from < status.high_watermark,
            is_in_sync: partition.is_in_sync_follower(),
            were_elections_clean: self.were_elections_clean(partition, position, from),
            is_deleted: leader_start > from,
        };
        let Fate::SetAside(kind) = fate::decide(tail) else {
            return;
        };
        while from < status.log_end_offset {
            match self.copy_segment(blocking, partition, from, kind) {
                Ok(end) => from = end,
                Err(reason) => {
                    let is_committed = from < status.high_watermark;
                    self.committed_discards
                        .fetch_add(is_committed.into(), Ordering::Relaxed);
                    return warn_of_discard(partition, kind, from, &reason);
                }
            }
        }
    }

    /// Returns whether the replayed metadata shows only clean elections since the record at `offset` was written.
    fn were_elections_clean(&self, partition: &Partition, position: FetchPosition, offset: Offset) -> bool {
        let epoch = partition.inspect(|log| log.epochs().epoch_for_offset(offset)).flatten();
        let topic_id = partition.topic_id();
        let progress = self.metadata.lock();
        let registration = progress.image().topics.partition(topic_id, partition.name().partition);
        registration.zip(epoch).is_some_and(|(registration, epoch)| {
            registration.leader_epoch >= position.leader_epoch && registration.has_only_clean_elections_after(epoch)
        })
    }

    /// Copies the first segment that has records from `from` on, and returns its end.
    fn copy_segment(
        &self,
        blocking: Blocking,
        partition: &Partition,
        from: Offset,
        kind: SetAsideKind,
    ) -> Result<Offset, String> {
        let part = partition.read_log(blocking, |log| TailPart::first_from(log, from));
        let Some(part) = part.transpose().map_err(|error| error.to_string())?.flatten() else {
            return Ok(Offset(i64::MAX));
        };
        if !partition.has_space_for(part.size_bytes() as usize) {
            return Err("the disk is full".to_owned());
        }
        let first = part.offsets.start;
        let last = part.offsets.end - 1;
        let epoch = partition.inspect(|log| log.epochs().epoch_for_offset(last)).flatten();
        let version = format!("{last}-{}", epoch.map_or(0, |epoch| epoch.0));
        let copy = |path: &Path| {
            part.copy_to(&*self.context.io.disk, path)
                .map_err(|error| error.to_string())
        };
        let path = self.add_file(partition, (first, &version, kind), part.size_bytes(), copy)?;
        tracing::warn!(
            "set aside the {} offsets {first} to {last} of {}, which the leader lacks, in {}",
            kind.label(),
            partition.name(),
            path.display()
        );
        Ok(part.offsets.end)
    }

    /// Moves a file of batches that a reconciliation or repair has removed, or deletes it if it does not fit. Blocks on disk I/O.
    pub(crate) fn adopt(&self, partition: &Partition, file: &Path, kind: SetAsideKind) {
        let disk = &self.context.io.disk;
        let stem = file.file_stem().and_then(|stem| stem.to_str()?.split_once('-'));
        let Some((base_offset, version)) =
            stem.and_then(|(offset, version)| Some((Offset(offset.parse().ok()?), version)))
        else {
            return;
        };
        let first = base_offset.max(partition.log_start_offset().unwrap_or(base_offset));
        let rename = |path: &Path| disk.rename(file, path).map_err(|error| error.to_string());
        let bytes = disk
            .open(file, OpenMode::Read)
            .and_then(|file| file.len())
            .map_err(|error| error.to_string());
        match bytes.and_then(|bytes| self.add_file(partition, (first, version, kind), bytes, rename)) {
            Ok(path) => tracing::warn!(
                partition = %partition.name(), file = %path.display(),
                "set aside records that the leader lacks. They were deleted or aborted, unless the leader has lost a segment"
            ),
            Err(reason) => {
                warn_of_discard(partition, kind, first, &reason);
                // After a failure, the next reconciliation finds the file again.
                let _ = disk.remove_file(file);
            }
        }
    }

    fn add_file(
        &self,
        partition: &Partition,
        (first, version, kind): (Offset, &str, SetAsideKind),
        bytes: u64,
        write: impl FnOnce(&Path) -> Result<(), String>,
    ) -> Result<PathBuf, String> {
        let directory = self
            .directories
            .get(partition.directory_id())
            .ok_or("the log directory is offline")?;
        let name = SetAsideName {
            first,
            topic_id: partition.topic_id(),
            partition: partition.name().partition,
            kind,
            is_permanent: false,
        };
        let path = directory.log_dir().path().join(name.format(partition.name(), version));
        if !self.files.reserve(&path, name, bytes) {
            return Err("they exceed klamm.set.aside.max.bytes".to_owned());
        }
        let written = write(&path);
        self.files.finish(&path, written.is_ok());
        written.map(|()| path)
    }

    /// Finds the files of an earlier process, deletes those whose time has come, and drops the entries of those that an operator
    /// has removed. Blocks on disk I/O.
    pub(crate) fn refresh(&self) {
        for directory in self.directories.online().filter(|directory| !directory.is_hung()) {
            let dir = directory.log_dir().path();
            self.files.scan(dir);
            for (path, file) in self.files.files_in(dir) {
                let Some(written_at) = file.written_at else { continue };
                let is_missing = || self.context.io.disk.exists(&path).is_ok_and(|exists| !exists);
                if fate::decide(self.state_of(file.name, written_at)) == Fate::Discard || is_missing() {
                    self.files.remove(&path);
                }
            }
        }
    }

    fn state_of(&self, name: SetAsideName, written_at: Timestamp) -> Records {
        let age_ms = self.context.io.clock.wall().ms_since(written_at);
        let partition = self.table.identified(name.topic_id, name.partition);
        let has_deleted_records = partition.and_then(|partition| {
            partition.inspect(|log| {
                let config = log.config();
                log.log_start_offset() > name.first || (config.is_delete && (0..age_ms).contains(&config.retention_ms))
            })
        });
        let progress = self.metadata.lock();
        let registration = progress.image().topics.partition(name.topic_id, name.partition);
        let is_reassigned = registration.is_some_and(|now| !now.replicas.contains(&self.context.node_id));
        Records::File {
            kind: name.kind,
            is_permanent: name.is_permanent,
            is_expired: age_ms > self.context.config().get(keys::KLAMM_SET_ASIDE_RETENTION_MS),
            is_deleted: progress.is_complete() && (registration.is_none() || has_deleted_records == Some(true)),
            is_reassigned: progress.is_complete() && is_reassigned,
        }
    }

    /// Returns one clause for each log directory and kind of file. Its subject is this broker.
    pub(crate) fn describe(&self) -> Vec<String> {
        let mut clauses = Vec::new();
        for dir in self
            .directories
            .all()
            .iter()
            .map(|directory| directory.log_dir().path())
        {
            let files = self.files.files_in(dir);
            for kind in SetAsideKind::ALL {
                let own = files.iter().map(|(_, file)| file).filter(|file| file.name.kind == kind);
                let bytes: u64 = own.clone().map(|file| file.bytes).sum();
                let advice = match kind {
                    SetAsideKind::Committed => {
                        "Restore them with klamm produce --from-segment, and delete them. Other brokers can have the same offsets, which you must not restore again"
                    }
                    SetAsideKind::Unconfirmed => {
                        "They may have been acknowledged, so restore one copy with klamm produce --from-segment if you need them"
                    }
                    SetAsideKind::Uncommitted => "Only acks=1 can have acknowledged them",
                    SetAsideKind::Reconciled => "They are usually deleted keys or aborted records",
                };
                let expiry = if own.clone().any(|file| file.name.is_permanent) {
                    "The files without -expiring in their names stay until you delete them"
                } else {
                    "The files expire"
                };
                let label = kind.label();
                clauses.extend((bytes > 0).then(|| format!(
                    "has set aside {bytes} bytes of {label} records that their leaders may lack, in {}/*.{label}.log. {advice}. {expiry}",
                    dir.display()
                )));
            }
        }
        clauses
    }
}

fn warn_of_discard(partition: &Partition, kind: SetAsideKind, from: Offset, reason: &str) {
    tracing::warn!(
        "discarding the {} records of {} from offset {from} on, which the leader lacks, because they cannot be set aside: {reason}",
        kind.label(),
        partition.name()
    );
}

const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
