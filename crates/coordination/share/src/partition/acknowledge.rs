//! Ends deliveries when a member acknowledges records or its share session closes.
//!
//! An acknowledgement is atomic. It takes effect when the coordinator has persisted it. If the write fails, the records
//! stay acquired by the member.

use std::time::Duration;

use klamm_types::{ErrorCode, Offset};

use super::SharePartition;
use super::delivery::{ArchiveReason, Delivery, Outcome, RecordState};
use super::log_read::OffsetRange;
use super::write::WriteId;
use crate::ShareError;
use crate::request::invalid_request;

/// A member's acknowledgement of an inclusive range of offsets.
#[derive(Clone, Copy, Debug)]
pub struct AcknowledgementBatch<'a> {
    pub first: Offset,
    pub last: Offset,
    /// The acknowledge types: either a single type for the whole range, or one type per offset.
    pub types: &'a [AcknowledgeType],
}

/// The way in which a member acknowledges a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcknowledgeType {
    /// There was no record at the offset.
    Gap,
    Accept,
    /// The record may be redelivered to any member.
    Release,
    /// The record must not be redelivered.
    Reject,
    /// Extends the acquisition lock (KIP-1222).
    Renew,
}

impl SharePartition {
    /// Applies a member's acknowledgements. Returns the write that the response must wait for, or `None` if the response
    /// can be sent immediately.
    ///
    /// Acknowledgements before the start offset are ignored. Fails with INVALID_REQUEST for batches that are malformed or
    /// extend past the acquired records, and with INVALID_RECORD_STATE for records that the member does not hold or has
    /// already acknowledged.
    pub fn acknowledge(
        &mut self,
        now: Duration,
        member: &str,
        batches: &[AcknowledgementBatch],
    ) -> Result<Option<WriteId>, ShareError> {
        check_order(batches)?;
        for batch in batches {
            self.check(member, batch)?;
        }
        let limit = self.limit();
        let until = now.saturating_add(self.config.record_lock_duration);
        let mut is_renewed = false;
        let mut is_ended = false;
        let mut pieces = batches.iter().flat_map(AcknowledgementBatch::pieces).peekable();
        let first = batches.first().map_or(self.end, |batch| batch.first);
        let index = self.batches.partition_point(|batch| batch.last() < first);
        for batch in self.batches.range_mut(index..) {
            batch.update(&mut pieces, |_, delivery, kind| {
                let outcome = match kind {
                    AcknowledgeType::Gap => Outcome::Archived,
                    AcknowledgeType::Accept => Outcome::Acknowledged,
                    AcknowledgeType::Release => limit.release(delivery.count),
                    AcknowledgeType::Reject => limit.archive(ArchiveReason::Rejected),
                    AcknowledgeType::Renew => {
                        is_renewed = true;
                        return delivery.renew(until);
                    }
                };
                is_ended = true;
                delivery.end(outcome);
            });
            if pieces.peek().is_none() {
                break;
            }
        }
        if is_renewed {
            self.register_lock_expiry(until);
        }
        Ok(is_ended.then(|| self.schedule_write()))
    }

    /// Releases all records of a member whose share session has closed. The records become available when the returned
    /// write succeeds. If the write fails, they become available when their locks expire.
    pub fn release(&mut self, member: &str) -> Option<WriteId> {
        let limit = self.limit();
        let mut is_ended = false;
        for batch in &mut self.batches {
            batch.update_all(|_, delivery| {
                if delivery.is_held_by(member) {
                    delivery.end(limit.release(delivery.count));
                    is_ended = true;
                }
            });
        }
        is_ended.then(|| self.schedule_write())
    }

    /// Validates one acknowledgement batch against the records that the member holds. The error messages are Kafka's.
    fn check(&self, member: &str, acknowledgement: &AcknowledgementBatch) -> Result<(), ShareError> {
        let Some(range) = OffsetRange::new(acknowledgement.first.max(self.start), acknowledgement.last) else {
            return Ok(());
        };
        let after = self.batches.partition_point(|batch| batch.first() <= range.last);
        let last_in_flight = after.checked_sub(1).map(|index| self.batches[index].last());
        let last_in_flight = last_in_flight.ok_or(NOT_IN_FLIGHT)?;
        if last_in_flight < range.first {
            return Err(PAST_FIRST);
        }
        if last_in_flight < range.last {
            return Err(PAST_LAST);
        }
        let index = self.batches.partition_point(|batch| batch.last() < range.first);
        for batch in self.batches.range(index..after) {
            for (_, delivery) in batch.runs(range) {
                check_holder(member, delivery, batch.is_uniform())?;
            }
        }
        if acknowledgement.types.contains(&AcknowledgeType::Renew) && !self.config.is_renewal_allowed {
            return Err(RENEWAL_DISABLED);
        }
        Ok(())
    }
}

