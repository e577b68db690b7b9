//! The records that a recovery appends to the surviving metadata.
//!
//! The lost quorum may have issued epochs and producer IDs that no copy has, and clients and partition logs still hold
//! them. The recovery skips a range of each, so that none is issued twice.

use std::collections::BTreeSet;

use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::abort_transaction_record::AbortTransactionRecord;
use klamm_protocol::messages::partition_record::PartitionRecord;
use klamm_protocol::messages::producer_ids_record::ProducerIdsRecord;
use klamm_types::NodeId;

use super::{MetadataCopy, RecoveryError};
use crate::QuorumError;
use crate::records::metadata_batch::encode_record;

pub(super) struct Changes {
    pub(super) records: Vec<Vec<u8>>,
    /// The partitions of which no surviving replica is known to have all committed records.
    pub(super) incomplete_partitions: Vec<String>,
}

impl Changes {
    pub(super) fn new(source: &MetadataCopy, lost: &BTreeSet<NodeId>) -> Result<Self, RecoveryError> {
        let (image, mut records, mut incomplete_partitions) = (source.image(), Vec::new(), Vec::new());
        let version = image.metadata_version();
        let encode = |record| encode_record(&record, version).map_err(QuorumError::Encode);
        if source.loader.transaction_start().is_some() {
            records.push(encode(MetadataRecord::AbortTransaction(AbortTransactionRecord {
                reason: Some("Quorum recovery".to_owned()),
                ..Default::default()
            }))?);
        }
        records.push(encode(MetadataRecord::ProducerIds(ProducerIdsRecord {
            broker_id: -1,
            broker_epoch: -1,
            next_producer_id: image
                .next_producer_id
                .map_or(0, |id| id.0)
                .saturating_add(SKIPPED_PRODUCER_IDS),
            ..Default::default()
        }))?);
        for topic in image.topics.iter() {
            for (id, partition) in &topic.partitions {
                let mut record = partition.to_record(topic.id, *id, version);
                record.leader_epoch = skip_epochs(record.leader_epoch)?;
                record.partition_epoch = skip_epochs(record.partition_epoch)?;
                if !remove_lost_replicas(&mut record, lost) {
                    incomplete_partitions.push(format!("{}-{}", topic.name.as_str(), id.0));
                }
                records.push(encode(MetadataRecord::Partition(record))?);
            }
        }
        Ok(Self {
            records,
            incomplete_partitions,
        })
    }
}

pub(super) fn skip_epochs(epoch: i32) -> Result<i32, RecoveryError> {
    epoch
        .checked_add(SKIPPED_EPOCHS)
        .ok_or(RecoveryError::EpochExhausted(epoch))
}

/// Removes the lost brokers from the ISR and the ELR. They would otherwise outlast a survivor that restarts uncleanly, and
/// be the only candidates for leader. Returns `false` and changes nothing if all candidates are lost.
fn remove_lost_replicas(record: &mut PartitionRecord, lost: &BTreeSet<NodeId>) -> bool {
    let has_survived = |id: &i32| !lost.contains(&NodeId(*id));
    if !record
        .isr
        .iter()
        .chain(record.eligible_leader_replicas.iter().flatten())
        .any(has_survived)
    {
        return record.isr.is_empty() && record.last_known_elr.iter().flatten().any(has_survived);
    }
    record.isr.retain(has_survived);
    if let Some(elr) = &mut record.eligible_leader_replicas {
        elr.retain(has_survived);
    }
    if !has_survived(&record.leader) {
        record.leader = record.isr.first().copied().unwrap_or(NodeId::NONE.0);
    }
    true
}

const SKIPPED_EPOCHS: i32 = 100_000;
/// A million blocks of producer IDs.
const SKIPPED_PRODUCER_IDS: i64 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_brokers_stop_being_candidates_if_another_candidate_remains() {
        let partition = |leader: i32, isr: &[i32], elr: &[i32]| PartitionRecord {
            leader,
            isr: isr.to_vec(),
            eligible_leader_replicas: Some(elr.to_vec()),
            ..Default::default()
        };
        let check = |mut record: PartitionRecord, expected: PartitionRecord, is_complete: bool| {
            assert_eq!(
                remove_lost_replicas(&mut record, &[NodeId(1), NodeId(2)].into()),
                is_complete
            );
            assert_eq!(record, expected);
        };
        check(partition(1, &[1, 2, 3], &[]), partition(3, &[3], &[]), true);
        check(partition(4, &[3, 4], &[2]), partition(4, &[3, 4], &[]), true);
        check(partition(1, &[1], &[2, 3]), partition(-1, &[], &[3]), true);
        check(partition(1, &[1], &[2]), partition(1, &[1], &[2]), false);
    }
}
