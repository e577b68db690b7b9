//! What was read of the log for a member, as far as offsets tell: no record is looked at.

use klamm_types::Offset;

/// Offsets from one to another, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetRange {
    pub first: Offset,
    pub last: Offset,
}

/// A read of the partition's log.
#[derive(Clone, Copy, Debug)]
pub struct LogRead<'a> {
    /// Where it began: [`SharePartition::next_fetch_offset`](super::SharePartition::next_fetch_offset) of then. Between it and
    /// the first batch there are no records: compaction has removed them.
    pub from: Offset,
    /// The record batches that were read, from base to last offset, in order.
    pub batches: &'a [OffsetRange],
    /// What no member may see, in order: with `share.isolation.level` read_committed, the batches of aborted transactions.
    /// Also batches without a record for members, such as markers.
    pub hidden: &'a [OffsetRange],
}

impl OffsetRange {
    /// Nothing if it would hold no offset.
    pub(super) fn new(first: Offset, last: Offset) -> Option<Self> {
        (first <= last).then_some(Self { first, last })
    }

    /// The offsets in it; 0 if it ends before it begins.
    pub fn count(self) -> i64 {
        (self.last - self.first + 1).max(0)
    }

    /// What both hold.
    pub(super) fn within(self, other: Self) -> Option<Self> {
        Self::new(self.first.max(other.first), self.last.min(other.last))
    }
}

impl LogRead<'_> {
    /// Divides records that no member has had into in-flight batches: about `room` records, whole record batches if possible,
    /// and in each at least `batch_size` unless it is the last.
    pub(super) fn divide(&self, new: OffsetRange, room: i64, batch_size: i64) -> Vec<OffsetRange> {
        let last = if room < new.count() {
            self.end_of_batch(new.first, new.first + room - 1).min(new.last)
        } else {
            new.last
        };
        let mut ranges = Vec::new();
        let mut first = new.first;
        let after = self.batches.partition_point(|batch| batch.first <= first);
        for batch in self.batches[after..].iter().take_while(|batch| batch.first <= last) {
            if batch.first - first >= batch_size {
                ranges.extend(OffsetRange::new(first, batch.first - 1));
                first = batch.first;
            }
        }
        ranges.extend(OffsetRange::new(first, last));
        ranges
    }

    /// The last offset of the record batch that `offset` is in; `offset` itself if it is in none, or if there would be too many
    /// records from `first` on.
    fn end_of_batch(&self, first: Offset, offset: Offset) -> Offset {
        let index = self.batches.partition_point(|batch| batch.last < offset);
        match self.batches.get(index) {
            Some(batch) if batch.first <= offset && batch.last - first < WHOLE_BATCHES_RECORDS_MAX => batch.last,
            _ => offset,
        }
    }
}

/// Records that are acquired over a limit to keep their batch together. Kafka has no such bound; each record may later need
/// a state of its own.
const WHOLE_BATCHES_RECORDS_MAX: i64 = 65_536;
