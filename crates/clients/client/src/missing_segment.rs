//! Describes the offsets that a replica lacks, for the broker's log and for its storage report.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The first gap of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingSegment {
    pub topic: String,
    pub partition: i32,
    pub first_offset: i64,
    pub last_offset: i64,
    /// The number of missing offsets, including those of later gaps.
    pub count: i64,
    /// Whether the file has disappeared while the broker was running.
    pub is_file_lost: bool,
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
            "{state} with the offsets {} to {} of {}-{}",
            self.first_offset, self.last_offset, self.topic, self.partition
        )?;
        match i128::from(self.count) - (i128::from(self.last_offset) - i128::from(self.first_offset) + 1) {
            ..=0 => Ok(()),
            others => write!(f, ", and lacks {others} other offsets"),
        }
    }
}
