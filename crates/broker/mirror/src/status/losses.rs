//! Finds the losses that a comparison cannot show, because they are in the offsets that the source has deleted.

use super::finding::{NO_HISTORY, describe_gap};
use super::{Finding, FindingKind, PartitionStatus};
use crate::divergence::is_initial_copy;
use crate::{Gap, PartitionReport, PartitionState, TopicEntry};

/// The offsets of a partition that were listed before its leader's report was read. A leader stores a gap before it
/// appends past it, so that report has every gap below `copy_end`.
#[derive(Clone, Copy, Debug)]
pub struct ListedOffsets {
    pub copy_end: i64,
    pub source_start: i64,
}

/// Returns the reported losses of a partition, and those that its offsets imply or leave possible.
pub fn find_losses(entry: &TopicEntry, status: &PartitionStatus, offsets: Option<ListedOffsets>) -> Vec<Finding> {
    let mut losses = Vec::new();
    if let Ok(report) = &status.report {
        let gaps = report.gaps.iter().filter(|gap| gap.start_offset < gap.end_offset);
        losses.extend(gaps.map(Finding::from));
        losses.extend(report.failure.iter().map(Finding::from));
    }
    losses.extend(status.check_markers());
    if let Some(offsets) = offsets.filter(|offsets| offsets.source_start > 0) {
        losses.extend(offsets.check_history(status));
        losses.extend(
            status
                .report
                .iter()
                .filter_map(|report| offsets.check_copy_end(entry, report)),
        );
    }
    losses
}

impl ListedOffsets {
    /// Equal log starts do not rule out a gap, because a leader without a history moves its log start past an initial gap.
    fn check_history(self, status: &PartitionStatus) -> Option<Finding> {
        let reason = match &status.report {
            Err(finding) => finding.message.as_str(),
            Ok(report) if report.progress.is_none() => NO_HISTORY,
            Ok(report) if report.gaps.iter().any(|gap| gap.start_offset == gap.end_offset) => {
                "its continuity is unproven"
            }
            Ok(_) => return None,
        };
        Some(self.describe_possible_gap(reason))
    }

    /// Reports a source that starts after the copy's end, unless the leader has recorded that gap.
    fn check_copy_end(self, entry: &TopicEntry, report: &PartitionReport) -> Option<Finding> {
        if self.source_start <= self.copy_end
            || is_initial_copy(entry, self.copy_end, report.progress)
            || report.gaps.iter().any(|gap| gap.end_offset >= self.source_start)
        {
            return None;
        }
        // A leader that is copying may have fetched the records before their deletion.
        if !matches!(report.state, PartitionState::Paused | PartitionState::Failed)
            || report.log_end_offset >= self.source_start
        {
            let reason = format!(
                "it ended at offset {}; check klamm mirror status, and repeat the command",
                self.copy_end
            );
            return Some(self.describe_possible_gap(&reason));
        }
        let gap = describe_gap(&Gap {
            start_offset: report.log_end_offset,
            end_offset: self.source_start,
            at_ms: 0,
        });
        let remedy = if report.state == PartitionState::Paused {
            "; resume the mirror before the gap grows"
        } else {
            ""
        };
        let message = format!("{gap}{remedy}");
        Some(Finding::new(FindingKind::Gap, message))
    }

    fn describe_possible_gap(self, reason: &str) -> Finding {
        let start = self.source_start;
        let message = format!("the copy may have a gap before the source's start at offset {start}, because {reason}");
        Finding::new(FindingKind::Unknown, message)
    }
}
