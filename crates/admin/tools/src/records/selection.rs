//! The options that select the records of `klamm consume` and `klamm copy`, and the offsets that they stand for.

use std::collections::BTreeMap;

use klamm_client::{Client, ClientError, EARLIEST_TIMESTAMP, IsolationLevel, LATEST_TIMESTAMP};
use klamm_config::Properties;
use klamm_record_text::{RecordFilter, SearchScope, parse_partitions};
use klamm_types::{ErrorCode, TopicPartition};

use super::tail::Ranges;
use super::{FormatArgs, find_topic};
use crate::failure::{Failure, bail, failure};
use crate::terminal::{Terminal, printable};
use crate::verbs::Session;
use crate::verbs::time::parse_instant;
use crate::{java, properties};

#[derive(Debug, clap::Args)]
pub(super) struct SelectionArgs {
    /// The topic to read
    #[arg(value_name = "TOPIC")]
    pub(super) topic: String,
    /// Select the last COUNT matching records of the topic
    #[arg(long, value_name = "COUNT", group = "start", conflicts_with = "max_messages")]
    pub(super) tail: Option<usize>,
    /// Start at a time, such as 15m, 2d or 2026-03-01T14:30:00Z
    #[arg(long, value_name = "TIME", group = "start")]
    since: Option<String>,
    /// Stop each partition before its first record at or after this time, and exit
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    pub(super) until: Option<String>,
    /// Start at this offset of one partition
    #[arg(long, group = "start")]
    pub(super) offset: Option<i64>,
    /// Start with the oldest record, which is the default
    #[arg(long, conflicts_with_all = ["tail", "since", "offset"])]
    from_beginning: bool,
    /// Start at a consumer group's offsets, and commit the progress
    #[arg(long, short, value_name = "GROUP", group = "start", conflicts_with = "partition")]
    pub(super) group: Option<String>,
    /// Exit after COUNT records
    #[arg(long, short = 'n', value_name = "COUNT")]
    pub(super) max_messages: Option<u64>,
    /// Read only these partitions, such as 0,2-4
    #[arg(long, value_name = "LIST")]
    pub(super) partition: Option<String>,
    /// Select only records that meet a condition, such as 'value.total > 100' or 'header.source = shop'
    #[arg(long, value_name = "CONDITION")]
    filter: Vec<String>,
    /// Select only records with this key: text, a number, a UUID, or hex with 0x
    #[arg(long, allow_negative_numbers = true, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Select only records whose key, value or headers contain this text, in any case
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    #[command(flatten)]
    pub(super) formats: FormatArgs,
}

impl SelectionArgs {
    pub(super) fn record_filter(&self) -> Result<RecordFilter, Failure> {
        let [key, text] = [&self.key, &self.contains].map(|text| text.as_deref().unwrap_or_default());
        let mut filter = RecordFilter::new(key, text, SearchScope::Everything);
        for conditions in &self.filter {
            filter.add_conditions(conditions).map_err(Failure::Message)?;
        }
        Ok(filter)
    }

    pub(super) fn client_properties(&self, session: &Session) -> Properties {
        let mut properties = session.properties.clone();
        // A file that is shared with an application must not make this command move that application's offsets.
        properties.remove("group.id");
        if let Some(group) = &self.group {
            properties.set("group.id", group.as_str());
        }
        if self.from_beginning {
            properties.remove("auto.offset.reset");
        }
        properties::set_default(&mut properties, "auto.offset.reset", "earliest");
        properties::set_default(&mut properties, "isolation.level", "read_committed");
        properties
    }

    /// Returns the selected partitions, and the number of all partitions.
    pub(super) async fn find_partitions(&self, client: &Client) -> Result<(Vec<TopicPartition>, usize), Failure> {
        let topic = printable(&self.topic);
        let Some(count) = find_topic(client, &self.topic, false).await? else {
            bail!("Topic {topic} does not exist. To see the topics, run: klamm topic list");
        };
        let mut selected =
            parse_partitions(self.partition.as_deref().unwrap_or_default(), count).map_err(Failure::Message)?;
        match selected.last() {
            None => selected.extend((0..).take(count)),
            Some(last) if *last as usize >= count => bail!(
                "Topic {topic} has no partition {last}. Its last partition is {}.",
                count.saturating_sub(1)
            ),
            Some(_) => {}
        }
        let partitions = selected
            .into_iter()
            .map(|index| TopicPartition::new(&self.topic, index));
        Ok((partitions.collect(), count))
    }

    pub(super) fn since_ms(&self, terminal: &Terminal<'_>) -> Result<Option<i64>, Failure> {
        let now_ms = terminal.io.clock.wall().0;
        self.since
            .as_deref()
            .map(|text| parse_instant(text, now_ms))
            .transpose()
    }

