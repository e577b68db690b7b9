//! Checks that an `acks=0` batch is lost only with its connection, with its leader, or with the records around it.
//!
//! A broker handles the requests of a connection in order, and closes the connection if an `acks=0` write fails. If one leader
//! acknowledged the batches before and after it on the same connection, a log that has both must have it between them.

use super::partition_history::PartitionHistory;
use crate::history::Observation;
use crate::value::ValueId;

pub fn check(history: &PartitionHistory<'_>) -> Option<String> {
    let reads = history
        .operations
        .iter()
        .filter_map(|operation| match &operation.observation {
            Observation::FullRead { records, .. } => Some(records),
            _ => None,
        });
    let reads: Vec<_> = reads.collect();
    for operation in &history.operations {
        if let Observation::Unacknowledged { values, before, after } = &operation.observation
            && history
                .losses
                .led_throughout(operation.node, &(operation.call..operation.returned))
        {
            for span in reads
                .iter()
                .filter_map(|records| complete_span(records, *before, *after))
            {
                let stored = span
                    .iter()
                    .map(|(_, value)| value)
                    .filter(|value| values.contains(value));
                if !stored.eq(values) {
                    return Some(format!("the acks=0 values {values:?} are missing from {span:?}"));
                }
            }
        }
    }
    None
}

/// Returns the records from `first` to `last`, or `None` if either is missing or compaction or a power loss has left a gap.
fn complete_span(records: &[(i64, ValueId)], first: ValueId, last: ValueId) -> Option<&[(i64, ValueId)]> {
    let rest = &records[records.iter().position(|(_, value)| *value == first)?..];
    let span = &rest[..=rest.iter().position(|(_, value)| *value == last)?];
    span.windows(2).all(|pair| pair[1].0 == pair[0].0 + 1).then_some(span)
}
