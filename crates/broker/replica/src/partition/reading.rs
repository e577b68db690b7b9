//! Reads many partitions for one request. The request reads all partitions, waits for events, and then reads again only the
//! partitions that had an event.
//!
//! This serves consumers, followers and any other request that reads like a fetch. It covers only partitions hosted on this
//! broker, and the caller handles all other partitions.

use std::sync::Arc;
use std::time::Duration;

use crate::partition::waiting::{Events, ParkGuard, Wake};
use crate::partition::{Isolation, Partition, PartitionError, Read, ReadRequest};

/// Reads partitions in the given order until enough data is available.
///
/// ```text
/// let mut reading = MultiRead::new(limits, requests);        // reads every partition once
/// if !reading.is_enough() && may_wait {
///     let _ = time::timeout(max_wait, reading.wait()).await; // rereads those with events
/// }
/// for (partition, read) in reading.finish() { … }            // the latest results, in the given order
/// ```
#[derive(Debug)]
pub struct MultiRead {
    limits: ReadLimits,
    slots: Vec<Slot>,
    /// The total bytes read.
    bytes: usize,
    /// The total bytes available, including batches that do not fit.
    available_bytes: usize,
    /// The number of partitions that need an immediate response: an error, a diverging epoch, or the end of an older
    /// segment.
    urgent: usize,
    /// The number of partitions that wait for a download from remote storage.
    downloading: usize,
    /// The number of partition reads so far.
    reads: usize,
    /// Wakes the request on a partition event. It is `None` until the request is parked.
    wake: Option<Wake>,
    parked: Vec<ParkGuard>,
}

/// The size limits across all partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimits {
    /// The request waits while fewer bytes are available.
    pub min_bytes: usize,
    /// The maximum total size of the records. The first batch found is returned even if it exceeds this limit.
    pub max_bytes: usize,
}

#[derive(Debug)]
struct Slot {
    partition: Arc<Partition>,
    request: ReadRequest,
    read: Result<Read, PartitionError>,
}

impl MultiRead {
    /// Reads each partition in turn with the remaining byte budget. The first partition with data returns at least one
    /// batch, regardless of its size, so that a reader always makes progress. The `min_one_message` field of the requests
    /// is ignored.
    pub fn new(limits: ReadLimits, requests: Vec<(Arc<Partition>, ReadRequest)>) -> Self {
        let mut reading = Self {
            limits,
            slots: Vec::with_capacity(requests.len()),
            bytes: 0,
            available_bytes: 0,
            urgent: 0,
            downloading: 0,
            reads: 0,
            wake: None,
            parked: Vec::new(),
        };
        for (partition, request) in requests {
            reading.push(partition, request);
        }
        reading
    }

    /// Reads one more partition. For callers that watch the partitions themselves instead of calling [`Self::wait`].
    pub fn push(&mut self, partition: Arc<Partition>, request: ReadRequest) {
        assert!(self.wake.is_none(), "a parked read must not grow");
        let read = self.read(&partition, request);
        self.count(&read);
        self.slots.push(Slot {
            partition,
            request,
            read,
        });
    }

    /// Returns whether the response should be sent without further waiting.
    pub fn is_enough(&self) -> bool {
        let min_bytes = self.limits.min_bytes.max(usize::from(self.downloading > 0));
        self.urgent > 0 || self.available_bytes >= min_bytes
    }

    /// Returns how long the request should wait at least, because it has no records but some are being downloaded.
    pub fn remote_wait(&self) -> Duration {
        if self.downloading == 0 || self.available_bytes > 0 {
            return Duration::ZERO;
        }
        let wait_ms = self.slots.iter().map(|slot| remote_wait_ms(&slot.read)).max();
        Duration::from_millis(wait_ms.unwrap_or(0).into())
    }

    pub fn partition(&self, index: usize) -> &Arc<Partition> {
        &self.slots[index].partition
    }

    /// Returns the number of partition reads so far: one per partition, plus the repeated reads after events.
    pub fn read_count(&self) -> usize {
        self.reads
    }

    /// Waits until enough data is available. Cancellation-safe: after a timeout, [`Self::finish`] returns what was
    /// found so far.
    pub async fn wait(&mut self) {
        let wake = match &self.wake {
            Some(wake) => wake.clone(),
            None => self.park(),
        };
        while !self.is_enough() {
            wake.woken().await;
            self.reread_ready();
        }
    }

    /// Returns each partition's result, in request order.
    pub fn finish(mut self) -> impl Iterator<Item = (Arc<Partition>, Result<Read, PartitionError>)> {
        self.reread_ready();
        self.slots.into_iter().map(|slot| (slot.partition, slot.read))
    }

    fn park(&mut self) -> Wake {
        let wake = Wake::with_slots(self.slots.len());
        let park = |(number, slot): (usize, &Slot)| {
            let events = match slot.request.isolation {
                Isolation::Replica => Events::OF_FOLLOWER,
                Isolation::ReadUncommitted | Isolation::ReadCommitted => Events::OF_CONSUMER,
            };
            slot.partition.wait_queue().park(&wake, number, events)
        };
        self.parked = self.slots.iter().enumerate().map(park).collect();
        self.wake = Some(wake.clone());
        // Read all partitions again after parking, because an event may have occurred since the first read.
        self.reread(0..self.slots.len());
        wake
    }

    /// Reads the partitions that had an event since the last read.
    fn reread_ready(&mut self) {
        let ready = self.wake.as_ref().map(Wake::take_ready).unwrap_or_default();
        self.reread(ready.into_iter());
    }

    /// Reads the partitions at these indexes again.
    pub fn reread(&mut self, numbers: impl Iterator<Item = usize>) {
        for number in numbers {
            let slot = &mut self.slots[number];
            self.bytes -= found_bytes(&slot.read);
            self.available_bytes -= available_bytes(&slot.read);
            self.urgent -= usize::from(is_urgent(&slot.read));
            self.downloading -= usize::from(remote_wait_ms(&slot.read) > 0);
            let partition = slot.partition.clone();
            let request = slot.request;
            let read = self.read(&partition, request);
            self.count(&read);
            self.slots[number].read = read;
        }
    }

    fn read(&self, partition: &Partition, request: ReadRequest) -> Result<Read, PartitionError> {
        let left = self.limits.max_bytes.saturating_sub(self.bytes);
        partition.read(ReadRequest {
            max_bytes: request.max_bytes.min(u32::try_from(left).unwrap_or(u32::MAX)),
            min_one_message: self.bytes == 0,
            ..request
        })
    }

    fn count(&mut self, read: &Result<Read, PartitionError>) {
        self.reads += 1;
        self.bytes += found_bytes(read);
        self.available_bytes += available_bytes(read);
        self.urgent += usize::from(is_urgent(read));
        self.downloading += usize::from(remote_wait_ms(read) > 0);
    }
}

fn found_bytes(read: &Result<Read, PartitionError>) -> usize {
    read.as_ref().map_or(0, Read::size_bytes)
}

fn available_bytes(read: &Result<Read, PartitionError>) -> usize {
    read.as_ref().map_or(0, |read| read.available_bytes as usize)
}

fn remote_wait_ms(read: &Result<Read, PartitionError>) -> u32 {
    read.as_ref().map_or(0, |read| read.remote_wait_ms)
}

fn is_urgent(read: &Result<Read, PartitionError>) -> bool {
    read.as_ref()
        .map_or(true, |read| read.diverging.is_some() || read.has_later_segments)
}
