//! Finds the first eligible replica of a leaderless partition that was reported as lost.
//!
//! Kafka elects that replica as soon as its broker starts, whereas Klamm waits for an intact replica. If the last known
//! leader is also reported as lost, it may have fewer records than the first replica, which then replaces it.
//!
//! While the last known leader is in the ELR, the candidate follows it in the partition's last known ELR, so that it survives
//! a controller failover. See docs/decisions/0009-leaderless-partitions.md.

use std::collections::BTreeSet;

use klamm_metadata::{MetadataImage, PartitionRegistration};
use klamm_protocol::MetadataRecord;
use klamm_types::{NodeId, PartitionId, Uuid};

use crate::leadership::partitions_of;

/// The leaderless partitions that have a lost replica as a leader candidate. This index of the image exists for a metric.
#[derive(Clone, Debug)]
pub(crate) struct LostReplicaCandidates(BTreeSet<(Uuid, PartitionId)>);

impl LostReplicaCandidates {
    pub(crate) fn new(image: &MetadataImage) -> Self {
        let affected = partitions_of(image.topics.iter()).filter(|(_, _, partition)| has_lost_candidate(partition));
        Self(affected.map(|(topic, id, _)| (topic.id, id)).collect())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Updates the partitions that `record` changes. `image` must already include the record.
    pub(crate) fn replay(&mut self, record: &MetadataRecord, image: &MetadataImage) {
        let is_affected = |(topic_id, id): &(Uuid, PartitionId)| {
            image.topics.partition(*topic_id, *id).is_some_and(has_lost_candidate)
        };
        let key = match record {
            MetadataRecord::Partition(record) => (record.topic_id, PartitionId(record.partition_id)),
            MetadataRecord::PartitionChange(record) => (record.topic_id, PartitionId(record.partition_id)),
            MetadataRecord::RemoveTopic(_) | MetadataRecord::ClearElr(_) => return self.0.retain(is_affected),
            _ => return,
        };
        if is_affected(&key) {
            self.0.insert(key);
        } else {
            self.0.remove(&key);
        }
    }
}

/// Returns the lost replica that replaces the last known leader if that is lost too.
pub(crate) fn recorded_candidate(partition: &PartitionRegistration) -> Option<NodeId> {
    let [last_leader, candidate] = *partition.last_known_elr else {
        return None;
    };
    let is_recorded =
        !partition.has_leader() && partition.elr.contains(&last_leader) && !partition.elr.contains(&candidate);
    is_recorded.then_some(candidate)
}

fn has_lost_candidate(partition: &PartitionRegistration) -> bool {
    let is_lost = |replica: &NodeId| partition.directory(*replica) == Some(Uuid::LOST_DIRECTORY);
    recorded_candidate(partition).is_some() || !partition.has_leader() && partition.last_known_elr.iter().any(is_lost)
}
