//! Prints the plan and the result of a restore.

use std::ops::Range;

use bytesize::ByteSize;
use klamm_remote::tools::{RestoredPartition, StoredTopic, TopicPlan};
use klamm_types::{Offset, PartitionId, Timestamp};

use super::{Session, plural};

pub(super) fn print_plan(session: &Session, topic: &StoredTopic, plan: &TopicPlan) {
    if let Some(source) = topic.copy_of {
        let kind = if topic.is_partial_copy { "partial" } else { "restored" };
        session.print(&format!("  a {kind} copy of the topic with ID {source}"));
    }
    for (partition, planned) in &plan.partitions {
        for (number, lineage) in (1..).zip(&planned.lineages) {
            let label = match planned.lineages.len() {
                1 => format!("partition {partition}"),
                _ => format!("partition {partition}, lineage {number}"),
            };
            let offsets = format_offsets(&lineage.offsets());
            let size = ByteSize(lineage.size_bytes());
            let time =
                format_time(lineage.last_upload).map_or_else(String::new, |time| format!(", last upload {time}"));
            session.print(&format!(
                "  {label}: {offsets} ({size}), leader epoch {}{time}",
                lineage.last_epoch
            ));
            for gap in lineage.gaps() {
                session.print(&format!("  {label}: {} are missing", format_offsets(&gap)));
            }
        }
        for offset in planned.incomplete_offsets() {
            session.print(&format!(
                "  partition {partition}: the segment at offset {offset} is partly uploaded or partly deleted"
            ));
        }
        for (_, error) in &planned.corrupt {
            session.print(&format!("  partition {partition}: {error}"));
        }
    }
}

/// Prints the partitions of which the bucket has no trace. `specified` is the value of `--partitions`.
pub(super) fn print_partition_count(session: &Session, plan: &TopicPlan, specified: Option<i32>) {
    let last = plan.partitions.keys().next_back();
    let count = last
        .map_or(1, |last| last.0.saturating_add(1))
        .max(specified.unwrap_or(1));
    let empty = (0..count).filter(|index| !plan.partitions.contains_key(&PartitionId(*index)));
    for partition in empty.take(EMPTY_PARTITIONS_SHOWN_MAX) {
        session.print(&format!(
            "  partition {partition}: no uploads, so any records that it had are not restored"
        ));
    }
    if specified.is_none() {
        session.print(&format!(
            "  the bucket does not record the number of partitions, so the topic gets {count}. If it had more, add them with \
             --partitions or klamm import before producers start"
        ));
    }
}

/// Prints where the restored records end, because the bucket does not show how many records followed.
pub(super) fn print_result(session: &Session, topic: &str, partitions: &[RestoredPartition]) {
    session.print(&format!("Restored as {topic}:"));
    for restored in partitions {
        let partition = restored.partition;
        let end = restored.offsets.end;
        for offsets in &restored.skipped {
            session.print(&format!("  partition {partition}: skipped {}", format_offsets(offsets)));
        }
        let time = format_time(restored.last_timestamp)
            .map_or_else(String::new, |time| format!(" (written after about {time})"));
        let aborted = match restored.log_end_offset.0 - end.0 {
            0 => String::new(),
            count => format!("; aborted {}", plural(count, "open transaction")),
        };
        session.print(&format!(
            "  partition {partition}: any records from offset {end}{time} had not been uploaded{aborted}"
        ));
    }
}

fn format_offsets(offsets: &Range<Offset>) -> String {
    format!("offsets {} to {}", offsets.start, offsets.end - 1)
}

fn format_time(time: Timestamp) -> Option<String> {
    jiff::Timestamp::from_millisecond(time.0)
        .ok()
        .filter(|_| time.0 >= 0)
        .map(|time| time.to_string())
}

/// Limits the output for a mistyped `--partitions`, or a key with an invalid partition number.
const EMPTY_PARTITIONS_SHOWN_MAX: usize = 10_000;
