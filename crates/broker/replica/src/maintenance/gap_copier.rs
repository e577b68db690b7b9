//! Sets aside the records that other replicas have in the gaps of a log that was elected after a power loss (decision 41).
//!
//! Those replicas cannot see the leader's gap, and a Kafka broker deletes its copy when it is reassigned.
//! A file in the partition directory lists the gaps until they are copied, because a later recovery does not find them again.
//! While that file cannot be read or written, the log counts as having uncopied gaps, and the access is retried.
//! A replica that has only replicated a gap finds it before each upload of that segment, so it needs no file.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use klamm_io::{Blocking, Disk, LogRateLimiter, time};
use klamm_log::{SegmentExport, TailPart};
use klamm_records::{Batch, Batches};
use klamm_types::{LeaderEpoch, NodeId, Offset};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::SegmentRepairer;
use crate::context::BrokerContext;
use crate::fetcher::set_aside::{GapFile, SetAsideRecords};
use crate::metadata::cluster::ClusterView;
use crate::metadata::log_settings::mirror_state;
use crate::metadata::topic_table::TopicTable;
use crate::partition::Partition;

#[derive(Debug)]
pub(crate) struct GapCopier {
    context: Arc<BrokerContext>,
    cluster: Arc<ClusterView>,
    set_aside: Arc<SetAsideRecords>,
    /// At most one entry for each opened log. The first entry stays in the queue while it is being copied.
    logs: Mutex<VecDeque<LogGaps>>,
    /// At most one entry for each opened log.
    uploads: Mutex<Vec<DelayedUpload>>,
    added: Notify,
    failure_logs: LogRateLimiter,
}

/// The last upload of a log whose gaps were queued. Its retry finds the same gaps, and must not queue them again.
#[derive(Debug)]
struct DelayedUpload {
    partition: Weak<Partition>,
    leader_epoch: LeaderEpoch,
    gaps: Vec<Range<Offset>>,
}

#[derive(Clone, Debug)]
struct LogGaps {
    partition: Weak<Partition>,
    gaps: Vec<Gap>,
    /// Whether the gaps in the file were added to `gaps`. Until then, the file is neither replaced nor removed.
    is_file_read: bool,
    /// The last failure to read or write the file, as a clause whose subject is this broker.
    file_problem: Option<String>,
}

#[derive(Clone, Debug)]
struct Gap {
    offsets: Range<Offset>,
    /// Whether an earlier process found the gap. The scrubber may have filled its start since.
    is_inherited: bool,
    /// Whether the log still had the gap as a member of the ISR.
    is_confirmed: bool,
    /// The next offset to copy from each replica. All replicas are read, because each can have a different part.
    positions: BTreeMap<NodeId, Offset>,
}

