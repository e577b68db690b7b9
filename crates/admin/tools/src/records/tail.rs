//! Finds the last matching records of a topic, for `--tail`.
//!
//! Filters, compaction and transactions leave offsets without a record to print, so each partition is read backward in
//! growing windows. Partitions are merged by timestamp, and each keeps its own order.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use klamm_client::{Client, ConsumerConfig, StartOffset};
use klamm_types::TopicPartition;

use super::printer::{Printer, print};
use super::scan::end_offsets;
use crate::failure::{Failure, Outcome};
use crate::record_source::RecordSource;
use crate::terminal::Terminal;

pub(super) struct Tail<'a> {
    pub(super) client: &'a Client,
    pub(super) config: &'a ConsumerConfig,
    pub(super) count: usize,
}

struct Line {
    partition: TopicPartition,
    offset: i64,
    timestamp: i64,
    text: Vec<u8>,
    warning: Option<String>,
}

pub(super) type Ranges = BTreeMap<TopicPartition, Range<i64>>;
type LinesByPartition = BTreeMap<TopicPartition, VecDeque<Line>>;

impl Tail<'_> {
    pub(super) async fn print(
        &self,
        ranges: &Ranges,
        printer: &mut Printer<'_>,
        terminal: &mut Terminal<'_>,
    ) -> Outcome {
        let mut text = Vec::new();
        for line in self.find(ranges, printer, terminal).await? {
            text.extend(line.text);
            line.warning
                .map_or(Ok(()), |warning| printer.warn(&warning, terminal))?;
        }
        print(&text, terminal)
    }

    /// Returns the offset of each partition from which the matching records are the last ones.
    pub(super) async fn find_starts(
        &self,
        ranges: &Ranges,
        printer: &mut Printer<'_>,
        terminal: &mut Terminal<'_>,
    ) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
        let lines = self.find(ranges, printer, terminal).await?;
        printer.check_all_decoded()?;
        let mut starts = BTreeMap::from_iter(ranges.iter().map(|(partition, range)| (partition.clone(), range.end)));
        for line in lines.into_iter().rev() {
            starts.insert(line.partition, line.offset);
        }
        Ok(starts)
    }

    async fn find(
        &self,
        ranges: &Ranges,
        printer: &mut Printer<'_>,
        terminal: &mut Terminal<'_>,
    ) -> Result<VecDeque<Line>, Failure> {
        let mut last = VecDeque::new();
        let mut waiting = ranges
            .clone()
            .into_iter()
            .filter(|(_, range)| !range.is_empty())
            .peekable();
        while self.count > 0 && waiting.peek().is_some() {
            let mut unread: Ranges = waiting.by_ref().take(CONCURRENT_PARTITIONS_MAX).collect();
            let mut found = LinesByPartition::new();
            let mut window = i64::try_from(self.count).unwrap_or(i64::MAX);
            while !unread.is_empty() {
                for (partition, older) in self.read_window(&mut unread, window, printer, terminal).await? {
                    let lines = found.entry(partition).or_default();
                    older
                        .into_iter()
                        .rev()
                        .take(self.count - lines.len())
                        .for_each(|line| lines.push_front(line));
                }
                unread.retain(|partition, range| {
                    !range.is_empty() && found.get(partition).is_none_or(|lines| lines.len() < self.count)
                });
                window = window.saturating_mul(4);
            }
            last = found
                .into_values()
                .fold(last, |last, lines| merge_last(last, lines, self.count));
        }
        Ok(last)
    }

    /// Removes the last `window` offsets from each range, and returns their last matching records.
    async fn read_window(
        &self,
        unread: &mut Ranges,
        window: i64,
        printer: &mut Printer<'_>,
        terminal: &mut Terminal<'_>,
    ) -> Result<LinesByPartition, Failure> {
        let config = ConsumerConfig {
            end_offsets: Some(end_offsets(unread)),
            reset: StartOffset::Earliest,
            ..self.config.clone()
        };
        let mut source = RecordSource::for_partitions(self.client, config);
        for (partition, range) in unread {
            range.end = range.end.saturating_sub(window).max(range.start);
            source.assign(partition.clone(), StartOffset::At(range.end));
        }
        let mut found = LinesByPartition::new();
        while let Some(records) = source.next().await? {
            for record in records {
                let mut text = Vec::new();
                let formatted = printer.format(&record, &mut text).await?;
                if formatted.is_match {
                    let lines = found.entry(record.partition.clone()).or_default();
                    if lines.len() == self.count {
                        lines.pop_front();
                    }
                    lines.push_back(Line {
                        partition: record.partition,
                        offset: record.offset,
                        timestamp: record.timestamp,
                        text,
                        warning: formatted.warning,
                    });
                } else if let Some(warning) = formatted.warning {
                    printer.warn(&warning, terminal)?;
                }
            }
        }
        Ok(found)
    }
}

fn merge_last(mut first: VecDeque<Line>, mut second: VecDeque<Line>, count: usize) -> VecDeque<Line> {
    let mut merged = VecDeque::new();
    let newest = |lines: &VecDeque<Line>| lines.back().map(|line| line.timestamp);
    while merged.len() < count {
        let newer = if newest(&first) > newest(&second) {
            &mut first
        } else {
            &mut second
        };
        let Some(line) = newer.pop_back() else { break };
        merged.push_front(line);
    }
    merged
}

/// Each partition that is being read holds its own candidates in memory.
const CONCURRENT_PARTITIONS_MAX: usize = 32;
