//! The metadata of one partition: its replicas, ISR and leader.
//!
//! Millions of these may be in memory. With three replicas a registration takes 160 bytes in two allocations: one for
//! the struct and one for the directories.

use klamm_protocol::messages::{PartitionChangeRecord, PartitionRecord};
use klamm_types::{LeaderEpoch, NodeId, PartitionEpoch, PartitionId, Uuid};

use crate::{MetadataVersion, NodeList, ReplayError, UsuallyEmptyNodeList};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRegistration {
    /// The assigned brokers, the preferred leader first.
    pub replicas: NodeList,
    /// The directory of each replica, in the order of `replicas` (KIP-858).
    pub directories: Box<[Uuid]>,
    /// The in-sync replicas.
    pub isr: NodeList,
    /// The replicas that are removed when the reassignment completes (KIP-455).
    pub removing_replicas: UsuallyEmptyNodeList,
    /// The replicas that the reassignment adds (KIP-455).
    pub adding_replicas: UsuallyEmptyNodeList,
    /// The eligible leader replicas: replicas outside the ISR that still have all committed data (KIP-966).
    pub elr: UsuallyEmptyNodeList,
    /// The last known eligible leader replicas (KIP-966). The list may hold only the partition's last leader.
    pub last_known_elr: UsuallyEmptyNodeList,
    /// The leader, or -1 if the partition has none.
    pub leader: NodeId,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    pub leader_recovery_state: LeaderRecoveryState,
    pub clean_epochs: CleanEpochs,
}

/// The most recent leader epochs that started without a loss of committed records. It covers only the records that this node
/// has replayed, and no snapshot stores it, so all values compare as equal.
#[derive(Clone, Copy, Debug, Default, Eq)]
pub struct CleanEpochs {
    count: u8,
}

/// Whether the leader was elected uncleanly and has not finished recovering (KIP-704).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LeaderRecoveryState {
    #[default]
    Recovered,
    Recovering,
}

impl PartitionRegistration {
    pub fn from_record(record: &PartitionRecord) -> Result<Self, ReplayError> {
        check_id("partition", record.partition_id)?;
        check_replicas(&record.replicas)?;
        let replicas: NodeList = nodes(&record.replicas);
        let directories = directories(&record.directories, replicas.len())
            .ok_or_else(|| invalid_directories(record.topic_id, record.partition_id))?;
        Ok(Self {
            replicas,
            directories,
            isr: nodes(&record.isr),
            removing_replicas: nodes(&record.removing_replicas),
            adding_replicas: nodes(&record.adding_replicas),
            elr: nodes(record.eligible_leader_replicas.as_deref().unwrap_or_default()),
            last_known_elr: nodes(record.last_known_elr.as_deref().unwrap_or_default()),
            leader: NodeId(record.leader),
            leader_epoch: LeaderEpoch(record.leader_epoch),
            partition_epoch: PartitionEpoch(record.partition_epoch),
            leader_recovery_state: LeaderRecoveryState::from_value(record.leader_recovery_state)?,
            clean_epochs: CleanEpochs::default(),
        })
    }