impl AcknowledgementBatch<'_> {
    /// Splits the batch into ranges with the same acknowledge type.
    fn pieces(&self) -> impl Iterator<Item = (OffsetRange, AcknowledgeType)> {
        let has_single_type = self.types.len() == 1;
        let mut first = self.first;
        self.types.chunk_by(|a, b| a == b).map(move |same_type| {
            let last = if has_single_type {
                self.last
            } else {
                first + same_type.len() as i64 - 1
            };
            let range = OffsetRange { first, last };
            first = last + 1;
            (range, same_type[0])
        })
    }
}

impl TryFrom<i8> for AcknowledgeType {
    type Error = ShareError;

    /// Converts the protocol's numeric acknowledge type.
    fn try_from(id: i8) -> Result<Self, ShareError> {
        match id {
            0 => Ok(Self::Gap),
            1 => Ok(Self::Accept),
            2 => Ok(Self::Release),
            3 => Ok(Self::Reject),
            4 => Ok(Self::Renew),
            _ => Err(MALFORMED),
        }
    }
}

/// Checks that the batches are in order and have a type for each record. If a batch starts at the last offset of the
/// previous batch, the error reports that record as not acquired, because the previous batch has already acknowledged it.
fn check_order(batches: &[AcknowledgementBatch]) -> Result<(), ShareError> {
    let mut previous_last = Offset::UNKNOWN;
    let mut shares_boundary = false;
    for batch in batches {
        let count = batch.last - batch.first + 1;
        let fits = batch.types.len() == 1 || batch.types.len() as i64 == count;
        if count < 1 || !fits || batch.first < previous_last {
            return Err(MALFORMED);
        }
        shares_boundary |= batch.first == previous_last;
        previous_last = batch.last;
    }
    if shares_boundary {
        Err(OFFSET_NOT_ACQUIRED)
    } else {
        Ok(())
    }
}

fn check_holder(member: &str, delivery: &Delivery, is_uniform: bool) -> Result<(), ShareError> {
    match delivery.state {
        _ if delivery.is_held_by(member) => Ok(()),
        RecordState::Acquired(_) if is_uniform => Err(NOT_BATCH_OWNER),
        RecordState::Acquired(_) => Err(NOT_OFFSET_OWNER),
        _ if is_uniform => Err(BATCH_NOT_ACQUIRED),
        _ => Err(OFFSET_NOT_ACQUIRED),
    }
}

const fn invalid_state(message: &'static str) -> ShareError {
    let code = ErrorCode::INVALID_RECORD_STATE;
    ShareError { code, message }
}

const MALFORMED: ShareError = invalid_request(
    "This most likely occurs because of a request being malformed by the client library or the message was sent to an \
     incompatible broker. See the broker logs for more details.",
);
const PAST_FIRST: ShareError =
    invalid_request("Batch record not found. The first offset in request is past acquired records.");
const PAST_LAST: ShareError =
    invalid_request("Batch record not found. The last offset in request is past acquired records.");
const NOT_IN_FLIGHT: ShareError =
    invalid_state("Batch record not found. The request batch offsets are not found in the cache.");
const BATCH_NOT_ACQUIRED: ShareError =
    invalid_state("The batch cannot be acknowledged. The batch is not in the acquired state.");
const OFFSET_NOT_ACQUIRED: ShareError = invalid_state("The offset cannot be acknowledged. The offset is not acquired.");
const NOT_BATCH_OWNER: ShareError = invalid_state("Member is not the owner of batch record");
const NOT_OFFSET_OWNER: ShareError = invalid_state("Member is not the owner of offset");
const RENEWAL_DISABLED: ShareError = invalid_state("Renewing acquisition locks is not enabled for the group.");
