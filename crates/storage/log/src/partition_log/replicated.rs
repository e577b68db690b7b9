//! Appends of batches that already have offsets: on followers and in the metadata quorum.

use std::borrow::Cow;

use klamm_records::{Batch, Batches};
use klamm_types::{LeaderEpoch, Offset, Timestamp};

use super::PartitionLog;
use super::append::{AppendInfo, AppendOrigin, Appender, PreparedAppend, corrupt};
use crate::error::{LogError, Result};
use crate::removal::{LogStartReason, TruncationReason};

impl PartitionLog {
    /// Appends batches fetched from the leader, keeping their offsets and without a size limit. Skips an incomplete
    /// final batch, and batches with an epoch newer than `leader_epoch`, which come from a different leader than the
    /// fetch was meant for.
    pub fn append_as_follower(&mut self, bytes: &[u8], leader_epoch: LeaderEpoch) -> Result<AppendInfo> {
        self.health.check()?;
        let appender = Appender { log: self };
        let segments = appender.prepare_replicated(bytes, leader_epoch, AppendOrigin::Replication)?;
        appender.append_prepared(segments)
    }

    /// Returns whether the log end offset falls inside the first batch in `bytes` and all earlier records are deleted. This
    /// happens because the leader, whose log starts at `leader_start`, sends the complete batch even if the batch's first
    /// records are deleted.
    pub fn ends_inside_first_batch(&self, bytes: &[u8], leader_start: Offset) -> bool {
        let first = || Batches::new(bytes).next().and_then(std::result::Result::ok);
        let is_within =
            |batch: Batch<'_>| batch.first_offset() < self.log_end_offset && batch.last_offset() >= self.log_end_offset;
        leader_start.max(self.log_start_offset) >= self.log_end_offset && first().is_some_and(is_within)
    }

    /// Like [`Self::append_as_follower`], but for batches for which [`Self::ends_inside_first_batch`] returns `true`. The
    /// old log end offset becomes the log start offset.
    pub fn append_across_log_start(&mut self, bytes: &[u8], leader_epoch: LeaderEpoch) -> Result<AppendInfo> {
        let start = self.log_end_offset;
        let first = Batches::new(bytes).next().transpose().map_err(corrupt)?;
        let base = first.map_or(start, |batch| batch.first_offset());
        self.truncate_fully_and_start_at(base, TruncationReason::LeaderStart(start))?;
        let info = self.append_as_follower(bytes, leader_epoch)?;
        // The leader has deleted the records before `start`, so they were committed and the high watermark can advance.
        self.set_high_watermark(start.min(self.log_end_offset));
        self.increment_log_start_offset(self.high_watermark, LogStartReason::LeaderStart(start))?;
        Ok(info)
    }

    /// Appends batches that already have their offsets and epoch, as built by the leader of the metadata quorum.
    pub fn append_as_raft_leader(&mut self, bytes: &[u8], leader_epoch: LeaderEpoch) -> Result<AppendInfo> {
        self.health.check()?;
        for batch in Batches::new(bytes) {
            let epoch = batch.map_err(corrupt)?.leader_epoch();
            if epoch != leader_epoch {
                return Err(LogError::InvalidRecord(format!(
                    "Append from Raft leader did not set the batch epoch correctly, expected {leader_epoch} but the \
                     batch has {epoch}"
                )));
            }
        }
        let next_offset = self.log_end_offset;
        let appender = Appender { log: self };
        let segments = appender.prepare_replicated(bytes, leader_epoch, AppendOrigin::RaftLeader)?;
        let first_offset = segments.first().map_or(next_offset, |first| first.first_offset);
        let len: usize = segments.iter().map(|part| part.bytes.len()).sum();
        if len != bytes.len() || first_offset != next_offset {
            return Err(LogError::UnexpectedAppendOffset {
                first_offset,
                next_offset,
            });
        }
        appender.append_prepared(segments)
    }
}

impl Appender<'_> {
    /// Validates batches that have offsets, and splits them into parts that each fit into a segment.
    fn prepare_replicated<'a>(
        &self,
        bytes: &'a [u8],
        leader_epoch: LeaderEpoch,
        origin: AppendOrigin,
    ) -> Result<Vec<PreparedAppend<'a>>> {
        let mut parts = Vec::<PreparedAppend<'a>>::new();
        let mut start = 0;
        let mut end = 0;
        for batch in Batches::new(bytes) {
            let batch = batch.map_err(corrupt)?;
            if batch.leader_epoch() > leader_epoch {
                break;
            }
            batch.verify_crc().map_err(corrupt)?;
            let next_offset = parts
                .last()
                .map_or(self.log.log_end_offset, |part| part.last_offset + 1);
            check_order(&batch, next_offset, parts.is_empty())?;
            end += batch.size_bytes();
            let segment_bytes = self.log.config.segment_bytes as usize;
            let fits = |part: &&mut PreparedAppend<'a>| {
                let span = batch.last_offset() - part.first_offset;
                end - start <= segment_bytes && span <= i64::from(i32::MAX)
            };
            match parts.last_mut().filter(fits) {
                Some(part) => {
                    part.bytes = Cow::Borrowed(bytes.get(start..end).unwrap_or_default());
                    part.last_offset = batch.last_offset();
                    part.max_timestamp = part.max_timestamp.max(batch.max_timestamp());
                }
                None => {
                    start = end - batch.size_bytes();
                    parts.push(PreparedAppend {
                        bytes: Cow::Borrowed(batch.bytes()),
                        first_header: *batch.header(),
                        first_offset: batch.first_offset().max(next_offset).min(batch.base_offset()),
                        last_offset: batch.last_offset(),
                        max_timestamp: batch.max_timestamp(),
                        origin,
                        verification: None,
                        transaction_version: 0,
                    });
                }
            }
        }
        Ok(parts)
    }

    /// Appends the parts in order, with one write each.
    fn append_prepared(mut self, parts: Vec<PreparedAppend<'_>>) -> Result<AppendInfo> {
        let mut total = AppendInfo {
            first_offset: self.log.log_end_offset,
            last_offset: self.log.log_end_offset - 1,
            max_timestamp: Timestamp::NONE,
            log_append_time: None,
            log_start_offset: self.log.log_start_offset,
            is_duplicate: false,
            is_converted: false,
        };
        for (index, part) in parts.into_iter().enumerate() {
            let info = match self.append(&part) {
                Ok(info) => info,
                Err(error) if index == 0 => return Err(error),
                // A retry continues after the parts that are already written.
                Err(error) => return self.flush_if_due().and(Err(error)),
            };
            if index == 0 {
                total.first_offset = info.first_offset;
            }
            total.last_offset = info.last_offset;
            total.max_timestamp = total.max_timestamp.max(info.max_timestamp);
        }
        self.finish()?;
        Ok(total)
    }
}

/// Checks that offsets increase from batch to batch. Compaction may leave gaps.
fn check_order(batch: &Batch<'_>, next_offset: klamm_types::Offset, is_first: bool) -> Result<()> {
    // The header of a compressed v0 or v1 message has only the last offset, not the first. The last offset is sufficient
    // for this check.
    if is_first && batch.base_offset() < next_offset {
        return Err(LogError::UnexpectedAppendOffset {
            first_offset: batch.base_offset(),
            next_offset,
        });
    }
    if batch.last_offset() < next_offset.max(batch.base_offset()) {
        Err(LogError::OffsetsOutOfOrder)
    } else {
        Ok(())
    }
}
