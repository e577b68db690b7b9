//! The remote segments of one partition, and the lookups by offset.
//!
//! Every lookup is derived from the segments that exist now. Unlike in Kafka, there is no stored highest offset, which could
//! outlive its segment or belong to another lineage (KAFKA-15241).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use klamm_types::{LeaderEpoch, Offset, TopicName, Uuid};

use crate::lineage::epoch_at;
use crate::{IgnoredRecord, Lineage, RemoteSegment, SegmentState, SegmentUpdate};

#[derive(Clone, Debug, Default)]
pub struct PartitionSegments {
    by_start: BTreeMap<SegmentKey, Arc<RemoteSegment>>,
    starts: BTreeMap<Uuid, Offset>,
    /// The segments that are being uploaded or deleted.
    unfinished: BTreeSet<SegmentKey>,
    /// The segments that end in records which a later leader did not have, because of an unclean election or because the only
    /// replica lost its disk. The set is stored, because the leader epochs that prove it expire with the log start offset.
    discarded: BTreeSet<Uuid>,
    finished_bytes: u64,
    /// The largest difference between the first and the last offset of any segment so far, which limits the search for the
    /// segments that contain an offset.
    span_max: i64,
}

type SegmentKey = (Offset, Uuid);

/// A segment, and a range of offsets for which it has a log's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    pub segment: Arc<RemoteSegment>,
    pub offsets: Range<Offset>,
}

impl PartialEq for PartitionSegments {
    fn eq(&self, other: &Self) -> bool {
        self.by_start == other.by_start
    }
}

impl Eq for PartitionSegments {}

impl PartitionSegments {
    pub(crate) const fn new() -> Self {
        Self {
            by_start: BTreeMap::new(),
            starts: BTreeMap::new(),
            unfinished: BTreeSet::new(),
            discarded: BTreeSet::new(),
            finished_bytes: 0,
            span_max: 0,
        }
    }

    pub(crate) fn insert(&mut self, mut segment: RemoteSegment) -> Result<(), IgnoredRecord> {
        if self.starts.contains_key(&segment.id.id) {
            return Err(IgnoredRecord::InvalidTransition);
        }
        if let Some(name) = self.topic().filter(|name| **name == segment.id.topic) {
            // Share the string.
            segment.id.topic = name.clone();
        }
        let key = (segment.start_offset, segment.id.id);
        if segment.is_finished() {
            self.finished_bytes += u64::from(segment.size_bytes);
        } else {
            self.unfinished.insert(key);
        }
        self.span_max = self.span_max.max(segment.end_offset - segment.start_offset);
        self.starts.insert(key.1, key.0);
        self.by_start.insert(key, Arc::new(segment));
        Ok(())
    }

    pub(crate) fn update(&mut self, update: SegmentUpdate) -> Result<(), IgnoredRecord> {
        let old = self.get(update.id.id).ok_or(IgnoredRecord::UnknownSegment)?.clone();
        if !old.state.allows(update.state) {
            return Err(IgnoredRecord::InvalidTransition);
        }
        let key = (old.start_offset, old.id.id);
        self.by_start.remove(&key);
        self.starts.remove(&key.1);
        if !self.unfinished.remove(&key) {
            self.finished_bytes -= u64::from(old.size_bytes);
        }
        if update.state == SegmentState::DeleteFinished {
            self.discarded.remove(&key.1);
            return Ok(());
        }
        self.insert(RemoteSegment {
            broker_id: update.broker_id,
            event_timestamp: update.event_timestamp,
            custom_metadata: update.custom_metadata,
            state: update.state,
            ..Arc::unwrap_or_clone(old)
        })
    }

    /// Marks the segments as discarded whose offsets `upload` reuses or precedes in a newer leader epoch.
    pub(crate) fn discard_replaced_by(&mut self, upload: &RemoteSegment) {
        let is_replaced =
            |old: &&Arc<RemoteSegment>| upload.epoch_at(old.end_offset.min(upload.end_offset)) > Some(old.last_epoch());
        let replaced: Vec<Uuid> = self
            .reaching(upload.start_offset)
            .filter(is_replaced)
            .map(|old| old.id.id)
            .collect();
        self.discarded.extend(replaced);
    }