    /// Returns this partition with a change record applied. Every change bumps the partition epoch. A change that
    /// specifies a leader, even the current one, also bumps the leader epoch.
    pub fn merge(&self, record: &PartitionChangeRecord) -> Result<Self, ReplayError> {
        check_replicas(record.replicas.as_deref().unwrap_or_default())?;
        let replicas = apply_change(&self.replicas, &record.replicas);
        let directories = match &record.directories {
            Some(ids) => directories(ids, replicas.len()),
            None => directories(&self.directories, replicas.len()),
        };
        let directories = directories.ok_or_else(|| invalid_directories(record.topic_id, record.partition_id))?;
        let (leader, leader_epoch) = match record.leader {
            NO_LEADER_CHANGE => (self.leader, self.leader_epoch),
            leader => (
                NodeId(leader),
                LeaderEpoch(next_epoch("leader epoch", self.leader_epoch.0)?),
            ),
        };
        let leader_recovery_state = match record.leader_recovery_state {
            NO_RECOVERY_STATE_CHANGE => self.leader_recovery_state,
            value => LeaderRecoveryState::from_value(value)?,
        };
        let clean_epochs = if record.leader == NO_LEADER_CHANGE {
            self.clean_epochs
        } else {
            self.clean_epochs_after(leader, leader_recovery_state)
        };
        Ok(Self {
            clean_epochs,
            directories,
            isr: apply_change(&self.isr, &record.isr),
            removing_replicas: apply_change(&self.removing_replicas, &record.removing_replicas),
            adding_replicas: apply_change(&self.adding_replicas, &record.adding_replicas),
            elr: apply_change(&self.elr, &record.eligible_leader_replicas),
            last_known_elr: apply_change(&self.last_known_elr, &record.last_known_elr),
            replicas,
            leader,
            leader_epoch,
            partition_epoch: PartitionEpoch(next_epoch("partition epoch", self.partition_epoch.0)?),
            leader_recovery_state,
        })
    }

    fn clean_epochs_after(&self, leader: NodeId, state: LeaderRecoveryState) -> CleanEpochs {
        let was_in_sync = self.isr.contains(&leader);
        let is_recovered = state == LeaderRecoveryState::Recovered;
        // The end of a reassignment can add a replica to the ISR and elect it in one record.
        let is_failover = self.has_leader() && (was_in_sync || is_recovered);
        let is_clean = is_failover || leader == NodeId::NONE || self.elr.contains(&leader);
        let count = if is_clean {
            self.clean_epochs.count.saturating_add(1)
        } else {
            0
        };
        CleanEpochs { count }
    }

    /// Returns the record that restores this partition, omitting fields that `version` does not support.
    pub fn to_record(&self, topic_id: Uuid, partition: PartitionId, version: MetadataVersion) -> PartitionRecord {
        // The ELR fields are tagged, so an absent field takes no space, whereas an empty field takes two bytes. A partition
        // that lost its leader before ELR was disabled keeps its ELR fields, because they are the only record of which
        // replicas may lead the partition.
        let has_elr = version.supports_eligible_leader_replicas();
        let elr_field = |nodes: &[NodeId]| (has_elr && !nodes.is_empty()).then(|| ids(nodes));
        PartitionRecord {
            partition_id: partition.0,
            topic_id,
            replicas: ids(&self.replicas),
            isr: ids(&self.isr),
            removing_replicas: ids(&self.removing_replicas),
            adding_replicas: ids(&self.adding_replicas),
            leader: self.leader.0,
            leader_recovery_state: self.leader_recovery_state.value(),
            leader_epoch: self.leader_epoch.0,
            partition_epoch: self.partition_epoch.0,
            directories: if version.supports_directory_assignment() {
                self.directories.to_vec()
            } else {
                Vec::new()
            },
            eligible_leader_replicas: elr_field(&self.elr),
            last_known_elr: elr_field(&self.last_known_elr),
            ..Default::default()
        }
    }

    pub fn has_leader(&self) -> bool {
        self.leader != NodeId::NONE
    }

    /// Returns whether the replayed records prove that no election after `epoch` has lost a committed record.
    pub fn has_only_clean_elections_after(&self, epoch: LeaderEpoch) -> bool {
        let oldest = LeaderEpoch(self.leader_epoch.0.saturating_sub(i32::from(self.clean_epochs.count)));
        (oldest..=self.leader_epoch).contains(&epoch)
    }

    pub fn preferred_leader(&self) -> NodeId {
        self.replicas.first().copied().unwrap_or(NodeId::NONE)
    }

    pub fn has_preferred_leader(&self) -> bool {
        self.leader == self.preferred_leader()
    }

    pub fn is_reassigning(&self) -> bool {
        !self.removing_replicas.is_empty() || !self.adding_replicas.is_empty()
    }

    /// Returns the number of replicas without those that a reassignment adds. Kafka's metrics use this number (KIP-352).
    pub fn replication_factor(&self) -> usize {
        self.replicas.len().saturating_sub(self.adding_replicas.len())
    }

