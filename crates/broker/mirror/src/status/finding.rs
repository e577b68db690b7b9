//! The problems and notes that the commands and the console report about a mirror.

use std::fmt;

use serde::Serialize;

use crate::{Failure, FailureKind, Gap};

/// A statement about a mirror, one of its topics or one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub topic: Option<String>,
    pub partition: Option<i32>,
    pub kind: FindingKind,
    pub message: String,
}

/// The class of a finding. Scripts depend on the serialized names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum FindingKind {
    Failure,
    Gap,
    Difference,
    SourceWritten,
    Setting,
    Permission,
    Source,
    Broker,
    TopicExists,
    MissingTopic,
    State,
    KafkaLeader,
    OpenTransaction,
    Lag,
    Offsets,
    Sync,
    NotCompared,
    Unknown,
}

impl Finding {
    pub fn new(kind: FindingKind, message: impl Into<String>) -> Self {
        Self {
            topic: None,
            partition: None,
            kind,
            message: message.into(),
        }
    }

    pub fn for_topic(mut self, topic: &str) -> Self {
        self.topic = Some(topic.to_owned());
        self
    }

    pub fn for_partition(mut self, topic: &str, partition: i32) -> Self {
        self.partition = Some(partition);
        self.for_topic(topic)
    }
}

impl From<&Gap> for Finding {
    fn from(gap: &Gap) -> Self {
        let remedy = if gap.start_offset < gap.end_offset {
            "raise its retention to prevent further gaps"
        } else {
            "run verify"
        };
        Self::new(
            FindingKind::Gap,
            format!(
                "{}; {remedy}, and then run update --acknowledge-gaps",
                describe_gap(gap)
            ),
        )
    }
}

impl From<&Failure> for Finding {
    fn from(failure: &Failure) -> Self {
        let failover = "run failover with --topics to make it writable";
        let remedy = match failure.kind {
            FailureKind::SourceDeleted => format!("{failover}, or {DELETION_REMEDY}"),
            FailureKind::SourceCompacted => "run resume, and then verify".to_owned(),
            FailureKind::InvalidBatch | FailureKind::Other => "fix the cause, and run resume".to_owned(),
            _ => format!("{failover}, or {RECOPY_REMEDY}"),
        };
        Self::new(
            FindingKind::Failure,
            format!("{}. The copy is kept: {remedy}", failure.message),
        )
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.topic, self.partition) {
            (Some(topic), Some(partition)) => write!(f, "{topic}-{partition}: {}", self.message),
            (Some(topic), None) => write!(f, "{topic}: {}", self.message),
            (None, _) => f.write_str(&self.message),
        }
    }
}

pub fn describe_gap(gap: &Gap) -> String {
    let start = gap.start_offset;
    if start < gap.end_offset {
        format!(
            "the source deleted offsets {start} to {} before they were copied",
            gap.end_offset - 1
        )
    } else {
        format!("the source may have compacted or replaced records near offset {start} before they were copied")
    }
}

/// The advice to delete a topic. Even a read-only copy can have records that its source has lost or expired.
pub const DELETION_REMEDY: &str = "save the records that only this cluster has and then delete the topic";
/// The advice to replace a copy.
pub const RECOPY_REMEDY: &str =
    "save the records that only this cluster has, delete the topic, and run resume with --topics to copy it again";
pub(super) const NO_HISTORY: &str =
    "the leader has no history of the partition; resume the mirror if it is paused, and repeat the command";
pub(super) const UNKNOWN_HOLES: &str = "the mirror cannot rule out that the source once compacted this topic, because \
                                        offsets were missing or the history in __klamm_mirror was lost; only in that \
                                        case can the copy show deleted keys or aborted records";
pub(super) const HOLES: &str = "the source may have compacted tombstones or transaction markers before they were copied, so \
                                the copy may show deleted keys or aborted records";
