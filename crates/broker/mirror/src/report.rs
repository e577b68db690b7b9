//! Reports the live state of the mirror partitions that a broker leads, for which Kafka's protocol has no fields.
//!
//! A partition that its current leader does not report is unknown, never healthy. Times are milliseconds since the Unix epoch
//! on the broker's clock.

use klamm_types::Uuid;
use serde::{Deserialize, Serialize};

use crate::definition::MirrorId;
use crate::record::{Failure, Gap, Progress};
use crate::topic_entry::{TopicEntry, TopicState};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerReport {
    pub now_ms: i64,
    pub topics: Vec<TopicReport>,
    /// The metadata sync of each mirror. Only the lease holder reports it.
    pub syncs: Vec<SyncReport>,
}

/// The partitions of one topic, with the version of the topic's entry that the broker has applied to them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicReport {
    pub mirror: MirrorId,
    #[serde(with = "crate::text_field")]
    pub topic_id: Uuid,
    pub generation: u32,
    pub revision: u32,
    pub state: TopicState,
    pub partitions: Vec<PartitionReport>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionReport {
    pub partition: i32,
    /// The local leader epoch. The report is stale if the partition has a higher one.
    pub leader_epoch: i32,
    pub state: PartitionState,
    pub log_start_offset: i64,
    pub high_watermark: i64,
    pub log_end_offset: i64,
    pub size_bytes: u64,
    /// The source's last known end, or `None` if it is unknown.
    pub progress: Option<Progress>,
    /// The time by which the copy lags behind the source, or `None` if it is unknown.
    pub lag_ms: Option<u64>,
    pub open_transactions: u32,
    pub failure: Option<Failure>,
    /// An error that the leader is retrying, such as a denied fetch or too few in-sync replicas.
    pub problem: Option<String>,
    /// The gaps after the log start offset that are not acknowledged.
    pub gaps: Vec<Gap>,
    pub acknowledged_gaps: Vec<Gap>,
    /// Whether the source may have compacted offsets before they were copied.
    pub has_holes: bool,
    /// Whether the topic is compacted now.
    pub is_compacted: bool,
    /// Whether one of these holes may have been the marker of a copied transaction.
    pub may_lack_marker: bool,
    /// Whether one of the open transactions has ended on the source, although no marker was left to copy.
    pub has_missed_marker: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PartitionState {
    /// The leader has not yet loaded the partition's history and compared its log with the source's.
    Validating,
    Mirroring,
    Paused,
    Failed,
    Stopping,
    /// Stopping is complete: the leader copies no more, and the log end is committed, with the abort markers of a failover.
    Stopped,
    #[default]
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncReport {
    pub mirror: MirrorId,
    /// The start of the last completed sync, or `None` if this broker has completed none.
    pub synced_at_ms: Option<i64>,
    pub problems: Vec<SyncProblem>,
    /// Deliberate differences from the source, such as a group that has moved to this cluster.
    pub notes: Vec<SyncProblem>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SyncProblem {
    /// The topic that the message names, if any. Only a principal who may describe it receives the problem.
    pub topic: Option<String>,
    /// The group that the message names, if any, with the same restriction.
    pub group: Option<String>,
    pub message: String,
}

impl TopicReport {
    pub fn new(entry: &TopicEntry, partitions: Vec<PartitionReport>) -> Self {
        Self {
            mirror: entry.mirror,
            topic_id: entry.topic_id,
            generation: entry.generation,
            revision: entry.revision,
            state: entry.state,
            partitions,
        }
    }

    /// Returns whether the broker had applied exactly the state of `entry`.
    pub fn is_current(&self, entry: &TopicEntry) -> bool {
        (self.mirror, self.topic_id, self.generation) == (entry.mirror, entry.topic_id, entry.generation)
            && (self.revision, self.state) == (entry.revision, entry.state)
    }
}

impl PartitionReport {
    /// Returns the number of offsets between the high watermark and the source's last known end, if that is known.
    pub fn lag_records(&self) -> Option<u64> {
        let lag = self.progress?.source_end_offset.saturating_sub(self.high_watermark);
        Some(lag.max(0).unsigned_abs())
    }
}
