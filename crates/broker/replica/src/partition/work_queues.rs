//! Lists the partitions that each background task has work for, so that no periodic task visits an idle partition.
//!
//! Invariant: whenever a partition's lock is released, the partition is in the queue of every kind of [`Work`] that it
//! needs. It leaves a queue when the task finds that it no longer needs that work. A partition is in each queue at most once.

use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use klamm_log::OffsetCheckpoint;
use parking_lot::Mutex;

use super::Partition;
use super::state::ReplicaState;
use crate::partition::remote_tier::RemoteTierSlot;

/// A reason for a background task to visit a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// The log has a directory, so it has checkpoint entries and metrics, and is subject to retention and scrubbing.
    Stored,
    TopicIdSync,
    Writeback,
    TimedFlush,
    Compaction,
    FileRemoval,
    ProducerExpiry,
    LogStartCheckpoint,
    IsrReview,
    /// The log is tiered and has more than its active segment, on disk or in remote storage.
    Tiering,
}

/// A condition for which the number of partitions is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Count {
    Leaders,
    UnderReplicated,
    UnderMinInSync,
    Offline,
}

#[derive(Debug)]
pub(crate) struct WorkQueues {
    queues: [Queue; Work::ALL.len()],
    counts: [AtomicUsize; Count::ALL.len()],
    /// One bit for each [`OffsetCheckpoint`] that may be outdated.
    stale_checkpoints: AtomicU8,
    /// The number of partition visits by all tasks so far.
    visits: AtomicU64,
    /// The remote tier is kept here because every partition already has a pointer to this value.
    pub(crate) remote_tier: RemoteTierSlot,
}

#[derive(Debug, Default)]
struct Queue {
    /// The partitions that were added since the last scan. They are added under their own lock, so no other lock may be
    /// taken while this one is held.
    added: Mutex<Vec<Weak<Partition>>>,
    /// The partitions that the last scan kept, by name. The lock is held during a scan.
    kept: Mutex<Vec<Weak<Partition>>>,
    len: AtomicUsize,
}

/// The queues and counts that include one partition. Dropping it removes the partition from the counts.
#[derive(Debug)]
pub(super) struct Tracking {
    partition: Weak<Partition>,
    queues: Arc<WorkQueues>,
    /// One bit for each [`Work`].
    queued: u16,
    /// One bit for each [`Count`].
    counted: u8,
}

impl Work {
    pub(crate) const ALL: [Self; 10] = [
        Self::Stored,
        Self::TopicIdSync,
        Self::Writeback,
        Self::TimedFlush,
        Self::Compaction,
        Self::FileRemoval,
        Self::ProducerExpiry,
        Self::LogStartCheckpoint,
        Self::IsrReview,
        Self::Tiering,
    ];

    /// Returns the value of the `work` label in metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Stored => "stored",
            Self::TopicIdSync => "topic-id-sync",
            Self::Writeback => "writeback",
            Self::TimedFlush => "timed-flush",
            Self::Compaction => "compaction",
            Self::FileRemoval => "file-removal",
            Self::ProducerExpiry => "producer-expiry",
            Self::LogStartCheckpoint => "log-start-checkpoint",
            Self::IsrReview => "isr-review",
            Self::Tiering => "tiering",
        }
    }
}

impl Count {
    const ALL: [Self; 4] = [
        Self::Leaders,
        Self::UnderReplicated,
        Self::UnderMinInSync,
        Self::Offline,
    ];
}

impl Default for WorkQueues {
    fn default() -> Self {
        Self {
            queues: Default::default(),
            counts: Default::default(),
            stale_checkpoints: AtomicU8::new(u8::MAX),
            visits: AtomicU64::new(0),
            remote_tier: RemoteTierSlot::default(),
        }
    }
}

impl WorkQueues {
    /// Returns the partitions that need `work`, sorted by name. Briefly takes the lock of each of them.
    pub(crate) fn partitions(&self, work: Work) -> Vec<Arc<Partition>> {
        let queue = &self.queues[work as usize];
        let mut kept = queue.kept.lock();
        let added = std::mem::take(&mut *queue.added.lock());
        let visits = kept.len() + added.len();
        let has_added = !added.is_empty();
        let listed = kept.iter().chain(&added).filter_map(Weak::upgrade);
        let mut partitions: Vec<_> = listed.filter(|partition| partition.state.confirm(work)).collect();
        if has_added {
            partitions.sort_by(|a, b| a.name().cmp(b.name()));
        }
        if has_added || partitions.len() < kept.len() {
            *kept = partitions.iter().map(Arc::downgrade).collect();
        }
        queue.len.fetch_sub(visits - partitions.len(), Ordering::Relaxed);
        self.visits.fetch_add(visits as u64, Ordering::Relaxed);
        partitions
    }

