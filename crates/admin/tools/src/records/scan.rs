//! Reads a range of offsets of a topic that a command must know before it writes, with a progress bar.

use std::sync::Arc;

use klamm_client::{Client, ConsumedRecord, ConsumerConfig, IsolationLevel, StartOffset};
use klamm_types::TopicPartition;

use super::selection::list_ranges;
use super::tail::Ranges;
use crate::failure::Failure;
use crate::progress_bar::ProgressBar;
use crate::record_source::RecordSource;
use crate::terminal::Terminal;

pub(super) struct Scan {
    source: RecordSource,
    bar: ProgressBar,
}

impl Scan {
    pub(super) fn new(client: &Client, ranges: &Ranges, isolation: IsolationLevel, terminal: &Terminal<'_>) -> Self {
        let source = open_source(client, ranges, isolation);
        let bar = ProgressBar::new("offsets searched", count_offsets(ranges), terminal);
        Self { source, bar }
    }

    pub(super) async fn next(&mut self, terminal: &mut Terminal<'_>) -> Result<Option<Vec<ConsumedRecord>>, Failure> {
        let records = Box::pin(self.source.next()).await?;
        self.bar
            .advance(records.as_ref().map_or(0, Vec::len) as u64, terminal)?;
        Ok(records)
    }
}

/// Returns the timestamp of the first record from `offset` on, or `None` if there is none.
pub(crate) async fn read_next_timestamp(
    client: &Client,
    partition: &TopicPartition,
    offset: i64,
) -> Result<Option<i64>, Failure> {
    let mut ranges = list_ranges(client, std::slice::from_ref(partition), IsolationLevel::ReadUncommitted).await?;
    ranges
        .values_mut()
        .for_each(|range| range.start = offset.clamp(range.start, range.end.max(range.start)));
    let mut source = open_source(client, &ranges, IsolationLevel::ReadUncommitted);
    while let Some(records) = source.next().await? {
        if let Some(first) = records.first() {
            return Ok(Some(first.timestamp));
        }
    }
    Ok(None)
}

fn open_source(client: &Client, ranges: &Ranges, isolation: IsolationLevel) -> RecordSource {
    let config = ConsumerConfig {
        isolation,
        reset: StartOffset::Earliest,
        end_offsets: Some(end_offsets(ranges)),
        ..ConsumerConfig::default()
    };
    let mut source = RecordSource::for_partitions(client, config);
    for (partition, range) in ranges {
        source.assign(partition.clone(), StartOffset::At(range.start));
    }
    source
}

pub(super) fn end_offsets(ranges: &Ranges) -> Arc<super::selection::Offsets> {
    Arc::new(
        ranges
            .iter()
            .map(|(partition, range)| (partition.clone(), range.end))
            .collect(),
    )
}

pub(super) fn count_offsets(ranges: &Ranges) -> u64 {
    ranges
        .values()
        .map(|range| (range.end - range.start).max(0).unsigned_abs())
        .sum()
}
