//! Finds offsets that no segment file has, because a file was removed or has lost its end.

use std::ops::Range;

use klamm_types::Offset;

use super::LogSnapshot;
use crate::error::{DiskContext, Result};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingOffsets(pub Range<Offset>);

impl MissingOffsets {
    /// Returns the first missing offsets of a log. In a compacted log, a file that was already gone at startup cannot be told
    /// from a compaction gap. Reads the end of each sealed segment, so it blocks on disk I/O.
    pub fn find(log: &LogSnapshot) -> Result<Option<Self>> {
        let is_compacted = log.config.is_compact || log.status().cleaned_to.is_some();
        for (index, segment) in log.segments.sealed().iter().enumerate() {
            let path = segment.path(&log.dir);
            let stored_end = if !log.dir.env.disk.exists(&path).disk("check the existence of", &path)? {
                segment.base_offset()
            } else if is_compacted {
                continue;
            } else {
                segment.next_offset(&log.dir)?
            };
            let missing = stored_end.max(log.log_start_offset())..log.segments.sealed_end_offset(index);
            if !missing.is_empty() {
                return Ok(Some(Self(missing)));
            }
        }
        Ok(None)
    }
}
