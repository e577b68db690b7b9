//! Divides the size limit of a fetch among its partitions, and decides whether the fetch has found enough.

use crate::partition::{Partition, PartitionError, Read, ReadRequest};

/// The totals of the latest read of each partition of one request.
#[derive(Debug, Default)]
pub struct ReadBudget {
    /// The request waits while fewer bytes are available.
    min_bytes: usize,
    /// The maximum total size of the records. The first batch found is returned even if it exceeds this limit.
    max_bytes: usize,
    bytes: usize,
    /// The total bytes available, including batches that do not fit.
    available_bytes: usize,
    /// The number of partitions that need an immediate response: an error, a diverging epoch, or the end of an older
    /// segment.
    urgent: usize,
    /// The number of partitions that wait for a download from remote storage.
    downloading: usize,
}

impl ReadBudget {
    pub fn new(min_bytes: usize, max_bytes: usize) -> Self {
        Self {
            min_bytes,
            max_bytes,
            ..Self::default()
        }
    }

    /// Reads a partition with the remaining bytes. The first partition with data returns at least one batch, regardless of its
    /// size, so that a reader always makes progress. The request's `min_one_message` is ignored.
    pub fn read(&mut self, partition: &Partition, request: ReadRequest) -> Result<Read, PartitionError> {
        let left = self.max_bytes.saturating_sub(self.bytes);
        let read = partition.read(ReadRequest {
            max_bytes: request.max_bytes.min(u32::try_from(left).unwrap_or(u32::MAX)),
            min_one_message: self.bytes == 0,
            ..request
        });
        self.count(read.as_ref().ok(), |total, amount| total + amount);
        read
    }

    /// Takes back a result of [`Self::read`] before its partition is read again. `None` stands for an error.
    pub fn release(&mut self, read: Option<&Read>) {
        self.count(read, |total, amount| total - amount);
    }

    /// Returns whether the response should be sent without further waiting.
    pub fn is_enough(&self) -> bool {
        let min_bytes = self.min_bytes.max(usize::from(self.downloading > 0));
        self.urgent > 0 || self.available_bytes >= min_bytes
    }

    /// Returns whether the request has no records, but some are being downloaded.
    pub fn awaits_download(&self) -> bool {
        self.downloading > 0 && self.available_bytes == 0
    }

    fn count(&mut self, read: Option<&Read>, apply: impl Fn(usize, usize) -> usize) {
        let is_urgent = read.is_none_or(|read| read.diverging.is_some() || read.has_later_segments);
        self.urgent = apply(self.urgent, is_urgent.into());
        let Some(read) = read else { return };
        self.bytes = apply(self.bytes, read.size_bytes());
        self.available_bytes = apply(self.available_bytes, read.available_bytes as usize);
        self.downloading = apply(self.downloading, (read.remote_wait_ms > 0).into());
    }
}