impl GapCopier {
    pub(crate) fn new(
        context: &Arc<BrokerContext>,
        cluster: &Arc<ClusterView>,
        set_aside: &Arc<SetAsideRecords>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            cluster: cluster.clone(),
            set_aside: set_aside.clone(),
            logs: Mutex::default(),
            uploads: Mutex::default(),
            added: Notify::new(),
            failure_logs: LogRateLimiter::default(),
        })
    }

    /// Registers the gaps that recovery has found in a log, and those that an earlier process left. Blocks on disk I/O.
    pub(crate) fn watch(&self, partition: &Arc<Partition>, found: Vec<Range<Offset>>) {
        let path = partition.inspect(|log| (log.segments().count() > 1).then(|| log.dir().join(FILE_NAME)));
        let Some(path) = path.flatten() else { return };
        let mut log = LogGaps {
            partition: Arc::downgrade(partition),
            gaps: found.into_iter().map(|offsets| Gap::new(offsets, false)).collect(),
            is_file_read: false,
            file_problem: None,
        };
        log.sync_file(&*self.context.io.disk, &path);
        if let Some(problem) = &log.file_problem {
            tracing::error!("{problem}");
        }
        if log.is_pending() {
            self.logs.lock().push_back(log);
            self.added.notify_one();
        }
    }

    /// Skips the part of a log that was compacted before it became tiered, unless an election may have lost records there.
    pub(crate) fn scan_start(&self, partition: &Partition, from: Offset) -> Offset {
        let cleaned_to = partition.inspect(|log| log.status().cleaned_to).flatten();
        match cleaned_to {
            Some(cleaned_to) if !self.set_aside.has_unproven_election_after(partition, from) => from.max(cleaned_to),
            _ => from,
        }
    }

    /// Queues the gaps of a segment that the leader is about to upload. Returns whether they need no further copy.
    pub(crate) fn copy_before_upload(
        &self,
        partition: &Arc<Partition>,
        leader_epoch: LeaderEpoch,
        gaps: Vec<Range<Offset>>,
    ) -> bool {
        let Some(first) = gaps.first() else { return true };
        // A mirror has the gaps of its source.
        let is_mirror = mirror_state(&self.context.mirrors.borrow(), partition.topic_id()).is_some();
        let expects_gaps = is_mirror || gaps.len() > SegmentExport::GAPS_MAX;
        if expects_gaps && !self.set_aside.has_unproven_election_after(partition, first.start) {
            return true;
        }
        let mut uploads = self.uploads.lock();
        if self.is_copying(partition) {
            return false;
        }
        let partition = Arc::downgrade(partition);
        let previous = uploads.iter().find(|upload| upload.partition.ptr_eq(&partition));
        if previous.is_some_and(|upload| upload.leader_epoch == leader_epoch && upload.gaps == gaps) {
            return true;
        }
        let confirmed = gaps.iter().map(|offsets| Gap {
            is_confirmed: true,
            ..Gap::new(offsets.clone(), false)
        });
        self.logs.lock().push_back(LogGaps {
            partition: partition.clone(),
            gaps: confirmed.collect(),
            is_file_read: true,
            file_problem: None,
        });
        self.added.notify_one();
        uploads.retain(|upload| upload.partition.strong_count() > 0 && !upload.partition.ptr_eq(&partition));
        uploads.push(DelayedUpload {
            partition,
            leader_epoch,
            gaps,
        });
        false
    }

    pub(crate) fn is_copying(&self, partition: &Partition) -> bool {
        self.logs
            .lock()
            .iter()
            .any(|log| std::ptr::eq(log.partition.as_ptr(), partition))
    }

    /// Describes the uncopied gaps in a clause whose subject is this broker. Returns `None` if there are none.
    pub(crate) fn describe(&self) -> Option<String> {
        let logs = self.logs.lock();
        if let Some(problem) = logs.iter().find_map(|log| log.file_problem.clone()) {
            return Some(problem);
        }
        let first = logs.iter().find_map(|log| log.partition.upgrade())?;
        Some(format!(
            "has not yet copied the records in the gaps of {} partition(s), such as {}. Another \
             replica may have the only copy. If this persists with all replicas in sync, see the broker's log",
            logs.len(),
            first.name()
        ))
    }

    /// Describes a copied gap that its log still has, in a clause whose subject is this broker. The files are the only
    /// evidence of a gap in a compacted log, and they survive a restart.
    pub(super) fn describe_unrestored(&self, blocking: Blocking, table: &TopicTable) -> Option<String> {
        self.set_aside.files.gap_files().into_iter().find_map(|file| {
            let partition = table.identified(file.topic_id, file.partition)?;
            let is_unrestored =
                !partition.is_disk_hung() && !self.is_copying(&partition) && lacks(blocking, &partition, &file);
            is_unrestored.then(|| {
                format!(
                    "cannot restore records that another replica had between the offsets {} and {} of {}. Move the \
                     leadership to a replica that has them, and replace this one. If they were compacted, or you have \
                     produced them again, delete their copy {}",
                    file.first,
                    file.last,
                    partition.name(),
                    file.path.display()
                )
            })
        })
    }

    /// Calls `restore` once a log's gaps are copied. The log counts as having uncopied gaps until that call has finished.
    pub(super) async fn run<F: Future<Output = ()>>(
        self: Arc<Self>,
        repairer: Arc<SegmentRepairer>,
        restore: impl Fn(Arc<Partition>) -> F,
    ) {
        loop {
            self.added.notified().await;
            let count = self.logs.lock().len();
            for _ in 0..count {
                let first = self.logs.lock().front().cloned();
                let Some(log) = first else { break };
                let mut log = self.retry_file(log).await;
                self.advance_log(&repairer, &mut log).await;
                if let Some(partition) = log.partition.upgrade().filter(|_| !log.is_pending()) {
                    restore(partition).await;
                }
                self.requeue_first(log);
            }
            time::sleep(RETRY_BACKOFF).await;
        }
    }

    fn requeue_first(&self, log: LogGaps) {
        let mut logs = self.logs.lock();
        logs.pop_front();
        if log.is_pending() {
            logs.push_back(log);
            self.added.notify_one();
        }
    }

    async fn retry_file(&self, mut log: LogGaps) -> LogGaps {
        let partition = log.partition.upgrade();
        if log.file_problem.is_none() || partition.as_ref().is_some_and(|partition| partition.is_disk_hung()) {
            return log;
        }
        let path = partition.and_then(|partition| partition.inspect(|snapshot| snapshot.dir().join(FILE_NAME)));
        let Some(path) = path else {
            // The replica is offline or was removed.
            log.file_problem = None;
            return log;
        };
        let context = self.context.clone();
        let sync = move || {
            log.sync_file(&*context.io.disk, &path);
            log
        };
        self.context.io.disk_threads.run(sync).await
    }

    /// Removes the gaps that need no further work, and the file together with the last one.
    async fn advance_log(&self, repairer: &SegmentRepairer, log: &mut LogGaps) {
        let gaps = std::mem::take(&mut log.gaps);
        let Some(partition) = log.partition.upgrade() else {
            return;
        };
        for mut gap in gaps {
            if !self.advance(repairer, &partition, &mut gap).await {
                log.gaps.push(gap);
            }
        }
        let path = partition.inspect(|snapshot| snapshot.dir().join(FILE_NAME));
        let Some(path) = path.filter(|_| !log.is_pending()) else {
            return;
        };
        let context = self.context.clone();
        let remove = move || context.io.disk.remove_file(&path);
        if let Err(error) = self.context.io.disk_threads.run(remove).await {
            // The next start only repeats the copy.
            tracing::debug!(partition = %partition.name(), %error, "cannot remove the list of a log's gaps");
        }
    }

    /// Returns whether the gap needs no further work.
    async fn advance(&self, repairer: &SegmentRepairer, partition: &Arc<Partition>, gap: &mut Gap) -> bool {
        let Some(status) = partition.inspect(|log| *log.status()) else {
            return true;
        };
        if status.suspect_offset.is_some() || partition.is_disk_hung() || !repairer.is_in_sync(partition) {
            return false;
        }
        let start = gap.offsets.start.max(status.log_start_offset);
        let end = gap.offsets.end;
        if start >= end || status.log_end_offset < end {
            return true;
        }
        // A follower has usually fetched the records again.
        let checked_from = if gap.is_inherited { end - 1 } else { start };
        gap.is_confirmed = gap.is_confirmed || !self.has_records(partition, checked_from..end).await;
        if !gap.is_confirmed {
            return true;
        }
        let mut is_done = true;
        for (replica, is_in_sync) in repairer.other_replicas(partition) {
            let mut remaining = gap.positions.get(&replica).map_or(start, |next| start.max(*next))..end;
            if is_in_sync
                && !remaining.is_empty()
                && let Err(reason) = self.copy_from(repairer, replica, partition, &mut remaining).await
                && self.failure_logs.is_due(self.context.io.clock.monotonic())
            {
                tracing::warn!(
                    partition = %partition.name(), %replica, %reason,
                    "cannot set aside the records in a gap yet; retrying. Do not remove that replica"
                );
            }
            gap.positions.insert(replica, remaining.start);
            is_done &= remaining.is_empty();
        }
        is_done
    }

    async fn has_records(&self, partition: &Arc<Partition>, offsets: Range<Offset>) -> bool {
        let partition = partition.clone();
        let check = move |blocking| {
            let part = partition.read_log(blocking, |log| TailPart::first_from(log, offsets.start));
            matches!(part, Some(Ok(Some(part))) if part.offsets.start < offsets.end)
        };
        self.context.io.disk_threads.run_blocking(check).await
    }

    /// Copies the replica's batches in `remaining` that this log lacks, and advances its start past them.
    async fn copy_from(
        &self,
        repairer: &SegmentRepairer,
        replica: NodeId,
        partition: &Arc<Partition>,
        remaining: &mut Range<Offset>,
    ) -> Result<(), String> {
        let connection = self.cluster.connect(replica, "repair").await?;
        while remaining.start < remaining.end {
            let records = repairer
                .fetch(&connection, partition, remaining.start, remaining.end)
                .await?;
            if records.is_empty() {
                return Err("the replica returns no records".to_owned());
            }
            let Some(next) = batches_in(&records, remaining).last().map(|batch| batch.next_offset()) else {
                remaining.start = remaining.end;
                break;
            };
            let set_aside = self.set_aside.clone();
            let partition = partition.clone();
            let gap = remaining.clone();
            let store = move |blocking| store_missing_batches(blocking, &set_aside, &partition, &records, &gap);
            self.context.io.disk_threads.run_blocking(store).await?;
            remaining.start = next;
        }
        Ok(())
    }
}

