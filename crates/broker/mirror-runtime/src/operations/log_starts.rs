//! Compares the log start offsets for a promotion.
//!
//! A copy that starts earlier than its source may have the only copy of those records. It is advanced only if it follows the log
//! start, or if its own `retention.ms` has expired them. A copy that starts later is a difference, unless the source's retention
//! is about to delete the same records and no group has yet to read them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use klamm_client::{Client, ClientError, IsolationLevel};
use klamm_mirror::status::{Finding, FindingKind, TopicStatus, describe_gap};
use klamm_mirror::sync::{Retention, SyncOutcome};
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

/// A partition whose copy has records that the source has deleted.
struct LongerCopy<'a> {
    partition: TopicPartition,
    report: &'a PartitionReport,
    source_start: i64,
    /// The retention of both topics, or `None` if it is unknown or the operator wants to keep more records.
    retention: Option<Retention>,
    follows_log_start: bool,
}

impl LogStarts {
    pub(super) async fn compare(
        source: &Client,
        destination: &Client,
        request: &CutoverRequest,
        proof: &Proof,
        synced: &SyncOutcome,
    ) -> Result<Self> {
        let now_ms = source.io().clock.wall().0;
        let mut result = Self::default();
        let mut shorter = Vec::new();
        let mut expiry_times = BTreeMap::new();
        let mut longer = Vec::new();
        let mut definition = proof.observation.status.mirror.definition.clone();
        definition.follows_log_start |= request.follows_log_start;
        let rule = definition.log_start_rule();
        let may_delete = !request.keeps_deleted_records;
        for topic in proof.observation.status.read_only_topics() {
            let retention = synced.retentions.get(topic.entry.name.as_str());
            for report in topic.partitions.iter().flat_map(|status| &status.report) {
                let partition = TopicPartition::new(&topic.entry.name, report.partition);
                let start = proof
                    .starts
                    .get(&partition, "source")
                    .map_err(|finding| OperationError::Rejected(finding.message))?;
                if report.log_start_offset < start {
                    longer.push(LongerCopy {
                        partition,
                        report,
                        source_start: start,
                        retention: retention.copied().filter(|found| may_delete && !found.is_longer_here),
                        follows_log_start: may_delete && rule.follows(&topic.entry.name),
                    });
                    continue;
                }
                // Equal starts are stored too, because a follower may not have its leader's yet.
                result.targets.insert(partition.clone(), start);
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
        for (partition, offsets) in shorter {
            if !matches!(unexpired.get(&partition), Some(Ok(first)) if first.offset < 0 || first.offset >= offsets.end)
            {
                result.add_shorter_copy(&partition, offsets, definition.start_time_ms.is_some());
            }
        }
        let expired = Box::pin(find_expired(destination, &longer, now_ms)).await?;
        for copy in &longer {
            result.add_longer_copy(copy, expired.contains(&copy.partition));
        }
        Ok(result)
    }

    fn add_shorter_copy(&mut self, partition: &TopicPartition, offsets: Range<i64>, has_start_time: bool) {
        let cause = if has_start_time {
            "the mirror was created with --from"
        } else {
            "compare the retention of both topics"
        };
        let message = format!(
            "the copy lacks offsets {} to {}, which the source still has; {cause}",
            offsets.start,
            offsets.end - 1
        );
        self.differences
            .push(describe(FindingKind::NotCompared, partition, message));
    }

    fn add_longer_copy(&mut self, copy: &LongerCopy<'_>, is_expired: bool) {
        let LongerCopy { partition, report, .. } = copy;
        let offsets = format!(
            "offsets {} to {}, which the source has deleted",
            report.log_start_offset,
            copy.source_start - 1
        );
        if copy.follows_log_start || is_expired {
            self.targets.insert(partition.clone(), copy.source_start);
            let message = format!("the promotion deletes {offsets}; --keep-deleted-records prevents that");
            self.notes.push(describe(FindingKind::State, partition, message));
        } else if copy.is_full() && !report.has_holes {
            let message = format!("the copy keeps {offsets}, until retention.bytes removes their segments");
            self.notes.push(describe(FindingKind::State, partition, message));
        } else {
            let risk = if report.has_holes {
                ", and they may show deleted keys or aborted records"
            } else {
                ""
            };
            let remedy = "to remove them, promote with --follow-log-start, or run klamm delete-records afterwards";
            let message = format!("the copy keeps {offsets}{risk}; {remedy}");
            self.differences
                .push(describe(FindingKind::Difference, partition, message));
            for gap in &report.gaps {
                self.differences
                    .push(describe(FindingKind::Gap, partition, describe_gap(gap)));
            }
        }
    }
}

impl LongerCopy<'_> {
    /// Returns whether `retention.bytes` explains the source's start. The size of the source's records is estimated from their
    /// number, within a factor of two, so the result must never cause a deletion.
    fn is_full(&self) -> bool {
        let report = self.report;
        let gaps = report.gaps.iter();
        let missing: i64 = gaps
            .map(|gap| gap.end_offset - gap.start_offset.max(report.log_start_offset))
            .sum();
        let copied = report.high_watermark - report.log_start_offset - missing;
        let retained = report.high_watermark - self.source_start;
        let retained_bytes = i128::from(report.size_bytes) * i128::from(retained) / i128::from(copied.max(1));
        let limit = self.retention.and_then(|retention| retention.bytes);
        limit.is_some_and(|bytes| report.size_bytes >= bytes && retained_bytes >= i128::from(bytes / 2))
    }
}

/// Returns the partitions in which all records before the source's start are older than `retention.ms`.
async fn find_expired(
    destination: &Client,
    copies: &[LongerCopy<'_>],
    now_ms: i64,
) -> Result<BTreeSet<TopicPartition>, ClientError> {
    let mut expiry_times = BTreeMap::new();
    let mut zero_times = BTreeMap::new();
    for copy in copies {
        if let Some(ms) = copy.retention.and_then(|retention| retention.ms) {
            expiry_times.insert(copy.partition.clone(), now_ms.saturating_sub_unsigned(ms).max(0));
            zero_times.insert(copy.partition.clone(), 0);
        }
    }
    if expiry_times.is_empty() {
        return Ok(BTreeSet::new());
    }
    let isolation = IsolationLevel::ReadUncommitted;
    let unexpired = Box::pin(destination.list_available_offsets(&expiry_times, isolation)).await?;
    // A lookup skips the records without a timestamp, whose age is unknown.
    let dated = Box::pin(destination.list_available_offsets(&zero_times, isolation)).await?;
    let expired = copies.iter().filter(|copy| {
        let deleted = 0..copy.source_start;
        matches!(dated.get(&copy.partition), Some(Ok(first)) if deleted.contains(&first.offset))
            && matches!(unexpired.get(&copy.partition), Some(Ok(first)) if !deleted.contains(&first.offset))
    });
    Ok(expired.map(|copy| copy.partition.clone()).collect())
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
