//! The values of a partition that metrics and the console report.

use std::sync::atomic::{AtomicU64, Ordering};

use klamm_log::AppendInfo;
use klamm_types::{Offset, Timestamp};

/// Traffic counters since the partition was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Records received from producers.
    pub messages_in: u64,
    pub bytes_in: u64,
    /// Bytes sent to consumers.
    pub bytes_out: u64,
    /// Bytes replicated from leaders and to followers.
    pub(crate) replicated_in: u64,
    pub(crate) replicated_out: u64,
}

/// The counters of [`Traffic`]. They are outside the partition's lock, so that counting a read does not take it.
#[derive(Debug, Default)]
pub struct TrafficCounters {
    messages_in: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    replicated_in: AtomicU64,
    replicated_out: AtomicU64,
}

/// A snapshot of a partition for metrics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartitionStats {
    pub(crate) is_leader: bool,
    /// The number of writes that have not started.
    pub(crate) queued_writes: usize,
    /// Whether a write waits for a stalled disk.
    pub(crate) is_blocked: bool,
    /// The number of committed records that a follower has not fetched yet.
    pub(crate) lag: i64,
    /// `None` while the log is offline.
    pub(crate) log: Option<LogStats>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LogStats {
    pub(crate) size_bytes: u64,
    pub(crate) segments: usize,
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    pub(crate) high_watermark: Offset,
    pub(crate) last_stable_offset: Offset,
    /// -1 if no transaction is open.
    pub(crate) oldest_txn_append_time: Timestamp,
}

impl TrafficCounters {
    pub(super) fn count_produced(&self, info: &AppendInfo, bytes: usize) {
        let messages = u64::try_from(info.last_offset - info.first_offset + 1).unwrap_or(0);
        self.messages_in.fetch_add(messages, Ordering::Relaxed);
        self.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn count_replicated_in(&self, bytes: usize) {
        self.replicated_in.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts bytes sent to a consumer.
    pub fn count_out(&self, bytes: u64) {
        self.bytes_out.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn count_replicated_out(&self, bytes: u64) {
        self.replicated_out.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn snapshot(&self) -> Traffic {
        Traffic {
            messages_in: self.messages_in.load(Ordering::Relaxed),
            bytes_in: self.bytes_in.load(Ordering::Relaxed),
            bytes_out: self.bytes_out.load(Ordering::Relaxed),
            replicated_in: self.replicated_in.load(Ordering::Relaxed),
            replicated_out: self.replicated_out.load(Ordering::Relaxed),
        }
    }
}

impl Traffic {
    pub(crate) fn add(&mut self, other: Self) {
        self.messages_in += other.messages_in;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        self.replicated_in += other.replicated_in;
        self.replicated_out += other.replicated_out;
    }
}
