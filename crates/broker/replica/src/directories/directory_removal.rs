//! The reasons for which a partition directory is deleted or renamed to a stray, with their evidence (decision 24).
//!
//! Deletion needs a metadata change that this broker has applied, or a complete copy elsewhere. A directory that the metadata
//! merely does not list can only become a stray.

use std::fmt::{self, Display, Formatter};
use std::path::PathBuf;

use klamm_log::RemovalReason;
use klamm_metadata::MetadataImage;
use klamm_types::{NodeId, Offset, PartitionEpoch, PartitionId, Uuid};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DeletionReason {
    TopicDeleted {
        topic_id: Uuid,
    },
    Reassigned {
        partition_epoch: PartitionEpoch,
        replicas: Vec<NodeId>,
    },
    /// A future log in this log directory has durably replaced the log.
    Moved {
        to: PathBuf,
    },
    /// The directory is a future log, and the replica's current log is open in the log directory with this ID.
    MoveAbandoned {
        current: Uuid,
    },
    /// The directory is a future log that never received a record.
    EmptyFuture,
    /// The directory is a stray whose partition has a full ISR, and whose records all replicas have.
    Replicated {
        leader: NodeId,
        end: Offset,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StrayReason {
    NotAssigned,
    OtherTopic {
        expected: Uuid,
    },
    /// The replica is open in the log directory with this ID.
    Duplicate {
        current: Uuid,
    },
    IncompleteFuture,
}

impl DeletionReason {
    /// Returns the reason to delete a replica that earlier metadata assigned to `node`, or `None` if `image` still does.
    pub(crate) fn of_former_replica(
        image: &MetadataImage,
        (topic_id, partition): (Uuid, PartitionId),
        node: NodeId,
    ) -> Option<Self> {
        match image.topics.partition(topic_id, partition) {
            None => Some(Self::TopicDeleted { topic_id }),
            Some(registration) if registration.replicas.contains(&node) => None,
            Some(registration) => Some(Self::Reassigned {
                partition_epoch: registration.partition_epoch,
                replicas: registration.replicas.to_vec(),
            }),
        }
    }
}

impl RemovalReason for DeletionReason {
    const STEP: &str = "delete-directory";

    fn label(&self) -> &'static str {
        match self {
            Self::TopicDeleted { .. } => "topic-deleted",
            Self::Reassigned { .. } => "reassigned",
            Self::Moved { .. } => "moved",
            Self::MoveAbandoned { .. } => "move-abandoned",
            Self::EmptyFuture => "empty-future",
            Self::Replicated { .. } => "replicated-stray",
        }
    }
}

impl Display for DeletionReason {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::TopicDeleted { topic_id } => write!(f, "its topic was deleted (topic ID {topic_id})"),
            Self::Reassigned {
                partition_epoch,
                replicas,
            } => {
                let replicas: Vec<i32> = replicas.iter().map(|replica| replica.0).collect();
                write!(
                    f,
                    "it was reassigned to other brokers ({replicas:?} in partition epoch {partition_epoch})"
                )
            }
            Self::Moved { to } => write!(f, "its copy in {} has replaced it", to.display()),
            Self::MoveAbandoned { current } => {
                write!(
                    f,
                    "it is an unused future log, and the replica is in log directory {current}"
                )
            }
            Self::EmptyFuture => f.write_str("it is a future log without records"),
            Self::Replicated { leader, end } => {
                write!(
                    f,
                    "it is a stray, and leader {leader} and its full ISR share its log up to offset {end}"
                )
            }
        }
    }
}

impl RemovalReason for StrayReason {
    const STEP: &str = "rename-to-stray";

    fn label(&self) -> &'static str {
        match self {
            Self::NotAssigned => "not-assigned",
            Self::OtherTopic { .. } => "other-topic",
            Self::Duplicate { .. } => "duplicate",
            Self::IncompleteFuture => "incomplete-future",
        }
    }
}

impl Display for StrayReason {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotAssigned => f.write_str("the current metadata does not assign it to this broker"),
            Self::OtherTopic { expected } => {
                write!(f, "it does not have the topic ID {expected}, so its records may belong to a deleted topic")
            }
            Self::Duplicate { current } => write!(f, "the replica is in log directory {current}"),
            Self::IncompleteFuture => f.write_str(
                "it is an incomplete copy from a missing log directory. If that directory still exists, add it back to log.dirs",
            ),
        }
    }
}
