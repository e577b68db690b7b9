//! The metadata of one segment in remote storage, and the states of its life cycle.

use klamm_types::{LeaderEpoch, NodeId, Offset, Timestamp, TopicIdPartition, TopicName, Uuid};

use crate::lineage::{EpochStart, epoch_at};

/// Identifies one attempt to upload a segment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentId {
    pub topic: TopicName,
    pub partition: TopicIdPartition,
    pub id: Uuid,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteSegment {
    pub id: SegmentId,
    pub start_offset: Offset,
    /// The last offset, which is the one before the base offset of the next segment.
    pub end_offset: Offset,
    /// The broker that wrote the latest record about the segment.
    pub broker_id: NodeId,
    pub max_timestamp: Timestamp,
    pub event_timestamp: Timestamp,
    /// The leader epochs within the segment, in ascending order.
    pub epochs: Vec<EpochStart>,
    pub size_bytes: u32,
    /// Data of the storage plugin.
    pub custom_metadata: Option<Vec<u8>>,
    pub state: SegmentState,
    /// Whether the segment is known to have no transaction index (KIP-1058).
    pub is_txn_index_empty: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SegmentState {
    CopyStarted = 0,
    CopyFinished = 1,
    DeleteStarted = 2,
    DeleteFinished = 3,
}

impl RemoteSegment {
    /// Returns the leader epoch of the record at `offset`, or `None` if the segment does not have that offset.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let is_within = (self.start_offset..=self.end_offset).contains(&offset);
        epoch_at(&self.epochs, offset).filter(|_| is_within)
    }

    pub fn last_epoch(&self) -> LeaderEpoch {
        self.epoch_at(self.end_offset).unwrap_or(LeaderEpoch::NONE)
    }

    pub fn next_offset(&self) -> Offset {
        self.end_offset + 1
    }

    /// Returns whether this segment's leader epochs fit those of `previous`, which it overlaps or directly follows.
    pub(crate) fn continues(&self, previous: &Self) -> bool {
        match self.epoch_at(previous.end_offset) {
            Some(epoch) => epoch == previous.last_epoch(),
            None => self.epoch_at(previous.next_offset()) >= Some(previous.last_epoch()),
        }
    }

    /// Returns whether the newest record is older than `retention_ms`, which is negative for no limit. Records without a
    /// timestamp are as old as their upload.
    pub(crate) fn is_expired(&self, retention_ms: i64, now: Timestamp) -> bool {
        let newest = [self.max_timestamp, self.event_timestamp]
            .into_iter()
            .find(|time| time.0 >= 0);
        newest.is_some_and(|newest| (0..now.ms_since(newest)).contains(&retention_ms))
    }

    pub fn is_finished(&self) -> bool {
        self.state == SegmentState::CopyFinished
    }
}

impl SegmentState {
    pub(crate) fn from_id(id: i8) -> Option<Self> {
        let states = [
            Self::CopyStarted,
            Self::CopyFinished,
            Self::DeleteStarted,
            Self::DeleteFinished,
        ];
        states.get(usize::try_from(id).ok()?).copied()
    }

    /// Returns the name of Kafka's constant.
    pub fn name(self) -> &'static str {
        match self {
            Self::CopyStarted => "COPY_SEGMENT_STARTED",
            Self::CopyFinished => "COPY_SEGMENT_FINISHED",
            Self::DeleteStarted => "DELETE_SEGMENT_STARTED",
            Self::DeleteFinished => "DELETE_SEGMENT_FINISHED",
        }
    }

    /// Returns whether an update record may change this state to `next`. An update may be repeated.
    pub(crate) fn allows(self, next: Self) -> bool {
        match next {
            Self::CopyStarted => false,
            Self::CopyFinished => self <= Self::CopyFinished,
            Self::DeleteStarted => self <= Self::DeleteStarted,
            Self::DeleteFinished => self >= Self::DeleteStarted,
        }
    }
}
