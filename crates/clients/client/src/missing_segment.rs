//! Reports the offsets that a broker's replicas lack, in a tagged field of the [storage report](crate::StorageReport).
//!
//! The field has one line for each replica: the topic, the partition, the first and the last offset of its first gap, the number of
//! all its missing offsets, and `lost` or `gap`.

use std::fmt;

use bytes::Bytes;
use klamm_protocol::messages::DescribeLogDirsResponse;
use klamm_protocol::private_tags::MISSING_SEGMENTS_TAG;
use klamm_types::TopicPartition;

use crate::StorageReport;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingSegment {
    pub partition: TopicPartition,
    pub first_offset: i64,
    pub last_offset: i64,
    /// The number of missing offsets, including those of later gaps.
    pub count: i64,
    /// Whether the file has disappeared while the broker was running.
    pub is_file_lost: bool,
}

impl MissingSegment {
    pub fn all_of(response: &DescribeLogDirsResponse) -> Vec<Self> {
        let lines = StorageReport::lines_of(response, MISSING_SEGMENTS_TAG);
        lines.iter().filter_map(|line| Self::parse(line)).collect()
    }

    pub fn to_tagged_field(all: &[Self]) -> (u32, Bytes) {
        let lines = all.iter().take(REPORTED_MAX).map(|missing| {
            let TopicPartition { topic, partition } = &missing.partition;
            let kind = if missing.is_file_lost { "lost" } else { "gap" };
            format!(
                "{topic} {} {} {} {} {kind}",
                partition.0, missing.first_offset, missing.last_offset, missing.count
            )
        });
        (MISSING_SEGMENTS_TAG, Vec::from_iter(lines).join("\n").into())
    }

    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        Some(Self {
            partition: TopicPartition::new(words.next()?, words.next()?.parse().ok()?),
            first_offset: words.next()?.parse().ok()?,
            last_offset: words.next()?.parse().ok()?,
            count: words.next()?.parse().ok()?,
            is_file_lost: words.next()? == "lost",
        })
    }
}

/// Formats a clause whose subject is the broker.
impl fmt::Display for MissingSegment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.is_file_lost {
            "has lost the segment file"
        } else {
            "has no segment"
        };
        write!(
            f,
            "{state} with the offsets {} to {} of {}",
            self.first_offset, self.last_offset, self.partition
        )?;
        match i128::from(self.count) - (i128::from(self.last_offset) - i128::from(self.first_offset) + 1) {
            ..=0 => Ok(()),
            others => write!(f, ", and lacks {others} other offsets"),
        }
    }
}

const REPORTED_MAX: usize = 10_000;
