//! Locates the log batches that a share fetch can acquire, and identifies those that must be hidden from members.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;

use klamm_log::{AbortedTxn, FileRegion, LogError};
use klamm_records::{BatchHeader, Batches};
use klamm_replica::{Isolation, Partition, PartitionError, ReadRequest};
use klamm_share::{AcquiredRecords, LogRead, OffsetRange};
use klamm_types::{Offset, ProducerId};

/// The limits of one read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadLimits {
    pub(crate) bytes: u32,
    /// Whether the first batch is returned even if it exceeds `bytes`.
    pub(crate) min_one_message: bool,
    /// The first offset that has never been delivered.
    pub(crate) new_from: Offset,
    /// The read stops after this number of offsets that were never delivered. Counting starts at the first existing batch,
    /// because compaction leaves gaps of any size.
    pub(crate) new_count: i64,
    pub(crate) isolation: Isolation,
}

/// The locations of consecutive log batches.
#[derive(Debug)]
pub(crate) struct BatchesRead {
    from: Offset,
    region: FileRegion,
    batches: Vec<OffsetRange>,
    /// The file position at which each batch ends.
    ends: Vec<u64>,
    hidden: Vec<OffsetRange>,
}

impl BatchesRead {
    /// Locates the batches starting at `from`. Returns `None` if no batch is visible to members yet.
    pub(crate) fn find(log: &Partition, from: Offset, limits: ReadLimits) -> Result<Option<Self>, PartitionError> {
        let read = log.read(ReadRequest {
            min_one_message: limits.min_one_message,
            ..ReadRequest::new(from, limits.bytes, limits.isolation)
        })?;
        let Some(region) = read.region else {
            return Ok(None);
        };
        let found = Self::scan_headers(from, region, read.aborted.unwrap_or_default(), limits)?;
        Ok((!found.batches.is_empty()).then_some(found))
    }

    fn scan_headers(
        from: Offset,
        region: FileRegion,
        aborted: Vec<AbortedTxn>,
        limits: ReadLimits,
    ) -> Result<Self, LogError> {
        let mut read = Self {
            from,
            region: region.clone(),
            batches: Vec::new(),
            ends: Vec::new(),
            hidden: Vec::new(),
        };
        let mut aborted = AbortedTransactions::new(aborted);
        let mut failure = None;
        region.visit_headers(|position, header| {
            let first_offset = match read_first_offset(&region, position, header) {
                Ok(offset) => offset,
                Err(error) => {
                    failure = Some(error);
                    return ControlFlow::Break(());
                }
            };
            let first = read.batches.first().map_or(first_offset, |batch| batch.first);
            let until = first.max(limits.new_from) + limits.new_count.max(1);
            if first_offset >= until || read.batches.len() >= BATCHES_MAX {
                return ControlFlow::Break(());
            }
            let range = OffsetRange {
                first: first_offset,
                last: header.last_offset(),
            };
            read.batches.push(range);
            read.ends.push(position + header.size_bytes() as u64);
            // Unlike Kafka, hide transaction markers from members. librdkafka never acknowledges a marker that is delivered
            // alone, so the marker would block the start offset until it is archived.
            if aborted.contains(header) || header.is_control() || header.records_count() == 0 {
                read.hidden.push(range);
            }
            ControlFlow::Continue(())
        })?;
        // The batches before an unreadable one are still delivered.
        match failure {
            Some(error) if read.batches.is_empty() => Err(error),
            _ => Ok(read),
        }
    }

    pub(crate) fn as_log_read(&self) -> LogRead<'_> {
        LogRead {
            from: self.from,
            batches: &self.batches,
            hidden: &self.hidden,
        }
    }

    /// Returns the file region of the whole batches that contain the acquired records.
    pub(crate) fn region_of(&self, acquired: &[AcquiredRecords]) -> Option<FileRegion> {
        let first = acquired.first()?.first;
        let last = acquired.last()?.last;
        let first = self.batches.partition_point(|batch| batch.last < first);
        let after = self.batches.partition_point(|batch| batch.first <= last);
        let end = *self.ends.get(after.checked_sub(1)?)?;
        let start = match first.checked_sub(1) {
            Some(before) => *self.ends.get(before)?,
            None => self.region.position,
        };
        let mut region = self.region.clone();
        region.position = start;
        region.len = u32::try_from(end.checked_sub(start)?).ok()?;
        Some(region)
    }
}

