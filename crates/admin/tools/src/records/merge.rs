//! Merges the partitions of a copy's source by timestamp, and keeps the order of each partition.
//!
//! After a topic is expanded, a key has its old records in one partition and its new ones in another. A copy that partitions by
//! key must send the old ones first, or compaction would keep the wrong value.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use klamm_client::ConsumedRecord;
use klamm_types::TopicPartition;

/// Holds at most one poll of each partition, provided that the caller reads only the [awaited](Self::awaited) partitions.
#[derive(Default)]
pub(super) struct TimestampMerge {
    /// The offsets up to which the partitions are merged. Later records wait for no other partition.
    ends: BTreeMap<TopicPartition, i64>,
    /// The records that wait for another partition. No queue is empty.
    queues: BTreeMap<i32, VecDeque<ConsumedRecord>>,
}

impl TimestampMerge {
    pub(super) fn new(ends: BTreeMap<TopicPartition, i64>) -> Self {
        let queues = BTreeMap::new();
        Self { ends, queues }
    }

    /// Returns the partitions whose next record may be the oldest, or `None` if the merge is complete.
    pub(super) fn awaited(&self) -> Option<BTreeSet<TopicPartition>> {
        let awaited = self.ends.keys().filter(|tp| !self.holds(tp.partition.0));
        (!self.ends.is_empty()).then(|| awaited.cloned().collect())
    }

    pub(super) fn holds(&self, partition: i32) -> bool {
        self.queues.contains_key(&partition)
    }

    /// Adds the records of a poll that has advanced the source to `positions`. Returns those that no unread record can precede.
    pub(super) fn add(&mut self, records: Vec<ConsumedRecord>, positions: &BTreeMap<i32, i64>) -> Vec<ConsumedRecord> {
        if self.ends.is_empty() {
            return records;
        }
        self.ends
            .retain(|tp, end| positions.get(&tp.partition.0).is_none_or(|position| position < end));
        for record in records {
            let queue = self.queues.entry(record.partition.partition.0).or_default();
            queue.push_back(record);
        }
        let mut ready = Vec::new();
        if !self.ends.keys().all(|tp| self.holds(tp.partition.0)) {
            return ready;
        }
        let heads = self.queues.iter();
        let heads = heads.map(|(partition, queue)| Reverse((queue[0].timestamp, *partition)));
        let mut heads = BinaryHeap::from_iter(heads);
        while let Some(Reverse((_, partition))) = heads.pop()
            && let Some(queue) = self.queues.get_mut(&partition)
            && let Some(record) = queue.pop_front()
        {
            let is_awaited = queue.is_empty() && self.ends.contains_key(&record.partition);
            ready.push(record);
            match queue.front() {
                Some(next) => heads.push(Reverse((next.timestamp, partition))),
                None => drop(self.queues.remove(&partition)),
            }
            if is_awaited {
                break;
            }
        }
        ready
    }
}
