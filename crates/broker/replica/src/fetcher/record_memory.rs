//! Limits the fetched records that a fetcher's jobs keep in memory. Records beyond the limit are dropped, and their partition is
//! fetched again once enough memory has been released, so that a slow disk causes no stream of useless fetches.

use std::collections::VecDeque;

use super::session::Replica;

#[derive(Debug, Default)]
pub(super) struct RecordMemory {
    held_bytes: usize,
    /// The bytes that were released and are not yet promised to a waiting partition.
    released_bytes: usize,
    /// The partitions whose records were dropped, with their size, oldest first. Each is listed once.
    waiting: VecDeque<(Replica, usize)>,
}

impl RecordMemory {
    /// Reserves `bytes`, or lets the partition wait and returns `false`. A single reservation may exceed the limit.
    pub(super) fn reserve(&mut self, replica: Replica, bytes: usize, bytes_max: usize) -> bool {
        let fits = bytes == 0 || self.held_bytes == 0 || self.held_bytes + bytes <= bytes_max;
        if fits {
            self.held_bytes += bytes;
        } else {
            self.waiting.push_back((replica, bytes));
        }
        fits
    }

    /// Releases a reservation, and returns the partitions that may be fetched again.
    pub(super) fn release(&mut self, bytes: usize) -> Vec<Replica> {
        self.held_bytes -= bytes;
        self.released_bytes += bytes;
        let mut resumed = Vec::new();
        // No further release will follow the last one, so that one resumes all partitions.
        while let Some(&(replica, needed_bytes)) = self.waiting.front()
            && (needed_bytes <= self.released_bytes || self.held_bytes == 0)
        {
            self.waiting.pop_front();
            self.released_bytes = self.released_bytes.saturating_sub(needed_bytes);
            resumed.push(replica);
        }
        if self.waiting.is_empty() {
            self.released_bytes = 0;
        }
        resumed
    }
}

#[cfg(test)]
mod tests {
    use klamm_types::{PartitionId, Uuid};

    use super::*;

    #[test]
    fn released_memory_resumes_the_partitions_that_fit_in_order() {
        let mut memory = RecordMemory::default();
        let sizes = [4, 4, 2, 5, 3, 9, 9, 0];
        let reserved = (0..)
            .zip(sizes)
            .map(|(index, bytes)| memory.reserve((Uuid::ZERO, PartitionId(index)), bytes, 10));
        assert_eq!(
            Vec::from_iter(reserved),
            [true, true, true, false, false, false, false, true]
        );
        for (bytes, expected) in [(4, &[][..]), (4, &[3, 4]), (2, &[5, 6])] {
            let resumed = memory.release(bytes).into_iter().map(|(_, partition)| partition.0);
            assert_eq!(Vec::from_iter(resumed), expected);
        }
        assert!(memory.reserve((Uuid::ZERO, PartitionId(0)), 99, 10));
    }
}