    pub(crate) fn discard(&mut self, id: Uuid) {
        if self.starts.contains_key(&id) {
            self.discarded.insert(id);
        }
    }

    /// Returns whether a later leader did not have the last record of `segment`, which may thus be the only copy.
    pub fn is_discarded(&self, segment: &RemoteSegment) -> bool {
        self.discarded.contains(&segment.id.id)
    }

    /// Returns the IDs of the segments that a leader with `lineage` discards, and that are not marked yet.
    pub fn discarded_by(&self, lineage: &Lineage) -> Vec<Uuid> {
        let is_replaced = |segment: &&Arc<RemoteSegment>| {
            epoch_at(&lineage.epochs, segment.end_offset) > Some(segment.last_epoch())
                && !self.is_discarded(segment)
                && self
                    .locate(segment.end_offset, lineage)
                    .is_none_or(|part| part.segment.id != segment.id)
        };
        self.reaching(Offset::ZERO)
            .filter(is_replaced)
            .map(|segment| segment.id.id)
            .collect()
    }

    pub fn get(&self, id: Uuid) -> Option<&Arc<RemoteSegment>> {
        self.by_start.get(&(*self.starts.get(&id)?, id))
    }

    pub fn topic(&self) -> Option<&TopicName> {
        self.iter().next().map(|segment| &segment.id.topic)
    }