impl LogGaps {
    fn is_pending(&self) -> bool {
        !self.gaps.is_empty() || self.file_problem.is_some()
    }

    /// Adds the gaps in the file, and stores the new ones in it. Blocks on disk I/O.
    fn sync_file(&mut self, disk: &dyn Disk, path: &Path) {
        let synced = self.read_file(disk, path).and_then(|()| self.write_file(disk, path));
        self.file_problem = synced.err().map(|error| {
            format!(
                "cannot read or write the list of gaps {}: {error}. Free disk space or repair the disk. If the file is \
                 corrupt, compare the partition's replicas with kafka-dump-log.sh, and then delete the file",
                path.display()
            )
        });
    }

    fn read_file(&mut self, disk: &dyn Disk, path: &Path) -> io::Result<()> {
        if self.is_file_read {
            return Ok(());
        }
        let bytes = match disk.read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let inherited: Option<Vec<_>> = String::from_utf8_lossy(&bytes).lines().map(parse_gap).collect();
        let inherited = inherited.ok_or_else(|| io::Error::other("it is corrupt"))?;
        self.gaps.retain(|gap| !inherited.contains(&gap.offsets));
        self.gaps
            .extend(inherited.into_iter().map(|offsets| Gap::new(offsets, true)));
        self.is_file_read = true;
        Ok(())
    }

