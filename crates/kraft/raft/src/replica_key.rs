//! The identity of a metadata log replica: a node ID and, since KIP-853, the ID of its metadata directory.
//!
//! A node that restarts with an empty disk has a new directory ID, so it no longer counts as the same voter.

use std::fmt;

use klamm_types::{NodeId, Uuid};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaKey {
    pub id: NodeId,
    /// The metadata directory ID. It is `None` for static voters and for peers whose protocol version predates KIP-853.
    pub directory_id: Option<Uuid>,
}

impl ReplicaKey {
    /// Creates a key. A zero directory ID means "unknown", as it does on the wire and on disk.
    pub fn new(id: NodeId, directory_id: Uuid) -> Self {
        Self {
            id,
            directory_id: (!directory_id.is_zero()).then_some(directory_id),
        }
    }

    /// Returns the directory ID as encoded on the wire and on disk: zero if unknown.
    pub fn directory_id_or_zero(&self) -> Uuid {
        self.directory_id.unwrap_or(Uuid::ZERO)
    }

    /// Returns whether this key identifies `replica`. A key without a directory ID matches any directory.
    pub(crate) fn matches(self, replica: Self) -> bool {
        self.id == replica.id && (self.directory_id.is_none() || self.directory_id == replica.directory_id)
    }
}

/// Matches the format of Kafka's `ReplicaKey`, because it appears in error messages that clients display.
impl fmt::Display for ReplicaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.id;
        match self.directory_id {
            Some(directory) => write!(f, "ReplicaKey(id={id}, directoryId={directory})"),
            None => write!(f, "ReplicaKey(id={id}, directoryId=<undefined>)"),
        }
    }
}