    /// Returns the parts of `ranges` that are before `--until`.
    pub(super) async fn apply_until(
        &self,
        client: &Client,
        ranges: &Ranges,
        terminal: &Terminal<'_>,
    ) -> Result<Ranges, Failure> {
        let mut ranges = ranges.clone();
        let Some(until) = &self.until else {
            return Ok(ranges);
        };
        let until_ms = parse_instant(until, terminal.io.clock.wall().0)?;
        if self.since_ms(terminal)?.is_some_and(|since_ms| until_ms < since_ms) {
            bail!(
                "The time of --until is before --since. A duration counts back from now, as in --since 2h --until 1h."
            );
        }
        let ends = find_offsets_at(client, &ranges, until_ms).await?;
        for (range, end) in ranges.values_mut().zip(ends.into_values()) {
            range.end = end;
        }
        Ok(ranges)
    }

    /// Returns `--offset`, which must be in the only range.
    pub(super) fn checked_offset(&self, ranges: &Ranges) -> Result<Option<i64>, Failure> {
        let Some(offset) = self.offset else {
            return Ok(None);
        };
        let Some((partition, range)) = ranges.first_key_value().filter(|_| ranges.len() == 1) else {
            bail!("An offset belongs to one partition. Select it with --partition.");
        };
        if !(range.start..=range.end).contains(&offset) {
            bail!(
                "Offset {offset} is out of range. For {partition}, use an offset from {} to {}.",
                range.start,
                range.end
            );
        }
        Ok(Some(offset))
    }
}

pub(super) async fn list_ranges(
    client: &Client,
    partitions: &[TopicPartition],
    isolation: IsolationLevel,
) -> Result<Ranges, Failure> {
    let starts = list_offsets(client, partitions.iter(), EARLIEST_TIMESTAMP, isolation).await?;
    let ends = list_offsets(client, partitions.iter(), LATEST_TIMESTAMP, isolation).await?;
    let pairs = starts.into_iter().zip(ends.into_values());
    Ok(pairs.map(|((partition, start), end)| (partition, start..end)).collect())
}

/// Returns the offset of each partition's first record at or after a time, or else the end of its range.
pub(super) async fn find_offsets_at(client: &Client, ranges: &Ranges, time_ms: i64) -> Result<Offsets, Failure> {
    let mut offsets = list_offsets(client, ranges.keys(), time_ms, IsolationLevel::ReadUncommitted).await?;
    for (offset, range) in offsets.values_mut().zip(ranges.values()) {
        if !(0..range.end).contains(offset) {
            *offset = range.end;
        }
    }
    Ok(offsets)
}

/// Returns the last stable offsets, and warns about the first range that extends past the start of an open transaction.
pub(super) async fn report_open_transactions(
    client: &Client,
    ranges: &Ranges,
    isolation: IsolationLevel,
    consequence: &str,
    terminal: &mut Terminal<'_>,
) -> Result<Offsets, Failure> {
    let stable = list_ends(client, ranges, isolation).await?;
    if let Some((partition, offset)) = find_open_transaction(&stable, ranges) {
        terminal.error_line(format!(
            "WARN {partition} has an open transaction at offset {offset}. {consequence}"
        ))?;
    }
    Ok(stable)
}

pub(super) async fn list_ends(client: &Client, ranges: &Ranges, isolation: IsolationLevel) -> Result<Offsets, Failure> {
    list_offsets(client, ranges.keys(), LATEST_TIMESTAMP, isolation).await
}

/// Returns the first partition whose last stable offset is inside its range.
pub(super) fn find_open_transaction<'a>(stable: &'a Offsets, ranges: &Ranges) -> Option<(&'a TopicPartition, &'a i64)> {
    let mut pairs = stable.iter().zip(ranges.values());
    pairs
        .find(|((_, offset), range)| **offset < range.end)
        .map(|(found, _)| found)
}

/// Returns an offset for every partition, or fails.
async fn list_offsets(
    client: &Client,
    partitions: impl Iterator<Item = &TopicPartition>,
    timestamp: i64,
    isolation: IsolationLevel,
) -> Result<Offsets, Failure> {
    let requested: Offsets = partitions.map(|partition| (partition.clone(), timestamp)).collect();
    let listed = client.list_available_offsets(&requested, isolation).await?;
    let find = |partition: TopicPartition| match listed
        .get(&partition)
        .copied()
        .unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT))
    {
        Ok(found) => Ok((partition, found.offset)),
        Err(code) => Err(failure!(
            "Cannot find the offsets of {partition}: {} To read the other partitions, use --partition.",
            java::error_message(&ClientError::from_code(code))
        )),
    };
    requested.into_keys().map(find).collect()
}

type Offsets = BTreeMap<TopicPartition, i64>;
