//! Compares the log start offsets for a promotion.
//!
//! A copy that starts earlier than its source is advanced, unless the operator wants its records. One that starts later is a
//! difference, unless the source's retention is about to delete the same records and no group has yet to read them.

use std::collections::BTreeMap;

use klamm_client::{Client, IsolationLevel};
use klamm_mirror::status::{Finding, FindingKind, TopicStatus, describe_gap};
use klamm_mirror::sync::SyncOutcome;
use klamm_mirror::{History, PartitionReport};
use klamm_types::TopicPartition;

use super::proof::Proof;
use super::{CutoverRequest, OperationError, Result};

#[derive(Default)]
pub(super) struct LogStarts {
    /// The offsets to which the leaders advance their log starts.
    pub(super) targets: BTreeMap<TopicPartition, i64>,
    pub(super) differences: Vec<Finding>,
    pub(super) notes: Vec<Finding>,
}

impl LogStarts {
    pub(super) async fn compare(
        source: &Client,
        request: &CutoverRequest,
        proof: &Proof,
        synced: &SyncOutcome,
    ) -> Result<Self> {
        let now_ms = source.io().clock.wall().0;
        let mut result = Self::default();
        let mut shorter = Vec::new();
        let mut expiry_times = BTreeMap::new();
        for topic in proof.observation.status.read_only_topics() {
            let retention = synced.retentions.get(topic.entry.name.as_str());
            let keeps_records =
                request.keeps_deleted_records || retention.is_none_or(|retention| retention.is_longer_here);
            for report in topic.partitions.iter().flat_map(|status| &status.report) {
                let partition = TopicPartition::new(&topic.entry.name, report.partition);
                let start = proof
                    .starts
                    .get(&partition, "source")
                    .map_err(|finding| OperationError::Rejected(finding.message))?;
                // Equal starts are stored too, because a follower may not have its leader's yet.
                if !keeps_records {
                    result.targets.insert(partition.clone(), start);
                }
                if report.log_start_offset < start {
                    result.add_longer_copy(&partition, report, start, keeps_records);
                }
                let is_unread = synced
                    .lowest_offsets
                    .get(&partition)
                    .is_some_and(|offset| *offset < report.log_start_offset);
                let retention = retention.filter(|_| !is_unread);
                let is_full = retention
                    .and_then(|retention| retention.bytes)
                    .is_some_and(|bytes| report.size_bytes >= bytes);
                if report.log_start_offset > start && !is_full {
                    if let Some(ms) = retention.and_then(|retention| retention.ms) {
                        expiry_times.insert(partition.clone(), now_ms.saturating_sub_unsigned(ms).max(0));
                    }
                    shorter.push((partition, start..report.log_start_offset));
                }
            }
        }
        let unexpired = Box::pin(source.list_available_offsets(&expiry_times, IsolationLevel::ReadUncommitted))
            .await
            .map_err(OperationError::Source)?;
        let cause = if proof.observation.status.mirror.definition.start_time_ms.is_some() {
            "the mirror was created with --from"
        } else {
            "compare the retention of both topics"
        };
        for (partition, offsets) in shorter {
            if !matches!(unexpired.get(&partition), Some(Ok(first)) if first.offset < 0 || first.offset >= offsets.end)
            {
                let message = format!(
                    "the copy lacks offsets {} to {}, which the source still has; {cause}",
                    offsets.start,
                    offsets.end - 1
                );
                result
                    .differences
                    .push(describe(FindingKind::NotCompared, &partition, message));
            }
        }
        Ok(result)
    }

    fn add_longer_copy(
        &mut self,
        partition: &TopicPartition,
        report: &PartitionReport,
        start: i64,
        keeps_records: bool,
    ) {
        let offsets = format!(
            "offsets {} to {}, which the source has deleted",
            report.log_start_offset,
            start - 1
        );
        if keeps_records {
            let risk = if report.has_holes {
                ", and they may show deleted keys or aborted records"
            } else {
                ""
            };
            let message = format!("the copy keeps {offsets}{risk}; klamm delete-records removes them");
            self.differences
                .push(describe(FindingKind::Difference, partition, message));
            self.differences.extend(
                report
                    .gaps
                    .iter()
                    .map(|gap| describe(FindingKind::Gap, partition, describe_gap(gap))),
            );
        } else {
            let message = format!("the promotion deletes {offsets}; --keep-deleted-records prevents that");
            self.notes.push(describe(FindingKind::State, partition, message));
        }
    }
}

/// Reports the leaders of a promoted topic that have not advanced their log start yet.
pub(super) fn check_advanced(topic: &TopicStatus, history: &History) -> Vec<Finding> {
    topic.check_partitions(|status| {
        let start = history
            .partition(topic.entry.partition_key(status.partition))
            .ok()?
            .cutover?
            .start_offset?;
        (status.report.as_ref().ok()?.log_start_offset < start).then(|| {
            let message =
                format!("the leader has not deleted the records before offset {start} yet; repeat the command");
            Finding::new(FindingKind::Unknown, message)
        })
    })
}

fn describe(kind: FindingKind, partition: &TopicPartition, message: String) -> Finding {
    Finding::new(kind, message).for_partition(&partition.topic, partition.partition.0)
}
