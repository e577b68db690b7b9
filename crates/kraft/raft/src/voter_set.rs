//! The voter set: the nodes that may vote and be elected, and their endpoints.
//!
//! Static voters (`controller.quorum.voters`, kraft.version 0) come from the configuration and have no directory IDs.
//! Dynamic voters (KIP-853, kraft.version 1) have directory IDs and come from VotersRecords in the log or a snapshot.

use std::collections::BTreeMap;
use std::fmt;

use klamm_types::NodeId;

use crate::ReplicaKey;

/// The level of the `kraft.version` feature. It determines the version of the quorum-state file, and whether the voter
/// set is stored in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum KRaftVersion {
    /// Static voters.
    #[default]
    V0,
    /// Dynamic voters (KIP-853).
    V1,
}

/// Voters by id.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct VoterSet(BTreeMap<NodeId, Voter>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    pub key: ReplicaKey,
    pub endpoints: Vec<Endpoint>,
    /// The kraft.version levels that the voter supports.
    pub kraft_versions: VersionRange,
}

impl Voter {
    /// Creates a voter that supports the same `kraft.version` levels as this node.
    pub fn new(key: ReplicaKey, endpoints: Vec<Endpoint>) -> Self {
        Self {
            key,
            endpoints,
            kraft_versions: KRaftVersion::SUPPORTED,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The listener name, such as `CONTROLLER`.
    pub listener: String,
    pub host: String,
    pub port: u16,
}

impl Endpoint {
    pub fn new(listener: impl Into<String>, host: impl Into<String>, port: u16) -> Self {
        Self {
            listener: listener.into(),
            host: host.into(),
            port,
        }
    }
}

/// An inclusive range of versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    pub min: i16,
    pub max: i16,
}

impl KRaftVersion {
    pub const FEATURE_NAME: &str = "kraft.version";

    pub fn from_level(level: i16) -> Option<Self> {
        match level {
            0 => Some(Self::V0),
            1 => Some(Self::V1),
            _ => None,
        }
    }

    pub fn level(self) -> i16 {
        match self {
            Self::V0 => 0,
            Self::V1 => 1,
        }
    }

    /// Returns whether the voter set is stored in the log and can change.
    pub fn has_dynamic_voters(self) -> bool {
        self >= Self::V1
    }

    /// The levels that this build supports.
    pub const SUPPORTED: VersionRange = VersionRange { min: 0, max: 1 };
}

impl VersionRange {
    pub fn contains(self, version: KRaftVersion) -> bool {
        (self.min..=self.max).contains(&version.level())
    }
}

impl VoterSet {
    pub fn new(voters: impl IntoIterator<Item = Voter>) -> Self {
        Self(voters.into_iter().map(|voter| (voter.key.id, voter)).collect())
    }

    /// Builds the set from the IDs, hosts and ports in `controller.quorum.voters`. `listener` is the first controller
    /// listener.
    pub fn from_static_voters(listener: &str, voters: impl IntoIterator<Item = (NodeId, String, u16)>) -> Self {
        Self::new(voters.into_iter().map(|(id, host, port)| Voter {
            key: ReplicaKey { id, directory_id: None },
            endpoints: vec![Endpoint::new(listener, host, port)],
            kraft_versions: VersionRange { min: 0, max: 0 },
        }))
    }

    pub fn get(&self, id: NodeId) -> Option<&Voter> {
        self.0.get(&id)
    }

    /// Returns whether `key` is a voter. A static voter is identified by its node ID alone.
    pub fn is_voter(&self, key: ReplicaKey) -> bool {
        self.get(key.id).is_some_and(|voter| voter.key.matches(key))
    }

    pub fn is_only_voter(&self, key: ReplicaKey) -> bool {
        self.len() == 1 && self.is_voter(key)
    }

    /// Returns a copy with this voter's entry replaced, or `None` if it is not a voter.
    pub fn with_updated(&self, voter: Voter) -> Option<Self> {
        self.is_voter(voter.key).then(|| self.with(voter))
    }

    /// Like [`VoterSet::with_updated`], but matches by node ID alone, to record a static voter's directory ID. Returns
    /// `None` if no voter has that node ID.
    pub fn with_updated_by_id(&self, voter: Voter) -> Option<Self> {
        self.0.contains_key(&voter.key.id).then(|| self.with(voter))
    }

    /// Returns a copy with `voter` added, or `None` if its node ID is already in the set.
    pub fn with_added(&self, voter: Voter) -> Option<Self> {
        (!self.0.contains_key(&voter.key.id)).then(|| self.with(voter))
    }

    /// Returns a copy without this voter, or `None` if it is not in the set or is the only voter.
    pub fn with_removed(&self, key: ReplicaKey) -> Option<Self> {
        let is_member = self.get(key.id).is_some_and(|voter| voter.key == key);
        (is_member && self.len() > 1).then(|| {
            let mut voters = self.clone();
            voters.0.remove(&key.id);
            voters
        })
    }

    /// Returns whether a voter's entry in the set differs from `voter`. Ignores the order of endpoints, because an
    /// Apache Kafka leader writes them in its own order.
    pub fn is_outdated(&self, voter: &Voter) -> bool {
        let sorted = |voter: &Voter| {
            let mut voter = voter.clone();
            voter.endpoints.sort_by(|a, b| a.listener.cmp(&b.listener));
            voter
        };
        self.is_voter(voter.key) && self.get(voter.key.id).map(sorted) != Some(sorted(voter))
    }

    fn with(&self, voter: Voter) -> Self {
        let mut voters = self.clone();
        voters.0.insert(voter.key.id, voter);
        voters
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the voters in ID order.
    pub fn iter(&self) -> impl Iterator<Item = &Voter> {
        self.0.values()
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.0.keys().copied().collect()
    }

    /// Returns a voter's endpoints, or an empty slice if `id` is not a voter.
    pub fn endpoints(&self, id: NodeId) -> &[Endpoint] {
        self.get(id).map_or(&[], |voter| &voter.endpoints)
    }
}

impl fmt::Display for VoterSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, voter) in self.iter().enumerate() {
            if i > 0 {
                f.write_str(", ")?;
            }
            write!(f, "{}", voter.key)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use klamm_types::Uuid;

    use super::*;

    #[test]
    fn a_directory_id_distinguishes_replicas_with_the_same_node_id() {
        let key = |directory: u64| ReplicaKey::new(NodeId(1), Uuid::from_u64_pair(9, directory));
        let voter = |key| Voter::new(key, vec![]);
        let dynamic = VoterSet::new([voter(key(7))]);
        assert!(dynamic.is_only_voter(key(7)));
        assert!(!dynamic.is_voter(key(8)));
        assert!(!dynamic.is_voter(ReplicaKey::new(NodeId(1), Uuid::ZERO)));
        let static_set = VoterSet::from_static_voters("CONTROLLER", [(NodeId(1), "localhost".to_owned(), 9093)]);
        assert!(static_set.is_only_voter(key(8)));
    }

    #[test]
    fn endpoint_order_does_not_make_an_entry_outdated() {
        let voter = |listeners: [&str; 2]| {
            Voter::new(
                ReplicaKey::new(NodeId(1), Uuid::from_u64_pair(9, 7)),
                listeners
                    .map(|listener| Endpoint::new(listener, "localhost", 9093))
                    .to_vec(),
            )
        };
        let known = VoterSet::new([voter(["CONTROLLER", "CONTROLLER_SSL"])]);
        assert!(!known.is_outdated(&voter(["CONTROLLER_SSL", "CONTROLLER"])));
        assert!(known.is_outdated(&voter(["CONTROLLER_SSL", "OTHER"])));
    }
}