    fn write_file(&self, disk: &dyn Disk, path: &Path) -> io::Result<()> {
        if self.gaps.iter().all(|gap| gap.is_inherited) {
            return Ok(());
        }
        let lines = self
            .gaps
            .iter()
            .map(|gap| format!("{} {}\n", gap.offsets.start.0, gap.offsets.end.0));
        disk.replace(path, Vec::from_iter(lines).concat().as_bytes())
    }
}

impl Gap {
    fn new(offsets: Range<Offset>, is_inherited: bool) -> Self {
        Self {
            offsets,
            is_inherited,
            is_confirmed: false,
            positions: BTreeMap::new(),
        }
    }
}

/// Returns whether the first or the last batch of `file` is missing within the local log, or unreadable.
fn lacks(blocking: Blocking, partition: &Partition, file: &GapFile) -> bool {
    let local = partition.inspect(|log| log.local_start_offset()..log.status().log_end_offset);
    [file.first, file.last].into_iter().any(|offset| {
        local.as_ref().is_some_and(|local| local.contains(&offset)) && {
            let own = partition.read_log(blocking, |log| TailPart::first_header_from(log, offset));
            !matches!(own, Some(Ok(Some(own))) if own.base_offset() <= offset)
        }
    })
}

/// Sets aside the batches in `gap` that the log lacks or cannot read.
fn store_missing_batches(
    blocking: Blocking,
    set_aside: &SetAsideRecords,
    partition: &Partition,
    records: &[u8],
    gap: &Range<Offset>,
) -> Result<(), String> {
    let missing = Vec::from_iter(batches_in(records, gap).filter(|batch| {
        let own = partition.read_log(blocking, |log| TailPart::first_header_from(log, batch.first_offset()));
        !matches!(own, Some(Ok(Some(own))) if own.next_offset() == batch.next_offset())
    }));
    let Some((first, last)) = missing.first().zip(missing.last()) else {
        return Ok(());
    };
    let bytes = Vec::from_iter(missing.iter().map(Batch::bytes)).concat();
    set_aside.store(partition, first.first_offset()..last.next_offset(), &bytes)
}

/// Returns the leading batches that overlap `gap`.
fn batches_in<'a>(records: &'a [u8], gap: &'a Range<Offset>) -> impl Iterator<Item = Batch<'a>> {
    Batches::new(records)
        .map_while(Result::ok)
        .take_while(|batch| batch.first_offset() < gap.end && batch.next_offset() > gap.start)
}

/// Parses a line with the first offset of a gap and the offset after it.
fn parse_gap(line: &str) -> Option<Range<Offset>> {
    let (start, end) = line.split_once(' ')?;
    Some(Offset(start.parse().ok()?)..Offset(end.parse().ok()?))
}

const FILE_NAME: &str = "uncopied-gaps";
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