    /// Returns the segments in all states, by start offset.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<RemoteSegment>> {
        self.by_start.values()
    }

    /// Returns the segments that are being uploaded or deleted.
    pub fn unfinished(&self) -> impl Iterator<Item = &Arc<RemoteSegment>> {
        self.unfinished.iter().filter_map(|key| self.by_start.get(key))
    }

    pub fn len(&self) -> usize {
        self.by_start.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_start.is_empty()
    }

    /// Returns the total size of the finished segments of all lineages.
    pub fn finished_bytes(&self) -> u64 {
        self.finished_bytes
    }

    /// Returns the finished segments that end at or after `offset`, by start offset.
    fn reaching(&self, offset: Offset) -> impl Iterator<Item = &Arc<RemoteSegment>> {
        let segments = self.by_start.range((offset - self.span_max, Uuid::ZERO)..);
        let segments = segments.map(|(_, segment)| segment);
        segments.filter(move |segment| segment.is_finished() && segment.end_offset >= offset)
    }

    /// Returns the finished segments of all lineages that have `offset`.
    pub fn containing(&self, offset: Offset) -> impl Iterator<Item = &Arc<RemoteSegment>> {
        self.reaching(offset)
            .take_while(move |segment| segment.start_offset <= offset)
    }

    /// Returns the segment that has the log's record at `offset` and the most records after it.
    pub fn locate(&self, offset: Offset, lineage: &Lineage) -> Option<Coverage> {
        let shared = self.containing(offset);
        let shared = shared.filter_map(|segment| Some((lineage.shared_end(segment, offset)?, segment)));
        let bridge = || {
            self.bridge(offset, lineage)
                .map(|segment| (segment.next_offset(), segment))
        };
        shared
            .max_by_key(|(end, _)| *end)
            .or_else(bridge)
            .map(|(end, segment)| Coverage {
                segment: segment.clone(),
                offsets: offset..end,
            })
    }

    /// Returns a segment that has the log's records from `offset` to its end, although it assigns other epochs to some offsets.
    ///
    /// A replica that copies a compacted log sees an epoch start at its first remaining record, and may miss an epoch entirely.
    /// Two logs that agree on the epoch of a record have the same history before it, so a segment belongs to the log if
    /// consecutive segments lead from it to such a record.
    fn bridge(&self, offset: Offset, lineage: &Lineage) -> Option<&Arc<RemoteSegment>> {
        lineage.epoch_at(offset)?;
        // An uploader that saw an epoch start late has no records in between, so no whole segment can be in the older epoch.
        let is_possible = |segment: &&Arc<RemoteSegment>| {
            segment.end_offset < lineage.end_offset
                && lineage.epoch_at(segment.start_offset) <= Some(segment.last_epoch())
                && !self.is_discarded(segment)
        };
        let leads_to_log = |first: &&Arc<RemoteSegment>| {
            let mut chain = std::iter::successors(Some(*first), |segment| {
                let successors = self.containing(segment.next_offset()).filter(is_possible);
                successors
                    .filter(|next| next.continues(segment))
                    .max_by_key(|next| next.end_offset)
            });
            chain.any(|segment| lineage.epoch_at(segment.end_offset) == Some(segment.last_epoch()))
        };
        self.containing(offset)
            .filter(is_possible)
            .filter(leads_to_log)
            .max_by_key(|segment| segment.end_offset)
    }

    /// Returns the first offset in `offsets` for which a segment has the log's record.
    pub fn first_covered(&self, offsets: Range<Offset>, lineage: &Lineage) -> Option<Offset> {
        let known_from = lineage.epochs.first()?.start_offset.max(offsets.start);
        let mut first = offsets.end;
        for segment in self.reaching(known_from) {
            if segment.start_offset >= first || first <= known_from {
                break;
            }
            let starts = segment.epochs.iter().map(|entry| entry.start_offset.max(known_from));
            let mut shared = starts.filter(|start| lineage.shared_end(segment, *start).is_some());
            first = shared.next().map_or(first, |start| start.min(first));
        }
        if first > known_from && self.bridge(known_from, lineage).is_some() {
            first = known_from;
        }
        (first < offsets.end).then_some(first)
    }

    /// Returns the segments that have the log's records in `offsets`, in order and without overlap. Skips any gap.
    pub fn chain<'a>(&'a self, offsets: Range<Offset>, lineage: &'a Lineage) -> impl Iterator<Item = Coverage> + 'a {
        let mut from = offsets.start;
        std::iter::from_fn(move || {
            let mut next = self.locate(self.first_covered(from..offsets.end, lineage)?, lineage)?;
            next.offsets.end = next.offsets.end.min(offsets.end);
            from = next.offsets.end;
            Some(next)
        })
    }

    /// Returns the offset up to which remote storage has all of the log's records, starting at `from`.
    ///
    /// A segment that ends in another lineage does not count, because a follower cannot restart at its end.
    pub fn uploaded_end(&self, mut from: Offset, lineage: &Lineage) -> Offset {
        loop {
            let is_shared =
                |segment: &&Arc<RemoteSegment>| lineage.shared_end(segment, from) == Some(segment.next_offset());
            match self
                .containing(from)
                .filter(is_shared)
                .map(|segment| segment.next_offset())
                .max()
                .or_else(|| self.bridge(from, lineage).map(|segment| segment.next_offset()))
            {
                Some(end) => from = end,
                None => return from,
            }
        }
    }

    /// Returns the segment that has `offset` in `epoch` and ends first.
    pub fn with_record(&self, offset: Offset, epoch: LeaderEpoch) -> Option<&Arc<RemoteSegment>> {
        let matching = self
            .containing(offset)
            .filter(|segment| segment.epoch_at(offset) == Some(epoch));
        matching.min_by_key(|segment| segment.end_offset)
    }

    /// Returns the segment that most likely has the record before `offset`, for a log that has lost its earlier leader epochs.
    /// `epoch` is the log's epoch at `offset`. A segment that also has that record is certain. Otherwise the newest epoch wins,
    /// because it replaced the others.
    pub fn predecessor(&self, offset: Offset, epoch: LeaderEpoch) -> Option<&Arc<RemoteSegment>> {
        let previous = offset - 1;
        let is_possible =
            |segment: &&Arc<RemoteSegment>| segment.epoch_at(previous).is_some_and(|before| before <= epoch);
        let candidates = self.containing(previous).filter(is_possible);
        candidates.max_by_key(|segment| (segment.epoch_at(offset) == Some(epoch), segment.epoch_at(previous)))
    }
}