    /// Like [`Self::partitions`], but skips the partitions whose disk hangs when their turn comes. They stay queued.
    pub(crate) fn responsive_partitions(&self, work: Work) -> impl Iterator<Item = Arc<Partition>> + use<> {
        self.partitions(work)
            .into_iter()
            .filter(|partition| !partition.is_disk_hung())
    }

    /// Returns the length of the queue for `work`.
    pub(crate) fn len(&self, work: Work) -> usize {
        self.queues[work as usize].len.load(Ordering::Relaxed)
    }

    pub(crate) fn visits(&self) -> u64 {
        self.visits.load(Ordering::Relaxed)
    }

    pub(crate) fn count(&self, count: Count) -> usize {
        self.counts[count as usize].load(Ordering::Relaxed)
    }

    /// Returns whether any partition may have changed since [`Self::mark_current`] was called for this checkpoint.
    pub(crate) fn is_stale(&self, checkpoint: OffsetCheckpoint) -> bool {
        self.stale_checkpoints.load(Ordering::SeqCst) & 1 << checkpoint as u8 != 0
    }

    /// Records that the entries of a checkpoint are about to be collected.
    pub(crate) fn mark_current(&self, checkpoint: OffsetCheckpoint) {
        self.stale_checkpoints
            .fetch_and(!(1 << checkpoint as u8), Ordering::SeqCst);
    }

    pub(crate) fn mark_checkpoints_stale(&self) {
        // Load first, because a store on every append would move the cache line between the CPUs.
        if self.stale_checkpoints.load(Ordering::SeqCst) != u8::MAX {
            self.stale_checkpoints.store(u8::MAX, Ordering::SeqCst);
        }
    }
}

impl Queue {
    fn push(&self, partition: Weak<Partition>) {
        let mut added = self.added.lock();
        if added.len() == added.capacity() {
            // A task may be disabled and never scan its queue, so remove deleted partitions before the vector grows.
            let before = added.len();
            added.retain(|partition| partition.strong_count() > 0);
            let remaining = added.len();
            self.len.fetch_sub(before - remaining, Ordering::Relaxed);
            added.reserve(remaining);
        }
        self.len.fetch_add(1, Ordering::Relaxed);
        added.push(partition);
    }
}

impl Tracking {
    pub(super) fn new(partition: &Arc<Partition>, queues: &Arc<WorkQueues>) -> Self {
        Self {
            partition: Arc::downgrade(partition),
            queues: queues.clone(),
            queued: 0,
            counted: 0,
        }
    }

    /// Adds the partition to the queues that its new `state` requires, and corrects the counts.
    pub(super) fn update(&mut self, state: &ReplicaState) {
        for work in Work::ALL {
            if !self.is_queued(work) && state.needs(work) {
                self.queued |= 1 << work as u16;
                self.queues.queues[work as usize].push(self.partition.clone());
                if work == Work::Writeback {
                    state.disk.backlog().notify();
                }
            }
        }
        for count in Count::ALL {
            self.set_counted(count, state.counts_as(count));
        }
        if self.is_queued(Work::Stored) {
            self.queues.mark_checkpoints_stale();
        }
    }

    /// Records that the partition leaves the queue for `work`.
    pub(super) fn record_removal(&mut self, work: Work) {
        self.queued &= !(1 << work as u16);
    }

    pub(super) fn remote_tier(&self) -> &RemoteTierSlot {
        &self.queues.remote_tier
    }

    pub(super) fn is_queued(&self, work: Work) -> bool {
        self.queued & 1 << work as u16 != 0
    }

    fn set_counted(&mut self, count: Count, is_counted: bool) {
        let bit = 1 << count as u8;
        if is_counted != (self.counted & bit != 0) {
            self.counted ^= bit;
            let counter = &self.queues.counts[count as usize];
            if is_counted {
                counter.fetch_add(1, Ordering::Relaxed);
            } else {
                counter.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }
}

impl Drop for Tracking {
    fn drop(&mut self) {
        Count::ALL.into_iter().for_each(|count| self.set_counted(count, false));
    }
}
