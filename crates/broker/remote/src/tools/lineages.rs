//! Separates the uploads of one partition into lineages: logs that existed at some time, each without records of another.
//!
//! Leader epochs distinguish the logs before and after an unclean election or a lost disk. They do not after a rollback to an
//! offline backup, because the cluster then reuses its epochs. The uploads are therefore first replayed in the order of their upload
//! times, and a new timeline starts where an upload contradicts the records of an earlier one. Epochs then separate each timeline.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use klamm_log::SegmentIndexes;
use klamm_records::{BatchHeader, Batches};
use klamm_remote_metadata::{Catalog, Coverage, Lineage, RemoteSegment};
use klamm_types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

use crate::context::lineage;
use crate::error::{Result, TieringError};
use crate::storage::{IndexKind, SegmentObjects, SegmentStorage};

#[derive(Debug)]
pub struct StoredLineage {
    pub last_epoch: LeaderEpoch,
    pub last_upload: Timestamp,
    pub(super) parts: Vec<Coverage>,
    /// The uploads whose records are all in this lineage.
    pub(super) covered: BTreeSet<Uuid>,
}

/// A finished upload within a timeline.
#[derive(Clone)]
pub(super) struct Upload<'a> {
    objects: &'a SegmentObjects,
    segment: Arc<RemoteSegment>,
    /// The offset from which a rollback has discarded the records, or else the segment's next offset.
    end: Offset,
}

impl StoredLineage {
    /// Returns the offsets from the first uploaded record to the last one.
    pub fn offsets(&self) -> Range<Offset> {
        let ends = self.parts.first().zip(self.parts.last());
        ends.map_or_else(Range::default, |(first, last)| first.offsets.start..last.offsets.end)
    }

    /// Returns the offsets in between that the bucket lacks.
    pub fn gaps(&self) -> Vec<Range<Offset>> {
        let between = self
            .parts
            .windows(2)
            .map(|pair| pair[0].offsets.end..pair[1].offsets.start);
        between.filter(|gap| !gap.is_empty()).collect()
    }

    pub fn size_bytes(&self) -> u64 {
        self.parts.iter().map(|part| u64::from(part.segment.size_bytes)).sum()
    }

    pub(super) fn contains(&self, offset: Offset) -> bool {
        self.parts.iter().any(|part| part.offsets.contains(&offset))
    }
}

impl<'a> Upload<'a> {
    pub(super) fn new(objects: &'a SegmentObjects, mut segment: RemoteSegment) -> Self {
        if segment.event_timestamp == Timestamp::NONE {
            segment.event_timestamp = objects.modified();
        }
        Self {
            objects,
            end: segment.next_offset(),
            segment: Arc::new(segment),
        }
    }

    fn offsets(&self) -> Range<Offset> {
        self.segment.start_offset..self.end
    }

    /// Returns the last offset at which both uploads have the same leader epoch.
    fn last_common_offset(&self, other: &Self) -> Option<Offset> {
        let own = Lineage {
            epochs: self.segment.epochs.clone(),
            end_offset: self.end,
        };
        let starts = own.epochs.iter().chain(&other.segment.epochs);
        starts
            .filter_map(|entry| own.shared_end(&other.segment, entry.start_offset))
            .max()
            .map(|end| end - 1)
    }

    /// Returns whether the uploads have, or may have, different records at `offset`.
    async fn contradicts(&self, storage: &Arc<SegmentStorage>, other: &Self, offset: Offset) -> Result<bool> {
        let summary = |upload: &Self| {
            (
                upload.offsets(),
                upload.segment.size_bytes,
                upload.segment.max_timestamp,
            )
        };
        match (
            self.batch_at(storage, offset).await,
            other.batch_at(storage, offset).await,
        ) {
            (Ok(first), Ok(second)) => Ok(first
                .zip(second)
                .is_some_and(|(a, b)| (a.base_offset(), a.crc()) != (b.base_offset(), b.crc()))),
            (Err(TieringError::Corrupt { .. }), _) | (_, Err(TieringError::Corrupt { .. })) => {
                Ok(summary(self) != summary(other))
            }
            (Err(error), _) | (_, Err(error)) => Err(error),
        }
    }

