//! The settings of a consumer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_types::TopicPartition;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsolationLevel {
    ReadUncommitted = 0,
    ReadCommitted = 1,
}

/// The position to start from, or to reset to when the position is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartOffset {
    Earliest,
    Latest,
    At(i64),
    /// The first record at or after a timestamp in milliseconds, or the end if there is none.
    Time(i64),
    /// Like `Time`, relative to the time of the lookup (`auto.offset.reset=by_duration`).
    Age(Duration),
}

#[derive(Clone, Debug)]
pub struct ConsumerConfig {
    pub isolation: IsolationLevel,
    /// The maximum time that the broker delays a fetch response until `bytes_min` bytes are available.
    pub wait: Duration,
    pub bytes_min: i32,
    pub bytes_max: i32,
    pub partition_bytes_max: i32,
    /// The position that the consumer resets to when its current position is out of range.
    pub reset: StartOffset,
    /// Whether a position that is missing or out of range is an error instead of being reset (`auto.offset.reset=none`).
    pub forbids_reset: bool,
    /// `client.rack`, with which a leader can redirect the consumer to a nearby follower (KIP-392).
    pub rack: Option<String>,
    /// The time after which a consumer that reads from a follower returns to the leader (`metadata.max.age.ms`).
    pub metadata_age_max: Duration,
    pub checks_crcs: bool,
    pub poll_records_max: usize,
    /// The offsets before which the consumer stops. If they are set, a partition without an entry is not read.
    pub end_offsets: Option<Arc<BTreeMap<TopicPartition, i64>>>,
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        Self {
            isolation: IsolationLevel::ReadUncommitted,
            wait: Duration::from_millis(500),
            bytes_min: 1,
            bytes_max: 50 << 20,
            partition_bytes_max: 1 << 20,
            reset: StartOffset::Latest,
            forbids_reset: false,
            rack: None,
            metadata_age_max: Duration::from_secs(300),
            checks_crcs: true,
            poll_records_max: usize::MAX,
            end_offsets: None,
        }
    }
}

impl ConsumerConfig {
    pub(super) fn end_offset(&self, partition: &TopicPartition) -> i64 {
        self.end_offsets
            .as_ref()
            .map_or(i64::MAX, |ends| ends.get(partition).copied().unwrap_or(0))
    }
}
