//! Finds offsets that no segment file has, because a file was removed or has lost its end.

use std::ops::Range;

use klamm_types::Offset;

use super::LogSnapshot;
use crate::error::{DiskContext, Result};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingOffsets {
    pub offsets: Range<Offset>,
    /// The number of missing offsets, including those of later gaps.
    pub count: i64,
    /// Whether the segment's file has disappeared from the open log, which rules out compaction as the cause.
    pub is_file_lost: bool,
}

impl MissingOffsets {
    /// Returns the offsets of a log's first lost file, or else its first gap. In a compacted log, a file that was already gone
    /// at startup looks like a compaction gap. Reads the end of each sealed segment, so it blocks on disk I/O.
    pub fn find(log: &LogSnapshot) -> Result<Option<Self>> {
        let is_compacted = log.config.is_compact || log.status().cleaned_to.is_some();
        let mut first_gap = None;
        let mut count = 0;
        for (index, segment) in log.segments.sealed().iter().enumerate() {
            let path = segment.path(&log.dir);
            let is_file_lost = !log.dir.env.disk.exists(&path).disk("check the existence of", &path)?;
            let stored_end = if is_file_lost {
                segment.base_offset()
            } else if is_compacted {
                continue;
            } else {
                segment.next_offset(&log.dir)?
            };
            let offsets = stored_end.max(log.log_start_offset())..log.segments.sealed_end_offset(index);
            count += (offsets.end.0 - offsets.start.0).max(0);
            let missing = (!offsets.is_empty()).then_some(Self {
                offsets,
                count,
                is_file_lost,
            });
            if is_file_lost && missing.is_some() {
                return Ok(missing);
            }
            first_gap = first_gap.or(missing);
        }
        Ok(first_gap.map(|gap| Self { count, ..gap }))
    }

    /// Returns whether the segment before a gap also lacks records. Only compaction causes that, which the replica may have
    /// copied from its leader before the topic's policy changed. Reads that whole segment.
    pub fn is_due_to_compaction(&self, log: &LogSnapshot) -> Result<bool> {
        let mut segments = log.segments.sealed().iter().rev();
        let previous = segments.find(|segment| segment.base_offset() <= self.offsets.start);
        let Some(previous) = previous.filter(|_| !self.is_file_lost) else {
            return Ok(false);
        };
        let mut expected = previous.base_offset();
        let mut is_sparse = false;
        previous.for_each_batch(&log.dir, 0..u32::MAX, |_, batch| {
            expected += i64::from(batch.records_count());
            is_sparse = batch.next_offset() != expected;
            Ok(!is_sparse)
        })?;
        Ok(is_sparse)
    }
}
