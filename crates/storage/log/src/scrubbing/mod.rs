//! Detection and repair of silent data corruption. All segments are scrubbed periodically, and data that a fetch
//! reads from disk is verified. Corrupt data is never served, and its segment is rebuilt from another replica.
//!
//! A batch's checksum does not cover its offset or leader epoch, so these are checked against the neighboring batches.

mod repair;
mod scrub;

pub use repair::{OpenTransactions, Repair};
pub use scrub::{Corruption, Scrub, ScrubStep};

use klamm_records::Batch;
use klamm_types::{LeaderEpoch, Offset};

use crate::batch_reader::{BatchReader, ReadError};
use crate::error::Result;
use crate::region::FileRegion;

/// Validates a sequence of consecutive batches.
#[derive(Debug)]
pub(crate) struct SequenceChecker {
    /// The range of offsets, `from..end`, that the remaining batches may have.
    from: Offset,
    end: Offset,
    /// The leader epochs of the previous two batches, oldest first.
    epochs: [Option<LeaderEpoch>; 2],
    /// The position of the previous batch.
    previous_position: u32,
}

/// The position of a corrupt batch and the reason.
#[derive(Debug)]
pub(crate) struct InvalidBatch {
    position: u32,
    pub(crate) reason: String,
}

impl SequenceChecker {
    pub(crate) fn new(from: Offset, end: Offset) -> Self {
        Self {
            from,
            end,
            epochs: [None; 2],
            previous_position: 0,
        }
    }

    pub(crate) fn check(&mut self, position: u32, batch: &Batch<'_>) -> std::result::Result<(), InvalidBatch> {
        batch.verify_crc().map_err(|e| InvalidBatch {
            position,
            reason: e.to_string(),
        })?;
        let first = batch.base_offset();
        let last = batch.last_offset();
        let epoch = batch.leader_epoch();
        let is_legacy = batch.magic() < 2;
        if last < self.from || !is_legacy && first < self.from {
            // Either this batch or the previous one may have the wrong offset.
            let reason = format!(
                "offsets {first} to {last} are out of order; the next expected offset is {}",
                self.from
            );
            return Err(InvalidBatch {
                position: self.previous_position,
                reason,
            });
        }
        if last >= self.end {
            let reason = format!("offset {last} is past the end of the segment at offset {}", self.end);
            return Err(InvalidBatch { position, reason });
        }
        // Leader epochs can restart after a cluster loses its metadata. However, a single batch with a different epoch
        // between two batches of the same epoch is always corrupt.
        let [earlier, between] = self.epochs;
        if let Some(between) = between.filter(|between| !is_legacy && earlier == Some(epoch) && *between != epoch) {
            let reason = format!("a batch with leader epoch {between} is between batches with leader epoch {epoch}");
            return Err(InvalidBatch {
                position: self.previous_position,
                reason,
            });
        }
        (self.from, self.previous_position) = (batch.next_offset(), position);
        if !is_legacy {
            self.epochs = [between, Some(epoch)];
        }
        Ok(())
    }
}

impl FileRegion {
    /// Verifies the complete batches in the region and returns the location of the first corrupt one.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn find_corruption(&self) -> Result<Option<Corruption>> {
        let corruption = self.check_batches()?;
        if let Some(ahead) = self.read_ahead.as_ref().filter(|_| corruption.is_none()) {
            ahead.remove(&self.range());
        }
        Ok(corruption)
    }

    fn check_batches(&self) -> Result<Option<Corruption>> {
        let start = self.position as u32;
        let end = self.position + u64::from(self.len);
        let segment = self.segment;
        let mut batches = BatchReader::new(self.file.as_ref(), start, segment.size_bytes).stopping_near(end as u32);
        let mut checker = SequenceChecker::new(segment.base_offset, segment.end_offset);
        checker.previous_position = start;
        loop {
            let (invalid, is_past_region) = match batches.next() {
                // The batch after the region is needed to verify the offsets of the region's last batch.
                Ok(Some((position, batch))) => (checker.check(position, &batch).err(), u64::from(position) >= end),
                Ok(None) => return Ok(None),
                Err(ReadError::Corrupt { position, reason }) => (Some(InvalidBatch { position, reason }), true),
                Err(ReadError::Disk(source)) => {
                    return Err(ReadError::Disk(source).into_log_error(std::path::Path::new("a segment")));
                }
            };
            match invalid {
                Some(InvalidBatch { position, reason }) if u64::from(position) < end => {
                    return Ok(Some(Corruption {
                        segment: segment.base_offset,
                        position,
                        reason,
                    }));
                }
                _ if is_past_region => return Ok(None),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use klamm_records::{BatchBuilder, BatchSpec};
    use klamm_types::Timestamp;

    use super::*;

    /// Returns the index of the batch that is reported as corrupt, if any.
    fn check(epochs: &[i32]) -> Option<u32> {
        let mut checker = SequenceChecker::new(Offset(0), Offset(100));
        (0..).zip(epochs).find_map(|(number, epoch)| {
            let mut builder = BatchBuilder::new(BatchSpec {
                base_offset: Offset(i64::from(number)),
                leader_epoch: LeaderEpoch(*epoch),
                ..BatchSpec::default()
            });
            builder.push(Timestamp(1), None, None);
            let bytes = builder.build();
            let batch = Batch::parse(&bytes).unwrap().unwrap();
            checker.check(number, &batch).err().map(|invalid| invalid.position)
        })
    }

    #[test]
    fn epochs_may_restart_but_one_batch_must_not_interrupt_an_epoch() {
        assert_eq!(check(&[0, 2, 2, 6]), None);
        assert_eq!(check(&[6, 6, 1, 1, 2, 6]), None);
        assert_eq!(check(&[6, 7, 6]), Some(1));
        assert_eq!(check(&[6, 6, 2, 6]), Some(2));
    }
}