    pub fn is_under_replicated(&self) -> bool {
        self.isr.len() < self.replication_factor()
    }

    /// Returns the directory of the broker's replica, or `None` if the broker has no replica.
    pub fn directory(&self, broker: NodeId) -> Option<Uuid> {
        let index = self.replicas.iter().position(|replica| *replica == broker)?;
        self.directories.get(index).copied()
    }
}

impl PartialEq for CleanEpochs {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl LeaderRecoveryState {
    pub fn value(self) -> i8 {
        match self {
            Self::Recovered => 0,
            Self::Recovering => 1,
        }
    }

    pub fn from_value(value: i8) -> Result<Self, ReplayError> {
        match value {
            0 => Ok(Self::Recovered),
            1 => Ok(Self::Recovering),
            _ => Err(ReplayError::UnknownValue {
                field: "leader recovery state",
                value: value.into(),
            }),
        }
    }
}

fn next_epoch(field: &'static str, epoch: i32) -> Result<i32, ReplayError> {
    let next = epoch.checked_add(1);
    next.ok_or(ReplayError::UnknownValue {
        field,
        value: i64::from(epoch) + 1,
    })
}

fn check_replicas(ids: &[i32]) -> Result<(), ReplayError> {
    ids.iter().try_for_each(|id| check_id("replica", *id))
}

fn check_id(field: &'static str, id: i32) -> Result<(), ReplayError> {
    match id {
        0.. => Ok(()),
        _ => Err(ReplayError::UnknownValue {
            field,
            value: id.into(),
        }),
    }
}

fn nodes<List: FromIterator<NodeId>>(ids: &[i32]) -> List {
    ids.iter().copied().map(NodeId).collect()
}

fn ids(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.0).collect()
}

fn apply_change<List: FromIterator<NodeId> + Clone>(old: &List, new: &Option<Vec<i32>>) -> List {
    new.as_deref().map_or_else(|| old.clone(), nodes)
}

/// Returns one directory per replica, or `None` if the counts differ. Records from before KIP-858 have no directories;
/// all replicas are then "migrating".
fn directories(ids: &[Uuid], replicas_count: usize) -> Option<Box<[Uuid]>> {
    if ids.iter().all(|id| *id == Uuid::MIGRATING_DIRECTORY) {
        return Some(vec![Uuid::MIGRATING_DIRECTORY; replicas_count].into());
    }
    (ids.len() == replicas_count).then(|| ids.into())
}

fn invalid_directories(topic_id: Uuid, partition: i32) -> ReplayError {
    ReplayError::InvalidReplicaDirectories(topic_id, PartitionId(partition))
}

/// The value of `PartitionChangeRecord::leader` that means "unchanged".
const NO_LEADER_CHANGE: i32 = -2;
/// The value of `PartitionChangeRecord::leader_recovery_state` that means "unchanged".
const NO_RECOVERY_STATE_CHANGE: i8 = -1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replayed_elections_of_complete_replicas_are_clean() {
        for (case, leaders, expected) in [
            ("failover", vec![2], true),
            ("reassignment", vec![4], true),
            ("eligible replica", vec![-1, 3], true),
            ("restart without ELR", vec![-1, 1], false),
            ("unclean election and failover", vec![-1, 4, 2], false),
        ] {
            let record = PartitionRecord {
                partition_id: 0,
                replicas: vec![1, 2, 3, 4],
                isr: vec![1, 2],
                eligible_leader_replicas: Some(vec![3]),
                leader: 1,
                leader_epoch: 5,
                ..Default::default()
            };
            let verdict = PartitionRegistration::has_only_clean_elections_after;
            let mut partition = PartitionRegistration::from_record(&record).unwrap();
            assert!(!verdict(&partition, LeaderEpoch(4)), "snapshot");
            for leader in leaders {
                let change = PartitionChangeRecord {
                    leader,
                    ..Default::default()
                };
                partition = partition.merge(&change).unwrap();
            }
            assert_eq!(verdict(&partition, LeaderEpoch(5)), expected, "{case}");
        }
    }
}