/// Tracks which aborted transactions are open at the current read position.
struct AbortedTransactions {
    /// The aborted transactions that the read has not reached yet, in descending order of first offset.
    upcoming: Vec<AbortedTxn>,
    open: BTreeSet<ProducerId>,
}

impl AbortedTransactions {
    fn new(mut aborted: Vec<AbortedTxn>) -> Self {
        aborted.sort_unstable_by_key(|transaction| std::cmp::Reverse(transaction.first_offset));
        Self {
            upcoming: aborted,
            open: BTreeSet::new(),
        }
    }

    /// Returns whether the batch belongs to an aborted transaction. Batches must be passed in log order.
    fn contains(&mut self, header: &BatchHeader) -> bool {
        while let Some(next) = self.upcoming.pop_if(|next| next.first_offset <= header.last_offset()) {
            self.open.insert(next.producer_id);
        }
        if !header.is_transactional() {
            return false;
        }
        if header.is_control() {
            // The marker ends the transaction.
            self.open.remove(&header.producer_id());
            return false;
        }
        self.open.contains(&header.producer_id())
    }
}

/// Returns the first offset of the batch at `position`. A compressed v0 or v1 message is read for this, because its header
/// has only its last offset.
fn read_first_offset(region: &FileRegion, position: u64, header: &BatchHeader) -> Result<Offset, LogError> {
    if header.magic() >= 2 || !header.is_compressed() {
        return Ok(header.base_offset());
    }
    let mut wrapper = region.clone();
    (wrapper.position, wrapper.len) = (position, header.size_bytes() as u32);
    let bytes = wrapper.read(Path::new("the log of a share partition"))?;
    let Some(Ok(batch)) = Batches::new(&bytes).next() else {
        return Err(region.corrupt(&"a compressed message does not match its header"));
    };
    // The records of a corrupt message would otherwise count as removed by compaction, and never be delivered.
    batch.verify_crc().map_err(|error| region.corrupt(&error))?;
    Ok(batch.first_offset())
}

/// The maximum number of batches per read. At the minimum batch size, this corresponds to about 1.4 MB of log data.
const BATCHES_MAX: usize = 20_000;

#[cfg(test)]
mod tests {
    use klamm_io::MemoryFile;

    use super::*;

    #[test]
    fn a_compressed_legacy_message_covers_all_its_records_unless_it_is_corrupt() {
        let scan = |bytes: Vec<u8>, from: Offset| {
            let region = FileRegion::in_memory(MemoryFile(bytes.into()), from..from + 3);
            let limits = ReadLimits {
                bytes: u32::MAX,
                min_one_message: true,
                new_from: from,
                new_count: 1,
                isolation: Isolation::ReadUncommitted,
            };
            BatchesRead::scan_headers(from, region, Vec::new(), limits)
        };
        let log = include_bytes!("../../../wire/records/tests/fixtures/legacy.log");
        let batches = Batches::new(log).map(Result::unwrap);
        let wrappers: Vec<_> = batches.filter(|batch| batch.is_compressed()).collect();
        assert_eq!(wrappers.len(), 7);
        for wrapper in wrappers {
            let first = wrapper.last_offset() - 2;
            let last = wrapper.last_offset();
            let mut bytes = wrapper.bytes().to_vec();
            assert_eq!(
                scan(bytes.clone(), first).unwrap().batches,
                [OffsetRange { first, last }]
            );
            *bytes.last_mut().unwrap() ^= 1;
            assert!(matches!(scan(bytes, first), Err(LogError::Corrupt { .. })));
        }
    }
}