    /// Returns whether the upload has, or may have, a record in `offsets` at which `log` is already in a newer leader epoch.
    async fn has_replaced_records(
        &self,
        storage: &Arc<SegmentStorage>,
        offsets: &Range<Offset>,
        log: &Lineage,
    ) -> Result<bool> {
        let is_replaced =
            |offset: Offset| offsets.contains(&offset) && self.segment.epoch_at(offset) < log.epoch_at(offset);
        let starts: BTreeSet<Offset> = log
            .epochs
            .iter()
            .map(|entry| entry.start_offset.max(offsets.start))
            .filter(|start| is_replaced(*start))
            .collect();
        for start in starts {
            match self.batch_from(storage, start).await {
                Ok(Some(batch)) if is_replaced(batch.base_offset().max(start)) => return Ok(true),
                Ok(_) => {}
                Err(TieringError::Corrupt { .. }) => return Ok(true),
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// Returns the batch with `offset`, or `None` if compaction, which each replica runs separately, has changed or removed it.
    async fn batch_at(&self, storage: &Arc<SegmentStorage>, offset: Offset) -> Result<Option<BatchHeader>> {
        Ok(self.batch_from(storage, offset).await?.filter(|batch| {
            batch.base_offset() <= offset
                && batch.records_count() > batch.last_offset_delta()
                && !batch.has_delete_horizon()
        }))
    }

    /// Returns the first batch that ends at or after `offset`.
    async fn batch_from(&self, storage: &Arc<SegmentStorage>, offset: Offset) -> Result<Option<BatchHeader>> {
        let reader = self.objects.open(storage, self.segment.clone()).await?;
        let Some(block) = reader.load_from(offset).await? else {
            return Ok(None);
        };
        let batch = Batches::new(&block.bytes)
            .flatten()
            .find(|batch| batch.last_offset() >= offset);
        Ok(batch.map(|batch| *batch.header()))
    }
}

/// Returns the lineages, the most recently uploaded first. `unreadable` has the start offsets of the uploads without a valid manifest.
pub(super) async fn find_lineages(
    storage: &Arc<SegmentStorage>,
    uploads: Vec<Upload<'_>>,
    unreadable: &[Offset],
) -> Result<Vec<StoredLineage>> {
    let mut found: Vec<StoredLineage> = Vec::new();
    for timeline in split_at_rollbacks(storage, uploads, unreadable).await? {
        found.extend(split_by_epochs(storage, &timeline, unreadable).await?);
    }
    // Timelines share their oldest uploads, so they can yield the same lineage or a part of one.
    found.sort_by_key(|lineage| Reverse(lineage.covered.len()));
    let mut distinct: Vec<StoredLineage> = Vec::new();
    for lineage in found {
        if !lineage.parts.is_empty() && distinct.iter().all(|other| !lineage.covered.is_subset(&other.covered)) {
            distinct.push(lineage);
        }
    }
    distinct.sort_by_key(|lineage| Reverse((lineage.last_upload, lineage.last_epoch)));
    Ok(distinct)
}

async fn split_at_rollbacks<'a>(
    storage: &Arc<SegmentStorage>,
    mut uploads: Vec<Upload<'a>>,
    unreadable: &[Offset],
) -> Result<Vec<Vec<Upload<'a>>>> {
    uploads.sort_by_key(|upload| (upload.segment.event_timestamp, upload.end));
    // The current timeline is sorted by end offset, so that an upload that continues it is compared with no other.
    let mut timelines = Vec::new();
    let mut current = Vec::<Upload<'a>>::new();
    let count = uploads.len();
    for (index, upload) in uploads.into_iter().enumerate() {
        let mut start = upload.segment.start_offset;
        let reaching = &current[current.partition_point(|earlier| earlier.end <= start)..];
        // The further uploads skipped no offset, so one that fills a hole preceded them, and the clock has stepped back since.
        let is_covered = reaching
            .iter()
            .any(|earlier| earlier.offsets().contains(&(upload.end - 1)));
        let may_be_last = index + 1 == count && (is_covered || !unreadable.is_empty());
        if follows_rollback(storage, &upload, reaching, may_be_last).await? {
            timelines.push(current.clone());
            // An unreadable upload directly before this one may be the first after the rollback.
            while let Some(before) = current.iter().find(|earlier| earlier.offsets().contains(&(start - 1)))
                && let Some(offset) = unreadable
                    .iter()
                    .find(|offset| (before.segment.start_offset..start).contains(*offset))
            {
                start = *offset;
            }
            current.retain_mut(|earlier| {
                earlier.end = earlier.end.min(start);
                !earlier.offsets().is_empty()
            });
        }
        current.insert(current.partition_point(|earlier| earlier.end <= upload.end), upload);
    }
    timelines.push(current);
    Ok(timelines)
}

/// Returns whether the log was rolled back between the `earlier` uploads and `upload`.
async fn follows_rollback(
    storage: &Arc<SegmentStorage>,
    upload: &Upload<'_>,
    earlier: &[Upload<'_>],
    is_last: bool,
) -> Result<bool> {
    let mut is_repeated = false;
    for other in earlier {
        if other.segment.start_offset < upload.end
            && let Some(offset) = other.last_common_offset(upload)
        {
            if other.contradicts(storage, upload, offset).await? {
                return Ok(true);
            }
            is_repeated = true;
        }
    }
    // If the uploads end before the first new record, the only sign is a broker that has returned to lower offsets.
    let broker = upload.segment.broker_id;
    let was_further = earlier
        .iter()
        .any(|other| other.segment.broker_id == broker && other.end > upload.end);
    Ok(is_last && is_repeated && was_further && broker != NodeId::NONE)
}

async fn split_by_epochs(
    storage: &Arc<SegmentStorage>,
    timeline: &[Upload<'_>],
    unreadable: &[Offset],
) -> Result<Vec<StoredLineage>> {
    let mut catalog = Catalog::default();
    let mut remaining = BTreeMap::new();
    let mut found = Vec::new();
    for upload in timeline {
        let segment = &upload.segment;
        // Only a repeated segment ID is rejected.
        let _ = catalog.insert(RemoteSegment {
            end_offset: upload.end - 1,
            ..RemoteSegment::clone(segment)
        });
        if upload.end == segment.next_offset() {
            remaining.insert(
                (segment.last_epoch(), upload.end, segment.event_timestamp, segment.id.id),
                upload,
            );
        }
    }
    while let Some(((last_epoch, _, last_upload, id), last)) = remaining.pop_last() {
        let epochs = read_epochs(storage, timeline, last).await?;
        let mut parts = select_parts(storage, timeline, catalog.clone(), last, &epochs).await?;
        // A segment with other epochs can bridge a gap that compaction left, but must not replace an unreadable upload.
        parts.retain(|part| {
            epochs.shared_end(&part.segment, part.offsets.start).is_some()
                || unreadable.iter().all(|offset| !part.offsets.contains(offset))
        });
        let used: BTreeSet<_> = parts
            .iter()
            .map(|part| (part.segment.id.id, part.offsets.end))
            .collect();
        let mut covered = BTreeSet::from([id]);
        for Upload { segment, end, .. } in timeline
            .iter()
            .filter(|upload| upload.end == upload.segment.next_offset())
        {
            // Logs that have the same epoch at an offset are equal up to that offset.
            if epochs.shared_end(segment, segment.end_offset).is_some() || used.contains(&(segment.id.id, *end)) {
                covered.insert(segment.id.id);
            }
        }
        remaining.retain(|(.., id), _| !covered.contains(id));
        found.push(StoredLineage {
            last_epoch,
            last_upload,
            parts,
            covered,
        });
    }
    Ok(found)
}

/// Returns the parts of the log that ends with `last`.
///
/// The bucket does not record which segments the brokers have marked as discarded. Once its replacement is deleted, such a segment
/// has the same metadata as one that bridges a compaction gap, so its records decide.
async fn select_parts(
    storage: &Arc<SegmentStorage>,
    timeline: &[Upload<'_>],
    mut catalog: Catalog,
    last: &Upload<'_>,
    log: &Lineage,
) -> Result<Vec<Coverage>> {
    let partition = last.segment.id.partition;
    let mut parts = Vec::new();
    let mut from = Offset::ZERO;
    loop {
        let Some(part) = catalog.partition(partition).chain(from..last.end, log).next() else {
            return Ok(parts);
        };
        let id = part.segment.id.id;
        if log.shared_end(&part.segment, part.offsets.start).is_none()
            && let Some(upload) = timeline.iter().find(|upload| upload.segment.id.id == id)
            && upload.has_replaced_records(storage, &part.offsets, log).await?
        {
            catalog.discard(partition, id);
        } else {
            from = part.offsets.end;
            parts.push(part);
        }
    }
}

/// Returns the leader epochs of the log that ends with `last`. They start at the log start offset at the time of that upload. If
/// its checkpoint is corrupt, the epochs come from its manifest and from the preceding upload.
async fn read_epochs<'a>(
    storage: &Arc<SegmentStorage>,
    timeline: &'a [Upload<'a>],
    last: &'a Upload<'a>,
) -> Result<Lineage> {
    let mut epochs = Vec::new();
    let mut known_from = last.end;
    let mut next = Some(last);
    while let Some(Upload { objects, segment, .. }) = next {
        let bytes = objects.read_index(storage, segment.clone(), IndexKind::Epochs).await?;
        let checkpoint = bytes.and_then(|bytes| SegmentIndexes::parse_epochs(&bytes));
        let checkpoint = checkpoint.map(|entries| lineage(&entries, segment.next_offset()));
        let checkpoint = checkpoint.filter(|log| log.shared_end(segment, segment.end_offset).is_some());
        let entries = checkpoint.as_ref().map_or(&segment.epochs, |log| &log.epochs);
        epochs.splice(
            ..0,
            entries.iter().copied().filter(|entry| entry.start_offset < known_from),
        );
        if checkpoint.is_some() {
            break;
        }
        known_from = segment.start_offset;
        let rank = |upload: &Upload<'_>| {
            let end = upload.end.min(known_from);
            (end, upload.segment.epoch_at(end - 1))
        };
        let earlier = timeline.iter().filter(|upload| {
            upload.segment.start_offset < known_from && rank(upload).1 <= segment.epoch_at(known_from)
        });
        next = earlier.max_by_key(|upload| rank(upload));
    }
    epochs.dedup_by_key(|entry| entry.epoch);
    Ok(Lineage {
        epochs,
        end_offset: last.end,
    })
}
